//! Keeps a rolling hash over the outcome of every entry. Replicas with the same hash at an index have behaved
//! identically up to that index.
//!
//! The hash covers replies, the locations of changed keys, the arguments of scripts' writes, the work charged to
//! commands, the random numbers drawn, and the steps of slot moves. It restarts at every `CHECK`. It is replicated state,
//! and part of snapshots.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keyspace::KeyLocation;

/// Odd, so that a multiplication by it loses no bit.
const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// The rolling hash over the outcomes of log entries.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    /// The current hash. Between entries, 0 means that hashing has not started.
    state: u64,
    /// The reply to the current command differs between replicas.
    has_local_reply: bool,
}

impl Chain {
    /// Resumes from a saved hash.
    pub(crate) fn at(state: u64) -> Chain {
        Chain { state, has_local_reply: false }
    }

    /// The hash as of the last entry, or `None` if hashing has not started.
    pub(crate) fn get(&self) -> Option<u64> {
        (self.state != 0).then_some(self.state)
    }

    #[inline]
    pub(crate) fn add_number(&mut self, number: u64) {
        self.state = (self.state ^ number).wrapping_mul(FACTOR).rotate_left(29);
    }

    #[inline]
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        self.state = xxh3_64_with_seed(bytes, self.state);
    }

    /// Records that the keys at a location are about to change.
    #[inline]
    pub(crate) fn add_change(&mut self, db_index: u8, place: KeyLocation) {
        self.add_number(
            u64::from(db_index) << 48 | u64::from(place.slot.number()) << 32 | u64::from(place.hash),
        );
    }

    /// Excludes the current command's reply from the hash.
    pub(crate) fn skip_reply(&mut self) {
        self.has_local_reply = true;
    }

    /// Ends a command by hashing its reply, unless that was excluded.
    #[inline]
    pub(crate) fn add_reply(&mut self, reply: &[u8]) {
        if !std::mem::take(&mut self.has_local_reply) {
            self.add_bytes(reply);
        }
    }

    /// Ends an entry by hashing its index. The hash is nonzero afterwards.
    pub(crate) fn end_entry(&mut self, index: u64) {
        self.add_number(index);
        self.state = self.state.max(1);
    }
}
