//! Tests nodes that come back: after removal from their group, with a rolled-back disk, or with different timeouts.

use std::time::Duration;

use meridian_proto::raft::{self as pb, raft_service_client::RaftServiceClient};
use meridian_raft::{BootstrapError, Group, ProposeError, Role, Timing};
use meridian_rt::net;
use meridian_topology::{NodeId, ShardId};
use prost::Message;

use crate::{
    harness::{Cluster, WAIT_TIMEOUT, propose, throughout, until},
    ledger::{FATAL, entry},
};

/// Longer than openraft's lease and its longest election timeout together.
const OPENRAFT_ELECTION_TIMEOUT: Duration = Duration::from_secs(8);

/// Waits until the replica has skipped several elections.
async fn held_back(replica: &Group) {
    let before = replica.status().held_back;
    until("the replica to be held back", || (replica.status().held_back > before + 3).then_some(())).await;
}

/// Node 1 bootstrapped the shard, was removed, and rejoins. So far it has only the first entry, in which it is the
/// sole voter.
#[tokio::test(start_paused = true)]
async fn a_founder_that_returns_does_not_elect_itself_by_the_list_of_voters_that_the_log_begins_with() {
    let mut cluster = Cluster::new([1]);
    for node in 1..=4 {
        cluster.start(node).await;
    }
    cluster.bootstrap([1]).await;
    cluster.write(1, entry(1, b"alone")).await;
    cluster.change_voters(1, [2, 3, 4]).await;
    cluster.write(1, entry(2, b"without the founder")).await;
    let node = cluster.leader(1).await;
    let term = cluster.group(node, 1).status().term;
    cluster.host(1).close(ShardId(1), true).await.unwrap();
    cluster.kill(1).await;
    cluster.isolate(1);
    cluster.start(1).await;
    let returned = cluster.group(1, 1);
    assert_eq!(returned.bootstrap([1].map(NodeId).into()).await, Err(BootstrapError::NotEmpty));
    let membership =
        pb::Membership { voter_sets: vec![pb::VoterSet { voters: vec![1] }], learners: Vec::new() };
    let first = pb::Entry {
        kind: pb::EntryKind::Membership.into(),
        data: membership.encode_to_vec().into(),
        ..Default::default()
    };
    let request = pb::AppendRequest {
        shard: 1,
        session: 1,
        sequence: 1,
        vote: Some(pb::Vote { term, node, committed: true }),
        committed: Some(pb::LogPosition { term: 0, index: 0 }),
        entries: vec![first],
        ..Default::default()
    };
    let envelope = crate::protocol::envelope(77, 1).map(|envelope| pb::Envelope { from: node, ..envelope });
    let batch = pb::AppendBatch { envelope, sequence: 1, requests: vec![request], ..Default::default() };
    let requests = tokio_stream::StreamExt::chain(tokio_stream::iter([batch]), tokio_stream::pending());
    let mut leader = RaftServiceClient::new(net::channel(cluster.address(1)).unwrap());
    let mut answers = leader.replicate(requests).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().answers.remove(0);
    assert_eq!(answer.status(), pb::AppendStatus::Ok);
    until("the old list of voters", || (returned.status().voters == [NodeId(1)].into()).then_some(())).await;
    // Without the tombstone it would elect itself at once, and after a restart too.
    held_back(&returned).await;
    assert_eq!((returned.status().role, returned.can_read()), (Role::Follower, false));
    cluster.kill(1).await;
    cluster.start(1).await;
    let returned = cluster.group(1, 1);
    held_back(&returned).await;
    // openraft's own election timer must not start it either.
    throughout(OPENRAFT_ELECTION_TIMEOUT, || assert_eq!(returned.status().term, term)).await;
    assert_eq!((returned.status().role, returned.can_read()), (Role::Follower, false));
    // Once it has caught up, it is a normal voter again.
    cluster.heal();
    cluster.change_voters(1, [1, 2, 3]).await;
    let count = cluster.write(1, entry(3, b"together")).await;
    cluster.kill(4).await;
    assert_eq!((count, cluster.converged(1, 3).await.count), (3, 3));
}

