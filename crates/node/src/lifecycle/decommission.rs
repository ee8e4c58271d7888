//! Nodes that have no part in the cluster any more: they are refused, learn of it, and end.
//!
//! Those that were declared lost may come back with their old data, and several of them may be a majority of groups as they
//! knew them. So a node does not only believe its own map: it asks every other node once whether it still belongs to them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{admin::AnnounceRequest, convert::bytes_of_u128, meta};
use meridian_topology::{ClusterMap, NodeId};
use tonic::{Code, Status};

use crate::{grpc::peers::within, member::Member};

/// How often those are asked who have not answered yet.
const DECOMMISSION_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long they may take.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a node is refused, if it is.
pub(crate) fn reason(map: &ClusterMap, node: NodeId) -> Option<String> {
    map.is_decommissioned(node).then(|| {
        format!(
            "node {node} was taken out of the cluster for ever: remove the data directory, and the process joins as a new node"
        )
    })
}

/// Refuses a node that has no part in the cluster any more.
pub(crate) fn check(map: &ClusterMap, node: NodeId) -> Result<(), Status> {
    reason(map, node).map_or(Ok(()), |reason| Err(Status::permission_denied(reason)))
}

/// Returns when this node has no part in its cluster any more, and says why.
pub(crate) async fn watch(member: Arc<Member>) -> String {
    let mut maps = member.current_map.watch();
    let told = async {
        let map = maps.wait_for(|map| map.is_decommissioned(member.id)).await;
        match map.ok().and_then(|map| reason(&map, member.id)) {
            Some(reason) => reason,
            // The member outlives its tasks: it stops.
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        reason = told => reason,
        reason = ask_everybody(&member) => reason,
    }
}

/// Asks every node until it has answered once. Returns only if one of them refuses this node.
async fn ask_everybody(member: &Member) -> String {
    let mut answered = BTreeSet::from([member.id]);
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
        tokio::time::sleep(DECOMMISSION_POLL_INTERVAL).await;
    }
}
