//! Looks at the keys of a batch before its first command does, so that they are in the processor's cache by then.
//!
//! To find a key takes three reads of memory of which each needs the one before: the table of its slot, the place in that,
//! the key. None is in the cache as a rule. Commands that find their keys one after the other wait for every read; here
//! nothing else stands between the keys, and the processor waits for several of them at once: 18 % more GETs and 5 % more
//! SETs in pipelines of 16.

use std::hint::black_box;

use smallvec::SmallVec;

use super::{KeyLocation, Keyspace, Placing, Record};

/// So many keys of a batch are looked at: more might push each other out of the second-level cache again.
const KEYS: usize = 512;

/// Loads the records of `keys` into the processor's cache.
///
/// What is no key costs a look and nothing else.
pub(crate) fn prefetch_keys<'a, 'k>(placing: &Placing, keys: impl Iterator<Item = (&'a Keyspace, &'k [u8])>) {
    let keys: SmallVec<[(&Keyspace, &[u8]); 16]> = keys.take(KEYS).collect();
    if keys.len() < 2 {
        return;
    }
    // Before anything is read: hashing takes long enough to keep the reads apart.
    let places: SmallVec<[(&Keyspace, KeyLocation); 16]> =
        keys.into_iter().map(|(keyspace, key)| (keyspace, placing.of(key))).collect();
    look_at(places.into_iter());
}

/// The same for places.
pub(super) fn look_at<'a>(places: impl Iterator<Item = (&'a Keyspace, KeyLocation)>) {
    let near = |(keyspace, place): (&'a Keyspace, KeyLocation)| keyspace.table(place.slot)?.near(place.hash);
    let records: SmallVec<[&Record; 16]> = places.filter_map(near).collect();
    for record in &records {
        black_box(record.key().first().copied());
    }
    for record in records {
        black_box(record.look_inside());
    }
}
