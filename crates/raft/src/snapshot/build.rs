//! Writes a snapshot while entries continue to be applied.

use std::io;

use bytes::BytesMut;
use meridian_rt::{
    blocking::{has_threads, offload},
    simulation::{self, Step},
};
use meridian_storage::SnapshotWriter;
use parking_lot::Mutex;

use super::{
    BLOCK_BYTES, frames,
    store::{SnapshotHandle, SnapshotStore},
};
use crate::{
    machine::SnapshotSource,
    types::{Snapshot, SnapshotMeta},
};

/// A snapshot that has been started and is yet to be written.
pub(crate) struct SnapshotBuilder {
    store: SnapshotStore,
    meta: SnapshotMeta,
    /// The id of the newest snapshot when this one was started.
    newest: Option<u128>,
    /// Taken once. The lock is never contended: it only makes the type `Sync`, which openraft wants.
    source: Mutex<Option<Box<dyn SnapshotSource>>>,
}

impl SnapshotBuilder {
    pub(crate) fn new(store: SnapshotStore, meta: SnapshotMeta, source: Box<dyn SnapshotSource>) -> Self {
        SnapshotBuilder { newest: store.newest(), store, meta, source: Mutex::new(Some(source)) }
    }

    /// Writes the snapshot and returns the newest one, which may be another that was received meanwhile.
    ///
    /// A write failure is only logged, and the log grows until the next attempt. Returning an error would stop this
    /// replica, and probably the others too, since they write their snapshots at the same time.
    pub(crate) async fn build(&mut self) -> Snapshot {
        if let Err(error) = self.write().await
            && error.kind() != io::ErrorKind::Interrupted
        {
            tracing::error!(shard = self.store.group, %error, "no snapshot could be written: the log goes on growing");
        }
        self.store
            .latest()
            .ok()
            .flatten()
            .unwrap_or_else(|| Snapshot { meta: SnapshotMeta::default(), snapshot: SnapshotHandle::Nothing })
    }

    async fn write(&mut self) -> io::Result<()> {
        let Some(mut source) = self.source.lock().take() else {
            return Err(io::Error::other("a snapshot is built once"));
        };
        let mut writer = self.store.create(&self.meta, self.newest)?;
        let mut blocks = BlockWriter::default();
        let file = if has_threads() {
            offload(move || {
                while blocks.write(&mut writer, source.as_mut())? {}
                source.finish(writer)
            })
            .await?
        } else {
            simulation::before(Step::SnapshotWalk, self.store.group).await;
            while blocks.write(&mut writer, source.as_mut())? {
                tokio::task::yield_now().await;
            }
            simulation::before(Step::SnapshotCommit, self.store.group).await;
            source.finish(writer)?
        };
        tracing::info!(shard = self.store.group, bytes = file.bytes(), meta = %self.meta, "snapshot written");
        Ok(())
    }
}

/// Packs chunks into blocks of equal size, the unit of writing, checksumming and sending.
#[derive(Default)]
struct BlockWriter(BytesMut);

impl BlockWriter {
    /// Writes the next chunk. Returns false when none is left and everything is written.
    fn write(&mut self, writer: &mut SnapshotWriter, source: &mut dyn SnapshotSource) -> io::Result<bool> {
        let next = source.next_chunk()?;
        if let Some(chunk) = &next {
            frames::put_chunk(&mut self.0, chunk, &source.owners());
        }
        while self.0.len() >= BLOCK_BYTES || next.is_none() && !self.0.is_empty() {
            writer.write(&self.0.split_to(BLOCK_BYTES.min(self.0.len())))?;
        }
        Ok(next.is_some())
    }
}
