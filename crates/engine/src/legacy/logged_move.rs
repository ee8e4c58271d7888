//! The cutover of a slot move whose source has logged the changed locations in its [`ChangeLog`].

pub(crate) mod change_log;

use meridian_topology::{Feature, Format, Slot, SlotRange};

use crate::{
    idempotency::IdempotencyRecords,
    keyspace::{Database, KeyLocation, Keyspace, StoredKey},
    local::{Footprint, Local},
    slot_move::{items, places_from},
};
use change_log::{Change, ChangeLog};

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
    format: Format,
) -> usize {
    if !format.has(Feature::LayoutIndependence) {
        return memory_left(database, change_log, have);
    }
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
fn memory_left(database: &Database, change_log: &ChangeLog, have: u64) -> usize {
    let size = |record: &StoredKey| Footprint::of(record.key().len()) + record.heap_size();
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
) -> impl Iterator<Item = (KeyLocation, &StoredKey)> {
    let place = KeyLocation { slot: Slot::new(slot).unwrap_or_default(), hash };
    database.stored_at(db_index, place).map(move |record| (place, record))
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
    for place in places_from(keyspace, runs, (from, hash)) {
        if out.len() >= budget {
            return Some((place.slot.number(), place.hash));
        }
        items::put_place(out, db_index, place, keyspace.at(place));
    }
    None
}
