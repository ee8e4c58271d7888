//! Writes the change records of the current entry, within a memory limit.
//!
//! A key that is about to change becomes *unrecorded*. A short form may then describe the change. Otherwise the key's
//! new value or its deletion is recorded, when the command ends or turns to another key. A missing short form
//! therefore costs bytes, never correctness.
//!
//! A replica decides for itself whether it keeps a database's records, but their price must be the same on all. The log
//! therefore says when a database is *charged*: it is in the shard's archive, or its section is marked as recorded.
//! Every replica then goes through the same steps and charges for them, even if it drops the bytes.

use std::{collections::BTreeSet, mem};

use meridian_command::{Args, EngineCommand, wire::Decision};
use meridian_topology::{DatabaseId, Feature, Format, SlotRange};

use super::{
    batch::{CONTINUES, CREATES, ChangeBatch, Stamp, VERSION, VERSION_WITHOUT_PARTS, kind},
    short_form::{ShortForm, is_recorded_as_sent},
};
use crate::{
    archive::ArchiveScope,
    budget::{Meter, tally},
    keyspace::{Database, KeyLocation, StoredKey},
    rdb,
    real_time::RealTime,
    slot_move::put_runs,
    snapshot::{put_bytes, put_varint},
    value::{Amount, ValueRef},
};

/// The default for the bytes by which an entry's records may exceed the size of the entry.
const EXCESS_BYTES: usize = 64 << 20;
/// An upper bound for the bytes of a record besides its key, value, arguments and slots, including a batch's header.
const FRAME_BYTES: usize = 96;
/// The most bytes that are reserved for a batch in advance, and that the buffer for a key keeps between entries.
const SPARE_BYTES: usize = 64 << 10;
/// Encoding a value of this many bytes takes milliseconds.
const LONG_BYTES: usize = 1 << 20;

/// Bytes of a record per unit of work. They are copied here, and again by each reader of the records.
const RECORDED_PER_UNIT: usize = 32;

/// Units of work to record a whole value of this amount. A value that is too large for a record costs nothing.
pub(crate) fn price_of_value(value: &ValueRef<'_>, amount: Amount) -> usize {
    match value {
        _ if amount.stored_bytes() > EXCESS_BYTES => 0,
        ValueRef::Str { .. } => amount.bytes / RECORDED_PER_UNIT,
        _ => rdb::price_of_encoding(value, amount),
    }
}

/// Writes the change records of a shard. It is local to the replica.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// Converts expiries, which records have in real time.
    pub(crate) real_time: RealTime,
    /// Whether changes are recorded at this moment. While it is false, nothing is unrecorded.
    is_on: bool,
    /// Whether any database is recorded or charged.
    is_wanted: bool,
    /// Whether the format of the current entry has charges for records.
    may_charge: bool,
    /// Whether the current section is marked as recorded.
    is_declared: bool,
    /// Whether the current database is charged. If so, only [`Recorder::pause`] clears `is_on`.
    is_charged: bool,
    databases: BTreeSet<u32>,
    /// The databases whose slots this replica copies to another shard.
    copied: BTreeSet<u32>,
    /// While the shard has an archive, all databases but these are recorded too.
    unarchived: Option<BTreeSet<DatabaseId>>,
    /// Replaces [`EXCESS_BYTES`].
    excess_bytes: Option<usize>,
    /// The log index of the current entry.
    index: u64,
    /// The limit for all batches of the current entry, in bytes.
    bytes_max: usize,
    /// The part of that limit which the other batches leave to the current one.
    room: usize,
    current: Draft,
    others: Vec<Draft>,
    stamp: Stamp,
    /// [`CONTINUES`] if the current command has written a record, otherwise 0.
    group_flag: u8,
    unrecorded: Unrecorded,
    /// The size of the last batch in bytes, as a guess for the next.
    last_bytes: usize,
}

/// A batch that is being written.
#[derive(Debug, Default)]
struct Draft {
    database: u32,
    /// The stamp of the first record, and that of the last.
    first: Option<Stamp>,
    last: Option<Stamp>,
    bytes: Vec<u8>,
    has_gap: bool,
}

/// The key whose change has no record yet.
#[derive(Debug, Default)]
struct Unrecorded {
    /// How often the key was written; 0 if there is no such key.
    writes: u32,
    db_index: u8,
    place: Option<KeyLocation>,
    key: Vec<u8>,
    /// The key was absent before.
    is_new: bool,
    /// No short form can describe the change.
    needs_value: bool,
}

