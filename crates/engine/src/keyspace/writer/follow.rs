//! Implements the writer's support for a database that follows the source of a live migration.

use std::collections::BTreeMap;

use meridian_command::wire::FollowState;
use meridian_topology::{DatabaseMode, Slot, SlotRange, have_slot};

use super::Writer;
use crate::real_time::{RealTime, ShardTime};

impl Writer<'_> {
    /// The time up to which a write treats data as expired: the entry's, or 0 while the database follows or a
    /// change record is replayed. The source may have extended an expiry since, and sends a deletion if it has not.
    #[inline]
    pub(crate) fn expired_ms(&self) -> u64 {
        if self.database.fence.mode == DatabaseMode::Following || self.is_replaying() {
            0
        } else {
            self.time_ms
        }
    }

    /// The entry's time, with the conversion of absolute times. The commands of a slot move are converted already.
    #[inline]
    pub(crate) fn time(&self) -> ShardTime {
        let real_time = if self.is_replaying() { RealTime::default() } else { self.shared.real_time };
        ShardTime { now_ms: self.time_ms, real_time }
    }

    /// Whether the current command comes from the source.
    pub(crate) fn is_following(&self) -> bool {
        self.shared.is_following
    }

    /// Whether a Redis has rewritten the current command for its replicas or its append-only file.
    pub(crate) fn is_propagated(&self) -> bool {
        self.shared.is_following || self.shared.loading_at_ms.is_some()
    }

    /// Runs commands of the source. They cannot block, and their reads see data that is due.
    pub(crate) fn following<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> R {
        self.shared.is_following = true;
        let outcome = self.without_blocking(run);
        self.shared.is_following = false;
        outcome
    }

    /// The state of each server of the source.
    pub(crate) fn sources(&mut self) -> &mut BTreeMap<u16, FollowState> {
        &mut self.database.sources
    }

    /// Drops the keys of some slots from the numbered database. Takes constant time if it has no others.
    pub(crate) fn flush_slots(&mut self, slots: &[SlotRange]) {
        let Some(keyspace) = self.database.keyspace(self.db_index) else { return };
        if keyspace.keys_in(slots) == keyspace.keys() {
            return self.flush();
        }
        let used: Vec<Slot> =
            keyspace.slots().map(|keys| keys.slot).filter(|slot| have_slot(slots, *slot)).collect();
        for slot in used {
            // The values may be cold, and more than the memory holds.
            self.take_slot(slot, drop);
        }
    }
}
