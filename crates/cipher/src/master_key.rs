//! Master keys, and the text in which an operator keeps them.

use data_encoding::{BASE64, HEXLOWER, HEXLOWER_PERMISSIVE};
use ring::hmac;
use zeroize::Zeroizing;

use crate::{Error, FileKey, KEY_BYTES, fill_random};

/// The public name of a master key. It is derived from the key, and reveals nothing of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}", HEXLOWER.encode(_0))]
pub struct KeyId(pub [u8; KeyId::BYTES]);

impl KeyId {
    /// Length of an id.
    pub const BYTES: usize = 8;
}

/// The keys of a key file; there is at least one. The first wraps data keys, and all of them unwrap.
#[derive(Clone, Debug)]
pub struct MasterKeys(Vec<(KeyId, FileKey)>);

impl MasterKeys {
    /// Maximum length of a key file, in bytes.
    pub const TEXT_MAX: usize = 64 << 10;

    /// A new key, as a line of a key file with its line end.
    ///
    /// # Errors
    /// [`Error::Random`].
    pub fn generate_line() -> Result<Zeroizing<String>, Error> {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        fill_random(&mut *bytes)?;
        let mut line = Zeroizing::new(String::with_capacity(2 * KEY_BYTES + 1));
        HEXLOWER.encode_append(&*bytes, &mut line);
        line.push('\n');
        Ok(line)
    }

    /// Parses a key file: one key per line, in hexadecimal or base64. `#` begins a comment.
    ///
    /// # Errors
    /// [`Error::TooLong`], [`Error::InvalidKey`] or [`Error::NoKey`].
    pub fn parse(text: &[u8]) -> Result<MasterKeys, Error> {
        if text.len() > Self::TEXT_MAX {
            return Err(Error::TooLong);
        }
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
            let word = line.split(|byte| *byte == b'#').next().unwrap_or_default().trim_ascii();
            if word.is_empty() {
                continue;
            }
            let decoded =
                HEXLOWER_PERMISSIVE.decode(word).or_else(|_| BASE64.decode(word)).map(Zeroizing::new);
            let secret =
                decoded.ok().filter(|bytes| bytes.len() == KEY_BYTES).ok_or(Error::InvalidKey(number))?;
            let digest = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), b"meridian key id");
            let id = KeyId(std::array::from_fn(|at| digest.as_ref()[at]));
            keys.push((id, FileKey::derive(&secret, &[], "meridian key wrapping")));
        }
        if keys.is_empty() { Err(Error::NoKey) } else { Ok(MasterKeys(keys)) }
    }

    /// The id of the first key, which wraps data keys.
    pub fn current(&self) -> KeyId {
        self.0[0].0
    }

    /// The ids of all keys, in the order of the file.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().map(|(id, _)| *id)
    }

    pub(crate) fn find(&self, id: KeyId) -> Result<&FileKey, Error> {
        self.0.iter().find(|(own, _)| *own == id).map(|(_, key)| key).ok_or(Error::MissingKey(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_same_however_its_file_was_saved() {
        let hex = HEXLOWER.encode(&[0xab; 32]);
        let base64 = BASE64.encode(&[0xab; 32]);
        let id = MasterKeys::parse(hex.as_bytes()).unwrap().current();
        for text in
            [format!("\u{feff}{hex}\r\n"), format!("# new\n\n  {} # 2026\n", hex.to_uppercase()), base64]
        {
            assert_eq!(
                MasterKeys::parse(text.as_bytes()).unwrap().ids().collect::<Vec<_>>(),
                [id],
                "{text:?}"
            );
        }
    }

    #[test]
    fn a_file_that_is_not_a_key_file_is_refused() {
        let error = |text: &str| MasterKeys::parse(text.as_bytes()).unwrap_err();
        assert_eq!(error("# none\n"), Error::NoKey);
        assert_eq!(error(&format!("{}\n{}", "ab".repeat(32), "ab".repeat(31))), Error::InvalidKey(2));
        assert_eq!(error("a passphrase"), Error::InvalidKey(1));
        assert_eq!(error(&"#".repeat(MasterKeys::TEXT_MAX + 1)), Error::TooLong);
    }
}
