//! Writes a point-in-time snapshot incrementally, with copy-on-write per key.
//!
//! The walk visits databases, numbered databases, slots and hashes in order. Everything before its position has been
//! written. A location ahead of the position is copied before its first change, and skipped later. A write therefore
//! waits for the copy of one key, and memory grows with the number of keys written during the snapshot. A flushed
//! numbered database is not copied: the walk takes ownership and writes it from there. A large value is frozen instead
//! of copied, and written in pieces. The result is exactly the state at the start of the walk.
//!
//! The walk of a checkpoint visits only the sealed locations of spilled numbered databases, and hands their keys to the tree
//! instead of the file. That of an export visits their dirty locations, and leaves the others to a [`Reading`].

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, Weak},
};

use meridian_topology::{SLOT_COUNT, Slot, SlotRange, all_slots};

use meridian_topology::{DatabaseId, OwnedBytes};

use super::{
    ARCHIVE, CATALOGS, CONSISTENCY, END, FENCES, HEAD, HELD_KEYS, HOMES, IDEMPOTENCY_RECORDS, KEY_WATCH,
    LINEAGE, LargeRecord, MAGIC, OWN_SETTINGS, PIECE, Reading, SCRIPTS, SlotRecords, THROTTLE, TRANSACTIONS,
    VERSION, WAITER_RETRIES, codec, put_bytes, records::Extent, walks::CopyMeter,
};
use crate::{
    idempotency::RecordsSnapshot,
    keyspace::{DB_COUNT, Database, KeyLocation, Keyspace, Store, StoreContext},
    local::Local,
    session::Sessions,
    spill::{ChangedKeys, View},
    value::{Cursor, Frozen},
};

/// An incremental snapshot in progress.
#[derive(Debug)]
pub(crate) struct Walk {
    /// If set, only this database is written.
    only: Option<u32>,
    /// Only these slots are written.
    slots: SlotRange,
    /// Whether this is an export: only keys are written, and large records are left to the caller.
    is_copy: bool,
    /// The first unwritten location in the live keyspaces; `None` once all are written.
    position: Option<Spot>,
    /// The idempotency records that are not yet written.
    answers: RecordsSnapshot,
    /// Bytes that were written out of order, for the next chunk.
    ready: Vec<u8>,
    /// The owners of the bytes of the next chunk so far, and of the last chunk.
    owners: Vec<OwnedBytes>,
    last_owners: Vec<OwnedBytes>,
    /// Locations ahead of the position that must be skipped, because they are already written or were created after
    /// the start.
    ahead: BTreeSet<Spot>,
    /// Numbered databases at or ahead of the position whose live contents must be skipped entirely, because they were
    /// flushed.
    replaced: BTreeSet<(u32, u8)>,
    /// Keyspaces that were flushed since the start and are not fully written, each with the first location to write.
    detached: VecDeque<(Spot, Arc<Keyspace>)>,
    /// Maps the original index of each numbered database that SWAPDB has moved since the start to its current index.
    moved: BTreeMap<(u32, u8), u8>,
    keys: u64,
    /// Bytes written per database.
    bytes: BTreeMap<u32, u64>,
    ended: bool,
    /// Large records that are not fully written yet. If `None`, large records are written like all others.
    large: Option<VecDeque<LargeRecord>>,
    /// The cursor of the first large record's next piece; `None` before its first piece.
    cursor: Option<Cursor>,
    /// Large values that have been written. Freeing them may be slow.
    written: Vec<Frozen>,
    /// In a checkpoint, the keys for the tree since the last chunk.
    changed: Option<ChangedKeys>,
    /// Whether the keys that are not spilled are left out.
    is_of_tree: bool,
    /// In an export, the only locations to write of each numbered database whose other keys `reading` has.
    listed: BTreeMap<(u32, u8), Arc<BTreeSet<KeyLocation>>>,
    /// Its reader has only a weak reference, so the end of the walk releases the view.
    reading: Option<(View, Arc<Mutex<Reading>>)>,
    /// See [`Walk::is_over_limit`].
    pub(crate) retained_bytes_max: usize,
}

/// Maximum bytes to reserve for a chunk before it is filled.
const CHUNK_RESERVED_MAX: usize = 1 << 20;

