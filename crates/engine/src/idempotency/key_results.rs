//! Encodes the reply in an idempotency record for a command that is split by key.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::REPLY_MAX;

/// First byte of such a reply. No reply to a client begins with it.
const MARK: u8 = 6;

/// The keys for which the command was executed, by their hashes, and whether each existed.
#[derive(Debug, Default)]
pub(crate) struct KeyResults(BTreeMap<u64, bool>);

impl KeyResults {
    pub(crate) fn get(&self, key: &[u8]) -> Option<bool> {
        self.0.get(&xxh3_64(key)).copied()
    }

    pub(crate) fn insert(&mut self, key: &[u8], existed: bool) {
        self.0.insert(xxh3_64(key), existed);
    }

    /// Adds the results of another shard.
    pub(super) fn join(mut self, mut other: KeyResults) -> KeyResults {
        self.0.append(&mut other.0);
        self
    }

    /// Encodes the marker byte, then `hash u64 | existed u8` for each key. `None` if that exceeds the maximum size of
    /// a stored reply.
    pub(crate) fn encode(&self) -> Option<Bytes> {
        let mut out = vec![MARK];
        for (hash, existed) in &self.0 {
            out.extend(hash.to_le_bytes());
            out.push(u8::from(*existed));
        }
        (out.len() <= REPLY_MAX).then(|| out.into_boxed_slice().into())
    }

    /// Decodes per-key results; `None` for any other reply.
    pub(crate) fn decode(reply: &[u8]) -> Option<KeyResults> {
        let (results, _) = reply.strip_prefix(&[MARK])?.as_chunks::<9>();
        Some(KeyResults(
            results.iter().map(|[hash @ .., existed]| (u64::from_le_bytes(*hash), *existed != 0)).collect(),
        ))
    }
}
