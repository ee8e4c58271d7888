//! Implements the writer's support for change records. Each method costs one branch while the database is not
//! recorded.

use std::sync::Arc;

use meridian_command::{Args, EngineCommand};
use meridian_topology::{Slot, SlotRange, other_slots};

use super::{Database, Key, StoredKey, Writer};
use crate::{
    budget::{Meter, tally},
    changes::{Recorder, ShortForm, price_of_value},
    keyspace::DB_COUNT,
    value::Collection,
};

impl Writer<'_> {
    /// Whether changes are recorded, for a handler that must collect something for its short form.
    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.shared.changes.is_on()
    }

    /// Runs a step of the recorder. Replicas differ in the databases that they record, so its work is charged only if
    /// the log says that this one is recorded.
    pub(super) fn recording(&mut self, step: impl FnOnce(&mut Recorder, &Database, &Meter)) {
        let ((), units) = tally::aside(|| step(&mut self.shared.changes, self.database, self.meter));
        if self.shared.changes.is_charged() {
            self.meter.note(self.capped(units) as u64);
        }
    }

    /// Limits the price of a record to half a budget, so that a command alone can always afford it.
    fn capped(&self, units: usize) -> usize {
        units.min(usize::try_from(self.meter.limits().work / 2).unwrap_or(usize::MAX))
    }

    /// Aborts the command unless it can afford to record a key's whole value, because that moves to another key.
    pub(crate) fn afford_record(&mut self, key: Key<'_>) {
        if self.shared.changes.is_charged()
            && let Some(record) = self.database.stored(self.db_index, key.place, key.bytes)
        {
            let value = record.value();
            let (amount, units) = tally::aside(|| value.whole_amount());
            tally::charge_unavoidable(units);
            tally::afford(self.capped(price_of_value(&value, amount)));
        }
    }

    /// Records the command's writes to a key as the commands that `write` adds, instead of the key's whole value.
    /// Adding none says that nothing has changed.
    ///
    /// Call it before writing to another key. It must cover all writes to the key since the last such call.
    #[inline]
    pub(crate) fn record(&mut self, key: Key<'_>, write: impl FnOnce(&mut ShortForm<'_>)) {
        if self.is_recording() {
            let db_index = self.db_index;
            self.recording(|changes, _, _| changes.short_form(db_index, key.bytes, write));
        }
    }

    /// Like [`Writer::record`], with the key's collection after the change. If the key is gone, its deletion is
    /// recorded instead.
    #[inline]
    pub(crate) fn record_from<T: Collection>(
        &mut self,
        key: Key<'_>,
        write: impl FnOnce(&mut ShortForm<'_>, &T),
    ) {
        if !self.shared.changes.has_unrecorded() {
            return;
        }
        let db_index = self.db_index;
        self.recording(|changes, database, _| {
            let record = database.stored(db_index, key.place, key.bytes);
            if let Some(collection) = record.and_then(StoredKey::collection::<T>) {
                changes.short_form(db_index, key.bytes, |form| write(form, &collection));
            }
        });
    }

    /// Runs `rename`, and records it as one RENAME if both keys are in one slot. Slots are replayed independently, so
    /// otherwise the whole value is recorded.
    #[inline]
    pub(crate) fn recording_rename<R>(
        &mut self,
        from: Key<'_>,
        to: Key<'_>,
        rename: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let slot = from.place.slot;
        let is_short = self.is_recording() && slot == to.place.slot && !self.database.ownership.lacks(slot);
        if !is_short {
            self.afford_record(from);
        }
        tally::commit();
        if is_short {
            let db_index = self.db_index;
            self.recording(|changes, _, _| {
                changes.commands(db_index, from.bytes, |form| {
                    _ = form.command(EngineCommand::Rename).arg(to.bytes)
                });
            });
        }
        self.unrecorded_if(is_short, rename)
    }

    fn unrecorded_if<R>(&mut self, is_paused: bool, change: impl FnOnce(&mut Self) -> R) -> R {
        if is_paused {
            self.shared.changes.pause();
        }
        let outcome = change(self);
        if is_paused {
            self.shared.changes.resume();
        }
        outcome
    }

    /// Ends a handler's call, also within a transaction or script, and records the changes that it has left.
    #[inline]
    pub(crate) fn end_command(&mut self, command: EngineCommand, args: Args<'_>, has_succeeded: bool) {
        if self.shared.changes.has_unrecorded() {
            self.recording(|changes, database, meter| {
                changes.end_command(database, meter, command, args, has_succeeded);
            });
        }
    }

    /// Ends an atomic group of records.
    #[inline]
    pub(crate) fn end_group(&mut self) {
        self.shared.changes.end_group();
    }

    /// Drops all keys of all numbered databases.
    pub(crate) fn flush_all(&mut self) {
        tally::commit();
        let selected = self.db_index;
        let is_recording = self.is_recording();
        self.record_flush(None);
        self.unrecorded_if(is_recording, |writer| {
            for db_index in 0..DB_COUNT {
                writer.select(db_index);
                writer.flush();
            }
        });
        self.select(selected);
    }

    /// Records that a numbered database is about to be flushed, or all of them.
    pub(super) fn record_flush(&mut self, db_index: Option<u8>) {
        if self.is_recording() {
            let (keys, slots) = self.served(|other| db_index.is_none_or(|db_index| db_index == other));
            self.shared.changes.flush(db_index, keys, &slots);
        }
    }

    pub(super) fn record_swap(&mut self, db_indexes: [u8; 2]) {
        if self.is_recording() {
            let (keys, slots) = self.served(|other| db_indexes.contains(&other));
            self.shared.changes.swap(db_indexes, keys, &slots);
        }
    }

    /// The slots that this shard serves, and before them the number of their keys in the chosen numbered databases.
    fn served(&self, is_chosen: impl Fn(u8) -> bool) -> (usize, Vec<SlotRange>) {
        let absent: Vec<SlotRange> = self.database.ownership.absent().iter().map(|(run, _)| run).collect();
        let slots = other_slots(&absent);
        let chosen = (0..DB_COUNT).filter(|db_index| is_chosen(*db_index));
        let keyspaces = chosen.filter_map(|db_index| self.database.keyspace(db_index));
        (keyspaces.map(|keyspace| keyspace.keys_in(&slots)).sum(), slots)
    }

    /// Records the database's libraries after a change.
    pub(crate) fn record_functions(&mut self) {
        if self.is_recording() {
            let known = self.shared.scripts.of(self.database.id);
            let libraries = known.into_iter().flat_map(|known| known.libraries().iter());
            let programs: Vec<_> = libraries.map(|(_, library)| Arc::clone(&library.program)).collect();
            self.recording(|changes, _, _| changes.functions(programs.iter().map(|program| program.text())));
        }
    }

    /// Records the database's catalog of search indexes after a change.
    pub(super) fn record_catalog(&mut self) {
        if self.is_recording() {
            let encoded = self.shared.catalogs.encoded(self.database.id).to_vec();
            self.recording(|changes, _, _| changes.catalog(&encoded));
        }
    }

    /// Records that the move with this version has closed slots.
    pub(crate) fn record_closed(&mut self, version: u64, slots: &[SlotRange]) {
        if self.is_recording() {
            self.shared.changes.closed(version, slots);
        }
    }

    /// Records that the shard serves the slots of the move with this version.
    pub(crate) fn record_opened(&mut self, version: u64, slots: &[SlotRange]) {
        if self.is_recording() {
            let time_ms = self.time_ms.max(self.shared.time_min_ms).max(self.database.stamp_floor_ms);
            self.shared.changes.opened(version, slots, time_ms);
            // A replay takes the libraries and the catalog from the shard of one slot, which may now be this shard.
            self.record_functions();
            if self.indexed().is_some() {
                self.record_catalog();
            }
        }
    }

    /// Sets the time of the change record that is replayed next.
    pub(crate) fn replay_at(&mut self, time_ms: u64) {
        self.shared.replayed_ms = Some(time_ms);
    }

    /// Whether the current command is a change record of a [`Replay`](crate::Replay) or of a slot move.
    pub(crate) fn is_replaying(&self) -> bool {
        self.shared.replayed_ms.is_some()
    }

    /// Removes the keys of a slot from the numbered database, and passes on their records one at a time.
    pub(crate) fn take_slot(&mut self, slot: Slot, mut taken: impl FnMut(StoredKey)) {
        let records =
            self.database.keyspace(self.db_index).into_iter().flat_map(|keyspace| keyspace.slot(slot).iter());
        let names: Vec<Box<[u8]>> = records.map(|record| record.key().into()).collect();
        for name in &names {
            if let Some(record) = self.take(self.key(name)) {
                taken(record);
            }
        }
    }
}
