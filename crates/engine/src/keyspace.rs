//! Stores the keys of the shard, by database, numbered database and slot.
//!
//! [`Store`] owns the keys. Commands access one numbered database through [`Reader`] and [`Writer`], which hide
//! expired keys and keep the expiry index, counters, snapshots and effects up to date. Handlers never access a
//! [`Table`] directly.

mod access;
mod before_change;
mod expiry;
mod indexing;
mod own;
mod place;
mod prefetch;
mod reader;
mod reclaim;
mod scratch;
#[expect(clippy::disallowed_methods, reason = "a segment measures and trims its own buffer")]
mod segment;
mod size;
mod storage;
mod stored_key;
mod table;
mod undo;
mod work_limit;
mod writer;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use meridian_command::wire::FollowState;
use meridian_script::LogLimit;
use meridian_topology::{
    DatabaseId, Feature, Fence, Format, SIZED_SLOTS, SLOT_COUNT, Slot, SlotRange, have_slot,
};

pub(crate) use access::Access;
use expiry::dues;
pub(crate) use expiry::{Due, Dues, ExpiryEntry, ExpiryIndex, KEYS, PARTS};
pub(crate) use own::{Counts, OwnSettings};
pub(crate) use place::{KeyLocation, Placing};
pub(crate) use prefetch::{LocatedKeys, prefetch_keys};
pub(crate) use reader::Reader;
pub(crate) use scratch::ScratchStore;
use size::Sizes;
pub use size::{MovingBytes, Size};
use storage::Storage;
pub(crate) use stored_key::StoredKey;
pub(crate) use table::{Position, Table};
pub(crate) use work_limit::set_work_limit;
use writer::Trial;
pub(crate) use writer::{Key, Writer};

use crate::{
    archive::{ArchiveOrder, ArchiveState},
    budget::{CommandLimits, throttle::Throttle},
    chain::Chain,
    changes::Recorder,
    effect::Effects,
    idempotency::IdempotencyRecords,
    indexes::Catalogs,
    key_watch::KeyWatch,
    lazy_free::LazyFree,
    local::Footprint,
    rdb,
    real_time::RealTime,
    scripts::Scripts,
    settings::EngineSettings,
    slot_move::{Ownership, SlotCopy},
    snapshot::Walks,
    transaction::{KeyVersions, Transactions},
    verdict::Verdict,
};

/// Number of numbered databases that `SELECT` accepts.
pub(crate) const DB_COUNT: u8 = 16;

/// Slots per leaf. Tables are found through a two-level index and exist only for slots that hold keys, so a small
/// database does not pay for 16384 slots.
const LEAF_SLOTS: usize = u64::BITS as usize;
const _: () = assert!(LEAF_SLOTS == SIZED_SLOTS as usize, "each leaf counts the memory of one run");

/// All databases of the shard, and their shared state.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) databases: BTreeMap<u32, Database>,
    pub(crate) shared: StoreContext,
    sizes: Sizes,
    pub(crate) used: crate::stats::UsedDatabases,
}

