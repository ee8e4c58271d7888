//! Data keys, their wrapped form, and the derivation of file keys.

use zeroize::Zeroizing;

use crate::{CHUNK_OVERHEAD, Error, FileKey, KEY_BYTES, KeyId, MasterKeys, fill_random};

/// The random bytes in a file's header from which its key is derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Salt(pub [u8; Salt::BYTES]);

impl Salt {
    /// Length of a salt.
    pub const BYTES: usize = 32;

    /// A new salt.
    ///
    /// # Errors
    /// [`Error::Random`].
    pub fn generate() -> Result<Salt, Error> {
        let mut bytes = [0; Salt::BYTES];
        fill_random(&mut bytes).map(|()| Salt(bytes))
    }
}

/// A data key encrypted by a master key, preceded by that key's id. It may be stored in the open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrappedKey(pub [u8; WrappedKey::BYTES]);

impl WrappedKey {
    /// Length of a wrapped key.
    pub const BYTES: usize = KeyId::BYTES + KEY_BYTES + CHUNK_OVERHEAD;

    /// The master key that unwraps this key.
    pub fn master(&self) -> KeyId {
        KeyId(std::array::from_fn(|at| self.0[at]))
    }

    /// Decrypts the data key. `context` must equal the one given to [`DataKey::wrap`].
    ///
    /// # Errors
    /// [`Error::MissingKey`] or [`Error::Authentication`].
    pub fn open(&self, masters: &MasterKeys, context: &[u8]) -> Result<DataKey, Error> {
        let mut sealed = Zeroizing::new(self.0);
        let bytes = masters.find(self.master())?.open_chunk(context, &mut sealed[KeyId::BYTES..])?;
        Ok(DataKey(Zeroizing::new(std::array::from_fn(|at| bytes[at]))))
    }
}

/// A random key from which the keys of files are derived.
#[derive(Clone, derive_more::Debug)]
#[debug("DataKey(..)")]
pub struct DataKey(Zeroizing<[u8; KEY_BYTES]>);

impl DataKey {
    /// A new key.
    ///
    /// # Errors
    /// [`Error::Random`].
    pub fn generate() -> Result<DataKey, Error> {
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        fill_random(&mut *bytes).map(|()| DataKey(bytes))
    }

    /// Encrypts this key with the current master key. `context` names its use, so that two keys cannot be swapped.
    ///
    /// # Errors
    /// [`Error::Random`].
    pub fn wrap(&self, masters: &MasterKeys, context: &[u8]) -> Result<WrappedKey, Error> {
        let mut wrapped = masters.current().0.to_vec();
        masters.find(masters.current())?.seal_chunk(context, &*self.0, &mut wrapped)?;
        Ok(WrappedKey(std::array::from_fn(|at| wrapped[at])))
    }

    /// The key of the file with this salt. `purpose` names the kind of file, and is part of its format.
    pub fn file_key(&self, salt: &Salt, purpose: &str) -> FileKey {
        FileKey::derive(&*self.0, &salt.0, purpose)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_key_opens_with_its_master_key_in_any_line_and_with_its_context() {
        let old = MasterKeys::generate_line().unwrap();
        let new = MasterKeys::generate_line().unwrap();
        let masters = |text: &str| MasterKeys::parse(text.as_bytes()).unwrap();
        let key = DataKey::generate().unwrap();
        let wrapped = key.wrap(&masters(&old), b"1").unwrap();
        let both = masters(&format!("{}{}", *new, *old));
        assert_eq!(wrapped.open(&both, b"1").unwrap().0, key.0);
        assert_eq!(wrapped.open(&both, b"2").unwrap_err(), Error::Authentication);
        assert_eq!(
            wrapped.open(&masters(&new), b"1").unwrap_err(),
            Error::MissingKey(masters(&old).current())
        );
        assert_eq!(key.wrap(&both, b"1").unwrap().master(), masters(&new).current());
    }
}
