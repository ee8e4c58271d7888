//! Rebuilds quarantined replicas, one at a time.
//!
//! The verdict names the replica to rebuild. That replica reports that it has lost its state, so the control plane
//! removes it from the group and places a new one, which receives a snapshot taken after the divergence. It stays
//! quarantined until a check finds it equal.

use std::collections::BTreeMap;

use meridian_engine::Verdict;
use meridian_topology::NodeId;
use tonic::Status;

use super::{following, members, not_proposed};
use crate::Shard;

/// Advances the rebuild by one step, if the group is ready for it. `built_from` holds each replica's
/// [`Shard::built_from`].
pub(super) async fn step(shard: &Shard, built_from: &BTreeMap<NodeId, u64>) -> Result<(), Status> {
    let status = shard.group().status();
    let mut verdict = shard.verdict();
    let members = members(&status);
    let is_complete = status.voters.len() as u64 >= verdict.voters && !status.changing;
    if !is_complete {
        return Ok(());
    }
    let Some(leader) = status.leader else { return Ok(()) };
    if let Some(node) = verdict.rebuilding {
        // The replacement may be on another node, so the rebuild is also done once `node` is no longer a member.
        if members.contains(&node)
            && built_from.get(&node).is_none_or(|index| *index < verdict.snapshot_index)
        {
            return Ok(());
        }
        tracing::info!(shard = %shard.id(), %node, "a replica was rebuilt");
        verdict = Verdict { rebuilding: None, recheck: true, ..verdict };
    } else if let Some(node) = verdict.pending.pop_first() {
        // The group must not be two replicas short, and the new replica must not replay the entries that made the old
        // one diverge.
        if !status.voters.is_subset(&following(&status, leader)) {
            return Ok(());
        }
        if status.purged < verdict.snapshot_index {
            shard.group().shorten_log();
            return Ok(());
        }
        tracing::info!(shard = %shard.id(), %node, "rebuilding a replica");
        verdict.rebuilding = Some(node);
    }
    shard.propose_verdict(status.term, &verdict).await.map_err(not_proposed)
}
