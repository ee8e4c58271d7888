//! Who has to hear of which keys inside the shard: WATCH and blocked clients.
//!
//! Replicated state, kept by snapshots: both must hold across a change of leader. [`KeyWatch::touched`] is called for
//! every key that changes, comes or goes, and costs nothing while nobody watches or waits.

mod names;
mod rank;
mod waiters;
mod watched;

pub(crate) use rank::Rank;
pub(crate) use waiters::{Awaits, Block, Empty, Origin, Waiter, Waiters, parked_reply};
pub(crate) use watched::Watched;

use crate::snapshot::{CorruptSnapshot, Input};

/// The watched keys and blocked clients of a shard.
#[derive(Debug, Default)]
pub(crate) struct KeyWatch {
    pub(crate) watched: Watched,
    pub(crate) waiters: Waiters,
}

impl KeyWatch {
    /// Notes that a key has changed, come or gone.
    pub(crate) fn touched(&mut self, database: u32, db_index: u8, key: &[u8]) {
        self.watched.touched(database, db_index, key);
        self.waiters.touched(database, db_index, key);
    }

    /// Notes the same of all keys of a numbered database of which `concerned` says so.
    pub(crate) fn touched_all(&mut self, database: u32, db_index: u8, concerned: impl Fn(&[u8]) -> bool) {
        let mut keys = self.watched.keys_in(database, db_index);
        keys.extend(self.waiters.keys_in(database, db_index));
        keys.retain(|key| concerned(key));
        for key in keys {
            self.touched(database, db_index, &key);
        }
    }

    /// Forgets what nobody has cared for in a long time, when time moves past a sweep.
    pub(crate) fn sweep(&mut self, last_ms: u64, now_ms: u64) {
        const SWEEP_MS: u64 = 60_000;
        if last_ms / SWEEP_MS != now_ms / SWEEP_MS {
            self.watched.sweep(now_ms);
            self.waiters.sweep(now_ms);
        }
    }

    /// Forgets who watches and waits in a database. No watch that was begun up to `moment`, here or in another shard, holds any
    /// more.
    pub(crate) fn forget(&mut self, database: u32, moment: u64) {
        self.watched.forget(database, moment);
        self.waiters.end_all(database);
    }

    /// Forgets who watches and waits for some keys of a database.
    pub(crate) fn end_some(&mut self, format: u8, database: u32, are_concerned: impl Fn(&[u8]) -> bool) {
        self.watched.forget_some(database, &are_concerned);
        self.waiters.end_some(format, database, &are_concerned);
    }

    /// Whether there is nothing that a snapshot would have to keep.
    pub(crate) fn is_empty(&self) -> bool {
        self.watched.is_pristine() && self.waiters.is_pristine()
    }

    /// Appends all of it, in an order that depends on the contents only.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.watched.encode(out);
        self.waiters.encode(out);
    }

    /// Reads what [`KeyWatch::encode`] wrote.
    pub(crate) fn decode(input: &mut Input<'_>) -> Result<KeyWatch, CorruptSnapshot> {
        Ok(KeyWatch { watched: Watched::decode(input)?, waiters: Waiters::decode(input)? })
    }
}
