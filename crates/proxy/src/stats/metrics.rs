//! What this process counts, for programs that collect it. The numbers are those of `INFO`: both read the same counters.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use meridian_topology::ClusterMap;

use crate::{
    DatabaseState, FollowerReadStats, ProcessState, clients::ClientFlags, commands::ProcessStats,
    stats::counters::ALERTED_CODES,
};

/// Calls are told apart by whether they took longer than these times, in microseconds.
pub const LATENCY_LIMITS: [u64; 17] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000,
];

/// What a process has done for the users of one database. It counts from its start, or from the last `CONFIG RESETSTAT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseMetrics {
    /// The name of the database.
    pub name: String,
    /// Connections that there are now.
    pub clients: u64,
    /// Of these, those that wait for a key or a message.
    pub blocked_clients: u64,
    /// Connections that were accepted.
    pub connections: u64,
    /// Connections that were refused.
    pub rejected_connections: u64,
    /// Bytes that clients have sent.
    pub input_bytes: u64,
    /// Bytes that clients were sent.
    pub output_bytes: u64,
    /// The commands that were called.
    pub commands: Vec<CommandMetrics>,
    /// Reads that a replica may answer, by their level.
    pub near_reads: Vec<FollowerReadStats>,
    /// Microseconds of the ages of all answers of replicas together, and how many were no older than each of [`LATENCY_LIMITS`], and
    /// older than the one before it; the last number is of those that were older than all. Empty if there were none.
    pub near_ages: (u64, Vec<u64>),
    /// How often each code of error was answered, such as `WRONGTYPE`.
    pub errors: BTreeMap<String, u64>,
}

/// How often clients have called a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandMetrics {
    /// Its name in small letters.
    pub name: String,
    /// Calls that were executed.
    pub calls: u64,
    /// Of these, those that were answered by an error.
    pub failed: u64,
    /// Calls that were not let through.
    pub rejected: u64,
    /// Microseconds that all calls took together.
    pub micros: u64,
    /// How many calls took no longer than each of [`LATENCY_LIMITS`], and longer than the one before it; the last number is of
    /// those that took longer than all. Empty if none was timed (`latency-tracking`).
    pub latency: Vec<u64>,
}

/// What the operating system says of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessMetrics {
    /// Bytes in memory.
    pub resident_bytes: u64,
    /// Seconds of processor time.
    pub cpu_seconds: f64,
}

impl ProcessMetrics {
    /// Looks at the process.
    pub fn read() -> ProcessMetrics {
        let process = ProcessStats::read();
        ProcessMetrics {
            resident_bytes: process.resident,
            cpu_seconds: process.cpu_user + process.cpu_system,
        }
    }
}

impl ProcessState {
    /// What the process has done for the users of each database that it serves.
    pub fn metrics(&self) -> Vec<DatabaseMetrics> {
        let map = self.router.map();
        let name = |db: &DatabaseState| match map.databases.get(&db.id) {
            Some(database) => database.name.clone(),
            None => db.id.to_string(),
        };
        self.databases.all().iter().map(|db| db.own_metrics(name(db))).collect()
    }

    /// The error counters that have not counted yet and that alerts watch, as database and code. They are exported as 0,
    /// because a rate misses what a counter has counted before its first sample. `metrics` are from [`ProcessState::metrics`].
    pub fn unseen_errors(&self, metrics: &[DatabaseMetrics]) -> Vec<(String, &'static str)> {
        let seen: BTreeMap<&String, _> = metrics.iter().map(|one| (&one.name, &one.errors)).collect();
        let mut unseen = Vec::new();
        // Also of the databases whose users have not logged in here yet.
        for database in self.map().databases.values().filter(|database| !database.dropped) {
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
    fn own_metrics(&self, name: String) -> DatabaseMetrics {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (clients, totals) = (self.clients.list(), &self.stats.totals);
        DatabaseMetrics {
            name,
            clients: clients.len() as u64,
            blocked_clients: clients
                .iter()
                .filter(|client| client.flags().contains(ClientFlags::BLOCKED))
                .count() as u64,
            connections: load(&totals.connections),
            rejected_connections: load(&totals.rejected_connections),
            input_bytes: load(&totals.input_bytes),
            output_bytes: load(&totals.output_bytes),
            commands: self.command_metrics(),
            near_reads: self.stats.near.levels(),
            near_ages: self.stats.near.ages(&LATENCY_LIMITS),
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
                micros: count.micros,
                latency: latency.map(|(_, found)| found.between(&LATENCY_LIMITS)).unwrap_or_default(),
            }
        });
        commands.collect()
    }
}
