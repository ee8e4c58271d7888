//! Puts a leader's figures into the message from which `INFO` and the metrics are made.

use std::{collections::BTreeMap, time::Duration};

use meridian_engine::{CallCount, DatabaseStats, KeyspaceStats, ScriptStats};
use meridian_proto::exec::{
    CommandCalls, DatabaseStatistics, FollowerStatistics, IndexStatistics, KeyspaceStatistics,
    ScriptStatistics, ShardStatistics,
};
use meridian_topology::DatabaseId;

use super::{Shard, figures::Figures};

impl Shard {
    /// The statistics for the default database and `databases`; `None` if there are no [figures](Shard::figures).
    pub(super) fn statistics(&self, databases: &[DatabaseId]) -> Option<ShardStatistics> {
        let figures = self.figures()?;
        let totals = &figures.totals;
        let now_ms = self.now_ms();
        let others = databases.iter().filter(|id| **id != DatabaseId::DEFAULT);
        let others = others.filter_map(|id| figures.databases.get(id));
        let keyspaces = totals.keyspaces.iter().chain(others.clone().flat_map(|other| &other.keyspaces));
        let (freed_values, values_to_free) = self.freed_values();
        let status = self.group.status();
        let followers = status.voters.iter().filter(|voter| Some(**voter) != status.leader).map(|voter| {
            FollowerStatistics {
                node: voter.0,
                matched: status.matched.get(voter).copied().unwrap_or_default(),
                silent_ms: status.silent_for.get(voter).map(|silent| silent.as_millis() as u64),
            }
        });
        Some(ShardStatistics {
            shard: self.id.0,
            age_ms: figures.measured_at.elapsed().as_millis() as u64,
            keyspaces: keyspaces.map(|one| keyspace(one, now_ms)).collect(),
            memory_bytes: totals.memory_bytes as u64,
            expired_keys: totals.expired_keys,
            expired_fields: totals.expired_fields,
            hits: totals.hits,
            misses: totals.misses,
            changes: totals.changes,
            evicted_keys: totals.evicted_keys,
            node_data_bytes: self.node_data_bytes() as u64,
            maxmemory: totals.maxmemory,
            maxmemory_policy: totals.maxmemory_policy.to_owned(),
            scripts: Some(scripts(&totals.scripts)),
            script_calls: command_calls(&totals.script_calls),
            databases: others
                .map(|other| database(&other.stats, self.state.busy().of(other.stats.database)))
                .collect(),
            node_data_bytes_peak: self.node_data_bytes_peak() as u64,
            last_index: status.last_index,
            log_bytes: status.log_bytes,
            log_begins_behind: status.purged,
            freed_values,
            values_to_free,
            followers: followers.collect(),
            indexes: self.index_statistics(&figures),
            term: Some(status.term),
            default_data_bytes: totals.default_data_bytes as u64,
            cold_bytes: totals.cold_bytes as u64,
            disk_reads: totals.disk_reads,
            maxdata: self.state.data_limit().unwrap_or(0) as u64,
        })
    }

    fn index_statistics(&self, figures: &Figures) -> Vec<IndexStatistics> {
        let mut bytes: BTreeMap<DatabaseId, u64> = BTreeMap::new();
        for state in self.index_states() {
            *bytes.entry(state.database).or_default() += state.bytes as u64;
        }
        let statistics = figures.index_counts.iter().map(|(database, count)| IndexStatistics {
            database: database.0,
            count: *count as u64,
            memory_bytes: bytes.get(database).copied().unwrap_or(0),
        });
        statistics.collect()
    }
}

fn keyspace(keyspace: &KeyspaceStats, now_ms: u64) -> KeyspaceStatistics {
    KeyspaceStatistics {
        database: keyspace.database.0,
        db_index: u32::from(keyspace.db_index),
        keys: keyspace.keys as u64,
        expiring: keyspace.expiring as u64,
        expiring_parts: keyspace.expiring_parts as u64,
        average_ttl_ms: keyspace.average_expiry_ms.saturating_sub(now_ms),
        table_bytes: keyspace.table_bytes as u64,
        expiry_bytes: keyspace.expiry_bytes as u64,
    }
}

fn database(stats: &DatabaseStats, busy: Duration) -> DatabaseStatistics {
    DatabaseStatistics {
        database: stats.database.0,
        data_bytes: stats.data_bytes as u64,
        cold_bytes: stats.cold_bytes as u64,
        disk_reads: stats.disk_reads,
        expired_keys: stats.expired_keys,
        expired_fields: stats.expired_fields,
        evicted_keys: stats.evicted_keys,
        hits: stats.hits,
        misses: stats.misses,
        changes: stats.changes,
        scripts: Some(scripts(&stats.scripts)),
        script_calls: command_calls(&stats.script_calls),
        busy_micros: busy.as_micros() as u64,
    }
}

fn scripts(scripts: &ScriptStats) -> ScriptStatistics {
    ScriptStatistics {
        loaded: scripts.loaded as u64,
        run: scripts.run as u64,
        libraries: scripts.libraries as u64,
        functions: scripts.functions as u64,
        script_bytes: scripts.script_bytes as u64,
        library_bytes: scripts.library_bytes as u64,
    }
}

fn command_calls(calls: &BTreeMap<&'static str, CallCount>) -> Vec<CommandCalls> {
    let calls = calls.iter().map(|(name, count)| CommandCalls {
        name: (*name).to_owned(),
        calls: count.calls,
        failed: count.failed,
    });
    calls.collect()
}
