//! Tracks the clients that depend on a shard's keys: those that WATCH them and those that are blocked on them.
//!
//! This is replicated state and part of snapshots, because both must survive a failover. [`KeyWatch::touched`] is
//! called for every key that is created, changed or removed, and costs nothing while there are no watchers or blocked
//! clients.

mod claims;
mod names;
mod rank;
mod recent;
mod waiters;
mod watched;

pub(crate) use claims::Claims;
pub(crate) use names::KeySet;
pub(crate) use rank::Rank;
pub use rank::is_resent;
pub(crate) use waiters::{Awaits, Block, Empty, Origin, Parking, Waiter, Waiters, parked_reply};
pub(crate) use watched::Watched;

use meridian_topology::Format;

use crate::{
    keyspace::Placing,
    snapshot::{CorruptSnapshot, Input},
};

/// The watched keys and blocked clients of a shard.
#[derive(Debug, Default)]
pub(crate) struct KeyWatch {
    pub(crate) watched: Watched,
    pub(crate) waiters: Waiters,
}

impl KeyWatch {
    /// Records that a key was created, changed or removed.
    pub(crate) fn touched(&mut self, database: u32, db_index: u8, key: &[u8], placing: &Placing) {
        self.watched.note_recent(database, || placing.identity(db_index, key));
        self.touched_by_name(database, db_index, key);
    }

    fn touched_by_name(&mut self, database: u32, db_index: u8, key: &[u8]) {
        self.watched.touched(database, db_index, key);
        self.waiters.touched(database, db_index, key);
    }

    /// Records a change to every watched or awaited key of a numbered database that is among `changed`.
    pub(crate) fn touched_all(&mut self, database: u32, db_index: u8, changed: &impl KeySet) {
        let mut keys = self.watched.keys_among(database, db_index, changed);
        keys.extend(self.waiters.keys_among(database, db_index, changed));
        for key in keys {
            self.touched_by_name(database, db_index, &key);
        }
        self.watched.restart_recent(database);
    }

    /// Charges the work of [`KeyWatch::touched_all`], and records nothing.
    pub(crate) fn charge_touching_all(&self, database: u32, db_index: u8, changed: &impl KeySet) {
        let mut keys = self.watched.keys_among(database, db_index, changed);
        keys.extend(self.waiters.keys_among(database, db_index, changed));
        crate::budget::tally::charge(keys.iter().map(|key| 2 * names::price(key)).sum());
    }

    /// Removes old changes, stale watches and late replies, whenever log time crosses the end of their periods.
    pub(crate) fn sweep(&mut self, last_ms: u64, now_ms: u64) {
        const SWEEP_MS: u64 = 60_000;
        // A watch begins at most a failover and a few round trips in the past.
        const GENERATION_MS: u64 = 5000;
        if last_ms / GENERATION_MS != now_ms / GENERATION_MS {
            self.watched.rotate_recent(now_ms);
        }
        if last_ms / SWEEP_MS != now_ms / SWEEP_MS {
            self.watched.sweep(now_ms);
            self.waiters.sweep(now_ms);
        }
    }

    /// Removes the watches and blocked clients of a database. Every watch begun up to `moment`, in this or another
    /// shard, becomes invalid.
    pub(crate) fn forget(&mut self, database: u32, moment: u64) {
        self.watched.forget(database, moment);
        self.waiters.end_all(database);
    }

    /// Removes the watches and blocked clients for the matching keys of a database.
    pub(crate) fn end_some(&mut self, format: Format, database: u32, are_concerned: impl Fn(&[u8]) -> bool) {
        self.watched.forget_some(database, &are_concerned);
        self.waiters.end_some(format, database, &are_concerned);
    }

    /// Whether there is no state for a snapshot to store.
    pub(crate) fn is_empty(&self) -> bool {
        self.watched.is_pristine() && self.waiters.is_pristine()
    }

    /// Appends the whole state, in an order that depends only on its contents.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.watched.encode(out);
        self.waiters.encode(out);
    }

    /// Decodes the output of [`KeyWatch::encode`].
    pub(crate) fn decode(input: &mut Input<'_>) -> Result<KeyWatch, CorruptSnapshot> {
        Ok(KeyWatch { watched: Watched::decode(input)?, waiters: Waiters::decode(input)? })
    }
}
