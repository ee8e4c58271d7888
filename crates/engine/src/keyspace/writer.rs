//! Provides a writing command's view of one numbered database.
//!
//! Every change goes through the writer, so that no handler can forget to update the indexes, counters, snapshots and
//! effects, or to end the time in which its command can be aborted. An expired key is reclaimed as soon as a command looks it up. Each change happens in this order: snapshots
//! in progress copy the old contents, then the table changes, then the expiry index.

mod catalog;
mod changes;
mod events;
mod follow;
mod key_watch;
mod limits;
mod locks;
mod receivers;
mod replacing;
mod settings;
mod shard;
mod slot_move;
mod trial;

use std::{ops::Range, sync::Arc};

use meridian_command::{EngineCommand, ReplyError, acl::ScriptReport, search::Catalog};
use meridian_topology::{DatabaseId, Feature, Format};
pub(super) use trial::Trial;

use super::{
    Access, Database, Due, Dues, Fill, KEYS, KeyLocation, Keyspace, PARTS, Placing, Position, Reader,
    StoreContext, StoredKey, before_change::Cause, dues, reclaim::drop_due,
};
use crate::{
    budget::{Meter, tally},
    effect::{Effect, EventClass, KeyAt},
    idempotency::IdempotencyRecords,
    random::Random,
    scripts::DatabaseScripts,
    settings::EngineSettings,
    slot_move::Change,
    value::{Amount, Collection, StringForm, ValueRef, Variant, stream::Stream},
};

/// The size of a keyspace without keys.
const KEYSPACE_BYTES: usize = 2048;
/// Units of work to reclaim an expired key or field, with its events and its change record.
const RECLAIM: usize = 20;

/// A key together with its location, which is computed once per command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Key<'k> {
    pub(crate) bytes: &'k [u8],
    place: KeyLocation,
}

/// Decides which key accesses count for LRU and LFU, so that a command's repeated lookups of a key count once.
#[derive(Debug, Default)]
struct Uses {
    /// If set, no access of the current command counts.
    untouched: bool,
    /// The key that the command accessed last.
    last: Option<KeyLocation>,
}

impl Uses {
    /// Whether this access counts. It does not if it repeats the previous one.
    fn count(&mut self, place: KeyLocation) -> bool {
        !self.untouched && self.last.replace(place) != Some(place)
    }
}

