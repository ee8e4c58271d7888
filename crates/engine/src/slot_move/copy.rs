//! Copies moving slots on one replica of the source shard: an export of their keys, interleaved with their change records.
//!
//! A cursor walks the keys. The change of a key ahead of it is dropped, because the walk will find its outcome. The short form
//! for a key behind it is forwarded, and after any other change that key is sent again. A large collection is frozen and sent
//! in pieces, and its short forms wait for the last one. One that is replaced faster than it can be sent waits for the cutover.
//!
//! A copy is not replicated state. Its chunks are numbered, and the target imports each only after its predecessor, so it
//! notices when a copy is lost with its replica.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use meridian_command::EngineCommand;
use meridian_topology::{Feature, Slot, SlotRange, have_slot};

use super::{HostingState, items, source::places_from};
use crate::{
    changes::{ChangeBatch, DataChange, KeyChange},
    idempotency::{IdempotencyKey, IdempotencyRecord},
    keyspace::{DB_COUNT, Database, KeyLocation, Store, StoreContext},
    local::Local,
    rdb::LargeKeyPieces,
    real_time::ShardTime,
    snapshot::put_varint,
    spill::ReadAhead,
    value::stream::Stream,
};

/// The most bytes of changes that wait for the target.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Waiting items are kept in buffers of about this many bytes, each of which goes into one chunk.
const BUFFER_BYTES: usize = 64 << 10;
/// A copy begins after the cutover only for this many bytes of memory, because no shard serves the slots meanwhile.
const CLOSED_BYTES_MAX: u64 = 8 << 20;
/// After this many large keys were replaced while they were being sent, the next ones wait for the cutover.
const REPLACEMENTS_MAX: u32 = 3;
/// The most memory of such keys, which take about a second per 25 MB.
const DEFERRED_BYTES_MAX: usize = 128 << 20;

/// Why a replica has no chunk to continue an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SlotCopyError {
    /// The shard has not lent the slots.
    #[error("the shard knows of no such move, or it is over")]
    NotLent,
    /// The target has chunks of another copy, and must free them to get a new one.
    #[error("the copy was lost with its replica")]
    Lost,
    /// The same after the cutover.
    #[error("the source shard has changed its leader during the cutover")]
    LostWhileClosed,
    /// Too many changes have waited for the target, or the records of one entry were too large.
    #[error("its keys change faster than they can be copied")]
    Overrun,
}

/// Encoded items, oldest first.
#[derive(Debug, Default)]
struct ItemQueue(VecDeque<Vec<u8>>);

impl ItemQueue {
    /// The buffer for the next item.
    fn end(&mut self) -> &mut Vec<u8> {
        if self.0.back().is_none_or(|last| last.len() >= BUFFER_BYTES) {
            self.0.push_back(Vec::new());
        }
        self.0.back_mut().expect("there is a buffer")
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }
}

/// A key whose pieces are not all sent.
#[derive(Debug)]
struct LargeKey {
    db_index: u8,
    place: KeyLocation,
    key: Box<[u8]>,
    expiry: Option<u64>,
    pieces: LargeKeyPieces,
    is_begun: bool,
    /// Its short forms since it was frozen.
    changes: ItemQueue,
}

/// A chunk that the target may ask for again.
#[derive(Debug)]
struct SentChunk {
    /// The number of its predecessor, and its own.
    after: u64,
    sequence: u64,
    bytes: Bytes,
}

/// The copy of the moving slots of one database.
#[derive(Debug, Default)]
pub(crate) struct SlotCopy {
    version: u64,
    runs: Vec<SlotRange>,
    /// The numbered databases that the walk has not finished, each with the slot and hash at which it goes on.
    cursors: BTreeMap<u8, (u16, u32)>,
    /// The idempotency records after this key are not sent yet; `None` once all are.
    answers: Option<Bytes>,
    /// The idempotency keys that the current entry has stored.
    pub(crate) answered: Vec<Bytes>,
    /// The attempts that it has noted.
    pub(crate) attempted: Vec<(IdempotencyKey, IdempotencyRecord)>,
    ready: ItemQueue,
    large: VecDeque<LargeKey>,
    /// How many large keys were replaced before their last piece.
    replacements: u32,
    /// The locations that are sent after the cutover, by [`name_of`].
    deferred: BTreeMap<(u8, u16, u32), KeyLocation>,
    /// The keys that may be streams whose statistics the target lacks.
    streams: BTreeSet<(u8, Box<[u8]>)>,
    sent: VecDeque<SentChunk>,
    /// The number of the first chunk, and that of the last so far; 0 before the first.
    first: u64,
    last: u64,
    is_closed: bool,
    has_ended: bool,
    is_overrun: bool,
}

