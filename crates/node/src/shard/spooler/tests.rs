use std::{collections::BTreeSet, path::Path};

use bytes::Bytes;
use meridian_command::{EngineCommand, wire};
use meridian_engine::{
    ArchiveOrder, ArchiveScope,
    entry::{Builder, Header, SectionHead},
};
use meridian_raft::StateMachine;
use meridian_rt::disk::SimDisk;
use meridian_storage::Keyring;
use meridian_topology::DatabaseId;

use super::*;
use crate::shard::ShardState;

const TIMELINE: u64 = 5;
const SHOP: DatabaseId = DatabaseId(3);

enum Step {
    Write,
    Order(ArchiveOrder),
}

fn configure(epoch: u64, dropped: &[DatabaseId]) -> Step {
    let dropped: BTreeSet<DatabaseId> = dropped.iter().copied().collect();
    let scope = ArchiveScope { generation: TIMELINE, unrecorded: dropped.clone(), dropped };
    Step::Order(ArchiveOrder::Configure { epoch, scope })
}

fn start(disk: &SimDisk) -> Arc<ShardState> {
    start_with(disk, Arc::new(SpoolMemory::new(1 << 20)))
}

fn start_with(disk: &SimDisk, memory: Arc<SpoolMemory>) -> Arc<ShardState> {
    let state = ShardState::new(ShardId(1), 7, Arc::default(), Arc::default());
    state.spool_to(
        Spool::open(disk.mount(), Path::new("/spool"), Keyring::default(), 1 << 20, |_| true).unwrap(),
        memory,
    );
    state
}

/// Applies steps from the log index `first` on. An entry's time is its index in seconds.
fn apply(state: &ShardState, first: u64, steps: &[Step]) {
    for (index, step) in (first..).zip(steps) {
        let (database, record) = match step {
            Step::Write => (SHOP, wire::record(EngineCommand::Incr, &[b"key"])),
            Step::Order(order) => {
                (DatabaseId::DEFAULT, wire::record(EngineCommand::Archive, &[&order.encode()]))
            }
        };
        let mut entry = Builder::new(Header { time_ms: index * 1000, seed: 0 });
        entry.section(SectionHead { database, count: 1, ..SectionHead::default() }, &record);
        state.apply(index, &entry.finish());
    }
}

fn snapshot(state: &ShardState) -> Vec<Vec<u8>> {
    let mut source = state.begin_snapshot();
    std::iter::from_fn(|| source.next_chunk().unwrap()).collect()
}

fn restore(state: &ShardState, chunks: Vec<Vec<u8>>) {
    state.restore(&mut chunks.into_iter().map(|chunk| Ok(Bytes::from(chunk)))).unwrap();
}

/// The first and last index of the run from `first` on, and the indexes of its batches.
fn read(state: &ShardState, timeline: u64, first: u64) -> Option<(u64, u64, Vec<u64>)> {
    let run = state.spooler().unwrap().read(timeline, first, usize::MAX).unwrap()?;
    Some((run.first, run.last, run.batches.iter().map(|(index, _)| *index).collect()))
}

#[tokio::test]
async fn a_snapshot_and_the_log_after_it_bring_back_all_records_after_a_power_failure() {
    let disk = SimDisk::new(1);
    let state = start(&disk);
    apply(&state, 1, &[Step::Write, configure(TIMELINE, &[]), Step::Write]);
    // An entry is applied while the snapshot is written, so the spool is synced beyond it.
    let mut source = state.begin_snapshot();
    apply(&state, 4, &[Step::Write]);
    let chunks: Vec<Vec<u8>> = std::iter::from_fn(|| source.next_chunk().unwrap()).collect();
    apply(&state, 5, &[Step::Write]);
    let before = state.spooler().unwrap().read(TIMELINE, 3, usize::MAX).unwrap();
    assert_eq!(read(&state, TIMELINE, 3), Some((3, 5, vec![3, 4, 5])));
    disk.crash();

    let state = start(&disk);
    restore(&state, chunks);
    let has_lineage = |index| state.spooler().unwrap().state_through(index).is_some();
    assert_eq!((read(&state, TIMELINE, 3), has_lineage(4)), (Some((3, 4, vec![3, 4])), false));
    apply(&state, 4, &[Step::Write, Step::Write]);
    assert!(has_lineage(5));
    assert_eq!(state.spooler().unwrap().read(TIMELINE, 3, usize::MAX).unwrap(), before);

    let follower = start(&SimDisk::new(2));
    restore(&follower, snapshot(&state));
    apply(&follower, 8, &[Step::Write]);
    assert_eq!(read(&follower, TIMELINE, 3), Some((6, 8, vec![8])), "it lacks the entries of the snapshot");
}

