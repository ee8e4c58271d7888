//! Turns the counters of this process into one activity sample per second, for the cluster's charts and diagnosis.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use bytes::Bytes;
use meridian_proto::{
    activity::{DatabaseSample, NamedCount, Sample, SlowCommand, Source},
    samples::{BUCKET_PARTS, LATENCY_PART_LIMITS},
};
use meridian_router::DatabaseCounts;
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;

use crate::{DatabaseState, ProcessState};

/// The most slow commands that a sample takes from one database, and from all.
const SLOW_PER_DATABASE: usize = 16;
const SLOW_MAX: usize = 128;
/// The error codes which say that the cluster could not serve a command.
const UNAVAILABLE_CODES: [&str; 3] = ["CLUSTERDOWN", "MISCONF", "TIMEOUT"];
/// The error codes that clients expect in normal operation.
const ROUTINE_CODES: [&str; 6] = ["ASK", "BUSYGROUP", "MOVED", "NOAUTH", "NOSCRIPT", "WRONGPASS"];
/// The server's other error codes. A script can make a code of any text, such as a key, so no others are named.
const OTHER_CODES: [&str; 17] = [
    "BUSY",
    "BUSYKEY",
    "CROSSSLOT",
    "DENIED",
    "ERR",
    "EXECABORT",
    "INVALIDOBJ",
    "LOADING",
    "NOGROUP",
    "NOPERM",
    "NOPROTO",
    "NOTBUSY",
    "OOM",
    "READONLY",
    "TRYAGAIN",
    "UNBLOCKED",
    "WRONGTYPE",
];

/// The counters at the time of the last sample.
#[derive(Debug)]
pub(crate) struct ActivitySampler {
    at: Instant,
    databases: BTreeMap<DatabaseId, SampledCounters>,
}

#[derive(Debug, Default)]
struct SampledCounters {
    totals: DatabaseSample,
    /// The id of the next entry of the slow log.
    next_slow: u64,
}

impl ActivitySampler {
    pub(crate) fn new() -> ActivitySampler {
        ActivitySampler { at: Instant::now(), databases: BTreeMap::new() }
    }

    /// Hands the activity since the last call to the router, which delivers it.
    pub(crate) fn sample(&mut self, process: &ProcessState, now: Instant) {
        let span_ms = now.saturating_duration_since(std::mem::replace(&mut self.at, now)).as_millis() as u64;
        let mut sample = Sample { span_ms, ..Sample::default() };
        sample.add_failed_logins(process.login_throttle.take_recent());
        let mut slow = Vec::new();
        let mut earlier = std::mem::take(&mut self.databases);
        let mut coordinated = process.router.transaction_counts().take_recent();
        let late_stops = process.router.late_stops.take();
        for db in process.databases.all() {
            for (_, stop) in late_stops.iter().filter(|(database, _)| *database == db.id) {
                db.diagnostics.note_stop(stop, &db.name);
            }
            let SampledCounters { totals: before, next_slow } = earlier.remove(&db.id).unwrap_or_default();
            let totals = totals(&db, &before);
            let client_ms = db.clients.count() as u64 * span_ms;
            let DatabaseCounts { transactions, retries, lock_waits, quota_refusals, maxmemory_refusals } =
                coordinated.remove(&db.id).unwrap_or_default();
            let active = DatabaseSample {
                client_ms,
                transactions,
                transaction_retries: retries,
                lock_waits,
                stops: db.diagnostics.take_stops(),
                refusals: std::mem::take(&mut db.stats.refusals.lock()),
                quota_refusals,
                maxmemory_refusals: maxmemory_refusals
                    + db.stats.maxmemory_refusals.swap(0, Ordering::Relaxed),
                ..increase(&totals, &before)
            };
            if active != DatabaseSample::default() {
                sample.database(db.id.0).add(&active);
            }
            let (mut entries, next_slow) = db.diagnostics.slow_log.since(next_slow);
            entries.sort_by_key(|entry| std::cmp::Reverse(entry.micros));
            slow.extend(entries.into_iter().take(SLOW_PER_DATABASE).map(|entry| SlowCommand {
                database: db.id.0,
                id: entry.id,
                micros: entry.micros.unsigned_abs(),
                waited_micros: entry.waited_micros,
                words: entry.words.into_iter().map(Bytes::from).collect(),
                client: entry.address,
                ..SlowCommand::default()
            }));
            self.databases.insert(db.id, SampledCounters { totals, next_slow });
        }
        slow.sort_by_key(|entry| std::cmp::Reverse(entry.micros));
        slow.truncate(SLOW_MAX);
        let served = process.router.served();
        let node = process.router.node();
        let source = Source {
            id: served.process(),
            node: node.map_or(0, |node| node.0),
            region: served.region().map(ToString::to_string).unwrap_or_default(),
            name: node
                .map_or_else(|| format!("proxy {}", process.identity.address), |node| format!("node {node}")),
        };
        served.activity().push(source, sample, slow);
    }
}

