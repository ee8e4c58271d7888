//! Reads the scaling mode and the log of decisions, and words them.
//!
//! The doc comments of the JSON types and their fields become descriptions in the OpenAPI document.

use meridian_proto::{
    admin::ListDecisionsRequest,
    convert::bytes_of_u128,
    meta::{ScalingAction, ScalingDecision, ScalingOutcome},
};
use meridian_topology::{ScalingMode, Weight};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AdminError, ClusterClient, findings::size, json_body, splits::with_call};

/// The scaling mode, and the latest decisions.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Scaling")]
pub struct ScalingReport {
    /// `basic`, `advise`, `on` or `paused`.
    pub mode: &'static str,
    /// The newest first.
    pub decisions: Vec<DecisionDescription>,
}

/// A decision of the cluster about load or memory.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ScalingDecision")]
pub struct DecisionDescription {
    /// Grows by one with every decision.
    pub id: u64,
    /// When it was taken, in milliseconds since 1970.
    pub time_ms: u64,
    /// When its action ended; null while that runs.
    pub ended_ms: Option<u64>,
    /// `move_database`, `move_replica`, `move_leader`, `split_shard`, `keep_split`, `undo_split`, `merge_shards`, `open_shard` or
    /// `set_mode`.
    pub action: &'static str,
    /// `running`, `done`, `cancelled`, `refused`, or `would` in the mode `advise`.
    pub outcome: &'static str,
    /// The action and its reason, for people.
    pub text: String,
    /// For a refused split, the name of the unmet condition.
    pub condition: Option<String>,
    /// The command or script that is its cause, with the key; null for a role that may not see keys.
    pub call: Option<String>,
    /// The name of the database that it is about.
    pub database: Option<String>,
    /// The shard that it is about, or that the database leaves.
    pub shard: Option<u32>,
    /// The shard that the database moves to.
    pub to_shard: Option<u32>,
    /// The node that gives up the replica or the leadership.
    pub from_node: Option<u64>,
    /// The node that takes it.
    pub to_node: Option<u64>,
    /// The size of one replica of the data that move.
    pub bytes: Option<u64>,
}

impl From<ScalingDecision> for DecisionDescription {
    fn from(decision: ScalingDecision) -> DecisionDescription {
        let action = decision.action();
        let outcome = decision.outcome();
        let ScalingDecision { number, time_ms, ended_ms, reason, database_name: name, error, .. } = decision;
        let ScalingDecision {
            shard, to_shard, from_node: from, to_node: to, weight, condition, call, ..
        } = decision;
        let bytes = if action != ScalingAction::MoveLeader {
            weight.map(|weight| Weight::from(weight).memory_bytes)
        } else {
            None
        };
        let copied = bytes.map(|bytes| format!(", {}", size(bytes))).unwrap_or_default();
        let target = if to_shard == 0 { "a new shard".to_owned() } else { format!("shard {to_shard}") };
        let reason = with_call(reason, &call);
        let text = match action {
            _ if outcome == ScalingOutcome::Refused && name.is_empty() => reason,
            _ if outcome == ScalingOutcome::Refused => format!("{name}: {reason}"),
            ScalingAction::MoveDatabase => {
                format!("{name}: from shard {shard} to {target}{copied}, as {reason}")
            }
            ScalingAction::MoveReplica => {
                format!("shard {shard}: a replica from node {from} to node {to}{copied}, as {reason}")
            }
            ScalingAction::MoveLeader => {
                format!("shard {shard}: the leader from node {from} to node {to}, as {reason}")
            }
            ScalingAction::SplitShard => {
                format!("{name}: shard {shard} is split with {target}{copied}, as {reason}")
            }
            ScalingAction::KeepSplit => format!("{name}: the split of shard {shard} stays; {reason}"),
            ScalingAction::MergeShards | ScalingAction::UndoSplit => {
                format!("{name}: shard {shard} is merged into {target}{copied}, as {reason}")
            }
            ScalingAction::OpenShard => format!("{name}: the new shared shard {shard}, as {reason}"),
            ScalingAction::SetMode => format!("an administrator set the mode {reason}"),
            ScalingAction::Unspecified => reason,
        };
        DecisionDescription {
            id: number,
            time_ms,
            ended_ms: (outcome != ScalingOutcome::Running).then_some(ended_ms),
            action: name_of(action),
            outcome: match outcome {
                ScalingOutcome::Running => "running",
                ScalingOutcome::Done => "done",
                ScalingOutcome::Cancelled => "cancelled",
                ScalingOutcome::Would => "would",
                ScalingOutcome::Refused => "refused",
                ScalingOutcome::Unspecified => "unknown",
            },
            text: if error.is_empty() { text } else { format!("{text}; {error}") },
            condition: Some(condition).filter(|name| !name.is_empty()),
            call: Some(call).filter(|call| !call.is_empty()),
            database: Some(name).filter(|name| !name.is_empty()),
            shard: (shard != 0).then_some(shard),
            to_shard: (to_shard != 0).then_some(to_shard),
            from_node: (from != 0).then_some(from),
            to_node: (to != 0).then_some(to),
            bytes,
        }
    }
}

fn name_of(action: ScalingAction) -> &'static str {
    match action {
        ScalingAction::MoveDatabase => "move_database",
        ScalingAction::MoveReplica => "move_replica",
        ScalingAction::MoveLeader => "move_leader",
        ScalingAction::SplitShard => "split_shard",
        ScalingAction::KeepSplit => "keep_split",
        ScalingAction::UndoSplit => "undo_split",
        ScalingAction::MergeShards => "merge_shards",
        ScalingAction::OpenShard => "open_shard",
        ScalingAction::SetMode => "set_mode",
        ScalingAction::Unspecified => "unknown",
    }
}

/// The settings of scaling.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScalingPatch {
    /// `basic`, `advise`, `on` or `paused`.
    #[serde(deserialize_with = "json_body::from_text")]
    #[schemars(with = "String")]
    pub mode: ScalingMode,
}

impl ClusterClient {
    /// The mode and at most `limit` decisions: those before the id `before`, about the `database`. Needs no meta leader.
    /// They name keys and scripts only with `shows_keys`, and if the client's role allows it.
    ///
    /// # Errors
    /// If no node with a replica of the meta group answers.
    #[meridian_rt::boxed]
    pub async fn scaling(
        &self,
        limit: u32,
        before: Option<u64>,
        database: Option<String>,
        shows_keys: bool,
    ) -> Result<ScalingReport, AdminError> {
        let map = self.any_members().await?;
        let request = ListDecisionsRequest { cluster: bytes_of_u128(map.cluster.0), limit, before, database };
        let answers = self.ask_meta_replicas(&map, &request).await?;
        // A replica that lags has an older map, or lacks a decision that has not changed the map.
        let newest = answers.into_iter().max_by_key(|answer| {
            (answer.epoch, answer.decisions.first().map(|last| (last.number, last.ended_ms)))
        });
        let mut newest = newest.unwrap_or_default();
        if !shows_keys {
            newest.decisions.iter_mut().for_each(|decision| decision.call.clear());
        }
        Ok(ScalingReport {
            mode: ScalingMode::from(newest.mode()).into_str(),
            decisions: newest.decisions.into_iter().map(Into::into).collect(),
        })
    }
}
