//! Tracks the size of each database incrementally, so that an entry need not iterate over all databases.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{DatabaseId, SIZED_SLOTS, SLOT_COUNT, ShardId, bytes_in};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{DB_COUNT, Database, Fill, Keyspace, Store, StoreContext, StoredKey};
use crate::{local::Local, scripts::DatabaseScripts, slot_move::HostingState};

/// The size of one or more databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Bytes of client data, without allocator overhead.
    pub bytes: usize,
    /// Number of keys, including those that have expired but are not yet reclaimed.
    pub keys: usize,
    /// Number of keys that have an expiry.
    pub expiring: usize,
}

impl Size {
    /// Also returns the bytes of the keys alone.
    fn of(database: &Database, shared: &StoreContext, local: Local) -> (Size, usize) {
        let mut size = Size::default();
        let mut key_bytes = 0;
        let scripts = shared.scripts.of(database.id);
        size.bytes = scripts.map_or(0, |scripts| scripts.generated_bytes(local));
        // The default database has no limit of its own, and the node's `maxmemory` does not count these parts of it.
        if database.id != DatabaseId::DEFAULT.0 {
            let scripts = scripts.map_or(0, DatabaseScripts::bytes);
            size.bytes += scripts + shared.answers.bytes_of(database.id) + database.user_bytes;
        }
        size.bytes +=
            shared.catalogs.settle(database.id, database.keyspace(0).map_or(0, Keyspace::keys), local);
        for db_index in 0..DB_COUNT {
            let Some(keyspace) = database.keyspace(db_index) else { continue };
            key_bytes +=
                (keyspace.record_bytes() + keyspace.table_bytes()).bytes(local) + keyspace.expiry_bytes();
            size.keys += keyspace.keys();
            size.expiring += keyspace.expiring();
        }
        size.bytes += key_bytes;
        (size, key_bytes)
    }

    fn replace(&mut self, old: Size, new: Size) {
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.keys = self.keys - old.keys + new.keys;
        self.expiring = self.expiring - old.expiring + new.expiring;
    }
}

/// The memory of slots that are moving, or have moved and are not freed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MovingBytes {
    /// Their database.
    pub database: DatabaseId,
    /// The slot version of the move.
    pub version: u64,
    /// Their bytes on this replica, including those of their neighbours in a run of [`SIZED_SLOTS`].
    pub bytes: u64,
    /// While this replica imports the slots, their source.
    pub from: Option<ShardId>,
}

/// Divides the `bytes` of a database among the aligned runs of [`SIZED_SLOTS`], by the sizes of their keys.
fn run_bytes(database: &Database, bytes: usize, local: Local) -> Vec<u64> {
    let mut runs = vec![0_u64; usize::from(SLOT_COUNT / SIZED_SLOTS)];
    for (at, keys, record_bytes) in database.keyspaces().flat_map(|(_, keyspace)| keyspace.run_sizes()) {
        runs[at] += (record_bytes.bytes(local) + keys * size_of::<StoredKey>()) as u64;
    }
    let factor = bytes as f64 / runs.iter().sum::<u64>().max(1) as f64;
    runs.into_iter().map(|run| (run as f64 * factor) as u64).collect()
}

/// Bytes of keys, by the [`Residence`](super::cache::Residence) of their database.
type KeyBytes = [usize; 3];

/// The sizes as of the last entry.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    total: Size,
    databases: BTreeMap<u32, Size>,
    key_bytes: KeyBytes,
    /// Databases that exceed their own memory limit.
    over: BTreeSet<u32>,
    /// Databases that have had a slot move.
    moved: BTreeSet<u32>,
    moving: BTreeMap<u32, MovingBytes>,
}

impl Sizes {
    fn note_move(&mut self, database: &Database, size: Size, local: Local) {
        let Some((version, slots)) = database.ownership.in_transit() else {
            self.moving.remove(&database.id);
            return;
        };
        let bytes = bytes_in(&run_bytes(database, size.bytes, local), slots);
        let from = match &database.ownership.standing {
            HostingState::Importing(importing) => Some(importing.from),
            _ => None,
        };
        self.moving
            .insert(database.id, MovingBytes { database: DatabaseId(database.id), version, bytes, from });
    }
}

impl Store {
    /// See [`crate::Engine::slot_sizes`].
    pub(crate) fn slot_sizes(&self, id: u32) -> Vec<u64> {
        let bytes = self.sizes.databases.get(&id).map_or(0, |size| size.bytes);
        run_bytes(self.databases.get(&id).unwrap_or(&Database::new(id)), bytes, Local::of(self))
    }

    /// The slots that are in transit, as of the last entry.
    pub(crate) fn moving_bytes(&self) -> impl Iterator<Item = MovingBytes> {
        self.sizes.moving.values().copied()
    }

    /// Whether any were.
    pub(super) fn has_moves(&self) -> bool {
        !self.sizes.moving.is_empty()
    }

