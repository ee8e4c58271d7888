//! A replica with its engine and its files, on a simulated disk whose power fails at every step.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use meridian_command::{EngineCommand, wire};
use meridian_engine::entry::{Builder, Header, SectionHead};
use meridian_raft::StateMachine;
use meridian_rt::disk::SimDisk;
use meridian_storage::{Snapshots, Upkeep};
use meridian_topology::{Format, ShardId, WrittenFormat};

use super::*;
use crate::shard::{CacheSize, KeyCache};

const SHARD: ShardId = ShardId(1);
const ENTRIES: u64 = 24;

fn entry(index: u64) -> Bytes {
    let key = format!("key{}", index % 7);
    let record = match index {
        15 => wire::record(EngineCommand::Flushall, &[]),
        _ if index.is_multiple_of(5) => wire::record(EngineCommand::Del, &[key.as_bytes()]),
        _ if index.is_multiple_of(4) => {
            wire::record(EngineCommand::Psetex, &[key.as_bytes(), b"6", b"value"])
        }
        _ => wire::record(EngineCommand::Append, &[key.as_bytes(), &[b'x'; 100]]),
    };
    let mut entry = Builder::new(Header { time_ms: index, seed: 0 });
    entry.section(SectionHead { count: 1, ..SectionHead::default() }, &record);
    entry.finish()
}

fn empty_state() -> Arc<ShardState> {
    ShardState::new(SHARD, 7, Arc::default(), Arc::default())
}

/// A replica that never spills, after this many entries.
fn plain(entries: u64) -> Arc<ShardState> {
    let state = empty_state();
    for index in 1..=entries {
        state.apply(index, &entry(index));
    }
    state
}

struct Replica {
    state: Arc<ShardState>,
    snapshots: Snapshots,
}

impl Replica {
    fn start(disk: &SimDisk) -> io::Result<Replica> {
        let snapshots =
            Snapshots::open(disk.mount(), Path::new("/data/snapshots")).map_err(io::Error::other)?;
        let format = WrittenFormat::default();
        format.raise(Format::NEWEST);
        let state = empty_state();
        state.spill_into(&snapshots, KeyCache::new(CacheSize::Bytes(0), format));
        snapshots.recover(SHARD.0)?;
        if let Some(file) = snapshots.latest(SHARD.0) {
            state.restore(&mut file.reader())?;
        }
        Ok(Replica { state, snapshots })
    }

    fn apply_next(&self) {
        let index = self.state.index() + 1;
        self.state.apply(index, &entry(index));
    }

    /// Writes a checkpoint, during which an entry is applied. Returns its index.
    fn checkpoint(&self) -> io::Result<u64> {
        let spill = self.state.spill.get().unwrap();
        self.state.begin_spilling(spill)?;
        let index = self.state.index();
        let newest = self.snapshots.latest(SHARD.0).map(|file| file.id());
        let mut file = self.snapshots.create(SHARD.0, Bytes::new(), newest)?;
        let mut source = self.state.begin_snapshot();
        self.apply_next();
        while let Some(chunk) = source.next_chunk()? {
            file.write(&chunk)?;
        }
        source.finish(file).map(|_| index)
    }

    /// Receives an ordinary snapshot, which spills, and goes on with checkpoints and upkeep. Notes the last durable index.
    fn live(&self, durable: &mut u64) -> io::Result<()> {
        if self.state.index() == 0 {
            let mut source = plain(4).begin_snapshot();
            let mut file = self.snapshots.receive(SHARD.0, random::next_u128(), Bytes::new())?;
            while let Some(chunk) = source.next_chunk()? {
                file.write(&chunk)?;
            }
            let file = file.finish()?;
            *durable = 4;
            self.state.restore(&mut file.reader())?;
            assert!(self.state.spilled().is_some());
        }
        while self.state.index() < ENTRIES {
            self.apply_next();
            *durable = self.checkpoint()?;
            while self.state.spill.get().unwrap().files.upkeep()? == Upkeep::Busy {}
        }
        Ok(())
    }
}

#[test]
fn the_power_fails_at_every_step_of_a_restore_a_checkpoint_and_a_rebuild() {
    for steps in 0.. {
        random::reseed(steps);
        let disk = SimDisk::new(steps);
        let mut durable = 0;
        disk.crash_after(steps);
        let is_complete = Replica::start(&disk).and_then(|replica| replica.live(&mut durable)).is_ok();
        disk.crash();
        disk.crash_after(steps % 11);
        drop(Replica::start(&disk));
        disk.crash();
        let replica = Replica::start(&disk).unwrap();
        assert!(replica.state.index() >= durable, "step {steps}");
        assert_eq!(replica.state.digest(), plain(replica.state.index()).digest(), "step {steps}");
        replica.live(&mut durable).unwrap();
        assert_eq!(replica.state.digest(), plain(replica.state.index()).digest(), "step {steps}");
        if is_complete {
            assert!(steps > 100, "{steps}");
            return;
        }
    }
}

struct FileChunks(meridian_storage::SnapshotReader);

impl SnapshotSource for FileChunks {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.next().transpose()?.map(Vec::from))
    }
}

#[test]
fn a_transfer_outlasts_ten_checkpoints_and_a_flush() {
    let replica = Replica::start(&SimDisk::new(1)).unwrap();
    for _ in 0..3 {
        replica.apply_next();
    }
    let index = replica.checkpoint().unwrap();
    let file = replica.snapshots.latest(SHARD.0).unwrap();
    let first_chunk = file.reader().next().unwrap().unwrap();
    let expansion = replica.state.expansion(file.id(), &first_chunk).unwrap().unwrap();
    replica.live(&mut 0).unwrap();
    assert!(replica.state.expansion(file.id(), &first_chunk).is_err(), "a new transfer takes a newer one");

    let mut source = expansion(Box::new(FileChunks(file.reader())));
    let receiver = empty_state();
    receiver
        .restore(
            &mut std::iter::from_fn(|| source.next_chunk().transpose()).map(|chunk| chunk.map(Bytes::from)),
        )
        .unwrap();
    assert_eq!(receiver.digest(), plain(index).digest());
}
