//! Tests elections, failover and leadership transfer, and that none of them loses a write.

use meridian_raft::{LeaderTransferError, ProposeError, Role};
use meridian_rt::clock::Instant;
use meridian_topology::NodeId;

use crate::{
    harness::{Cluster, WAIT_TIMEOUT, propose, throughout, until},
    ledger::{PATIENT, entry},
};

#[tokio::test(start_paused = true)]
async fn three_nodes_elect_a_leader_and_apply_the_same() {
    let cluster = Cluster::of_three([1]).await;
    for count in 1..=50 {
        assert_eq!(cluster.write(1, entry(count % 7, b"value")).await, count);
    }
    let state = cluster.converged(1, 50).await;
    assert_eq!(state.last.len(), 7);
    let leader = cluster.leader(1).await;
    let group = cluster.group(leader, 1);
    let status = group.status();
    assert_eq!(status.role, Role::Leader);
    assert_eq!(status.voters, [1, 2, 3].map(NodeId).into());
    until("replication to both followers", || (group.replicated_to(status.last_index) == 2).then_some(()))
        .await;
    let follower = cluster.group(leader % 3 + 1, 1);
    let refused = propose(&follower, entry(1, b"no")).await;
    assert_eq!(refused.err(), Some(ProposeError::NotLeader { leader: Some(NodeId(leader)) }));
}

#[tokio::test(start_paused = true)]
async fn a_deferred_entry_is_applied_without_a_successor_and_before_later_entries() {
    deferred_entries_are_applied(&Cluster::of_three([1]).await).await;
}