/// The state that all databases of the shard share.
#[derive(Debug)]
pub(crate) struct StoreContext {
    pub(crate) placing: Placing,
    /// The expiry indexes: [`KEYS`] and [`PARTS`].
    pub(crate) expiries: [ExpiryIndex; 2],
    /// The snapshots and exports in progress.
    pub(crate) walks: Walks,
    pub(crate) effects: Effects,
    pub(crate) changes: Recorder,
    /// The copies of the slots that are moving away, by database. Local to this replica.
    pub(crate) copies: BTreeMap<u32, SlotCopy>,
    /// The replicated settings, which `CONFIG SET` changes through the log.
    pub(crate) settings: EngineSettings,
    /// How key accesses are recorded in databases without their own policy.
    pub(crate) access: Arc<Access>,
    /// The watched keys and blocked clients.
    pub(crate) key_watch: KeyWatch,
    /// The cached scripts and loaded functions.
    pub(crate) scripts: Scripts,
    pub(crate) catalogs: Catalogs,
    /// The stored replies to commands with idempotency keys.
    pub(crate) answers: IdempotencyRecords,
    /// The databases and sessions whose commands are deferred.
    pub(crate) throttle: Throttle,
    pub(crate) transactions: Transactions,
    pub(crate) versions: KeyVersions,
    pub(crate) chain: Chain,
    pub(crate) verdict: Verdict,
    pub(crate) durability: crate::DurabilityState,
    pub(crate) archive: ArchiveState,
    /// The current entry's orders for the archive. They take effect when it ends.
    pub(crate) archive_orders: Vec<ArchiveOrder>,
    /// The databases that the current entry has closed or opened, with their new fences.
    pub(crate) fence_changes: Vec<(DatabaseId, Fence)>,
    /// The id of the consistency check that the current entry starts.
    pub(crate) check: Option<u64>,
    /// The real time while an append-only file is replayed
    /// ([`Engine::load_foreign_log`](crate::Engine::load_foreign_log)). Never set on a replica.
    pub(crate) loading_at_ms: Option<u64>,
    /// The time of the change record that a [`Replay`](crate::Replay) or an import of slots applies.
    pub(crate) replayed_ms: Option<u64>,
    /// The current command comes from the source of a live migration.
    pub(crate) is_following: bool,
    /// The leader has declared memory full for the rest of the entry, so commands that need more are rejected.
    pub(crate) full: bool,
    /// The databases whose own memory limit is declared reached for the rest of the entry.
    pub(crate) full_databases: Vec<u32>,
    /// The format of the current entry.
    pub(crate) format: Format,
    /// Whether the current command has changed anything.
    pub(crate) changed: bool,
    /// A lower bound on the shard's time, from the command that set it on, so that keys that had expired on another
    /// shard stay expired.
    pub(crate) time_min_ms: u64,
    /// Converts the expiries that enter or leave the shard.
    pub(crate) real_time: RealTime,
    /// Identifies the last entry among those of all logs; 0 until this engine has applied one.
    pub(crate) revision: u64,
    /// Whether the current entry gives all databases its revision.
    revises_all: bool,
    /// Databases that were written to since their sizes were last updated.
    written: Vec<u32>,
    /// Removed data that has yet to be freed.
    pub(crate) lazy_free: LazyFree,
    /// The trial of the current command.
    trial: Option<Box<Trial>>,
}

/// Counts keyspace hits and misses. It has its own cache lines to avoid false sharing: every read writes here, and
/// other threads need the neighbouring fields to find keys.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Lookups {
    hits: AtomicU64,
    misses: AtomicU64,
}

impl Lookups {
    pub(crate) fn count(&self, found: bool) {
        let counter = if found { &self.hits } else { &self.misses };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds hits and misses that were counted on copies of the keys.
    pub(crate) fn add(&self, (hits, misses): (u64, u64)) {
        self.hits.fetch_add(hits, Ordering::Relaxed);
        self.misses.fetch_add(misses, Ordering::Relaxed);
    }

    /// The numbers of hits and misses.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }
}

impl StoreContext {
    /// Updates the state that is derived from the settings.
    pub(crate) fn follow_settings(&mut self) {
        self.effects.want_events(self.settings.notify_keyspace_events);
        let mut access = Access::new(self.settings.table_seed());
        access.follow(&self.settings);
        self.access = Arc::new(access);
    }

    /// The limits of a database's commands.
    pub(crate) fn limits(&self, database: Option<&Database>) -> CommandLimits {
        let quota = database.and_then(|database| database.settings).map_or(0, |own| own.maxmemory);
        CommandLimits::of(
            &self.settings,
            self.format,
            quota,
            database.map_or(0, |database| database.max_work),
        )
    }

