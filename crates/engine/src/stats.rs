//! Gathers the engine's statistics for `INFO` and metrics.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError, atomic::Ordering},
};

use meridian_command::CommandSpec;
use meridian_topology::DatabaseId;

use crate::{
    keyspace::{Counts, Database, Size, Store},
    local::Local,
    session::Sessions,
};

/// The statistics of an engine. The counters are those of the default database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Every numbered database that holds keys, in order.
    pub keyspaces: Vec<KeyspaceStats>,
    /// Estimated total memory in bytes, without allocator overhead.
    pub memory_bytes: usize,
    /// Expired keys reclaimed since this replica started.
    pub expired_keys: u64,
    /// Expired hash fields reclaimed since this replica started.
    pub expired_fields: u64,
    /// Bytes of client data, wherever it lies.
    pub data_bytes: usize,
    /// The part of `data_bytes` that the default database takes.
    pub default_data_bytes: usize,
    /// The part of `data_bytes` that is only on disk.
    pub cold_bytes: usize,
    /// Keys that commands have read from disk since this replica started.
    pub disk_reads: u64,
    /// Keys evicted since this replica started.
    pub evicted_keys: u64,
    /// The value of `maxmemory`; 0 means no limit.
    pub maxmemory: u64,
    /// The value of `maxmemory-policy`.
    pub maxmemory_policy: &'static str,
    /// Keyspace hits since this replica started.
    pub hits: u64,
    /// Keyspace misses since this replica started.
    pub misses: u64,
    /// Commands that changed data since this replica started. Commands in EXEC and in scripts count individually.
    pub changes: u64,
    /// Number of proxy sessions.
    pub sessions: usize,
    /// The cached scripts and loaded functions.
    pub scripts: ScriptStats,
    /// Commands called by scripts since this replica started, by command name.
    pub script_calls: BTreeMap<&'static str, CallCount>,
    /// The databases other than the default one that have ever held data.
    pub others: Vec<DatabaseStats>,
}

/// The statistics of one database, with the same meanings as in [`Stats`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are those of Stats")]
pub struct DatabaseStats {
    pub database: DatabaseId,
    pub data_bytes: usize,
    pub cold_bytes: usize,
    pub disk_reads: u64,
    pub keys: usize,
    pub expired_keys: u64,
    pub expired_fields: u64,
    pub evicted_keys: u64,
    pub hits: u64,
    pub misses: u64,
    pub changes: u64,
    pub scripts: ScriptStats,
    pub script_calls: BTreeMap<&'static str, CallCount>,
    /// Commands that its own memory limit has refused.
    pub quota_refusals: u64,
    /// Commands that a node's `maxmemory` has refused.
    pub maxmemory_refusals: u64,
}

/// Statistics of scripts and functions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptStats {
    /// Scripts loaded by SCRIPT LOAD, which every shard has.
    pub loaded: usize,
    /// Scripts that were run on this shard but not loaded.
    pub run: usize,
    /// Function libraries, which every shard has.
    pub libraries: usize,
    /// Functions in those libraries.
    pub functions: usize,
    /// Bytes of the scripts' source code.
    pub script_bytes: usize,
    /// Bytes of the libraries' source code, and of the metadata that they have computed.
    pub library_bytes: usize,
}

/// How often a command was called.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCount {
    /// All calls.
    pub calls: u64,
    /// Calls that returned an error.
    pub failed: u64,
}

/// Counts the commands that scripts call. Reads on several threads may update it concurrently.
#[derive(Debug, Default)]
pub(crate) struct ScriptCalls(Mutex<BTreeMap<&'static str, CallCount>>);

impl ScriptCalls {
    pub(crate) fn count(&self, spec: &CommandSpec, failed: bool) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(spec.name).or_default();
        count.calls += 1;
        count.failed += u64::from(failed);
    }

    fn counts(&self) -> BTreeMap<&'static str, CallCount> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The statistics of one numbered database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceStats {
    /// The database that contains the numbered database.
    pub database: DatabaseId,
    /// The numbered database, 0 to 15.
    pub db_index: u8,
    /// Number of keys.
    pub keys: usize,
    /// Number of keys that have an expiry.
    pub expiring: usize,
    /// The average expiry time of those keys; 0 if there are none.
    pub average_expiry_ms: u64,
    /// Number of keys whose values have expiring parts, such as hash fields.
    pub expiring_parts: usize,
    /// Bytes of the tables that hold the keys.
    pub table_bytes: usize,
    /// Bytes of the keys' entries in the expiry indexes.
    pub expiry_bytes: usize,
}

/// Everything that reports say about one database on a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseFigures {
    /// Its counters.
    pub stats: DatabaseStats,
    /// Its numbered databases that hold keys, in order.
    pub keyspaces: Vec<KeyspaceStats>,
    /// See [`crate::Engine::database_size`].
    pub size: Size,
    /// See [`crate::Engine::storage_bytes`].
    pub storage_bytes: u64,
}

