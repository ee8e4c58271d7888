//! Recent activity, gathered from the memory of all nodes: load, charts, the slow log, hot keys and big keys.
//!
//! The doc comments of the JSON types and their fields become descriptions in the OpenAPI document.

mod details;
mod inspection;
mod rates;

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::{activity::NodeSample, admin::InspectRequest};
use meridian_topology::NodeId;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{AdminError, ClusterClient};
pub use details::{BigKeySummary, HotKeySummary, ShownKey, SlowCommandSummary};
pub use inspection::Inspection;
pub use rates::Rates;
use rates::{by_name, databases_to_cover};

/// The load is the average of this many seconds.
const LOAD_SECONDS: u32 = 5;

/// How far a chart goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ActivityRange {
    /// Five minutes in steps of 5 seconds.
    #[default]
    Minutes,
    /// An hour in steps of a minute.
    Hour,
    /// A day in steps of 15 minutes.
    Day,
}

impl std::str::FromStr for ActivityRange {
    type Err = AdminError;

    fn from_str(text: &str) -> Result<ActivityRange, AdminError> {
        match text {
            "5m" => Ok(ActivityRange::Minutes),
            "1h" => Ok(ActivityRange::Hour),
            "24h" => Ok(ActivityRange::Day),
            _ => Err(AdminError::invalid("write 5m, 1h or 24h")),
        }
    }
}

/// The recent activity of one database, or of all together.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Activity {
    /// The distance between points.
    pub step_seconds: u64,
    /// Oldest first. Steps without data are left out.
    pub points: Vec<ActivityPoint>,
    /// `false` if the caller may not see keys: they are null, and a command has only its name.
    pub shows_keys: bool,
    /// The slow commands of all processes: the longest execution first, then the newest.
    pub slow_log: Vec<SlowCommandSummary>,
    /// The most called keys of the last 15 to 30 seconds.
    pub hot_keys: Vec<HotKeySummary>,
    /// The largest keys from 64 KB.
    pub big_keys: Vec<BigKeySummary>,
    /// The nodes that have not answered. Their share is missing.
    pub missing: Vec<String>,
}

/// The averages of one step.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ActivityPoint {
    /// The start of the step, in milliseconds since 1970.
    pub time_ms: u64,
    /// The most frequent commands, per second. All others are under `other`.
    pub commands: BTreeMap<String, f64>,
    /// The most frequent error codes, in the same way.
    pub errors: BTreeMap<String, f64>,
    /// The averages.
    #[serde(flatten)]
    pub rates: Rates,
}

/// The current load.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Load {
    /// The figures are the averages of this many seconds.
    pub seconds: u32,
    /// All databases, the busiest first.
    pub databases: Vec<DatabaseRates>,
    /// All databases together, also if their list is shortened.
    pub total: Rates,
    /// All nodes.
    pub nodes: Vec<NodeLoad>,
}

/// The load of a database.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DatabaseRates {
    /// The name of the database.
    pub name: String,
    /// Its project label; empty if it has none.
    pub project: String,
    /// The averages.
    #[serde(flatten)]
    pub rates: Rates,
}

/// The load of a node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeLoad {
    /// The id of the node.
    pub node: u64,
    /// Its region.
    pub region: String,
    /// The node has answered. Otherwise it is down or runs an earlier version: its figures are null, and those of the
    /// databases lack its clients.
    pub up: bool,
    /// The commands of the clients of its process.
    pub commands_per_second: Option<f64>,
    /// The connections of these clients.
    pub clients: Option<f64>,
    /// The data of all its replicas.
    pub data_bytes: Option<u64>,
    /// The most data that it may hold: `maxdata`, or else `maxmemory`, or else what its machine has room for.
    pub memory_limit_bytes: Option<u64>,
    /// The stages of the writes of the shards that it leads; null if there were none.
    pub write_ms: Option<WriteStages>,
}

/// The mean time that a log entry spends in each stage, in milliseconds. The stages add up to the whole.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WriteStages {
    /// The wait for the next log entry.
    pub queue: f64,
    /// The write and sync on the leader's disk.
    pub sync: f64,
    /// The further wait for a quorum, which includes the disks of followers.
    pub replication: f64,
    /// The execution.
    pub apply: f64,
}

impl WriteStages {
    fn of(sample: &NodeSample) -> Option<WriteStages> {
        let mean = |timing: Option<meridian_proto::activity::Timing>| timing?.mean_ms();
        let quorum = mean(sample.quorum)?;
        // The leader syncs while it replicates.
        let sync = mean(sample.sync).unwrap_or(0.0).min(quorum);
        let [queue, apply] = [sample.queue, sample.apply].map(|timing| mean(timing).unwrap_or(0.0));
        Some(WriteStages { queue, sync, replication: quorum - sync, apply })
    }
}