    /// Records that a database may be written to.
    fn note_writer(&mut self, database: u32) {
        if !self.written.contains(&database) {
            self.written.push(database);
        }
    }
}

impl Store {
    pub(crate) fn new(seed: u128) -> Store {
        let shared = StoreContext {
            loading_at_ms: None,
            replayed_ms: None,
            is_following: false,
            placing: Placing::new(seed),
            expiries: ExpiryIndex::of_each_kind(),
            walks: Walks::default(),
            effects: Effects::default(),
            changes: Recorder::default(),
            copies: BTreeMap::new(),
            settings: EngineSettings::new(seed),
            access: Arc::new(Access::new(seed as u64)),
            key_watch: KeyWatch::default(),
            scripts: Scripts::default(),
            catalogs: Catalogs::default(),
            answers: IdempotencyRecords::default(),
            throttle: Throttle::default(),
            transactions: Transactions::default(),
            versions: KeyVersions::default(),
            chain: Chain::default(),
            verdict: Verdict::default(),
            durability: crate::DurabilityState::default(),
            archive: ArchiveState::default(),
            fence_changes: Vec::new(),
            archive_orders: Vec::new(),
            check: None,
            full: false,
            full_databases: Vec::new(),
            format: Format::FIRST,
            changed: false,
            time_min_ms: 0,
            real_time: RealTime::default(),
            revision: 0,
            revises_all: false,
            written: Vec::new(),
            lazy_free: LazyFree::default(),
            trial: None,
        };
        // The default database always exists, so that its misses are counted.
        let databases = [(0, Database::new(0))].into();
        Store { databases, shared, sizes: Sizes::default(), used: Default::default() }
    }

    /// Inserts a record from a snapshot. Returns false if its key belongs to another slot or already exists.
    pub(crate) fn restore(
        &mut self,
        id: u32,
        db_index: u8,
        slot: Slot,
        time_ms: u64,
        record: StoredKey,
    ) -> bool {
        let place = self.shared.placing.of(record.key());
        let database = self.databases.entry(id).or_insert_with(|| Database::new(id));
        let access = Arc::clone(database.access.as_ref().unwrap_or(&self.shared.access));
        let keyspace = database.keyspace_or_new(db_index);
        let found = keyspace
            .table(slot)
            .map_or(Err(Position::default()), |table| table.locate(place.hash, record.key()));
        let Err(position) = found else { return false };
        if place.slot != slot {
            return false;
        }
        self.shared.index(dues(&record), |at_ms| Due { at_ms, database: id, db_index, place });
        access.put_in(&record, time_ms);
        keyspace.put(place, position, record);
        true
    }

    /// All numbered databases that hold keys, in order.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = (u32, u8, &Keyspace)> {
        self.keyspaces_from(0)
    }

    /// Like [`Store::keyspaces`], from the database `first` on.
    pub(crate) fn keyspaces_from(&self, first: u32) -> impl Iterator<Item = (u32, u8, &Keyspace)> {
        self.databases.range(first..).flat_map(|(id, database)| {
            database.keyspaces().map(move |(db_index, keyspace)| (*id, db_index, keyspace))
        })
    }
}

/// The memory of a database in relation to its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fill {
    Room,
    Full,
    /// At least twice the limit.
    FarOver,
}

/// One database, with its 16 numbered databases.
#[derive(Debug)]
pub(crate) struct Database {
    pub(crate) id: u32,
    keyspaces: [Option<Box<Keyspace>>; DB_COUNT as usize],
    settings: Option<OwnSettings>,
    /// Units of work for one command, script or transaction; 0 if the shard's settings apply.
    pub(crate) max_work: u64,
    /// How accesses to its keys are recorded, if that differs from the shard's policy.
    access: Option<Arc<Access>>,
    /// The memory state that the leader has declared for the rest of the entry.
    fill: Fill,
    /// Bytes of its users in the cluster map. Local to this replica, like all sizes.
    user_bytes: usize,
    script_log: Arc<LogLimit>,
    pub(crate) counts: Counts,
    /// Its slot move state: which slots this shard serves.
    pub(crate) ownership: Ownership,
    /// Changed only by [`Database::set_fence`].
    pub(crate) fence: Fence,
    /// Empty unless the fence has a run.
    pub(crate) restore_progress: crate::fence::RestoreProgress,
    /// The state of each server that the database follows.
    pub(crate) sources: BTreeMap<u16, FollowState>,
    /// The highest stamp of its commits, in Unix milliseconds. No later change record has an earlier time.
    pub(crate) stamp_floor_ms: u64,
    pub(crate) storage: Storage,
    /// The [revision](StoreContext::revision) of an entry after which its data has not changed. Local to this replica.
    pub(crate) revision: u64,
}

