//! Replicas that have applied the same entries hold the same state, in all their lives; and in one life a replica's
//! state only goes forward. A life ends with the node's, or when the replica is removed; it may be placed there again.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use meridian_topology::{NodeId, ShardId};

use super::Violation;

/// The states seen so far, by their digests.
#[derive(Debug)]
pub(crate) struct EqualStates<R> {
    digests: BTreeMap<(ShardId, u64), (u128, NodeId)>,
    /// The replica, and how many entries it had applied.
    applied: BTreeMap<(ShardId, NodeId), (Weak<R>, u64)>,
}

impl<R> Default for EqualStates<R> {
    fn default() -> EqualStates<R> {
        EqualStates { digests: BTreeMap::new(), applied: BTreeMap::new() }
    }
}

impl<R> EqualStates<R> {
    /// `replica`, on `node`, has applied `index` entries and then has this digest.
    pub(crate) fn watch(
        &mut self,
        shard: ShardId,
        node: NodeId,
        replica: &Arc<R>,
        index: u64,
        digest: u128,
    ) -> Result<(), Violation> {
        let before = self.applied.insert((shard, node), (Arc::downgrade(replica), index));
        let before =
            before.filter(|(same, _)| same.as_ptr() == Arc::as_ptr(replica)).map_or(0, |(_, index)| index);
        if index < before {
            let what = format!("shard {shard} on node {node}: applied {before}, then {index}");
            return Err(Violation::new("states go forward", what));
        }
        let (known, other) = *self.digests.entry((shard, index)).or_insert((digest, node));
        if known != digest {
            let what = format!("shard {shard} at index {index}: nodes {other} and {node} differ");
            return Err(Violation::new("equal entries, equal states", what));
        }
        Ok(())
    }

    /// `node` begins another life.
    pub(crate) fn restarted(&mut self, node: NodeId) {
        self.applied.retain(|(_, of), _| *of != node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_states_and_steps_back_are_found() {
        let mut watch = EqualStates::default();
        let replicas = [Arc::new(()), Arc::new(()), Arc::new(())];
        let one = NodeId(1);
        let two = NodeId(2);
        assert!(watch.watch(ShardId(1), one, &replicas[0], 7, 99).is_ok());
        assert!(watch.watch(ShardId(1), two, &replicas[1], 6, 98).is_ok());
        assert!(watch.watch(ShardId(1), two, &replicas[1], 7, 99).is_ok());
        assert!(watch.watch(ShardId(1), two, &replicas[1], 6, 98).is_err());
        watch.restarted(two);
        assert!(watch.watch(ShardId(1), two, &replicas[1], 6, 98).is_ok());
        assert!(watch.watch(ShardId(1), two, &replicas[1], 7, 100).is_err());
        assert!(watch.watch(ShardId(1), two, &replicas[2], 6, 98).is_ok(), "placed there again");
    }
}
