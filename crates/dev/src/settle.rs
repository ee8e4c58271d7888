//! Waits until the cluster of `meridian dev` has converged.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::select_all;
use meridian_meta::plan;
use meridian_node::Member;
use meridian_topology::{ClusterMap, NodeId, ShardId, ShardInfo};

/// Returns when every shard has all its voters, and a ready leader that the planner will not move.
pub(super) async fn settle(members: &[Arc<Member>]) {
    let mut map = members[0].map();
    let mut leading: Vec<_> = members.iter().map(|member| (member.id, member.leading())).collect();
    loop {
        let done = {
            let map = map.borrow_and_update();
            let leaders: BTreeMap<ShardId, NodeId> = leading
                .iter_mut()
                .flat_map(|(node, led)| {
                    led.borrow_and_update().keys().map(|shard| (*shard, *node)).collect::<Vec<_>>()
                })
                .collect();
            is_settled(&map, &leaders, members.len())
        };
        if done {
            return;
        }
        let led = select_all(leading.iter_mut().map(|(_, led)| Box::pin(led.changed())));
        tokio::select! {
            _ = map.changed() => {}
            _ = led => {}
        }
    }
}

fn is_settled(map: &ClusterMap, leaders: &BTreeMap<ShardId, NodeId>, nodes: usize) -> bool {
    let known = |(shard, info): (&ShardId, &ShardInfo)| info.leader_hint == leaders.get(shard).copied();
    map.nodes.len() == nodes
        && map.shards.len() > 1
        && leaders.len() == map.shards.len()
        && map.shards.iter().all(known)
        && plan::is_converged(map)
}
