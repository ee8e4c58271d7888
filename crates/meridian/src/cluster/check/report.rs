//! Renders the consistency check of one shard as text or JSON.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::quotes::printable;
use meridian_proto::consistency::{CheckResponse, Difference, part::Kind};
use meridian_topology::{ClusterMap, DatabaseId, ShardId};
use serde::Serialize;

/// The number of consecutive slots that one digest covers.
const RUN_SLOTS: u32 = 64;
/// The maximum number of differences listed in the text output.
const LINES_MAX: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CheckOutcome {
    Equal,
    Different,
    NotCompared,
}

#[derive(Debug, Serialize)]
pub(super) struct ShardReport {
    id: u32,
    /// The shard's number, or `meta` for the meta group.
    pub(super) name: String,
    pub(super) outcome: CheckOutcome,
    /// The log index at which the replicas were compared.
    index: Option<u64>,
    /// The nodes whose replicas were compared, grouped by identical data.
    groups: Vec<Vec<u64>>,
    /// Why the shard, or some of its replicas, were not compared.
    reasons: Vec<String>,
    differences: Vec<DifferenceReport>,
    /// Whether there are more differences than `differences` lists.
    incomplete: bool,
    repairing: bool,
}

#[derive(Debug, Default, Serialize)]
struct DifferenceReport {
    /// The nodes whose replicas differ from the leader in this part.
    nodes: Vec<u64>,
    /// The name of the differing state, if the difference is not in keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    database: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slots: Option<(u32, u32)>,
    /// The key's database index, as in `SELECT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
}

impl ShardReport {
    pub(super) fn new(
        map: &ClusterMap,
        shard: ShardId,
        answer: Result<CheckResponse, String>,
    ) -> ShardReport {
        let index = answer.as_ref().ok().map(|answer| answer.index);
        let mut reasons = Vec::new();
        let answer = answer.map_err(|reason| reasons.push(reason)).unwrap_or_default();
        let mut groups: BTreeMap<&[u8], Vec<u64>> = BTreeMap::new();
        for replica in &answer.replicas {
            if replica.digest.is_empty() {
                reasons.push(format!("node {}: {}", replica.node, replica.error))
            } else {
                groups.entry(&replica.digest).or_default().push(replica.node)
            }
        }
        if answer.replicas.len() == 1 {
            reasons.push("it has only one replica".to_owned());
        }
        let outcome = match (groups.len(), reasons.is_empty()) {
            (2.., _) => CheckOutcome::Different,
            (1, true) => CheckOutcome::Equal,
            _ => CheckOutcome::NotCompared,
        };
        ShardReport {
            id: shard.0,
            name: shard.label(),
            outcome,
            index,
            groups: groups.into_values().collect::<BTreeSet<_>>().into_iter().collect(),
            reasons,
            incomplete: answer.cut || answer.difference_count > answer.differences.len() as u64,
            repairing: answer.repairing,
            differences: answer
                .differences
                .into_iter()
                .filter_map(|difference| describe(map, difference))
                .collect(),
        }
    }

    pub(super) fn to_text(&self) -> String {
        let groups: Vec<String> = self.groups.iter().map(|group| nodes(group)).collect();
        let mut text = match self.outcome {
            CheckOutcome::Equal => format!("shard {}: equal on {}\n", self.name, groups.join("")),
            CheckOutcome::Different => {
                format!("shard {}: DIFFERENT between {}\n", self.name, groups.join(" and "))
            }
            CheckOutcome::NotCompared => format!("shard {}: not compared\n", self.name),
        };
        let mut line = |line: &str| text += &format!("  {}\n", printable(line.as_bytes()));
        self.reasons.iter().for_each(|reason| line(reason));
        // Keys are more specific than slot ranges, so ranges are hidden when keys are known.
        let has_keys = self.differences.iter().any(|difference| difference.key.is_some());
        let shown: Vec<_> =
            self.differences.iter().filter(|difference| !has_keys || difference.slots.is_none()).collect();
        shown.iter().take(LINES_MAX).for_each(|difference| line(&difference.to_text()));
        if self.incomplete || shown.len() > LINES_MAX {
            line("and more");
        }
        if self.repairing {
            line("replicas are being rebuilt");
        }
        text
    }
}

impl DifferenceReport {
    fn to_text(&self) -> String {
        let database = self.database.as_deref().unwrap_or_default();
        let part = match (&self.key, self.slots) {
            (Some(key), _) => format!("database {database}, db {}, key {key}", self.db.unwrap_or(0)),
            (None, Some((first, last))) => format!("database {database}, slots {first}-{last}"),
            (None, None) => self.state.clone().unwrap_or_default(),
        };
        format!("{part}: differs from the leader on {}", nodes(&self.nodes))
    }
}

fn describe(map: &ClusterMap, difference: Difference) -> Option<DifferenceReport> {
    let name = |id: u32| {
        Some(
            map.databases
                .get(&DatabaseId(id))
                .map_or_else(|| id.to_string(), |database| database.name.clone()),
        )
    };
    let report = DifferenceReport { nodes: difference.nodes, ..DifferenceReport::default() };
    Some(match difference.part?.kind? {
        Kind::Other(state) => DifferenceReport { state: Some(state), ..report },
        Kind::Run(run) => DifferenceReport {
            database: name(run.database),
            slots: Some((run.first_slot, run.first_slot + RUN_SLOTS - 1)),
            ..report
        },
        Kind::Key(key) => DifferenceReport {
            database: name(key.database),
            db: Some(key.db_index),
            key: Some(printable(&key.key)),
            ..report
        },
    })
}

fn nodes(numbers: &[u64]) -> String {
    let list: Vec<String> = numbers.iter().map(u64::to_string).collect();
    format!("node{} {}", if list.len() == 1 { "" } else { "s" }, list.join(" "))
}
