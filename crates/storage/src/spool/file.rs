//! Names, encodes and verifies the files of the spool.
//!
//! ```text
//! name    GROUP-TIMELINE-FIRST, and GROUP-TIMELINE-FIRST-LAST once it is synced
//! file    "MSP1" | data key's number and salt, or zeros | chunk…
//! chunk   see `chunk`; its text is a payload | the log index at which the payload ends, u64
//! ```

use std::{io, path::Path};

use bytes::Bytes;
use meridian_rt::disk::Disk;

use crate::{
    Keyring, PLAIN,
    chunk::{self, CHUNK_HEADER, ChunkHeader},
    keyring::{FileCipher, KeyHeader, KeyUse},
};

const MAGIC: &[u8; 4] = b"MSP1";
const HEADER_BYTES: usize = MAGIC.len() + KeyHeader::BYTES;

/// The payloads of a file, each with the log index at which it ends.
pub(super) type Chunks = Vec<(u64, Bytes)>;

/// Identifies a file. Files are ordered by age within a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileId {
    pub(super) group: u32,
    pub(super) timeline: u64,
    pub(super) first: u64,
}

impl FileId {
    /// `synced` is the last log index of a synced file.
    pub(super) fn name(self, synced: Option<u64>) -> String {
        let FileId { group, timeline, first } = self;
        format!("{group}-{timeline}-{first}{}", synced.map(|last| format!("-{last}")).unwrap_or_default())
    }

    /// Parses the name of a synced file. Returns its last log index too.
    pub(super) fn parse_synced(name: &str) -> Option<(FileId, u64)> {
        let numbers: Vec<u64> = name.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [group, timeline, first, last] = numbers[..] else { return None };
        let id = FileId { group: group.try_into().ok()?, timeline, first };
        (id.name(Some(last)) == name).then_some((id, last))
    }

    /// Binds the file's key to its name.
    fn purpose(self) -> String {
        format!("meridian spool {}", self.name(None))
    }
}

/// Encodes a file's bytes from its start.
pub(super) struct Encoder {
    pub(super) cipher: FileCipher,
    chunks: u64,
}

impl Encoder {
    /// Begins a file with the current data key.
    pub(super) fn new(keys: &Keyring, id: FileId) -> io::Result<Encoder> {
        Ok(Encoder { cipher: keys.for_new_file(&id.purpose())?, chunks: 0 })
    }

    /// The bytes that append a payload to the file.
    pub(super) fn next(&mut self, last: u64, mut payload: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        if self.chunks == 0 {
            out.extend_from_slice(MAGIC);
            self.cipher.header().inspect(|header| header.encode(&mut out));
            out.resize(HEADER_BYTES, 0);
        }
        payload.extend_from_slice(&last.to_le_bytes());
        chunk::put(self.cipher.key(), self.chunks, &payload, &mut out)?;
        self.chunks += 1;
        Ok(out)
    }
}

/// Verifies a file that must end with the log index `last`. `None` if it is damaged, or its data key is gone.
pub(super) fn decode(keys: &Keyring, id: FileId, last: u64, mut rest: Bytes) -> Option<Chunks> {
    let header = rest.get(..HEADER_BYTES)?.strip_prefix(MAGIC)?;
    let cipher = keys.for_file(Path::new(""), KeyHeader::decode(header), &id.purpose()).ok()?;
    let mut chunks = Chunks::new();
    let mut skip = HEADER_BYTES;
    while chunks.last().is_none_or(|(end, _)| *end != last) {
        rest = rest.slice(skip..);
        let head = ChunkHeader::decode(&rest, cipher.key())?;
        skip = Some(CHUNK_HEADER + head.stored).filter(|end| *end <= rest.len())?;
        let text = head.open(cipher.key(), chunks.len() as u64, rest.slice(CHUNK_HEADER..skip))?;
        let (payload, end) = text.split_last_chunk()?;
        chunks.push((u64::from_le_bytes(*end), text.slice(..payload.len())));
    }
    Some(chunks)
}

/// The data key that a file names. No file is needed for a start: another replica has its records, or they are a gap.
pub(crate) fn key_use(disk: &dyn Disk, path: &Path) -> io::Result<Option<KeyUse>> {
    let mut header = [0; HEADER_BYTES];
    let filled = disk.open(path, false)?.read_at(&mut header, 0)?;
    let number = KeyHeader::decode(&header[MAGIC.len()..]).map_or(PLAIN, |key| key.number);
    Ok((filled > 0).then(|| KeyUse { path: path.to_owned(), number, is_needed: false }))
}
