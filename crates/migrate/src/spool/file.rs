//! A file of frames, each `length u64 | CRC-32 of the length | CRC-32 of the body | body`.
//!
//! With a key, the first frame is a salt, from which the file's key is derived. Every other body is encrypted, and bound to
//! its place in the file.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

use bytes::{Buf, Bytes};
use meridian_cipher::{DataKey, FileKey, Salt};

const HEAD_BYTES: usize = 16;
const KEY_PURPOSE: &str = "meridian migration spool";

/// The key with which the spools of one folder are encrypted.
#[derive(Clone, derive_more::Debug)]
#[debug("SpoolKey")]
pub struct SpoolKey(pub(crate) DataKey);

pub(crate) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a file is damaged, or of another version")
}

#[derive(Debug)]
pub(crate) struct FrameFile {
    file: File,
    key: Option<FileKey>,
    /// The place of the first frame after the salt.
    pub(super) first: u64,
    pub(super) bytes: u64,
}

impl FrameFile {
    /// Creates an empty file that only its owner can read.
    pub(crate) fn create(path: &Path, key: Option<&SpoolKey>) -> io::Result<FrameFile> {
        let file =
            File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
        let mut frames = FrameFile { file, key: None, first: 0, bytes: 0 };
        if let Some(SpoolKey(key)) = key {
            let salt = Salt::generate().map_err(io::Error::other)?;
            frames.append(&salt.0)?;
            frames.first = frames.bytes;
            frames.key = Some(key.file_key(&salt, KEY_PURPOSE));
        }
        Ok(frames)
    }

    pub(crate) fn open(path: &Path, key: Option<&SpoolKey>) -> io::Result<FrameFile> {
        let file = File::options().read(true).write(true).open(path)?;
        let mut frames = FrameFile { bytes: file.metadata()?.len(), file, key: None, first: 0 };
        if let Some(SpoolKey(key)) = key {
            let mut place = 0;
            let salt = frames.read(&mut place)?.and_then(|salt| salt[..].try_into().ok());
            frames.key = Some(key.file_key(&Salt(salt.ok_or_else(damaged)?), KEY_PURPOSE));
            frames.first = place;
        }
        Ok(frames)
    }

    /// Appends a frame without a sync. After an error, the file may end in a part of it.
    pub(crate) fn append(&mut self, body: &[u8]) -> io::Result<()> {
        let mut frame = vec![0; HEAD_BYTES];
        match &self.key {
            Some(key) => {
                key.seal_chunk(&self.bytes.to_le_bytes(), body, &mut frame).map_err(io::Error::other)?
            }
            None => frame.extend_from_slice(body),
        }
        let length = ((frame.len() - HEAD_BYTES) as u64).to_le_bytes();
        let sums = [crc32fast::hash(&length), crc32fast::hash(&frame[HEAD_BYTES..])].map(u32::to_le_bytes);
        frame[..HEAD_BYTES].copy_from_slice(&[&length[..], sums.as_flattened()].concat());
        self.file.write_all_at(&frame, self.bytes)?;
        self.bytes += frame.len() as u64;
        Ok(())
    }

    /// Reads the body of the frame at `place`, and advances that. `None` if the frame is cut off or fails its checksum.
    pub(super) fn read(&self, place: &mut u64) -> io::Result<Option<Bytes>> {
        let mut head = [0; HEAD_BYTES];
        let body_place = *place + HEAD_BYTES as u64;
        let Some(room) = self.bytes.checked_sub(body_place) else { return Ok(None) };
        self.file.read_exact_at(&mut head, *place)?;
        let Some((length, sum)) = decode_head(&head).filter(|(length, _)| *length <= room) else {
            return Ok(None);
        };
        let mut body = vec![0; usize::try_from(length).map_err(|_| damaged())?];
        self.file.read_exact_at(&mut body, body_place)?;
        if crc32fast::hash(&body) != sum {
            return Ok(None);
        }
        if let Some(key) = &self.key {
            body = key.open_chunk(&place.to_le_bytes(), &mut body).map_err(|_| damaged())?.to_vec();
        }
        *place = body_place + length;
        Ok(Some(body.into()))
    }

    /// Whether another frame begins after the damaged one at `place`.
    pub(super) fn has_frame_after(&self, place: u64) -> io::Result<bool> {
        let mut rest = vec![0; usize::try_from(self.bytes - place).map_err(|_| damaged())?];
        self.file.read_exact_at(&mut rest, place)?;
        let is_frame = |at: usize| {
            let (length, sum) = decode_head(&rest[at..])?;
            Some(crc32fast::hash(rest[at + HEAD_BYTES..].get(..usize::try_from(length).ok()?)?) == sum)
        };
        Ok((1..rest.len()).any(|at| is_frame(at) == Some(true)))
    }

    pub(super) fn cut(&mut self, place: u64) -> io::Result<()> {
        self.bytes = place;
        self.file.set_len(place)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// Reads all bodies as one stream.
    pub(crate) fn into_reader(self) -> FrameReader {
        FrameReader { place: self.first, file: self, body: Bytes::new() }
    }
}

/// The length of the body, and its checksum, if `bytes` begin with a valid head.
fn decode_head(mut bytes: &[u8]) -> Option<(u64, u32)> {
    let length = bytes.try_get_u64_le().ok()?;
    let is_valid = bytes.try_get_u32_le().ok()? == crc32fast::hash(&length.to_le_bytes());
    is_valid.then_some((length, bytes.try_get_u32_le().ok()?))
}

#[derive(Debug)]
pub(crate) struct FrameReader {
    file: FrameFile,
    place: u64,
    body: Bytes,
}

impl Read for FrameReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.body.is_empty() && self.place < self.file.bytes {
            self.body = self.file.read(&mut self.place)?.ok_or_else(damaged)?;
        }
        let count = out.len().min(self.body.len());
        self.body.copy_to_slice(&mut out[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_file_hides_its_text_and_needs_its_key() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let [key, other] = [(); 2].map(|()| SpoolKey(DataKey::generate().unwrap()));
        let mut file = FrameFile::create(&path, Some(&key)).unwrap();
        for body in ["secret ", "", "text"].iter() {
            file.append(body.as_bytes()).unwrap();
        }
        assert!(!std::fs::read(&path).unwrap().windows(6).any(|part| part == b"secret"));
        let read = |key| io::read_to_string(FrameFile::open(&path, Some(key))?.into_reader());
        assert_eq!(read(&key).unwrap(), "secret text");
        assert_eq!(read(&other).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