impl ClusterClient {
    /// The activity of a database, or of all. Keys are left out without `shows_keys`, or if the client's role forbids them.
    ///
    /// # Errors
    /// [`AdminError::NotFound`], or no node answers.
    #[meridian_rt::boxed]
    pub async fn activity(
        &self,
        name: Option<&str>,
        range: ActivityRange,
        shows_keys: bool,
    ) -> Result<Activity, AdminError> {
        let map = self.any_map().await?;
        let id =
            |name| map.database_named(name).map(|(id, _)| id.0).ok_or_else(|| AdminError::no_database(name));
        let (step_seconds, steps) = match range {
            ActivityRange::Minutes => (5, 61),
            ActivityRange::Hour => (60, 61),
            ActivityRange::Day => (900, 97),
        };
        let request = InspectRequest {
            step_ms: step_seconds * 1000,
            steps,
            database: name.map(id).transpose()?,
            sums_databases: true,
            with_details: true,
            ..InspectRequest::default()
        };
        let inspection = self.inspect(map, request).await.answered()?;
        let starts: BTreeSet<u64> =
            inspection.sources.values().flat_map(|(_, steps)| steps.keys().copied()).collect();
        let point = |time_ms: u64| {
            let is_current = time_ms + step_seconds * 1000 + 3000 > inspection.now_ms;
            // A process that ran for a part of a step counts for that part. Samples are late by up to two seconds.
            let least_ms = if is_current { 0 } else { step_seconds * 1000 - 2000 };
            let samples = || inspection.sources.values().filter_map(|(_, steps)| steps.get(&time_ms));
            let parts = samples()
                .flat_map(|sample| sample.databases.iter().map(|one| (one, sample.span_ms.max(least_ms))));
            // Not all processes have delivered a sample for a step that has just begun.
            (time_ms + 3000 <= inspection.now_ms).then(|| ActivityPoint {
                time_ms,
                commands: by_name(parts.clone(), |sample| &sample.by_command),
                errors: by_name(parts.clone(), |sample| &sample.by_error),
                rates: Rates::of(parts, databases_to_cover(samples(), name.is_some())),
            })
        };
        let shows_keys = shows_keys && inspection.answers.values().all(|answer| !answer.is_redacted);
        Ok(Activity {
            step_seconds,
            points: starts.into_iter().filter_map(point).collect(),
            shows_keys,
            slow_log: inspection.slow_log(shows_keys),
            hot_keys: inspection.hot_keys(shows_keys).into_iter().take(details::LISTED_MAX).collect(),
            big_keys: inspection.big_keys(shows_keys).into_iter().take(details::LISTED_MAX).collect(),
            missing: inspection.missing.keys().map(|node| format!("node {node}")).collect(),
        })
    }

    /// The current load of all nodes, and of the `limit` busiest databases.
    ///
    /// # Errors
    /// If no node answers.
    #[meridian_rt::boxed]
    pub async fn load(&self, limit: usize) -> Result<Load, AdminError> {
        let request = InspectRequest { step_ms: 1000, steps: LOAD_SECONDS + 1, ..InspectRequest::default() };
        let inspection = self.inspect(self.any_map().await?, request).await.answered()?;
        let totals = inspection.totals();
        let mut parts: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for (_, sample) in &totals {
            sample
                .databases
                .iter()
                .for_each(|one| parts.entry(one.database).or_default().push((one, sample.span_ms)));
        }
        let to_cover = databases_to_cover(totals.iter().map(|(_, sample)| sample), true);
        let all =
            totals.iter().flat_map(|(_, sample)| sample.databases.iter().map(|one| (one, sample.span_ms)));
        let total = Rates::of(all, databases_to_cover(totals.iter().map(|(_, sample)| sample), false));
        let existing = inspection.map.databases.iter().filter(|(_, database)| !database.dropped);
        // The databases without samples are idle, and come last.
        let mut idle = 0;
        let existing: Vec<_> = existing
            .filter(|(id, _)| {
                idle += usize::from(!parts.contains_key(&id.0));
                idle <= limit || parts.contains_key(&id.0)
            })
            .collect();
        let mut databases: Vec<DatabaseRates> = existing
            .into_iter()
            .map(|(id, database)| DatabaseRates {
                name: database.name.clone(),
                project: database.limits.project.clone(),
                rates: Rates::of(parts.remove(&id.0).unwrap_or_default(), to_cover),
            })
            .collect();
        databases
            .sort_by(|one, other| other.rates.commands_per_second.total_cmp(&one.rates.commands_per_second));
        databases.truncate(limit);
        let of_node = |node: NodeId, region: String| {
            let own = || totals.iter().filter(|(source, _)| source.node == node.0).map(|(_, sample)| sample);
            let rates = Rates::of(
                own().flat_map(|sample| sample.databases.iter().map(|one| (one, sample.span_ms))),
                0.0,
            );
            let answer = inspection.answers.get(&node);
            NodeLoad {
                node: node.0,
                region,
                up: answer.is_some(),
                commands_per_second: answer.map(|_| rates.commands_per_second),
                clients: answer.map(|_| rates.clients),
                data_bytes: answer
                    .map(|answer| answer.data_bytes + answer.cache.map_or(0, |cache| cache.spillable_bytes)),
                memory_limit_bytes: answer.map(|answer| {
                    answer.cache.map_or(answer.memory_limit_bytes, |cache| cache.data_limit_bytes())
                }),
                write_ms: own().find_map(|sample| WriteStages::of(sample.node.as_ref()?)),
            }
        };
        let nodes =
            inspection.map.nodes.values().map(|node| of_node(node.id, node.region.to_string())).collect();
        Ok(Load { seconds: LOAD_SECONDS, databases, total, nodes })
    }
}