impl Database {
    /// Its numbered databases that hold keys, in order.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = (u8, &Keyspace)> {
        (0..DB_COUNT).filter_map(|db_index| Some((db_index, self.keyspace(db_index)?)))
    }

    pub(crate) fn new(id: u32) -> Database {
        Database {
            id,
            keyspaces: Default::default(),
            settings: None,
            max_work: 0,
            access: None,
            fill: Fill::Room,
            user_bytes: 0,
            script_log: Arc::default(),
            counts: Counts::default(),
            ownership: Ownership::default(),
            fence: Fence::default(),
            restore_progress: crate::fence::RestoreProgress::default(),
            sources: BTreeMap::new(),
            stamp_floor_ms: 0,
            storage: Storage::default(),
            revision: 0,
        }
    }

    /// The database's id.
    pub(crate) fn id(&self) -> u32 {
        self.id
    }

    /// The numbered database, if it holds any key. An empty one counts as absent, because a replica restored from a
    /// snapshot lacks those that were emptied earlier.
    pub(crate) fn keyspace(&self, db_index: u8) -> Option<&Keyspace> {
        self.keyspaces.get(usize::from(db_index))?.as_deref().filter(|keyspace| keyspace.keys > 0)
    }

    /// Looks up a key, even an expired one, without recording an access.
    pub(crate) fn stored(&self, db_index: u8, place: KeyLocation, key: &[u8]) -> Option<&StoredKey> {
        let table = self.keyspace(db_index)?.table(place.slot)?;
        table.locate(place.hash, key).ok().map(|position| table.at(position))
    }

    fn keyspace_mut(&mut self, db_index: u8) -> Option<&mut Keyspace> {
        self.keyspaces.get_mut(usize::from(db_index))?.as_deref_mut()
    }

    /// Number of keys of a numbered database in hidden slots, which this shard does not serve.
    pub(crate) fn hidden_keys(&self, db_index: u8) -> usize {
        let keyspace = self.keyspace(db_index);
        let hidden = self.ownership.hidden();
        // Fast path: hidden slots are rare.
        if hidden.is_empty() { 0 } else { keyspace.map_or(0, |keyspace| keyspace.keys_in(hidden)) }
    }

    /// The slots whose keys clients must not see in a numbered database, in order: the hidden ones and, those of other
    /// shards if they hold stray keys.
    pub(crate) fn invisible_slots(&self, db_index: u8, format: Format) -> Cow<'_, [SlotRange]> {
        let hidden = self.ownership.hidden();
        if self.ownership.away.is_empty() || !format.has(Feature::StaleSurvivors) {
            return hidden.into();
        }
        let mut runs = self.ownership.foreign();
        if self.keyspace(db_index).is_none_or(|keyspace| keyspace.keys_in(&runs) == 0) {
            return hidden.into();
        }
        runs.extend(hidden);
        runs.sort_by_key(|run| run.first);
        runs.into()
    }

    /// Number of keys of a numbered database outside its [invisible slots](Database::invisible_slots).
    pub(crate) fn visible_keys(&self, db_index: u8, format: Format) -> usize {
        let Some(keyspace) = self.keyspace(db_index) else { return 0 };
        let invisible = self.invisible_slots(db_index, format);
        keyspace.keys() - if invisible.is_empty() { 0 } else { keyspace.keys_in(&invisible) }
    }

    /// The numbered database, created if necessary.
    ///
    /// # Panics
    /// Panics if `db_index` is [`DB_COUNT`] or more. The executor rejects such calls earlier.
    fn keyspace_or_new(&mut self, db_index: u8) -> &mut Keyspace {
        self.keyspaces[usize::from(db_index)].get_or_insert_default()
    }
}

