//! Exposes this process's counters to metrics collectors. `INFO` reads the same counters, so the numbers agree.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use meridian_topology::ClusterMap;

use crate::{
    DatabaseState, FollowerReadStats, LATENCY_LIMITS, PoolUsage, ProcessState, clients::ClientFlags,
    stats::counters::ALERTED_CODES,
};

/// The name under which the databases beyond the labelled ones are summed. No database can have it.
pub const OTHER_DATABASES: &str = "(other)";

/// The metrics of one database in this process, since the process started or since the last `CONFIG RESETSTAT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseMetrics {
    /// The name of the database.
    pub name: String,
    /// Currently open connections.
    pub clients: u64,
    /// Connections that are currently blocked, waiting for a key or a message.
    pub blocked_clients: u64,
    /// The memory that the process keeps for the database's clients.
    pub pools: Vec<PoolUsage>,
    /// Connections that were accepted.
    pub connections: u64,
    /// Connections that were refused.
    pub rejected_connections: u64,
    /// Bytes received from clients.
    pub input_bytes: u64,
    /// Bytes sent to clients.
    pub output_bytes: u64,
    /// The commands that were called.
    pub commands: Vec<CommandMetrics>,
    /// Follower read counts, by read level.
    pub follower_reads: Vec<FollowerReadStats>,
    /// The staleness of follower reads: the sum in microseconds, and non-cumulative counts per bucket of
    /// [`LATENCY_LIMITS`] plus an overflow bucket. The counts are empty if there were no such reads.
    pub follower_read_staleness: (u64, Vec<u64>),
    /// The number of error replies per error code, such as `WRONGTYPE`.
    pub errors: BTreeMap<String, u64>,
}

fn add_counts(sums: &mut Vec<u64>, more: &[u64]) {
    sums.resize(sums.len().max(more.len()), 0);
    sums.iter_mut().zip(more).for_each(|(sum, count)| *sum += count);
}

impl DatabaseMetrics {
    /// Adds the latencies of another database, and with `counts` also its counters and clients.
    pub fn add(&mut self, more: &DatabaseMetrics, counts: bool) {
        self.follower_read_staleness.0 += more.follower_read_staleness.0;
        add_counts(&mut self.follower_read_staleness.1, &more.follower_read_staleness.1);
        for command in &more.commands {
            let at = self.commands.iter().position(|known| known.name == command.name).unwrap_or_else(|| {
                self.commands
                    .push(CommandMetrics { name: command.name.clone(), ..CommandMetrics::default() });
                self.commands.len() - 1
            });
            let sum = &mut self.commands[at];
            sum.micros += command.micros;
            add_counts(&mut sum.latency, &command.latency);
            if counts {
                (sum.calls, sum.failed, sum.rejected) =
                    (sum.calls + command.calls, sum.failed + command.failed, sum.rejected + command.rejected);
            }
        }
        if counts {
            self.clients += more.clients;
            self.blocked_clients += more.blocked_clients;
            self.connections += more.connections;
            self.rejected_connections += more.rejected_connections;
            self.input_bytes += more.input_bytes;
            self.output_bytes += more.output_bytes;
            more.errors
                .iter()
                .for_each(|(code, count)| *self.errors.entry(code.clone()).or_default() += count);
        }
    }
}

/// The call counts and latencies of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandMetrics {
    /// The command's name in lower case.
    pub name: String,
    /// Calls that were executed.
    pub calls: u64,
    /// Executed calls that returned an error.
    pub failed: u64,
    /// Calls that were rejected before execution.
    pub rejected: u64,
    /// The sum of the latencies of the timed calls, in microseconds.
    pub micros: u64,
    /// Non-cumulative call counts per bucket of [`LATENCY_LIMITS`], plus an overflow bucket. Empty if no call was
    /// timed (`latency-tracking`).
    pub latency: Vec<u64>,
}

impl ProcessState {
    /// The transactions over shards that this process has coordinated.
    pub fn transaction_counts(&self) -> &meridian_router::TransactionCounts {
        self.router.transaction_counts()
    }

    /// The metrics of each labelled database that this process serves, and the sum of the others. That sum also has the
    /// latencies of the databases that are no longer served, so that no histogram goes back.
    pub fn metrics(&self) -> (Vec<DatabaseMetrics>, DatabaseMetrics) {
        let map = self.router.map();
        let name = |db: &DatabaseState| match map.databases.get(&db.id) {
            Some(database) => database.name.clone(),
            None => db.id.to_string(),
        };
        let (served, mut others) = self.databases.with_retired_metrics();
        OTHER_DATABASES.clone_into(&mut others.name);
        let (labelled, unlabelled) = served.split_at(served.partition_point({
            let first_unlabelled = map.databases.first_unlabelled();
            move |db| db.id < first_unlabelled
        }));
        for db in unlabelled.iter() {
            others.add(&db.own_metrics(String::new()), true);
        }
        (labelled.iter().map(|db| db.own_metrics(name(db))).collect(), others)
    }

    /// The error counters that alerts depend on and that have not counted yet, as database and code. They are exported
    /// as 0, because a rate misses the increments before a counter's first sample. `metrics` comes from
    /// [`ProcessState::metrics`].
    pub fn unseen_errors(&self, metrics: &[DatabaseMetrics]) -> Vec<(String, &'static str)> {
        let seen: BTreeMap<&String, _> = metrics.iter().map(|one| (&one.name, &one.errors)).collect();
        let mut unseen = Vec::new();
        // Include the databases whose users have not logged in to this process yet.
        for database in self
            .map()
            .databases
            .values()
            .take(meridian_topology::LABELLED_DATABASES_MAX)
            .filter(|database| !database.dropped)
        {
            let is_unseen =
                |code: &&str| seen.get(&database.name).is_none_or(|errors| !errors.contains_key(*code));
            unseen.extend(
                ALERTED_CODES.into_iter().filter(is_unseen).map(|code| (database.name.clone(), code)),
            );
        }
        unseen
    }

    /// The cluster map as this process knows it.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.router.map()
    }
}

impl DatabaseState {
    pub(crate) fn own_metrics(&self, name: String) -> DatabaseMetrics {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let clients = self.clients.list();
        let totals = &self.stats.totals;
        DatabaseMetrics {
            name,
            clients: clients.len() as u64,
            blocked_clients: clients
                .iter()
                .filter(|client| client.flags().contains(ClientFlags::BLOCKED))
                .count() as u64,
            pools: self.stats.pools.usage(),
            connections: load(&totals.connections),
            rejected_connections: load(&totals.rejected_connections),
            input_bytes: load(&totals.input_bytes),
            output_bytes: load(&totals.output_bytes),
            commands: self.command_metrics(),
            follower_reads: self.stats.follower_reads.levels(),
            follower_read_staleness: self.stats.follower_reads.ages(&LATENCY_LIMITS),
            errors: self.stats.errors(),
        }
    }

    fn command_metrics(&self) -> Vec<CommandMetrics> {
        let timed = self.stats.histograms();
        let commands = self.stats.commands().into_iter().map(|(command, count)| {
            let latency = timed.iter().find(|(known, _)| *known == command);
            CommandMetrics {
                name: command.spec().name.to_ascii_lowercase(),
                calls: count.calls,
                failed: count.failed,
                rejected: count.rejected,
                micros: latency.map_or(0, |(_, found)| found.sum_micros()),
                latency: latency.map(|(_, found)| found.between(&LATENCY_LIMITS)).unwrap_or_default(),
            }
        });
        commands.collect()
    }
}
