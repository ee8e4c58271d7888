//! Tests elections in which a voter takes part that has crashed after acknowledging volatile entries.

use std::time::Duration;

use meridian_rt::clock::Instant;
use meridian_topology::{Durability, NodeId};
use tokio::sync::oneshot;

use crate::{
    harness::{Cluster, until},
    ledger::{LOSS_REPORT, entry},
};

/// How long voters wait for a silent one that could complete a quorum without amnesia.
const CLEAN_QUORUM_TIMEOUT: Duration = Duration::from_secs(9);

async fn until_all_have_acknowledged(cluster: &Cluster, leader: u64) {
    let group = cluster.group(leader, 1);
    let has_all = |node: u64| {
        node == leader || group.status().matched.get(&NodeId(node)) == Some(&group.status().last_index)
    };
    until("all acknowledgements", || (1..=3).all(has_all).then_some(())).await;
}

/// Three voters that have acknowledged a volatile entry. Their logs have two writes of the key 1. The leader comes first.
async fn with_a_volatile_entry() -> (Cluster, [u64; 3]) {
    let cluster = Cluster::of_three([1]).await;
    (1..=3).for_each(|node| cluster.group(node, 1).allow_volatile(true));
    let leader = cluster.leader(1).await;
    // A follower that gets the volatile entry together with earlier ones syncs them all.
    until_all_have_acknowledged(&cluster, leader).await;
    let (sender, receiver) = oneshot::channel();
    let done = Box::new(move |outcome| drop(sender.send(outcome)));
    cluster.group(leader, 1).propose_with(Durability::Memory, entry(1, b"volatile"), done);
    receiver.await.unwrap().unwrap();
    cluster.converged(1, 1).await;
    // A follower has synced all entries before it acknowledges this one.
    cluster.write(1, entry(1, b"synced")).await;
    until_all_have_acknowledged(&cluster, leader).await;
    (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

/// Restarts a crashed voter, and returns the time until its group has a leader.
async fn election_with(cluster: &mut Cluster, crashed: u64) -> Duration {
    // A leader would end the amnesia.
    cluster.isolate(crashed);
    cluster.start(crashed).await;
    assert!(cluster.group(crashed, 1).has_amnesia());
    cluster.heal();
    let begun = Instant::now();
    cluster.leader(1).await;
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_majority_with_a_crashed_voter_waits_for_the_silent_one_and_then_reports_a_loss() {
    let (mut cluster, [leader, crashed, _]) = with_a_volatile_entry().await;
    cluster.cut_power(crashed).await;
    cluster.cut_power(leader).await;
    assert!(election_with(&mut cluster, crashed).await >= CLEAN_QUORUM_TIMEOUT);
    cluster.start(leader).await;
    assert!(cluster.converged(1, 3).await.last.contains_key(&LOSS_REPORT));
}

#[tokio::test(start_paused = true)]
async fn a_synced_entry_survives_if_only_a_crashed_voter_has_it() {
    let (mut cluster, [leader, crashed, healthy]) = with_a_volatile_entry().await;
    cluster.isolate(healthy);
    cluster.write(1, entry(2, b"synced")).await;
    cluster.cut_power(crashed).await;
    cluster.cut_power(leader).await;
    cluster.heal();
    election_with(&mut cluster, crashed).await;
    assert!(cluster.converged(1, 4).await.last.contains_key(&2));
}

#[tokio::test(start_paused = true)]
async fn a_synced_entry_after_the_crash_proves_that_nothing_is_lost() {
    let (mut cluster, [leader, crashed, _]) = with_a_volatile_entry().await;
    cluster.cut_power(crashed).await;
    cluster.write(1, entry(2, b"synced")).await;
    cluster.cut_power(leader).await;
    assert!(election_with(&mut cluster, crashed).await < CLEAN_QUORUM_TIMEOUT);
    cluster.write(1, entry(3, b"afterwards")).await;
    assert!(cluster.converged(1, 4).await.last.into_keys().eq(1..=3));
}
