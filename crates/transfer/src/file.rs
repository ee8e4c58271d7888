//! The file formats of import and export.
//!
//! Every format is read into a [`snapshot`] file of Redis and checked to its end before the first key is used.

pub(crate) mod aof;
pub(crate) mod jsonl;
mod open;
pub(crate) mod snapshot;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DumpedKey {
    /// Its numbered database.
    pub db: u64,
    /// Its name.
    pub name: Vec<u8>,
    /// The value, in the format of DUMP.
    pub payload: Vec<u8>,
    /// The expiry, as a Unix time in milliseconds.
    pub expires_at: Option<u64>,
}