/// The current counters of a database. Those per command are read only if there were commands since `before`.
fn totals(db: &DatabaseState, before: &DatabaseSample) -> DatabaseSample {
    let usage = db.stats.load();
    let counters = &db.stats.totals;
    let errors = db.stats.errors();
    let count = |codes: &[&str]| codes.iter().filter_map(|code| errors.get(*code)).sum();
    let mut totals = DatabaseSample {
        commands: usage.commands,
        input_bytes: usage.input_bytes,
        output_bytes: usage.output_bytes,
        errors: counters.error_replies.load(Ordering::Relaxed),
        out_of_memory: count(&["OOM"]),
        unavailable: count(&UNAVAILABLE_CODES),
        routine_errors: count(&ROUTINE_CODES),
        by_error: by_code(&errors),
        throttled: db.limiter.rejections(),
        connections: counters.arrivals.load(Ordering::Relaxed),
        ..DatabaseSample::default()
    };
    if totals.commands == before.commands {
        return DatabaseSample {
            reads: before.reads,
            writes: before.writes,
            latency_parts: before.latency_parts.clone(),
            by_command: before.by_command.clone(),
            ..totals
        };
    }
    let mut by_command = Vec::new();
    for (command, count) in db.stats.commands() {
        by_command.push(NamedCount { name: command.spec().name.to_ascii_uppercase(), count: count.calls });
        match command {
            _ if command.is_for_shards() && command.spec().is_write() => totals.writes += count.calls,
            _ if command.is_for_shards() => totals.reads += count.calls,
            _ => {}
        }
    }
    for (_, histogram) in db.stats.histograms() {
        totals.add(&DatabaseSample {
            latency_parts: histogram.between(&LATENCY_PART_LIMITS),
            ..DatabaseSample::default()
        });
    }
    DatabaseSample { by_command, ..totals }
}

/// The counts of the server's error codes, and under the empty name the sum of all others.
fn by_code(errors: &BTreeMap<String, u64>) -> Vec<NamedCount> {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for (code, count) in errors {
        let mut known = UNAVAILABLE_CODES.iter().chain(&ROUTINE_CODES).chain(&OTHER_CODES);
        *counts.entry(known.find(|known| *known == code).copied().unwrap_or_default()).or_default() += count;
    }
    counts.into_iter().map(|(name, count)| NamedCount { name: name.to_owned(), count }).collect()
}

/// The largest increases of the counts in `now`.
fn increase_by_name(now: &[NamedCount], before: &[NamedCount]) -> Vec<NamedCount> {
    let increases = now.iter().filter_map(|now| {
        let before = before.iter().find(|before| before.name == now.name).map_or(0, |before| before.count);
        (now.count > before).then(|| NamedCount { name: now.name.clone(), count: now.count - before })
    });
    let mut largest = Vec::new();
    NamedCount::add_to(&mut largest, &increases.collect::<Vec<_>>());
    largest
}

/// A counter that `CONFIG RESETSTAT` has lowered counts as unchanged.
fn increase(now: &DatabaseSample, before: &DatabaseSample) -> DatabaseSample {
    let since = |field: fn(&DatabaseSample) -> u64| field(now).saturating_sub(field(before));
    let earlier = before.latency_parts.iter().chain(std::iter::repeat(&0));
    let mut latency_parts: Vec<u64> =
        now.latency_parts.iter().zip(earlier).map(|(now, before)| now.saturating_sub(*before)).collect();
    while latency_parts.pop_if(|count| *count == 0).is_some() {}
    DatabaseSample {
        commands: since(|sample| sample.commands),
        reads: since(|sample| sample.reads),
        writes: since(|sample| sample.writes),
        errors: since(|sample| sample.errors),
        out_of_memory: since(|sample| sample.out_of_memory),
        throttled: since(|sample| sample.throttled),
        unavailable: since(|sample| sample.unavailable),
        routine_errors: since(|sample| sample.routine_errors),
        by_command: increase_by_name(&now.by_command, &before.by_command),
        by_error: increase_by_name(&now.by_error, &before.by_error),
        connections: since(|sample| sample.connections),
        input_bytes: since(|sample| sample.input_bytes),
        output_bytes: since(|sample| sample.output_bytes),
        latency: latency_parts.chunks(BUCKET_PARTS).map(|parts| parts.iter().sum()).collect(),
        latency_parts,
        ..DatabaseSample::default()
    }
}
