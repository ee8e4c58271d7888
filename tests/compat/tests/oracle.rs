//! Comparisons with a real redis-server as oracle. Without one on `PATH` they say so and compare nothing.
//!
//! `MERIDIAN_SEEDS=7` or `=0..200` chooses the seeds of the random comparison.

#[path = "oracle/cases.rs"]
mod cases;
#[path = "oracle/changes.rs"]
mod changes;
#[path = "oracle/determinism.rs"]
mod determinism;
#[path = "oracle/dump.rs"]
mod dump;
#[path = "oracle/engine.rs"]
mod engine;
#[path = "oracle/events.rs"]
mod events;
#[path = "oracle/hyperloglog.rs"]
mod hyperloglog;
#[path = "oracle/peers.rs"]
mod peers;
#[path = "oracle/random.rs"]
mod random;
#[path = "oracle/recorded.rs"]
mod recorded;
#[path = "oracle/table.rs"]
mod table;
#[path = "oracle/trials.rs"]
mod trials;

use meridian_command::CommandSpec;

/// Whether the installed Redis (7.0) has a command. The cases of others are blessed by the engine and read by people.
fn redis_knows(spec: &CommandSpec) -> bool {
    let is_own = spec.docs.since == "none";
    !is_of_module(spec) && !is_own && is_of_redis(spec.docs.since)
}

fn is_of_module(spec: &CommandSpec) -> bool {
    matches!(spec.group.into_str(), "json" | "search" | "bloom")
}

/// Whether the installed Redis has all options of a command.
fn redis_knows_all(spec: &CommandSpec) -> bool {
    redis_knows(spec) && spec.docs.args.iter().all(|arg| arg.since.is_none_or(is_of_redis))
}

/// Whether a version is that of the installed Redis or older.
fn is_of_redis(version: &str) -> bool {
    !version.starts_with(VALKEY) && version_of(version) <= INSTALLED
}

/// Begins the version of a case that only Valkey answers.
const VALKEY: &str = "valkey ";

/// The version that Debian has.
const INSTALLED: [u32; 2] = [7, 0];

/// The first two numbers of a version.
fn version_of(text: &str) -> [u32; 2] {
    let mut parts = text.split('.').map(|part| part.trim().parse().unwrap_or(0));
    [parts.next().unwrap_or(0), parts.next().unwrap_or(0)]
}