/// The keys of one numbered database.
#[derive(Debug)]
pub(crate) struct Keyspace {
    leaves: Vec<Option<Box<Leaf>>>,
    keys: usize,
    expiring: usize,
    /// The sum of all keys' expiry times.
    expiry_sum_ms: u128,
    /// Number of keys whose values have expiring parts, such as hash fields.
    expiring_parts: usize,
    /// Number of keys for each [`stored_key::OldestReader`].
    by_reader: [usize; 3],
    record_bytes: Footprint,
    /// Bytes of leaves and their tables.
    leaf_bytes: usize,
}

/// The tables of the non-empty slots in one range of slots, in slot order.
#[derive(Debug, Default)]
struct Leaf {
    /// A bit for every slot that has a table.
    slots: u64,
    keys: usize,
    record_bytes: Footprint,
    tables: Vec<Table>,
}

#[expect(clippy::disallowed_methods, reason = "a leaf measures and trims its own buffer")]
impl Leaf {
    /// The index of a slot's table, or the index at which to insert it.
    #[inline]
    fn find(&self, at: usize) -> Result<usize, usize> {
        let before = (self.slots & ((1 << at) - 1)).count_ones() as usize;
        if self.slots >> at & 1 == 1 { Ok(before) } else { Err(before) }
    }

    /// The table of a slot, created if necessary.
    fn table_or_new(&mut self, at: usize) -> &mut Table {
        let place = self.find(at).unwrap_or_else(|place| {
            if self.tables.len() == self.tables.capacity() {
                // Doubling would leave half of a small database's memory unused.
                self.tables.reserve_exact(1 + self.tables.len() / 8);
            }
            self.tables.insert(place, Table::default());
            self.slots |= 1 << at;
            place
        });
        &mut self.tables[place]
    }

    /// Removes an empty table.
    fn remove_table(&mut self, at: usize, place: usize) {
        self.tables.remove(place);
        self.slots &= !(1 << at);
        if self.tables.len() < self.tables.capacity() / 2 {
            self.tables.shrink_to(self.tables.len() + self.tables.len() / 4);
        }
    }

    /// The tables from a slot on, each with its slot.
    fn tables_from(&self, first: usize) -> impl Iterator<Item = (usize, &Table)> {
        let (Ok(place) | Err(place)) = self.find(first);
        let mut slots = self.slots >> first << first;
        self.tables[place..].iter().map(move |table| {
            let at = slots.trailing_zeros() as usize;
            slots &= slots - 1;
            (at, table)
        })
    }

    /// The leaf's size in bytes, excluding its tables' heap allocations.
    fn size(&self) -> usize {
        size_of::<Leaf>() + self.tables.capacity() * size_of::<Table>()
    }
}

impl Default for Keyspace {
    fn default() -> Keyspace {
        let leaves = (0..usize::from(SLOT_COUNT) / LEAF_SLOTS).map(|_| None).collect();
        Keyspace {
            leaves,
            keys: 0,
            expiring: 0,
            expiry_sum_ms: 0,
            expiring_parts: 0,
            by_reader: [0; 3],
            record_bytes: Footprint::default(),
            leaf_bytes: 0,
        }
    }
}

impl Keyspace {
    /// Number of keys, including those that have expired but are not yet reclaimed.
    pub(crate) fn keys(&self) -> usize {
        self.keys
    }

    /// Number of keys that have an expiry.
    pub(crate) fn expiring(&self) -> usize {
        self.expiring
    }