impl SlotCopy {
    fn begin(
        database: &Database,
        shared: &mut StoreContext,
        (version, runs): (u64, &[SlotRange]),
        first: u64,
    ) -> SlotCopy {
        let is_closed = matches!(database.ownership.standing, HostingState::Closed(_));
        let answers = Some(Bytes::new());
        let mut copy =
            SlotCopy { version, runs: runs.to_vec(), answers, first, is_closed, ..SlotCopy::default() };
        (0..DB_COUNT).for_each(|db_index| copy.restart(shared, db_index));
        // The catalog comes first, so that the target indexes the keys as they arrive.
        if let Some(indexed) = shared.catalogs.of(database.id()) {
            items::put_catalog(copy.ready.end(), &indexed.encoded);
        }
        copy
    }

    /// Sends a numbered database from its beginning.
    fn restart(&mut self, shared: &mut StoreContext, db_index: u8) {
        self.drop_large(shared, |large| large.db_index == db_index);
        self.deferred.retain(|(other, ..), _| *other != db_index);
        items::put_space(self.ready.end(), db_index);
        self.cursors.insert(db_index, (0, 0));
        self.has_ended = false;
    }

    fn drop_large(&mut self, shared: &mut StoreContext, is_obsolete: impl Fn(&LargeKey) -> bool) {
        while let Some(large) = self.large.iter().position(&is_obsolete).and_then(|at| self.large.remove(at))
        {
            shared.lazy_free.add_frozen(large.pieces.into_value());
        }
    }

    /// Whether the target gets the keys at a location before any later item.
    fn has_passed(&self, db_index: u8, place: KeyLocation) -> bool {
        have_slot(&self.runs, place.slot)
            && !self.deferred.contains_key(&name_of(db_index, place))
            && self.cursors.get(&db_index).is_none_or(|cursor| (place.slot.number(), place.hash) < *cursor)
    }

    /// Queues the changes of the entry that has just been applied.
    fn follow(&mut self, database: &Database, shared: &mut StoreContext, batch: Option<&ChangeBatch>) {
        let mut resent: BTreeMap<(u8, u16, u32), KeyLocation> = BTreeMap::new();
        for record in batch.into_iter().flat_map(ChangeBatch::records) {
            match record.change {
                DataChange::Key { db_index, key, change } => {
                    let place = shared.placing.of(key);
                    match change {
                        KeyChange::Command { command: EngineCommand::Rename, args, .. } => {
                            let places = args.map(|to| shared.placing.of(to)).chain([place]);
                            resent.extend(places.map(|place| (name_of(db_index, place), place)));
                        }
                        _ if !self.has_passed(db_index, place) => {}
                        KeyChange::Command { command, args, creates: false }
                            if !resent.contains_key(&name_of(db_index, place)) =>
                        {
                            if command.spec().group == meridian_command::Group::Stream {
                                self.streams.insert((db_index, key.into()));
                            }
                            let large = self
                                .large
                                .iter_mut()
                                .find(|large| large.db_index == db_index && *large.key == *key);
                            let queue = large.map_or(&mut self.ready, |large| &mut large.changes);
                            let time = ShardTime { now_ms: record.time_ms, real_time: shared.real_time };
                            items::put_command(queue.end(), time, (db_index, key), command, args);
                        }
                        _ => _ = resent.insert(name_of(db_index, place), place),
                    }
                }
                DataChange::Flush { db_index, .. } => {
                    let flushed = db_index.map_or(0..DB_COUNT, |db_index| db_index..db_index + 1);
                    flushed.for_each(|db_index| self.restart(shared, db_index));
                }
                DataChange::Swap { db_indexes, .. } => {
                    for db_index in db_indexes.into_iter() {
                        self.restart(shared, db_index);
                    }
                }
                DataChange::Gap => self.is_overrun = true,
                DataChange::Functions(_)
                | DataChange::Catalog(_)
                | DataChange::Closed { .. }
                | DataChange::Opened { .. }
                | DataChange::Part { .. } => {}
            }
        }
        for ((db_index, ..), place) in resent {
            if self.has_passed(db_index, place) {
                self.resend(database, shared, db_index, place);
            }
        }
        for key in std::mem::take(&mut self.answered) {
            if let Some((name, answer)) = shared.answers.of(database.id(), &key) {
                items::put_answer(self.ready.end(), name, answer);
            }
        }
        for (name, page) in self.attempted.drain(..) {
            items::put_answer(self.ready.end(), &name, &page);
        }
        let waiting =
            self.ready.bytes() + self.large.iter().map(|large| large.changes.bytes()).sum::<usize>();
        // One value may be larger than the limit.
        let largest = self.ready.0.iter().map(Vec::len).max().unwrap_or(0);
        if self.is_overrun || waiting - largest > WAITING_BYTES_MAX {
            self.drop_large(shared, |_| true);
            *self = SlotCopy { version: self.version, is_overrun: true, ..SlotCopy::default() };
        }
    }

