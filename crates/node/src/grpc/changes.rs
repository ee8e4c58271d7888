//! Answers feeds from the [backlogs](crate::shard::backlog) of a node's replicas.

use std::sync::Arc;

use bytes::Bytes;
use meridian_proto::{
    convert::range_of,
    copies::{
        ChangesRequest, ChangesResponse, LastChangeRequest, LastChangeResponse, Opening, RecordedShard,
        changes_request::Start,
    },
};
use meridian_topology::{DatabaseId, ShardId};
use tonic::Status;

use super::{
    cluster_id::{self, OnMismatch},
    export::PIECE_BYTES,
};
use crate::{
    Shard,
    member::Member,
    shard::backlog::{BacklogError, ReadStart},
};

/// The replica that a request names, with the database and the id of its recording.
fn find(member: &Member, named: Option<RecordedShard>) -> Result<(Arc<Shard>, DatabaseId, u64), Status> {
    let RecordedShard { cluster, database, shard, recording } = named.unwrap_or_default();
    cluster_id::check(member.cluster, &cluster, OnMismatch::PermissionDenied)?;
    let shard = member.shards.get(ShardId(shard)).ok_or_else(|| status(BacklogError::NotRecorded))?;
    Ok((shard, DatabaseId(database), recording))
}

fn status(reason: BacklogError) -> Status {
    match reason {
        BacklogError::Lacks => Status::out_of_range(reason.to_string()),
        BacklogError::NotRecorded | BacklogError::Diverged | BacklogError::NotLeader => {
            Status::unavailable(reason.to_string())
        }
    }
}

pub(super) async fn read(
    member: Arc<Member>,
    request: ChangesRequest,
) -> Result<Vec<ChangesResponse>, Status> {
    let (shard, database, recording) = find(&member, request.shard)?;
    // A waiting read must not keep a stopping member alive.
    drop(member);
    let start = match request.start.ok_or_else(|| Status::invalid_argument("the request has no start"))? {
        Start::After(index) => ReadStart::After(index),
        Start::Opening(Opening { version, version_min }) => ReadStart::Opening { version, version_min },
    };
    let read = shard.read_changes(database, recording, start).await.map_err(status)?;
    let mut responses: Vec<ChangesResponse> = pieces(read.batches)
        .into_iter()
        .map(|piece| ChangesResponse { piece, ..ChangesResponse::default() })
        .collect();
    responses[0] = ChangesResponse {
        piece: responses[0].piece.clone(),
        bytes: responses.iter().map(|response| response.piece.len() as u64).sum(),
        after: read.after,
        through: read.through,
        is_current: read.is_all && shard.group().can_propose(),
    };
    Ok(responses)
}

/// Joins small batches and splits large ones, each behind its length. There is at least one piece.
fn pieces(batches: Vec<Bytes>) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    let mut joined = Vec::new();
    for mut batch in batches {
        joined.extend((batch.len() as u64).to_le_bytes());
        if joined.len() + batch.len() > PIECE_BYTES {
            pieces.push(std::mem::take(&mut joined).into());
        }
        while batch.len() > PIECE_BYTES {
            pieces.push(batch.split_to(PIECE_BYTES));
        }
        joined.extend_from_slice(&batch);
    }
    pieces.push(joined.into());
    pieces
}

pub(super) fn last(member: &Member, request: LastChangeRequest) -> Result<LastChangeResponse, Status> {
    let (shard, database, recording) = find(member, request.shard)?;
    let slots: Option<Vec<_>> = request.runs.into_iter().map(range_of).collect();
    let slots = slots.ok_or_else(|| Status::invalid_argument("there is no such slot"))?;
    let (applied, changed) =
        shard.last_change(database, recording, request.slot_version, &slots).map_err(status)?;
    Ok(LastChangeResponse { applied, changed })
}
