//! Collects the values of all metrics. Client metrics come from the same counters as `INFO`, and node and replica
//! metrics from the same as `meridian status`.
//!
//! The number of series is bounded: only the oldest databases have their own. The others are summed where a sum has a meaning,
//! and have their own only for a problem.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use meridian_admin::status::{BackupProblem, BackupStatus, MigrationSummary};
use meridian_doctor::HealthCheck;
use meridian_node::{IndexState, Member, NodeObserver};
use meridian_proto::admin::{Blocker, ReplicaStatus, StatusResponse, blocker::Subject};
use meridian_proxy::{
    DatabaseMetrics, DatabaseState, LATENCY_LIMITS, OTHER_DATABASES, ProcessStats, REPLICA_TIMEOUT,
};
use meridian_router::{
    ShardStatistics, TransactionCounts,
    local::{Replica, Replicas},
};
use meridian_rt::{clock::wall_ms, net::tls::Expiry};
use meridian_topology::{ClusterMap, DatabaseId, LABELLED_DATABASES_MAX, Money, ShardId, slot_count};

use super::metrics::{Metric, Samples, SeriesValue};

/// The buckets of a write's stages end at this many powers of two, from a microsecond to eight seconds.
const WRITE_BUCKETS: u32 = 24;

/// Adds the metrics of the process itself. `started` is its start time in seconds since 1970.
pub(super) fn process(samples: &mut Samples, started: f64) {
    let process = ProcessStats::read();
    samples.add(Metric::Build, &[&env!("CARGO_PKG_VERSION")], 1);
    samples.add(Metric::Started, &[], started);
    samples.add(Metric::Cpu, &[], process.cpu_seconds());
    samples.add(Metric::Resident, &[], process.resident);
}

/// Adds the expiry times of the certificates that the process's connections depend on.
pub(super) fn certificates(samples: &mut Samples, expiries: &[Expiry]) {
    for Expiry { role, file, subject, at, .. } in expiries {
        samples.add(Metric::Certificate, &[&role.into_str(), file, subject], *at as f64);
    }
}

/// Adds the metrics from the cluster map, which every process has.
pub(super) fn cluster(samples: &mut Samples, map: &ClusterMap) {
    let others = map.shards.keys().filter(|shard| **shard != ShardId::META);
    for shard in others.chain([&ShardId::META]) {
        samples.add(Metric::Shard, &[&shard.label()], 1);
    }
    for database in map
        .databases
        .values()
        .take(LABELLED_DATABASES_MAX)
        .filter(|one| !one.dropped && one.memory_limit() > 0)
    {
        let limits = &database.limits;
        let eviction = if limits.eviction.is_empty() { "noeviction" } else { &limits.eviction };
        samples.add(Metric::MemoryLimit, &[&database.name, &eviction], database.memory_limit());
    }
}

/// Adds the findings of the latest of these health checks.
pub(super) fn health(samples: &mut Samples, checks: impl Iterator<Item = Arc<HealthCheck>>) {
    let Some(check) = checks.max_by_key(|check| check.diagnosis.time_ms) else { return };
    for finding in check.firing.iter().filter(|finding| finding.is_problem()).take(LABELLED_DATABASES_MAX) {
        let database = finding.database.as_deref().unwrap_or_default();
        samples.add(Metric::Finding, &[&finding.check, &finding.severity, &finding.subject, &database], true);
    }
    let mut states = check.diagnosis.states();
    for (database, state) in states.by_ref().take(LABELLED_DATABASES_MAX) {
        samples.add(Metric::DatabaseState, &[&database.name, &state.into_str()], true);
    }
    for state in states.map(|(_, state)| state.into_str()).collect::<BTreeSet<_>>() {
        samples.add(Metric::DatabaseState, &[&OTHER_DATABASES, &state], true);
    }
    samples.add(Metric::HealthAge, &[], check.diagnosis.findings(false).age_ms as f64 / 1e3);
}

fn transactions(samples: &mut Samples, counts: &TransactionCounts) {
    for (outcome, count) in
        [("executed", &counts.executed), ("refused", &counts.refused), ("unknown", &counts.unknown)]
    {
        samples.add(Metric::Transactions, &[&outcome], count.load(Ordering::Relaxed));
    }
    samples.add(Metric::TransactionRetries, &[], counts.retries.load(Ordering::Relaxed));
    samples.add(Metric::LockWaits, &[], counts.lock_waits.load(Ordering::Relaxed));
}

