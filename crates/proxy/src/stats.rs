//! Counters, metrics and diagnostics: `INFO`, `SLOWLOG`, `LATENCY` and `MONITOR`.

pub(crate) mod activity;
pub(crate) mod client_stats;
pub(crate) mod counters;
pub(crate) mod diagnostics;
pub(crate) mod gathering;
pub(crate) mod held_keys;
pub(crate) mod latency;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod slow_log;
