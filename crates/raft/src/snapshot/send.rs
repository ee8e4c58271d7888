//! Sends a snapshot to another node at a limited rate, resuming an interrupted transfer.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, stream};
use meridian_proto::raft as pb;
use meridian_rt::{
    blocking::{self, offload},
    clock::Instant,
    simulation::{self, Step},
};
use meridian_storage::{SnapshotFile, SnapshotReader};
use openraft::{errors::StreamingError, raft::SnapshotResponse};

use super::{
    BLOCK_BYTES, UNKNOWN_LENGTH,
    expanded::{Expanded, ExpandedBlocks},
    frames::OwnerReader,
    store::SnapshotHandle,
};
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
/// How long a checkpoint and the log after it are kept after a transfer, for its retry or for the entries that follow it.
const LINGER: Duration = Duration::from_secs(30);

/// Keeps a checkpoint for [`LINGER`] after it is dropped.
struct Lingering(Option<Arc<Expanded>>);

impl Drop for Lingering {
    fn drop(&mut self) {
        if let (Some(expanded), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move {
                tokio::time::sleep(LINGER).await;
                blocking::discard(expanded);
            });
        }
    }
}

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
    let replica =
        links.groups.get(shard).map(|replica| (replica.record.was_volatile(), replica.snapshots.clone()));
    let (was_volatile, store) = replica.ok_or_else(|| unreachable("the replica is closed"))?;
    let unreadable = |error: io::Error| {
        replace_if_damaged(progress, &error);
        unreachable(&format!("the snapshot cannot be read: {error}"))
    };
    let expand = {
        let meta = snapshot.meta.clone();
        let file = file.clone();
        let machine = Arc::clone(machine);
        move || store.expand(&meta, &file, &*machine)
    };
    let expanded = offload(expand).await.map_err(unreadable)?;
    let (id, length) =
        expanded.as_ref().map_or((file.id(), file.bytes()), |expanded| (expanded.id(), UNKNOWN_LENGTH));
    let offer = pb::SnapshotOffer {
        envelope: Some(links.envelope(target)),
        shard,
        vote: Some(wire::vote_to_wire(vote)),
        meta: wire::snapshot_meta_to_wire(&snapshot.meta),
        length,
        id_high: (id >> 64) as u64,
        id_low: id as u64,
        was_volatile,
    };
    let channel = links.separate_channel(target).ok_or_else(|| unreachable("the node has no address"))?;
    let mut client = link::client(channel);
    let refused = |status: tonic::Status| unreachable(status.message());
    let offered = tokio::time::timeout(OFFER_TIMEOUT, client.offer_snapshot(offer.clone()));
    let reply = offered.await.map_err(|_| unreachable("the snapshot offer timed out"))?.map_err(refused)?;
    let offset = reply.into_inner().offset.min(length);
    // A receiver that accepts offers but stores nothing, as with a full disk, must not keep the log for ever.
    let _for_retry =
        Lingering(expanded.clone().filter(|expanded| expanded.note_offset(target, offset) < LINGER));
    let sent = expanded.clone();
    tracing::info!(shard, target, bytes = file.bytes(), offset, "sending a snapshot");
    let abroad = (links.distance(target) == Distance::Abroad).then(|| Arc::clone(machine));
    let blocks = offload(move || Blocks::open(&file, expanded, offset, abroad)).await.map_err(unreadable)?;
    let chunks = throttled(blocks, Arc::clone(progress), offer, offset, connection.snapshot_bytes_per_second);
    let response = client.send_snapshot(chunks).await.map_err(refused)?;
    drop(Lingering(sent));
    let vote = wire::vote_from_wire(response.into_inner().vote).map_err(|error| unreachable(error.0))?;
    Ok(SnapshotResponse::new(vote))
}

/// The blocks of a snapshot, as they are sent.
struct Blocks {
    source: BlockSource,
    /// Counts the bytes of a transfer to another region, which is compressed.
    abroad: Option<Arc<dyn StateMachine>>,
}

enum BlockSource {
    /// For another region, a second reader finds the owners a chunk ahead.
    File(SnapshotReader, Option<Box<OwnerReader<SnapshotReader>>>),
    /// `None` after the block that says that it is the last.
    Checkpoint(Option<ExpandedBlocks>),
}

/// A block of a file, and its compressed form if that is to be sent.
#[derive(Default)]
struct Block {
    data: Bytes,
    compressed: Option<Bytes>,
    is_last: bool,
}

impl Blocks {
    fn open(
        file: &SnapshotFile,
        expanded: Option<Arc<Expanded>>,
        offset: u64,
        abroad: Option<Arc<dyn StateMachine>>,
    ) -> io::Result<Blocks> {
        if let Some(expanded) = expanded {
            return Ok(Blocks {
                source: BlockSource::Checkpoint(Some(expanded.blocks_from(offset)?)),
                abroad,
            });
        }
        let mut owners = abroad.is_some().then(|| Box::new(OwnerReader::new(file.reader())));
        if let Some(owners) = &mut owners {
            owners.skip(offset)?;
        }
        Ok(Blocks { source: BlockSource::File(file.reader_at(offset)?, owners), abroad })
    }

    fn next(&mut self) -> io::Result<Option<Block>> {
        let (data, owners) = match &mut self.source {
            BlockSource::File(file, owners) => {
                let Some(data) = file.next().transpose()? else { return Ok(None) };
                let owners = owners.as_mut().map(|owners| owners.take(data.len())).transpose()?;
                (data, owners.unwrap_or_default())
            }
            BlockSource::Checkpoint(None) => return Ok(None),
            BlockSource::Checkpoint(Some(blocks)) => {
                let Some(block) = blocks.take(BLOCK_BYTES)? else {
                    self.source = BlockSource::Checkpoint(None);
                    return Ok(Some(Block { is_last: true, ..Block::default() }));
                };
                block
            }
        };
        let compressed =
            self.abroad.as_ref().and_then(|machine| compression::for_abroad(&data, &owners, &**machine));
        Ok(Some(Block { data, compressed, is_last: false }))
    }
}

struct SnapshotTransfer {
    shard: u32,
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
        shard: offer.shard,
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
        let Block { data, compressed, is_last } =
            if self.offer.is_none() { self.read().await? } else { Block::default() };
        let offset = self.offset;
        self.offset += data.len() as u64;
        self.sent += data.len() as u64;
        Some(pb::SnapshotChunk {
            offer: self.offer.take(),
            offset,
            is_last,
            compressed: compressed.is_some(),
            data: compressed.unwrap_or(data),
        })
    }

    /// The next block of the file; `None` at its end or on an error. The receiver then reports the snapshot as
    /// incomplete.
    async fn read(&mut self) -> Option<Block> {
        let mut blocks = self.blocks.take()?;
        simulation::before(Step::TransferBlock, self.shard).await;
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
