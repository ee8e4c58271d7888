//! Handles nodes that were removed from the cluster or declared lost: they are refused, learn why, and exit.
//!
//! Nodes that were declared lost may come back with their old data, and together they may form a quorum of their
//! groups' old memberships. So a node does not rely on its own map alone: it asks every other node once whether it is
//! still a member.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{admin::AnnounceRequest, convert::bytes_of_u128, meta};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterMap, Epoch, NodeId};
use tonic::{Code, Status};

use crate::{grpc::peers::within, member::Member};

/// How often the nodes that have not responded yet are asked again.
const DECOMMISSION_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(5));
/// Timeout of each such RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason for refusing `node`, if it was removed or declared lost.
pub(crate) fn reason(map: &ClusterMap, node: NodeId) -> Option<String> {
    map.is_decommissioned(node).then(|| {
        format!(
            "node {node} was permanently removed from the cluster: remove the data directory, and the process joins as a new node"
        )
    })
}

/// Whether the cluster was recovered from a map that is older than the join of `node`. Its copies may be the newest.
pub(crate) fn is_forgotten(earlier: &ClusterMap, map: &ClusterMap, node: NodeId) -> bool {
    earlier.epoch > Epoch(0)
        && earlier.nodes.contains_key(&node)
        && !map.nodes.contains_key(&node)
        && !map.is_decommissioned(node)
}

/// Fails with `PERMISSION_DENIED` if `node` was removed or declared lost.
pub(crate) fn check(map: &ClusterMap, node: NodeId) -> Result<(), Status> {
    reason(map, node).map_or(Ok(()), |reason| Err(Status::permission_denied(reason)))
}

/// Waits until this node learns that it is no longer a member of its cluster, and returns the reason.
pub(crate) async fn watch(member: Arc<Member>) -> String {
    let mut maps = member.current_map.watch();
    let reported = async {
        let map = maps.wait_for(|map| map.is_decommissioned(member.id)).await;
        match map.ok().and_then(|map| reason(&map, member.id)) {
            Some(reason) => reason,
            // The sender is dropped only when the member stops, which also cancels this task.
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        reason = reported => reason,
        () = member.local_replicas.forgotten.notified() => format!(
            "the cluster was recovered without node {}, whose data directory may hold newer writes: move it away, and the process joins as a new node",
            member.id
        ),
        reason = ask_everybody(&member) => reason,
    }
}

/// Asks every other node until it has responded once. Returns only if one of them refuses this node.
async fn ask_everybody(member: &Member) -> String {
    let mut answered = BTreeSet::from([member.id]);
    let mut retry = Retry::forever(DECOMMISSION_BACKOFF);
    loop {
        let map = member.current_map.map();
        let own = map.nodes.get(&member.id).map(meta::Node::from);
        let request = AnnounceRequest { cluster: bytes_of_u128(member.cluster.0), node: own };
        let silent = map.nodes.keys().copied().filter(|node| !answered.contains(node));
        let answers = join_all(silent.map(|node| {
            let request = request.clone();
            async move {
                let answer = match member.peers.node(node) {
                    Ok(mut client) => within(RPC_TIMEOUT, client.announce(request)).await,
                    Err(status) => Err(status),
                };
                (node, answer)
            }
        }));
        for (node, answer) in answers.await {
            match answer {
                Ok(_) => drop(answered.insert(node)),
                Err(status) if status.code() == Code::PermissionDenied => return status.message().to_owned(),
                Err(_) => {}
            }
        }
        retry.wait().await;
    }
}
