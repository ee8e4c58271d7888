//! Defines the on-disk format of a snapshot file.
//!
//! ```text
//! header   magic 8 | format u32 | group u32 | id u128 | meta length u32 | crc u32 of all of it | meta
//! chunk    length u32 | crc u32 of its number and its bytes | bytes
//! trailer  u32::MAX | crc u32 | chunks u64 | bytes u64
//! ```
//!
//! Format 2 is encrypted. In place of the meta it has `data key u32 | key salt 32 | encrypted meta`, its chunks are
//! encrypted ([`crate::chunk`]), and a nonce and a tag that authenticate the trailer follow it. Lengths and counts are
//! those of the plaintext, so an offset in a transfer means the same on every node.

use std::{io, path::Path};

use bytes::Bytes;
use crc32fast::Hasher;
use meridian_cipher::{CHUNK_OVERHEAD, FileKey};
use meridian_rt::disk::File;

use crate::{
    Keyring, OpenError,
    chunk::NO_CHUNK,
    keyring::{FileCipher, KeyHeader},
};

const PLAIN_FORMAT: u32 = 1;
const ENCRYPTED_FORMAT: u32 = 2;
const MAGIC: [u8; 8] = *b"mrdnsnap";
const HEADER_BYTES: usize = 40;
/// The length of the header's part from the magic to the id, which the encrypted meta authenticates.
const IDENTITY_BYTES: usize = 32;
const TRAILER_BYTES: usize = 24;
/// Separates the keys of snapshots from those of other files.
pub(super) const KEY_PURPOSE: &str = "meridian snapshot";

/// The header of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SnapshotHeader {
    pub(super) group: u32,
    pub(super) id: u128,
    pub(super) meta: Bytes,
}

impl SnapshotHeader {
    pub(super) fn encode(&self, cipher: &FileCipher) -> io::Result<Vec<u8>> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&cipher.key().map_or(PLAIN_FORMAT, |_| ENCRYPTED_FORMAT).to_le_bytes());
        bytes.extend_from_slice(&self.group.to_le_bytes());
        bytes.extend_from_slice(&self.id.to_le_bytes());
        let mut body = Vec::new();
        match cipher.header().zip(cipher.key()) {
            Some((header, key)) => {
                header.encode(&mut body);
                key.seal_chunk(&bytes, &self.meta, &mut body).map_err(io::Error::other)?;
            }
            None => body.extend_from_slice(&self.meta),
        }
        bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
        let mut hasher = Hasher::new();
        hasher.update(&bytes);
        hasher.update(&body);
        bytes.extend_from_slice(&hasher.finalize().to_le_bytes());
        bytes.extend_from_slice(&body);
        Ok(bytes)
    }

    /// Reads and verifies the header, and returns it with the file's key and the offset of the first chunk.
    pub(super) fn read(
        path: &Path,
        file: &dyn File,
        keys: &Keyring,
    ) -> Result<(SnapshotHeader, FileCipher, u64), OpenError> {
        let StoredHeader { head, key, mut body } = StoredHeader::read(path, file)?;
        let cipher = keys.for_file(path, key, KEY_PURPOSE)?;
        let end = (HEADER_BYTES + body.len()) as u64;
        let meta = match cipher.key() {
            Some(key) => key.open_chunk(&head[..IDENTITY_BYTES], &mut body[KeyHeader::BYTES..]),
            None => Ok(&mut body[..]),
        };
        let meta = meta.map_err(|error| OpenError::corrupt(path, 0, error.to_string()))?;
        let id = u128::from_le_bytes(head[16..32].try_into().expect("sixteen bytes"));
        Ok((SnapshotHeader { group: u32_at(&head, 12), id, meta: Bytes::copy_from_slice(meta) }, cipher, end))
    }
}

/// A header whose checksum matches, before decryption.
pub(super) struct StoredHeader {
    head: [u8; HEADER_BYTES],
    pub(super) key: Option<KeyHeader>,
    body: Vec<u8>,
}

impl StoredHeader {
    pub(super) fn read(path: &Path, file: &dyn File) -> Result<StoredHeader, OpenError> {
        let damaged = || OpenError::corrupt(path, 0, "invalid snapshot header");
        let mut head = [0; HEADER_BYTES];
        let filled = file.read_at(&mut head, 0).map_err(OpenError::io(path))?;
        if filled < HEADER_BYTES || head[..8] != MAGIC {
            return Err(damaged());
        }
        let length = u32_at(&head, 32) as usize;
        let whole = file.len().map_err(OpenError::io(path))?;
        if (HEADER_BYTES + length) as u64 > whole {
            return Err(damaged());
        }
        let mut body = vec![0; length];
        let filled = file.read_at(&mut body, HEADER_BYTES as u64).map_err(OpenError::io(path))?;
        let mut hasher = Hasher::new();
        hasher.update(&head[..36]);
        hasher.update(&body);
        if filled < length || hasher.finalize() != u32_at(&head, 36) {
            return Err(damaged());
        }
        let key = match u32_at(&head, 8) {
            PLAIN_FORMAT => None,
            ENCRYPTED_FORMAT => Some(KeyHeader::decode(&body).ok_or_else(damaged)?),
            found => {
                return Err(OpenError::NewerFormat { path: path.to_owned(), found, known: ENCRYPTED_FORMAT });
            }
        };
        Ok(StoredHeader { head, key, body })
    }
}

/// The number of chunks, and their total size in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Trailer {
    pub(super) chunks: u64,
    pub(super) bytes: u64,
}

impl Trailer {
    pub(super) fn encode(self) -> [u8; TRAILER_BYTES] {
        let mut bytes = [0; TRAILER_BYTES];
        bytes[..4].copy_from_slice(&NO_CHUNK.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.chunks.to_le_bytes());
        bytes[16..].copy_from_slice(&self.bytes.to_le_bytes());
        let crc = crc32fast::hash(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Appends the trailer to `out`, which is unchanged after an error.
    pub(super) fn put(self, key: Option<&FileKey>, out: &mut Vec<u8>) -> io::Result<()> {
        let bytes = self.encode();
        let mut tag = Vec::new();
        if let Some(key) = key {
            key.seal_chunk(&bytes, &[], &mut tag).map_err(io::Error::other)?;
        }
        out.extend(bytes.into_iter().chain(tag));
        Ok(())
    }

    /// Reads and verifies the trailer at the end of a file, and returns it with its start offset.
    pub(super) fn read(
        path: &Path,
        file: &dyn File,
        key: Option<&FileKey>,
    ) -> Result<(Trailer, u64), OpenError> {
        let mut stored = vec![0; TRAILER_BYTES + key.map_or(0, |_| CHUNK_OVERHEAD)];
        let start = file.len().map_err(OpenError::io(path))?.saturating_sub(stored.len() as u64);
        file.read_at(&mut stored, start).map_err(OpenError::io(path))?;
        let (bytes, tag) = stored.split_at_mut(TRAILER_BYTES);
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let trailer = Trailer { chunks: u64_at(8), bytes: u64_at(16) };
        if trailer.encode() == *bytes && key.is_none_or(|key| key.open_chunk(bytes, tag).is_ok()) {
            Ok((trailer, start))
        } else {
            Err(OpenError::corrupt(path, start, "invalid snapshot trailer"))
        }
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}
