//! Numbers for `INFO` and metrics.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use meridian_command::CommandSpec;
use meridian_topology::DatabaseId;

use crate::{
    keyspace::{Counts, Size, Store},
    local::Local,
    session::Sessions,
};

/// What an engine holds. What is counted is that of the first database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Every numbered database that holds keys, in order.
    pub keyspaces: Vec<KeyspaceStats>,
    /// An estimate of all memory, in bytes; what the allocator adds is not in it.
    pub memory_bytes: usize,
    /// Keys reclaimed because their time had come, since this replica started.
    pub expired_keys: u64,
    /// Fields of hashes reclaimed because their time had come, since this replica started.
    pub expired_fields: u64,
    /// Bytes of what clients have put in: that part of it which counts against `maxmemory`.
    pub data_bytes: usize,
    /// Keys that had to go for want of memory, since this replica started.
    pub evicted_keys: u64,
    /// What `maxmemory` says, 0 for no limit.
    pub maxmemory: u64,
    /// What `maxmemory-policy` says.
    pub maxmemory_policy: &'static str,
    /// Keys that were looked for and there, since this replica started.
    pub hits: u64,
    /// Keys that were looked for and not there, since this replica started.
    pub misses: u64,
    /// Commands that changed something, since this replica started: those in EXEC and in scripts each for itself.
    pub changes: u64,
    /// Sessions of proxies.
    pub sessions: usize,
    /// Scripts and functions that are known.
    pub scripts: ScriptStats,
    /// What scripts have called, by the name of the command, since this replica started.
    pub script_calls: BTreeMap<&'static str, CallCount>,
    /// The databases besides the first that ever held something.
    pub others: Vec<DatabaseStats>,
}

/// What is counted for one of several databases, as in [`Stats`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are those of Stats")]
pub struct DatabaseStats {
    pub database: DatabaseId,
    pub data_bytes: usize,
    pub keys: usize,
    pub expired_keys: u64,
    pub expired_fields: u64,
    pub evicted_keys: u64,
    pub hits: u64,
    pub misses: u64,
    pub changes: u64,
    pub scripts: ScriptStats,
    pub script_calls: BTreeMap<&'static str, CallCount>,
}

/// What is known of scripts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptStats {
    /// Scripts that were loaded: every shard has them.
    pub loaded: usize,
    /// Scripts that were only run, here.
    pub run: usize,
    /// Libraries of functions: every shard has them.
    pub libraries: usize,
    /// Their functions.
    pub functions: usize,
    /// Bytes of the scripts' texts.
    pub script_bytes: usize,
    /// Bytes of the libraries' texts.
    pub library_bytes: usize,
}

/// How often a command was called.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCount {
    /// All calls.
    pub calls: u64,
    /// Those that were answered by an error.
    pub failed: u64,
}

/// Counts what scripts call. Reads of several threads may do so at a time.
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

/// What one numbered database holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceStats {
    /// The database it is part of.
    pub database: DatabaseId,
    /// 0 to 15.
    pub db_index: u8,
    /// Its keys.
    pub keys: usize,
    /// Those of them that have an expiry.
    pub expiring: usize,
    /// When these expire, on average; 0 if there are none.
    pub average_expiry_ms: u64,
    /// Those of them of whose values parts expire.
    pub expiring_parts: usize,
    /// Bytes of the tables in which its keys are found.
    pub table_bytes: usize,
    /// Bytes of the indexes that say when they expire.
    pub expiry_bytes: usize,
}

pub(crate) fn stats(store: &Store, sessions: &Sessions) -> Stats {
    let settings = &store.shared.settings;
    let mut all = store.databases.iter().map(|(id, database)| of_database(store, *id, &database.counts));
    let first = all.next().unwrap_or_default();
    let data_bytes = store.size().bytes;
    let mut stats = Stats {
        hits: first.hits,
        misses: first.misses,
        changes: first.changes,
        memory_bytes: data_bytes + sessions.remembered_bytes() + store.shared.answers.bytes(),
        data_bytes,
        evicted_keys: first.evicted_keys,
        maxmemory: u64::try_from(settings.maxmemory).unwrap_or_default(),
        maxmemory_policy: settings.eviction_name(),
        expired_keys: first.expired_keys,
        expired_fields: first.expired_fields,
        sessions: sessions.len(),
        scripts: first.scripts,
        script_calls: first.script_calls,
        others: all.collect(),
        ..Stats::default()
    };
    for (database, db_index, keyspace) in store.keyspaces() {
        let known = store.databases.get(&database);
        let is_served = known.is_none_or(|database| database.home.is_served());
        let keys = keyspace.keys() - known.map_or(0, |database| database.hidden_keys(db_index));
        if keys > 0 && is_served {
            let expiries = store.shared.expiries.iter().map(|index| index.bytes_of(database, db_index));
            stats.keyspaces.push(KeyspaceStats {
                database: DatabaseId(database),
                db_index,
                keys,
                // Those of slots that are on their way are among them.
                expiring: keyspace.expiring().min(keys),
                average_expiry_ms: keyspace.average_expiry_ms(),
                expiring_parts: keyspace.expiring_parts(),
                table_bytes: keyspace.table_bytes().bytes(Local::of(store)),
                expiry_bytes: expiries.sum(),
            });
        }
    }
    stats
}

fn of_database(store: &Store, id: u32, counts: &Counts) -> DatabaseStats {
    let (hits, misses) = counts.lookups.counts();
    // What is served elsewhere is counted there.
    let is_served = store.databases.get(&id).is_none_or(|database| database.home.is_served());
    let size = if is_served { store.served_size(id) } else { Size::default() };
    DatabaseStats {
        database: DatabaseId(id),
        data_bytes: size.bytes,
        keys: size.keys,
        expired_keys: counts.expired,
        expired_fields: counts.expired_parts,
        evicted_keys: counts.evicted,
        hits,
        misses,
        changes: counts.changes,
        scripts: store.shared.scripts.stats(id),
        script_calls: counts.script_calls.counts(),
    }
}
