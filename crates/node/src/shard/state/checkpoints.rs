//! Writes the snapshots of a replica that has a tree, and turns them into ordinary ones for other replicas.

use std::{collections::BTreeMap, io};

use meridian_engine::{Checkpoint, Engine, SpilledRecords, is_checkpoint};
use meridian_raft::{Expansion, SnapshotSource};
use meridian_rt::random;
use meridian_storage::{SnapshotFile, SnapshotWriter, Spill};
use meridian_topology::OwnedBytes;

use super::{
    ShardState,
    snapshots::{EngineHandle, SNAPSHOT_CHUNK_BYTES},
    spilling::ReplicaSpill,
};

/// The number for the first new space of a checkpoint. It is random, so no crash and no failed commit can bring one back.
pub(super) fn first_space() -> u64 {
    (random::next_u64() >> 1) + 1
}

impl ShardState {
    /// Begins a checkpoint, if the replica has a tree.
    pub(super) fn checkpoint_source(&self, engine: &mut Engine) -> Option<Box<dyn SnapshotSource>> {
        let spill = self.spilled()?;
        let checkpoint = engine.begin_checkpoint(first_space())?;
        spill.begin_checkpoint(engine.cache_use());
        Some(Box::new(CheckpointSource {
            engine: self.engine_handle(),
            files: spill.files.clone(),
            checkpoint: Some(checkpoint),
            spaces: engine.spaces(),
            owners: Vec::new(),
            is_finished: false,
        }))
    }

    /// See [`StateMachine::expansion`](meridian_raft::StateMachine::expansion).
    pub(super) fn expand(&self, snapshot: u128, first_chunk: &[u8]) -> io::Result<Option<Expansion>> {
        if !is_checkpoint(first_chunk) {
            return Ok(None);
        }
        let rows = self.spill.get().and_then(|spill| spill.files.rows_of(snapshot));
        let records =
            SpilledRecords::new(first_chunk, rows.ok_or_else(|| io::Error::other("it was just replaced"))?)?;
        Ok(Some(Box::new(move |file| {
            Box::new(ExpandedSource { file: Some(file), records: records.clone(), owners: Vec::new() })
        })))
    }
}

struct CheckpointSource {
    engine: EngineHandle,
    files: Spill,
    checkpoint: Option<Checkpoint>,
    spaces: BTreeMap<u64, u64>,
    owners: Vec<OwnedBytes>,
    is_finished: bool,
}

impl SnapshotSource for CheckpointSource {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        let checkpoint = self.checkpoint.as_mut().ok_or(io::ErrorKind::Interrupted)?;
        let Some(mut chunk) =
            self.engine.next_chunk(|engine| engine.checkpoint_chunk(SNAPSHOT_CHUNK_BYTES))?
        else {
            return Ok(None);
        };
        checkpoint.add(&mut chunk, &mut |rows| self.files.commit(rows))?;
        self.owners = chunk.owners;
        Ok(Some(chunk.file))
    }

    fn owners(&mut self) -> Vec<OwnedBytes> {
        std::mem::take(&mut self.owners)
    }

    fn finish(&mut self, file: SnapshotWriter) -> io::Result<SnapshotFile> {
        let mut checkpoint = self.checkpoint.take().ok_or(io::ErrorKind::Interrupted)?;
        let rows = checkpoint.last_rows()?;
        let (file, rows) = self.files.checkpoint(file, rows, std::mem::take(&mut self.spaces))?;
        let state = &self.engine.state;
        // The old view is released without the lock, because that deletes files.
        drop(self.engine.with(|engine| {
            let obsolete = engine.finish_checkpoint(checkpoint, rows);
            state.spilled().map(|spill| (obsolete, state.trim(spill, engine)))
        }));
        self.is_finished = true;
        Ok(file)
    }
}

impl Drop for CheckpointSource {
    fn drop(&mut self) {
        self.engine.with(Engine::abandon_checkpoint);
        self.engine.state.spill.get().inspect(|spill| ReplicaSpill::end_checkpoint(spill, self.is_finished));
    }
}

/// The chunks of a checkpoint's file but its first and its last, and then its rows.
struct ExpandedSource {
    /// `None` after its last chunk.
    file: Option<Box<dyn SnapshotSource>>,
    records: SpilledRecords,
    owners: Vec<OwnedBytes>,
}

impl SnapshotSource for ExpandedSource {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        while let Some(file) = &mut self.file {
            let chunk = file.next_chunk()?.ok_or(io::ErrorKind::InvalidData)?;
            if self.records.takes_over_at(&chunk) {
                self.file = None;
            } else if !is_checkpoint(&chunk) {
                self.owners = file.owners();
                return Ok(Some(chunk));
            }
        }
        let Some((chunk, owners)) = self.records.next_chunk(SNAPSHOT_CHUNK_BYTES)? else { return Ok(None) };
        self.owners = owners;
        Ok(Some(chunk))
    }

    fn owners(&mut self) -> Vec<OwnedBytes> {
        std::mem::take(&mut self.owners)
    }

    fn bookmark(&self) -> Option<Box<dyn SnapshotSource>> {
        let rest = || ExpandedSource { file: None, records: self.records.clone(), owners: Vec::new() };
        if self.file.is_none() { Some(Box::new(rest())) } else { None }
    }
}

#[cfg(test)]
mod tests;
