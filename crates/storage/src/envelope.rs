//! Encrypts files that carry their own key, wrapped by a master key, and so can be read without a data directory.
//!
//! ```text
//! magic 8 | wrapped key | chunks | an empty chunk
//! ```

use std::{
    io::{self, Read, Write},
    path::Path,
};

use meridian_cipher::{DataKey, FileKey, KeyId, MasterKeys, Salt, WrappedKey};

use crate::{
    OpenError,
    chunk::{self, CHUNK_HEADER, ChunkHeader},
};

const MAGIC: &[u8] = b"mrdn-enc";
/// The maximum length of a chunk's plaintext.
const CHUNK_BYTES: usize = 1 << 20;

/// Encrypts one file piece by piece.
pub struct Envelope {
    key: FileKey,
    chunks: u64,
}

impl Envelope {
    /// The length of a file's header.
    pub const HEADER_BYTES: usize = MAGIC.len() + WrappedKey::BYTES;

    /// Creates the file's key, and appends the header to `out`.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn begin(masters: &MasterKeys, out: &mut Vec<u8>) -> io::Result<Envelope> {
        let key = DataKey::generate().map_err(io::Error::other)?;
        let wrapped = key.wrap(masters, MAGIC).map_err(io::Error::other)?;
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&wrapped.0);
        Ok(Envelope { key: file_key(&key), chunks: 0 })
    }

    /// Appends the ciphertext of the next piece to `out`.
    ///
    /// # Errors
    /// As [`Envelope::begin`].
    pub fn add(&mut self, text: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        for piece in text.chunks(CHUNK_BYTES) {
            chunk::put(Some(&self.key), self.chunks, piece, out)?;
            self.chunks += 1;
        }
        Ok(())
    }

    /// Appends the mark without which the file counts as truncated.
    ///
    /// # Errors
    /// As [`Envelope::begin`].
    pub fn end(self, out: &mut Vec<u8>) -> io::Result<()> {
        chunk::put(Some(&self.key), self.chunks, &[], out)
    }

    /// The master key of the file that begins with these bytes; `None` if it is not an envelope.
    pub fn master(start: &[u8]) -> Option<KeyId> {
        wrapped(start).map(|wrapped| wrapped.master())
    }

    /// Decrypts a whole file. `path` names it in errors.
    ///
    /// # Errors
    /// If its master key is not among `masters`, it is damaged, or reading or writing fails. `output` may then have a
    /// part of the plaintext.
    pub fn open(
        path: &Path,
        masters: Option<&MasterKeys>,
        mut input: impl Read,
        mut output: impl Write,
    ) -> Result<(), OpenError> {
        let mut read = |count: usize| {
            let mut bytes = Vec::with_capacity(count);
            input
                .by_ref()
                .take(count as u64)
                .read_to_end(&mut bytes)
                .map(|_| bytes)
                .map_err(OpenError::io(path))
        };
        let foreign = || OpenError::corrupt(path, 0, "not the header of an encrypted file");
        let wrapped = wrapped(&read(Envelope::HEADER_BYTES)?).ok_or_else(foreign)?;
        let masters = OpenError::require_master(path, wrapped.master(), masters)?;
        let key = file_key(&wrapped.open(masters, MAGIC).map_err(|_| foreign())?);
        let mut offset = Envelope::HEADER_BYTES as u64;
        let mut number = 0;
        loop {
            let damaged = || OpenError::corrupt(path, offset, format!("not chunk {number}"));
            let header = ChunkHeader::decode(&read(CHUNK_HEADER)?, Some(&key));
            let header = header.filter(|header| header.length <= CHUNK_BYTES).ok_or_else(damaged)?;
            let text = header.open(Some(&key), number, read(header.stored)?.into()).ok_or_else(damaged)?;
            (offset, number) = (offset + (CHUNK_HEADER + header.stored) as u64, number + 1);
            if text.is_empty() {
                let has_ended = read(1)?.is_empty();
                return has_ended
                    .then_some(())
                    .ok_or_else(|| OpenError::corrupt(path, offset, "bytes after the end"));
            }
            output.write_all(&text).map_err(|error| {
                OpenError::io(path)(io::Error::new(
                    error.kind(),
                    format!("cannot write its plaintext: {error}"),
                ))
            })?;
        }
    }
}

fn wrapped(start: &[u8]) -> Option<WrappedKey> {
    start.strip_prefix(MAGIC)?.first_chunk().copied().map(WrappedKey)
}

/// The data key serves only one file, so the derivation needs no salt.
fn file_key(key: &DataKey) -> FileKey {
    key.file_key(&Salt([0; Salt::BYTES]), "meridian envelope")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_opens_only_whole_and_with_its_master_key() {
        let [masters, other] =
            ["ab", "cd"].map(|byte| MasterKeys::parse(byte.repeat(32).as_bytes()).unwrap());
        let mut file = Vec::new();
        let mut envelope = Envelope::begin(&masters, &mut file).unwrap();
        for piece in ["first ", "", "second"].iter() {
            envelope.add(piece.as_bytes(), &mut file).unwrap();
        }
        envelope.end(&mut file).unwrap();
        let open = |masters, file: &[u8]| {
            let mut text = Vec::new();
            Envelope::open(Path::new("file"), masters, file, &mut text).map(|()| text)
        };
        assert_eq!(open(Some(&masters), &file).unwrap(), b"first second");
        assert_eq!((Envelope::master(&file), Envelope::master(b"plain")), (Some(masters.current()), None));
        for wrong in [None, Some(&other)] {
            assert!(open(wrong, &file).unwrap_err().to_string().contains(&masters.current().to_string()));
        }
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(open(Some(&masters), &changed).is_err(), "byte {at}");
            assert!(open(Some(&masters), &file[..at]).is_err(), "{at} bytes");
        }
        assert!(open(Some(&masters), &[&file[..], b"x"].concat()).is_err());
    }
}
