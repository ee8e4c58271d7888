//! Tests elections in which a voter takes part whose last batch is unreadable.

use std::{path::Path, time::Duration};

use meridian_raft::Role;

use crate::{
    disks,
    harness::{Cluster, throughout, until},
    ledger::entry,
};

const MARKER: &[u8] = b"the last write";
/// Longer than an unclean election waits for a silent voter.
const PATIENCE: Duration = Duration::from_secs(10);

/// Flips a bit of [`MARKER`] in the log of a stopped node.
fn damage(cluster: &Cluster, node: u64) {
    let file =
        cluster.disks(node).log.mount().open(&Path::new(disks::LOG).join("0000000001.log"), false).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    let at = bytes.windows(MARKER.len()).position(|window| window == MARKER).unwrap();
    file.write_at(&[MARKER[0] ^ 1], at as u64).unwrap();
    file.sync().unwrap();
}

/// Stopped nodes, of which the first two have acknowledged a write of the key 2. The second has lost it.
async fn with_a_lost_tail() -> (Cluster, [u64; 3]) {
    let mut cluster = Cluster::of_three([1]).await;
    cluster.write(1, entry(1, b"first")).await;
    cluster.converged(1, 1).await;
    let leader = cluster.leader(1).await;
    let [damaged, behind] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.kill(behind).await;
    cluster.write(1, entry(2, MARKER)).await;
    cluster.cut_power(damaged).await;
    cluster.cut_power(leader).await;
    damage(&cluster, damaged);
    (cluster, [leader, damaged, behind])
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_may_have_lost_its_tail_waits_for_all_others_even_after_restarts() {
    let (mut cluster, [leader, damaged, behind]) = with_a_lost_tail().await;
    cluster.start(behind).await;
    for _ in 0..2 {
        cluster.start(damaged).await;
        throughout(PATIENCE, || {
            assert!(
                [damaged, behind].iter().all(|node| cluster.group(*node, 1).status().role != Role::Leader)
            );
        })
        .await;
        assert!(cluster.group(damaged, 1).status().doubts_tail);
        cluster.kill(damaged).await;
    }
    cluster.start(damaged).await;
    cluster.start(leader).await;
    assert!(cluster.converged(1, 2).await.last.contains_key(&2));
    until("the doubt to end", || (!cluster.group(damaged, 1).status().doubts_tail).then_some(())).await;
    cluster.kill(leader).await;
    cluster.kill(damaged).await;
    cluster.start(damaged).await;
    cluster.write_at_least_once(1, entry(3, b"without the old leader")).await;
}

#[tokio::test(start_paused = true)]
async fn voters_that_are_all_in_doubt_elect_one_of_them() {
    for voters in [1, 3] {
        let mut cluster = Cluster::new([1]);
        for node in 1..=voters {
            cluster.start(node).await;
        }
        cluster.bootstrap(1..=voters).await;
        cluster.write(1, entry(1, b"first")).await;
        cluster.write(1, entry(2, MARKER)).await;
        cluster.converged(1, 2).await;
        for node in 1..=voters {
            cluster.cut_power(node).await;
        }
        for node in 1..=voters {
            damage(&cluster, node);
            cluster.start(node).await;
        }
        cluster.write_at_least_once(1, entry(3, b"afterwards")).await;
        let is_settled = |node| !cluster.group(node, 1).status().doubts_tail;
        until("the doubts to end", || (1..=voters).all(is_settled).then_some(())).await;
    }
}
