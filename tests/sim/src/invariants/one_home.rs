//! Slots that move are served by one shard at a time.
//!
//! A shard serves them if a replica may answer reads and finds them there. Between two shards nobody may.

use std::collections::BTreeMap;

use meridian_topology::{NodeId, ShardId};

use super::Violation;

/// Who was last seen to serve a part of the slots, by part and shard.
#[derive(Debug, Default)]
pub(crate) struct OneHome(BTreeMap<(usize, ShardId), (NodeId, u64)>);

impl OneHome {
    /// `node` serves the part in that shard at that time, in milliseconds.
    pub(crate) fn watch(
        &mut self,
        part: usize,
        shard: ShardId,
        node: NodeId,
        now_ms: u64,
    ) -> Result<(), Violation> {
        self.0.insert((part, shard), (node, now_ms));
        let is_other = |(known, other): &(usize, ShardId)| *known == part && *other != shard;
        let other = self.0.iter().find(|(place, (_, at))| is_other(place) && *at == now_ms);
        let Some(((_, other), (other_node, _))) = other else { return Ok(()) };
        let what = format!(
            "part {part} at {now_ms} ms: shard {other} on node {other_node}, and shard {shard} on node {node}"
        );
        Err(Violation::new("a slot has one home", what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_homes_at_a_time_are_found() {
        let mut watch = OneHome::default();
        assert!(watch.watch(0, ShardId(1), NodeId(1), 5).is_ok());
        assert!(watch.watch(0, ShardId(1), NodeId(2), 5).is_ok(), "that is for others to judge");
        assert!(watch.watch(0, ShardId(2), NodeId(1), 6).is_ok());
        assert!(watch.watch(1, ShardId(1), NodeId(1), 6).is_ok(), "that is another part");
        assert!(watch.watch(0, ShardId(1), NodeId(1), 6).is_err());
    }
}
