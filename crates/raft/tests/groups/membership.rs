//! Tests membership changes: adding, promoting and removing replicas.

use std::time::Duration;

use meridian_raft::MembershipError;
use meridian_topology::{NodeId, ShardId};

use crate::{
    harness::{Cluster, throughout, until},
    ledger::entry,
};

#[tokio::test(start_paused = true)]
async fn a_shard_grows_from_one_to_three_and_replaces_a_voter() {
    let mut cluster = Cluster::new([1]);
    for node in 1..=4 {
        cluster.start(node).await;
    }
    cluster.bootstrap([1]).await;
    for count in 1..=10 {
        cluster.write(1, entry(count, b"alone")).await;
    }
    let group = cluster.group(1, 1);
    let missing = group.change_voters([1, 2].map(NodeId).into()).await;
    assert_eq!(missing, Err(MembershipError::NotALearner { node: NodeId(2) }));
    for node in [2, 3] {
        group.add_learner(NodeId(node)).await.unwrap();
    }
    until("the learners to catch up", || {
        let status = group.status();
        [2, 3].iter().all(|node| status.matched.get(&NodeId(*node)) == Some(&status.last_index)).then_some(())
    })
    .await;
    group.change_voters([1, 2, 3].map(NodeId).into()).await.unwrap();
    cluster.write(1, entry(11, b"three")).await;

    group.add_learner(NodeId(4)).await.unwrap();
    group.change_voters([1, 2, 4].map(NodeId).into()).await.unwrap();
    let status = group.status();
    assert_eq!((status.voters, status.learners), ([1, 2, 4].map(NodeId).into(), [].into()));
    cluster.kill(3).await;
    cluster.kill(1).await;
    assert_eq!(cluster.write(1, entry(12, b"without the first")).await, 12);
    cluster.converged(1, 12).await;
}

#[tokio::test(start_paused = true)]
async fn new_voters_are_reported_separately_during_joint_consensus() {
    let mut cluster = Cluster::new([1]);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.bootstrap([1]).await;
    let group = cluster.group(1, 1);
    let new = [2, 3].map(NodeId);
    for node in new {
        group.add_learner(node).await.unwrap();
    }
    cluster.isolate(1);
    let change = tokio::spawn({
        let group = group.clone();
        async move { group.change_voters([1, 2, 3].map(NodeId).into()).await }
    });
    let status = until("the change to begin", || Some(group.status()).filter(|status| status.changing)).await;
    assert_eq!((status.voters.len(), status.half), (3, new.into()));
    cluster.heal();
    change.await.unwrap().unwrap();
    let status = group.status();
    assert_eq!((status.voters.len(), status.changing, status.half.len()), (3, false, 0));
}

#[tokio::test(start_paused = true)]
async fn a_single_new_voter_joins_by_joint_consensus() {
    let mut cluster = Cluster::of_three([1]).await;
    cluster.start(4).await;
    let group = cluster.group(cluster.leader(1).await, 1);
    group.add_learner(NodeId(4)).await.unwrap();
    let before = group.status().last_index;
    group.change_voters([1, 2, 3, 4].map(NodeId).into()).await.unwrap();
    assert_eq!(group.status().last_index, before + 2);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_voted_out_is_replaced() {
    let mut cluster = Cluster::of_three([1]).await;
    cluster.start(4).await;
    let leader = cluster.leader(1).await;
    let group = cluster.group(leader, 1);
    group.add_learner(NodeId(4)).await.unwrap();
    let voters = [1, 2, 3, 4].into_iter().filter(|node| *node != leader).map(NodeId).collect();
    group.change_voters(voters).await.unwrap();
    assert!(!group.can_read());
    cluster.write(1, entry(1, b"after")).await;
    assert_ne!(cluster.leader(1).await, leader);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_completes_the_change_that_votes_it_out() {
    let mut cluster = Cluster::new([1]);
    for node in 1..=2 {
        cluster.start(node).await;
    }
    cluster.bootstrap([1]).await;
    cluster.group(1, 1).add_learner(NodeId(2)).await.unwrap();
    cluster.write(1, entry(1, b"before")).await;
    cluster.converged(1, 1).await;
    // Only node 1 logs the joint step, so only it can be elected.
    cluster.shut_down(2).await;
    let group = cluster.group(1, 1);
    let change = group.change_voters([NodeId(2)].into());
    tokio::time::timeout(Duration::from_secs(1), change).await.expect_err("the new voter is down");
    assert!(group.status().changing);
    drop(group);
    cluster.shut_down(1).await;
    for node in 1..=2 {
        cluster.start(node).await;
    }
    until("reads at the new voter", || cluster.group(2, 1).can_read().then_some(())).await;
    assert_eq!(cluster.write(1, entry(2, b"after")).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_learner_follows_and_is_removed() {
    let mut cluster = Cluster::of_three([1]).await;
    cluster.start(4).await;
    let leader = cluster.leader(1).await;
    let group = cluster.group(leader, 1);
    group.add_learner(NodeId(4)).await.unwrap();
    cluster.write(1, entry(1, b"seen by the learner")).await;
    cluster.converged(1, 1).await;
    group.remove_learner(NodeId(4)).await.unwrap();
    assert!(group.status().learners.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_removed_replica_leaves_only_its_vote_behind() {
    let mut cluster = Cluster::of_three([1]).await;
    cluster.write(1, entry(1, b"x")).await;
    cluster.converged(1, 1).await;
    let follower = cluster.leader(1).await % 3 + 1;
    let shard = ShardId(1);
    let term = cluster.group(follower, 1).status().term;
    cluster.host(follower).close(shard, true).await.unwrap();
    assert!(cluster.host(follower).group(shard).is_none());
    cluster.kill(follower).await;
    cluster.isolate(follower);
    cluster.start(follower).await;
    let status = || Some(cluster.group(follower, 1).status());
    let status = until("the vote", || status().filter(|status| status.term == term)).await;
    assert_eq!((status.last_index, status.voters.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_closed_replica_applies_none_of_its_backlog() {
    const ENTRIES: u64 = 3000;
    let mut cluster = Cluster::new([1]);
    cluster.start(1).await;
    cluster.bootstrap([1]).await;
    let (sender, mut outcomes) = tokio::sync::mpsc::unbounded_channel();
    for number in 1..=ENTRIES {
        let sender = sender.clone();
        cluster.group(1, 1).propose(entry(number, b"queued"), Box::new(move |_| _ = sender.send(())));
    }
    outcomes.recv().await;
    cluster.host(1).close(ShardId(1), false).await.unwrap();
    let applied = cluster.ledger(1, 1).state().count;
    assert!(applied < ENTRIES, "there was no backlog");
    throughout(Duration::from_secs(1), || assert_eq!(cluster.ledger(1, 1).state().count, applied)).await;
}