impl Draft {
    fn put_header(&mut self, index: u64, stamp: Stamp) {
        self.bytes.push(VERSION_WITHOUT_PARTS);
        for number in [self.database.into(), index, stamp.time_ms, stamp.slot_version] {
            put_varint(&mut self.bytes, number);
        }
    }

    fn give_up(&mut self) {
        (self.bytes, self.has_gap) = (Vec::new(), true);
    }

    /// Returns `None` if the database has not changed.
    fn finish(mut self, index: u64) -> Option<ChangeBatch> {
        let stamp = self.first?;
        if self.has_gap {
            self.bytes.clear();
            self.put_header(index, stamp);
            self.bytes.extend_from_slice(&[kind::GAP, 0]);
        }
        self.bytes.push(kind::END);
        // The caller may keep many batches, so a wrong guess of the size must not stay allocated.
        self.bytes.shrink_to(2 * self.bytes.len());
        Some(ChangeBatch { database: DatabaseId(self.database), index, stamp, bytes: self.bytes.into() })
    }
}

impl Recorder {
    /// Switches the recording of a database on or off, between entries.
    pub(crate) fn want(&mut self, database: u32, wanted: bool) {
        if wanted {
            self.databases.insert(database);
        } else {
            self.databases.remove(&database);
        }
        self.note_wanted();
    }

    /// Like [`Recorder::want`], for a slot move.
    pub(crate) fn want_for_copy(&mut self, database: u32, wanted: bool) {
        if wanted {
            self.copied.insert(database);
        } else {
            self.copied.remove(&database);
        }
        self.note_wanted();
    }

    /// Whether the archive or the engine's caller wants a database's records.
    pub(crate) fn has_reader(&self, database: u32) -> bool {
        self.is_archived(database) || self.databases.contains(&database)
    }

    fn is_archived(&self, database: u32) -> bool {
        self.unarchived.as_ref().is_some_and(|others| !others.contains(&DatabaseId(database)))
    }

    /// Records the databases in the scope of the shard's archive, from the next entry on.
    pub(crate) fn follow(&mut self, scope: &ArchiveScope) {
        self.unarchived = (scope.generation != 0).then(|| scope.unrecorded.clone());
        self.note_wanted();
    }

    fn note_wanted(&mut self) {
        self.is_wanted = !self.databases.is_empty()
            || !self.copied.is_empty()
            || self.unarchived.is_some()
            || self.is_declared;
    }

    /// Sets whether the next section is marked as recorded.
    #[inline]
    pub(crate) fn declare(&mut self, is_declared: bool) {
        if is_declared != self.is_declared {
            self.is_declared = is_declared;
            self.note_wanted();
            if !self.is_wanted {
                self.take_batches();
            }
        }
    }

    /// Sets the bytes by which an entry's records may exceed the size of the entry.
    pub(crate) fn limit(&mut self, excess_bytes: usize) {
        self.excess_bytes = Some(excess_bytes);
    }

    /// Copies the configuration of another recorder.
    pub(crate) fn configure_like(&mut self, other: &Recorder) {
        self.databases.clone_from(&other.databases);
        self.excess_bytes = other.excess_bytes;
        self.note_wanted();
    }

    /// A recorder that charges for the changes of the current database like this one, and keeps no record.
    pub(crate) fn for_trial(&self, database: &Database) -> Recorder {
        let mut recorder =
            Recorder { may_charge: self.may_charge, real_time: self.real_time, ..Recorder::default() };
        recorder.declare(self.is_charged);
        recorder.enter(database, self.stamp.time_ms);
        recorder
    }

    pub(crate) fn begin_entry(&mut self, index: u64, format: Format, entry_bytes: usize) {
        self.index = index;
        self.may_charge = format.has(Feature::MeteredData);
        self.bytes_max = self.excess_bytes.unwrap_or(EXCESS_BYTES).saturating_add(entry_bytes);
        self.room = self.bytes_max;
    }

    /// Returns one batch for each recorded database that has changed.
    #[inline]
    pub(crate) fn end_entry(&mut self) -> Vec<ChangeBatch> {
        if self.is_wanted { self.take_batches() } else { Vec::new() }
    }

    fn take_batches(&mut self) -> Vec<ChangeBatch> {
        (self.is_on, self.is_charged) = (false, false);
        if self.unrecorded.key.len() > SPARE_BYTES {
            self.unrecorded = Unrecorded::default();
        }
        let index = self.index;
        let current = mem::take(&mut self.current);
        let drafts = self.others.drain(..).chain([current]);
        let batches: Vec<ChangeBatch> = drafts.filter_map(|draft| draft.finish(index)).collect();
        self.last_bytes = batches.last().map_or(self.last_bytes, |batch| batch.bytes.len());
        batches
    }