    /// Sends the keys at a location again, now or after the cutover.
    fn resend(&mut self, database: &Database, shared: &mut StoreContext, db_index: u8, place: KeyLocation) {
        let pending = self.large.len();
        self.drop_large(shared, |large| (large.db_index, large.place) == (db_index, place));
        self.replacements += u32::from(self.large.len() < pending);
        let mut records = database.stored_at(db_index, place);
        if self.replacements >= REPLACEMENTS_MAX && records.any(|record| LargeKeyPieces::of(record).is_some())
        {
            self.deferred.insert(name_of(db_index, place), place);
        } else {
            put_place(self.ready.end(), &mut self.large, database, db_index, place);
        }
    }

    /// The memory of the keys that wait for the cutover.
    fn deferred_bytes(&self, database: &Database, local: Local) -> usize {
        let records =
            self.deferred.iter().flat_map(|((db_index, ..), place)| database.stored_at(*db_index, *place));
        records.map(|record| record.heap_size().bytes(local)).sum()
    }

    /// The bytes that are left to send, once those are only changes.
    fn backlog(&self) -> Option<usize> {
        (self.cursors.is_empty() && self.answers.is_none() && self.large.is_empty())
            .then(|| self.ready.bytes())
    }

    /// Appends the next items, up to about `budget` bytes in `out`. Returns false if none are left.
    fn step(
        &mut self,
        database: &Database,
        shared: &mut StoreContext,
        out: &mut Vec<u8>,
        budget: usize,
    ) -> bool {
        if let Some(buffer) = self.ready.0.pop_front() {
            out.extend(buffer);
        } else if let Some(large) = self.large.front_mut() {
            if let Some(payload) = large.pieces.next() {
                let is_first = !std::mem::replace(&mut large.is_begun, true);
                items::put_piece(out, (large.db_index, &large.key), large.expiry, is_first, &payload);
            } else if let Some(LargeKey { db_index, key, pieces, changes, .. }) = self.large.pop_front() {
                shared.lazy_free.add_frozen(pieces.into_value());
                self.ready = changes;
                self.streams.insert((db_index, key));
            }
        } else if let Some((db_index, cursor)) = self.cursors.pop_first() {
            let places = database
                .keyspace(db_index)
                .into_iter()
                .flat_map(|keyspace| places_from(keyspace, &self.runs, cursor));
            for place in places {
                if out.len() >= budget || !self.large.is_empty() {
                    self.cursors.insert(db_index, (place.slot.number(), place.hash));
                    break;
                }
                put_place(out, &mut self.large, database, db_index, place);
            }
        } else if self.is_closed
            && let Some(((db_index, ..), place)) = self.deferred.pop_first()
        {
            put_place(out, &mut self.large, database, db_index, place);
        } else if let Some(after) = self.answers.take() {
            for (name, answer) in shared.answers.behind(database.id(), &after) {
                items::put_answer(out, name, answer);
                if out.len() >= budget {
                    self.answers = Some(name.shared_key());
                    break;
                }
            }
        } else if let Some((db_index, key)) = self.streams.pop_first() {
            let place = shared.placing.of(&key);
            let record =
                if self.has_passed(db_index, place) { database.stored(db_index, place, &key) } else { None };
            if let Some(stream) = record.and_then(|record| record.collection::<Box<Stream>>()) {
                items::put_statistics(out, (db_index, &key), stream);
            }
        } else if self.is_closed && !std::mem::replace(&mut self.has_ended, true) {
            out.push(items::END);
        } else {
            return false;
        }
        true
    }

