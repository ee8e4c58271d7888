//! Applies changes of node state: draining, decommissioning, declaring lost, and removal from the map.

use meridian_proto::meta;
use meridian_topology::{ClusterMap, Epoch, Feature, NodeId, NodeInfo, NodeState};

use super::{CommandRejection, MetaState};

/// How far the epoch jumps when nodes are declared lost. They may come back together, form a majority of the old meta
/// group, and continue from the old map. The jump makes the survivors' map supersede any that they write.
const EPOCH_JUMP_AFTER_LOSS: u64 = 1_000_000;

impl MetaState {
    pub(super) fn set_node_state(&mut self, command: &meta::SetNodeState) -> Result<(), CommandRejection> {
        let state = NodeState::from(command.state());
        for id in command.nodes.iter().map(|node| NodeId(*node)) {
            if self.map.is_decommissioned(id) && state != NodeState::Lost {
                return Err(CommandRejection::Removed(id));
            }
            if !self.map.nodes.contains_key(&id) {
                return Err(CommandRejection::UnknownNode(id));
            }
        }
        let is_active = |node: &&NodeId| self.map.is_active(**node);
        let returning =
            self.map.nodes.keys().filter(|node| !is_active(node) && command.nodes.contains(&node.0)).count();
        let is_over_limit =
            returning > 0 && self.map.nodes.keys().filter(is_active).count() + returning > super::NODES_MAX;
        if state == NodeState::Active && self.map.format.has(Feature::Scaling) && is_over_limit {
            return Err(CommandRejection::TooManyNodes);
        }
        let stays = |node: &NodeInfo| node.state == NodeState::Active && !command.nodes.contains(&node.id.0);
        if state != NodeState::Active && !self.map.nodes.values().any(stays) {
            // A loss is a fact, not a request: the survivors have the only copies, so they become active even if they
            // were drained or leaving.
            let survives =
                |node: &NodeInfo| node.state != NodeState::Lost && !command.nodes.contains(&node.id.0);
            if state != NodeState::Lost
                || !self.map.format.has(Feature::LossRecovery)
                || !self.map.nodes.values().any(survives)
            {
                return Err(CommandRejection::NoActiveNodeLeft);
            }
            for node in self.map.nodes.values_mut().filter(|node| survives(node)) {
                node.state = NodeState::Active;
            }
        }
        for node in self.map.nodes.values_mut().filter(|node| command.nodes.contains(&node.id.0)) {
            node.state = state;
        }
        Ok(())
    }

    pub(super) fn remove_node(&mut self, id: NodeId) -> Result<(), CommandRejection> {
        if self.map.removed.contains(&id) {
            return Ok(());
        }
        let node = self.map.nodes.get(&id).ok_or(CommandRejection::UnknownNode(id))?;
        if !matches!(node.state, NodeState::Leaving | NodeState::Lost) {
            return Err(CommandRejection::Invalid("only a leaving or lost node can be removed"));
        }
        if self.map.shards.values().any(|shard| shard.replicas.contains_key(&id)) {
            return Err(CommandRejection::HoldsReplicas(id));
        }
        self.map.nodes.remove(&id);
        self.map.removed.insert(id);
        self.tokens.retain(|_, node| *node != id);
        for shard in self.map.shards.values_mut() {
            shard.leader_hint = shard.leader_hint.filter(|leader| *leader != id);
            shard.former_leader = shard.former_leader.filter(|leader| *leader != id);
        }
        Ok(())
    }

    /// Whether a node was declared lost since `before`.
    pub(super) fn declares_loss(&self, before: &ClusterMap) -> bool {
        let was_lost = |id| before.nodes.get(id).is_none_or(|node| node.state == NodeState::Lost);
        self.map.nodes.iter().any(|(id, node)| node.state == NodeState::Lost && !was_lost(id))
    }

    /// The epoch of the map that follows `before`.
    pub(super) fn next_epoch(&self, before: &ClusterMap) -> Epoch {
        Epoch(before.epoch.0 + if self.declares_loss(before) { EPOCH_JUMP_AFTER_LOSS } else { 1 })
    }
}
