//! Encodes the state that the source shard hands over at the cutover, and reads moving slots by the [`ChangeLog`] of formats
//! up to 6.

use bytes::Bytes;
use meridian_topology::{Fence, Slot, SlotRange, have_slot};

use super::{Change, ChangeLog, HostingState, ImportPosition, items};
use crate::{
    fence::{self, RestoreProgress, encode_fence},
    idempotency::IdempotencyRecords,
    keyspace::{Database, KeyLocation, Keyspace, Record, Store, Table},
    local::{Footprint, Local},
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};

/// The next chunk of the moving slots for the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMoveChunk {
    /// The payload for [`super::SlotMoveOrder::Take`].
    pub chunk: Vec<u8>,
    /// Whether this chunk includes all changes so far.
    pub is_last: bool,
}

/// The shard is not the source of a move of the database with that version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the shard knows of no such move, or it is over")]
pub struct NoSuchSlotMove;

/// The final state that the source hands over at the cutover.
#[derive(Debug)]
pub(crate) struct SlotMoveTail<'a> {
    /// The source's log time at the cutover. Keys that had expired by then stay expired.
    pub(crate) time_ms: u64,
    /// The source's latest WATCH moment. No watch that began on the source is valid on the target.
    pub(crate) moment: u64,
    /// Settings of the database.
    pub(crate) settings: &'a [u8],
    /// The database's scripts and functions.
    pub(crate) scripts: &'a [u8],
    /// The last changes of a [`ChangeLog`], in the encoding that [`items::items`] reads.
    pub(crate) items: &'a [u8],
    /// The source's fence. Omitted from the encoding if the database has never had one, as before format 5.
    pub(crate) fence: Fence,
    /// The encoded catalog of search indexes. Omitted if it is empty, as before format 6.
    pub(crate) catalog: &'a [u8],
    /// The database's own limit of work. Omitted if it is 0, as before format 7.
    pub(crate) max_work: u64,
    /// Omitted unless the fence has a run.
    pub(crate) restore_progress: RestoreProgress,
}

impl<'a> SlotMoveTail<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Result<SlotMoveTail<'a>, CorruptSnapshot> {
        let mut input = Input::new(bytes);
        let rest = SlotMoveTail {
            time_ms: input.u64()?,
            moment: input.varint()?,
            settings: input.bytes()?,
            scripts: input.bytes()?,
            items: input.bytes()?,
            fence: if input.is_empty() { Fence::default() } else { fence::decode(&mut input)? },
            catalog: if input.is_empty() { &[] } else { input.bytes()? },
            max_work: if input.is_empty() { 0 } else { input.varint()? },
            restore_progress: match input.is_empty() {
                true => RestoreProgress::default(),
                false => RestoreProgress::decode(&mut input)?,
            },
        };
        if input.is_empty() { Ok(rest) } else { Err(CorruptSnapshot::Malformed) }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.items.len() + self.scripts.len() + 64);
        out.extend_from_slice(&self.time_ms.to_le_bytes());
        put_varint(&mut out, self.moment);
        put_bytes(&mut out, self.settings);
        put_bytes(&mut out, self.scripts);
        put_bytes(&mut out, self.items);
        let needs_work = self.max_work > 0 || self.fence.run != 0;
        let needs_catalog = !self.catalog.is_empty() || needs_work;
        if self.fence.token > 0 || needs_catalog {
            out.extend(encode_fence(self.fence));
        }
        if needs_catalog {
            put_bytes(&mut out, self.catalog);
        }
        if needs_work {
            put_varint(&mut out, self.max_work);
        }
        if self.fence.run != 0 {
            self.restore_progress.encode(&mut out);
        }
        out
    }
}

