//! Writes a replica's engine to a snapshot, and replaces it with one. A replica never holds two engines.

use std::{
    io, mem,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use meridian_engine::{CacheUse, Engine, Restorer, is_checkpoint};
use meridian_raft::SnapshotSource;
use meridian_rt::{blocking, machine};

use super::{ReplicatedState, ShardState, checkpoints::first_space, spilling::ReplicaSpill};
use crate::shard::{key_cache::Share, load::limits_of};

/// How many bytes of a snapshot are produced per acquisition of the lock.
pub(super) const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;
/// The buffers of a restore and of the entries that arrive meanwhile go back to the system after this many chunks.
const CHUNKS_PER_TRIM: usize = 64;
/// A restore that spills commits its keys when they take this many bytes, or earlier with a small cache.
const RESTORED_BYTES_MAX: usize = 64 << 20;

/// The tree of an engine that is being restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RestoredTree {
    None,
    New,
    OfCheckpoint,
}

impl ShardState {
    /// Identifies the engine; `None` while it is discarded. A result from the engine counts only if this has not changed meanwhile.
    pub(crate) fn generation(&self) -> Option<u64> {
        Some(self.generation.load(Ordering::Acquire)).filter(|generation| generation.is_multiple_of(2))
    }

    pub(super) fn snapshot_source(&self) -> Box<dyn SnapshotSource> {
        let engine = &mut self.engine.write().engine;
        self.checkpoint_source(engine).unwrap_or_else(|| {
            engine.begin_snapshot();
            Box::new(EngineSnapshotSource(self.engine_handle()))
        })
    }

    pub(super) fn engine_handle(&self) -> EngineHandle {
        EngineHandle {
            state: self.this.upgrade().expect("a method of it runs"),
            generation: self.generation(),
        }
    }

    /// Frees the data of a replica that is closed, whoever still refers to it. Takes long.
    pub(crate) fn release(&self) {
        self.discard_engine();
        self.memory.clear();
        if let Some(spill) = self.spill.get() {
            spill.files.end();
            spill.cache.remove(self.shard);
        }
    }

    /// Frees the engine. Reads are refused from then on.
    fn discard_engine(&self) {
        let mut engine = Engine::new(self.hash_seed);
        let discarded = {
            let mut state = self.engine.write();
            engine.succeed(&state.engine);
            self.generation.fetch_or(1, Ordering::AcqRel);
            self.spill.get().inspect(|spill| spill.has_tree.store(false, Ordering::Release));
            self.indexes.wake(state.engine.indexed_databases());
            mem::replace(&mut *state, ReplicatedState { engine, applied: 0, is_discarded: true })
        };
        // It is unknown which keys the next state changes, so trackers must invalidate everything.
        self.end_tracking();
        // Freeing a large state takes a while and needs no lock.
        drop(discarded);
        machine::trim_memory();
    }