    /// Updates the sizes and revisions of the databases that were written to since the last call.
    pub(crate) fn settle(&mut self) {
        if std::mem::take(&mut self.shared.revises_all) {
            return self.settle_all();
        }
        if self.is_spilled() {
            self.settle_spilled();
        }
        for id in std::mem::take(&mut self.shared.written) {
            let local = Local::of(self);
            let Some(database) = self.databases.get_mut(&id) else { continue };
            database.revision = self.shared.revision;
            self.used.note(database);
            let (size, bytes) = Size::of(database, &self.shared, local);
            let residence = database.residence() as usize;
            let (old_residence, old_bytes) =
                std::mem::replace(&mut database.counted_keys, (residence, bytes));
            self.sizes.key_bytes[old_residence] -= old_bytes;
            self.sizes.key_bytes[residence] += bytes;
            let old = self.sizes.databases.insert(id, size).unwrap_or_default();
            self.sizes.total.replace(old, size);
            if !database.ownership.is_pristine() {
                self.sizes.moved.insert(id);
                self.sizes.note_move(database, size, local);
            }
            let limit = database.own_settings().map_or(0, |own| own.maxmemory);
            if limit > 0 && size.bytes as u64 > limit.cast_unsigned() {
                self.sizes.over.insert(id);
            } else {
                self.sizes.over.remove(&id);
            }
        }
    }

    /// Derives the revision of the entry that begins. The engine's first entry gives it to all databases.
    pub(crate) fn begin_revision(&mut self, index: u64, seed: u64) {
        self.shared.catalogs.entry = index;
        let revision = xxh3_64_with_seed(&index.to_le_bytes(), seed).max(1);
        if std::mem::replace(&mut self.shared.revision, revision) == 0 {
            // The entry's own changes follow, and get the same revision.
            self.settle_all();
        }
    }

    /// Sets a database's name and the size of its users, for [`crate::Engine::describe`].
    pub(crate) fn describe(&mut self, id: u32, name: &str, user_bytes: usize) {
        let database = self.databases.entry(id).or_insert_with(|| Database::new(id));
        database.script_log.set_name(name);
        database.user_bytes = user_bytes;
        self.resize(id);
    }

    /// Updates a database's size after a change outside the log.
    pub(crate) fn resize(&mut self, id: u32) {
        let revision = self.databases.entry(id).or_insert_with(|| Database::new(id)).revision;
        self.shared.note_writer(id);
        self.settle();
        // Its size has changed, and its data has not.
        self.databases.entry(id).and_modify(|database| {
            if revision != 0 {
                database.revision = revision
            }
        });
    }

    /// Copies the databases' names and user sizes from another store.
    pub(crate) fn describe_like(&mut self, other: &Store) {
        for (id, database) in &other.databases {
            let name = database.script_log.name();
            if !name.is_empty() {
                self.describe(*id, &name, database.user_bytes);
            }
        }
    }

    /// Removes expired idempotency records.
    pub(crate) fn sweep_answers(&mut self, now_ms: u64) {
        for database in self.shared.answers.sweep(now_ms) {
            self.shared.note_writer(database);
        }
    }

    /// Updates the sizes of all databases.
    pub(crate) fn settle_all(&mut self) {
        self.shared.written = self.databases.keys().copied().collect();
        self.settle();
    }

    /// Clears the databases' memory-full flags at the start of an entry, because they last for one entry only.
    pub(crate) fn forget_full(&mut self) {
        for id in std::mem::take(&mut self.shared.full_databases) {
            if let Some(database) = self.databases.get_mut(&id) {
                database.fill = Fill::Room;
            }
        }
    }

    /// The total size of all databases.
    pub(crate) fn size(&self) -> Size {
        Size { bytes: size_of::<Store>() + self.sizes.total.bytes, ..self.sizes.total }
    }

    /// The part of [`Store::size`] that may leave memory.
    pub(crate) fn spillable_bytes(&self) -> usize {
        let [anywhere, by_shard, _] = self.sizes.key_bytes;
        anywhere + if self.shared.settings.eviction().is_none() { by_shard } else { 0 }
    }

    /// The part of [`Store::size`] that is not keys: scripts, indexes, users and stored replies.
    pub(super) fn other_bytes(&self) -> usize {
        self.size().bytes - self.sizes.key_bytes.iter().sum::<usize>()
    }

    /// The size of each database that has ever held data.
    pub(crate) fn sizes(&self) -> &BTreeMap<u32, Size> {
        &self.sizes.databases
    }

    /// A database's size, counting only keys in slots that are served here. Keys in hidden slots count only towards
    /// its bytes.
    pub(crate) fn served_size(&self, id: u32) -> Size {
        let size = self.sizes.databases.get(&id).copied().unwrap_or_default();
        let Some(database) = self.databases.get(&id) else { return size };
        let hidden: usize = (0..DB_COUNT).map(|db_index| database.hidden_keys(db_index)).sum();
        let keys = size.keys - hidden;
        Size { keys, expiring: size.expiring.min(keys), ..size }
    }

    /// The number of keys in the slots that are served here.
    pub(crate) fn served_keys(&self) -> usize {
        let unserved = self.moved().map(|(id, database)| {
            let held = self.sizes.databases.get(&id).map_or(0, |size| size.keys);
            if database.ownership.is_served() { held - self.served_size(id).keys } else { held }
        });
        self.sizes.total.keys - unserved.sum::<usize>()
    }

    /// The databases that have had a slot move, as of the last entry. All others serve all their slots.
    pub(crate) fn moved(&self) -> impl Iterator<Item = (u32, &Database)> {
        self.sizes.moved.iter().filter_map(|id| Some((*id, self.databases.get(id)?)))
    }

    /// The databases that exceed their own memory limit.
    pub(crate) fn over(&self) -> &BTreeSet<u32> {
        &self.sizes.over
    }
}
