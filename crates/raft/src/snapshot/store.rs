//! Gives access to one shard's snapshot files.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use meridian_storage::{SnapshotFile, SnapshotWriter, Snapshots};

use super::frames::ChunkReader;
use crate::{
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
        SnapshotStore { snapshots, group, length: Arc::default() }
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
            SnapshotHandle::Received(writer) => writer.finish()?,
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
