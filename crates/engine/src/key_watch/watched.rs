//! Tracks the keys that clients watch, and when they last changed.
//!
//! A *moment* is the value of a counter, not a log index, because several things can happen in one entry. A condition
//! of EXEC holds if the key has been tracked continuously since its watch began, and has not changed since. In case of
//! doubt the condition fails, and EXEC returns nil, which is always safe.

use super::names::{KeySet, Names};
use crate::snapshot::{CorruptSnapshot, Input, put_bytes, put_varint};

/// A watch that is neither renewed nor ended for this long is dropped, and its EXEC returns nil.
const WATCH_MS_MAX: u64 = 60 * 60 * 1000;
/// More moments than the entries of one loss can have used.
const LOST_MOMENTS_MAX: u64 = 1 << 32;

/// The state of one watched key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Watch {
    /// The moment since which changes are tracked.
    since: u64,
    /// The moment of the last change; `since` if there was none.
    changed: u64,
    /// Number of watchers.
    watchers: u64,
    /// The log time of the newest watch.
    watched_ms: u64,
}

/// The keys under WATCH, with the moment of their last change.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    moment: u64,
    names: Names<Watch>,
}

impl Watched {
    /// Adds a watcher to a key, and returns the moment at which its watch begins.
    pub(crate) fn watch(&mut self, database: u32, db_index: u8, key: &[u8], now_ms: u64) -> u64 {
        let moment = self.moment + 1;
        let fresh = || Watch { since: moment, changed: moment, watchers: 0, watched_ms: now_ms };
        let watch = self.names.get_or_insert(database, db_index, key, fresh);
        watch.watchers += 1;
        watch.watched_ms = now_ms;
        self.moment = moment;
        moment
    }

    /// Removes one watcher. The key is no longer tracked after the last.
    pub(crate) fn unwatch(&mut self, database: u32, db_index: u8, key: &[u8]) {
        if let Some(watch) = self.names.get_mut(database, db_index, key) {
            watch.watchers = watch.watchers.saturating_sub(1);
            if watch.watchers == 0 {
                self.names.remove(database, db_index, key);
            }
        }
    }

    /// Whether a key is known not to have changed since that moment.
    pub(crate) fn holds(&self, database: u32, db_index: u8, key: &[u8], moment: u64) -> bool {
        let watch = self.names.get(database, db_index, key);
        watch.is_some_and(|watch| watch.since <= moment && watch.changed <= moment)
    }

    pub(super) fn touched(&mut self, database: u32, db_index: u8, key: &[u8]) {
        if self.names.is_empty() {
            return;
        }
        if let Some(watch) = self.names.get_mut(database, db_index, key) {
            self.moment += 1;
            watch.changed = self.moment;
        }
    }

    pub(super) fn keys_among(&self, database: u32, db_index: u8, others: &impl KeySet) -> Vec<Box<[u8]>> {
        self.names.keys_among(database, db_index, others)
    }

    pub(super) fn sweep(&mut self, now_ms: u64) {
        self.names.retain(|watch| now_ms.saturating_sub(watch.watched_ms) <= WATCH_MS_MAX);
    }

    /// The latest moment.
    pub(crate) fn moment(&self) -> u64 {
        self.moment
    }

    /// Stops tracking the keys of a database, and advances the counter to at least `moment`.
    pub(super) fn forget(&mut self, database: u32, moment: u64) {
        self.names.forget(database);
        self.moment = self.moment.max(moment);
    }

    /// Stops tracking the matching keys of a database.
    pub(super) fn forget_some(&mut self, database: u32, are_concerned: impl Fn(&[u8]) -> bool) {
        self.names.forget_some(database, are_concerned);
    }

    /// Advances the counter to at least `moment`, which another shard has reached.
    pub(crate) fn pass(&mut self, moment: u64) {
        self.moment = self.moment.max(moment);
    }

    /// Fails every watch, also those that began in lost entries: their moments are skipped.
    pub(crate) fn break_all(&mut self) {
        self.names.retain(|_| false);
        self.moment += LOST_MOMENTS_MAX;
    }

    /// Whether nothing was ever watched.
    pub(super) fn is_pristine(&self) -> bool {
        self.moment == 0
    }

    /// How many keys are watched.
    pub(crate) fn len(&self) -> usize {
        self.names.iter().count()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.moment);
        put_varint(out, self.len() as u64);
        for (database, db_index, key, watch) in self.names.iter() {
            put_varint(out, u64::from(database));
            out.push(db_index);
            put_bytes(out, key);
            for number in [watch.since, watch.changed, watch.watchers, watch.watched_ms] {
                put_varint(out, number);
            }
        }
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Result<Watched, CorruptSnapshot> {
        let mut watched = Watched { moment: input.varint()?, names: Names::default() };
        for _ in 0..input.varint()? {
            let database = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            let db_index = input.byte()?;
            let key = input.bytes()?;
            let watch = Watch {
                since: input.varint()?,
                changed: input.varint()?,
                watchers: input.varint()?,
                watched_ms: input.varint()?,
            };
            watched.names.get_or_insert(database, db_index, key, || watch);
        }
        Ok(watched)
    }
}
