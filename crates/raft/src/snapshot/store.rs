//! Gives access to one shard's snapshot files.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use meridian_storage::{SnapshotFile, SnapshotWriter, Snapshots};

use parking_lot::Mutex;

use super::{expanded::Expanded, frames::ChunkReader};
use crate::{
    machine::StateMachine,
    types::{Snapshot, SnapshotMeta},
    wire,
};

/// The snapshots of one shard.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    pub(super) snapshots: Snapshots,
    pub(super) group: u32,
    /// Length of the newest snapshot, if one was written or read in this run.
    length: Arc<AtomicU64>,
    /// The checkpoint that is being sent, or was a moment ago.
    sent: Arc<Mutex<Weak<Expanded>>>,
}

/// The snapshot data that is passed through openraft.
pub(crate) enum SnapshotHandle {
    /// Finished: survives a restart.
    Kept(SnapshotFile),
    /// Fully received, but not the replica's newest until openraft accepts it: conflicting entries may have to be
    /// truncated first.
    Received(SnapshotWriter),
    /// There is none yet: the first could not be written.
    Nothing,
}

impl SnapshotStore {
    pub(crate) fn new(snapshots: Snapshots, group: u32) -> Self {
        SnapshotStore { snapshots, group, length: Arc::default(), sent: Arc::default() }
    }

    /// The newest snapshot.
    pub(crate) fn latest(&self) -> io::Result<Option<Snapshot>> {
        let Some(file) = self.snapshots.latest(self.group) else {
            return Ok(None);
        };
        let meta = wire::snapshot_meta_from_wire(file.meta())?;
        self.length.store(file.bytes(), Ordering::Relaxed);
        Ok(Some(Snapshot { meta, snapshot: SnapshotHandle::Kept(file) }))
    }

    /// The snapshot for a replica that needs one. That is the checkpoint that is being sent while the log goes on from it, so that
    /// a broken transfer can resume: newer ones follow each other faster than any can be sent.
    pub(crate) fn for_transfer(&self, purged: u64) -> io::Result<Option<Snapshot>> {
        match self.sent.lock().upgrade() {
            Some(sent) if sent.meta.last_log_id.is_some_and(|last| last.index() >= purged) => {
                Ok(Some(Snapshot {
                    meta: sent.meta.clone(),
                    snapshot: SnapshotHandle::Kept(sent.file.clone()),
                }))
            }
            _ => self.latest(),
        }
    }

    /// The last index of the checkpoint that is being sent.
    pub(crate) fn index_in_transfer(&self) -> Option<u64> {
        Some(self.sent.lock().upgrade()?.meta.last_log_id?.index())
    }

    /// The ordinary form of a snapshot, if it is a checkpoint. Blocks on the disk.
    pub(super) fn expand(
        &self,
        meta: &SnapshotMeta,
        file: &SnapshotFile,
        machine: &dyn StateMachine,
    ) -> io::Result<Option<Arc<Expanded>>> {
        if let Some(sent) = self.sent.lock().upgrade().filter(|sent| sent.file.id() == file.id()) {
            return Ok(Some(sent));
        }
        let first_chunk = ChunkReader::new(file.reader()).next().transpose()?.unwrap_or_default();
        let expansion = machine.expansion(file.id(), &first_chunk)?;
        let expanded = expansion.map(|expansion| Expanded::new(meta.clone(), file.clone(), expansion));
        Ok(expanded.inspect(|expanded| *self.sent.lock() = Arc::downgrade(expanded)))
    }

    /// The size of the tree of a replica that has spilled, in bytes.
    pub(crate) fn tree_bytes(&self) -> u64 {
        self.snapshots.tree_bytes(self.group)
    }

    /// The shard id.
    pub(crate) fn group(&self) -> u32 {
        self.group
    }

    /// The id of the newest snapshot.
    pub(super) fn newest(&self) -> Option<u128> {
        self.snapshots.latest(self.group).map(|latest| latest.id())
    }

    /// Begins a snapshot of the state that the replica had when `newest` was the newest.
    pub(super) fn create(&self, meta: &SnapshotMeta, newest: Option<u128>) -> io::Result<SnapshotWriter> {
        self.snapshots.create(self.group, wire::snapshot_meta_to_wire(meta), newest)
    }

    /// Makes a snapshot the newest, durably.
    pub(crate) fn keep(&self, data: SnapshotHandle) -> io::Result<SnapshotHandle> {
        let file = match data {
            SnapshotHandle::Kept(file) => file,
            SnapshotHandle::Received(writer) => {
                *self.sent.lock() = Weak::new();
                writer.finish()?
            }
            SnapshotHandle::Nothing => return Err(io::Error::other("no snapshot")),
        };
        self.length.store(file.bytes(), Ordering::Relaxed);
        Ok(SnapshotHandle::Kept(file))
    }

    /// Length of the newest snapshot in bytes; 0 if it is not known.
    pub(crate) fn length(&self) -> u64 {
        self.length.load(Ordering::Relaxed)
    }

    /// Removes all snapshots of the shard.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.snapshots.remove_group(self.group)
    }
}

impl SnapshotHandle {
    /// The state machine's chunks; each block is verified when it is read.
    pub(crate) fn chunks(&self) -> io::Result<impl Iterator<Item = io::Result<Bytes>> + Send + use<>> {
        match self {
            SnapshotHandle::Kept(file) => Ok(ChunkReader::new(file.reader())),
            SnapshotHandle::Received(_) | SnapshotHandle::Nothing => {
                Err(io::Error::other("a snapshot that is not finished"))
            }
        }
    }
}