/// A machine restored from a copy of its disk has lost the entries that it acknowledged since.
#[tokio::test(start_paused = true)]
async fn a_node_with_a_stale_disk_does_not_vote_and_is_rebuilt() {
    let mut cluster = Cluster::of_three([1, 2]).await;
    cluster.write(1, entry(1, b"in the copy")).await;
    cluster.converged(1, 1).await;
    cluster.kill(3).await;
    let copy = cluster.disks(3).copy();
    cluster.start(3).await;
    for count in 2..=20 {
        cluster.write(1, entry(count, b"confirmed later")).await;
    }
    cluster.converged(1, 20).await;
    // Both other nodes must know node 3's durable position, not only the leader.
    let confirmed = cluster.host(3).durable(NodeId(3));
    until("the others to know what node 3 has", || {
        (1..=2).all(|node| cluster.host(node).durable(NodeId(3)) >= confirmed).then_some(())
    })
    .await;
    cluster.kill(3).await;
    cluster.restore(3, copy);
    // The restored node lacks the later writes, and must not help to elect a leader without them.
    cluster.start(3).await;
    let restored = cluster.group(3, 1);
    until("the loss to be noticed", || restored.status().lost_acked_data.then_some(())).await;
    // It may have started an election before it detected the rollback, but gets no votes.
    assert_ne!(restored.status().role, Role::Leader);
    cluster.kill(3).await;
    cluster.start(3).await;
    assert!(cluster.group(3, 1).status().lost_acked_data, "over a restart too");
    let count = cluster.write(1, entry(21, b"without it")).await;
    // After it is removed from the group and added again, it starts empty.
    for shard in [1, 2] {
        cluster.change_voters(shard, [1, 2]).await;
        cluster.host(3).close(ShardId(shard), true).await.unwrap();
    }
    cluster.kill(3).await;
    cluster.start(3).await;
    assert!(!cluster.group(3, 1).status().lost_acked_data);
    cluster.change_voters(1, [1, 2, 3]).await;
    cluster.kill(1).await;
    assert_eq!(cluster.write(1, entry(22, b"with it")).await, count + 1);
    cluster.converged(1, count + 1).await;
}

/// Followers grant the lease that the leader requests, regardless of their own settings.
#[tokio::test(start_paused = true)]
async fn nodes_with_other_times_grant_the_lease_that_the_leader_counts_on() {
    let mut cluster = Cluster::new([1]);
    cluster.timing = Timing::for_round_trip(Duration::from_millis(80));
    cluster.start_three().await;
    let leader = cluster.leader(1).await;
    cluster.timing = Timing::default();
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.kill(node).await;
        cluster.start(node).await;
        until("the node to follow", || {
            let heard = cluster.group(leader, 1).status().silent_for.get(&NodeId(node)).copied();
            heard.filter(|silent| *silent < Duration::from_millis(100))
        })
        .await;
    }
    assert_eq!(cluster.leader(1).await, leader);
    let old = cluster.group(leader, 1);
    let others: Vec<_> = (1..=3).filter(|node| *node != leader).map(|node| cluster.group(node, 1)).collect();
    cluster.isolate(leader);
    until("another leader", || {
        let new = others.iter().find(|group| group.can_read());
        assert!(new.is_none() || !old.can_read(), "two nodes answer reads");
        new.map(|_| ())
    })
    .await;
}

/// A bug in a command would stop all replicas at the same entry, and again after every restart.
#[tokio::test(start_paused = true)]
async fn an_entry_that_cannot_be_applied_ends_the_replicas_until_it_is_skipped() {
    let mut cluster = Cluster::of_three([1]).await;
    cluster.write(1, entry(1, b"before")).await;
    let leader = cluster.group(cluster.leader(1).await, 1);
    let index = leader.status().last_index + 1;
    assert_eq!(propose(&leader, entry(2, FATAL)).await.err(), Some(ProposeError::Unknown));
    assert!(!leader.can_read(), "half an entry is not to be read");
    // The last replica may never learn that the entry is committed.
    let stopped = until("a quorum that has stopped", || {
        let nodes = (1..=3).filter(|node| cluster.group(*node, 1).status().role == Role::Stopped);
        Some(nodes.collect::<Vec<_>>()).filter(|nodes| nodes.len() >= 2)
    });
    for node in stopped.await {
        let why =
            tokio::time::timeout(WAIT_TIMEOUT, cluster.group(node, 1).stopped()).await.unwrap().unwrap();
        assert!(why.contains(&format!("entry {index} cannot be applied: no ledger can apply this")), "{why}");
    }
    cluster.skipped.insert((ShardId(1), index));
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    assert_eq!(cluster.write(1, entry(3, b"after")).await, 2);
    cluster.converged(1, 2).await;
}

