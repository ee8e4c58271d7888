//! Keys and authenticated encryption for data at rest, with AES-256-GCM and HKDF from `ring`.
//!
//! The operator holds the [`MasterKeys`]. A master key wraps [`DataKey`]s, which are stored beside the data as
//! [`WrappedKey`]s. Each file is encrypted with its own [`FileKey`], derived from a data key and a random [`Salt`] in
//! the file's header. This crate does no I/O.

mod data_key;
mod file_key;
mod master_key;

pub use data_key::{DataKey, Salt, WrappedKey};
pub use file_key::{CHUNK_OVERHEAD, FileKey, Nonces, TAG_BYTES};
pub use master_key::{KeyId, MasterKeys};
use ring::rand::{SecureRandom, SystemRandom};

/// Length of master keys and data keys.
const KEY_BYTES: usize = 32;

/// The errors of this crate. No message contains key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text of a key file has only comments and empty lines.
    #[error("it contains no key")]
    NoKey,
    /// The text of a key file is longer than [`MasterKeys::TEXT_MAX`].
    #[error("it is longer than {} bytes", MasterKeys::TEXT_MAX)]
    TooLong,
    /// A line of a key file, counted from 1, is neither a key nor a comment.
    #[error("line {0} is not a key: a key is 32 bytes, written as 64 hexadecimal digits or in base64")]
    InvalidKey(usize),
    /// A data key is wrapped by a master key that was not supplied.
    #[error("the master key {0} is missing")]
    MissingKey(KeyId),
    /// The ciphertext or its associated data has changed, or the key is another one.
    #[error("the encrypted data is damaged, or was encrypted with another key")]
    Authentication,
    /// The operating system's random number generator failed.
    #[error("the system's random number generator failed")]
    Random,
}

/// Fills `bytes` from the system's generator. `rt::random` can be seeded, so it must not make keys, salts or nonces.
fn fill_random(bytes: &mut [u8]) -> Result<(), Error> {
    SystemRandom::new().fill(bytes).map_err(|_| Error::Random)
}
