//! Implements the writer's operations for slots that move to or from another shard. They raise no events or
//! effects, because the database is unchanged for clients.

use meridian_command::{Args, Protocol, ReplyError, ReplyWriter, search::Catalog};
use meridian_topology::{DatabaseId, Feature, Fence, Slot, SlotRange, have_slot, slot_of};

use super::{Key, KeyLocation, StoredKey, Writer, dues};
use crate::{
    budget::Meter,
    changes,
    dispatch::{Handler, handler},
    fence::RestoreProgress,
    idempotency::{IdempotencyKey, IdempotencyRecord, attempts::AttemptPages},
    keyspace::{DB_COUNT, Keyspace, OwnSettings, before_change::Cause},
    legacy::logged_move::{bytes_left, encode_changes},
    random::Random,
    rdb,
    real_time::{RealTime, Translation},
    slot_move::{
        Change, CopyPosition, HostingState, ImportProgress, Ownership, SlotMoveItem, SlotMoveTail,
        StreamStatistics, expiry_of, put_clock,
    },
    snapshot::{CorruptSnapshot, Input},
    value::{Hash, Set, stream::Stream},
};

impl Writer<'_> {
    /// The database's slot move state.
    pub(crate) fn ownership(&mut self) -> &mut Ownership {
        &mut self.database.ownership
    }

    /// The fence that the shard enforces on the database.
    pub(crate) fn fence(&self) -> Fence {
        self.database.fence
    }

    /// The keys that the run of the fence has restored.
    pub(crate) fn restore_progress(&mut self) -> &mut RestoreProgress {
        &mut self.database.restore_progress
    }

    /// Replaces the database's fence, unless that has a higher token or the same.
    pub(crate) fn raise_fence(&mut self, fence: Fence) {
        if fence.token > self.database.fence.token {
            if fence.is_closed() || self.database.fence.is_closed() {
                self.shared.fence_changes.push((DatabaseId(self.database.id()), fence));
            }
            self.database.set_fence(self.shared, fence);
        }
    }

    /// Whether the database has keys in these slots on this shard.
    pub(crate) fn has_keys(&self, runs: &[SlotRange]) -> bool {
        (0..DB_COUNT)
            .filter_map(|db_index| self.database.keyspace(db_index))
            .any(|keyspace| keyspace.keys_in(runs) > 0)
    }

    /// Frees about `count` keys of slots that have moved away. Returns how many are left.
    pub(crate) fn free_hidden(&mut self, count: usize) -> usize {
        let HostingState::Freeing(runs) = &self.database.ownership.standing else { return 0 };
        let left = self.free_slots(&runs.clone(), count);
        if left == 0 {
            self.database.ownership.standing = HostingState::Here;
        }
        left
    }

    /// Frees about `count` keys of a streamed import, which begins again once none is left. Returns how many are left.
    pub(crate) fn free_imported(&mut self, count: usize) -> usize {
        let HostingState::Importing(importing) = &self.database.ownership.standing else { return 0 };
        if !matches!(importing.progress, ImportProgress::Streamed(_)) {
            return 0;
        }
        let left = self.free_slots(&importing.runs.clone(), count);
        self.set_copy_position(if left == 0 { CopyPosition::default() } else { CopyPosition::LOST });
        left
    }

    /// Frees about `count` keys of these slots. Returns how many are left.
    fn free_slots(&mut self, runs: &[SlotRange], count: usize) -> usize {
        let mut freed = 0;
        for db_index in 0..DB_COUNT {
            self.select(db_index);
            freed += self.free_runs(runs, count.saturating_sub(freed));
        }
        self.database.keyspaces().map(|(_, keyspace)| keyspace.keys_in(runs)).sum()
    }

    /// Frees about `count` keys of these slots in the selected numbered database.
    fn free_runs(&mut self, runs: &[SlotRange], count: usize) -> usize {
        let mut places = Vec::new();
        let slots = self.database.keyspace(self.db_index).into_iter().flat_map(Keyspace::slots);
        for keys in slots.filter(|keys| have_slot(runs, keys.slot)) {
            if places.len() >= count {
                break;
            }
            let places_here = keys.iter().map(|record| KeyLocation { slot: keys.slot, hash: record.hash() });
            places.extend(places_here.take(count - places.len()));
        }
        places.dedup();
        let freed = places.len();
        for place in places.into_iter() {
            self.put_place(place, Vec::new());
        }
        freed
    }

    /// Stores the reply to a command with an idempotency key.
    pub(crate) fn keep_answer(&mut self, name: IdempotencyKey, answer: IdempotencyRecord) {
        self.database.ownership.note(|| Change::Answer { key: name.shared_key() });
        if let Some(copy) = self.shared.copies.get_mut(&self.database.id) {
            copy.answered.push(name.shared_key());
        }
        self.shared.answers.keep(name, answer);
    }

    /// Notes that the request with this hash may be applied.
    pub(crate) fn note_attempt(&mut self, hash: u64) {
        let database = self.database.id;
        if self.shared.answers.attempts.note(database, hash, self.time_ms)
            && let Some(copy) = self.shared.copies.get_mut(&database)
        {
            copy.attempted.push(AttemptPages::change(database, hash, self.time_ms));
        }
    }

    fn set_copy_position(&mut self, position: CopyPosition) {
        if let HostingState::Importing(importing) = &mut self.database.ownership.standing {
            importing.progress = ImportProgress::Streamed(position);
        }
    }

    /// Imports the chunk with this number, which follows `position`.
    ///
    /// # Errors
    /// If an item does not fit the imported keys. The copy is lost then.
    pub(crate) fn import(
        &mut self,
        mut position: CopyPosition,
        sequence: u64,
        items: Vec<SlotMoveItem<'_>>,
    ) -> Result<(), ReplyError> {
        let missing = position.missing;
        position.sequence = sequence;
        for item in &items {
            position.has_ended = matches!(item, SlotMoveItem::End);
            if let SlotMoveItem::Space { db_index } = item {
                position.missing &= !(1 << db_index);
            }
        }
        let imported = self.take_over(items, missing);
        self.set_copy_position(if imported.is_ok() { position } else { CopyPosition::LOST });
        imported
    }

    /// Imports items from the source shard. Changes of the `missing` numbered databases are skipped until these are reset.
    ///
    /// # Errors
    /// If an item does not fit the imported keys.
    pub(crate) fn take_over(
        &mut self,
        items: Vec<SlotMoveItem<'_>>,
        mut missing: u16,
    ) -> Result<(), ReplyError> {
        let mut replies = Vec::new();
        let mut translation = Translation::default();
        for item in items {
            let is_missing = |db_index: u8| missing >> db_index & 1 == 1;
            match item {
                SlotMoveItem::Clock(source) => translation = Translation::between(source, self.time()),
                SlotMoveItem::Space { db_index } => {
                    missing &= !(1 << db_index);
                    self.select(db_index);
                    match &self.database.ownership.standing {
                        HostingState::Importing(importing) if importing.joins => {
                            let runs = importing.runs.clone();
                            self.free_runs(&runs, usize::MAX);
                        }
                        _ => self.empty(),
                    }
                }
                SlotMoveItem::Place { db_index, place, records } => {
                    self.import_place(db_index, place, records, translation);
                }
                SlotMoveItem::Answer(name, answer) => {
                    let name = IdempotencyKey::new(self.database.id, name.key());
                    if self.format().has(Feature::SplitIdempotency) {
                        self.shared.answers.merge(name, answer, self.time_ms)
                    } else {
                        self.shared.answers.keep(name, answer)
                    }
                }
                SlotMoveItem::Command { time_ms, call } if !is_missing(call.head.db_index) => {
                    let Handler::Write(write) = handler(call.head.command) else {
                        return Err(ReplyError::INTERNAL_MALFORMED);
                    };
                    replies.clear();
                    let reply = &mut ReplyWriter::new(&mut replies, Protocol::Resp2);
                    let mut digits = itoa::Buffer::new();
                    let mut args = call.args().as_slice().to_vec();
                    if let Some(at_ms) = expiry_of(call.head.command, &args) {
                        args[1] = digits.format(translation.of(at_ms)).as_bytes();
                    }
                    self.replaying(call.head.db_index, time_ms, |writer| {
                        write(writer, Args::new(&args), reply)
                    })?;
                }
                SlotMoveItem::Piece { db_index, key, expiry, is_first, payload } if !is_missing(db_index) => {
                    let translate = |at_ms| translation.of(at_ms);
                    let piece = changes::decode(payload)?.map_expiries(translate);
                    self.replaying(db_index, 0, |writer| {
                        if is_first {
                            changes::restore(writer, writer.key(key), piece, expiry.map(translate))
                        } else {
                            rdb::extend(writer, writer.key(key), &piece)
                        }
                    })?;
                }
                SlotMoveItem::Statistics { db_index, key, statistics } if !is_missing(db_index) => {
                    self.replaying(db_index, 0, |writer| {
                        writer.set_statistics(writer.key(key), &statistics)
                    })?;
                }
                SlotMoveItem::Catalog(encoded) if !self.database.ownership.is_served() => {
                    self.take_catalog(encoded).map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Runs a change that the source has made at `time_ms`: without a budget, events or expiry.
    fn replaying<R>(&mut self, db_index: u8, time_ms: u64, change: impl FnOnce(&mut Writer<'_>) -> R) -> R {
        let random = Random::new(0);
        let meter = Meter::unlimited();
        let mut writer = Writer::new(self.database, self.shared, &random, &meter, self.time_ms);
        writer.select(db_index);
        writer.replay_at(time_ms);
        writer.shared.effects.mute(true);
        let outcome = writer.uncounted(|writer| writer.without_blocking(change));
        self.shared.effects.mute(false);
        self.shared.replayed_ms = None;
        outcome
    }

    /// Converts the expiries of a key that changes its shard, and those of its fields.
    pub(crate) fn map_expiries(&mut self, db_index: u8, name: &[u8], convert: impl Fn(u64) -> u64) {
        self.replaying(db_index, 0, |writer| {
            let key = writer.key(name);
            if let Some(at_ms) = writer.find(key).and_then(StoredKey::expiry) {
                writer.set_expiry(key, Some(convert(at_ms)));
            }
            // Each fails for the other types.
            drop(writer.change(key, |hash: &mut Hash, settings| {
                for (name, at_ms) in expiries(hash) {
                    hash.set_expiry(&name, Some(convert(at_ms)), settings);
                }
            }));
            if writer.collection::<Set>(key).is_ok_and(|set| set.is_some_and(|set| set.expiring().is_some()))
            {
                drop(writer.change(key, |set: &mut Set, settings| {
                    for (name, at_ms) in set.expiring().map(expiries).unwrap_or_default() {
                        set.set_expiry(&name, Some(convert(at_ms)), settings);
                    }
                }));
            }
        });
    }

    fn set_statistics(&mut self, key: Key<'_>, statistics: &StreamStatistics<'_>) -> Result<(), ReplyError> {
        let changed = self.change(key, |stream: &mut Box<Stream>, settings| {
            if stream.producers().is_some() || statistics.duplicates > 0 {
                stream.producers_mut(settings).duplicates = statistics.duplicates;
            }
            for (group, consumer, active_ms) in &statistics.consumers {
                stream.change_group(group, |group| {
                    group
                        .find(consumer)
                        .into_iter()
                        .for_each(|id| group.consumer_mut(id).active_ms = *active_ms);
                });
            }
        });
        changed.map(drop)
    }

    /// Imports the keys of a location, and converts their expiries.
    fn import_place(
        &mut self,
        db_index: u8,
        place: KeyLocation,
        records: Vec<StoredKey>,
        translation: Translation,
    ) {
        self.select(db_index);
        let expiring =
            records.iter().filter(|record| !translation.is_identity() && dues(record) != [None; 2]);
        let expiring: Vec<Box<[u8]>> = expiring.map(|record| record.key().into()).collect();
        self.put_place(place, records);
        for key in expiring {
            self.map_expiries(db_index, &key, |at_ms| translation.of(at_ms));
        }
    }

    /// Replaces the keys at a location with `records`.
    fn put_place(&mut self, place: KeyLocation, records: Vec<StoredKey>) {
        let id = self.database.id;
        let db_index = self.db_index;
        self.shared.before_change(self.database, db_index, place, Cause::Import(&records));
        loop {
            let table = self.database.keyspace(db_index).and_then(|keyspace| keyspace.table(place.slot));
            let found = table.and_then(|table| {
                let record = table.iter_equal(place.hash).next()?;
                table.locate(place.hash, record.key()).ok()
            });
            let keyspace = self.database.keyspace_mut(db_index);
            let taken = found.and_then(|position| keyspace?.take(place.slot, position));
            let Some(record) = taken else { break };
            self.reindex(place, dues(&record), [None; 2]);
            self.shared.catalogs.mark(id, db_index, record.key());
            // The cold keys of a step may exceed the memory, so they must not wait for the end of the entry.
            if self.shared.spill.is_none() {
                self.shared.lazy_free.add(record);
            }
        }
        for record in records {
            let dues = dues(&record);
            let table = self.database.keyspace(db_index).and_then(|keyspace| keyspace.table(place.slot));
            let position =
                table.map_or(Err(Default::default()), |table| table.locate(place.hash, record.key()));
            let Err(position) = position else { continue };
            self.shared.catalogs.mark(id, db_index, record.key());
            self.access.put_in(&record, self.time_ms);
            self.database.keyspace_or_new(db_index).put(place, position, record);
            self.reindex(place, [None; 2], dues);
        }
    }

    /// Frees the keys of the numbered database.
    fn empty(&mut self) {
        let id = self.database.id;
        let db_index = self.db_index;
        self.shared.catalogs.mark_all(id, db_index);
        let Some(keyspace) = self.database.keyspaces[usize::from(db_index)].take() else { return };
        self.shared.forget_expiries(id, db_index);
        if let Some(unneeded) = self.shared.walks.detach(id, db_index, keyspace) {
            self.shared.lazy_free.add_keyspace(unneeded);
        }
    }

    /// Frees all of the database's state on this shard.
    pub(crate) fn forget_database(&mut self) {
        let id = self.database.id;
        let selected = self.db_index;
        for db_index in 0..DB_COUNT {
            self.select(db_index);
            self.empty();
        }
        self.select(selected);
        self.shared.scripts.forget(id);
        self.shared.catalogs.set(id, Catalog::default());
        self.shared.answers.forget(id);
        self.shared.key_watch.forget(id, 0);
        self.set_max_work(0);
        if id != DatabaseId::DEFAULT.0 {
            self.set_own(OwnSettings::default());
        }
    }

    /// The approximate size of [`Writer::rest`] in bytes; counting stops once it exceeds `enough`. Returns 0 unless
    /// the database's slots are being copied to another shard.
    pub(crate) fn bytes_left(&self, have: u64, enough: usize) -> usize {
        match &self.database.ownership.standing {
            HostingState::Moving(change_log) => {
                bytes_left(self.database, &self.shared.answers, change_log, have, enough, self.format())
            }
            _ => 0,
        }
    }

    /// Removes the blocked clients and watches that name a key of a slot which is not served here.
    pub(crate) fn end_waits_on_absent_slots(&mut self) {
        let ownership = &self.database.ownership;
        self.shared
            .key_watch
            .end_some(self.shared.format, self.database.id, |key| ownership.lacks(slot_of(key)));
    }

    /// Encodes the final state that the target needs to serve the closed slots. Also removes the blocked clients and
    /// watches for their keys from this shard.
    pub(crate) fn rest(&mut self, have: u64) -> Vec<u8> {
        let id = self.database.id;
        let HostingState::Closed(change_log) = &self.database.ownership.standing else { return Vec::new() };
        let goes = |key: &[u8]| have_slot(&change_log.runs, slot_of(key));
        self.shared.key_watch.end_some(self.shared.format, id, goes);
        let mut settings = Vec::new();
        let mut scripts = Vec::new();
        if id == DatabaseId::DEFAULT.0 {
            self.shared.settings.encode(&mut settings);
        } else {
            self.database.own_settings().unwrap_or_default().encode(&mut settings);
        }
        self.shared.scripts.encode_of(id, &mut scripts);
        let mut items = Vec::new();
        if self.shared.format.has(Feature::RealTimes) {
            put_clock(&mut items, self.time());
        }
        items.extend(encode_changes(self.database, &self.shared.answers, change_log, have));
        let moment = self.shared.key_watch.watched.moment();
        let time_ms = self.time_ms.max(self.database.stamp_floor_ms);
        let fence = self.fence();
        let catalog = self.shared.catalogs.encoded(id);
        SlotMoveTail {
            catalog,
            time_ms,
            moment,
            settings: &settings,
            scripts: &scripts,
            items: &items,
            fence,
            restore_progress: self.database.restore_progress.clone(),
            max_work: self.database.max_work,
        }
        .encode()
    }

    /// Replaces the catalog with the source's. Indexes whose definitions are unchanged are kept.
    pub(crate) fn take_catalog(&mut self, encoded: &[u8]) -> Result<(), CorruptSnapshot> {
        let catalog = Catalog::decode(encoded).ok_or(CorruptSnapshot::Malformed)?;
        self.shared.catalogs.set(self.database.id, catalog);
        Ok(())
    }

    /// Imports the output of [`Writer::rest`]. If this shard serves other slots of the database (`joins`), it already
    /// has the settings and functions, because they are the same on all shards.
    pub(crate) fn take_rest(
        &mut self,
        rest: &SlotMoveTail<'_>,
        items: Vec<SlotMoveItem<'_>>,
        joins: bool,
    ) -> Result<(), CorruptSnapshot> {
        let id = self.database.id;
        self.raise_fence(rest.fence);
        if rest.fence.run == self.fence().run {
            self.database.restore_progress.merge(&rest.restore_progress);
        }
        self.catch_up(rest.time_ms, &items);
        if !joins {
            self.set_max_work(rest.max_work);
        }
        // The shard of slot 0 decides on the catalog, and the source may have an older copy.
        if !joins || self.database.ownership.hides(Slot::default()) {
            self.take_catalog(rest.catalog)?;
        }
        if joins {
            if self.format().has(Feature::SafeSlotMoves) {
                self.shared.scripts.merge_of(id, &mut Input::new(rest.scripts))?;
            }
            self.take_over(items, 0).map_err(|_| CorruptSnapshot::Malformed)?;
            self.shared.key_watch.watched.pass(id, rest.moment);
            return Ok(());
        }
        let mut settings = Input::new(rest.settings);
        if id == DatabaseId::DEFAULT.0 {
            self.shared.settings.replace(&mut settings)?;
            self.follow_settings();
        } else {
            self.set_own(OwnSettings::decode(&mut settings)?);
        }
        self.shared.scripts.decode_of(id, &mut Input::new(rest.scripts))?;
        self.take_over(items, 0).map_err(|_| CorruptSnapshot::Malformed)?;
        self.shared.key_watch.forget(id, rest.moment);
        Ok(())
    }

    /// Keeps the keys expired that had expired when the source closed the slots, and stamps no change record before its last.
    /// This shard does not take over a lead, which would expire its own keys early.
    fn catch_up(&mut self, stamp_ms: u64, items: &[SlotMoveItem<'_>]) {
        let closed_ms = match items.first() {
            Some(&SlotMoveItem::Clock(source)) => {
                // A later stamp comes from a transaction with a third shard that has a lead.
                let source_ms = stamp_ms.min(source.now_ms.saturating_add(RealTime::TOLERANCE_MS));
                Translation::between(source, self.time()).of(source_ms)
            }
            _ => stamp_ms,
        };
        self.shared.time_min_ms = self.shared.time_min_ms.max(closed_ms);
        if stamp_ms > closed_ms {
            self.database.stamp_floor_ms = self.database.stamp_floor_ms.max(stamp_ms);
        }
    }
}

/// The fields that expire, with their times.
fn expiries(hash: &Hash) -> Vec<(Vec<u8>, u64)> {
    hash.fields(0).filter_map(|field| Some((field.name.to_vec(), field.expiry?))).collect()
}
