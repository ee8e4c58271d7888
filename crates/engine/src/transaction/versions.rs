//! Gives each group of keys a number that differs after every change, so that a read over several shards can check that
//! its keys have stood still. It is local to the replica, and apply never depends on it.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::keyspace::KeyLocation;

const GROUPS: usize = 1 << 16;
/// The low bits of a version count the changes within an entry, and the others are its log index.
const CHANGE_BITS: u32 = 28;

/// The versions of a shard's keys. Two replicas give a key the same version only if it is unchanged between their states.
#[derive(Debug, Default)]
pub(crate) struct KeyVersions {
    /// The version of the next change.
    next: u64,
    /// The version of the last change.
    last: u64,
    /// The version of the last flush or swap.
    last_of_all: u64,
    /// The last change in each group. Until the first read that asks, there is no table, and all groups have `last`.
    groups: Option<Box<[u64]>>,
    is_wanted: AtomicBool,
}

impl KeyVersions {
    /// The versions after a snapshot of the entry at `index`.
    pub(crate) fn restored(index: u64) -> KeyVersions {
        let last = (index.wrapping_add(1) << CHANGE_BITS).wrapping_sub(1);
        KeyVersions { last, last_of_all: last, ..KeyVersions::default() }
    }

    pub(crate) fn begin_entry(&mut self, index: u64) {
        self.next = index << CHANGE_BITS;
        if self.groups.is_none() && *self.is_wanted.get_mut() {
            self.groups = Some(vec![self.last; GROUPS].into());
        }
    }

    /// Notes that the keys at a location are about to change.
    #[inline]
    pub(crate) fn note(&mut self, place: KeyLocation) {
        self.last = self.next;
        self.next = self.next.wrapping_add(1);
        if let Some(groups) = &mut self.groups {
            groups[place.hash as usize % GROUPS] = self.last;
        }
    }

    /// Notes that any key may change.
    pub(crate) fn note_all(&mut self) {
        self.last_of_all = self.next;
        self.next = self.next.wrapping_add(1);
    }

    pub(crate) fn of(&self, place: KeyLocation) -> [u64; 2] {
        let own = self.groups.as_ref().map(|groups| groups[place.hash as usize % GROUPS]);
        if own.is_none() {
            self.is_wanted.store(true, Ordering::Relaxed);
        }
        [self.last_of_all, own.unwrap_or(self.last)]
    }
}