    /// The average expiry time of those keys; 0 if there are none.
    pub(crate) fn average_expiry_ms(&self) -> u64 {
        let average = self.expiry_sum_ms.checked_div(self.expiring as u128).unwrap_or_default();
        u64::try_from(average).expect("an average is no more than the largest")
    }

    /// Number of keys whose values have expiring parts.
    pub(crate) fn expiring_parts(&self) -> usize {
        self.expiring_parts
    }

    /// The lowest RDB version that can represent all keys.
    pub(crate) fn rdb_version(&self) -> u16 {
        match (self.by_reader, self.expiring_parts) {
            ([_, 0, 0], 0) => rdb::VERSION,
            ([_, 0, 0], _) => rdb::VERSION_FIELD_EXPIRY,
            ([_, _, 0], _) => rdb::VERSION_ARRAY,
            _ => rdb::VERSION_MEMBER_EXPIRY,
        }
    }

    /// Notes that a change of a value may have changed its oldest reader.
    #[inline]
    fn reader_changed(&mut self, old: stored_key::OldestReader, new: stored_key::OldestReader) {
        self.by_reader[old as usize] -= 1;
        self.by_reader[new as usize] += 1;
    }

    /// Bytes of all records.
    pub(crate) fn record_bytes(&self) -> Footprint {
        self.record_bytes
    }

    /// The keys and the bytes of their records in each aligned run of [`SIZED_SLOTS`] that has any, with its number.
    fn run_sizes(&self) -> impl Iterator<Item = (usize, usize, Footprint)> {
        let leaves = self.leaves.iter().enumerate();
        leaves.filter_map(|(at, leaf)| leaf.as_deref().map(|leaf| (at, leaf.keys, leaf.record_bytes)))
    }

    /// Counts that a record of this slot has changed its size.
    #[inline]
    fn resized(&mut self, slot: Slot, old: Footprint, new: Footprint) {
        self.record_bytes = self.record_bytes - old + new;
        if let Some(leaf) = &mut self.leaves[split(slot).0] {
            leaf.record_bytes = leaf.record_bytes - old + new;
        }
    }

    pub(crate) fn table(&self, slot: Slot) -> Option<&Table> {
        let (leaf, at) = split(slot);
        let leaf = self.leaves[leaf].as_deref()?;
        leaf.find(at).ok().map(|place| &leaf.tables[place])
    }

    /// The non-empty tables from slot `first` on, in slot order.
    pub(crate) fn tables_from(&self, first: Slot) -> impl Iterator<Item = (Slot, &Table)> {
        let (leaf, at) = split(first);
        let leaves = self.leaves.iter().enumerate().skip(leaf);
        leaves.filter_map(|(n, leaf)| leaf.as_deref().map(|leaf| (n, leaf))).flat_map(move |(n, found)| {
            let tables = found.tables_from(if n == leaf { at } else { 0 });
            tables.map(move |(m, table)| {
                let slot =
                    Slot::new((n * LEAF_SLOTS + m) as u16).expect("leaves cover the slots and no more");
                (slot, table)
            })
        })
    }

