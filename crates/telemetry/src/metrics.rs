//! Declares all metrics in one table, from which `/metrics` and `docs/reference/metrics.md` are generated.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet, prometheus_text},
    metrics::MetricType,
    registry::Registry,
};

/// The static description of a metric.
#[derive(Debug)]
pub(super) struct Description {
    /// The Prometheus name. A counter's name ends in `_total`.
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    pub(super) labels: &'static [&'static str],
    help: &'static str,
}

impl Description {
    /// The help text, from the metric's doc comment.
    pub(super) fn help(&self) -> &'static str {
        self.help.trim_ascii_start()
    }
}

macro_rules! metrics {
    ($($(#[doc = $help:literal])+ $metric:ident: $kind:ident $name:literal [$($label:literal),*];)+) => {
        /// A metric family: all series with the same name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Metric {
            $($(#[doc = $help])+ $metric,)+
        }

        impl Metric {
            /// All metrics, in output order.
            #[cfg(test)]
            pub(super) const ALL: &[Metric] = &[$(Metric::$metric),+];

            pub(super) const fn description(self) -> Description {
                match self {
                    $(Metric::$metric => Description {
                        name: $name,
                        kind: MetricType::$kind,
                        labels: &[$($label),*],
                        help: concat!($($help),+),
                    },)+
                }
            }
        }
    };
}

metrics! {
    /// Always 1. The label holds the program's version.
    Build: Gauge "meridian_build_info" ["version"];
    /// Start time of the process, in seconds since 1970.
    Started: Gauge "process_start_time_seconds" [];
    /// CPU time used by the process.
    Cpu: Counter "process_cpu_seconds_total" [];
    /// Resident memory of the process, `used_memory_rss` in `INFO`.
    Resident: Gauge "process_resident_memory_bytes" [];
    /// Expiry time of a certificate, in seconds since 1970. `role` is `own` for a listener's certificate, `chain` for
    /// the certificates after it in its file, `authority` for a CA, or `client` for one that a client or an
    /// administrator presented in the last 25 hours and that expires soon.
    Certificate: Gauge "meridian_certificate_expiry_timestamp_seconds" ["role", "file", "subject"];
    /// Always 1, for each shard in the cluster map. Every process reports it, so a shard is visible even if none of
    /// its replicas is running.
    Shard: Gauge "meridian_shard_info" ["shard"];
    /// Memory limit of the database, which applies to the sum of its `meridian_memory_bytes`. Every process reports
    /// it. Absent if there is no limit.
    MemoryLimit: Gauge "meridian_memory_limit_bytes" ["database", "eviction"];

    /// Connected clients.
    Clients: Gauge "meridian_clients" ["database"];
    /// Clients blocked in a command such as `BLPOP`.
    BlockedClients: Gauge "meridian_blocked_clients" ["database"];
    /// Memory that the process keeps for a database's clients, by pool.
    ClientMemory: Gauge "meridian_client_memory_bytes" ["database", "pool"];
    /// The bound of that pool. Absent if there is none.
    ClientMemoryLimit: Gauge "meridian_client_memory_limit_bytes" ["database", "pool"];
    /// Maximum number of connected clients, `maxclients`.
    ClientsLimit: Gauge "meridian_clients_limit" [];
    /// Accepted connections. A connection belongs to `default` until it authenticates to another database.
    Connections: Counter "meridian_connections_total" ["database"];
    /// Rejected connections.
    RejectedConnections: Counter "meridian_rejected_connections_total" ["database"];
    /// Failed logins. `port` is `client` for Redis and HTTP clients, or `admin` for the administration port.
    FailedLogins: Counter "meridian_failed_logins_total" ["port"];
    /// Commands, transactions and scripts over several shards that this process has coordinated. `outcome` is
    /// `executed`, `refused` with nothing applied, or `unknown`.
    Transactions: Counter "meridian_cross_shard_transactions_total" ["outcome"];
    /// Their repeated attempts, after a conflict, a slot move or the loss of a leader.
    TransactionRetries: Counter "meridian_cross_shard_retries_total" [];
    /// How often this process has sent a command again because it had met the lock of such a transaction.
    LockWaits: Counter "meridian_cross_shard_lock_waits_total" [];
    /// Bytes received from clients.
    Input: Counter "meridian_input_bytes_total" ["database"];
    /// Bytes sent to clients.
    Output: Counter "meridian_output_bytes_total" ["database"];
    /// Executed commands, excluding those called by scripts.
    Commands: Counter "meridian_commands_total" ["database", "command"];
    /// Executed commands that returned an error.
    FailedCommands: Counter "meridian_failed_commands_total" ["database", "command"];
    /// Commands rejected before execution.
    RejectedCommands: Counter "meridian_rejected_commands_total" ["database", "command"];
    /// Time that a command has waited for its reply, over all databases. In a pipeline, that includes the commands that are
    /// answered with it. It excludes the time blocked in `BLPOP`, `WAIT` and similar commands. The buckets and the sum are
    /// accurate to a sixteenth.
    Latency: Histogram "meridian_command_duration_seconds" ["command"];
    /// Follower reads by level (`session`, `bounded` or `eventual`). `answered_by` is `near` for a replica near this
    /// process, or `leader` for a fallback to the leader because no replica was fresh enough.
    NearReads: Counter "meridian_near_reads_total" ["database", "level", "answered_by"];
    /// Staleness of the follower reads that nearby replicas answered, over all databases.
    NearAge: Histogram "meridian_near_read_age_seconds" [];
    /// Error replies by error code, such as `WRONGTYPE`. `CLUSTERDOWN`, `MISCONF`, `OOM` and `TIMEOUT` are reported as
    /// 0 before they first occur.
    Errors: Counter "meridian_errors_total" ["database", "code"];

    /// Size of the data on the node to which `maxmemory` applies. With `maxdata`, that is what cannot leave memory.
    Data: Gauge "meridian_node_data_bytes" ["node"];
    /// The value of `maxmemory`. Absent if there is no limit.
    DataLimit: Gauge "meridian_node_data_limit_bytes" ["node"];
    /// Size of the data of all replicas on the node, in memory and on disk.
    Stored: Gauge "meridian_node_stored_bytes" ["node"];
    /// The most of that which the node may hold: `maxdata`, or else `maxmemory`, or else what its machine has room for.
    StoredLimit: Gauge "meridian_node_stored_limit_bytes" ["node"];
    /// The part of the node's data that is in memory.
    Cached: Gauge "meridian_node_cached_bytes" ["node"];
    /// The size of the node's cache, beyond which keys leave memory.
    CacheLimit: Gauge "meridian_node_cache_limit_bytes" ["node"];
    /// Keys that commands have read from the node's disk.
    DiskReads: Counter "meridian_node_disk_reads_total" ["node"];
    /// How far the node's clock is ahead of the clocks of most other nodes.
    ClockOffset: Gauge "meridian_node_clock_offset_seconds" ["node"];
    /// Duration of each phase of a write on the node: `queue` until its log entry is proposed, `log` to write the
    /// entry to the file, `sync` until it is on disk, `majority` from the proposal until a quorum has it on disk, and
    /// `apply` to execute it.
    WriteParts: Histogram "meridian_write_duration_seconds" ["node", "part"];
    /// 1 for each blocker: a difference from the desired state that needs an operator. It has a `shard` or a `database`, and
    /// `meridian status` names the remedy. Only the leader of the meta group reports it.
    Blocked: Gauge "meridian_blocked" ["shard", "database", "why"];
    /// The size of the node's last heartbeat to the leader of the meta group, with its response.
    HeartbeatBytes: Gauge "meridian_heartbeat_bytes" ["node"];
    /// The nodes to add to a region in which a node is short of memory, and no other has room for its replicas. Only the leader of
    /// the meta group reports it.
    NodesMissing: Gauge "meridian_nodes_missing" ["region"];
    /// Age of the database's last good scheduled backup. Without one, the time for which the schedule has covered the
    /// database. Only the leader of the meta group reports the metrics of backups.
    BackupAge: Gauge "meridian_backup_age_seconds" ["database"];
    /// Duration of the restore test of the database's last good backup.
    BackupTest: Gauge "meridian_backup_test_duration_seconds" ["database"];
    /// 1 for each problem of scheduled backups: `destination_lost`, `too_old`, `failed`, `test_failed`, `archive_lags`, `rpo_missed` or
    /// `rto_missed`. `failed` without a `database` means that the last backup failed as a whole, or that its pruning did.
    BackupProblem: Gauge "meridian_backup_problem" ["database", "problem"];
    /// Monthly budget of the database, in the currency of the price list. Like the next one, only from the meta leader.
    Budget: Gauge "meridian_budget" ["database"];
    /// Cost since the start of the month of a database that has a budget.
    MonthCost: Gauge "meridian_month_cost" ["database"];
    /// Age of the database's oldest change that is not archived yet; 0 if there is none.
    ArchiveLag: Gauge "meridian_archive_lag_seconds" ["database"];
    /// Size of the changes that wait on the node's disk for the archive. Like the next two, only while there is an archive.
    SpoolBytes: Gauge "meridian_archive_spool_bytes" ["node"];
    /// Changes that the node's spool has dropped at its limit. They become a gap unless another replica has them.
    SpoolDropped: Counter "meridian_archive_spool_dropped_bytes_total" ["node"];
    /// Gaps in the archive that the node has reported.
    ArchiveGaps: Counter "meridian_archive_gaps_total" ["node"];
    /// Size of the changes that the node keeps in memory for Redis replicas and for the way back of a migration.
    ReplicationBacklog: Gauge "meridian_replication_backlog_bytes" ["node"];
    /// 1 for the step of the database's migration from a Redis. Only the leader of the meta group reports the metrics of
    /// such migrations.
    LiveStep: Gauge "meridian_live_migration_step" ["database", "step"];
    /// 1 if the migration has reported an error, or nothing for 30 seconds; otherwise 0.
    LiveStalled: Gauge "meridian_live_migration_stalled" ["database"];
    /// Keys that the migration's current or last copy has written.
    LiveCopied: Gauge "meridian_live_migration_copied_keys" ["database"];
    /// Keys at the migration's source.
    LiveSourceKeys: Gauge "meridian_live_migration_source_keys" ["database"];
    /// Size of the writes that the following side lacks: the database before the cutover, and then the source.
    LiveLagBytes: Gauge "meridian_live_migration_lag_bytes" ["database"];
    /// Age of the oldest write that the following side lacks, as of the migration's last report.
    LiveLag: Gauge "meridian_live_migration_lag_seconds" ["database"];
    /// 1 for each finding of `meridian doctor` that is critical or a warning, and not muted. `database` is set if it is about
    /// one. The leader of the meta group reports the findings; so do nodes that have a webhook or see no such leader.
    Finding: Gauge "meridian_finding" ["check", "severity", "subject", "database"];
    /// 1 for the state of each database: `ok`, `degraded`, `partly_down`, `down` or `unknown`. Reported with the findings.
    DatabaseState: Gauge "meridian_database_state" ["database", "state"];
    /// Age of the health check that the findings come from.
    HealthAge: Gauge "meridian_health_check_age_seconds" [];
    /// Free space on the volume of the node's data directory.
    DiskFree: Gauge "meridian_node_disk_free_bytes" ["node"];
    /// Size of that volume.
    DiskSize: Gauge "meridian_node_disk_size_bytes" ["node"];
    /// 1 while the node's disk is full.
    DiskFull: Gauge "meridian_node_disk_full" ["node"];
    /// 1 while the node transfers its leaderships away, because it is stopping or should not lead.
    Draining: Gauge "meridian_node_draining" ["node"];
    /// Expiry time of the node's certificate, in seconds since 1970. Absent without TLS between nodes.
    CertificateExpiry: Gauge "meridian_node_certificate_expiry_timestamp_seconds" ["node"];

    /// 1 if the node leads the shard and a quorum follows it. The sum over all nodes is 1.
    Leads: Gauge "meridian_replica_leads" ["node", "shard"];
    /// 1 if the replica knows the shard's leader.
    KnowsLeader: Gauge "meridian_replica_knows_leader" ["node", "shard"];
    /// 1 if an error has stopped the replica or keeps it from opening. The node's log has the error.
    Stopped: Gauge "meridian_replica_stopped" ["node", "shard"];
    /// Raft term of the replica. It grows with every election.
    Term: Gauge "meridian_replica_term" ["node", "shard"];
    /// Index of the last entry in the replica's log.
    LastIndex: Gauge "meridian_replica_last_index" ["node", "shard"];
    /// Transactions over shards that hold locks in the replica.
    Prepared: Gauge "meridian_replica_prepared_transactions" ["node", "shard"];
    /// How long the oldest of them has held its locks; 0 if there is none.
    LockAge: Gauge "meridian_replica_oldest_lock_seconds" ["node", "shard"];
    /// Search indexes of the replica, in all databases. The search metrics are absent if it has none.
    Indexes: Gauge "meridian_search_indexes" ["node", "shard"];
    /// Search indexes that are not built yet, including paused ones.
    IndexesBuilding: Gauge "meridian_search_indexes_building" ["node", "shard"];
    /// Search indexes whose build waits for memory.
    IndexesPaused: Gauge "meridian_search_indexes_paused" ["node", "shard"];
    /// Documents in search indexes, including those that do not fit the schema.
    IndexDocuments: Gauge "meridian_search_documents" ["node", "shard"];
    /// Memory of search indexes.
    IndexBytes: Gauge "meridian_search_memory_bytes" ["node", "shard"];
    /// Changed keys that search indexes have yet to read.
    IndexMarks: Gauge "meridian_search_pending_keys" ["node", "shard"];
    /// Vectors that are not in their HNSW graph yet. Queries scan them.
    UnlinkedVectors: Gauge "meridian_search_unlinked_vectors" ["node", "shard"];
    /// Documents of the existing indexes that have differed from their keys, and were repaired.
    IndexMismatches: Gauge "meridian_search_mismatches" ["node", "shard"];
    /// Internal errors that have caused a rebuild of one of the existing indexes.
    IndexCrashes: Gauge "meridian_search_crashes" ["node", "shard"];
    /// Size of the replica's latest snapshot on disk.
    SnapshotBytes: Gauge "meridian_replica_snapshot_bytes" ["node", "shard"];
    /// Upper bound on the replica's staleness. Present only while it is a follower that serves reads.
    Age: Gauge "meridian_replica_age_seconds" ["node", "shard"];
    /// Index of the last entry that the replica has applied.
    AppliedIndex: Gauge "meridian_replica_applied_index" ["node", "shard"];

    /// Number of log entries by which a follower lags behind the leader. `node` is the follower's node.
    Lag: Gauge "meridian_follower_lag_entries" ["node", "shard"];
    /// Voting replicas of the shard.
    Replicas: Gauge "meridian_shard_replicas" ["shard"];
    /// Voting replicas that are up: the leader, and the followers that it has heard from in the last two seconds.
    ReplicasUp: Gauge "meridian_shard_replicas_up" ["shard"];
    /// Size of the log on the leader.
    LogBytes: Gauge "meridian_shard_log_bytes" ["shard"];
    /// Replicas whose data has diverged or is suspected to have diverged.
    Diverged: Gauge "meridian_shard_diverged" ["shard"];
    /// Mismatches between replicas that this node has detected as the leader.
    Mismatches: Counter "meridian_shard_mismatches_total" ["shard"];
    /// Log index up to which the rolling hashes of all replicas match; 0 if they have not been compared.
    ComparedIndex: Gauge "meridian_shard_compared_index" ["shard"];
    /// Time since a full check last found all replicas equal; infinite if none has. Present only for shards with
    /// several replicas.
    CheckAge: Gauge "meridian_shard_full_check_age_seconds" ["shard"];
    /// Size of the database's data in memory, counted once rather than per replica.
    Memory: Gauge "meridian_memory_bytes" ["database", "shard"];
    /// Disk usage of one replica of the database: its keys in the last snapshot, plus its commands in the log since then.
    Storage: Gauge "meridian_storage_bytes" ["database", "shard"];
    /// Slots of the database that are migrating to the shard. Present only during a migration.
    Moving: Gauge "meridian_moving_slots" ["database", "shard"];
    /// Number of keys.
    Keys: Gauge "meridian_keys" ["database", "shard"];
    /// Keys with a time to live.
    ExpiringKeys: Gauge "meridian_expiring_keys" ["database", "shard"];
    /// Key lookups that found the key.
    Hits: Counter "meridian_key_hits_total" ["database", "shard"];
    /// Key lookups that did not find the key.
    Misses: Counter "meridian_key_misses_total" ["database", "shard"];
    /// Keys that have expired.
    ExpiredKeys: Counter "meridian_expired_keys_total" ["database", "shard"];
    /// Keys evicted because of a memory limit.
    EvictedKeys: Counter "meridian_evicted_keys_total" ["database", "shard"];
}

/// The value of a series.
#[derive(Clone, Debug, PartialEq, derive_more::From)]
pub(super) enum SeriesValue {
    Integer(u64),
    Number(f64),
    /// The sum of all observations, and each bucket's upper bound and count. Counts are not cumulative: a bucket holds
    /// the observations above the previous bound, up to and including its own. The last bound is infinite.
    #[from(skip)]
    Histogram {
        sum: f64,
        buckets: Vec<(f64, u64)>,
    },
}

impl From<bool> for SeriesValue {
    fn from(value: bool) -> SeriesValue {
        SeriesValue::Integer(u64::from(value))
    }
}

/// The names and values of a series' labels.
pub(super) type Labels = Vec<(&'static str, String)>;

#[derive(Debug)]
pub(super) struct Series {
    pub(super) labels: Labels,
    pub(super) value: SeriesValue,
}

/// The values of all metrics at one moment.
#[derive(Debug, Default)]
pub(super) struct Samples(pub(super) BTreeMap<Metric, Vec<Series>>);

impl Samples {
    /// Adds a series. `labels` are the values of the metric's labels, in their order.
    pub(super) fn add(&mut self, metric: Metric, labels: &[&dyn Display], value: impl Into<SeriesValue>) {
        let names = metric.description().labels;
        debug_assert_eq!(names.len(), labels.len(), "{metric:?}");
        let labels = names.iter().zip(labels).map(|(name, value)| (*name, value.to_string()));
        let series = Series { labels: labels.collect(), value: value.into() };
        self.0.entry(metric).or_default().push(series);
    }

    /// Encodes the samples in the Prometheus text format. Returns the content type and the text.
    pub(super) fn text(self) -> (&'static str, String) {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("writing to a String cannot fail");
        (prometheus_text::CONTENT_TYPE, text)
    }
}

impl Collector for Samples {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (metric, all) in &self.0 {
            let description = metric.description();
            let name = description.name;
            let kind = description.kind;
            // The library appends `_total` to the names of counters.
            let stem = if kind == MetricType::Counter { name.trim_end_matches("_total") } else { name };
            let mut described = encoder.encode_descriptor(stem, description.help(), None, kind)?;
            for Series { labels, value } in all {
                let mut series = described.encode_family(labels)?;
                let is_counter = kind == MetricType::Counter;
                match value {
                    SeriesValue::Integer(value) if is_counter => {
                        series.encode_counter::<NoLabelSet, _, u64>(value, None)?;
                    }
                    SeriesValue::Number(value) if is_counter => {
                        series.encode_counter::<NoLabelSet, _, u64>(value, None)?;
                    }
                    SeriesValue::Integer(value) => series.encode_gauge(value)?,
                    SeriesValue::Number(value) => series.encode_gauge(value)?,
                    SeriesValue::Histogram { sum, buckets } => {
                        let count = buckets.iter().map(|(_, count)| count).sum();
                        series.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_use_the_prometheus_text_format() {
        let mut samples = Samples::default();
        samples.add(Metric::Clients, &[&"sh\"op"], 3);
        samples.add(Metric::ClockOffset, &[&1], -0.25);
        samples.add(Metric::Commands, &[&"default", &"get"], 7);
        samples.add(Metric::Commands, &[&"default", &"config get"], 1);
        let buckets = vec![(0.00005, 2), (0.5, 1), (f64::INFINITY, 1)];
        samples.add(Metric::Latency, &[&"get"], SeriesValue::Histogram { sum: 1.5, buckets });
        let (kind, text) = samples.text();
        assert_eq!(kind, "text/plain; version=0.0.4; charset=utf-8");
        let values: Vec<&str> = text.lines().filter(|line| !line.starts_with("# HELP ")).collect();
        assert_eq!(
            values,
            [
                "# TYPE meridian_clients gauge",
                r#"meridian_clients{database="sh\"op"} 3"#,
                "# TYPE meridian_commands_total counter",
                r#"meridian_commands_total{database="default",command="get"} 7"#,
                r#"meridian_commands_total{database="default",command="config get"} 1"#,
                "# TYPE meridian_command_duration_seconds histogram",
                r#"meridian_command_duration_seconds_bucket{command="get",le="5e-05"} 2"#,
                r#"meridian_command_duration_seconds_bucket{command="get",le="0.5"} 3"#,
                r#"meridian_command_duration_seconds_bucket{command="get",le="+Inf"} 4"#,
                r#"meridian_command_duration_seconds_sum{command="get"} 1.5"#,
                r#"meridian_command_duration_seconds_count{command="get"} 4"#,
                "# TYPE meridian_node_clock_offset_seconds gauge",
                r#"meridian_node_clock_offset_seconds{node="1"} -0.25"#,
            ]
        );
        assert!(text.starts_with("# HELP meridian_clients Connected clients.\n"), "{text}");
    }

    #[test]
    fn names_are_unique_and_counters_end_in_total() {
        let names: std::collections::BTreeSet<&str> =
            Metric::ALL.iter().map(|metric| metric.description().name).collect();
        assert_eq!(names.len(), Metric::ALL.len());
        for metric in Metric::ALL {
            let Description { name, kind, .. } = metric.description();
            assert_eq!(name.ends_with("_total"), kind == MetricType::Counter, "{name}");
        }
    }
}
