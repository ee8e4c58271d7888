//! Merges the slow logs, hot keys and big keys of all nodes.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use meridian_command::quotes::printable;
use meridian_proto::activity::SlowCommand;
use schemars::JsonSchema;
use serde::Serialize;

use super::Inspection;

/// The most hot keys and big keys in a listing.
pub(super) const LISTED_MAX: usize = 50;
const SLOW_COMMANDS_MAX: usize = 1000;
/// An execution and a client's wait can be the same command if their samples are at most this far apart.
const SAME_COMMAND_MS: u64 = 3000;

/// Whether a leader's `execution` is the command for which a client has `waited`.
fn is_same_command(execution: &SlowCommand, waited: &SlowCommand) -> bool {
    let mut words = execution.words.iter().zip(&waited.words).take(4).enumerate();
    execution.database == waited.database
        && execution.time_ms.abs_diff(waited.time_ms) <= SAME_COMMAND_MS
        && execution.micros <= waited.micros.max(waited.waited_micros)
        && words.all(
            |(at, (one, other))| {
                if at == 0 { one.eq_ignore_ascii_case(other) } else { other.starts_with(one) }
            },
        )
}

/// An entry of the slow log.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "SlowCommand")]
pub struct SlowCommandSummary {
    /// When it ended, to a second, in milliseconds since 1970.
    pub time_ms: u64,
    /// How long its client has waited, including replication and the other commands of a pipeline. The same as
    /// `execution_us` if only that is known.
    pub duration_us: u64,
    /// How long it has occupied its shard; null if that was less than 10 ms.
    pub execution_us: Option<u64>,
    /// The name of its database.
    pub database: String,
    /// Its words, shortened as in SLOWLOG. Control characters and invalid UTF-8 are escaped.
    pub command: Vec<String>,
    /// The address of its client; empty if it is unknown, or the caller may not see keys.
    pub client: String,
    /// The process that served the client.
    pub process: String,
}

/// A key, unless the caller may not see keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ShownKey {
    /// The key as text. Control characters and invalid UTF-8 are escaped.
    pub key: Option<String>,
    /// Its exact bytes.
    pub key_base64: Option<String>,
}

impl ShownKey {
    fn new(key: &[u8], is_shown: bool) -> ShownKey {
        ShownKey { key: is_shown.then(|| printable(key)), key_base64: is_shown.then(|| STANDARD.encode(key)) }
    }
}

/// A key with many calls, estimated from sampled commands.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "HotKey")]
pub struct HotKeySummary {
    /// The name of its database.
    pub database: String,
    /// The key.
    #[serde(flatten)]
    pub key: ShownKey,
    /// Its calls.
    pub calls_per_second: f64,
    /// Its share of the database's commands with keys, from 0 to 1.
    pub share: f64,
}

/// A large key.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "BigKey")]
pub struct BigKeySummary {
    /// The name of its database.
    pub database: String,
    /// The key.
    #[serde(flatten)]
    pub key: ShownKey,
    /// Its numbered database.
    pub number: u32,
    /// The type of its value.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Its memory in one replica.
    pub bytes: u64,
    /// The number of its elements.
    pub elements: u64,
}

impl Inspection {
    /// The longest execution first, then the newest.
    pub fn slow_log(&self, shows_keys: bool) -> Vec<SlowCommandSummary> {
        // A proxy without a node reports to all nodes.
        let entries = self.answers.values().flat_map(|answer| &answer.slow_log);
        let distinct: BTreeMap<_, _> = entries
            .filter_map(|entry| Some(((entry.source.as_ref()?.id, entry.database, Reverse(entry.id)), entry)))
            .collect();
        let mut waits: Vec<&SlowCommand> = distinct.into_values().collect();
        let mut entries = Vec::new();
        for execution in self.answers.values().flat_map(|answer| &answer.executions) {
            let waited = waits.iter().position(|waited| is_same_command(execution, waited));
            entries.push((waited.map_or(execution, |at| waits.remove(at)), Some(execution.micros)));
        }
        entries.extend(waits.into_iter().map(|waited| (waited, None)));
        entries.sort_by_key(|(entry, execution_us)| Reverse((*execution_us, entry.time_ms)));
        let words = if shows_keys { usize::MAX } else { 1 };
        let summaries = entries.into_iter().filter_map(|(entry, execution_us)| {
            Some(SlowCommandSummary {
                time_ms: entry.time_ms,
                duration_us: entry.micros.max(entry.waited_micros),
                execution_us,
                database: self.name(entry.database)?.to_owned(),
                command: entry.words.iter().take(words).map(|word| printable(word)).collect(),
                // The logins of all tenants are in the slow log of the default database.
                client: if shows_keys { entry.client.clone() } else { String::new() },
                process: entry.source.as_ref()?.name.clone(),
            })
        });
        summaries.take(SLOW_COMMANDS_MAX).collect()
    }

    /// The most called first.
    pub fn hot_keys(&self, shows_keys: bool) -> Vec<HotKeySummary> {
        let mut totals: BTreeMap<u32, f64> = BTreeMap::new();
        let mut keys = BTreeMap::new();
        for answer in self.answers.values() {
            answer
                .all_keys
                .iter()
                .for_each(|all| *totals.entry(all.database).or_default() += all.calls_per_second);
            for (place, hot) in answer.hot_keys.iter().enumerate() {
                // Keys without their names cannot be matched between nodes.
                let apart = answer.is_redacted.then_some((answer.node, place));
                *keys.entry((hot.database, &hot.key, apart)).or_insert(0.0) += hot.calls_per_second;
            }
        }
        let summaries = keys.into_iter().filter_map(|((database, key, apart), calls_per_second)| {
            Some(HotKeySummary {
                database: self.name(database)?.to_owned(),
                key: ShownKey::new(key, shows_keys && apart.is_none()),
                calls_per_second,
                share: (calls_per_second / totals.get(&database)?).min(1.0),
            })
        });
        let mut summaries: Vec<HotKeySummary> = summaries.collect();
        summaries.sort_by(|one, other| other.calls_per_second.total_cmp(&one.calls_per_second));
        summaries
    }

    /// The largest first.
    pub fn big_keys(&self, shows_keys: bool) -> Vec<BigKeySummary> {
        let keys = self
            .answers
            .values()
            .flat_map(|answer| answer.big_keys.iter().map(|big| (big, answer.is_redacted)));
        // After a change of leaders, two nodes report a key for a while.
        let mut seen = BTreeSet::new();
        let keys = keys
            .filter(|(big, is_redacted)| *is_redacted || seen.insert((big.database, big.db_index, &big.key)));
        let summaries = keys.filter_map(|(big, is_redacted)| {
            Some(BigKeySummary {
                database: self.name(big.database)?.to_owned(),
                key: ShownKey::new(&big.key, shows_keys && !is_redacted),
                number: big.db_index,
                type_name: big.r#type.clone(),
                bytes: big.bytes,
                elements: big.elements,
            })
        });
        let mut summaries: Vec<BigKeySummary> = summaries.collect();
        summaries.sort_by_key(|big| Reverse(big.bytes));
        summaries
    }
}
