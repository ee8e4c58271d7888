//! All metrics, each declared once. `/metrics` and `docs/reference/metrics.md` are made of this table.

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

/// What is known of a metric before it has values.
#[derive(Debug)]
pub(super) struct Description {
    /// As Prometheus knows it. That of a counter ends in `_total`.
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    pub(super) labels: &'static [&'static str],
    help: &'static str,
}

impl Description {
    /// A sentence or two.
    pub(super) fn help(&self) -> &'static str {
        self.help.trim_ascii_start()
    }
}

macro_rules! metrics {
    ($($(#[doc = $help:literal])+ $metric:ident: $kind:ident $name:literal [$($label:literal),*];)+) => {
        /// All series of one name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Metric {
            $($(#[doc = $help])+ $metric,)+
        }

        impl Metric {
            /// In the order in which they are shown.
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
    /// Always 1; the label has the version of the program.
    Build: Gauge "meridian_build_info" ["version"];
    /// When the process has started, in seconds since 1970.
    Started: Gauge "process_start_time_seconds" [];
    /// Processor time of the process.
    Cpu: Counter "process_cpu_seconds_total" [];
    /// Memory of the process, `used_memory_rss` in `INFO`.
    Resident: Gauge "process_resident_memory_bytes" [];
    /// When a certificate expires, in seconds since 1970. `role` is `own` for that of a listener, `chain` for those behind it in its file,
    /// `authority`, or `client` for one that a client or an administrator has shown in the last 25 hours and that expires within 14 days.
    Certificate: Gauge "meridian_certificate_expiry_timestamp_seconds" ["role", "file", "subject"];
    /// Always 1, for each shard in the cluster map. Every process has it, so a shard is seen even if none of its replicas runs.
    Shard: Gauge "meridian_shard_info" ["shard"];
    /// The memory limit of the database, for the sum of its `meridian_memory_bytes`. Every process has it; missing if there is no limit.
    MemoryLimit: Gauge "meridian_memory_limit_bytes" ["database", "eviction"];

    /// Connected clients.
    Clients: Gauge "meridian_clients" ["database"];
    /// Clients that wait for a key, as with `BLPOP`.
    BlockedClients: Gauge "meridian_blocked_clients" ["database"];
    /// How many clients may be connected: `maxclients`.
    ClientsLimit: Gauge "meridian_clients_limit" [];
    /// Accepted connections. One belongs to `default` until it logs in elsewhere.
    Connections: Counter "meridian_connections_total" ["database"];
    /// Refused connections.
    RejectedConnections: Counter "meridian_rejected_connections_total" ["database"];
    /// Bytes that clients have sent.
    Input: Counter "meridian_input_bytes_total" ["database"];
    /// Bytes that clients were sent.
    Output: Counter "meridian_output_bytes_total" ["database"];
    /// Executed calls, without those of scripts.
    Commands: Counter "meridian_commands_total" ["database", "command"];
    /// Executed calls that were answered by an error.
    FailedCommands: Counter "meridian_failed_commands_total" ["database", "command"];
    /// Calls that were refused before they were executed.
    RejectedCommands: Counter "meridian_rejected_commands_total" ["database", "command"];
    /// How long calls took, over all databases, without the waiting of `BLPOP`, `WAIT` and the like. Buckets are exact to a sixteenth of their bound.
    Latency: Histogram "meridian_command_duration_seconds" ["command"];
    /// Reads that a replica may answer, by their level (`session`, `bounded` or `eventual`) and by who answered: `near` is a replica near this
    /// process, `leader` the leader, because no replica was new enough.
    NearReads: Counter "meridian_near_reads_total" ["database", "level", "answered_by"];
    /// How old the answers of replicas near this process were, over all databases.
    NearAge: Histogram "meridian_near_read_age_seconds" [];
    /// Errors by their first word, such as `WRONGTYPE`. `CLUSTERDOWN`, `MISCONF`, `OOM` and `TIMEOUT` are there from 0.
    Errors: Counter "meridian_errors_total" ["database", "code"];

    /// Data of all replicas on the node, which is compared with `maxmemory`.
    Data: Gauge "meridian_node_data_bytes" ["node"];
    /// `maxmemory`. Missing if there is no limit.
    DataLimit: Gauge "meridian_node_data_limit_bytes" ["node"];
    /// How far the clock of the node is ahead of most others.
    ClockOffset: Gauge "meridian_node_clock_offset_seconds" ["node"];
    /// How long the parts of writes took on the node: `queue` until their log entry was proposed, `log` to write it to the file, `sync`
    /// until it was on disk, `majority` from the proposal until most voters had it on disk, `apply` to execute it then.
    WriteParts: Histogram "meridian_write_duration_seconds" ["node", "part"];
    /// 1 for each blocker: a difference from the desired state that needs an operator. It has a `shard` or a `database`, and
    /// `meridian status` names the remedy. Only the leader of the meta group reports it.
    Blocked: Gauge "meridian_blocked" ["shard", "database", "why"];
    /// 1 while the disk of the node is full.
    DiskFull: Gauge "meridian_node_disk_full" ["node"];
    /// 1 while the node gives its leaderships away, because it stops or should not lead.
    Draining: Gauge "meridian_node_draining" ["node"];
    /// When the certificate of the node expires, in seconds since 1970. Missing without TLS between nodes.
    CertificateExpiry: Gauge "meridian_node_certificate_expiry_timestamp_seconds" ["node"];

    /// 1 if the node leads the shard and a majority follows it. The sum over all nodes is 1.
    Leads: Gauge "meridian_replica_leads" ["node", "shard"];
    /// 1 if the replica knows who leads the shard.
    KnowsLeader: Gauge "meridian_replica_knows_leader" ["node", "shard"];
    /// 1 if the replica has stopped or cannot be opened because of an error, which the log of the node names.
    Stopped: Gauge "meridian_replica_stopped" ["node", "shard"];
    /// Raft term of the replica. It grows with every election.
    Term: Gauge "meridian_replica_term" ["node", "shard"];
    /// The last entry in the log of the replica.
    LastIndex: Gauge "meridian_replica_last_index" ["node", "shard"];
    /// Size of the newest snapshot of the replica on disk.
    SnapshotBytes: Gauge "meridian_replica_snapshot_bytes" ["node", "shard"];
    /// How old the data of the replica is at most. Only while it follows and clients read it.
    Age: Gauge "meridian_replica_age_seconds" ["node", "shard"];
    /// The last entry that the replica has applied.
    AppliedIndex: Gauge "meridian_replica_applied_index" ["node", "shard"];

    /// Log entries that a follower lacks. The label has the node of the follower.
    Lag: Gauge "meridian_follower_lag_entries" ["node", "shard"];
    /// Replicas that vote.
    Replicas: Gauge "meridian_shard_replicas" ["shard"];
    /// Of these, the leader and those that it has heard of in the last two seconds.
    ReplicasUp: Gauge "meridian_shard_replicas_up" ["shard"];
    /// Size of the log on the leader.
    LogBytes: Gauge "meridian_shard_log_bytes" ["shard"];
    /// Replicas whose data differs, or is suspected to.
    Diverged: Gauge "meridian_shard_diverged" ["shard"];
    /// Differences between replicas that this node has found as the leader.
    Mismatches: Counter "meridian_shard_mismatches_total" ["shard"];
    /// The log entry up to which the rolling hashes of all replicas are equal; 0 if they were not compared.
    ComparedIndex: Gauge "meridian_shard_compared_index" ["shard"];
    /// How long ago all replicas were equal in a full check; infinite if they never were. Only with several replicas.
    CheckAge: Gauge "meridian_shard_full_check_age_seconds" ["shard"];
    /// Data of the database in memory, counted once and not for every replica.
    Memory: Gauge "meridian_memory_bytes" ["database", "shard"];
    /// What one copy of the database takes on disk: its keys in the last snapshot, and its commands in the log since then.
    Storage: Gauge "meridian_storage_bytes" ["database", "shard"];
    /// Slots of the database that are on their way to the shard. Only while they move.
    Moving: Gauge "meridian_moving_slots" ["database", "shard"];
    /// Keys.
    Keys: Gauge "meridian_keys" ["database", "shard"];
    /// Keys with a time to live.
    ExpiringKeys: Gauge "meridian_expiring_keys" ["database", "shard"];
    /// Keys that were looked for and found.
    Hits: Counter "meridian_key_hits_total" ["database", "shard"];
    /// Keys that were looked for and not found.
    Misses: Counter "meridian_key_misses_total" ["database", "shard"];
    /// Keys that have expired.
    ExpiredKeys: Counter "meridian_expired_keys_total" ["database", "shard"];
    /// Keys that were evicted for want of memory.
    EvictedKeys: Counter "meridian_evicted_keys_total" ["database", "shard"];
}

/// The value of a series.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Integer(u64),
    Number(f64),
    /// The sum of what was observed, and how much of it was in each bucket: above the bound of the one before it, and at most
    /// its own. The last has no bound.
    Histogram {
        sum: f64,
        buckets: Vec<(f64, u64)>,
    },
}

impl From<u64> for Value {
    fn from(value: u64) -> Value {
        Value::Integer(value)
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Value {
        Value::Number(value)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Integer(u64::from(value))
    }
}

#[derive(Debug)]
struct Series {
    labels: Vec<(&'static str, String)>,
    value: Value,
}

/// The values of all metrics at one moment.
#[derive(Debug, Default)]
pub(super) struct Samples(BTreeMap<Metric, Vec<Series>>);

impl Samples {
    /// Adds a series. `labels` are the values of the metric's labels, in their order.
    pub(super) fn add(&mut self, metric: Metric, labels: &[&dyn Display], value: impl Into<Value>) {
        let names = metric.description().labels;
        debug_assert_eq!(names.len(), labels.len(), "{metric:?}");
        let labels = names.iter().zip(labels).map(|(name, value)| (*name, value.to_string()));
        let series = Series { labels: labels.collect(), value: value.into() };
        self.0.entry(metric).or_default().push(series);
    }

    /// The text that Prometheus reads, and its type.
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
            let (name, kind) = (description.name, description.kind);
            // The library adds the ending of counters.
            let stem = if kind == MetricType::Counter { name.trim_end_matches("_total") } else { name };
            let mut described = encoder.encode_descriptor(stem, description.help(), None, kind)?;
            for Series { labels, value } in all {
                let mut series = described.encode_family(labels)?;
                let is_counter = kind == MetricType::Counter;
                match value {
                    Value::Integer(value) if is_counter => {
                        series.encode_counter::<NoLabelSet, _, u64>(value, None)?;
                    }
                    Value::Number(value) if is_counter => {
                        series.encode_counter::<NoLabelSet, _, u64>(value, None)?;
                    }
                    Value::Integer(value) => series.encode_gauge(value)?,
                    Value::Number(value) => series.encode_gauge(value)?,
                    Value::Histogram { sum, buckets } => {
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
    fn the_text_is_what_prometheus_reads() {
        let mut samples = Samples::default();
        samples.add(Metric::Clients, &[&"sh\"op"], 3);
        samples.add(Metric::ClockOffset, &[&1], -0.25);
        samples.add(Metric::Commands, &[&"default", &"get"], 7);
        samples.add(Metric::Commands, &[&"default", &"config get"], 1);
        let buckets = vec![(0.00005, 2), (0.5, 1), (f64::INFINITY, 1)];
        samples.add(Metric::Latency, &[&"get"], Value::Histogram { sum: 1.5, buckets });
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