async fn deferred_entries_are_applied(cluster: &Cluster) {
    assert_eq!(cluster.write(1, entry(1, PATIENT)).await, 1);
    let group = cluster.group(cluster.leader(1).await, 1);
    let patient = propose(&group, entry(2, PATIENT));
    let next = propose(&group, entry(2, b"next"));
    let (patient, next) = tokio::join!(patient, next);
    assert_eq!([patient, next].map(|reply| *reply.unwrap().downcast::<u64>().unwrap()), [2, 3]);
    assert_eq!(cluster.converged(1, 3).await.last[&2], b"next"[..]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_renews_its_lease_before_it_ends() {
    let cluster = Cluster::of_three([1]).await;
    let group = cluster.group(cluster.leader(1).await, 1);
    let term = cluster.term(1);
    let lease = cluster.timing.election_max;
    throughout(lease * 4, || {
        assert!(group.status().silent_for.values().any(|silent| *silent < lease * 9 / 10));
        assert_eq!(cluster.term(1), term);
    })
    .await;
}

/// Heartbeats are answered without waiting for the sync of earlier entries.
#[tokio::test(start_paused = true)]
async fn followers_whose_disks_hang_keep_their_leader_and_commit_nothing() {
    let cluster = Cluster::of_three([1]).await;
    cluster.write(1, entry(1, b"before")).await;
    cluster.converged(1, 1).await;
    let leader = cluster.leader(1).await;
    let group = cluster.group(leader, 1);
    let before = group.status();
    let hold = |held| {
        (1..=3).filter(|node| *node != leader).for_each(|node| cluster.disks(node).log.hold_syncs(held))
    };
    hold(true);
    let hang = async {
        throughout(cluster.timing.election_max * 4, || {
            let status = group.status();
            assert_eq!(
                (status.role, status.term, status.committed),
                (Role::Leader, before.term, before.committed)
            );
        })
        .await;
        hold(false);
    };
    let (count, ()) = tokio::join!(cluster.write(1, entry(2, b"meanwhile")), hang);
    assert_eq!((count, cluster.term(1)), (2, before.term));
}

/// The shard cannot be written, so `status`, the doctor and the readiness check must not find a leader that serves.
#[tokio::test(start_paused = true)]
async fn a_leader_loses_its_lease_while_the_disks_of_its_followers_hang() {
    let cluster = Cluster::of_three([1]).await;
    cluster.write(1, entry(1, b"before")).await;
    cluster.converged(1, 1).await;
    let leader = cluster.leader(1).await;
    let group = cluster.group(leader, 1);
    let hold = |held| {
        (1..=3).filter(|node| *node != leader).for_each(|node| cluster.disks(node).log.hold_syncs(held))
    };
    hold(true);
    let hang = async {
        let is_silent = |silent: &std::time::Duration| *silent > cluster.timing.election_max;
        until("followers that are silent", || {
            let silent_for = group.status().silent_for;
            (silent_for.values().filter(|silent| is_silent(silent)).count() == 2).then_some(())
        })
        .await;
        assert!(!group.can_propose());
        hold(false);
    };
    let (count, ()) = tokio::join!(cluster.write_at_least_once(1, entry(2, b"meanwhile")), hang);
    cluster.converged(1, count).await;
}

#[tokio::test(start_paused = true)]
async fn a_leadership_is_not_handed_to_a_voter_whose_disk_hangs() {
    let cluster = Cluster::of_three([1]).await;
    cluster.write(1, entry(1, b"before")).await;
    cluster.converged(1, 1).await;
    let leader = cluster.leader(1).await;
    let term = cluster.term(1);
    let stuck = leader % 3 + 1;
    cluster.disks(stuck).log.hold_syncs(true);
    cluster.write(1, entry(2, b"not synced by all")).await;
    assert_eq!(cluster.group(leader, 1).transfer(NodeId(stuck)).await, Err(LeaderTransferError::Silent));
    cluster.write(1, entry(3, b"after")).await;
    assert_eq!(cluster.term(1), term);
    cluster.disks(stuck).log.hold_syncs(false);
}

#[tokio::test(start_paused = true)]
async fn a_lost_leader_is_replaced_and_comes_back() {
    let mut cluster = Cluster::of_three([1]).await;
    for count in 1..=20 {
        cluster.write(1, entry(count, b"before")).await;
    }
    let lost = cluster.leader(1).await;
    let term = cluster.term(1);
    cluster.kill(lost).await;
    // The voters do not wait for openraft's own lease, which is nine times as long as the one that they granted.
    throughout(cluster.timing.election_max * 2, || assert!(cluster.term(1) <= term + 1)).await;
    assert!((1..=3).any(|node| node != lost && cluster.group(node, 1).status().role == Role::Leader));
    assert_eq!(cluster.write(1, entry(21, b"after")).await, 21);
    for count in 22..=40 {
        cluster.write(1, entry(count, b"after")).await;
    }
    cluster.start(lost).await;
    cluster.converged(1, 40).await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_all_loses_nothing() {
    let mut cluster = Cluster::of_three([1, 2]).await;
    for count in 1..=30 {
        cluster.write(1, entry(count, b"one")).await;
        cluster.write(2, entry(count, b"two")).await;
    }
    let before = cluster.converged(1, 30).await;
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    for node in [3, 1, 2] {
        cluster.start(node).await;
    }
    assert_eq!(cluster.write(1, entry(31, b"one")).await, 31);
    assert_eq!(cluster.write(2, entry(31, b"two")).await, 31);
    let after = cluster.converged(1, 31).await;
    assert!(before.last.iter().all(|(key, value)| after.last.get(key) == Some(value)));
}

#[tokio::test(start_paused = true)]
async fn a_leadership_is_handed_over_under_load() {
    let cluster = Cluster::of_three([1]).await;
    let mut count = 0;
    for _ in 0..5 {
        let leader = cluster.leader(1).await;
        let target = leader % 3 + 1;
        let group = cluster.group(leader, 1);
        until("the target to follow closely", || {
            let status = group.status();
            (status.matched.get(&NodeId(target)) == Some(&status.last_index)).then_some(())
        })
        .await;
        let writes = async {
            for _ in 0..20 {
                cluster.write(1, entry(count, b"moving")).await;
                count += 1;
            }
        };
        let (moved, ()) = tokio::join!(group.transfer(NodeId(target)), writes);
        moved.unwrap();
        assert!(!group.can_read());
        assert_eq!(cluster.leader(1).await, target);
    }
    cluster.converged(1, count).await;
}

#[tokio::test(start_paused = true)]
async fn a_leadership_is_not_handed_to_just_anybody() {
    let mut cluster = Cluster::of_three([1]).await;
    let leader = cluster.leader(1).await;
    let group = cluster.group(leader, 1);
    assert_eq!(group.transfer(NodeId(leader)).await, Err(LeaderTransferError::NotAVoter));
    assert_eq!(group.transfer(NodeId(9)).await, Err(LeaderTransferError::NotAVoter));
    let follower = leader % 3 + 1;
    let knows = || cluster.group(follower, 1).status().leader == Some(NodeId(leader));
    until("the follower to hear the leader", || knows().then_some(())).await;
    let refused = cluster.group(follower, 1).transfer(NodeId(leader)).await;
    assert_eq!(refused, Err(LeaderTransferError::NotLeader { leader: Some(NodeId(leader)) }));
    cluster.kill(follower).await;
    until("the link to break", || (!cluster.host(leader).is_connected(NodeId(follower))).then_some(())).await;
    assert_eq!(group.transfer(NodeId(follower)).await, Err(LeaderTransferError::Unreachable));
    assert_eq!(cluster.leader(1).await, leader);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_hands_over_first() {
    let mut cluster = Cluster::of_three([1, 2, 3, 4]).await;
    for shard in 1..=4 {
        cluster.write(shard, entry(1, b"x")).await;
    }
    cluster.shut_down(1).await;
    // No lease has had the time to end, so only a transfer can have made these leaders.
    for shard in 1..=4 {
        assert!(
            [2, 3].iter().any(|node| cluster.group(*node, shard).status().role == Role::Leader),
            "{shard}"
        );
    }
    for shard in 1..=4 {
        cluster.write(shard, entry(2, b"y")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_followers_neither_reads_nor_writes() {
    let mut cluster = Cluster::of_three([1]).await;
    let leader = cluster.leader(1).await;
    let group = cluster.group(leader, 1);
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.kill(node).await;
    }
    until("the lease to end", || (!group.can_read()).then_some(())).await;
    // The leader accepts proposals until it steps down, and their outcome may never be known.
    let start = Instant::now();
    let refusal = loop {
        match tokio::time::timeout(cluster.timing.election_max, propose(&group, entry(1, b"lost"))).await {
            Ok(outcome) => break outcome.err(),
            Err(_) => assert!(start.elapsed() < WAIT_TIMEOUT, "writes are still accepted"),
        }
    };
    assert_eq!(refusal, Some(ProposeError::NotLeader { leader: None }));
    assert!(!group.can_read());
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_is_never_read_from() {
    let mut cluster = Cluster::of_three([1]).await;
    for round in 0..3 {
        cluster.write(1, entry(round, b"before")).await;
        let deposed = cluster.leader(1).await;
        let groups: Vec<_> = (1..=3).map(|node| cluster.group(node, 1)).collect();
        let old = cluster.group(deposed, 1);
        cluster.isolate(deposed);
        let lost = propose(&old, entry(99, b"by the deposed leader"));
        let elected = async {
            until("another leader", || {
                // Check the old leader after the new one: its lease can only have expired in between.
                let new = groups
                    .iter()
                    .find(|group| group.status().leader != Some(NodeId(deposed)) && group.can_read());
                assert!(new.is_none() || !old.can_read());
                new.cloned()
            })
            .await
        };
        let new = tokio::select! {
            biased;
            new = elected => new,
            outcome = lost => panic!("{outcome:?}"),
        };
        assert!(propose(&new, entry(round, b"by the new one")).await.is_ok());
        assert!(!old.can_read());
        cluster.heal();
        // The proposal with the unknown outcome may have been replicated before the partition, and then it counts.
        let count = cluster.write(1, entry(round, b"healed")).await;
        cluster.converged(1, count).await;
    }
}

/// Pre-vote: Raft thesis, section 9.6.
#[tokio::test(start_paused = true)]
async fn a_node_that_was_cut_off_does_not_unseat_the_leader() {
    let mut cluster = Cluster::of_three([1]).await;
    cluster.write(1, entry(1, b"before")).await;
    let leader = cluster.leader(1).await;
    let term = cluster.group(leader, 1).status().term;
    let away = leader % 3 + 1;
    cluster.isolate(away);
    // Long enough for several election attempts, none of which may disturb the other nodes.
    let start = Instant::now();
    let mut count = 1;
    while start.elapsed() < cluster.timing.election_max * 5 {
        count = cluster.write(1, entry(1, b"meanwhile")).await;
        // The virtual clock advances only while all tasks are idle.
        tokio::time::sleep(cluster.timing.heartbeat).await;
    }
    assert_eq!(cluster.group(away, 1).status().term, term);
    cluster.heal();
    cluster.write(1, entry(2, b"after")).await;
    cluster.converged(1, count + 1).await;
    assert_eq!((cluster.leader(1).await, cluster.group(leader, 1).status().term), (leader, term));
}

#[tokio::test(start_paused = true)]
async fn sixteen_groups_share_the_links_and_survive_a_node() {
    let mut cluster = Cluster::of_three(1..=16).await;
    for round in 1..=3 {
        for shard in 1..=16 {
            assert_eq!(cluster.write(shard, entry(round, b"value")).await, round);
        }
    }
    cluster.kill(2).await;
    for shard in 1..=16 {
        assert_eq!(cluster.write(shard, entry(4, b"value")).await, 4);
    }
    cluster.start(2).await;
    for shard in 1..=16 {
        cluster.converged(shard, 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_moves_is_found_again() {
    let mut cluster = Cluster::of_three([1]).await;
    let follower = cluster.leader(1).await % 3 + 1;
    cluster.kill(follower).await;
    cluster.write(1, entry(1, b"while away")).await;
    cluster.forget(follower);
    cluster.write(1, entry(2, b"unknown")).await;
    // The node restarts on another port.
    cluster.start(follower).await;
    cluster.converged(1, 2).await;
}

mod timed {
    use std::time::Duration;

    use super::*;

    async fn three_on_real_disks(shards: impl IntoIterator<Item = u32>) -> Cluster {
        let mut cluster = Cluster::on_real_disks(shards);
        cluster.start_three().await;
        cluster
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lost_leader_is_replaced_within_two_seconds() {
        let mut cluster = three_on_real_disks([1]).await;
        cluster.write(1, entry(1, b"before")).await;
        cluster.kill(cluster.leader(1).await).await;
        let start = Instant::now();
        assert_eq!(cluster.write(1, entry(2, b"after")).await, 2);
        assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn writes_go_on_at_once_after_a_shutdown() {
        let mut cluster = three_on_real_disks(1..=4).await;
        for shard in 1..=4 {
            cluster.write(shard, entry(1, b"x")).await;
        }
        cluster.shut_down(1).await;
        let start = Instant::now();
        for shard in 1..=4 {
            cluster.write(shard, entry(2, b"y")).await;
        }
        assert!(start.elapsed() < Duration::from_millis(300), "{:?}", start.elapsed());
    }
}

mod real_time {
    use super::*;

    /// The log's thread defers a sync only by the real clock. A single voter has no election to fear.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_deferred_sync_happens_without_a_successor() {
        let mut cluster = Cluster::new([1]);
        cluster.start(1).await;
        cluster.bootstrap([1]).await;
        deferred_entries_are_applied(&cluster).await;
    }
}
