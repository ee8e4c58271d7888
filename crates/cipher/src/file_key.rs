//! Encrypts the records or chunks of one file.

use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf,
};

use crate::{Error, fill_random};

/// Length of the authentication tag that follows a ciphertext.
pub const TAG_BYTES: usize = 16;
/// Bytes that [`FileKey::seal_chunk`] adds: the nonce and the tag.
pub const CHUNK_OVERHEAD: usize = NONCE_LEN + TAG_BYTES;

const TOO_LONG: &str = "AES-GCM encrypts up to 64 GB at once";

/// Nonces that count up from a random one, for chunks that are too small to draw one each.
#[derive(Debug)]
pub struct Nonces(u128);

impl Nonces {
    /// A new sequence.
    ///
    /// # Errors
    /// [`Error::Random`].
    pub fn generate() -> Result<Nonces, Error> {
        let mut first = [0; size_of::<u128>()];
        fill_random(&mut first[..NONCE_LEN]).map(|()| Nonces(u128::from_le_bytes(first)))
    }

    fn next(&mut self) -> [u8; NONCE_LEN] {
        self.0 += 1;
        let bytes = self.0.to_le_bytes();
        std::array::from_fn(|at| bytes[at])
    }
}

/// The key of one file. A file uses either records, whose nonce is their position, or chunks with random nonces.
#[derive(Clone, Debug)]
pub struct FileKey(LessSafeKey);

impl FileKey {
    pub(crate) fn derive(secret: &[u8], salt: &[u8], purpose: &str) -> FileKey {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
        let info = [purpose.as_bytes()];
        let expanded = extracted.expand(&info, &AES_256_GCM).expect("HKDF yields up to 8,160 bytes");
        FileKey(LessSafeKey::new(UnboundKey::from(expanded)))
    }

    /// Encrypts `text` in place, and returns the tag that must be stored behind it.
    ///
    /// `position` is the nonce: **it must never be used for two different texts under one key.**
    pub fn seal_record(&self, position: u64, associated: &[u8], text: &mut [u8]) -> [u8; TAG_BYTES] {
        let tag = self.0.seal_in_place_separate_tag(nonce_of(position), Aad::from(associated), text);
        tag.expect(TOO_LONG).as_ref().try_into().expect("AES-GCM has tags of 16 bytes")
    }

    /// Decrypts a ciphertext that is followed by its tag in place, and returns the plaintext, a prefix of `sealed`.
    ///
    /// # Errors
    /// [`Error::Authentication`]; `sealed` is then overwritten.
    pub fn open_record<'a>(
        &self,
        position: u64,
        associated: &[u8],
        sealed: &'a mut [u8],
    ) -> Result<&'a mut [u8], Error> {
        self.0
            .open_in_place(nonce_of(position), Aad::from(associated), sealed)
            .map_err(|_| Error::Authentication)
    }

    /// Appends a random nonce, the ciphertext of `text` and its tag to `out`.
    ///
    /// # Errors
    /// [`Error::Random`]; `out` is then unchanged.
    pub fn seal_chunk(&self, associated: &[u8], text: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
        self.seal_next_chunk(&mut Nonces::generate()?, associated, text, out);
        Ok(())
    }

    /// Like [`FileKey::seal_chunk`], with the next of `nonces`.
    pub fn seal_next_chunk(&self, nonces: &mut Nonces, associated: &[u8], text: &[u8], out: &mut Vec<u8>) {
        let nonce = nonces.next();
        out.reserve(text.len() + CHUNK_OVERHEAD);
        out.extend_from_slice(&nonce);
        let start = out.len();
        out.extend_from_slice(text);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.0.seal_in_place_separate_tag(nonce, Aad::from(associated), &mut out[start..]);
        out.extend_from_slice(tag.expect(TOO_LONG).as_ref());
    }

    /// Decrypts the output of [`FileKey::seal_chunk`] in place, and returns the plaintext, a part of `sealed`.
    ///
    /// # Errors
    /// [`Error::Authentication`]; `sealed` is then overwritten.
    pub fn open_chunk<'a>(&self, associated: &[u8], sealed: &'a mut [u8]) -> Result<&'a mut [u8], Error> {
        let (nonce, rest) = sealed.split_first_chunk_mut().ok_or(Error::Authentication)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        self.0.open_in_place(nonce, Aad::from(associated), rest).map_err(|_| Error::Authentication)
    }
}

fn nonce_of(position: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..8].copy_from_slice(&position.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> FileKey {
        FileKey::derive(b"secret", b"salt", "log")
    }

    #[test]
    fn a_record_opens_only_with_its_key_position_and_associated_data() {
        let mut sealed = b"value".to_vec();
        let tag = key().seal_record(7, b"index", &mut sealed);
        assert_ne!(sealed, b"value");
        sealed.extend(tag);
        let open = |key: FileKey, position, associated: &[u8]| {
            key.open_record(position, associated, &mut sealed.clone()).map(|text| text.to_vec())
        };
        assert_eq!(open(key(), 7, b"index").unwrap(), b"value");
        for wrong in [
            open(key(), 8, b"index"),
            open(key(), 7, b"other"),
            open(FileKey::derive(b"other", b"salt", "log"), 7, b"index"),
            open(FileKey::derive(b"secret", b"other", "log"), 7, b"index"),
            open(FileKey::derive(b"secret", b"salt", "other"), 7, b"index"),
        ] {
            assert_eq!(wrong, Err(Error::Authentication));
        }
    }

    #[test]
    fn a_chunk_has_its_own_nonce_and_fails_when_changed_or_cut() {
        let mut first = Vec::new();
        let mut second = Vec::new();
        key().seal_chunk(b"1", b"value", &mut first).unwrap();
        key().seal_chunk(b"1", b"value", &mut second).unwrap();
        assert_ne!(first, second);
        assert_eq!(first.len(), 5 + CHUNK_OVERHEAD);
        assert_eq!(key().open_chunk(b"1", &mut second).unwrap(), b"value");
        for at in 0..first.len() {
            let mut changed = first.clone();
            changed[at] ^= 1;
            assert_eq!(key().open_chunk(b"1", &mut changed), Err(Error::Authentication));
            assert_eq!(key().open_chunk(b"1", &mut first[..at].to_vec()), Err(Error::Authentication));
        }
    }
}
