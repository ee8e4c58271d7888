//! Handles admin calls about nodes. Nodes forward them to the meta leader.

use std::time::Duration;

use meridian_admin::ErrorKind;
use meridian_meta::control::Control;
use meridian_proto::admin::{
    ListNodesRequest, ListNodesResponse, SeenNode, SetNodeStateRequest, SetNodeStateResponse, StatusRequest,
    StatusResponse,
};
use meridian_topology::{NodeId, NodeState};
use tonic::{Code, Status};

use super::known_cluster;
use crate::{
    grpc::peers::{AdminClient, within},
    member::Member,
};

/// Timeout for probing the advertised address of a joining node.
const ADDRESS_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The CLI command that puts nodes into `state`, for the audit log.
pub(super) fn command(state: NodeState) -> &'static str {
    match state {
        NodeState::Active => "node --undo",
        NodeState::Drained => "node drain",
        NodeState::Leaving => "node remove",
        NodeState::Lost => "recover",
    }
}

pub(super) async fn set_state(
    member: &Member,
    request: SetNodeStateRequest,
) -> Result<SetNodeStateResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let state = NodeState::from(request.state());
    let nodes: Vec<NodeId> = request.nodes.iter().map(|node| NodeId(*node)).collect();
    let request = &request;
    let lead = |control: Control| async move {
        let applied = control.for_authors(&request.authors).set_node_state(&nodes, state).await?;
        Ok(SetNodeStateResponse { epoch: applied.epoch.0 })
    };
    member
        .at_meta_leader(lead, |mut leader| async move { leader.set_node_state(request.clone()).await })
        .await
}

pub(super) async fn list(member: &Member, request: ListNodesRequest) -> Result<ListNodesResponse, Status> {
    check_cluster(member, &request.cluster)?;
    let lead = |control: Control| async move {
        let nodes = control.nodes()?.into_iter().map(|(node, seen)| SeenNode {
            node: node.0,
            silent_ms: u64::try_from(seen.silent_for.as_millis()).unwrap_or(u64::MAX),
            unreached: seen.unreached,
            lost: seen.lost,
        });
        let map = control.map().borrow().clone();
        Ok(ListNodesResponse {
            nodes: nodes.collect(),
            review: control.review(&map),
            map: Some(crate::health::status::map_message(&map)),
        })
    };
    let request = ListNodesRequest { omits_databases: true, ..request };
    member.at_meta_leader(lead, |mut leader| async move { leader.list_nodes(request).await }).await
}

pub(super) fn check_cluster(member: &Member, claimed: &[u8]) -> Result<(), Status> {
    if claimed.is_empty() { Ok(()) } else { known_cluster(member, claimed) }
}

impl Member {
    /// An admin client for the meta leader. Fails if no leader is known or this node is the leader.
    pub(super) fn remote_meta_leader(&self) -> Result<AdminClient, Status> {
        self.peers.node(self.other_meta_leader()?)
    }

    /// The meta leader. Fails if no leader is known or this node is the leader.
    pub(crate) fn other_meta_leader(&self) -> Result<NodeId, Status> {
        let leader = self.meta_leader().filter(|leader| *leader != self.id);
        leader.ok_or_else(|| {
            ErrorKind::NotApplied.attach(Status::unavailable("the meta group has no leader now"))
        })
    }
}

/// Fetches the status of another node for a caller that cannot reach it.
pub(super) async fn status_of(member: &Member, node: NodeId) -> Result<StatusResponse, Status> {
    const RELAY_TIMEOUT: Duration = Duration::from_millis(1500);
    within(
        RELAY_TIMEOUT,
        member.peers.node(node)?.status(StatusRequest { of_node: None, omits_databases: true }),
    )
    .await
}

/// Refuses a joining process if loopback addresses would keep it and the existing nodes from reaching each other.
pub(super) async fn check_address(member: &Member, address: &str) -> Result<(), Status> {
    let map = member.current_map.map();
    let local = is_loopback(address);
    let mut others = map.nodes.values().filter(|node| node.state == NodeState::Active);
    if let Some(other) = others.find(|node| is_loopback(&node.address) != local) {
        let (wrong, whose) = if local {
            (address, "this process".to_owned())
        } else {
            (other.address.as_str(), format!("node {}", other.id))
        };
        return Err(Status::failed_precondition(format!(
            "{wrong}, the address of {whose}, is a loopback address: start it with an `advertise` that the others reach"
        )));
    }
    if !local {
        return Ok(());
    }
    // All addresses are loopback. Probe to see whether the processes really share a machine.
    let answer = match within(
        ADDRESS_PROBE_TIMEOUT,
        member.peers.at(address)?.status(StatusRequest { of_node: None, omits_databases: true }),
    )
    .await
    {
        // The process requires a secret that this node does not have yet. A member of this cluster would not require
        // it, so this is the joining process.
        Err(status) if status.code() == Code::Unauthenticated => return Ok(()),
        answer => answer?,
    };
    if answer.node == 0 {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "{address} leads to node {} from here: start this process with an `advertise` that the others reach",
        answer.node
    )))
}

/// Whether `host:port` is a loopback address.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_addresses_are_known() {
        for address in ["127.0.0.1:7400", "localhost:1", "[::1]:7400", "127.9.9.9:1", "[::ffff:127.0.0.1]:2"]
        {
            assert!(is_loopback(address), "{address}");
        }
        for address in ["10.0.0.1:7400", "node-1:7400", "[2001:db8::1]:7400", "localhost.example:1"] {
            assert!(!is_loopback(address), "{address}");
        }
    }
}
