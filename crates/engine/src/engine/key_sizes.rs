//! Finds large keys and slots for diagnostics. Sizes differ between replicas, so no command may depend on them.

use bytes::Bytes;
use meridian_topology::{DatabaseId, slot_of};

use super::Engine;
use crate::{
    keyspace::{KeyLocation, MovingBytes, StoredKey},
    local::Local,
    spill::StoredSizes,
};

/// Longer keys are not reported.
const KEY_BYTES_MAX: usize = 4 << 10;

/// The position of a walk over all keys of a shard. The default is the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct SizeCursor {
    keyspace: (u32, u8),
    place: KeyLocation,
}

/// The size of a key on this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySize {
    /// The database of the key.
    pub database: DatabaseId,
    /// Its numbered database.
    pub db_index: u8,
    /// The key.
    pub key: Bytes,
    /// The type of its value, as `TYPE` names it.
    pub type_name: &'static str,
    /// The memory of the key and its value.
    pub bytes: u64,
    /// The number of elements of the value.
    pub elements: u64,
}

impl Engine {
    /// Examines up to `count` resident keys from `from` on. Returns those of at least `bytes_min`, and the next position; `None`
    /// after the last key.
    pub fn large_keys(
        &self,
        from: SizeCursor,
        count: usize,
        bytes_min: usize,
    ) -> (Vec<KeySize>, Option<SizeCursor>) {
        let mut found = Vec::new();
        let mut left = count;
        for (id, db_index, keyspace) in
            self.store.keyspaces_from(from.keyspace.0).filter(|(id, index, _)| (*id, *index) >= from.keyspace)
        {
            let from = if (id, db_index) == from.keyspace { from } else { SizeCursor::default() };
            for (place, record) in keyspace.resident_from(Local::of(&self.store), from.place) {
                if left == 0 {
                    return (found, Some(SizeCursor { keyspace: (id, db_index), place }));
                }
                left -= 1;
                found.extend(self.size_of(id, db_index, record, bytes_min));
            }
        }
        (found, None)
    }

    /// The large keys that the last checkpoint has left in the tree; `None` without one. Visits all databases.
    pub fn stored_sizes(&self) -> Option<StoredSizes> {
        StoredSizes::of(&self.store)
    }

    /// Whether only the tree can tell the size of a key that was found earlier.
    pub fn is_cold(&self, known: &KeySize) -> bool {
        let place = self.store.shared.placing.of(&known.key);
        let database =
            self.store.databases.get(&known.database.0).filter(|one| !one.ownership.lacks(place.slot));
        let keyspace = database.and_then(|database| database.keyspace(known.db_index));
        keyspace.is_some_and(|keyspace| keyspace.may_be_cold(Local::of(&self.store), place))
    }

    /// The current size of a key that was found earlier; `None` if it is gone or smaller than `bytes_min`. A cold one keeps its size.
    pub fn resized(&self, known: &KeySize, bytes_min: usize) -> Option<KeySize> {
        if self.is_cold(known) {
            return (known.key.len() <= KEY_BYTES_MAX).then(|| known.clone());
        }
        let id = known.database.0;
        let place = self.store.shared.placing.of(&known.key);
        let keyspace = self.store.databases.get(&id)?.keyspace(known.db_index)?;
        let record =
            keyspace.resident_at(Local::of(&self.store), place).find(|record| record.key() == known.key)?;
        self.size_of(id, known.db_index, record, bytes_min)
    }

    /// The bytes of a database in each aligned run of [`SIZED_SLOTS`](meridian_topology::SIZED_SLOTS), in their order. Reads only counters.
    pub fn slot_sizes(&self, database: DatabaseId) -> Vec<u64> {
        self.store.slot_sizes(database.0)
    }

    /// The slots that may be on this shard and on another. Reads only counters.
    pub fn moving_bytes(&self) -> impl Iterator<Item = MovingBytes> {
        self.store.moving_bytes()
    }

    fn size_of(&self, id: u32, db_index: u8, record: &StoredKey, bytes_min: usize) -> Option<KeySize> {
        let bytes = record.heap_size().bytes(Local::of(&self.store));
        if bytes < bytes_min || record.key().len() > KEY_BYTES_MAX {
            return None;
        }
        let ownership = &self.store.databases.get(&id)?.ownership;
        (!ownership.lacks(slot_of(record.key()))).then(|| KeySize {
            database: DatabaseId(id),
            db_index,
            key: Bytes::copy_from_slice(record.key()),
            type_name: record.value().type_name(),
            bytes: bytes as u64,
            elements: record.value().amount().elements as u64,
        })
    }
}
