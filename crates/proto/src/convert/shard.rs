//! Converts [`ShardInfo`] to and from its message.

use meridian_topology::{Epoch, NodeId, Placement, ReplicaRole, ShardId, ShardInfo, ShardScaling};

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
