//! Receives a snapshot into a file that survives a broken connection, and installs it once it is complete.

use std::io::ErrorKind;

use meridian_proto::raft as pb;
use meridian_rt::blocking::offload;
use meridian_storage::SnapshotWriter;
use tonic::{Status, Streaming};

use super::{UNKNOWN_LENGTH, store::SnapshotHandle};
use crate::{
    log_store::wait,
    replica::RaftReplica,
    types::{Snapshot, SnapshotMeta, Vote},
    wire,
};

fn disk(error: std::io::Error) -> Status {
    Status::unavailable(format!("the disk failed: {error}"))
}

/// Validates an offer, rejecting any that openraft would treat as proof of corruption.
fn checked(offer: &pb::SnapshotOffer) -> Result<(Vote, SnapshotMeta), Status> {
    let vote = wire::vote_from_wire(offer.vote)?;
    let meta = wire::snapshot_meta_from_wire(&offer.meta)?;
    let last = meta.last_log_id.as_ref().ok_or_else(|| Status::invalid_argument("an empty snapshot"))?;
    if !vote.is_committed() || wire::term_of(last) > vote.leader_id.term {
        return Err(Status::invalid_argument("a snapshot that does not match its sender's vote"));
    }
    Ok((vote, meta))
}

fn resume(replica: &RaftReplica, offer: &pb::SnapshotOffer) -> Result<SnapshotWriter, Status> {
    let store = &replica.snapshots;
    let id = u128::from(offer.id_high) << 64 | u128::from(offer.id_low);
    store.snapshots.receive(store.group, id, offer.meta.clone()).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => Status::unavailable("the snapshot is being received already"),
        _ => disk(error),
    })
}

/// The number of bytes of an offered snapshot that were already received.
pub(crate) fn offered(replica: &RaftReplica, offer: &pb::SnapshotOffer) -> Result<u64, Status> {
    checked(offer)?;
    Ok(resume(replica, offer)?.bytes())
}

/// Receives the rest of a snapshot and installs it. Returns this replica's vote.
pub(crate) async fn receive(
    replica: &RaftReplica,
    offer: pb::SnapshotOffer,
    first: pb::SnapshotChunk,
    mut chunks: Streaming<pb::SnapshotChunk>,
) -> Result<Vote, Status> {
    let (vote, meta) = checked(&offer)?;
    if offer.was_volatile {
        wait(|done| replica.volatile.save_use(done)).await.map_err(disk)?;
    }
    if replica.record.was_volatile() && replica.meets_other_history(vote, meta.last_log_id.into_iter()).await
    {
        return Err(Status::unavailable("the replica has to be reset"));
    }
    let mut writer = resume(replica, &offer)?;
    let mut length = offer.length;
    let mut next = Some(first);
    while let Some(mut chunk) = next {
        if chunk.compressed {
            let data = chunk.data;
            chunk.data = offload(move || crate::compression::expand(&data)).await?;
        }
        if chunk.offset != writer.bytes() || chunk.data.len() as u64 > length.saturating_sub(writer.bytes()) {
            return Err(Status::out_of_range("not the next part of the snapshot"));
        }
        if chunk.is_last && length == UNKNOWN_LENGTH {
            length = chunk.offset + chunk.data.len() as u64;
        }
        if !chunk.data.is_empty() {
            let (same, written) = offload(move || {
                let written = writer.write(&chunk.data);
                (writer, written)
            })
            .await;
            written.map_err(disk)?;
            writer = same;
        }
        next = chunks.message().await?;
    }
    if writer.bytes() != length {
        return Err(Status::data_loss("the snapshot ended early"));
    }
    // Seal now, so that a full disk fails the transfer; during installation it would stop the replica.
    let (writer, sealed) = offload(move || {
        let sealed = writer.seal();
        (writer, sealed)
    })
    .await;
    sealed.map_err(disk)?;
    tracing::info!(shard = %replica.shard, bytes = length, %meta, "snapshot received");
    let snapshot = Snapshot { meta, snapshot: SnapshotHandle::Received(writer) };
    let response = replica.raft.install_full_snapshot(vote, snapshot).await;
    let response = response.map_err(|error| Status::unavailable(format!("not installed: {error}")))?;
    Ok(response.vote)
}
