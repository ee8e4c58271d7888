//! Converts [`ShardInfo`] to and from its message.

use meridian_topology::{
    Epoch, NodeId, Placement, ReplicaRole, ShardDurability, ShardId, ShardInfo, ShardScaling, WriteLoss,
};

use super::{InvalidField, placement::unless_default};
use crate::meta;

impl meta::Shard {
    /// Builds the message for the shard with this id.
    pub fn of(id: ShardId, shard: &ShardInfo) -> meta::Shard {
        let replica = |(node, role): (&NodeId, &ReplicaRole)| {
            let role = match role {
                ReplicaRole::Voter => meta::ReplicaRole::Voter,
                ReplicaRole::Learner => meta::ReplicaRole::Learner,
                ReplicaRole::Placed => meta::ReplicaRole::Placed,
            };
            meta::Replica { node: node.0, role: role.into() }
        };
        meta::Shard {
            id: id.0,
            replicas: shard.replicas.iter().map(replica).collect(),
            leader: shard.leader_hint.map_or(0, |node| node.0),
            leader_term: shard.leader_term,
            placed_at: shard.placed_at.0,
            placement: unless_default(&shard.placement),
            exclusive: shard.exclusive,
            abandoned: shard.abandoned,
            scaling: (shard.scaling != ShardScaling::default()).then(|| shard.scaling.into()),
            durability: (shard.durability != ShardDurability::default()).then(|| shard.durability.into()),
        }
    }
}

impl TryFrom<meta::Shard> for ShardInfo {
    type Error = InvalidField;

    fn try_from(shard: meta::Shard) -> Result<Self, InvalidField> {
        let mut known = ShardInfo {
            leader_hint: (shard.leader != 0).then_some(NodeId(shard.leader)),
            leader_term: shard.leader_term,
            placed_at: Epoch(shard.placed_at),
            placement: shard.placement.map(Placement::from).unwrap_or_default(),
            exclusive: shard.exclusive,
            abandoned: shard.abandoned,
            scaling: shard.scaling.map(Into::into).unwrap_or_default(),
            durability: shard.durability.map(Into::into).unwrap_or_default(),
            ..ShardInfo::default()
        };
        for replica in shard.replicas {
            let role = match replica.role() {
                meta::ReplicaRole::Voter => ReplicaRole::Voter,
                meta::ReplicaRole::Learner => ReplicaRole::Learner,
                meta::ReplicaRole::Placed => ReplicaRole::Placed,
                meta::ReplicaRole::Unspecified => return Err(InvalidField::at("Replica.role")),
            };
            known.replicas.insert(NodeId(replica.node), role);
        }
        Ok(known)
    }
}

impl From<ShardDurability> for meta::ShardDurability {
    fn from(ShardDurability { changed_at, confirmed_at, loss, reported_ms }: ShardDurability) -> Self {
        let WriteLoss { term: loss_term, kept_ms } = loss;
        meta::ShardDurability {
            changed_at: changed_at.0,
            confirmed_at: confirmed_at.0,
            loss_term,
            kept_ms,
            reported_ms,
        }
    }
}

impl From<meta::ShardDurability> for ShardDurability {
    fn from(message: meta::ShardDurability) -> Self {
        ShardDurability {
            changed_at: Epoch(message.changed_at),
            confirmed_at: Epoch(message.confirmed_at),
            loss: WriteLoss { term: message.loss_term, kept_ms: message.kept_ms },
            reported_ms: message.reported_ms,
        }
    }
}