    /// Builds an engine from the newest snapshot. It spills while it reads an ordinary one that the cache cannot hold.
    fn restore_engine(&self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<Engine> {
        let spill = self.spill.get();
        let corrupt = |error| {
            spill
                .and_then(|spill| spill.files.failure())
                .unwrap_or_else(|| io::Error::new(io::ErrorKind::InvalidData, error))
        };
        let mut restorer = Restorer::new(self.hash_seed);
        let mut tree = RestoredTree::None;
        for (number, chunk) in (1_usize..).zip(chunks) {
            let chunk = chunk?;
            match spill {
                Some(spill) if number == 1 && is_checkpoint(&chunk) => {
                    restorer.spill_to(spill.files.resume()?);
                    tree = RestoredTree::OfCheckpoint;
                }
                Some(spill) if number == 1 => spill.files.discard()?,
                _ => {}
            }
            restorer.feed(&chunk).map_err(corrupt)?;
            if let Some(spill) = spill
                && tree != RestoredTree::OfCheckpoint
            {
                self.spill_restored(spill, &mut restorer, &mut tree)?;
            }
            if number.is_multiple_of(CHUNKS_PER_TRIM) {
                machine::trim_memory();
            }
        }
        let engine = restorer.finish().map_err(corrupt)?;
        if let Some(spill) = spill
            && tree == RestoredTree::OfCheckpoint
        {
            spill.files.adopt(engine.spaces())?;
        }
        Ok(engine)
    }

    /// Moves the keys that were restored so far into a new tree, if the cache has no room for them.
    fn spill_restored(
        &self,
        spill: &ReplicaSpill,
        restorer: &mut Restorer,
        tree: &mut RestoredTree,
    ) -> io::Result<()> {
        if let Some(limits) = limits_of(restorer.memory_limit()) {
            spill.cache.follow(Some(limits));
        }
        let resident = restorer.new_bytes();
        let share =
            Share { used: CacheUse { resident, ..CacheUse::default() }, spillable: resident, disk_reads: 0 };
        let advice = spill.cache.update(self.shard, share);
        // A limit may have been lowered below the data, which a new replica must hold all the same.
        let is_full = advice.is_full && spill.cache.allows_spilling() || advice.is_overdrawn;
        // A commit for every chunk would leave the tree nothing but small runs.
        let is_worth_a_commit = resident > spill.cache.dirty_bytes_max().min(RESTORED_BYTES_MAX);
        if !is_worth_a_commit || !is_full && *tree == RestoredTree::None {
            return Ok(());
        }
        if mem::replace(tree, RestoredTree::New) == RestoredTree::None {
            restorer.spill_to(spill.files.create()?);
        }
        restorer.write_rows(first_space(), &mut |rows| spill.files.commit(rows))
    }

    pub(super) fn replace_engine(
        &self,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        let _turn = self.spill.get().map(|spill| spill.turn.lock());
        self.discard_engine();
        let mut engine = self.restore_engine(chunks)?;
        engine.take_over_scripts(Arc::clone(self.scripts.running()));
        engine.on_long(blocking::leave_worker);
        let next_due = engine.next_due_ms();
        self.clock.applied(&engine);
        {
            let mut state = self.engine.write();
            let index = engine.index();
            engine.succeed(&state.engine);
            self.generation.fetch_add(1, Ordering::AcqRel);
            self.spill.get().inspect(|spill| spill.has_tree.store(engine.is_spilled(), Ordering::Release));
            if let Some(spill) = self.spilled() {
                drop(self.trim(spill, &mut engine));
            }
            self.indexes.wake(engine.indexed_databases());
            self.note_memory(&engine);
            self.durability.set(engine.durability());
            self.consistency.restored(&engine);
            if let Some(spooler) = self.spooler() {
                spooler.restored(&engine);
            }
            if let Some(backlogs) = self.backlogs() {
                backlogs.restored(index);
            }
            self.fairness.applied(index, None);
            *state = ReplicatedState { engine, applied: index, is_discarded: false };
            // Publish the index before the lock is released and the new state can be read.
            self.arrive(index);
        }
        // The snapshot may hold replies to blocked clients that were never delivered here, so proxies must request
        // them again.
        self.questions.refuse_all();
        self.questions.note(&self.engine.read().engine);
        self.note_due(next_due);
        Ok(())
    }
}

/// The engine of which a snapshot is being written.
pub(super) struct EngineHandle {
    pub(super) state: Arc<ShardState>,
    generation: Option<u64>,
}

impl EngineHandle {
    /// Runs `act` on the engine, unless that is another than at the start, or may be half changed.
    pub(super) fn with<R>(&self, act: impl FnOnce(&mut Engine) -> R) -> Option<R> {
        let engine = &mut self.state.engine.write().engine;
        let is_same = self.generation.is_some() && self.generation == self.state.generation();
        (is_same && !self.state.engine.is_broken() && !engine.is_unreadable()).then(|| act(engine))
    }

