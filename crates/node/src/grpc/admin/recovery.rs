//! The node's part in `meridian recover`: says what its replicas have, and goes on alone where it is told to.

use meridian_proto::admin::{GoOnAloneRequest, GoOnAloneResponse, HeldReplica, ListReplicasResponse};
use meridian_topology::{NodeId, ShardId};
use tonic::Status;

use crate::member::Member;

/// Where the replicas of this node end.
pub(super) fn replicas(member: &Member) -> ListReplicasResponse {
    let groups = member.local_replicas.groups.read().clone();
    let replicas = groups.into_iter().map(|(shard, group)| {
        let last = member.log.group(shard.0).state().last;
        let status = group.status();
        HeldReplica {
            shard: shard.0,
            last_term: last.map_or(0, |last| last.term),
            last_index: last.map_or(0, |last| last.index),
            voters: status.voters.iter().map(|node| node.0).collect(),
            changing: status.changing,
            leads: group.can_propose(),
        }
    });
    ListReplicasResponse { replicas: replicas.collect() }
}

/// Makes this node the only voter of a group, if nothing speaks against it that can be seen from here.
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
        return refuse("none of those who are lost votes in it".to_owned());
    }
    if let Some(node) = lost.iter().find(|node| member.raft.is_connected(**node)) {
        return refuse(format!("node {node} is not lost: it is connected"));
    }
    let map = member.current_map.map();
    // Meta comes first: until then nobody can say in the map who is lost.
    if shard != ShardId::META && !lost.iter().all(|node| map.is_decommissioned(*node)) {
        return refuse("the map does not say yet who is lost".to_owned());
    }
    let last = member.log.group(shard.0).state().last;
    if last.is_none_or(|last| (last.term, last.index) < (request.last_term, request.last_index)) {
        return refuse("its log has become shorter".to_owned());
    }
    tracing::warn!(%shard, ?lost, ?last, "going on as the only voter, as an administrator has decided");
    let begun = member.local_replicas.go_on_alone(&member.log, shard).await;
    let begun = begun.map_err(|error| Status::internal(format!("shard {shard}: {error}")))?;
    Ok(GoOnAloneResponse { term: begun.term, index: begun.index })
}