    /// All tables that hold keys, in slot order.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (Slot, &Table)> {
        self.tables_from(Slot::default())
    }

    /// How many keys there are in these slots.
    pub(crate) fn keys_in(&self, runs: &[SlotRange]) -> usize {
        let mut keys = 0;
        for (n, leaf) in self.leaves.iter().enumerate() {
            let Some(leaf) = leaf else { continue };
            let slot = |at: usize| Slot::new((n * LEAF_SLOTS + at) as u16).unwrap_or_default();
            let first = slot(0);
            let last = slot(LEAF_SLOTS - 1);
            if runs.iter().any(|run| run.first <= first && last <= run.last) {
                keys += leaf.keys;
            } else if runs.iter().any(|run| run.first <= last && first <= run.last) {
                let tables = leaf.tables_from(0).filter(|(at, _)| have_slot(runs, slot(*at)));
                keys += tables.map(|(_, table)| table.len()).sum::<usize>();
            }
        }
        keys
    }

    /// The slot that holds the key with this rank (in slot order), and the key's rank within that slot.
    pub(crate) fn slot_of_rank(&self, rank: usize) -> Option<(Slot, usize)> {
        let mut rest = rank;
        for (n, leaf) in self.leaves.iter().enumerate() {
            let Some(leaf) = leaf else { continue };
            if rest >= leaf.keys {
                rest -= leaf.keys;
                continue;
            }
            for (m, table) in leaf.tables_from(0) {
                let length = table.len();
                if rest < length {
                    return Slot::new((n * LEAF_SLOTS + m) as u16).map(|slot| (slot, rest));
                }
                rest -= length;
            }
        }
        None
    }

    /// Bytes of tables and leaves.
    pub(crate) fn table_bytes(&self) -> Footprint {
        Footprint::of(size_of::<Keyspace>() + self.leaves.len() * size_of::<usize>() + self.leaf_bytes)
    }

    fn table_mut(&mut self, slot: Slot) -> Option<&mut Table> {
        let (leaf, at) = split(slot);
        let leaf = self.leaves[leaf].as_deref_mut()?;
        leaf.find(at).ok().map(|place| &mut leaf.tables[place])
    }

    /// Removes a key from its table, and drops the table and the leaf if they become empty.
    fn take(&mut self, slot: Slot, position: Position) -> Option<StoredKey> {
        let (leaf, at) = split(slot);
        let place = &mut self.leaves[leaf];
        let found = place.as_mut()?;
        let at_place = found.find(at).ok()?;
        let table = &mut found.tables[at_place];
        let before = table.heap_size();
        let record = table.remove(position);
        self.leaf_bytes = self.leaf_bytes - before + table.heap_size();
        let record_bytes = record.heap_size();
        found.keys -= 1;
        found.record_bytes -= record_bytes;
        if found.keys == 0 {
            self.leaf_bytes -= found.size();
            *place = None;
        } else if table.is_empty() {
            self.leaf_bytes -= found.size();
            found.remove_table(at, at_place);
            self.leaf_bytes += found.size();
        }
        self.keys -= 1;
        self.expiring -= usize::from(record.expiry().is_some());
        self.expiry_sum_ms -= u128::from(record.expiry().unwrap_or_default());
        self.expiring_parts -= usize::from(record.part_due().is_some());
        self.by_reader[record.oldest_reader() as usize] -= 1;
        self.record_bytes -= record_bytes;
        Some(record)
    }

    /// Inserts a new key at the position that a failed lookup returned.
    fn put(&mut self, place: KeyLocation, position: Position, mut record: StoredKey) {
        self.keys += 1;
        self.expiring += usize::from(record.expiry().is_some());
        self.expiry_sum_ms += u128::from(record.expiry().unwrap_or_default());
        self.expiring_parts += usize::from(record.part_due().is_some());
        self.by_reader[record.oldest_reader() as usize] += 1;
        let record_bytes = record.heap_size();
        self.record_bytes += record_bytes;
        let (leaf, at) = split(place.slot);
        let place_of_leaf = &mut self.leaves[leaf];
        self.leaf_bytes -= place_of_leaf.as_ref().map_or(0, |leaf| leaf.size());
        let leaf = place_of_leaf.get_or_insert_default();
        leaf.keys += 1;
        leaf.record_bytes += record_bytes;
        record.set_hash(place.hash);
        let table = leaf.table_or_new(at);
        let before = table.heap_size();
        table.insert(position, record);
        let grown = table.heap_size();
        self.leaf_bytes = self.leaf_bytes - before + grown + leaf.size();
    }
}

fn split(slot: Slot) -> (usize, usize) {
    (slot.index() / LEAF_SLOTS, slot.index() % LEAF_SLOTS)
}
