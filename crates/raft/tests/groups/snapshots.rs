//! Tests log compaction, and catching up lagging replicas from snapshots.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use meridian_raft::LeaderTransferError;
use meridian_topology::NodeId;

use crate::{
    harness::{Cluster, until},
    ledger::entry,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_log_is_replaced_by_a_snapshot() {
    let mut cluster = Cluster::new([1]);
    cluster.snapshot_log_bytes = 64 << 10;
    cluster.start_three().await;
    for count in 1..=300 {
        cluster.write(1, entry(count % 5, &[7; 1000])).await;
    }
    for node in 1..=3 {
        let group = cluster.group(node, 1);
        until("a short log", || {
            let status = group.status();
            (status.purged > 150 && status.log_bytes < 100 << 10).then_some(())
        })
        .await;
    }
    cluster.converged(1, 300).await;
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    for node in 1..=3 {
        cluster.start(node).await;
        assert_eq!(*cluster.ledger(node, 1).restored.lock(), 1);
    }
    cluster.write(1, entry(1, b"after")).await;
    cluster.converged(1, 301).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_snapshot_write_stops_no_replica() {
    let mut cluster = Cluster::new([1]);
    cluster.snapshot_log_bytes = 64 << 10;
    cluster.start_three().await;
    let places = |node| ["snapshots", "away"].map(|name| cluster.directory(node).join(name));
    for [here, away] in (1..=3).map(places) {
        std::fs::rename(here, away).unwrap();
    }
    for count in 0..300 {
        cluster.write(1, entry(count % 5, &[7; 1000])).await;
    }
    for node in 1..=3 {
        let group = cluster.group(node, 1);
        until("a long log", || (group.status().log_bytes > 256 << 10).then_some(())).await;
        assert_eq!(group.status().purged, 0);
    }
    for [here, away] in (1..=3).map(places) {
        std::fs::rename(away, here).unwrap();
    }
    let mut written = 300;
    while !(1..=3).all(|node| cluster.group(node, 1).status().purged > 0) {
        assert!(written < 10_000, "no log was cut off");
        cluster.write(1, entry(1, &[7; 1000])).await;
        written += 1;
    }
    cluster.converged(1, written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_far_behind_gets_a_snapshot() {
    let mut cluster = Cluster::new([1]);
    cluster.snapshot_log_bytes = 64 << 10;
    cluster.start_three().await;
    let leader = cluster.leader(1).await;
    let behind = leader % 3 + 1;
    cluster.write(1, entry(1, b"seen by all")).await;
    cluster.kill(behind).await;
    for count in 0..300 {
        cluster.write(1, entry(count % 50, &[7; 1000])).await;
    }
    let group = cluster.group(leader, 1);
    until("the log to be cut off", || (group.status().purged > 100).then_some(())).await;
    cluster.start(behind).await;
    cluster.converged(1, 301).await;
    assert_eq!(*cluster.ledger(behind, 1).restored.lock(), 1);
    cluster.write(1, entry(1, b"by log again")).await;
    cluster.converged(1, 302).await;
    until("the leader to know", || {
        let status = group.status();
        (status.matched.get(&NodeId(behind)) == Some(&status.last_index)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_that_has_a_snapshot_restores_until_it_says_otherwise() {
    const NEW: NodeId = NodeId(4);
    let mut cluster = Cluster::new([1]);
    cluster.snapshot_log_bytes = 64 << 10;
    cluster.start_three().await;
    for count in 0..300 {
        cluster.write(1, entry(count % 50, &[7; 1000])).await;
    }
    let group = cluster.group(cluster.leader(1).await, 1);
    until("the log to be cut off", || (group.status().purged > 100).then_some(())).await;
    cluster.restore_takes = Duration::from_secs(1);
    cluster.start(NEW.0).await;
    group.add_learner(NEW).await.unwrap();
    let has_log = || Some(group.status()).filter(|status| status.matched.get(&NEW) > Some(&0));
    assert_eq!(until("the snapshot to arrive", has_log).await.restoring, [NEW].into());
    until("the state to be restored", || group.status().restoring.is_empty().then_some(())).await;
    assert_eq!(*cluster.ledger(NEW.0, 1).restored.lock(), 1);
}

/// One of the two remaining voters is restoring a snapshot, and the other needs its vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_restores_a_snapshot_votes_and_does_not_lead() {
    const RESTORE: Duration = Duration::from_secs(6);
    let mut cluster = Cluster::new([1]);
    cluster.snapshot_log_bytes = 64 << 10;
    cluster.start_three().await;
    let leader = cluster.leader(1).await;
    let behind = leader % 3 + 1;
    cluster.kill(behind).await;
    for count in 0..300 {
        cluster.write(1, entry(count % 50, &[7; 1000])).await;
    }
    let group = cluster.group(leader, 1);
    until("the log to be cut off", || (group.status().purged > 100).then_some(())).await;
    cluster.restore_takes = RESTORE;
    cluster.start(behind).await;
    let restores = || cluster.ledger(behind, 1).restores.load(Ordering::Acquire);
    until("the snapshot to arrive", || restores().then_some(())).await;
    let began = Instant::now();
    cluster.write(1, entry(1, b"by log")).await;
    until("the entry to arrive", || {
        let status = group.status();
        (status.matched.get(&NodeId(behind)) == Some(&status.last_index)).then_some(())
    })
    .await;
    assert_eq!(group.transfer(NodeId(behind)).await, Err(LeaderTransferError::Restoring));
    drop(group);
    cluster.kill(leader).await;
    let next = cluster.leader(1).await;
    assert_ne!(next, behind);
    cluster.write(1, entry(1, b"by the next leader")).await;
    assert!(began.elapsed() < RESTORE && *cluster.ledger(behind, 1).restored.lock() == 0);
    cluster.converged(1, 302).await;
    assert_eq!(*cluster.ledger(behind, 1).restored.lock(), 1);
    // It can lead from now on.
    let group = cluster.group(next, 1);
    until("the leadership to pass", || group.transfer_target()).await;
    group.transfer(NodeId(behind)).await.unwrap();
    cluster.write(1, entry(1, b"by the one that was behind")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_sent_no_faster_than_allowed() {
    const KEYS: u64 = 50;
    const BYTES: usize = 2000;
    let mut cluster = Cluster::new([1]);
    cluster.snapshot_log_bytes = 64 << 10;
    // Half a second for all of it.
    cluster.snapshot_bytes_per_second = 2 * KEYS * BYTES as u64;
    cluster.start_three().await;
    let leader = cluster.leader(1).await;
    let behind = leader % 3 + 1;
    cluster.kill(behind).await;
    for count in 0..4 * KEYS {
        cluster.write(1, entry(count % KEYS, &[7; BYTES])).await;
    }
    let group = cluster.group(leader, 1);
    until("the log to be cut off", || (group.status().purged > KEYS).then_some(())).await;
    let began = Instant::now();
    cluster.start(behind).await;
    cluster.converged(1, 4 * KEYS).await;
    assert_eq!(*cluster.ledger(behind, 1).restored.lock(), 1);
    assert!(began.elapsed() > Duration::from_millis(400), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_line_carries_many_large_entries() {
    const ENTRIES: u64 = 30;
    let mut cluster = Cluster::of_three([1]).await;
    let leader = cluster.leader(1).await;
    let behind = leader % 3 + 1;
    cluster.kill(behind).await;
    for count in 0..ENTRIES {
        cluster.write(1, entry(count, &[7; 100 << 10])).await;
    }
    cluster.slow.insert(behind, 400 << 10);
    cluster.start(behind).await;
    cluster.converged(1, ENTRIES).await;
}

/// By itself: on a disk that other tests keep busy, the sync of a huge entry outlasts the election timeout.
mod timed {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_huge_entry_does_not_cost_the_other_shards_their_leader() {
        let cluster = Cluster::of_three([1, 2]).await;
        cluster.write(1, entry(1, &vec![1; 24 << 20])).await;
        cluster.write(2, entry(1, b"small")).await;
        let terms = [1, 2].map(|shard| cluster.group(1, shard).status().term);
        assert_eq!(terms, [1, 1]);
        cluster.converged(1, 1).await;
    }
}
