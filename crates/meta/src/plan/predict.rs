//! Predicts the layout of a database under a placement, by running the planner on a copy of the map.

use std::collections::BTreeSet;

use meridian_proto::admin::ShardLayout;
use meridian_topology::{
    ClusterMap, Database, DatabaseId, NodeId, Placement, PlacementError, ReplicaRole, ShardId, ShardInfo,
    SlotMap,
};

use super::{founders, wanted, with_view};

/// More shards are not predicted: the cluster would refuse to create them.
const SHARDS_MAX: usize = 1024;

/// The shards that the database `name` would have, if the nodes in `present` stay available.
///
/// # Errors
/// If the placement contradicts itself, or is impossible with the cluster's nodes.
pub fn predict(
    map: &ClusterMap,
    present: &BTreeSet<NodeId>,
    name: &str,
    placement: &Placement,
    spread: u32,
) -> Result<Vec<ShardLayout>, PlacementError> {
    placement.check_consistent().and_then(|()| map.check_placement(placement))?;
    let mut next = map.clone();
    let shared = (spread == 0).then(|| map.shared_shard(placement, 0)).flatten();
    let mut shards = match (map.database_named(name), shared) {
        (Some((_, database)), _) => database.slots.shards(),
        (None, Some(shard)) => vec![shard],
        (None, None) => Vec::new(),
    };
    let count = if spread > 0 { SHARDS_MAX.min(spread as usize) } else { shards.len().max(1) };
    shards.truncate(count);
    if shards.len() < count {
        let missing = count - shards.len();
        let founders = with_view(map, present, |view| founders(view, placement, count as u32));
        let last = map.shards.keys().next_back().map_or(0, |shard| shard.0);
        for (number, founder) in (last + 1..).zip(founders.iter().cycle().take(missing)) {
            let replicas = [(*founder, ReplicaRole::Voter)].into();
            let info = ShardInfo { replicas, leader_hint: Some(*founder), ..ShardInfo::default() };
            next.shards.insert(ShardId(number), info);
            shards.push(ShardId(number));
        }
        if !shards.is_empty() {
            next.databases.insert(DatabaseId(u32::MAX), Database::new(name, SlotMap::spread(&shards)).into());
        }
    }
    for shard in &shards {
        next.shards.entry(*shard).and_modify(|info| info.placement = placement.clone());
    }
    let mut wanted = with_view(&next, present, wanted);
    let layouts = shards.into_iter().map(|shard| {
        let members = wanted.remove(&shard).unwrap_or_default();
        let is_away =
            |node: &&NodeId| map.nodes.get(node).map(|node| &node.region) != placement.home.as_ref();
        let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect();
        ShardLayout {
            in_memory: placement.durability == meridian_topology::Durability::Memory,
            shard: shard.0,
            leader: members.voters.iter().min_by_key(is_away).map(|node| node.0),
            voters: ids(&members.voters),
            readers: ids(&members.readers),
        }
    });
    Ok(layouts.collect())
}