    fn has_chunk_after(&self, after: u64) -> bool {
        after == self.last || self.sent.iter().any(|chunk| chunk.after == after)
    }

    /// The chunk that follows the one with the number `after`, with its own number; `None` if nothing is left to send.
    fn chunk(
        &mut self,
        database: &Database,
        shared: &mut StoreContext,
        now_ms: u64,
        after: u64,
        budget: usize,
    ) -> Result<Option<(u64, Bytes)>, SlotCopyError> {
        if let Some(sent) = self.sent.iter().find(|chunk| chunk.after == after) {
            return Ok(Some((sent.sequence, sent.bytes.clone())));
        } else if after != self.last {
            return Err(SlotCopyError::Lost);
        }
        let sequence = self.first.max(after + 1);
        let mut out = Vec::new();
        put_varint(&mut out, after);
        put_varint(&mut out, sequence);
        if shared.format.has(Feature::RealTimes) {
            items::put_clock(&mut out, ShardTime { now_ms, real_time: shared.real_time });
        }
        let head = out.len();
        let budget = head + budget.max(1);
        // The elements of a piece take the target far longer than their bytes suggest, so a chunk has one.
        let mut has_piece = false;
        while out.len() < budget && !has_piece {
            let before = out.len();
            let is_piece = self.ready.0.is_empty() && !self.large.is_empty();
            if !self.step(database, shared, &mut out, budget) {
                break;
            }
            has_piece = is_piece && out.len() > before;
        }
        if out.len() == head {
            return Ok(None);
        }
        let bytes = Bytes::from(out);
        self.sent.push_back(SentChunk { after, sequence, bytes: bytes.clone() });
        self.last = sequence;
        Ok(Some((sequence, bytes)))
    }
}

/// Orders the locations of all numbered databases.
fn name_of(db_index: u8, place: KeyLocation) -> (u8, u16, u32) {
    (db_index, place.slot.number(), place.hash)
}

/// Appends the keys at a location, and leaves the large ones to `large`.
fn put_place(
    out: &mut Vec<u8>,
    large: &mut VecDeque<LargeKey>,
    database: &Database,
    db_index: u8,
    place: KeyLocation,
) {
    let small = database.stored_at(db_index, place).filter(|record| {
        let Some(pieces) = LargeKeyPieces::of(record) else { return true };
        large.push_back(LargeKey {
            db_index,
            place,
            key: record.key().into(),
            expiry: record.expiry(),
            pieces,
            is_begun: false,
            changes: ItemQueue::default(),
        });
        false
    });
    items::put_place(out, db_index, place, small);
}

/// The version and the slots of the move that takes slots from this shard.
fn lent(database: &Database) -> Option<(u64, &[SlotRange])> {
    let is_lent = matches!(database.ownership.standing, HostingState::Moving(_) | HostingState::Closed(_));
    if is_lent { database.ownership.in_transit() } else { None }
}

impl Store {
    /// Passes the changes of an entry to the copies, and ends those whose moves are over. Removes the batches that only a
    /// copy has wanted.
    #[cold]
    pub(crate) fn follow_copies(&mut self, batches: &mut Vec<ChangeBatch>) {
        let local = Local::of(self);
        let shared = &mut self.shared;
        for (id, mut copy) in std::mem::take(&mut shared.copies) {
            let is_current =
                |database: &&Database| lent(database).is_some_and(|(version, _)| version == copy.version);
            let Some(database) = self.databases.get(&id).filter(is_current) else {
                copy.drop_large(shared, |_| true);
                shared.changes.want_for_copy(id, false);
                continue;
            };
            if !copy.is_closed && !copy.is_overrun {
                copy.follow(database, shared, batches.iter().find(|batch| batch.database().0 == id));
                copy.is_overrun |= copy.deferred_bytes(database, local) > DEFERRED_BYTES_MAX;
                copy.is_closed = matches!(database.ownership.standing, HostingState::Closed(_));
            }
            copy.answered.clear();
            shared.changes.want_for_copy(id, !copy.is_closed && !copy.is_overrun);
            shared.copies.insert(id, copy);
        }
        batches.retain(|batch| shared.changes.has_reader(batch.database().0));
    }