/// The databases whose figures may have changed since they were last taken. Reads on several threads may add to it.
#[derive(Debug, Default)]
pub(crate) struct UsedDatabases(Mutex<Vec<u32>>);

impl UsedDatabases {
    #[inline]
    pub(crate) fn note(&self, database: &Database) {
        let is_listed = &database.counts.is_listed;
        if !is_listed.load(Ordering::Relaxed) && !is_listed.swap(true, Ordering::AcqRel) {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).push(database.id);
        }
    }
}

/// See [`crate::Engine::take_figures`].
pub(crate) fn take_figures(store: &Store) -> impl Iterator<Item = DatabaseFigures> {
    let used = std::mem::take(&mut *store.used.0.lock().unwrap_or_else(PoisonError::into_inner));
    used.into_iter().filter_map(|id| store.databases.get(&id)).map(|database| {
        database.counts.is_listed.swap(false, Ordering::AcqRel);
        DatabaseFigures {
            stats: of_database(store, database.id, &database.counts),
            keyspaces: keyspaces(store, database).collect(),
            size: store.served_size(database.id),
            storage_bytes: database.storage.bytes(),
        }
    })
}

/// The statistics with the first `count` databases, of which the default one is the first.
pub(crate) fn stats(store: &Store, sessions: &Sessions, count: usize) -> Stats {
    let settings = &store.shared.settings;
    let databases = || store.databases.values().take(count);
    let mut all = databases().map(|database| of_database(store, database.id, &database.counts));
    let first = all.next().unwrap_or_default();
    let data_bytes = store.size().bytes;
    Stats {
        keyspaces: databases().flat_map(|database| keyspaces(store, database)).collect(),
        hits: first.hits,
        misses: first.misses,
        changes: first.changes,
        memory_bytes: data_bytes + sessions.remembered_bytes() + store.shared.answers.bytes(),
        data_bytes,
        default_data_bytes: first.data_bytes,
        cold_bytes: store.cache_use().cold,
        disk_reads: store.view().map_or(0, |view| view.reads(None)),
        evicted_keys: first.evicted_keys,
        maxmemory: u64::try_from(settings.maxmemory).unwrap_or_default(),
        maxmemory_policy: settings.eviction_name(),
        expired_keys: first.expired_keys,
        expired_fields: first.expired_fields,
        sessions: sessions.len(),
        scripts: first.scripts,
        script_calls: first.script_calls,
        others: all.collect(),
    }
}

fn keyspaces(store: &Store, database: &Database) -> impl Iterator<Item = KeyspaceStats> {
    database.keyspaces().filter_map(move |(db_index, keyspace)| {
        let keys = database.visible_keys(db_index, store.shared.format);
        (keys > 0 && database.ownership.is_served()).then(|| KeyspaceStats {
            database: DatabaseId(database.id),
            db_index,
            keys,
            // The count of expiring keys includes hidden keys of moving slots, so cap it.
            expiring: keyspace.expiring().min(keys),
            average_expiry_ms: keyspace.average_expiry_ms(),
            expiring_parts: keyspace.expiring_parts(),
            table_bytes: keyspace.table_bytes().bytes(Local::of(store)),
            expiry_bytes: keyspace.expiry_bytes(),
        })
    })
}

fn of_database(store: &Store, id: u32, counts: &Counts) -> DatabaseStats {
    let (hits, misses) = counts.lookups.counts();
    // A database that another shard serves is counted there.
    let database = store.databases.get(&id);
    let is_served = database.is_none_or(|database| database.ownership.is_served());
    let size = if is_served { store.served_size(id) } else { Size::default() };
    let keys = database.filter(|database| is_served && database.ownership.lacks_some()).map_or(
        size.keys,
        |database| {
            database
                .keyspaces()
                .map(|(db_index, _)| database.visible_keys(db_index, store.shared.format))
                .sum()
        },
    );
    DatabaseStats {
        database: DatabaseId(id),
        data_bytes: size.bytes,
        cold_bytes: database.map_or(0, Database::cold_bytes).min(size.bytes),
        disk_reads: store.view().map_or(0, |view| view.reads(Some(id))),
        keys,
        expired_keys: counts.expired,
        expired_fields: counts.expired_parts,
        evicted_keys: counts.evicted,
        hits,
        misses,
        changes: counts.changes,
        scripts: store.shared.scripts.stats(id),
        script_calls: counts.script_calls.counts(),
        quota_refusals: counts.refusals.quota.load(Ordering::Relaxed),
        maxmemory_refusals: counts.refusals.maxmemory.load(Ordering::Relaxed),
    }
}