#[tokio::test]
async fn records_reach_the_disk_only_if_they_exceed_the_memory() {
    for (spool_bytes_max, is_written) in [(1 << 20, false), (0, true)] {
        let memory = Arc::new(SpoolMemory::new(spool_bytes_max));
        let state = start_with(&SimDisk::new(1), Arc::clone(&memory));
        apply(&state, 1, &[configure(TIMELINE, &[]), Step::Write, Step::Write]);
        assert_eq!(read(&state, TIMELINE, 3), Some((3, 3, vec![3])));
        assert_eq!(state.spooler().unwrap().spool.bytes() > 0, is_written);
        apply(&state, 4, &[Step::Write]);
        assert_eq!(read(&state, TIMELINE, 2), Some((2, 4, vec![2, 3, 4])));
        assert_eq!(memory.bytes.load(Relaxed) == 0, is_written);
        drop(state);
        // The task that trims the spool has the other reference.
        tokio::task::yield_now().await;
        assert_eq!(memory.bytes.load(Relaxed), 0);
    }
}

#[tokio::test]
async fn runs_end_at_a_drop_and_lag_until_they_are_archived() {
    let state = start(&SimDisk::new(1));
    let lag_ms = || state.spooler().unwrap().progress().lag_ms(10_000);
    let archived =
        |timeline, index| Step::Order(ArchiveOrder::Archived { timeline, index, time_ms: index * 1000 });
    apply(&state, 1, &[configure(TIMELINE, &[])]);
    assert_eq!(lag_ms(), 0);
    // The second order comes from a leader with a stale map.
    apply(&state, 2, &[Step::Write, configure(9, &[SHOP]), configure(8, &[]), Step::Write]);
    let run = state.spooler().unwrap().read(TIMELINE, 2, usize::MAX).unwrap().unwrap();
    assert_eq!((run.last, run.time_ms, run.batches.len()), (3, 3000, 1));
    assert_eq!((run.dropped, run.unrecorded), ([SHOP].into(), BTreeSet::new()));
    assert_eq!((read(&state, TIMELINE, 4), lag_ms()), (Some((4, 5, Vec::new())), 8000));

    apply(&state, 6, &[archived(TIMELINE + 1, 5)]);
    assert_eq!(lag_ms(), 8000);
    apply(
        &state,
        7,
        &[archived(TIMELINE, 5), Step::Order(ArchiveOrder::Recover { epoch: 100 }), Step::Write],
    );
    assert_eq!(
        (read(&state, 100, 1), read(&state, TIMELINE, 1), lag_ms()),
        (Some((9, 9, Vec::new())), None, 0)
    );
    assert!(state.spooler().unwrap().progress().state.needs_base);
}

#[tokio::test]
async fn another_replicas_run_fills_the_entries_of_a_snapshot_durably() {
    // The follower has applied no entry after the snapshot, or one that the run overlaps.
    for later in [&[][..], &[Step::Write]] {
        let disk = SimDisk::new(1);
        let leader = start(&SimDisk::new(2));
        let follower = start(&disk);
        for state in [&leader, &follower] {
            apply(state, 1, &[configure(TIMELINE, &[]), Step::Write]);
        }
        apply(&leader, 3, &[Step::Write, Step::Write]);
        let chunks = snapshot(&leader);
        restore(&follower, chunks.clone());
        for state in [&leader, &follower] {
            apply(state, 5, later);
        }
        let spooler = follower.spooler().unwrap();
        assert_eq!(spooler.missing(TIMELINE, 0), Some(3..=4));
        assert_eq!((spooler.missing(TIMELINE, 5), spooler.missing(TIMELINE + 1, 0)), (None, None));

        let run = leader.spooler().unwrap().read(TIMELINE, 3, usize::MAX).unwrap().unwrap();
        assert!(spooler.insert(TIMELINE, &run).unwrap());
        assert_eq!(spooler.missing(TIMELINE, 0), None);
        disk.crash();

        let follower = start(&disk);
        restore(&follower, chunks);
        apply(&follower, 5, &[Step::Write, Step::Write]);
        assert_eq!(read(&follower, TIMELINE, 2), Some((2, 6, vec![2, 3, 4, 5, 6])));
    }
}
