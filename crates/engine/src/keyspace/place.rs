//! Computes a key's location: its slot, and its keyed hash within the slot.
//!
//! The hash is SipHash-1-3, keyed with the shard's seed. Clients therefore cannot force collisions, and tables have
//! the same order on every replica. The hash is never 0, which marks a vacant bucket.

use std::cell::Cell;

use meridian_topology::{Slot, slot_of};
use siphasher::sip::SipHasher13;

thread_local! {
    /// The bits of a hash that are used, in a build with debug assertions.
    static HASH_MASK: Cell<u32> = const { Cell::new(u32::MAX) };
}

/// Keeps only the highest `bits` of each hash on the calling thread, so that a test's keys share locations. Call it before any
/// key is stored. It has no effect in a build without debug assertions.
pub fn narrow_hashes(bits: u32) {
    HASH_MASK.set(!u32::MAX.unbounded_shr(bits));
}

/// Slot and hash of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyLocation {
    pub(crate) slot: Slot,
    pub(crate) hash: u32,
}

/// Computes the locations of keys.
#[derive(Clone, Debug)]
pub(crate) struct Placing {
    hasher: SipHasher13,
}

impl Placing {
    /// Units of work to locate a key, which takes its checksum and its hash.
    #[inline]
    pub(crate) fn price(key: &[u8]) -> usize {
        2 + key.len() / 4
    }

    pub(crate) fn new(seed: u128) -> Placing {
        Placing { hasher: SipHasher13::new_with_keys(seed as u64, (seed >> 64) as u64) }
    }

    /// The secret with which it hashes.
    pub(crate) fn secret(&self) -> (u64, u64) {
        self.hasher.keys()
    }

    /// A hash of a key in a numbered database, with so many bits that collisions are of no practical concern.
    pub(crate) fn identity(&self, db_index: u8, key: &[u8]) -> u64 {
        self.hasher.hash(key).wrapping_add(u64::from(db_index))
    }

    pub(crate) fn of(&self, key: &[u8]) -> KeyLocation {
        let hash = (self.hasher.hash(key) >> 32) as u32;
        let hash = if cfg!(debug_assertions) { hash & HASH_MASK.get() } else { hash };
        KeyLocation { slot: slot_of(key), hash: hash.max(1) }
    }
}