/// A location in the shard, ordered as the walk visits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Spot {
    database: u32,
    db_index: u8,
    /// [`SLOT_COUNT`] stands for the end of the numbered database.
    slot: u16,
    hash: u32,
}

impl Spot {
    fn beginning(database: u32, db_index: u8) -> Spot {
        Spot { database, db_index, slot: 0, hash: 0 }
    }

    fn place(self) -> Option<KeyLocation> {
        Some(KeyLocation { slot: Slot::new(self.slot)?, hash: self.hash })
    }

    fn keyspace(self) -> (u32, u8) {
        (self.database, self.db_index)
    }
}

/// Appends an item with this tag, unless `encode` appends nothing.
fn put_item(out: &mut Vec<u8>, tag: u8, encode: impl FnOnce(&mut Vec<u8>)) {
    out.push(tag);
    let start = out.len();
    encode(out);
    if out.len() == start {
        out.pop();
    }
}

impl Walk {
    /// Starts a snapshot by encoding the state that is not walked, such as time, index, settings, sessions, watches
    /// and blocked clients.
    pub(crate) fn begin(
        time_ms: u64,
        index: u64,
        databases: &BTreeMap<u32, Database>,
        shared: &StoreContext,
        sessions: &Sessions,
    ) -> Walk {
        let mut ready = vec![HEAD];
        ready.extend_from_slice(&MAGIC);
        ready.push(VERSION);
        ready.extend_from_slice(&time_ms.to_le_bytes());
        ready.extend_from_slice(&index.to_le_bytes());
        shared.settings.encode(&mut ready);
        codec::encode_sessions(&mut ready, sessions);
        if !shared.key_watch.is_empty() {
            ready.push(KEY_WATCH);
            shared.key_watch.encode(&mut ready);
        }
        put_item(&mut ready, super::RECENT_CHANGES, |out| shared.key_watch.watched.encode_recent(out));
        if shared.key_watch.waiters.has_looks() {
            ready.push(WAITER_RETRIES);
            shared.key_watch.waiters.encode_looks(&mut ready);
        }
        if shared.key_watch.waiters.claims.holds_keys() {
            ready.push(HELD_KEYS);
            shared.key_watch.waiters.claims.encode(&mut ready);
        }
        if !shared.scripts.is_empty() {
            ready.push(SCRIPTS);
            shared.scripts.encode(&mut ready);
        }
        put_item(&mut ready, OWN_SETTINGS, |out| Store::encode_own_settings(databases, out));
        put_item(&mut ready, super::WORK_LIMITS, |out| Store::encode_work_limits(databases, out));
        put_item(&mut ready, super::REAL_TIME, |out| shared.real_time.encode(out));
        put_item(&mut ready, HOMES, |out| Store::encode_homes(databases, out));
        put_item(&mut ready, CATALOGS, |out| shared.catalogs.encode(out));
        put_item(&mut ready, FENCES, |out| Store::encode_fences(databases, out));
        put_item(&mut ready, TRANSACTIONS, |out| shared.transactions.encode(databases, time_ms, out));
        if !shared.throttle.is_empty() {
            ready.push(THROTTLE);
            shared.throttle.encode(&mut ready);
        }
        if let Some(hash) = shared.chain.get() {
            ready.push(CONSISTENCY);
            ready.extend_from_slice(&hash.to_le_bytes());
            ready.extend_from_slice(&shared.verdict.encode());
        }
        if !shared.durability.is_default() {
            ready.push(super::DURABILITY);
            shared.durability.encode(&mut ready);
        }
        if shared.archive.timeline != 0 {
            ready.push(ARCHIVE);
            shared.archive.encode(&mut ready);
        }
        if !shared.archive.lineage.is_empty() {
            ready.push(LINEAGE);
            shared.archive.lineage.encode(&mut ready);
        }
        if shared.archive.has_newest() {
            ready.push(super::NEWEST_DATABASES);
            shared.archive.encode_newest(&mut ready);
        }
        let owners = vec![OwnedBytes { owner: None, end: ready.len() }];
        Walk {
            ready,
            owners,
            answers: RecordsSnapshot::begin(&shared.answers),
            ..Walk::from(Spot::beginning(0, 0))
        }
    }

    /// Writes large values in pieces.
    pub(crate) fn in_pieces(self) -> Walk {
        Walk { large: Some(VecDeque::new()), ..self }
    }

