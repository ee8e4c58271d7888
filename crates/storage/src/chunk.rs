//! Encodes the numbered chunks of a file, with or without encryption.
//!
//! ```text
//! plain      length u32 | crc u32 | bytes
//! encrypted  length u32 | crc u32 | nonce 12 | ciphertext | tag 16
//! ```
//!
//! The length is that of the plaintext. The checksum covers the chunk's number and its stored bytes, so a torn chunk is
//! recognised without the key. The number is authenticated too. Nonces are random, so a file may be truncated and
//! continued.

use std::io;

use bytes::Bytes;
use crc32fast::Hasher;
use meridian_cipher::{CHUNK_OVERHEAD, FileKey};

/// The length of a chunk's header, in bytes.
pub(crate) const CHUNK_HEADER: usize = 8;
/// The value in place of a chunk's length that marks a file's trailer.
pub(crate) const NO_CHUNK: u32 = u32::MAX;

/// Appends the chunk with the sequence number `number` to `out`, which is unchanged after an error.
pub(crate) fn put(key: Option<&FileKey>, number: u64, text: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let start = out.len();
    out.extend_from_slice(&(text.len() as u32).to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    match key {
        None => out.extend_from_slice(text),
        Some(key) => key.seal_chunk(&number.to_le_bytes(), text, out).map_err(|error| {
            out.truncate(start);
            io::Error::other(error)
        })?,
    }
    let crc = checksum(number, &out[start + CHUNK_HEADER..]);
    out[start + 4..start + CHUNK_HEADER].copy_from_slice(&crc.to_le_bytes());
    Ok(())
}

fn checksum(number: u64, stored: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(stored);
    hasher.finalize()
}

/// A chunk's header.
pub(crate) struct ChunkHeader {
    /// The length of the plaintext.
    pub(crate) length: usize,
    /// The number of bytes that follow the header.
    pub(crate) stored: usize,
    crc: u32,
}

impl ChunkHeader {
    /// Decodes the header at the start of `bytes`. Returns `None` if they are too few, or mark the trailer.
    pub(crate) fn decode(bytes: &[u8], key: Option<&FileKey>) -> Option<ChunkHeader> {
        let (length, rest) = bytes.split_first_chunk()?;
        let length = u32::from_le_bytes(*length);
        let crc = u32::from_le_bytes(*rest.first_chunk()?);
        let stored = length as usize + key.map_or(0, |_| CHUNK_OVERHEAD);
        (length != NO_CHUNK).then_some(ChunkHeader { length: length as usize, stored, crc })
    }

    /// Verifies the bytes that follow the header, and returns their plaintext. `None` if they are not chunk `number`.
    pub(crate) fn open(&self, key: Option<&FileKey>, number: u64, stored: Bytes) -> Option<Bytes> {
        if stored.len() != self.stored || checksum(number, &stored) != self.crc {
            return None;
        }
        let Some(key) = key else { return Some(stored) };
        let mut sealed = Vec::from(stored);
        let text = key.open_chunk(&number.to_le_bytes(), &mut sealed).ok()?;
        Some(Bytes::copy_from_slice(text))
    }
}
