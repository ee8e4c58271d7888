//! The record around a command that has an idempotency key: `key terms record`.
//!
//! The terms are the time for which the reply is kept (u64, little endian). A share of a command that is split by key has the
//! fingerprint of the whole command behind that (u128), so that a retry is recognised however it is split.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

use super::{Head, Record, Records, encode};
use crate::EngineCommand;

/// The idempotency key of a command, and how long its answer is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Once<'a> {
    /// The idempotency key.
    pub key: &'a [u8],
    /// For how long the reply is kept, in milliseconds.
    pub keep_ms: u64,
    /// The [`fingerprint`] of the command of which the record is a share. Since format 5.
    pub whole: Option<u128>,
}

impl<'a> Once<'a> {
    /// The key and terms of a record; `None` if it has none, or malformed ones.
    pub fn of(record: &Record<'a>) -> Option<Once<'a>> {
        let (EngineCommand::ExecuteOnce, [key, terms, _]) = (record.head.command, &record.parts[..]) else {
            return None;
        };
        Once::read(key, terms)
    }

    /// Reads the first two arguments of such a record.
    pub fn read(key: &'a [u8], terms: &[u8]) -> Option<Once<'a>> {
        let (keep_ms, whole) = terms.split_first_chunk()?;
        let whole = if whole.is_empty() { None } else { Some(u128::from_le_bytes(whole.try_into().ok()?)) };
        Some(Once { key, keep_ms: u64::from_le_bytes(*keep_ms), whole })
    }

    /// Puts the record that begins at `start` and ends `buffer` under the key.
    pub fn put(&self, buffer: &mut Vec<u8>, start: usize) {
        let record = buffer.split_off(start);
        let Some(Ok(call)) = Records::new(&record).next() else { return };
        let mut terms = self.keep_ms.to_le_bytes().to_vec();
        terms.extend(self.whole.into_iter().flat_map(u128::to_le_bytes));
        let head = Head { command: EngineCommand::ExecuteOnce, ..call.head };
        encode(buffer, head, [self.key, &terms, &record].into_iter());
    }
}

/// Identifies a command that can be split by key, whatever protocol it is answered in. Part of format 5.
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
