//! Hands all leaderships over while this node is unfit to lead. It keeps its replicas and votes.
//!
//! With a wall clock that differs from those of most others, its shards go by the cluster's time, so nothing is wrong yet; but it
//! would be, should the node ever have to go by its own clock. A node that others cannot call keeps its quorum by its own
//! connections, so nobody would be elected, and serves only its own clients.

use std::sync::Arc;

use super::{HAND_OVER_INTERVAL, Member};

/// Watches for as long as the node runs.
pub(super) async fn watch(member: Arc<Member>) {
    let (mut standing, mut unreachable) =
        (member.shards.clock().standing(), member.local_replicas.unreachable.subscribe());
    loop {
        // Both senders live as long as the member.
        tokio::select! {
            biased;
            _ = standing.wait_for(|standing| standing.wrong) => {}
            _ = unreachable.wait_for(|unreachable| *unreachable) => {}
        }
        member.raft.hand_over().await;
        // It may be elected again.
        tokio::time::sleep(HAND_OVER_INTERVAL).await;
    }
}
