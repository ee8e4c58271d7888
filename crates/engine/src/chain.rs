//! A rolling hash over the outcome of every entry: replicas that have the same at an index have done the same up to there.
//!
//! It covers replies, the places that change, the arguments of the writes of scripts, the work that commands are charged, the
//! random numbers drawn, and the steps of moves. It begins with the first entry of format 5, and anew at every `CHECK`. It
//! is replicated state, and part of snapshots.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keyspace::KeyLocation;

/// Odd, so that a multiplication by it loses no bit.
const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// The rolling hash over the outcomes of log entries.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    /// Between entries, 0 if the hash has not begun.
    state: u64,
    /// The reply to the command under way differs between replicas.
    has_local_reply: bool,
}

impl Chain {
    /// Continues from a value.
    pub(crate) fn at(state: u64) -> Chain {
        Chain { state, has_local_reply: false }
    }

    /// The hash as of the last entry, if it has begun.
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

    /// The keys of a place are about to change.
    #[inline]
    pub(crate) fn add_change(&mut self, db_index: u8, place: KeyLocation) {
        self.add_number(
            u64::from(db_index) << 48 | u64::from(place.slot.number()) << 32 | u64::from(place.hash),
        );
    }

    /// Leaves the reply to the command under way out.
    pub(crate) fn skip_reply(&mut self) {
        self.has_local_reply = true;
    }

    /// Ends a command.
    #[inline]
    pub(crate) fn add_reply(&mut self, reply: &[u8]) {
        if !std::mem::take(&mut self.has_local_reply) {
            self.add_bytes(reply);
        }
    }

    /// Ends an entry.
    pub(crate) fn end_entry(&mut self, index: u64) {
        self.add_number(index);
        self.state = self.state.max(1);
    }
}
