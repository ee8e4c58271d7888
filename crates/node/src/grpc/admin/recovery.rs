//! Implements the node's part of `meridian recover`: lists its replicas, and makes one the only voter of its group on
//! request.

use meridian_proto::admin::{GoOnAloneRequest, GoOnAloneResponse, HeldReplica, ListReplicasResponse};
use meridian_topology::{NodeId, ShardId};
use tonic::Status;

use crate::member::Member;

/// Lists this node's replicas with their last log positions and voters.
pub(super) fn replicas(member: &Member) -> ListReplicasResponse {
    let groups = member.local_replicas.groups.read().clone();
    let map = member.current_map.map();
    let is_opening = |shard: &&ShardId| {
        member.local_replicas.placed(&map, **shard)
            && !groups.contains_key(shard)
            && !member.local_replicas.unfit.lock().contains(shard)
            && !member.local_replicas.retiring.lock().contains(shard)
            && member.log.group(shard.0).state().last.is_some()
    };
    let opening = map.shards.keys().filter(is_opening).map(|shard| shard.0).collect();
    let replicas = groups.into_iter().map(|(shard, group)| {
        let last = member.log.group(shard.0).state().last;
        let status = group.status();
        let replica = member.shards.get(shard);
        HeldReplica {
            missed_moves: replica
                .iter()
                .flat_map(|replica| replica.missed_moves(&map))
                .map(|id| id.0)
                .collect(),
            has_strays: replica.is_some_and(|replica| replica.has_strays()),
            shard: shard.0,
            last_term: last.map_or(0, |last| last.term),
            last_index: last.map_or(0, |last| last.index),
            voters: status.voters.iter().map(|node| node.0).collect(),
            changing: status.changing,
            leads: group.can_propose(),
            lost_acked_data: status.lost_acked_data,
            doubts_tail: status.doubts_tail,
        }
    });
    let is_retiring = !member.local_replicas.retiring.lock().is_empty();
    ListReplicasResponse { replicas: replicas.collect(), opening, is_retiring }
}

/// Makes this node the only voter of a group that has lost its quorum, after the safety checks that are possible
/// locally.
pub(super) async fn go_on_alone(
    member: &Member,
    request: GoOnAloneRequest,
) -> Result<GoOnAloneResponse, Status> {
    let shard = ShardId(request.shard);
    let refuse = |reason: String| Err(Status::failed_precondition(format!("shard {shard}: {reason}")));
    let Some(group) = member.local_replicas.group(shard) else {
        return refuse("it is not open here".to_owned());
    };
    if group.can_propose() {
        return refuse("it has a majority".to_owned());
    }
    let voters = group.status().voters;
    let lost: Vec<NodeId> = request.lost.iter().map(|node| NodeId(*node)).collect();
    if !lost.iter().any(|node| voters.contains(node)) {
        return refuse("none of the lost nodes is one of its voters".to_owned());
    }
    if let Some(node) = lost.iter().find(|node| member.raft.is_connected(**node)) {
        return refuse(format!("node {node} is not lost: it is connected"));
    }
    let map = member.current_map.map();
    // The meta group is exempt: the map cannot mark nodes as lost until that group is recovered.
    if shard != ShardId::META && !lost.iter().all(|node| map.is_decommissioned(*node)) {
        return refuse("the map does not mark the nodes as lost yet".to_owned());
    }
    let last = member.log.group(shard.0).state().last;
    if last.is_none_or(|last| (last.term, last.index) < (request.last_term, request.last_index)) {
        return refuse("its log has become shorter".to_owned());
    }
    tracing::warn!(%shard, ?lost, ?last, "continuing as the only voter, on an administrator's request");
    let begun = member.local_replicas.force_single_voter(&member.log, shard).await;
    let begun = begun.map_err(|error| Status::internal(format!("shard {shard}: {error}")))?;
    Ok(GoOnAloneResponse { term: begun.term, index: begun.index })
}