    /// Begins a new atomic group of changes to this database at this time.
    #[inline]
    pub(crate) fn enter(&mut self, database: &Database, time_ms: u64) {
        if self.is_wanted {
            let time_ms = time_ms.max(database.stamp_floor_ms);
            self.switch_to(database.id(), Stamp { time_ms, slot_version: database.ownership.changed });
        }
    }

    fn switch_to(&mut self, database: u32, stamp: Stamp) {
        let is_archived = self.is_archived(database);
        let is_kept = is_archived || self.databases.contains(&database) || self.copied.contains(&database);
        self.is_charged = self.may_charge && (is_archived || self.is_declared);
        self.is_on = is_kept || self.is_charged;
        if !self.is_on {
            return;
        }
        if self.current.database != database {
            let begun = self.others.iter().position(|draft| draft.database == database);
            let next = begun
                .map_or_else(|| Draft { database, ..Draft::default() }, |at| self.others.swap_remove(at));
            let left = mem::replace(&mut self.current, next);
            self.others.extend(left.first.is_some().then_some(left));
            self.measure_room();
        }
        if !is_kept {
            // Nothing fits into this draft, and without a first record it yields no batch.
            self.current.give_up();
            self.measure_room();
        }
        (self.stamp, self.group_flag) = (stamp, 0);
        self.resume();
    }

    /// Whether the changes of the current database are recorded. The methods below may be called only if they are.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether the current database pays for its records.
    pub(crate) fn is_charged(&self) -> bool {
        self.is_charged
    }

    /// Records nothing until [`Recorder::resume`].
    pub(crate) fn pause(&mut self) {
        self.is_on = false;
    }

    pub(crate) fn resume(&mut self) {
        self.is_on = self.is_charged || !self.current.has_gap;
    }

    /// Ends an atomic group.
    #[inline]
    pub(crate) fn end_group(&mut self) {
        self.group_flag = 0;
    }

    /// Whether a key is waiting for its record.
    #[inline]
    pub(crate) fn has_unrecorded(&self) -> bool {
        self.unrecorded.writes > 0
    }

    #[inline]
    fn is_unrecorded(&self, db_index: u8, key: &[u8]) -> bool {
        self.has_unrecorded() && self.unrecorded.db_index == db_index && self.unrecorded.key == key
    }

    /// Notes that a key is about to change.
    pub(crate) fn before_write(
        &mut self,
        database: &Database,
        meter: &Meter,
        db_index: u8,
        place: KeyLocation,
        key: &[u8],
    ) {
        if self.is_unrecorded(db_index, key) {
            self.unrecorded.writes += 1;
            return;
        }
        self.record_value(database, meter);
        if self.is_on && !database.ownership.lacks(place.slot) {
            let mut name = mem::take(&mut self.unrecorded.key);
            name.clear();
            name.extend_from_slice(key);
            let place = Some(place);
            self.unrecorded =
                Unrecorded { writes: 1, db_index, place, key: name, is_new: false, needs_value: false };
        }
    }

    /// Notes that the write announced last has changed nothing.
    pub(crate) fn note_unchanged(&mut self) {
        self.unrecorded.writes = self.unrecorded.writes.saturating_sub(1);
    }

    /// Notes that the write announced last inserts its key.
    pub(crate) fn note_insertion(&mut self) {
        self.unrecorded.is_new = true;
        // The command has removed an earlier value, and may have kept some of it, such as its expiry.
        self.unrecorded.needs_value |= self.unrecorded.writes > 1;
    }