/// A writing command's view of one numbered database.
#[derive(Debug)]
pub(crate) struct Writer<'a> {
    database: &'a mut Database,
    shared: &'a mut StoreContext,
    db_index: u8,
    time_ms: u64,
    random: &'a Random,
    meter: &'a Meter,
    /// The LRU or LFU tracking that applies to this database.
    access: Arc<Access>,
    uses: Uses,
    /// The ACL denials of the current command's scripts.
    report: ScriptReport,
    /// The record of the current command asks for a trial, which has not begun.
    wants_trial: bool,
    /// The proxy of the current command counts the receivers of a script's messages.
    may_ask_for_receivers: bool,
    receivers: Option<Box<receivers::ScriptReceivers>>,
    /// The request and stamp of the first attempt that this writer has admitted last. All writes of a pipeline carry it.
    pub(crate) admitted: Option<(u64, u64)>,
    /// A key whose location is already known, see [`Writer::expect_key`].
    expected: Option<(&'a [u8], KeyLocation)>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        database: &'a mut Database,
        shared: &'a mut StoreContext,
        random: &'a Random,
        meter: &'a Meter,
        time_ms: u64,
    ) -> Writer<'a> {
        shared.note_writer(database.id);
        shared.changes.enter(database, time_ms);
        shared.effects.want_events(database.events(&shared.settings));
        let access = Arc::clone(database.access.as_ref().unwrap_or(&shared.access));
        Writer {
            database,
            shared,
            db_index: 0,
            time_ms,
            random,
            meter,
            access,
            uses: Uses::default(),
            report: ScriptReport::default(),
            wants_trial: false,
            may_ask_for_receivers: false,
            receivers: None,
            admitted: None,
            expected: None,
        }
    }

    /// Supplies the location of a key, so that [`Writer::key`] need not hash this very slice again.
    pub(crate) fn expect_key(&mut self, located: (&'a [u8], KeyLocation)) {
        self.expected = Some(located);
    }

    /// Records a script's ACL denials.
    pub(crate) fn tell(&mut self, report: ScriptReport) {
        if !report.is_empty() {
            self.report.merge(report);
        }
    }

    /// Takes the recorded ACL denials of scripts.
    #[inline]
    pub(crate) fn take_script_report(&mut self) -> Option<ScriptReport> {
        (!self.report.is_empty()).then(|| std::mem::take(&mut self.report))
    }

    /// Switches to another numbered database.
    pub(crate) fn select(&mut self, db_index: u8) {
        self.db_index = db_index;
        self.uses.last = None;
    }

    /// Sets whether lookups leave access times and frequencies unchanged.
    pub(crate) fn leave_untouched(&mut self, untouched: bool) {
        self.uses = Uses { untouched, last: None };
    }

    /// The selected numbered database.
    pub(crate) fn db_index(&self) -> u8 {
        self.db_index
    }

    /// The database's scripts and functions.
    pub(crate) fn scripts(&mut self) -> &DatabaseScripts {
        self.shared.scripts.of_mut(self.database.id)
    }

    /// Like [`Writer::scripts`], for a change.
    pub(crate) fn scripts_mut(&mut self) -> &mut DatabaseScripts {
        self.try_scripts();
        self.shared.scripts.of_mut(self.database.id)
    }

    /// The stored replies to commands with idempotency keys.
    pub(crate) fn answers(&mut self) -> &mut IdempotencyRecords {
        &mut self.shared.answers
    }

    /// The entry's time.
    pub(crate) fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The time to record for stream consumers and their pending entries.
    pub(crate) fn consumer_time_ms(&self) -> u64 {
        self.shared.loading_at_ms.unwrap_or(self.original_time_ms())
    }

    /// The entry's time, or in a replay, whose clock stands still, the time of the change record.
    pub(crate) fn original_time_ms(&self) -> u64 {
        self.shared.replayed_ms.unwrap_or(self.time_ms)
    }

    /// The source of random numbers, which is the same on all replicas.
    pub(crate) fn random(&self) -> &'a Random {
        self.random
    }

    /// The budget meter of the current command.
    pub(crate) fn meter(&self) -> &'a Meter {
        self.meter
    }

    /// Runs `read` with a reader, and collects its key miss events.
    pub(crate) fn reading<R>(&mut self, read: impl FnOnce(&Reader<'_>) -> R) -> R {
        let reader = self.reader();
        let outcome = read(&reader);
        let misses = reader.take_misses();
        self.note_misses(misses);
        outcome
    }

    /// A reader of the same numbered database.
    pub(crate) fn reader(&self) -> Reader<'_> {
        let time_ms = if self.shared.is_following || self.is_replaying() { 0 } else { self.time_ms };
        let mut reader = Reader::new(
            self.database.id,
            Some(self.database),
            self.shared,
            self.random,
            self.meter,
            time_ms,
            time_ms,
        );
        reader.select(self.db_index);
        reader.leave_untouched(self.uses.untouched);
        reader
    }

    /// Computes a key's location.
    pub(crate) fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        tally::charge(Placing::price(bytes));
        self.shared.catalogs.afford_marks(self.database.id);
        match self.expected {
            Some((expected, place)) if std::ptr::eq(expected, bytes) => Key { bytes, place },
            _ => Key { bytes, place: self.shared.placing.of(bytes) },
        }
    }

    /// Looks up a key and records the access. An expired key is reclaimed.
    pub(crate) fn find(&mut self, key: Key<'_>) -> Option<&StoredKey> {
        let position = self.position(key)?;
        self.used_at(key, position)
    }

    /// The record at a key's position. Records the access.
    fn used_at(&mut self, key: Key<'_>, position: Position) -> Option<&StoredKey> {
        let table = self.database.keyspace(self.db_index)?.table(key.place.slot)?;
        let record = table.at(position);
        if self.uses.count(key.place) {
            self.access.touch(record, self.time_ms);
        }
        Some(record)
    }

    /// Whether a key exists.
    pub(crate) fn exists(&mut self, key: Key<'_>) -> bool {
        self.position(key).is_some()
    }

    /// Like [`Writer::exists`], but a cold key stays on disk unless it must be reclaimed. It suits any number of keys.
    pub(crate) fn probe(&mut self, key: Key<'_>) -> bool {
        let keyspace = self.database.keyspace(self.db_index);
        let Some(dues) = keyspace.and_then(|keyspace| keyspace.dues_of(key.place, key.bytes)) else {
            return false;
        };
        dues.into_iter().flatten().all(|at_ms| at_ms > self.expired_ms()) || self.exists(key)
    }

    /// A key's string value; `WRONGTYPE` if it holds another type.
    pub(crate) fn string(&mut self, key: Key<'_>) -> Result<Option<&[u8]>, ReplyError> {
        match self.find(key).map(StoredKey::value) {
            None => Ok(None),
            Some(ValueRef::Str { bytes, .. }) => Ok(Some(bytes)),
            Some(_) => Err(ReplyError::WRONG_TYPE),
        }
    }

    /// A key's collection; `WRONGTYPE` if it holds another type.
    pub(crate) fn collection<T: Collection>(
        &mut self,
        key: Key<'_>,
    ) -> Result<Option<T::CollectionRef<'_>>, ReplyError> {
        match self.find(key) {
            None => Ok(None),
            Some(record) => record.collection::<T>().map(Some).ok_or(ReplyError::WRONG_TYPE),
        }
    }

    /// Aborts the command unless it can afford the units of work that `price` gives for a key's collection. A handler
    /// calls this before a change whose work does not follow from the number of its arguments.
    pub(crate) fn afford<T: Collection>(&mut self, key: Key<'_>, price: impl FnOnce(&T) -> usize) {
        if tally::is_abortable()
            && self.exists(key)
            && let Some(record) = self.database.stored(self.db_index, key.place, key.bytes)
            && let Some(collection) = record.collection::<T>()
        {
            tally::afford(price(&collection));
        }
    }

    /// Checks, before a command removes elements, that its reply has `room` bytes for them: that reply is their only copy.
    /// `removed` gives their amount, and is called only for a collection that would not fit as a whole.
    ///
    /// # Errors
    /// Fails if they may not fit.
    pub(crate) fn check_room<T: Collection>(
        &mut self,
        key: Key<'_>,
        room: usize,
        removed: impl FnOnce(&T) -> Amount,
    ) -> Result<(), ReplyError> {
        if self.meter.format().has(Feature::MeteredData)
            && self.exists(key)
            && let Some(record) = self.database.stored(self.db_index, key.place, key.bytes)
            && let Some(collection) = record.collection::<T>()
            && collection.amount().reply_bytes_at_most() >= room
            && removed(&collection).reply_bytes_at_most() >= room
        {
            return Err(ReplyError::REPLY_TOO_LONG);
        }
        Ok(())
    }

    /// Changes a key's collection in place, and removes the key if it becomes empty. Returns `None` if there is no
    /// such key.
    ///
    /// The key always counts as changed. Use [`Writer::change_if`] for an operation that may change nothing.
    pub(crate) fn change<T: Collection, R>(
        &mut self,
        key: Key<'_>,
        change: impl FnOnce(&mut T, &EngineSettings) -> R,
    ) -> Result<Option<R>, ReplyError> {
        self.change_if(key, |collection, settings| (change(collection, settings), true))
    }

    /// Like [`Writer::change`], but the closure also returns whether it changed anything.
    pub(crate) fn change_if<T: Collection, R>(
        &mut self,
        key: Key<'_>,
        change: impl FnOnce(&mut T, &EngineSettings) -> (R, bool),
    ) -> Result<Option<R>, ReplyError> {
        match self.position(key) {
            Some(position) => self.change_at(key, position, change).map(Some),
            None => Ok(None),
        }
    }

    /// Changes the collection at a key's position.
    fn change_at<T: Collection, R>(
        &mut self,
        key: Key<'_>,
        position: Position,
        change: impl FnOnce(&mut T, &EngineSettings) -> (R, bool),
    ) -> Result<R, ReplyError> {
        let record = self.used_at(key, position).filter(|record| record.is::<T>());
        let record = record.ok_or(ReplyError::WRONG_TYPE)?;
        tally::afford_arguments(|| {
            record.collection::<T>().map_or(0, |collection| collection.price_per_argument())
        });
        self.before_write(key);
        let keyspace = self.database.keyspace_or_new(self.db_index);
        let Some(table) = keyspace.table_mut(key.place.slot) else { return Err(ReplyError::WRONG_TYPE) };
        let record = table.at_mut(position);
        let size = record.heap_size();
        let old = dues(record);
        let old_reader = record.oldest_reader();
        let settings = &self.shared.settings;
        let ((outcome, changed), empty) = record
            .change_collection(|collection| change(collection, settings))
            .ok_or(ReplyError::WRONG_TYPE)?;
        let grown = record.heap_size();
        let new = dues(record);
        let new_reader = record.oldest_reader();
        keyspace.reader_changed(old_reader, new_reader);
        keyspace.resized(key.place.slot, size, grown);
        keyspace.dues_changed(old, new);
        self.reindex(key.place, old, new);
        if empty {
            self.remove(key);
            self.effect(key, Effect::Removed);
        } else if changed {
            self.changed(key);
        } else if T::KIND != <Box<Stream>>::KIND {
            // A stream counts as unchanged although its groups have changed.
            self.shared.changes.note_unchanged();
        }
        Ok(outcome)
    }

    /// Like [`Writer::change`], but starts with an empty collection if there is no such key. If the collection stays
    /// empty, no key is created.
    pub(crate) fn change_or_make<T: Collection + Default, R>(
        &mut self,
        key: Key<'_>,
        change: impl FnOnce(&mut T, &EngineSettings) -> R,
    ) -> Result<R, ReplyError> {
        self.change_or_make_if(key, |collection, settings| (change(collection, settings), true))
    }

    /// Like [`Writer::change_or_make`], but the closure also returns whether it changed anything.
    pub(crate) fn change_or_make_if<T: Collection + Default, R>(
        &mut self,
        key: Key<'_>,
        change: impl FnOnce(&mut T, &EngineSettings) -> (R, bool),
    ) -> Result<R, ReplyError> {
        if let Some(position) = self.position(key) {
            return self.change_at(key, position, change);
        }
        let mut made = T::default();
        let (outcome, _) = change(&mut made, &self.shared.settings);
        if !made.is_empty() {
            self.put_collection(key, made, None);
        }
        Ok(outcome)
    }

    /// Sets a key to a collection, replacing any previous value. An empty collection removes the key.
    pub(crate) fn put_collection<T: Collection>(&mut self, key: Key<'_>, value: T, expiry: Option<u64>) {
        self.try_replace(key);
        let used = self.remove(key).map(|replaced| {
            let used = replaced.used();
            self.shared.lazy_free.add(replaced);
            used
        });
        if value.is_empty() {
            if used.is_some() {
                self.effect(key, Effect::Removed);
            }
            return;
        }
        let record = StoredKey::new(key.bytes, value.into_value(), expiry);
        if let Some(used) = used {
            record.set_used(used);
        }
        self.insert(key, record, used.is_some());
    }

    /// Sets a key to a string, replacing any previous value.
    pub(crate) fn put_string(&mut self, key: Key<'_>, value: &[u8], form: StringForm, expiry: Option<u64>) {
        self.try_replace(key);
        self.before_recorded_write(key);
        let position = self.place(key);
        let now_ms = self.time_ms;
        let keyspace = self.database.keyspace_or_new(self.db_index);
        let old = match position {
            Err(position) => {
                let record = StoredKey::string(key.bytes, value, form, expiry);
                self.access.put_in(&record, now_ms);
                keyspace.put(key.place, position, record);
                self.event(EventClass::New, "new", key);
                [None; 2]
            }
            Ok(position) => {
                let Some(table) = keyspace.table_mut(key.place.slot) else { return };
                let record = table.at_mut(position);
                let access = &self.access;
                // Overwriting always resets the idle time, but the key keeps its LFU counter.
                if self.uses.count(key.place) || !access.counts() {
                    access.touch(record, now_ms);
                }
                let size = record.heap_size();
                let old = dues(record);
                let old_reader = record.oldest_reader();
                self.shared.lazy_free.add_value_of(record);
                record.set_string(value, form, expiry);
                let grown = record.heap_size();
                keyspace.resized(key.place.slot, size, grown);
                keyspace.dues_changed(old, [expiry, None]);
                keyspace.reader_changed(old_reader, super::stored_key::OldestReader::Any);
                old
            }
        };
        self.reindex(key.place, old, [expiry, None]);
        if self.is_recording() && !self.database.ownership.lacks(key.place.slot) {
            self.shared.changes.string(self.db_index, key.bytes, value, expiry);
        }
        self.changed(key);
    }

    /// Stores a record under `key`, which must be the record's own key, replacing any previous value.
    pub(crate) fn put(&mut self, key: Key<'_>, record: StoredKey) {
        self.delete(key);
        self.insert(key, record, false);
    }

    /// Like [`Writer::put`], without the event `new`.
    pub(crate) fn put_quietly(&mut self, key: Key<'_>, record: StoredKey) {
        self.delete(key);
        self.insert(key, record, true);
    }

    /// Inserts a record under its own key, which must be absent. The `new` event is raised unless the record
    /// `replaced` another.
    fn insert(&mut self, key: Key<'_>, record: StoredKey, replaced: bool) {
        let dues = dues(&record);
        self.before_write(key);
        if self.is_recording() {
            self.shared.changes.note_insertion();
        }
        let position = self.place_of(key).unwrap_or_else(|position| position);
        self.access.put_in(&record, self.time_ms);
        self.database.keyspace_or_new(self.db_index).put(key.place, position, record);
        self.reindex(key.place, [None; 2], dues);
        if !replaced {
            self.event(EventClass::New, "new", key);
        }
        self.changed(key);
    }

    /// Changes a key's value in place. Returns `None` if the key is absent, or if `change` returns `None` to say that
    /// it changed nothing.
    pub(crate) fn update<R>(
        &mut self,
        key: Key<'_>,
        change: impl FnOnce(&mut StoredKey) -> Option<R>,
    ) -> Option<R> {
        let position = self.position(key)?;
        self.before_write(key);
        let keyspace = self.database.keyspace_mut(self.db_index)?;
        let record = keyspace.table_mut(key.place.slot)?.at_mut(position);
        if self.uses.count(key.place) {
            self.access.touch(record, self.time_ms);
        }
        let size = record.heap_size();
        let Some(outcome) = change(record) else {
            self.shared.changes.note_unchanged();
            return None;
        };
        let grown = record.heap_size();
        keyspace.resized(key.place.slot, size, grown);
        self.changed(key);
        Some(outcome)
    }

    /// Like [`Writer::update`], for a change that may lengthen a string, and that changes none of its present bytes
    /// outside the ranges `written`. A trial then need not copy a long string.
    pub(crate) fn update_string<R>(
        &mut self,
        key: Key<'_>,
        written: &[Range<usize>],
        change: impl FnOnce(&mut StoredKey) -> Option<R>,
    ) -> Option<R> {
        self.try_edit(key, Some(written));
        self.update(key, change)
    }

    /// Changes the ranges `written` of a key's string in place, after padding it with zero bytes to `length_min`.
    /// Creates the key if it is absent.
    pub(crate) fn change_string<R>(
        &mut self,
        key: Key<'_>,
        length_min: usize,
        written: &[Range<usize>],
        change: impl FnOnce(&mut [u8]) -> R,
    ) -> Result<R, ReplyError> {
        let position = self.position(key);
        let table = self.database.keyspace(self.db_index).and_then(|keyspace| keyspace.table(key.place.slot));
        match position.zip(table).map(|(position, table)| table.at(position).value()) {
            Some(ValueRef::Str { bytes, .. }) => self.meter.grow(length_min.saturating_sub(bytes.len()))?,
            Some(_) => {}
            None => self.meter.grow(length_min)?,
        }
        if position.is_none() {
            self.put(key, StoredKey::string(key.bytes, &[], StringForm::Raw, None));
        }
        let changed = self.update_string(key, written, |record| record.string_mut(length_min).map(change));
        changed.ok_or(ReplyError::WRONG_TYPE)
    }

    /// Sets or clears a key's expiry. Returns false if the key is absent.
    pub(crate) fn set_expiry(&mut self, key: Key<'_>, expiry: Option<u64>) -> bool {
        let Some([old, part]) = self.find(key).map(dues) else { return false };
        let is_only_change = !self.shared.changes.has_unrecorded();
        self.try_edit(key, None);
        let done = self.update(key, |record| {
            record.set_expiry(expiry);
            Some(())
        });
        if done.is_some() {
            if let Some(keyspace) = self.database.keyspace_mut(self.db_index) {
                keyspace.dues_changed([old, part], [expiry, part]);
            }
            self.reindex(key.place, [old, part], [expiry, part]);
        }
        if is_only_change {
            self.record(key, |form| match expiry {
                Some(at_ms) => _ = form.command(EngineCommand::Pexpireat).expiry(at_ms),
                None => _ = form.command(EngineCommand::Persist),
            });
        }
        done.is_some()
    }

    /// Sets a key's idle time in seconds or its LFU counter, whichever the current policy tracks.
    pub(crate) fn set_use(&mut self, key: Key<'_>, idle_s: Option<u64>, frequency: Option<u8>) {
        let Some(position) = self.position(key) else { return };
        let table = self.database.keyspace(self.db_index).and_then(|keyspace| keyspace.table(key.place.slot));
        let Some(record) = table.map(|table| table.at(position)) else { return };
        if let Some(idle_s) = idle_s {
            self.access.set_idle(record, idle_s, self.time_ms);
        }
        if let Some(frequency) = frequency {
            self.access.set_frequency(record, frequency, self.time_ms);
        }
    }

    /// Evicts a key, if it exists.
    pub(crate) fn evict(&mut self, key: Key<'_>) {
        // The key's slot may have moved away since the leader chose it, the mode may have changed, or a lock may have come.
        if self.database.ownership.is_dormant(key.place.slot, self.format())
            || !self.database.may_evict()
            || self.is_locked(key)
        {
            return;
        }
        if self.uncounted(|writer| writer.delete(key)) {
            self.database.counts.evicted += 1;
            self.event(EventClass::Evicted, "evicted", key);
        }
    }

    /// The format of the current entry.
    pub(crate) fn format(&self) -> Format {
        self.shared.format
    }

    /// Removes a key and frees it. Returns false if it is absent.
    pub(crate) fn delete(&mut self, key: Key<'_>) -> bool {
        self.try_replace(key);
        let Some(record) = self.take(key) else { return false };
        // The cold values of one command may exceed the memory, so only the first waits for the end of the entry.
        if self.shared.spill.is_none() || self.shared.lazy_free.is_empty() {
            self.shared.lazy_free.add(record);
        }
        true
    }

    /// Removes a key and returns its record, to be inserted elsewhere; `None` if it is absent.
    pub(crate) fn take(&mut self, key: Key<'_>) -> Option<StoredKey> {
        let record = self.remove(key)?;
        self.effect(key, Effect::Removed);
        Some(record)
    }

    fn remove(&mut self, key: Key<'_>) -> Option<StoredKey> {
        let position = self.position(key)?;
        self.before_write(key);
        let record = self.database.keyspace_mut(self.db_index)?.take(key.place.slot, position)?;
        self.reindex(key.place, dues(&record), [None; 2]);
        Some(record)
    }

    /// Drops all keys of the numbered database, and with those of database 0 the search indexes.
    pub(crate) fn flush(&mut self) {
        tally::commit();
        self.record_flush(Some(self.db_index));
        if self.try_flush() {
            return;
        }
        if self.db_index == 0 {
            self.set_catalog(Catalog::default());
        }
        self.shared.versions.note_all();
        let id = self.database.id;
        let db_index = self.db_index;
        let Some(place) = self.database.keyspaces.get_mut(usize::from(db_index)) else { return };
        self.shared.effects.push(|| Effect::Flushed { database: DatabaseId(id), db_index });
        self.database.ownership.begin_again(db_index);
        let Some(keyspace) = place.take() else { return };
        // A replica restored from a snapshot has no keyspace where others have an empty one, so both must behave
        // alike.
        if keyspace.keys() > 0 || !self.shared.format.has(Feature::LayoutIndependence) {
            self.shared.changed = true;
            self.database.ownership.note(|| Change::Space { db_index });
            self.shared.chain.add_number(keyspace.keys() as u64);
        }
        if keyspace.keys() > 0 {
            // The next write makes a new keyspace, while this one is kept until the end of the entry.
            tally::allocate(KEYSPACE_BYTES);
            self.shared.touch_contents(id, db_index, &[&keyspace]);
        }
        self.shared.forget_expiries(id, db_index);
        if let Some(unneeded) = self.shared.walks.detach(id, db_index, keyspace) {
            self.shared.lazy_free.add_keyspace(unneeded);
        }
    }

    /// The position of an existing key. An expired key is reclaimed, and counts as absent.
    fn position(&mut self, key: Key<'_>) -> Option<Position> {
        self.place(key).ok()
    }

    /// The position of a key, or the position at which to insert it. A cold key is loaded first, and an expired one reclaimed.
    fn place(&mut self, key: Key<'_>) -> Result<Position, Position> {
        loop {
            let Some(keyspace) = self.database.keyspace(self.db_index) else {
                return Err(Position::default());
            };
            let table = keyspace.table(key.place.slot);
            let found = table.map_or(Err(Position::default()), |table| {
                table.locate(key.place.hash, key.bytes).map(|position| (position, table.at(position)))
            });
            let (position, record) = match found {
                Ok(found) => found,
                Err(position) => {
                    let is_spilled = keyspace.cold.is_some();
                    if is_spilled && self.database.keyspace_or_new(self.db_index).load(key.place) {
                        continue;
                    }
                    return Err(position);
                }
            };
            let due = dues(record).map(|at_ms| at_ms.filter(|at_ms| *at_ms <= self.expired_ms()));
            let (kind, due) = match due {
                [Some(at_ms), _] => (KEYS, self.due(key.place, at_ms)),
                [None, Some(at_ms)] => (PARTS, self.due(key.place, at_ms)),
                [None, None] => return Ok(position),
            };
            let (reclaimed, units) = self.try_reclaim(key, |writer| {
                tally::aside(|| {
                    drop_due(writer.database, writer.shared, kind, due, writer.time_ms, usize::MAX)
                })
            });
            tally::charge_unavoidable(units + reclaimed * RECLAIM);
        }
    }

    /// The position of a key that is about to change, even an expired one, or the position at which to insert it.
    fn place_of(&self, key: Key<'_>) -> Result<Position, Position> {
        match self.database.keyspace(self.db_index).and_then(|keyspace| keyspace.table(key.place.slot)) {
            Some(table) => table.locate(key.place.hash, key.bytes),
            None => Err(Position::default()),
        }
    }

    /// Runs before a key changes, and ensures that the change gets a change record.
    #[inline]
    fn before_write(&mut self, key: Key<'_>) {
        if self.is_recording() {
            let db_index = self.db_index;
            self.recording(|changes, database, meter| {
                changes.before_write(database, meter, db_index, key.place, key.bytes);
            });
        }
        self.before_recorded_write(key);
    }

    /// Runs before a change whose change record is provided for.
    fn before_recorded_write(&mut self, key: Key<'_>) {
        tally::commit();
        if self.try_write(key) {
            return;
        }
        self.shared.before_change(self.database, self.db_index, key.place, Cause::Command(key.bytes));
    }

    fn due(&self, place: KeyLocation, at_ms: u64) -> Due {
        Due { at_ms, database: self.database.id, db_index: self.db_index, place }
    }

    fn reindex(&mut self, place: KeyLocation, old: Dues, new: Dues) {
        if old == new {
            return;
        }
        let database = self.database.id;
        let db_index = self.db_index;
        let table = self.database.keyspace(db_index).and_then(|keyspace| keyspace.table(place.slot));
        self.shared.reindex(table, old, new, |at_ms| Due { at_ms, database, db_index, place });
    }

    /// Counts the command that has just ended if it changed something.
    pub(crate) fn count_change(&mut self) {
        self.database.counts.changes += u64::from(std::mem::take(&mut self.shared.changed));
    }

    /// Makes changes that do not count in the change statistics, because Redis would not propagate them to its
    /// replicas.
    pub(crate) fn uncounted<R>(&mut self, change: impl FnOnce(&mut Self) -> R) -> R {
        let changed = self.shared.changed;
        let outcome = change(self);
        self.shared.changed = changed;
        outcome
    }

    fn changed(&mut self, key: Key<'_>) {
        self.effect(key, Effect::Changed);
    }

    /// Records a change outside a key's value: to a stream's consumer groups, or to the ids that it assigns. Clients
    /// blocked on the key are retried, but for WATCH and client-side caches the key is unchanged.
    pub(crate) fn changed_beside(&mut self, key: Key<'_>) {
        tally::commit();
        self.try_change();
        self.shared.changed = true;
        self.shared.key_watch.waiters.touched(self.database.id, self.db_index, key.bytes);
    }

    fn effect(&mut self, key: Key<'_>, kind: fn(KeyAt) -> Effect) {
        self.shared.changed = true;
        let database = DatabaseId(self.database.id);
        let db_index = self.db_index;
        self.shared.key_changed(self.database.id, db_index, key.bytes);
        self.shared.effects.push(|| kind(KeyAt { database, db_index, key: key.bytes.into() }));
    }
}

impl Keyspace {
    pub(super) fn dues_changed(&mut self, old: Dues, new: Dues) {
        let [old_ms, new_ms] = [old, new].map(|[expiry, _]| u128::from(expiry.unwrap_or_default()));
        self.expiry_sum_ms = self.expiry_sum_ms - old_ms + new_ms;
        let [[old, old_part], [new, new_part]] =
            [old, new].map(|dues| dues.map(|due| usize::from(due.is_some())));
        self.expiring = self.expiring - old + new;
        self.expiring_parts = self.expiring_parts - old_part + new_part;
    }
}
