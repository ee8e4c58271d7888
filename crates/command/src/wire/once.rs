//! Encodes the record that wraps a command with an idempotency key: `key terms record`.
//!
//! `terms` is the time for which the reply is kept (u64, little endian). In one shard's share of a command that is
//! split by key, the fingerprint of the whole command follows (u128), so that a retry is recognised even if it is
//! split differently.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

use super::{Head, Record, Records, encode};
use crate::EngineCommand;

/// The idempotency key of a command, and how long its reply is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Once<'a> {
    /// The idempotency key.
    pub key: &'a [u8],
    /// For how long the reply is kept, in milliseconds.
    pub keep_ms: u64,
    /// The [`fingerprint`] of the whole command, if the record is one shard's share of it.
    pub whole: Option<u128>,
}

impl<'a> Once<'a> {
    /// Reads the idempotency key and terms of a record. Returns `None` if they are absent or malformed.
    pub fn of(record: &Record<'a>) -> Option<Once<'a>> {
        let (EngineCommand::ExecuteOnce, [key, terms, _]) = (record.head.command, &record.parts[..]) else {
            return None;
        };
        Once::read(key, terms)
    }

    /// Decodes the first two arguments of an `EXECUTE-ONCE` record.
    pub fn read(key: &'a [u8], terms: &[u8]) -> Option<Once<'a>> {
        let (keep_ms, whole) = terms.split_first_chunk()?;
        let whole = if whole.is_empty() { None } else { Some(u128::from_le_bytes(whole.try_into().ok()?)) };
        Some(Once { key, keep_ms: u64::from_le_bytes(*keep_ms), whole })
    }

    /// Wraps the last record of `buffer`, which begins at `start`, with the idempotency key.
    pub fn put(&self, buffer: &mut Vec<u8>, start: usize) {
        let record = buffer.split_off(start);
        let Some(Ok(call)) = Records::new(&record).next() else { return };
        let mut terms = self.keep_ms.to_le_bytes().to_vec();
        terms.extend(self.whole.into_iter().flat_map(u128::to_le_bytes));
        let head = Head { command: EngineCommand::ExecuteOnce, ..call.head };
        encode(buffer, head, [self.key, &terms, &record].into_iter());
    }
}

/// Hashes a command that can be split by key, independently of its reply protocol. The hash function is part of the
/// format.
///
pub fn fingerprint(head: Head, args: &[&[u8]]) -> u128 {
    let mut hasher = SipHasher13::new_with_keys(0x7368_6172_6573, 0x0077_686f_6c65);
    hasher.write(&head.command.id().to_le_bytes());
    hasher.write(&[head.db_index]);
    for arg in args {
        hasher.write(&(arg.len() as u64).to_le_bytes());
        hasher.write(arg);
    }
    hasher.finish128().as_u128()
}
