//! Has fenced replicas built anew, one at a time.
//!
//! The verdict names the replica. That one reports itself as forgetful, so the control plane takes it out of the group and
//! places a new one, which gets a snapshot from after the difference. It stays fenced until a check finds it equal.

use std::collections::BTreeMap;

use meridian_engine::Verdict;
use meridian_topology::NodeId;
use tonic::Status;

use super::{following, members, not_proposed};
use crate::Shard;

/// Takes the next step, if it is time. See [`Shard::built_from`].
pub(super) async fn step(shard: &Shard, built_from: &BTreeMap<NodeId, u64>) -> Result<(), Status> {
    let (status, mut verdict) = (shard.group().status(), shard.verdict());
    let members = members(&status);
    let is_complete = status.voters.len() as u64 >= verdict.voters && !status.changing;
    let Some(leader) = status.leader.filter(|_| is_complete) else { return Ok(()) };
    if let Some(node) = verdict.rebuilding {
        // Its successor may be on another node.
        if members.contains(&node)
            && built_from.get(&node).is_none_or(|index| *index < verdict.snapshot_index)
        {
            return Ok(());
        }
        tracing::info!(shard = %shard.id(), %node, "a replica was rebuilt");
        verdict = Verdict { rebuilding: None, recheck: true, ..verdict };
    } else if let Some(node) = verdict.pending.pop_first() {
        // The group must not lack two copies, and the new replica must not replay the entries that made the old one differ.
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
