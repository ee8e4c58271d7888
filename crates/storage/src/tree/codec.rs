//! Turns rows into stored bytes and back, with encryption if the tree has a data key.
//!
//! A stored key is `space u64 | kind u8 | time u64 | slot + 1 u16 | hash u32 | digest u128, unless 0`, in big endian. With a data
//! key, a value is sealed and bound to its key, and slot and hash are [disguised](super::disguise), the hash as a `u64`.

use std::{io, path::Path, sync::Arc};

use meridian_cipher::Nonces;
use meridian_topology::{RowChange, RowKey, RowRange, Slot};

use super::disguise::Disguise;

use crate::{
    Keyring,
    keyring::{FileCipher, KeyHeader},
};

pub(super) const ROWS_PURPOSE: &str = "tree rows";
const SLOTS_PURPOSE: &str = "tree slots";

/// The space of a stored key.
pub(super) fn space_of(key: &[u8]) -> u64 {
    key.first_chunk().map_or(0, |space| u64::from_be_bytes(*space))
}

/// How many bytes the stored keys of a range have in common.
pub(super) fn shared_bytes(range: RowRange) -> usize {
    match range {
        RowRange::Slot => 19,
        RowRange::Kind => 9,
        RowRange::Tree => 0,
    }
}

/// The encoding of one tree's rows. It keeps the tree's data key in use.
pub(super) struct RowCodec {
    cipher: FileCipher,
    disguise: Option<Arc<Disguise>>,
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a row is malformed, or was encrypted with another key")
}

impl RowCodec {
    /// `path` is the tree's header, which names `key`.
    pub(super) fn new(keys: &Keyring, path: &Path, key: Option<KeyHeader>) -> io::Result<RowCodec> {
        let cipher = |purpose| keys.for_file(path, key, purpose).map_err(io::Error::other);
        Ok(RowCodec {
            cipher: cipher(ROWS_PURPOSE)?,
            disguise: cipher(SLOTS_PURPOSE)?.key().map(|key| Arc::new(Disguise::new(key))),
        })
    }

    pub(super) fn key_number(&self) -> u32 {
        self.cipher.number()
    }

    pub(super) fn encode_key(&self, key: &RowKey) -> Vec<u8> {
        bytes_of(self.disguise.as_deref(), key)
    }

    /// Sorts and encodes the changes of one commit.
    pub(super) fn encode(
        &self,
        mut rows: Vec<RowChange>,
    ) -> io::Result<impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> + use<>> {
        let disguise = self.disguise.clone();
        rows.sort_unstable_by_key(|(key, _)| {
            (key.space, key.kind, key.time_ms, slot_field(disguise.as_deref(), key), key.hash, key.digest)
        });
        let cipher = self.cipher.clone();
        let mut nonces = Nonces::generate().map_err(io::Error::other)?;
        Ok(rows.into_iter().map(move |(key, value)| {
            let key = bytes_of(disguise.as_deref(), &key);
            let (Some(secret), Some(plain)) = (cipher.key(), &value) else { return (key, value) };
            let mut sealed = Vec::new();
            secret.seal_next_chunk(&mut nonces, &key, plain, &mut sealed);
            (key, Some(sealed))
        }))
    }

    pub(super) fn decode_value(&self, key: &[u8], mut value: Vec<u8>) -> io::Result<Vec<u8>> {
        let Some(secret) = self.cipher.key() else { return Ok(value) };
        Ok(secret.open_chunk(key, &mut value).map_err(|_| malformed())?.to_vec())
    }

    pub(super) fn decode_key(&self, key: &[u8]) -> io::Result<RowKey> {
        let decode = || {
            let (space, rest) = key.split_first_chunk()?;
            let (kind, rest) = rest.split_first()?;
            let (time_ms, rest) = rest.split_first_chunk()?;
            let (slot, rest) = rest.split_first_chunk()?;
            let slot = match (u16::from_be_bytes(*slot).checked_sub(1), &self.disguise) {
                (None, _) => None,
                (Some(slot), None) => Some(Slot::new(slot)?),
                (Some(slot), Some(disguise)) => Some(disguise.real_slot(slot)?),
            };
            let key = RowKey {
                space: u64::from_be_bytes(*space),
                kind: *kind,
                time_ms: u64::from_be_bytes(*time_ms),
                slot,
                ..RowKey::default()
            };
            let (hash, digest) = if let Some(disguise) = &self.disguise {
                let (hash, digest) = rest.split_first_chunk()?;
                (disguise.real_hash(&key, u64::from_be_bytes(*hash))?, digest)
            } else {
                let (hash, digest) = rest.split_first_chunk()?;
                (u32::from_be_bytes(*hash), digest)
            };
            let digest = if digest.is_empty() { 0 } else { u128::from_be_bytes(digest.try_into().ok()?) };
            Some(RowKey { hash, digest, ..key })
        };
        decode().ok_or_else(malformed)
    }
}

/// The stored slot plus one, or 0.
fn slot_field(disguise: Option<&Disguise>, key: &RowKey) -> u16 {
    key.slot.map_or(0, |slot| 1 + disguise.map_or(slot.number(), |disguise| disguise.stored_slot(slot)))
}

fn bytes_of(disguise: Option<&Disguise>, key: &RowKey) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(28);
    bytes.extend(key.space.to_be_bytes());
    bytes.push(key.kind);
    bytes.extend(key.time_ms.to_be_bytes());
    bytes.extend(slot_field(disguise, key).to_be_bytes());
    match disguise {
        Some(disguise) => bytes.extend(disguise.stored_hash(key).to_be_bytes()),
        None => bytes.extend(key.hash.to_be_bytes()),
    }
    if key.digest != 0 {
        bytes.extend(key.digest.to_be_bytes());
    }
    bytes
}