    /// Runs `act` on the copy for the move with this version.
    fn with_copy<R>(
        &mut self,
        id: u32,
        version: u64,
        act: impl FnOnce(&mut SlotCopy, &Database, &mut StoreContext) -> Result<R, SlotCopyError>,
    ) -> Result<R, SlotCopyError> {
        let database = self
            .databases
            .get(&id)
            .filter(|database| lent(database).is_some_and(|(lent, _)| lent == version));
        let database = database.ok_or(SlotCopyError::NotLent)?;
        let mut copy = self.shared.copies.remove(&id).ok_or(SlotCopyError::Lost)?;
        let outcome = if copy.is_overrun {
            Err(SlotCopyError::Overrun)
        } else {
            act(&mut copy, database, &mut self.shared)
        };
        self.shared.copies.insert(id, copy);
        outcome
    }

    /// See [`crate::Engine::resume_slot_copy`].
    pub(crate) fn resume_copy(
        &mut self,
        (id, version): (u32, u64),
        imported: super::CopyPosition,
        received: u64,
        number: u64,
    ) -> Result<(), SlotCopyError> {
        let resumed = self.with_copy(id, version, |copy, _, shared| {
            if !copy.has_chunk_after(received) {
                return Err(SlotCopyError::Lost);
            }
            if imported.sequence <= copy.last {
                copy.sent.retain(|chunk| chunk.sequence > imported.sequence);
            }
            let missing = (0..DB_COUNT).filter(|db_index| imported.missing >> db_index & 1 == 1);
            missing.for_each(|db_index| copy.restart(shared, db_index));
            Ok(())
        });
        let Some((database, lent)) =
            self.databases.get(&id).and_then(|database| Some((database, lent(database)?)))
        else {
            return resumed;
        };
        if resumed != Err(SlotCopyError::Lost) {
            return resumed;
        }
        let is_closed = matches!(database.ownership.standing, HostingState::Closed(_));
        if is_closed
            && self.moving_bytes().any(|moving| moving.database.0 == id && moving.bytes > CLOSED_BYTES_MAX)
        {
            return Err(SlotCopyError::LostWhileClosed);
        } else if received != 0 {
            return resumed;
        }
        // The numbers of two copies do not meet, and none is that of a position without a copy.
        let copy = SlotCopy::begin(database, &mut self.shared, lent, number >> 2 | 2);
        self.shared.changes.want_for_copy(id, !is_closed);
        if let Some(mut replaced) = self.shared.copies.insert(id, copy) {
            replaced.drop_large(&mut self.shared, |_| true);
        }
        Ok(())
    }

    /// See [`crate::Engine::next_slot_chunk`].
    pub(crate) fn next_copy_chunk(
        &mut self,
        (id, version): (u32, u64),
        now_ms: u64,
        after: u64,
        budget: usize,
    ) -> Result<Option<(u64, Bytes)>, SlotCopyError> {
        self.with_copy(id, version, |copy, database, shared| {
            copy.chunk(database, shared, now_ms, after, budget)
        })
    }

    /// See [`crate::Engine::plan_fetch_for_slot_copy`].
    pub(crate) fn ahead_of_copy(&self, id: u32, budget: usize) -> Option<ReadAhead> {
        // The pieces of a large key come before the cursor goes on.
        let copy = self.shared.copies.get(&id).filter(|copy| copy.large.is_empty())?;
        let database = self.databases.get(&id)?;
        let mut cursors = copy.cursors.iter();
        let (keyspace, (slot, hash)) =
            cursors.find_map(|(db_index, cursor)| Some((database.keyspace(*db_index)?, *cursor)))?;
        let from = KeyLocation { slot: Slot::new(slot)?, hash };
        Some(ReadAhead::of_values(Local::of(self), keyspace, &copy.runs, from, budget))
    }

    /// See [`crate::Engine::slot_copy_backlog`].
    pub(crate) fn copy_backlog(&self, id: u32, after: u64) -> Option<usize> {
        self.shared.copies.get(&id).filter(|copy| copy.last == after && !copy.is_overrun)?.backlog()
    }
}