/// Encodes the changes from number `have` on, which the target shard lacks.
pub(crate) fn encode_changes(
    database: &Database,
    answers: &IdempotencyRecords,
    change_log: &ChangeLog,
    have: u64,
) -> Vec<u8> {
    let mut changed = Vec::new();
    for (_, change) in change_log.since(have) {
        match change {
            Change::Space { db_index } => {
                items::put_space(&mut changed, *db_index);
                if let Some(keyspace) = database.keyspace(*db_index) {
                    put_from(&mut changed, *db_index, keyspace, &change_log.runs, 0, 0, usize::MAX);
                }
            }
            change => put_change(&mut changed, database, answers, change),
        }
    }
    changed
}

/// The encoded size in bytes of the changes from number `have` on; counting stops once it exceeds `enough`. Equal on
/// all replicas.
pub(crate) fn bytes_left(
    database: &Database,
    answers: &IdempotencyRecords,
    change_log: &ChangeLog,
    have: u64,
    enough: usize,
) -> usize {
    let mut left = 0;
    let mut encoded = Vec::new();
    for (_, change) in change_log.since(have) {
        encoded.clear();
        match change {
            Change::Place { db_index, slot, hash } => {
                // A large value is not encoded just to measure it.
                let amounts =
                    at(database, *db_index, *slot, *hash).map(|(_, record)| record.value().amount());
                match amounts.map(|amount| amount.bytes.max(amount.elements)).sum::<usize>() {
                    least if least > enough => left += least,
                    _ => put_change(&mut encoded, database, answers, change),
                }
            }
            Change::Space { db_index } => {
                if let Some(keyspace) = database.keyspace(*db_index) {
                    put_from(&mut encoded, *db_index, keyspace, &change_log.runs, 0, 0, enough + 1);
                }
            }
            Change::Answer { .. } => put_change(&mut encoded, database, answers, change),
        }
        left += encoded.len();
        if left > enough {
            break;
        }
    }
    left
}

/// The size of the remaining changes as entries before format 5 measure it: by their memory, which may differ between
/// replicas.
#[expect(clippy::disallowed_methods, reason = "entries of released formats keep their meaning")]
pub(crate) fn memory_left(database: &Database, change_log: &ChangeLog, have: u64) -> usize {
    let size = |record: &Record| Footprint::of(record.key().len()) + record.heap_size();
    let sizes = change_log.since(have).map(|(_, change)| match change {
        Change::Place { db_index, slot, hash } => {
            at(database, *db_index, *slot, *hash).map(|(_, record)| size(record)).sum::<Footprint>()
                + Footprint::of(16)
        }
        Change::Space { db_index } => {
            database.keyspace(*db_index).map(Keyspace::record_bytes).unwrap_or_default()
        }
        // A fixed estimate, because the size of a stored reply is bounded.
        Change::Answer { .. } => Footprint::of(1024),
    });
    sizes.sum::<Footprint>().bytes(Local::unobservable())
}

/// The records at a location.
fn at(
    database: &Database,
    db_index: u8,
    slot: u16,
    hash: u32,
) -> impl Iterator<Item = (KeyLocation, &Record)> {
    let slot = Slot::new(slot);
    let table = slot.and_then(|slot| database.keyspace(db_index)?.table(slot));
    let place = KeyLocation { slot: slot.unwrap_or_default(), hash };
    table.into_iter().flat_map(move |table| table.iter_equal(hash)).map(move |record| (place, record))
}

/// Appends the current contents of a changed location or idempotency record.
fn put_change(out: &mut Vec<u8>, database: &Database, answers: &IdempotencyRecords, change: &Change) {
    match change {
        Change::Place { db_index, slot, hash } => {
            let place = KeyLocation { slot: Slot::new(*slot).unwrap_or_default(), hash: *hash };
            let records = at(database, *db_index, *slot, *hash).map(|(_, record)| record);
            items::put_place(out, *db_index, place, records);
        }
        // A record that has been removed since is no longer needed on the target either.
        Change::Answer { key } => {
            if let Some((name, answer)) = answers.of(database.id(), key) {
                items::put_answer(out, name, answer);
            }
        }
        Change::Space { db_index } => items::put_space(out, *db_index),
    }
}

