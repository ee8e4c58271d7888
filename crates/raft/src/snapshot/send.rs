//! Sends a snapshot to another node at a limited rate, resuming an interrupted transfer.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, stream};
use meridian_proto::raft as pb;
use meridian_rt::{blocking::offload, clock::Instant};
use meridian_storage::SnapshotReader;
use openraft::{errors::StreamingError, raft::SnapshotResponse};

use super::{frames::OwnerReader, store::SnapshotHandle};
use crate::{
    compression::{self, Distance},
    link,
    machine::StateMachine,
    network::{ReplicaConnection, unreachable},
    progress::ApplyProgress,
    types::{RaftTypeConfig, Snapshot, Vote},
    wire,
};

/// The timeout for the receiver's response to an offer.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Sends a snapshot and waits until it is installed.
pub(crate) async fn send(
    connection: &ReplicaConnection,
    vote: &Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<RaftTypeConfig>, StreamingError<RaftTypeConfig>> {
    let ReplicaConnection { links, progress, machine, .. } = connection;
    let target = connection.peer.node;
    let SnapshotHandle::Kept(file) = snapshot.snapshot else {
        return Err(unreachable("a snapshot that is not finished").into());
    };
    let shard = file.group();
    let was_volatile = links.groups.get(shard).map(|replica| replica.record.was_volatile());
    let was_volatile = was_volatile.ok_or_else(|| unreachable("the replica is closed"))?;
    let offer = pb::SnapshotOffer {
        envelope: Some(links.envelope(target)),
        shard,
        vote: Some(wire::vote_to_wire(vote)),
        meta: wire::snapshot_meta_to_wire(&snapshot.meta),
        length: file.bytes(),
        id_high: (file.id() >> 64) as u64,
        id_low: file.id() as u64,
        was_volatile,
    };
    let channel = links.separate_channel(target).ok_or_else(|| unreachable("the node has no address"))?;
    let mut client = link::client(channel);
    let refused = |status: tonic::Status| unreachable(status.message());
    let offered = tokio::time::timeout(OFFER_TIMEOUT, client.offer_snapshot(offer.clone()));
    let reply = offered.await.map_err(|_| unreachable("the snapshot offer timed out"))?.map_err(refused)?;
    let offset = reply.into_inner().offset.min(file.bytes());
    tracing::info!(shard, target, bytes = file.bytes(), offset, "sending a snapshot");
    let distance = links.distance(target);
    let machine = Arc::clone(machine);
    let opened = offload(move || {
        let mut abroad = None;
        if distance == Distance::Abroad {
            let mut owners = OwnerReader::new(file.reader());
            owners.skip(offset)?;
            abroad = Some(Abroad { owners, machine });
        }
        Ok(Blocks { file: file.reader_at(offset)?, abroad })
    });
    let blocks = opened
        .await
        .inspect_err(|error| replace_if_damaged(progress, error))
        .map_err(|error| unreachable(&format!("the snapshot cannot be read: {error}")))?;
    let chunks = throttled(blocks, Arc::clone(progress), offer, offset, connection.snapshot_bytes_per_second);
    let response = client.send_snapshot(chunks).await.map_err(refused)?;
    let vote = wire::vote_from_wire(response.into_inner().vote).map_err(|error| unreachable(error.0))?;
    Ok(SnapshotResponse::new(vote))
}

/// The blocks of a snapshot file, as they are sent.
struct Blocks {
    file: SnapshotReader,
    abroad: Option<Abroad>,
}

/// The state of a transfer to another region.
struct Abroad {
    /// Reads the same file a chunk ahead.
    owners: OwnerReader<SnapshotReader>,
    machine: Arc<dyn StateMachine>,
}

/// A block of a file, and its compressed form if that is to be sent.
#[derive(Default)]
struct Block {
    data: Bytes,
    compressed: Option<Bytes>,
}

impl Blocks {
    fn next(&mut self) -> io::Result<Option<Block>> {
        let Some(data) = self.file.next().transpose()? else { return Ok(None) };
        let Some(Abroad { owners, machine }) = &mut self.abroad else {
            return Ok(Some(Block { data, compressed: None }));
        };
        let compressed = compression::for_abroad(&data, &owners.take(data.len())?, &**machine);
        Ok(Some(Block { data, compressed }))
    }
}

struct SnapshotTransfer {
    blocks: Option<Blocks>,
    progress: Arc<ApplyProgress>,
    /// The header, until it is sent.
    offer: Option<pb::SnapshotOffer>,
    offset: u64,
    sent: u64,
    started: Instant,
    bytes_per_second: u64,
}

fn throttled(
    blocks: Blocks,
    progress: Arc<ApplyProgress>,
    offer: pb::SnapshotOffer,
    offset: u64,
    bytes_per_second: u64,
) -> impl Stream<Item = pb::SnapshotChunk> + Send + 'static {
    let sending = SnapshotTransfer {
        blocks: Some(blocks),
        progress,
        offer: Some(offer),
        offset,
        sent: 0,
        started: Instant::now(),
        bytes_per_second,
    };
    stream::unfold(sending, |mut sending| async move {
        let chunk = sending.next().await?;
        Some((chunk, sending))
    })
}

impl SnapshotTransfer {
    async fn next(&mut self) -> Option<pb::SnapshotChunk> {
        let due = Duration::from_secs_f64(self.sent as f64 / self.bytes_per_second as f64);
        tokio::time::sleep_until(self.started + due).await;
        let Block { data, compressed } =
            if self.offer.is_none() { self.read().await? } else { Block::default() };
        let offset = self.offset;
        self.offset += data.len() as u64;
        self.sent += data.len() as u64;
        Some(pb::SnapshotChunk {
            offer: self.offer.take(),
            offset,
            compressed: compressed.is_some(),
            data: compressed.unwrap_or(data),
        })
    }

    /// The next block of the file; `None` at its end or on an error. The receiver then reports the snapshot as
    /// incomplete.
    async fn read(&mut self) -> Option<Block> {
        let mut blocks = self.blocks.take()?;
        let (blocks, block) = offload(move || {
            let block = blocks.next();
            (blocks, block)
        })
        .await;
        match block.transpose()? {
            Ok(block) => {
                self.blocks = Some(blocks);
                Some(block)
            }
            Err(error) => {
                tracing::error!(%error, "a snapshot cannot be read");
                replace_if_damaged(&self.progress, &error);
                None
            }
        }
    }
}

/// Requests a new snapshot if the file is corrupt: the state in memory is still intact.
fn replace_if_damaged(progress: &ApplyProgress, error: &io::Error) {
    if error.kind() == io::ErrorKind::InvalidData {
        progress.shorten_log();
    }
}