/// Adds the metrics of this process's clients.
pub(super) fn clients(samples: &mut Samples, db: &DatabaseState) {
    samples.add(Metric::ClientsLimit, &[], db.process().settings().max_clients);
    samples.add(Metric::FailedLogins, &[&"client"], db.process().failed_logins());
    transactions(samples, db.process().transaction_counts());
    let (databases, mut others) = db.process().metrics();
    let has_others = db.process().map().databases.len() > LABELLED_DATABASES_MAX;
    for database in databases.iter().chain(has_others.then_some(&others)) {
        let name = &database.name;
        samples.add(Metric::Clients, &[name], database.clients);
        samples.add(Metric::BlockedClients, &[name], database.blocked_clients);
        for pool in &database.pools {
            samples.add(Metric::ClientMemory, &[name, &pool.name], pool.bytes);
            if let Some(limit) = pool.limit {
                samples.add(Metric::ClientMemoryLimit, &[name, &pool.name], limit);
            }
        }
        samples.add(Metric::Connections, &[name], database.connections);
        samples.add(Metric::RejectedConnections, &[name], database.rejected_connections);
        samples.add(Metric::Input, &[name], database.input_bytes);
        samples.add(Metric::Output, &[name], database.output_bytes);
        for command in &database.commands {
            let labels: [&dyn std::fmt::Display; 2] = [name, &command.name];
            samples.add(Metric::Commands, &labels, command.calls);
            samples.add(Metric::FailedCommands, &labels, command.failed);
            samples.add(Metric::RejectedCommands, &labels, command.rejected);
        }
        for reads in &database.follower_reads {
            for (answered_by, count) in [("near", reads.near), ("leader", reads.forwarded)] {
                if count > 0 {
                    samples.add(Metric::NearReads, &[name, &reads.level, &answered_by], count);
                }
            }
        }
        for (code, count) in &database.errors {
            samples.add(Metric::Errors, &[name, code], *count);
        }
    }
    for (database, code) in db.process().unseen_errors(&databases) {
        samples.add(Metric::Errors, &[&database, &code], 0);
    }
    for database in databases.iter() {
        others.add(database, false);
    }
    latencies(samples, others);
}

/// Builds a histogram in seconds from a sum in microseconds and the counts of the buckets that [`LATENCY_LIMITS`]
/// bounds.
fn histogram(micros: u64, counts: Vec<u64>) -> SeriesValue {
    let limits = LATENCY_LIMITS.iter().map(|limit| seconds(*limit)).chain([f64::INFINITY]);
    SeriesValue::Histogram { sum: seconds(micros), buckets: limits.zip(counts).collect() }
}

