//! Turns samples into averages.
//!
//! The doc comments of the type and its fields become descriptions in the OpenAPI document.

use meridian_proto::activity::DatabaseSample;
use schemars::JsonSchema;
use serde::Serialize;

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
    /// The median latency of commands; null without any.
    pub p50_ms: Option<f64>,
    /// Its 99th percentile.
    pub p99_ms: Option<f64>,
    /// The share of lookups on leaders that found their key, from 0 to 1; null without any.
    pub hit_rate: Option<f64>,
    /// The memory of one copy.
    pub memory_bytes: f64,
    /// The number of keys.
    pub keys: f64,
}

impl Rates {
    /// Adds up concurrent sources, each given with the milliseconds that its sample covers.
    pub(super) fn of<'s>(parts: impl IntoIterator<Item = (&'s DatabaseSample, u64)>) -> Rates {
        let parts: Vec<_> = parts.into_iter().filter(|(_, span_ms)| *span_ms > 0).collect();
        let per_ms = |field: fn(&DatabaseSample) -> u64| {
            parts.iter().fold(0.0, |sum, (sample, span_ms)| sum + field(sample) as f64 / *span_ms as f64)
        };
        let per_second = |field| per_ms(field) * 1000.0;
        let mut sum = DatabaseSample::default();
        parts.iter().for_each(|(sample, _)| sum.add(sample));
        let lookups = sum.hits as f64 + sum.misses as f64;
        Rates {
            commands_per_second: per_second(|sample| sample.commands),
            reads_per_second: per_second(|sample| sample.reads),
            writes_per_second: per_second(|sample| sample.writes),
            errors_per_second: per_second(|sample| sample.errors),
            throttled_per_second: per_second(|sample| sample.throttled),
            evictions_per_second: per_second(|sample| sample.evictions),
            connections_per_second: per_second(|sample| sample.connections),
            input_bytes_per_second: per_second(|sample| sample.input_bytes),
            output_bytes_per_second: per_second(|sample| sample.output_bytes),
            clients: per_ms(|sample| sample.client_ms),
            p50_ms: sum.latency_ms(0.5),
            p99_ms: sum.latency_ms(0.99),
            hit_rate: (lookups > 0.0).then(|| sum.hits as f64 / lookups),
            memory_bytes: per_ms(|sample| sample.memory_byte_ms),
            keys: per_ms(|sample| sample.key_ms),
        }
    }
}
