//! The format of an encrypted file: a salt, then chunks of 1 MB of plaintext, each with its nonce and tag.
//!
//! The last chunk may be shorter. A chunk's number and whether it is the last are authenticated, so chunks cannot be
//! reordered or cut off. The salt derives the file's own key, so they cannot come from another file either.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use meridian_cipher::{CHUNK_OVERHEAD, DataKey, Error, FileKey, Salt};

const CHUNK_BYTES: usize = 1 << 20;
/// The purposes from which the keys of a database's data and of its users are derived.
pub(crate) const DATA: &str = "meridian backup data";
pub(crate) const USERS: &str = "meridian backup users";

fn associated(number: u64, is_last: bool) -> Vec<u8> {
    [&number.to_le_bytes()[..], &[u8::from(is_last)]].concat()
}

/// Encrypts one file.
pub(crate) struct Encryptor {
    key: FileKey,
    /// The salt, until it is returned with the first output.
    header: Vec<u8>,
    /// Plaintext of at most one chunk, which may turn out to be the last.
    pending: Vec<u8>,
    chunks: u64,
}

impl Encryptor {
    pub(crate) fn new(key: &DataKey, purpose: &str) -> Result<Encryptor, Error> {
        let salt = Salt::generate()?;
        Ok(Encryptor {
            key: key.file_key(&salt, purpose),
            header: salt.0.to_vec(),
            pending: Vec::new(),
            chunks: 0,
        })
    }

    /// Appends plaintext, and returns the next bytes of the file, which may be none.
    pub(crate) fn write(&mut self, mut plain: &[u8]) -> Result<Vec<u8>, Error> {
        let mut out = std::mem::take(&mut self.header);
        while !plain.is_empty() {
            if self.pending.len() == CHUNK_BYTES {
                self.key.seal_chunk(&associated(self.chunks, false), &self.pending, &mut out)?;
                self.pending.clear();
                self.chunks += 1;
            }
            let (fitting, rest) = plain.split_at(plain.len().min(CHUNK_BYTES - self.pending.len()));
            self.pending.extend_from_slice(fitting);
            plain = rest;
        }
        Ok(out)
    }

    /// Returns the end of the file.
    pub(crate) fn finish(mut self) -> Result<Vec<u8>, Error> {
        self.key.seal_chunk(&associated(self.chunks, true), &self.pending, &mut self.header)?;
        Ok(self.header)
    }
}

/// Decrypts one file. It returns only plaintext that is authenticated.
pub(crate) struct Decryptor<R> {
    from: R,
    key: FileKey,
    /// The bytes of the file that are not read yet.
    left: u64,
    plain: Bytes,
    chunks: u64,
}

impl<R: Read> Decryptor<R> {
    /// Begins a file of `bytes` bytes.
    ///
    /// # Errors
    /// If its first chunk cannot be read or decrypted.
    pub(crate) fn new(mut from: R, bytes: u64, key: &DataKey, purpose: &str) -> io::Result<Decryptor<R>> {
        let mut salt = Salt([0; Salt::BYTES]);
        from.read_exact(&mut salt.0)?;
        let key = key.file_key(&salt, purpose);
        let left = bytes.saturating_sub(Salt::BYTES as u64);
        let mut decryptor = Decryptor { from, key, left, plain: Bytes::new(), chunks: 0 };
        decryptor.next_chunk().map(|()| decryptor)
    }

    fn next_chunk(&mut self) -> io::Result<()> {
        let mut sealed = vec![0; self.left.min((CHUNK_BYTES + CHUNK_OVERHEAD) as u64) as usize];
        self.from.read_exact(&mut sealed)?;
        self.left -= sealed.len() as u64;
        let plain = self.key.open_chunk(&associated(self.chunks, self.left == 0), &mut sealed);
        self.plain = Bytes::copy_from_slice(plain.map_err(io::Error::other)?);
        self.chunks += 1;
        Ok(())
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.plain.is_empty() && self.left > 0 {
            self.next_chunk()?;
        }
        let count = into.len().min(self.plain.len());
        self.plain.copy_to_slice(&mut into[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEALED_BYTES: usize = CHUNK_BYTES + CHUNK_OVERHEAD;

    fn encrypt(key: &DataKey, plain: &[u8]) -> Vec<u8> {
        let mut encryptor = Encryptor::new(key, DATA).unwrap();
        let parts: Vec<_> = plain.chunks(700_000).map(|part| encryptor.write(part).unwrap()).collect();
        [parts.concat(), encryptor.finish().unwrap()].concat()
    }

    fn decrypt(key: &DataKey, file: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        Decryptor::new(file, file.len() as u64, key, DATA)?.read_to_end(&mut plain).map(|_| plain)
    }

    #[test]
    fn a_file_decrypts_only_whole_and_in_order() {
        let key = DataKey::generate().unwrap();
        for length in [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1] {
            let plain = vec![7; length];
            assert!(decrypt(&key, &encrypt(&key, &plain)).unwrap() == plain, "{length}");
        }
        let [file, other] = [(); 2].map(|()| encrypt(&key, &vec![7; 2 * CHUNK_BYTES + 5]));
        let (salt, chunks) = file.split_at(Salt::BYTES);
        let chunks: Vec<&[u8]> = chunks.chunks(SEALED_BYTES).collect();
        assert!(decrypt(&key, &file).is_ok() && decrypt(&DataKey::generate().unwrap(), &file).is_err());
        for damaged in [
            salt.to_vec(),
            [salt, chunks[0], chunks[1]].concat(),
            [salt, chunks[1], chunks[0], chunks[2]].concat(),
            [salt, chunks[0], chunks[2]].concat(),
            [salt, chunks[0], &other[Salt::BYTES + SEALED_BYTES..]].concat(),
        ] {
            assert!(decrypt(&key, &damaged).is_err(), "{}", damaged.len());
        }
    }
}