/// Adds the histograms of `all` databases together: a label for the database would create too many series.
fn latencies(samples: &mut Samples, all: DatabaseMetrics) {
    for command in all.commands.into_iter().filter(|command| !command.latency.is_empty()) {
        samples.add(Metric::Latency, &[&command.name], histogram(command.micros, command.latency));
    }
    let (micros, counts) = all.follower_read_staleness;
    if counts.iter().any(|count| *count > 0) {
        samples.add(Metric::NearAge, &[], histogram(micros, counts));
    }
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// Adds where the data of a node lies.
fn node_data(samples: &mut Samples, status: &StatusResponse) {
    let node = status.node;
    if let Some(cache) = status.cache {
        samples.add(Metric::Stored, &[&node], status.data_bytes);
        samples.add(Metric::StoredLimit, &[&node], cache.data_limit_bytes());
        samples.add(Metric::Cached, &[&node], status.data_bytes.saturating_sub(cache.cold_bytes));
        samples.add(Metric::CacheLimit, &[&node], cache.cache_bytes);
        samples.add(Metric::DiskReads, &[&node], cache.disk_reads);
    }
}

/// Adds the metrics of a node and its replicas. There are none until the node has joined a cluster.
pub(super) fn node(samples: &mut Samples, observer: &NodeObserver) {
    let (Some(member), Some(status)) = (observer.member(), observer.status()) else { return };
    let node = status.node;
    samples.add(Metric::FailedLogins, &[&"admin"], member.logins.failed());
    samples.add(Metric::Data, &[&node], member.shards.memory().pinned_bytes() as u64);
    node_data(samples, &status);

    if let Some(offset) = status.clock_offset_ms {
        samples.add(Metric::ClockOffset, &[&node], offset as f64 / 1e3);
    }
    let limits: Vec<u64> = (0..WRITE_BUCKETS).map(|power| 1 << power).collect();
    for (part, times) in member.write_parts() {
        let bounds = limits.iter().copied().map(seconds).chain([f64::INFINITY]);
        let buckets = bounds.zip(times.between(&limits)).collect();
        let value = SeriesValue::Histogram { sum: seconds(times.sum_micros()), buckets };
        samples.add(Metric::WriteParts, &[&node, &part], value);
    }
    disk(samples, &status);
    status.review.iter().flat_map(|review| &review.blockers).for_each(|one| blocker(samples, one));
    samples.add(Metric::HeartbeatBytes, &[&node], member.heartbeat_bytes());
    samples.add(Metric::Draining, &[&node], status.draining);
    if let Some(expires) = status.certificate_expires_s {
        samples.add(Metric::CertificateExpiry, &[&node], expires as f64);
    }
    status.replicas.iter().for_each(|one| replica(samples, &status, one));
    let is_open = |shard: &ShardId| status.replicas.iter().any(|one| one.shard == shard.0);
    for shard in member.unopened().iter().filter(|shard| !is_open(shard)) {
        samples.add(Metric::Stopped, &[&node, &shard.label()], true);
    }
    for shard in member.shards.all() {
        let labels: [&dyn std::fmt::Display; 2] = [&node, &shard.id()];
        samples.add(Metric::SnapshotBytes, &labels, shard.snapshot_bytes());
        indexes(samples, &labels, &shard.index_states());
        if let Some(age) = shard.age_of_reads() {
            samples.add(Metric::Age, &labels, age.as_secs_f64());
        }
    }
    let map = map(&member);
    // The map of another node may be stale, and would raise false alerts.
    if let Some(review) = &status.review {
        for shortage in &review.shortages {
            samples.add(Metric::NodesMissing, &[&shortage.region], u64::from(shortage.missing));
        }
        budgets(samples, &map, &member);
        backups(samples, &BackupStatus::new(&map, Some(review), wall_ms()));
        for summary in MigrationSummary::all(&map, wall_ms()).iter() {
            live_migration(samples, summary);
        }
    }
    samples.add(Metric::ReplicationBacklog, &[&node], member.shards.backlogs().bytes());
    if map.backups.archive_generation != 0 {
        let usage = member.spool_usage();
        samples.add(Metric::SpoolBytes, &[&node], usage.bytes);
        samples.add(Metric::SpoolDropped, &[&node], usage.dropped_bytes);
        samples.add(Metric::ArchiveGaps, &[&node], usage.gaps);
    }
    if let Some(limit) = member.shards.maxmemory_bytes() {
        samples.add(Metric::DataLimit, &[&node], limit);
    }
    let databases: Vec<DatabaseId> = map.databases.keys().copied().collect();
    member.shards.statistics(&databases).iter().for_each(|led| shard(samples, &map, led));
    for (database, in_flight) in
        map.databases.exceptional().filter_map(|(_, one)| Some((one, one.moving.as_ref()?)))
    {
        // Only the leader of the target shard reports a slot move, so that it is counted once.
        if member.shards.get(in_flight.to).is_some_and(|shard| shard.leads().is_ok()) {
            let slots = slot_count(&in_flight.runs) as u64;
            samples.add(Metric::Moving, &[&database.name, &in_flight.to], slots);
        }
    }
    sizes(samples, &map, &member);
}

fn indexes(samples: &mut Samples, labels: &[&dyn std::fmt::Display], states: &[IndexState]) {
    if states.is_empty() {
        return;
    }
    let sum = |figure: fn(&IndexState) -> usize| states.iter().map(figure).sum::<usize>() as u64;
    samples.add(Metric::Indexes, labels, states.len() as u64);
    samples.add(Metric::IndexesBuilding, labels, sum(|state| usize::from(state.progress < 1.0)));
    samples.add(Metric::IndexesPaused, labels, sum(|state| usize::from(state.is_paused)));
    samples.add(Metric::IndexDocuments, labels, sum(|state| state.documents));
    samples.add(Metric::IndexBytes, labels, sum(|state| state.bytes));
    samples.add(Metric::IndexMarks, labels, sum(|state| state.marks));
    samples.add(Metric::UnlinkedVectors, labels, sum(|state| state.unlinked));
    samples.add(Metric::IndexMismatches, labels, sum(|state| state.mismatches));
    samples.add(Metric::IndexCrashes, labels, sum(|state| state.crashes as usize));
}

fn sizes(samples: &mut Samples, map: &ClusterMap, member: &Member) {
    let first_unlabelled = map.databases.first_unlabelled();
    let mut sizes: BTreeMap<(u32, DatabaseId), [u64; 2]> = BTreeMap::new();
    for held in member.shards.held(map).iter().flat_map(|sizes| sizes.values()) {
        let [memory, storage] =
            sizes.entry((held.shard, first_unlabelled.min(DatabaseId(held.database)))).or_default();
        (*memory, *storage) = (*memory + held.memory_bytes, *storage + held.storage_bytes);
    }
    for ((shard, database), [memory, storage]) in sizes {
        let name = name(map, database, first_unlabelled);
        samples.add(Metric::Memory, &[&name, &shard], memory);
        samples.add(Metric::Storage, &[&name, &shard], storage);
    }
}

fn disk(samples: &mut Samples, status: &StatusResponse) {
    samples.add(Metric::DiskFull, &[&status.node], status.disk_full);
    if let Some((free, size)) = status.disk_free_bytes.zip(status.disk_total_bytes) {
        samples.add(Metric::DiskFree, &[&status.node], free);
        samples.add(Metric::DiskSize, &[&status.node], size);
    }
}

fn backups(samples: &mut Samples, status: &BackupStatus) {
    if status.error.is_some() {
        samples.add(Metric::BackupProblem, &[&"", &BackupProblem::Failed.into_str()], true);
    }
    let (labelled, others) = status.databases.split_at(status.databases.len().min(LABELLED_DATABASES_MAX));
    for database in labelled
        .iter()
        .chain(others.iter().filter(|one| !one.problems.is_empty()).take(LABELLED_DATABASES_MAX))
    {
        for (metric, millis) in [
            (Metric::BackupAge, database.age_ms),
            (Metric::BackupTest, database.test_ms),
            (Metric::ArchiveLag, database.lag_ms),
        ] {
            for millis in millis.into_iter() {
                samples.add(metric, &[&database.name], millis as f64 / 1e3);
            }
        }
        for problem in &database.problems {
            samples.add(Metric::BackupProblem, &[&database.name, &problem.into_str()], true);
        }
    }
}

fn budgets(samples: &mut Samples, map: &ClusterMap, member: &Member) {
    let budgeted = member.loads().into_iter().filter_map(|load| {
        let database = map.databases.get(&DatabaseId(load.database));
        Some((database.filter(|one| !one.dropped && one.limits.budget > Money(0))?, Money(load.month_cost)))
    });
    let (labelled, others): (Vec<_>, Vec<_>) =
        budgeted.enumerate().partition(|(at, _)| *at < LABELLED_DATABASES_MAX);
    let overspent = others.into_iter().filter(|(_, (database, cost))| database.limits.is_over_budget(*cost));
    for (_, (database, cost)) in labelled.into_iter().chain(overspent.take(LABELLED_DATABASES_MAX)) {
        samples.add(Metric::Budget, &[&database.name], database.limits.budget.units());
        samples.add(Metric::MonthCost, &[&database.name], cost.units());
    }
}

fn live_migration(samples: &mut Samples, summary: &MigrationSummary) {
    let database = &summary.database;
    samples.add(Metric::LiveStep, &[database, &summary.step], true);
    samples.add(Metric::LiveStalled, &[database], summary.problem.is_some());
    samples.add(Metric::LiveCopied, &[database], summary.copied_keys);
    samples.add(Metric::LiveSourceKeys, &[database], summary.source_keys);
    samples.add(Metric::LiveLagBytes, &[database], summary.lag_bytes);
    samples.add(Metric::LiveLag, &[database], summary.lag_ms as f64 / 1e3);
}

fn blocker(samples: &mut Samples, blocker: &Blocker) {
    let (shard, database) = match &blocker.subject {
        Some(Subject::Shard(shard)) => (ShardId(*shard).label(), ""),
        Some(Subject::Database(name)) => (String::new(), name.as_str()),
        None => return,
    };
    samples.add(Metric::Blocked, &[&shard, &database, &blocker.why], true);
}

/// The label of a database.
fn name(map: &ClusterMap, database: DatabaseId, first_unlabelled: DatabaseId) -> String {
    match map.databases.get(&database) {
        _ if database >= first_unlabelled => OTHER_DATABASES.to_owned(),
        Some(known) => known.name.clone(),
        None => database.to_string(),
    }
}

pub(super) fn map(member: &Member) -> Arc<ClusterMap> {
    Arc::clone(&member.map().borrow())
}

fn replica(samples: &mut Samples, status: &StatusResponse, replica: &ReplicaStatus) {
    let shard = ShardId(replica.shard).label();
    let labels: [&dyn std::fmt::Display; 2] = [&status.node, &shard];
    samples.add(Metric::Leads, &labels, replica.serves == Some(true));
    samples.add(Metric::KnowsLeader, &labels, replica.leader != 0);
    samples.add(Metric::Stopped, &labels, !replica.failure.is_empty());
    samples.add(Metric::Term, &labels, replica.term);
    samples.add(Metric::LastIndex, &labels, replica.last_index);
    samples.add(Metric::AppliedIndex, &labels, replica.applied_index);
    if !replica.busy {
        samples.add(Metric::Prepared, &labels, replica.prepared_transactions);
        samples.add(
            Metric::LockAge,
            &labels,
            replica.held_locks.first().map_or(0.0, |held| held.age_ms as f64 / 1e3),
        );
    }
    if let Some(checked) = replica.consistency.as_ref()
        && replica.serves == Some(true)
    {
        samples.add(Metric::Diverged, &[&shard], checked.diverged.len() as u64);
        samples.add(Metric::Mismatches, &[&shard], checked.mismatches);
        samples.add(Metric::ComparedIndex, &[&shard], checked.compared_index);
        if replica.voters.len() + replica.learners.len() > 1 {
            samples.add(
                Metric::CheckAge,
                &[&shard],
                checked.passed_age_ms.map_or(f64::INFINITY, |age| age as f64 / 1e3),
            );
        }
    }
    for follower in replica.progress.iter().filter(|follower| follower.node != status.node) {
        let lag = replica.last_index.saturating_sub(follower.matched_index);
        samples.add(Metric::Lag, &[&follower.node, &shard], lag);
    }
}

/// Adds the metrics of a shard that this node leads.
fn shard(samples: &mut Samples, map: &ClusterMap, led: &ShardStatistics) {
    let shard = led.shard;
    let is_up =
        |silent_ms: Option<u64>| silent_ms.is_some_and(|ms| Duration::from_millis(ms) < REPLICA_TIMEOUT);
    let up = led.followers.iter().filter(|follower| is_up(follower.silent_ms)).count();
    samples.add(Metric::Replicas, &[&shard], led.followers.len() as u64 + 1);
    samples.add(Metric::ReplicasUp, &[&shard], up as u64 + 1);
    samples.add(Metric::LogBytes, &[&shard], led.log_bytes);
    let first = (DatabaseId::DEFAULT.0, [led.hits, led.misses, led.expired_keys, led.evicted_keys]);
    let others = led.databases.iter().map(|one| {
        let counted = [one.hits, one.misses, one.expired_keys, one.evicted_keys];
        (one.database, counted)
    });
    let first_unlabelled = map.databases.first_unlabelled();
    let mut sums: BTreeMap<DatabaseId, [u64; 6]> = BTreeMap::new();
    let counts = [first].into_iter().chain(others).map(|(database, [hits, misses, expired, evicted])| {
        (database, [0, 0, hits, misses, expired, evicted])
    });
    let keys = led
        .keyspaces
        .iter()
        .map(|keyspace| (keyspace.database, [keyspace.keys, keyspace.expiring, 0, 0, 0, 0]));
    for (database, more) in counts.chain(keys) {
        let sums = sums.entry(first_unlabelled.min(DatabaseId(database))).or_default();
        sums.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
    }
    for (database, [keys, expiring, hits, misses, expired, evicted]) in sums {
        let name = name(map, database, first_unlabelled);
        let labels: [&dyn std::fmt::Display; 2] = [&name, &shard];
        samples.add(Metric::Keys, &labels, keys);
        samples.add(Metric::ExpiringKeys, &labels, expiring);
        samples.add(Metric::Hits, &labels, hits);
        samples.add(Metric::Misses, &labels, misses);
        samples.add(Metric::ExpiredKeys, &labels, expired);
        samples.add(Metric::EvictedKeys, &labels, evicted);
    }
}
