//! Tests what a leader knows of the entries that its followers may show.

use crate::{harness::Cluster, ledger::entry};

#[tokio::test(start_paused = true)]
async fn a_leader_knows_every_entry_that_a_follower_has_applied() {
    let cluster = Cluster::of_three([1]).await;
    let leader = cluster.group(cluster.leader(1).await, 1);
    for count in 1..=3 {
        cluster.write(1, entry(1, b"value")).await;
        cluster.converged(1, count).await;
        assert_eq!(leader.announced_commit(), leader.status().last_index);
    }
}
