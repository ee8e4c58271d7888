//! Tests log compaction, and catching up lagging replicas from snapshots.

use std::{sync::atomic::Ordering, time::Duration};

use meridian_raft::{GroupStatus, LeaderTransferError, MembershipError, Role};
use meridian_rt::clock::Instant;
use meridian_topology::NodeId;

use crate::{
    harness::{Cluster, WAIT_TIMEOUT, until},
    ledger::entry,
};

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
async fn a_failed_snapshot_write_stops_no_replica() {
    let mut cluster = Cluster::new([1]);
    cluster.snapshot_log_bytes = 64 << 10;
    cluster.start_three().await;
    let limit = |bytes| (1..=3).for_each(|node| cluster.disks(node).snapshots.set_capacity(bytes));
    limit(Some(0));
    for count in 0..300 {
        cluster.write(1, entry(count % 5, &[7; 1000])).await;
    }
    for node in 1..=3 {
        let group = cluster.group(node, 1);
        until("a long log", || (group.status().log_bytes > 256 << 10).then_some(())).await;
        assert_eq!(group.status().purged, 0);
    }
    limit(None);
    let mut written = 300;
    while !(1..=3).all(|node| cluster.group(node, 1).status().purged > 0) {
        assert!(written < 10_000, "no log was cut off");
        cluster.write(1, entry(1, &[7; 1000])).await;
        written += 1;
    }
    cluster.converged(1, written).await;
}

#[tokio::test(start_paused = true)]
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

/// Writes until the running nodes have purged the start of their logs, so that any leader must send a snapshot.
async fn outgrow_the_log(cluster: &Cluster, running: impl IntoIterator<Item = u64>) {
    for node in running {
        while cluster.group(node, 1).status().purged <= 100 {
            assert!(
                cluster.write_at_least_once(1, entry(node, &[7; 1000])).await < 10_000,
                "no log was cut off"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
async fn a_huge_entry_does_not_cost_the_other_shards_their_leader() {
    let mut cluster = Cluster::new([1, 2]);
    cluster.start_three().await;
    let terms = || [1, 2].map(|shard| cluster.term(shard));
    let before = terms();
    cluster.write(1, entry(1, &vec![1; 24 << 20])).await;
    cluster.write(2, entry(1, b"small")).await;
    assert_eq!(terms(), before);
    cluster.converged(1, 1).await;
}

mod real_time {
    use super::*;

    /// Waits for a leader whose status fulfils a condition.
    async fn leader_with(cluster: &Cluster, what: &str, is_so: impl Fn(&GroupStatus) -> bool) -> GroupStatus {
        let statuses = || (1..=3).map(|node| cluster.group(node, 1).status());
        until(what, || statuses().find(|status| status.role == Role::Leader && is_so(status))).await
    }

    /// Transfers the leadership of shard 1, and retries for as long as a busy machine may be the cause of a failure.
    async fn transfer(cluster: &Cluster, to: u64) -> Result<(), LeaderTransferError> {
        let start = Instant::now();
        loop {
            let leader = cluster.leader(1).await;
            if leader == to {
                return Ok(());
            }
            match cluster.group(leader, 1).transfer(NodeId(to)).await {
                Err(LeaderTransferError::Restoring) if is_restoring(cluster, to) => {
                    return Err(LeaderTransferError::Restoring);
                }
                result => assert!(start.elapsed() < WAIT_TIMEOUT, "{result:?}"),
            }
            tokio::time::sleep(cluster.timing.heartbeat).await;
        }
    }

    fn is_restoring(cluster: &Cluster, node: u64) -> bool {
        cluster.ledger(node, 1).restores.load(Ordering::Acquire)
    }

    /// A restore that blocks needs threads, so this test runs in real time and the leader may change at any point.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_new_replica_that_has_a_snapshot_restores_until_it_says_otherwise() {
        const NEW: NodeId = NodeId(4);
        let mut cluster = Cluster::new([1]);
        cluster.snapshot_log_bytes = 64 << 10;
        cluster.start_three().await;
        outgrow_the_log(&cluster, 1..=3).await;
        cluster.start(NEW.0).await;
        let hold = cluster.ledger(NEW.0, 1).hold_restore();
        while let Err(error) = cluster.group(cluster.leader(1).await, 1).add_learner(NEW).await {
            assert!(!matches!(error, MembershipError::Refused(_) | MembershipError::Stopped(_)), "{error}");
        }
        let status =
            leader_with(&cluster, "the snapshot to arrive", |status| status.matched.get(&NEW) > Some(&0));
        assert_eq!(status.await.restoring, [NEW].into());
        drop(hold);
        let is_restored =
            |status: &GroupStatus| status.matched.get(&NEW) > Some(&0) && status.restoring.is_empty();
        leader_with(&cluster, "the state to be restored", is_restored).await;
        assert_eq!(*cluster.ledger(NEW.0, 1).restored.lock(), 1);
    }

    /// One of the two remaining voters is restoring a snapshot, and the other needs its vote. In real time, like the test
    /// above.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_voter_that_restores_a_snapshot_votes_and_does_not_lead() {
        const BEHIND: u64 = 3;
        let mut cluster = Cluster::new([1]);
        cluster.snapshot_log_bytes = 64 << 10;
        cluster.start_three().await;
        cluster.kill(BEHIND).await;
        outgrow_the_log(&cluster, [1, 2]).await;
        cluster.isolate(BEHIND);
        cluster.start(BEHIND).await;
        let hold = cluster.ledger(BEHIND, 1).hold_restore();
        cluster.heal();
        until("the snapshot to arrive", || is_restoring(&cluster, BEHIND).then_some(())).await;
        cluster.write_at_least_once(1, entry(1, b"by log")).await;
        let has_all = |status: &GroupStatus| status.matched.values().all(|index| *index == status.last_index);
        leader_with(&cluster, "the entry to arrive", has_all).await;
        assert_eq!(transfer(&cluster, BEHIND).await, Err(LeaderTransferError::Restoring));
        cluster.kill(cluster.leader(1).await).await;
        assert_ne!(cluster.leader(1).await, BEHIND);
        let count = cluster.write_at_least_once(1, entry(1, b"by the next leader")).await;
        assert_eq!(*cluster.ledger(BEHIND, 1).restored.lock(), 0);
        drop(hold);
        cluster.converged(1, count).await;
        assert_eq!(*cluster.ledger(BEHIND, 1).restored.lock(), 1);
        // It can lead from now on.
        transfer(&cluster, BEHIND).await.unwrap();
        cluster.write_at_least_once(1, entry(1, b"by the one that was behind")).await;
    }
}