    /// Takes the snapshot's next chunk with `take`.
    pub(super) fn next_chunk<T>(&self, take: impl FnOnce(&mut Engine) -> Option<T>) -> io::Result<Option<T>> {
        let chunk = self.with(take).ok_or(io::ErrorKind::Interrupted)?;
        // Once the snapshot is complete, a restart no longer replays the entries before it.
        if let (None, Some(spooler)) = (&chunk, self.state.spooler()) {
            spooler.sync();
        }
        Ok(chunk)
    }
}

/// Reads the state as of the start of the snapshot; the engine isolates it from later writes.
struct EngineSnapshotSource(EngineHandle);

impl SnapshotSource for EngineSnapshotSource {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.0.next_chunk(|engine| engine.snapshot_chunk(SNAPSHOT_CHUNK_BYTES))
    }

    fn owners(&mut self) -> Vec<meridian_topology::OwnedBytes> {
        self.0.with(Engine::snapshot_chunk_owners).unwrap_or_default()
    }
}

impl Drop for EngineSnapshotSource {
    fn drop(&mut self) {
        self.0.with(Engine::abandon_snapshot);
    }
}

#[cfg(test)]
mod tests {
    use meridian_command::{EngineCommand, wire};
    use meridian_engine::{
        Moment, ReadError,
        entry::{Builder, Header, SectionHead},
    };
    use meridian_raft::StateMachine;
    use meridian_topology::{DatabaseId, ShardId};

    use super::*;
    use crate::shard::{
        NodeMemory,
        state::{ColdKeys, ReadAttempt},
    };

    fn with_key(memory: &Arc<NodeMemory>) -> Arc<ShardState> {
        let state = ShardState::new(ShardId(1), 7, Arc::clone(memory), Arc::default());
        let mut entry = Builder::new(Header { time_ms: 1, seed: 0 });
        let set = wire::record(EngineCommand::Set, &[b"key", b"value"]);
        entry.section(SectionHead { count: 1, ..SectionHead::default() }, &set);
        state.apply(1, &entry.finish());
        state
    }

    fn is_refused(state: &ShardState) -> bool {
        let get = wire::record(EngineCommand::Get, &[b"key"]);
        let attempt = state.read(
            DatabaseId::DEFAULT,
            1,
            0,
            (Moment::LastEntry, ColdKeys::Unknown),
            &get,
            &mut Vec::new(),
        );
        matches!(attempt, ReadAttempt::Answered(Err(ReadError::Moved)))
    }

    #[test]
    fn the_old_state_is_gone_before_the_first_chunk_and_nobody_reads_its_stand_in() {
        let memory = Arc::default();
        let state = with_key(&memory);
        let bytes = memory.bytes();
        let mut outdated = state.begin_snapshot();
        let mut source = with_key(&Arc::default()).begin_snapshot();
        let mut chunks = std::iter::from_fn(|| {
            assert_eq!(state.with_engine(Engine::key_counts), (0, 0));
            assert!(is_refused(&state) && state.begin_export(DatabaseId::DEFAULT).is_none());
            assert_eq!(memory.bytes(), bytes, "its room stays reserved");
            source.next_chunk().transpose().map(|chunk| chunk.map(Bytes::from))
        });
        state.restore(&mut chunks).unwrap();
        assert!(!is_refused(&state));
        assert_eq!(state.with_engine(Engine::key_counts), (1, 0));
        assert_eq!(outdated.next_chunk().unwrap_err().kind(), io::ErrorKind::Interrupted);
    }

    #[test]
    fn a_closed_replica_holds_no_memory_although_it_is_still_referred_to() {
        let memory = Arc::default();
        let state = with_key(&memory);
        state.release();
        assert_eq!((memory.bytes(), state.with_engine(Engine::key_counts)), (0, (0, 0)));
        assert!(is_refused(&state) && state.begin_snapshot().next_chunk().is_err());
    }
}
