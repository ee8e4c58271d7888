//! Turns samples into averages.
//!
//! The doc comments of the type and its fields become descriptions in the OpenAPI document.

use std::collections::BTreeMap;

use meridian_proto::activity::{DatabaseSample, NamedCount, Sample};
use meridian_topology::SLOT_COUNT;
use schemars::JsonSchema;
use serde::Serialize;

/// Sizes are known if they cover this share of the slots, for this share of the time.
const COVERED_MIN: f64 = 0.98;

/// Averages over all processes.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct Rates {
    /// All commands.
    pub commands_per_second: f64,
    /// Commands that read data.
    pub reads_per_second: f64,
    /// Commands that may change data.
    pub writes_per_second: f64,
    /// Error replies.
    pub errors_per_second: f64,
    /// Commands and connections that a quota has rejected.
    pub throttled_per_second: f64,
    /// Commands, transactions, scripts and pipelines that have run over several shards.
    pub transactions_per_second: f64,
    /// Their repeated attempts, mostly after a conflict.
    pub transaction_retries_per_second: f64,
    /// Resends of commands that had met the lock of such a transaction.
    pub lock_waits_per_second: f64,
    /// Evicted keys.
    pub evictions_per_second: f64,
    /// New connections.
    pub connections_per_second: f64,
    /// Bytes from clients.
    pub input_bytes_per_second: f64,
    /// Bytes to clients.
    pub output_bytes_per_second: f64,
    /// Open connections.
    pub clients: f64,
    /// The median time that a command has waited for its reply; null without any.
    pub p50_ms: Option<f64>,
    /// Its 99th percentile.
    pub p99_ms: Option<f64>,
    /// The share of lookups on leaders that found their key, from 0 to 1; null without any.
    pub hit_rate: Option<f64>,
    /// The memory of one replica; null if a shard has not reported it.
    pub memory_bytes: Option<f64>,
    /// The number of keys; null like the memory.
    pub keys: Option<f64>,
}

impl Rates {
    /// Adds up concurrent sources, each given with the milliseconds that its sample covers. The sizes are
    /// known if they cover all slots of so many `databases`.
    pub(super) fn of<'s>(
        parts: impl IntoIterator<Item = (&'s DatabaseSample, u64)>,
        databases: f64,
    ) -> Rates {
        let parts: Vec<_> = parts.into_iter().filter(|(_, span_ms)| *span_ms > 0).collect();
        let per_ms = |field: fn(&DatabaseSample) -> u64| {
            parts.iter().fold(0.0, |sum, (sample, span_ms)| sum + field(sample) as f64 / *span_ms as f64)
        };
        let per_second = |field| per_ms(field) * 1000.0;
        let mut sum = DatabaseSample::default();
        for (sample, _) in parts.iter() {
            sum.add(sample);
        }
        let lookups = sum.hits as f64 + sum.misses as f64;
        let is_covered = per_ms(|sample| sample.slot_ms) >= databases * f64::from(SLOT_COUNT) * COVERED_MIN;
        Rates {
            commands_per_second: per_second(|sample| sample.commands),
            reads_per_second: per_second(|sample| sample.reads),
            writes_per_second: per_second(|sample| sample.writes),
            errors_per_second: per_second(|sample| sample.errors),
            throttled_per_second: per_second(|sample| sample.throttled),
            transactions_per_second: per_second(|sample| sample.transactions),
            transaction_retries_per_second: per_second(|sample| sample.transaction_retries),
            lock_waits_per_second: per_second(|sample| sample.lock_waits),
            evictions_per_second: per_second(|sample| sample.evictions),
            connections_per_second: per_second(|sample| sample.connections),
            input_bytes_per_second: per_second(|sample| sample.input_bytes),
            output_bytes_per_second: per_second(|sample| sample.output_bytes),
            clients: per_ms(|sample| sample.client_ms),
            p50_ms: sum.latency_ms(0.5),
            p99_ms: sum.latency_ms(0.99),
            hit_rate: (lookups > 0.0).then(|| sum.hits as f64 / lookups),
            memory_bytes: is_covered.then(|| per_ms(|sample| sample.memory_byte_ms)),
            keys: is_covered.then(|| per_ms(|sample| sample.key_ms)),
        }
    }
}

/// The number of databases whose slots the sizes in concurrent samples must cover: one, or all that existed then. It is 0
/// if a node of an earlier version, which does not count slots, has contributed.
pub(super) fn databases_to_cover<'s>(samples: impl Iterator<Item = &'s Sample>, is_one: bool) -> f64 {
    let counts = samples
        .filter_map(|sample| Some(sample.node.as_ref()?.database_ms as f64 / sample.span_ms.max(1) as f64));
    let count = counts.reduce(f64::min).unwrap_or(1.0);
    if is_one { count.min(1.0) } else { count }
}

/// The rate per second of each name, over concurrent sources.
pub(super) fn by_name<'s>(
    parts: impl Iterator<Item = (&'s DatabaseSample, u64)>,
    counts: fn(&DatabaseSample) -> &[NamedCount],
) -> BTreeMap<String, f64> {
    let mut sum = Vec::new();
    for (sample, span_ms) in parts {
        // Thousandths per second keep the precision of small rates.
        let rate = |one: &NamedCount| NamedCount {
            name: one.name.clone(),
            count: one.count.saturating_mul(1_000_000) / span_ms.max(1),
        };
        NamedCount::add_to(&mut sum, &counts(sample).iter().map(rate).collect::<Vec<_>>());
    }
    let name = |name: String| if name.is_empty() { "other".to_owned() } else { name };
    sum.into_iter().map(|one| (name(one.name), one.count as f64 / 1e3)).collect()
}
