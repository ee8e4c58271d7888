//! Stores the keys of the shard, by database, numbered database and slot.
//!
//! [`Store`] owns the keys. Commands access one numbered database through [`Reader`] and [`Writer`], which hide
//! expired keys and keep the expiry index, counters, snapshots and effects up to date. Handlers never access a
//! [`Table`] directly. On a replica that has [spilled](crate::spill), the tables are a cache of whole keys over a tree on disk.

mod access;
mod before_change;
mod cache;
mod cold;
mod cursor;
mod expiry;
mod horizon;
mod indexing;
mod loans;
mod own;
mod place;
mod prefetch;
mod probation;
mod reader;
mod reclaim;
mod scratch;
mod seal;
#[expect(clippy::disallowed_methods, reason = "a segment measures and trims its own buffer")]
mod segment;
mod size;
mod slots;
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
use meridian_topology::{DatabaseId, Feature, Fence, Format, Slot, SlotRange};

pub(crate) use access::Access;
use cache::Spill;
pub use cache::{CacheTerms, CacheUse};
pub(crate) use cursor::{KeyName, SlotKeys, Visited};
pub(crate) use expiry::{Due, Dues, ExpiryEntry, ExpiryIndex, KEYS, PARTS, dues};
pub(crate) use own::{Counts, OwnSettings};
pub use place::narrow_hashes;
pub(crate) use place::{KeyLocation, Placing};
pub(crate) use prefetch::{LocatedKeys, prefetch_keys};
pub(crate) use reader::Reader;
pub(crate) use scratch::ScratchStore;
pub(crate) use seal::SealedSpaces;
use size::Sizes;
pub use size::{MovingBytes, Size};
pub(crate) use slots::Keyspace;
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
    /// See [`Builder::limit_opened`](crate::entry::Builder::limit_opened). Every entry sets it, so no snapshot needs it.
    pub(crate) opened_max: Option<usize>,
    /// See [`Engine::limit_opened_by_reads`](crate::Engine::limit_opened_by_reads). It is local, so apply must not use it.
    pub(crate) read_opened_max: Option<usize>,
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
    /// `None` until this replica spills. Local to it.
    spill: Option<Box<Spill>>,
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

    /// The limits of a database's commands in the current entry.
    pub(crate) fn limits(&self, database: Option<&Database>) -> CommandLimits {
        self.limits_with(database, self.opened_max)
    }

    /// The limits of a database's reads outside the log.
    pub(crate) fn read_limits(&self, database: Option<&Database>) -> CommandLimits {
        self.limits_with(database, self.read_opened_max.or(self.opened_max))
    }

    #[inline]
    fn limits_with(&self, database: Option<&Database>, opened_max: Option<usize>) -> CommandLimits {
        let quota = database.and_then(|database| database.settings).map_or(0, |own| own.maxmemory);
        CommandLimits::of(
            &self.settings,
            self.format,
            quota,
            database.map_or(0, |database| database.max_work),
            CommandLimits::opened_max(&self.settings, opened_max),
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
            opened_max: None,
            read_opened_max: None,
            full_databases: Vec::new(),
            format: Format::FIRST,
            changed: false,
            time_min_ms: 0,
            real_time: RealTime::default(),
            revision: 0,
            revises_all: false,
            written: Vec::new(),
            lazy_free: LazyFree::default(),
            spill: None,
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
        keyspace.mark_dirty(place);
        let Err(position) = keyspace.position(place, record.key()) else { return false };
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
    /// The residence under which [`Sizes`] counts its keys, and their bytes.
    counted_keys: (usize, usize),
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
            counted_keys: (0, 0),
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
        self.keyspace(db_index)?.get(place, key)
    }

    /// The keys at a location, even expired ones.
    pub(crate) fn stored_at(&self, db_index: u8, place: KeyLocation) -> impl Iterator<Item = &StoredKey> {
        self.keyspace(db_index).into_iter().flat_map(move |keyspace| keyspace.at(place))
    }

    /// Its numbered databases, also the empty ones.
    fn all_keyspaces_mut(&mut self) -> impl Iterator<Item = (u8, &mut Keyspace)> {
        (0..)
            .zip(&mut self.keyspaces)
            .filter_map(|(db_index, keyspace)| Some((db_index, keyspace.as_deref_mut()?)))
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
