//! Converts [`NodeInfo`] to and from its message.

use meridian_topology::{Format, NodeId, NodeInfo, NodeState, Region, Zone};

use crate::meta;

impl From<&NodeInfo> for meta::Node {
    fn from(node: &NodeInfo) -> Self {
        meta::Node {
            id: node.id.0,
            address: node.address.clone(),
            region: node.region.to_string(),
            zone: node.zone.to_string(),
            client_address: node.client_address.clone(),
            version: node.version.clone(),
            generation: node.generation,
            secret: node.secret,
            format: node.format.number(),
            state: meta::NodeState::from(node.state).into(),
            listeners: node
                .listeners
                .iter()
                .map(|(name, address)| meta::Listener { name: name.clone(), address: address.clone() })
                .collect(),
        }
    }
}

impl From<meta::Node> for NodeInfo {
    fn from(node: meta::Node) -> Self {
        let state = node.state().into();
        NodeInfo {
            id: NodeId(node.id),
            address: node.address,
            region: Region(node.region.into()),
            zone: Zone(node.zone.into()),
            client_address: node.client_address,
            version: node.version,
            generation: node.generation,
            format: Format::from(node.format),
            state,
            secret: node.secret,
            listeners: node.listeners.into_iter().map(|listener| (listener.name, listener.address)).collect(),
        }
    }
}

impl From<NodeState> for meta::NodeState {
    fn from(state: NodeState) -> Self {
        match state {
            NodeState::Active => meta::NodeState::Unspecified,
            NodeState::Drained => meta::NodeState::Drained,
            NodeState::Leaving => meta::NodeState::Leaving,
            NodeState::Lost => meta::NodeState::Lost,
        }
    }
}

impl From<meta::NodeState> for NodeState {
    fn from(state: meta::NodeState) -> Self {
        match state {
            meta::NodeState::Unspecified => NodeState::Active,
            meta::NodeState::Drained => NodeState::Drained,
            meta::NodeState::Leaving => NodeState::Leaving,
            meta::NodeState::Lost => NodeState::Lost,
        }
    }
}