/// Appends locations from a slot and hash on, until `out` has about `budget` bytes. Returns where to resume; `None` at
/// the end.
fn put_from(
    out: &mut Vec<u8>,
    db_index: u8,
    keyspace: &Keyspace,
    runs: &[SlotRange],
    from: u16,
    hash: u32,
    budget: usize,
) -> Option<(u16, u32)> {
    for (place, table) in places_from(keyspace, runs, (from, hash)) {
        if out.len() >= budget {
            return Some((place.slot.number(), place.hash));
        }
        items::put_place(out, db_index, place, table.iter_equal(place.hash));
    }
    None
}

/// The locations with keys in these slots, from a slot and hash on, each with its table.
pub(super) fn places_from<'k>(
    keyspace: &'k Keyspace,
    runs: &[SlotRange],
    (from, hash): (u16, u32),
) -> impl Iterator<Item = (KeyLocation, &'k Table)> {
    let tables = Slot::new(from).into_iter().flat_map(|first| keyspace.tables_from(first));
    tables.filter(|(slot, _)| have_slot(runs, *slot)).flat_map(move |(slot, table)| {
        let mut last = None;
        let hashes = table.iter_from(if slot.number() == from { hash } else { 0 }).map(|(hash, _)| hash);
        hashes
            .filter(move |hash| last.replace(*hash) != Some(*hash))
            .map(move |hash| (KeyLocation { slot, hash }, table))
    })
}

impl Store {
    /// Reads the next chunk of the moving slots, for [`crate::Engine::slot_move_chunk`].
    pub(crate) fn slot_move_chunk(
        &self,
        id: u32,
        version: u64,
        position: &[u8],
        budget: usize,
    ) -> Result<SlotMoveChunk, NoSuchSlotMove> {
        let database = self.databases.get(&id).ok_or(NoSuchSlotMove)?;
        let (HostingState::Moving(change_log) | HostingState::Closed(change_log)) = &database.home.standing
        else {
            return Err(NoSuchSlotMove);
        };
        if change_log.to.version != version || !change_log.is_kept() {
            return Err(NoSuchSlotMove);
        }
        let mut next = ImportPosition::decode(position).map_err(|_| NoSuchSlotMove)?;
        let is_first = next == ImportPosition::beginning();
        let mut found = Vec::new();
        let mut is_last = false;
        while found.len() < budget && !is_last {
            if let Some((db_index, from)) = next.spaces.pop_first() {
                if from == (0, 0) {
                    // The target may hold keys from an earlier pass, so reset the numbered database first.
                    items::put_space(&mut found, db_index);
                }
                let keyspace = database.keyspace(db_index);
                let behind = keyspace.and_then(|keyspace| {
                    put_from(&mut found, db_index, keyspace, &change_log.runs, from.0, from.1, budget)
                });
                next.spaces.extend(behind.map(|behind| (db_index, behind)));
            } else if let Some(after) = next.answers.take() {
                for (name, answer) in self.shared.answers.behind(id, &after) {
                    items::put_answer(&mut found, name, answer);
                    if found.len() >= budget {
                        next.answers = Some(Bytes::copy_from_slice(name.key()));
                        break;
                    }
                }
            } else if let Some((number, change)) = change_log.since(next.changes).next() {
                if let Change::Space { db_index } = change {
                    next.spaces.insert(*db_index, (0, 0));
                } else {
                    put_change(&mut found, database, &self.shared.answers, change);
                }
                next.changes = number + 1;
            } else {
                is_last = true;
            }
        }
        let mut chunk = Vec::with_capacity(found.len() + 256);
        put_bytes(&mut chunk, position);
        put_bytes(&mut chunk, &next.encode());
        put_bytes(&mut chunk, &found);
        if let Some(indexed) = self.shared.catalogs.of(id).filter(|_| is_first) {
            put_bytes(&mut chunk, &indexed.encoded);
        }
        Ok(SlotMoveChunk { chunk, is_last })
    }
}