    /// Makes a snapshot a checkpoint. Its end item is a chunk of its own.
    pub(crate) fn into_checkpoint(self, local: Local) -> Walk {
        Walk { changed: Some(ChangedKeys::new(local)), ..self }
    }

    /// Starts a checkpoint without a file.
    pub(crate) fn of_tree(local: Local) -> Walk {
        Walk { is_of_tree: true, ..Walk::from(Spot::beginning(0, 0)) }.into_checkpoint(local)
    }

    /// Whether the checkpoint has a file.
    pub(crate) fn has_file(&self) -> bool {
        !self.is_of_tree
    }

    /// Whether the last chunk has been returned.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Takes a checkpoint's keys for the tree. They include all keys of their locations.
    pub(crate) fn take_changed(&mut self) -> Option<ChangedKeys> {
        self.changed.as_mut().map(ChangedKeys::take)
    }

    /// Takes the large records of an export, which its chunks omit.
    pub(crate) fn take_large(&mut self) -> VecDeque<LargeRecord> {
        self.large.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Takes the large values that have been written, so that they can be freed lazily.
    pub(crate) fn take_written(&mut self) -> impl Iterator<Item = Frozen> + use<> {
        std::mem::take(&mut self.written).into_iter()
    }

    /// Starts an export of one database's keys. Its large records must be [taken](Walk::take_large) separately.
    pub(crate) fn of_database(store: &Store, database: u32) -> Walk {
        Walk { only: Some(database), ..Walk::from(Spot::beginning(database, 0)) }.into_export(store)
    }

    /// Starts an export of the keys of all databases. Its large records must be taken separately too.
    pub(crate) fn of_keys(store: &Store, slots: SlotRange) -> Walk {
        Walk { slots, ..Walk::from(Spot::beginning(0, 0)) }.into_export(store)
    }

    fn into_export(self, store: &Store) -> Walk {
        let spaces = store.spaces_to_read(self.only, self.slots);
        let listed = spaces.iter().map(|(id, space)| (*id, Arc::clone(&space.dirty))).collect();
        let view = store.view().filter(|_| !spaces.is_empty());
        let reading = view
            .map(|view| (view.clone(), Arc::new(Mutex::new(Reading::new(view.clone(), self.slots, spaces)))));
        Walk { is_copy: true, listed, reading, ..self }.in_pieces()
    }

    /// The keys of an export that its chunks omit, because they are in a view.
    pub(crate) fn reading(&self) -> Option<Weak<Mutex<Reading>>> {
        self.reading.as_ref().map(|(_, reading)| Arc::downgrade(reading))
    }

    /// Whether it holds another view than this one.
    pub(super) fn holds_other_view(&self, current: &View) -> bool {
        self.reading.as_ref().is_some_and(|(view, _)| !view.is(current))
    }

    fn from(position: Spot) -> Walk {
        Walk {
            only: None,
            slots: all_slots(),
            is_copy: false,
            position: Some(position),
            answers: RecordsSnapshot::default(),
            ready: Vec::new(),
            owners: Vec::new(),
            last_owners: Vec::new(),
            ahead: BTreeSet::new(),
            replaced: BTreeSet::new(),
            detached: VecDeque::new(),
            moved: BTreeMap::new(),
            keys: 0,
            bytes: BTreeMap::new(),
            ended: false,
            large: None,
            cursor: None,
            written: Vec::new(),
            changed: None,
            is_of_tree: false,
            listed: BTreeMap::new(),
            reading: None,
            retained_bytes_max: usize::MAX,
        }
    }

    /// Copies the keys at a location if the walk still needs them. Must be called before they change, with their
    /// numbered database.
    pub(super) fn before_write(
        &mut self,
        database: u32,
        db_index: u8,
        place: KeyLocation,
        keyspace: Option<&Keyspace>,
        copies: &mut CopyMeter,
    ) {
        let local = self.changed.as_ref().map(ChangedKeys::local);
        let spilled = keyspace
            .zip(local)
            .and_then(|(keyspace, local)| Some((keyspace.space(local)?, keyspace.is_sealed(local, place))));
        let is_wanted = spilled.map_or(!self.is_of_tree, |(_, is_sealed)| is_sealed);
        let is_in_range = (self.slots.first..=self.slots.last).contains(&place.slot);
        if !is_wanted || !is_in_range || self.only.is_some_and(|only| only != database) {
            return;
        }
        let db_index = self.original(database, db_index);
        let spot = Spot { database, db_index, slot: place.slot.number(), hash: place.hash };
        if self.position.is_none_or(|position| spot < position)
            || self.replaced.contains(&spot.keyspace())
            || self.listed.get(&spot.keyspace()).is_some_and(|listed| !listed.contains(&place))
            || !self.ahead.insert(spot)
        {
            return;
        }
        let equal = keyspace.into_iter().flat_map(|keyspace| keyspace.at(place));
        let mut equal = equal.inspect(|record| copies.note(record)).peekable();
        if let (Some((space, _)), Some(changed)) = (spilled, &mut self.changed) {
            for record in equal {
                changed.push(space, place, record);
            }
        } else if equal.peek().is_some() {
            let mut run = SlotRecords::in_slot(&mut self.ready, database, db_index, place.slot);
            equal.for_each(|record| run.push(record, self.large.as_mut()));
            let written = run.end();
            self.note(database, written, self.ready.len());
        }
    }

    /// Whether the copies and locations of keys that were written ahead of the position exceed the walk's limit.
    pub(super) fn is_over_limit(&self) -> bool {
        self.retained_bytes() > self.retained_bytes_max
    }

    /// Whether the walk has a limit, and is so far below it that its reader may take its time.
    pub(crate) fn has_headroom(&self) -> bool {
        self.retained_bytes_max < usize::MAX && self.retained_bytes() < self.retained_bytes_max / 16
    }

    fn retained_bytes(&self) -> usize {
        // The nodes of a B-tree are at least half full.
        self.ready.len() + self.ahead.len() * 2 * size_of::<Spot>()
    }

    /// Notes what was just written for a database, which ends at the offset `end` of the next chunk.
    fn note(&mut self, database: u32, written: Extent, end: usize) {
        self.note_owner(Some(DatabaseId(database)), end);
        self.keys += written.keys;
        *self.bytes.entry(database).or_default() += written.bytes;
    }

    fn note_owner(&mut self, owner: Option<DatabaseId>, end: usize) {
        self.owners.pop_if(|last| last.owner == owner);
        self.owners.push(OwnedBytes { owner, end });
    }

    /// The owners of the bytes of the last chunk.
    pub(crate) fn last_owners(&self) -> &[OwnedBytes] {
        &self.last_owners
    }

    /// Bytes written per database. After the last chunk, these are the databases' full sizes.
    pub(crate) fn into_bytes(self) -> BTreeMap<u32, u64> {
        self.bytes
    }

    /// Tells the walk that a numbered database is being flushed. If the walk still needs it, returns the first
    /// unwritten location, and the keyspace must then be handed [over](Self::take_over).
    pub(super) fn needs(&mut self, database: u32, db_index: u8) -> Option<Spot> {
        if self.only.is_some_and(|only| only != database) {
            return None;
        }
        let position = self.position?;
        let db_index = self.original(database, db_index);
        let id = (database, db_index);
        let is_needed = id >= position.keyspace() && self.replaced.insert(id);
        let from = if id == position.keyspace() { position } else { Spot::beginning(database, db_index) };
        is_needed.then_some(from)
    }

    /// Takes ownership of a flushed keyspace, to write it from `from` on.
    pub(super) fn take_over(&mut self, from: Spot, keyspace: Arc<Keyspace>) {
        self.detached.push_back((from, keyspace));
    }

    /// Records that the contents of two numbered databases were swapped.
    pub(crate) fn swapped(&mut self, database: u32, one: u8, other: u8) {
        let originals = [one, other].map(|db_index| self.original(database, db_index));
        for (original, now_at) in originals.into_iter().zip([other, one]) {
            self.moved.insert((database, original), now_at);
        }
    }

    /// The index that a numbered database's current contents had at the start of the walk.
    fn original(&self, database: u32, db_index: u8) -> u8 {
        let moved = self.moved.range((database, 0)..=(database, u8::MAX));
        let mut moved = moved.filter(|(_, now_at)| **now_at == db_index);
        moved.next().map_or(db_index, |((_, original), _)| *original)
    }

    /// The next chunk: the bytes written out of order, filled up to about `budget` bytes. `None` after the last.
    pub(crate) fn chunk(&mut self, databases: &BTreeMap<u32, Database>, budget: usize) -> Option<Vec<u8>> {
        let budget = budget.max(1);
        let mut chunk = std::mem::take(&mut self.ready);
        chunk.reserve(budget.min(CHUNK_RESERVED_MAX));
        if !self.answers.is_empty() && chunk.len() < budget {
            chunk.push(IDEMPOTENCY_RECORDS);
            self.answers.chunk(&mut chunk, budget);
            self.note_owner(None, chunk.len());
        }
        while chunk.len() + self.changed.as_ref().map_or(0, ChangedKeys::bytes) < budget
            && (self.piece(&mut chunk) || self.step(databases, &mut chunk, budget))
        {}
        let is_done = self.position.is_none() && self.detached.is_empty() && self.answers.is_empty();
        let has_room = if self.changed.is_some() { chunk.is_empty() } else { chunk.len() < budget };
        if is_done && !self.ended && has_room {
            chunk.push(END);
            chunk.extend_from_slice(&self.keys.to_le_bytes());
            self.ended = true;
        }
        self.last_owners = std::mem::take(&mut self.owners);
        (!chunk.is_empty()).then_some(chunk)
    }

    /// Writes the next piece of a snapshot's large record. Returns false if none is pending.
    fn piece(&mut self, chunk: &mut Vec<u8>) -> bool {
        if self.is_copy {
            return false;
        }
        let Some(large) = self.large.as_mut() else { return false };
        let Some(LargeRecord { database, db_index, slot, key, expiry, value }) = large.front() else {
            return false;
        };
        let mut piece = Vec::new();
        let database = *database;
        if self.cursor.is_none() {
            let mut run = SlotRecords::in_slot(&mut piece, database, *db_index, *slot);
            run.push_head(value.kind, key, *expiry);
            run.end();
        }
        self.cursor = value.encode(self.cursor.unwrap_or_default(), &mut piece);
        let is_last = self.cursor.is_none();
        if is_last {
            self.written.extend(large.pop_front().map(|record| record.value));
        }
        chunk.extend([PIECE, u8::from(is_last)]);
        put_bytes(chunk, &piece);
        self.note(database, Extent { keys: u64::from(is_last), bytes: piece.len() as u64 }, chunk.len());
        true
    }

    /// Writes one run of records. Returns false if there is nothing left to write.
    fn step(&mut self, databases: &BTreeMap<u32, Database>, chunk: &mut Vec<u8>, budget: usize) -> bool {
        if let Some((mut at, keyspace)) = self.detached.pop_front() {
            if let Some(written) = self.run(chunk, &keyspace, &mut at, budget) {
                self.note(at.database, written, chunk.len());
                self.detached.push_front((at, keyspace));
            }
            return true;
        }
        let Some(mut position) = self.position else { return false };
        let id = position.keyspace();
        let now_at = self.moved.get(&id).copied().unwrap_or(id.1);
        let keyspace = databases.get(&id.0).and_then(|database| database.keyspace(now_at));
        let keyspace = if !self.replaced.contains(&id) { keyspace } else { None };
        let run = keyspace.and_then(|keyspace| self.run(chunk, keyspace, &mut position, budget));
        self.position = match run {
            Some(written) => {
                self.note(id.0, written, chunk.len());
                Some(position)
            }
            None => next_keyspace(databases, id.0, id.1)
                .filter(|next| self.only.is_none_or(|only| only == next.database)),
        };
        let reached = self.position;
        while self.ahead.first().is_some_and(|spot| reached.is_none_or(|reached| *spot < reached)) {
            self.ahead.pop_first();
        }
        true
    }

    /// Writes the next keys of a numbered database, and advances `at` past them. Returns `None` at its end.
    fn run(
        &mut self,
        chunk: &mut Vec<u8>,
        keyspace: &Keyspace,
        at: &mut Spot,
        budget: usize,
    ) -> Option<Extent> {
        if let Some(changed) = &mut self.changed
            && let Some(space) = keyspace.space(changed.local())
        {
            walk_sealed(changed, space, keyspace, at, &self.ahead, budget)
        } else if self.is_of_tree {
            None
        } else if let Some(listed) = self.listed.get(&at.keyspace()) {
            walk_listed(chunk, keyspace, listed, at, &self.ahead, &mut self.large, budget)
        } else {
            walk_run(chunk, keyspace, self.slots, at, &self.ahead, &mut self.large, budget)
        }
    }
}

/// The beginning of the numbered database after this one.
fn next_keyspace(databases: &BTreeMap<u32, Database>, database: u32, db_index: u8) -> Option<Spot> {
    if db_index + 1 < DB_COUNT {
        return Some(Spot::beginning(database, db_index + 1));
    }
    let (next, _) = databases.range(database.checked_add(1)?..).next()?;
    Some(Spot::beginning(*next, 0))
}

/// Writes the next run of a numbered database, within one slot, and advances `at` past it. Returns `None` at the end
/// of the numbered database. The run ends when the chunk has `budget` bytes, but never between equal hashes.
fn walk_run(
    chunk: &mut Vec<u8>,
    keyspace: &Keyspace,
    slots: SlotRange,
    at: &mut Spot,
    ahead: &BTreeSet<Spot>,
    large: &mut Option<VecDeque<LargeRecord>>,
    budget: usize,
) -> Option<Extent> {
    let next = keyspace.slots_from(Slot::new(at.slot)?.max(slots.first)).next();
    let Some(keys) = next.filter(|keys| keys.slot <= slots.last) else {
        *at = Spot { slot: SLOT_COUNT, hash: 0, ..*at };
        return None;
    };
    let slot = keys.slot;
    if slot.number() != at.slot {
        *at = Spot { slot: slot.number(), hash: 0, ..*at };
    }
    let end = Spot { slot: slot.number() + 1, hash: 0, ..*at };
    let mut written = ahead.range(*at..end).map(|spot| spot.hash).peekable();
    let mut run = SlotRecords::in_slot(chunk, at.database, at.db_index, slot);
    let mut last = None;
    let mut next = end;
    for record in keys.iter_from(at.hash) {
        let hash = record.hash();
        if run.buffer_bytes() >= budget && last.is_some_and(|last| last != hash) {
            next = Spot { hash, ..*at };
            break;
        }
        last = Some(hash);
        while written.next_if(|written| *written < hash).is_some() {}
        if written.peek() != Some(&hash) {
            run.push(&record, large.as_mut());
        }
    }
    *at = next;
    Some(run.end())
}

/// Like [`walk_run`], for the `listed` locations alone.
fn walk_listed(
    chunk: &mut Vec<u8>,
    keyspace: &Keyspace,
    listed: &BTreeSet<KeyLocation>,
    at: &mut Spot,
    ahead: &BTreeSet<Spot>,
    large: &mut Option<VecDeque<LargeRecord>>,
    budget: usize,
) -> Option<Extent> {
    let mut places = listed.range(at.place()?..).peekable();
    let slot = places.peek()?.slot;
    let keyspace_at = *at;
    let spot = |place: &KeyLocation| Spot { slot: place.slot.number(), hash: place.hash, ..keyspace_at };
    let mut run = SlotRecords::in_slot(chunk, at.database, at.db_index, slot);
    while let Some(place) = places.next_if(|place| place.slot == slot) {
        if !ahead.contains(&spot(place)) {
            keyspace.visit(*place, |record| run.push(record, large.as_mut()));
        }
        if run.buffer_bytes() >= budget {
            break;
        }
    }
    *at = places.next().map_or(Spot { slot: SLOT_COUNT, hash: 0, ..*at }, spot);
    Some(run.end())
}

/// Like [`walk_run`], for the sealed locations of a spilled numbered database. It adds nothing to the file.
fn walk_sealed(
    changed: &mut ChangedKeys,
    space: u64,
    keyspace: &Keyspace,
    at: &mut Spot,
    ahead: &BTreeSet<Spot>,
    budget: usize,
) -> Option<Extent> {
    let mut last = None;
    let mut next = Spot { slot: SLOT_COUNT, hash: 0, ..*at };
    for (place, record) in keyspace.sealed_from(changed.local(), at.place()?) {
        let spot = Spot { slot: place.slot.number(), hash: place.hash, ..*at };
        if changed.bytes() >= budget && last.is_some_and(|last| last != place) {
            next = spot;
            break;
        }
        last = Some(place);
        if !ahead.contains(&spot) {
            changed.push(space, place, record);
        }
    }
    *at = next;
    Some(Extent { keys: 0, bytes: 0 })
}