/// The process may end between the removal of a replica's log and that of its snapshots.
#[tokio::test(start_paused = true)]
async fn snapshots_of_a_removed_replica_do_not_outlive_it() {
    let mut cluster = Cluster::new([1]);
    cluster.start(1).await;
    cluster.bootstrap([1]).await;
    cluster.write(1, entry(1, &[7; 1000])).await;
    let group = cluster.group(1, 1);
    group.trigger_snapshot();
    until("a snapshot", || (group.status().snapshot > 0).then_some(())).await;
    let last = group.status();
    cluster.kill(1).await;
    // Write only the first record of a removal.
    let (log, snapshots) = cluster.open(1);
    let tombstone = pb::SavedVote {
        term: last.term,
        node: 1,
        committed: true,
        removed: Some(pb::LogPosition { term: last.term, index: last.last_index }),
        leftovers: true,
        ..Default::default()
    };
    let (sender, removed) = tokio::sync::oneshot::channel();
    let vote = Some(tombstone.encode_to_vec().into());
    log.remove_group(1, vote, Box::new(move |result| sender.send(result).unwrap()));
    removed.await.unwrap().unwrap();
    log.close().await.unwrap();
    assert_eq!(snapshots.groups(), [1]);
    drop(snapshots);
    cluster.start(1).await;
    assert_eq!(cluster.group(1, 1).status().voters.len(), 0);
    assert_eq!(cluster.ledger(1, 1).state().count, 0);
    cluster.kill(1).await;
    assert_eq!(cluster.open(1).1.groups(), [0_u32; 0]);
}

/// Node 9 bootstrapped the shard, won the votes of the others, and failed before it sent an entry.
#[tokio::test(start_paused = true)]
async fn voters_of_a_lost_first_candidate_elect_another_leader() {
    let mut cluster = Cluster::new([1]);
    let voters = [1, 2, 9].map(NodeId);
    for node in [1, 2] {
        cluster.start(node).await;
        let request = pb::VoteRequest {
            envelope: crate::protocol::envelope(77, node),
            shard: 1,
            vote: Some(pb::Vote { term: 1, node: 9, committed: false }),
            last: Some(pb::LogPosition { term: 0, index: 0 }),
            ..Default::default()
        };
        let mut candidate = RaftServiceClient::new(net::channel(cluster.address(node)).unwrap());
        assert!(candidate.vote(request).await.unwrap().into_inner().granted);
        assert_eq!(cluster.group(node, 1).bootstrap(voters.into()).await, Err(BootstrapError::Voted));
        cluster.kill(node).await;
    }
    for node in [1, 2] {
        let (log, _) = cluster.open(node);
        meridian_raft::bootstrap_closed(&log, ShardId(1), &voters.into()).await.unwrap();
        log.close().await.unwrap();
    }
    for node in [1, 2] {
        cluster.start(node).await;
    }
    cluster.write(1, entry(1, b"without the first candidate")).await;
    let leader = cluster.group(cluster.leader(1).await, 1);
    assert!(leader.status().term > 1, "the votes of the first term are kept");
    assert_eq!(leader.status().voter_sets, [voters.into()]);
    assert_eq!(leader.bootstrap(voters.into()).await, Err(BootstrapError::NotEmpty));
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_missed_elections_goes_on_in_a_later_term() {
    let mut cluster = Cluster::of_three([1]).await;
    cluster.write(1, entry(1, b"before the loss")).await;
    cluster.converged(1, 1).await;
    for node in [1, 2, 3] {
        cluster.kill(node).await;
    }
    let (log, _) = cluster.open(1);
    meridian_raft::force_single_voter(&log, ShardId(1), NodeId(1), 500, None).await.unwrap();
    log.close().await.unwrap();
    drop(log);
    cluster.start(1).await;
    cluster.write(1, entry(2, b"alone")).await;
    assert!(cluster.group(1, 1).status().term > 500);
}
