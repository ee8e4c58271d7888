//! Decides when a backup job starts, on which node, and when it is given up. Pure; the driver proposes the changes.

use std::{collections::BTreeSet, time::Duration};

use meridian_proto::meta::{ChangeBackups, change_backups::Change, command::Kind};
use meridian_topology::{BackupChange, BackupJob, BackupOutcome, ClusterMap, NodeId, NodeInfo};

/// A job is given up after this long, or after the schedule's interval if that is longer. A write to a network file
/// system can hang for ever.
const JOB_TIMEOUT_MS: u64 = 12 * 3_600_000;
/// The longest wait, because the cluster time is slewed meanwhile.
const WAIT_MS_MAX: u64 = 60_000;
/// How far the clocks of two meta leaders may differ before a due time counts as wrong.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// The meta leader's next action for the backup schedule.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BackupStep {
    Propose(BackupChange),
    /// Decide again after this time, or when the map or a node's liveness changes.
    Wait(Duration),
}

/// Whether the command's time is compared with the start of a job, which is a cluster time.
pub(crate) fn takes_cluster_time(kind: &Kind) -> bool {
    matches!(kind, Kind::ChangeBackups(ChangeBackups { change: Some(Change::End(_)) }))
}

/// The next action at the cluster time `now_ms`, given the nodes that are alive. `None` without a schedule.
pub(crate) fn next_step(map: &ClusterMap, present: &BTreeSet<NodeId>, now_ms: u64) -> Option<BackupStep> {
    let backups = &map.backups;
    let every_ms = map.backups.schedule.as_ref()?.every_ms;
    let wait = |ms: u64| Some(BackupStep::Wait(Duration::from_millis(ms.min(WAIT_MS_MAX))));
    if let Some(job) = backups.running {
        let reason = if !is_running(map, present, job.node, job.generation) {
            "stopped during the backup"
        } else if now_ms.abs_diff(job.begun_ms) > JOB_TIMEOUT_MS.max(every_ms) {
            "did not finish the backup in time"
        } else {
            return wait(WAIT_MS_MAX);
        };
        // This counts as a failure and backs off, in case the job itself ends the nodes that get it.
        let error = Some(format!("node {} {reason}", job.node));
        let outcome = BackupOutcome { job: job.number, error, ..BackupOutcome::default() };
        return Some(BackupStep::Propose(BackupChange::End(outcome)));
    }
    // A due time beyond one interval comes from a clock that was ahead, and must not suspend the backups.
    let left_ms = map.backups.due_ms().saturating_sub(now_ms);
    if (1..=every_ms + CLOCK_TOLERANCE_MS).contains(&left_ms) {
        return wait(left_ms);
    }
    let Some(node) = take_turn(map, present, backups.last_job) else { return wait(WAIT_MS_MAX) };
    let job = BackupJob {
        number: backups.last_job + 1,
        node: node.id,
        generation: node.generation,
        begun_ms: now_ms,
    };
    Some(BackupStep::Propose(BackupChange::Begin(job)))
}

/// Whether this start of a node is still alive.
pub(crate) fn is_running(
    map: &ClusterMap,
    present: &BTreeSet<NodeId>,
    node: NodeId,
    generation: u64,
) -> bool {
    present.contains(&node) && map.nodes.get(&node).is_some_and(|info| info.generation == generation)
}

/// The node whose turn it is. The nodes take turns, so one that cannot reach the destination only delays a job.
pub(crate) fn take_turn<'m>(
    map: &'m ClusterMap,
    present: &BTreeSet<NodeId>,
    turn: u64,
) -> Option<&'m NodeInfo> {
    let nodes: Vec<_> = map
        .nodes
        .values()
        .filter(|node| present.contains(&node.id) && !map.is_decommissioned(node.id))
        .collect();
    Some(nodes[turn.checked_rem(nodes.len() as u64)? as usize])
}
