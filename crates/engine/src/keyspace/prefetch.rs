//! Prefetches the keys of a batch into the CPU cache before its first command runs.
//!
//! A key lookup takes three dependent memory reads: the slot's table, the bucket in it, and the key. Usually all of
//! them miss the cache. Commands that look up their keys one after another stall on every read. Here no other work
//! separates the lookups, so the CPU overlaps the misses of several keys.

use std::hint::black_box;

use smallvec::SmallVec;

use super::{KeyLocation, Keyspace, Placing, StoredKey, table::Table};

/// Maximum number of keys prefetched per batch. More might evict each other from the L2 cache.
const KEYS: usize = 1024;

/// Keys with their locations.
pub(crate) type LocatedKeys<'k> = SmallVec<(&'k [u8], KeyLocation), 16>;

/// Loads the records of `keys` into the CPU cache. Returns the locations that it has computed, in order.
///
/// An argument that is not a key costs only a lookup.
pub(crate) fn prefetch_keys<'a, 'k>(
    placing: &Placing,
    keys: impl Iterator<Item = (&'a Keyspace, &'k [u8])>,
) -> LocatedKeys<'k> {
    let keys: SmallVec<(&Keyspace, &[u8]), 16> = keys.take(KEYS).collect();
    if keys.len() < 2 {
        return LocatedKeys::new();
    }
    // Hash all keys first: hashing between the memory reads would keep them from overlapping.
    let located: LocatedKeys<'k> = keys.iter().map(|(_, key)| (*key, placing.of(key))).collect();
    look_at(keys.iter().zip(&located).map(|((keyspace, _), (_, location))| (*keyspace, *location)));
    located
}

/// Loads the records at these locations into the CPU cache.
pub(super) fn look_at<'a>(places: impl Iterator<Item = (&'a Keyspace, KeyLocation)>) {
    let table =
        |(keyspace, place): (&'a Keyspace, KeyLocation)| Some((keyspace.table(place.slot)?, place.hash));
    let tables: SmallVec<(&Table, u32), 16> = places.filter_map(table).collect();
    // Each pass reads only memory whose address the previous pass has loaded.
    for (table, hash) in &tables {
        black_box(table.near(*hash).map(StoredKey::hash));
    }
    // After a collision, the key's record is not the one in its home bucket.
    let records: SmallVec<&StoredKey, 16> =
        tables.iter().filter_map(|(table, hash)| table.first_with(*hash)).collect();
    for record in &records {
        black_box(record.look_at_allocation());
    }
    for record in records {
        black_box(record.look_inside());
    }
}