    /// Records the unrecorded change of a key as the commands that `write` adds, if any. Does nothing if the key has no
    /// unrecorded change.
    pub(crate) fn short_form(&mut self, db_index: u8, key: &[u8], write: impl FnOnce(&mut ShortForm<'_>)) {
        if !self.is_unrecorded(db_index, key) || self.unrecorded.needs_value {
            return;
        }
        let creates = self.unrecorded.is_new;
        let mut form = ShortForm::new(self, db_index, key, creates);
        write(&mut form);
        if form.finish() {
            self.unrecorded.writes = 0;
        } else {
            self.unrecorded.needs_value = true;
        }
    }

    /// Records the commands that `write` adds, for a change that [`Recorder::before_write`] has not seen.
    pub(crate) fn commands(&mut self, db_index: u8, key: &[u8], write: impl FnOnce(&mut ShortForm<'_>)) {
        let mut form = ShortForm::new(self, db_index, key, false);
        write(&mut form);
        form.finish();
    }

    /// Records the unrecorded change of a command that has ended.
    pub(crate) fn end_command(
        &mut self,
        database: &Database,
        meter: &Meter,
        command: EngineCommand,
        args: Args<'_>,
        has_succeeded: bool,
    ) {
        if has_succeeded && is_recorded_as_sent(command, args) {
            self.short_form(self.unrecorded.db_index, &args[0], |form| {
                form.command(command).args(args.from(1).iter());
            });
        }
        self.record_value(database, meter);
    }

    /// Records the value or the deletion of the unrecorded key, if there is one.
    fn record_value(&mut self, database: &Database, meter: &Meter) {
        if !self.has_unrecorded() {
            return;
        }
        let Some(place) = self.unrecorded.place else { return };
        let db_index = self.unrecorded.db_index;
        let key = mem::take(&mut self.unrecorded.key);
        self.unrecorded.writes = 0;
        match database.stored(db_index, place, &key) {
            Some(record) => self.put_record(db_index, record, meter),
            None => self.delete(db_index, &key),
        }
        self.unrecorded.key = key;
    }

    fn put_record(&mut self, db_index: u8, record: &StoredKey, meter: &Meter) {
        let key = record.key();
        let value = record.value();
        let amount = value.whole_amount();
        tally::charge(price_of_value(&value, amount));
        if let ValueRef::Str { bytes, .. } = value {
            return self.put_value(kind::STRING, db_index, key, bytes, record.expiry());
        }
        // Encoding needs a multiple of the value's size, so an estimate must fit first.
        let estimate = amount.stored_bytes();
        if !self.fits(estimate) {
            return;
        }
        if let Some(on_long) = meter.on_long()
            && self.current.bytes.len() + estimate > LONG_BYTES
        {
            on_long();
        }
        let plain = || rdb::plain(value, 0).map_expiries(|at_ms| self.real_time.to_real(at_ms));
        let (payload, _) = tally::aside(|| rdb::write(&plain()));
        self.put_value(kind::VALUE, db_index, key, &payload, record.expiry());
    }

    /// Records that a key now holds a string, whatever it held before.
    pub(crate) fn string(&mut self, db_index: u8, key: &[u8], value: &[u8], expiry: Option<u64>) {
        if self.is_unrecorded(db_index, key) {
            self.unrecorded.writes = 0;
        }
        self.put_value(kind::STRING, db_index, key, value, expiry);
    }

    #[inline]
    fn put_value(&mut self, kind: u8, db_index: u8, key: &[u8], value: &[u8], expiry: Option<u64>) {
        let expiry = expiry.map(|at_ms| self.real_time.to_real(at_ms));
        let Some(out) = self.begin(kind, db_index, key.len() + value.len()) else { return };
        put_bytes(out, key);
        put_varint(out, expiry.unwrap_or(0));
        put_bytes(out, value);
    }

    pub(crate) fn delete(&mut self, db_index: u8, key: &[u8]) {
        if let Some(out) = self.begin(kind::DELETE, db_index, key.len()) {
            put_bytes(out, key);
        }
    }

    /// Records a flush of one numbered database, or of all, which held `keys` keys.
    pub(crate) fn flush(&mut self, db_index: Option<u8>, keys: usize, slots: &[SlotRange]) {
        let kind = if db_index.is_some() { kind::FLUSH } else { kind::FLUSH_ALL };
        self.put_slots(kind, db_index.unwrap_or(0), &[], keys as u64, slots);
    }

    pub(crate) fn swap(&mut self, [one, other]: [u8; 2], keys: usize, slots: &[SlotRange]) {
        self.put_slots(kind::SWAP, one, &[other], keys as u64, slots);
    }

    pub(crate) fn closed(&mut self, version: u64, slots: &[SlotRange]) {
        self.put_slots(kind::CLOSED, 0, &[], version, slots);
    }

    /// Begins the group of a transaction's commit, whose commands of `bytes` were in an earlier entry.
    pub(crate) fn begin_part(&mut self, transaction: u64, decision: &Decision, bytes: usize) {
        self.bytes_max = self.bytes_max.saturating_add(bytes);
        self.measure_room();
        self.stamp.time_ms = decision.stamp_ms;
        let writers = &decision.writers;
        if writers.len() < 2 {
            return;
        }
        let Some(out) = self.begin(kind::PART, 0, size_of_val(&writers[..])) else { return };
        out[0] = VERSION;
        put_varint(out, transaction);
        put_varint(out, writers.len() as u64);
        writers
            .iter()
            .flat_map(|(shard, index)| [shard.0.into(), *index])
            .for_each(|number| put_varint(out, number));
    }

    /// Records that slots are served from `time_ms` on, which is no earlier than the time at which they were closed.
    pub(crate) fn opened(&mut self, version: u64, slots: &[SlotRange], time_ms: u64) {
        self.stamp = Stamp { time_ms, slot_version: version };
        self.put_slots(kind::OPENED, 0, &[], version, slots);
    }

    fn put_slots(&mut self, kind: u8, db_index: u8, head: &[u8], number: u64, slots: &[SlotRange]) {
        let Some(out) = self.begin(kind, db_index, size_of_val(slots)) else { return };
        out.extend_from_slice(head);
        put_varint(out, number);
        put_runs(out, slots);
    }

    pub(crate) fn catalog(&mut self, encoded: &[u8]) {
        let Some(out) = self.begin(kind::CATALOG, 0, encoded.len()) else { return };
        out[0] = VERSION;
        put_bytes(out, encoded);
    }

    pub(crate) fn functions<'t>(&mut self, libraries: impl Iterator<Item = &'t [u8]>) {
        self.begin(kind::FUNCTIONS, 0, 0);
        libraries.for_each(|text| self.put_arg(text));
        self.end_args();
    }

    #[inline]
    pub(super) fn begin_command(&mut self, db_index: u8, key: &[u8], command: EngineCommand, creates: bool) {
        let head = if creates { kind::COMMAND | CREATES } else { kind::COMMAND };
        let Some(out) = self.begin(head, db_index, key.len()) else { return };
        put_bytes(out, key);
        put_varint(out, command.id().into());
    }

    #[inline]
    pub(super) fn put_arg(&mut self, arg: &[u8]) {
        tally::charge(1 + arg.len() / RECORDED_PER_UNIT);
        if self.fits(arg.len()) {
            put_varint(&mut self.current.bytes, arg.len() as u64 + 1);
            self.current.bytes.extend_from_slice(arg);
        }
    }

    #[inline]
    pub(super) fn end_args(&mut self) {
        if !self.current.has_gap {
            self.current.bytes.push(0);
        }
    }

    /// Writes the head of a record with about `bytes` of fields, and returns the buffer for them; `None` after a gap.
    #[inline]
    fn begin(&mut self, head: u8, db_index: u8, bytes: usize) -> Option<&mut Vec<u8>> {
        if !self.fits(bytes) {
            return None;
        }
        if self.current.last != Some(self.stamp) {
            self.put_stamp();
        }
        let head = head | mem::replace(&mut self.group_flag, CONTINUES);
        self.current.bytes.extend_from_slice(&[head, db_index]);
        Some(&mut self.current.bytes)
    }

    fn put_stamp(&mut self) {
        let draft = &mut self.current;
        let stamp = self.stamp;
        if draft.last.replace(stamp).is_none() {
            draft.first = Some(stamp);
            if self.others.is_empty() {
                draft.bytes.reserve((self.last_bytes + FRAME_BYTES).min(SPARE_BYTES));
            }
            draft.put_header(self.index, stamp);
        } else {
            draft.bytes.push(kind::STAMP);
            put_varint(&mut draft.bytes, stamp.time_ms);
            put_varint(&mut draft.bytes, stamp.slot_version);
        }
    }

    /// Whether the current batch may grow by a record or argument of `bytes`. If not, the batch is now a gap.
    #[inline]
    fn fits(&mut self, bytes: usize) -> bool {
        let needed = self.current.bytes.len() + bytes + FRAME_BYTES;
        needed <= self.room || self.make_room(needed)
    }

    /// Gives up the largest batches first, so that one database's large value costs no other database its records.
    #[cold]
    fn make_room(&mut self, needed: usize) -> bool {
        while needed > self.room && !self.current.has_gap {
            let largest = self.others.iter_mut().max_by_key(|draft| draft.bytes.len());
            match largest.filter(|draft| draft.bytes.len() > needed) {
                Some(draft) => draft.give_up(),
                None => {
                    self.current.first.get_or_insert(self.stamp);
                    self.current.give_up();
                    if !self.is_charged {
                        (self.is_on, self.unrecorded.writes) = (false, 0);
                    }
                }
            }
            self.measure_room();
        }
        !self.current.has_gap
    }

    fn measure_room(&mut self) {
        let taken: usize = self.others.iter().map(|draft| draft.bytes.len()).sum();
        self.room = if self.current.has_gap { 0 } else { self.bytes_max.saturating_sub(taken) };
    }
}
