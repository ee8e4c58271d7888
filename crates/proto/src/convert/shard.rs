//! Converts [`ShardInfo`] to and from its message.

use meridian_topology::{NodeId, ReplicaRole, ShardDurability, ShardId, ShardInfo, WriteLoss};

use super::{InvalidField, cluster_map::all, field::Field};
use crate::meta;

twins! {
    checked ShardInfo = meta::Shard { leader_term, placed_at, exclusive, abandoned }
    omits { placement, scaling, durability }
    encodes |shard| { id: 0, leader: shard.leader_hint.encode(), former_leader: shard.former_leader.encode(), replicas: shard.replicas.iter().map(replica).collect() }
    decodes |message| { leader_hint: Field::decode(message.leader)?, former_leader: Field::decode(message.former_leader)?, replicas: all(message.replicas, role_of_node)? }
}
twins! {
    ShardDurability = meta::ShardDurability { changed_at, confirmed_at, reported_ms }
    encodes |durability| { loss_term: durability.loss.term, kept_ms: durability.loss.kept_ms }
    decodes |message| { loss: WriteLoss { term: message.loss_term, kept_ms: message.kept_ms } }
}

impl meta::Shard {
    /// Builds the message for the shard with this id.
    pub fn of(id: ShardId, shard: &ShardInfo) -> meta::Shard {
        meta::Shard { id: id.0, ..shard.into() }
    }
}

fn replica((node, role): (&NodeId, &ReplicaRole)) -> meta::Replica {
    let role = match role {
        ReplicaRole::Voter => meta::ReplicaRole::Voter,
        ReplicaRole::Learner => meta::ReplicaRole::Learner,
        ReplicaRole::Placed => meta::ReplicaRole::Placed,
    };
    meta::Replica { node: node.0, role: role.into() }
}

fn role_of_node(replica: meta::Replica) -> Result<(NodeId, ReplicaRole), InvalidField> {
    let role = match replica.role() {
        meta::ReplicaRole::Voter => ReplicaRole::Voter,
        meta::ReplicaRole::Learner => ReplicaRole::Learner,
        meta::ReplicaRole::Placed => ReplicaRole::Placed,
        meta::ReplicaRole::Unspecified => return Err(InvalidField::at("Replica.role")),
    };
    Ok((NodeId(replica.node), role))
}
