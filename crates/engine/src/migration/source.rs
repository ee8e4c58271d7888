//! Reads what another shard is to have: in chunks while this one serves it, and the rest when it closes it.

use bytes::Bytes;
use meridian_topology::{Slot, SlotRange, have_slot};

use super::{Change, ChangeLog, HostingState, ImportPosition, items};
use crate::{
    idempotency::IdempotencyRecords,
    keyspace::{Database, KeyLocation, Keyspace, Record, Store},
    local::{Footprint, Local},
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};

/// The next chunk of slots that another shard copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationChunk {
    /// For [`super::MigrationOrder::Take`].
    pub chunk: Vec<u8>,
    /// Nothing else has changed by now.
    pub is_last: bool,
}

/// The shard lends no slots of the database under that version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the shard knows of no such move, or it is over")]
pub struct NoSuchMigration;

/// What the last order hands over besides keys.
#[derive(Debug)]
pub(crate) struct MigrationTail<'a> {
    /// The time of the log when the database was closed: what had expired by then stays gone.
    pub(crate) time_ms: u64,
    /// The last moment of a watch there: none that was begun there holds here.
    pub(crate) moment: u64,
    /// Settings of the database.
    pub(crate) settings: &'a [u8],
    /// Its scripts and functions.
    pub(crate) scripts: &'a [u8],
    /// See [`items::items`].
    pub(crate) items: &'a [u8],
}

impl<'a> MigrationTail<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Result<MigrationTail<'a>, CorruptSnapshot> {
        let mut input = Input::new(bytes);
        let rest = MigrationTail {
            time_ms: input.u64()?,
            moment: input.varint()?,
            settings: input.bytes()?,
            scripts: input.bytes()?,
            items: input.bytes()?,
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
        out
    }
}

/// Encodes the changes after number `have`, which the target shard lacks.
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

/// How many bytes that would be, counted until there are more than `enough`. Equal on all replicas.
pub(crate) fn bytes_left(
    database: &Database,
    answers: &IdempotencyRecords,
    change_log: &ChangeLog,
    have: u64,
    enough: usize,
) -> usize {
    let (mut left, mut encoded) = (0, Vec::new());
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

/// The measure of entries before format 5: the memory of those changes, which may differ between replicas.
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
        // One is no longer than a reply that is kept.
        Change::Answer { .. } => Footprint::of(1024),
    });
    sizes.sum::<Footprint>().bytes(Local::unobservable())
}

/// The records of a place.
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

/// Appends a change of a place or an answer, as it is now.
fn put_change(out: &mut Vec<u8>, database: &Database, answers: &IdempotencyRecords, change: &Change) {
    match change {
        Change::Place { db_index, slot, hash } => {
            let place = KeyLocation { slot: Slot::new(*slot).unwrap_or_default(), hash: *hash };
            let records = at(database, *db_index, *slot, *hash).map(|(_, record)| record);
            items::put_place(out, *db_index, place, records);
        }
        // One that is forgotten by now counts no more elsewhere either.
        Change::Answer { key } => {
            if let Some((name, answer)) = answers.of(database.id(), key) {
                items::put_answer(out, name, answer);
            }
        }
        Change::Space { db_index } => items::put_space(out, *db_index),
    }
}

/// Appends places from a slot and hash on, until there are about `budget` bytes. Where to go on; `None` at the end.
fn put_from(
    out: &mut Vec<u8>,
    db_index: u8,
    keyspace: &Keyspace,
    runs: &[SlotRange],
    from: u16,
    hash: u32,
    budget: usize,
) -> Option<(u16, u32)> {
    let tables = keyspace.tables_from(Slot::new(from)?);
    for (slot, table) in tables.filter(|(slot, _)| have_slot(runs, *slot)) {
        let first = if slot.number() == from { hash } else { 0 };
        let mut last = None;
        for (hash, _) in table.iter_from(first) {
            if last == Some(hash) {
                continue;
            }
            if out.len() >= budget {
                return Some((slot.number(), hash));
            }
            items::put_place(out, db_index, KeyLocation { slot, hash }, table.iter_equal(hash));
            last = Some(hash);
        }
    }
    None
}

impl Store {
    /// See [`crate::Engine::migration_chunk`].
    pub(crate) fn migration_chunk(
        &self,
        id: u32,
        version: u64,
        position: &[u8],
        budget: usize,
    ) -> Result<MigrationChunk, NoSuchMigration> {
        let database = self.databases.get(&id).ok_or(NoSuchMigration)?;
        let (HostingState::Migrating(change_log) | HostingState::Closed(change_log)) =
            &database.home.standing
        else {
            return Err(NoSuchMigration);
        };
        if change_log.to.version != version {
            return Err(NoSuchMigration);
        }
        let mut next = ImportPosition::decode(position).map_err(|_| NoSuchMigration)?;
        let (mut found, mut is_last) = (Vec::new(), false);
        while found.len() < budget && !is_last {
            if let Some((db_index, from)) = next.spaces.pop_first() {
                if from == (0, 0) {
                    // Something else may have come before.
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
        Ok(MigrationChunk { chunk, is_last })
    }
}
