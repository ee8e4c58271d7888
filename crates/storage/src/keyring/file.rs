//! Reads and writes the file `keys`, which holds the wrapped data keys, and its copy.
//!
//! ```text
//! crc u32 | magic 8 | for each key: number u32 | wrapped key
//! ```
//!
//! `keys` is always written first, so it is never older than its copy. A directory without data keys has neither.

use std::{io, path::PathBuf, sync::Arc};

use meridian_cipher::{DataKey, MasterKeys, WrappedKey};
use meridian_rt::disk::Disk;

use super::PLAIN;
use crate::{OpenError, durable};

const NAMES: [&str; 2] = ["keys", "keys.copy"];
const MAGIC: &[u8] = b"mrdnkeys";
const ENTRY_BYTES: usize = 4 + WrappedKey::BYTES;

/// The two copies in a data directory.
#[derive(Clone)]
pub(super) struct KeysFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
}

/// The contents of the file.
pub(super) struct Loaded {
    pub(super) keys: Vec<(u32, DataKey)>,
    /// Whether both copies are equal, and wrapped by the current master key.
    pub(super) is_current: bool,
    /// Whether both copies are intact, but differ.
    pub(super) has_other_copy: bool,
}

impl KeysFile {
    /// Unwraps the keys of the first intact copy.
    pub(super) fn load(&self, masters: Option<&MasterKeys>) -> Result<Loaded, OpenError> {
        let path = self.directory.join(NAMES[0]);
        let [first, copy] = NAMES.map(|name| durable::read(&*self.disk, &self.directory, name));
        let mut is_current = matches!((&first, &copy), (Ok(first), Ok(copy)) if first == copy);
        let has_other_copy = matches!((&first, &copy), (Ok(Some(first)), Ok(Some(copy))) if first != copy);
        let bytes = match (first, copy) {
            (Ok(Some(bytes)), _) => bytes,
            (_, Ok(Some(bytes))) => {
                tracing::warn!(path = %path.display(), "this file is missing or damaged: using its copy");
                bytes
            }
            (Ok(None), Ok(None)) => return Ok(Loaded { keys: Vec::new(), is_current, has_other_copy }),
            (Err(error), _) | (_, Err(error)) => return Err(OpenError::io(&self.directory)(error)),
        };
        let invalid = || OpenError::corrupt(&path, 0, "not a valid file of data keys");
        let (entries, rest) = bytes.strip_prefix(MAGIC).ok_or_else(invalid)?.as_chunks::<ENTRY_BYTES>();
        if entries.is_empty() || !rest.is_empty() {
            return Err(invalid());
        }
        let mut keys = Vec::new();
        for entry in entries {
            let number = u32::from_le_bytes(std::array::from_fn(|at| entry[at]));
            let wrapped = WrappedKey(std::array::from_fn(|at| entry[4 + at]));
            let masters = OpenError::require_master(&self.directory, wrapped.master(), masters)?;
            is_current &= wrapped.master() == masters.current();
            let key = if number != PLAIN { wrapped.open(masters, &context(number)).ok() } else { None };
            keys.push((number, key.ok_or_else(invalid)?));
        }
        Ok(Loaded { keys, is_current, has_other_copy })
    }

    /// Durably replaces both copies, or deletes them if there are no keys.
    pub(super) fn save<'k>(
        &self,
        keys: impl Iterator<Item = (u32, &'k DataKey)>,
        masters: &MasterKeys,
    ) -> io::Result<()> {
        let mut bytes = MAGIC.to_vec();
        for (number, key) in keys {
            bytes.extend_from_slice(&number.to_le_bytes());
            bytes.extend_from_slice(&key.wrap(masters, &context(number)).map_err(io::Error::other)?.0);
        }
        if bytes.len() > MAGIC.len() {
            return NAMES
                .iter()
                .try_for_each(|name| durable::write(&*self.disk, &self.directory, name, &bytes));
        }
        NAMES.iter().rev().try_for_each(|name| durable::remove(&*self.disk, &self.directory, name))
    }
}

fn context(number: u32) -> Vec<u8> {
    format!("meridian data key {number}").into_bytes()
}
