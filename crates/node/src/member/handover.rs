//! Transfers all leaderships away while this node is unfit to lead. The node keeps its replicas and its votes.
//!
//! A node is unfit in two cases. If its wall clock disagrees with most others, nothing is wrong yet, because its
//! shards use the cluster time; but it would be if the node ever had to fall back to its own clock. If other nodes
//! cannot connect to it, it keeps its quorum through its outgoing connections, so no failover happens, but it serves
//! only its own clients.

use std::sync::Arc;

use super::{HAND_OVER_INTERVAL, Member};

/// Transfers leaderships whenever the node is unfit, for as long as it runs.
pub(super) async fn watch(member: Arc<Member>) {
    let mut standing = member.shards.clock().standing();
    let mut unreachable = member.local_replicas.unreachable.subscribe();
    loop {
        // Neither wait can fail: the member keeps both senders alive.
        tokio::select! {
            biased;
            _ = standing.wait_for(|standing| standing.wrong) => {}
            _ = unreachable.wait_for(|unreachable| *unreachable) => {}
        }
        member.raft.hand_over().await;
        // Repeat: the node may be elected again.
        tokio::time::sleep(HAND_OVER_INTERVAL).await;
    }
}
