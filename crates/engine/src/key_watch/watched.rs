//! Tracks the keys that clients watch, and when they last changed.
//!
//! A *moment* is the value of a counter, not a log index, because several things can happen in one entry. A condition
//! of EXEC holds if the key has been tracked continuously since its watch began, and has not changed since. In case of
//! doubt the condition fails, and EXEC returns nil, which is always safe.

use std::collections::BTreeMap;

use super::{
    names::{KeySet, Names},
    recent::RecentChanges,
};
use crate::snapshot::{CorruptSnapshot, Input, put_bytes, put_varint};

/// A watch that is neither renewed nor ended for this long is dropped, and its EXEC returns nil.
const WATCH_MS_MAX: u64 = 60 * 60 * 1000;
/// More moments than the entries of one loss can have used.
const LOST_MOMENTS_MAX: u64 = 1 << 32;

/// A key with its database and its numbered database.
type KeyName<'k> = (u32, u8, &'k [u8]);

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
    /// For each database that has had a watch in the last [`WATCH_MS_MAX`].
    recent: BTreeMap<u32, RecentChanges>,
}

impl Watched {
    /// Adds a watcher to a key, and returns the moment at which its watch begins. With the key's `identity`, the key is also
    /// tracked for watches that have begun a little earlier.
    pub(crate) fn watch(
        &mut self,
        (database, db_index, key): KeyName<'_>,
        identity: Option<u64>,
        now_ms: u64,
    ) -> u64 {
        let moment = self.moment + 1;
        let since = identity.map_or(moment, |identity| {
            let recent = self.recent.entry(database).or_insert_with(|| {
                let mut recent = RecentChanges::default();
                recent.restart(moment);
                recent
            });
            recent.watched_ms = now_ms;
            recent.unchanged_since(identity)
        });
        let fresh = || Watch { since, changed: since, watchers: 0, watched_ms: now_ms };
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
    pub(crate) fn holds(&self, (database, db_index, key): KeyName<'_>, identity: u64, moment: u64) -> bool {
        let watch = self.names.get(database, db_index, key);
        watch.is_some_and(|watch| watch.since <= moment && watch.changed <= moment)
            // An EXEC can overtake the WATCH-KEYS of its watch, if that has met a lock.
            || self.recent.get(&database).is_some_and(|recent| recent.unchanged_since(identity) <= moment)
    }

    /// The moment at which a watch can begin without a log entry, if the database's changes are being recorded.
    pub(crate) fn unlogged_start(&self, database: u32) -> Option<u64> {
        self.recent.contains_key(&database).then_some(self.moment)
    }

    #[inline]
    pub(super) fn note_recent(&mut self, database: u32, identity: impl FnOnce() -> u64) {
        if let Some(recent) = self.recent.get_mut(&database) {
            self.moment += 1;
            recent.note(identity(), self.moment);
        }
    }

    /// Notes that any key of a database may have changed.
    pub(super) fn restart_recent(&mut self, database: u32) {
        if let Some(recent) = self.recent.get_mut(&database) {
            self.moment += 1;
            recent.restart(self.moment);
        }
    }

    pub(super) fn rotate_recent(&mut self, now_ms: u64) {
        self.recent.retain(|_, recent| now_ms.saturating_sub(recent.watched_ms) <= WATCH_MS_MAX);
        self.recent.values_mut().for_each(|recent| recent.rotate(self.moment));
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
        self.recent.remove(&database);
        self.moment = self.moment.max(moment);
    }

    /// Stops tracking the matching keys of a database.
    pub(super) fn forget_some(&mut self, database: u32, are_concerned: impl Fn(&[u8]) -> bool) {
        self.names.forget_some(database, are_concerned);
        self.recent.remove(&database);
    }

    /// Advances the counter to at least `moment`, which another shard has reached with keys of `database` that are now here.
    pub(crate) fn pass(&mut self, database: u32, moment: u64) {
        self.recent.remove(&database);
        self.moment = self.moment.max(moment);
    }

    /// Fails every watch, also those that began in lost entries: their moments are skipped.
    pub(crate) fn break_all(&mut self) {
        self.names.retain(|_| false);
        self.recent.clear();
        self.moment += LOST_MOMENTS_MAX;
    }

    /// Whether the changes of any database are being recorded.
    pub(crate) fn has_recent(&self) -> bool {
        !self.recent.is_empty()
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

    /// Appends the recent changes; nothing if there are none to record.
    pub(crate) fn encode_recent(&self, out: &mut Vec<u8>) {
        if !self.recent.is_empty() {
            put_varint(out, self.recent.len() as u64);
        }
        for (database, recent) in &self.recent {
            put_varint(out, u64::from(*database));
            recent.encode(out);
        }
    }

    pub(crate) fn decode_recent(&mut self, input: &mut Input<'_>) -> Result<(), CorruptSnapshot> {
        for _ in 0..input.varint()? {
            let database = u32::try_from(input.varint()?).map_err(|_| CorruptSnapshot::Malformed)?;
            self.recent.insert(database, RecentChanges::decode(input)?);
        }
        Ok(())
    }

    pub(super) fn decode(input: &mut Input<'_>) -> Result<Watched, CorruptSnapshot> {
        let mut watched = Watched { moment: input.varint()?, ..Watched::default() };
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
