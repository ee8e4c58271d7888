//! Predicts the redundancy that shards lose if nodes are drained or removed.

use std::collections::BTreeSet;

use meridian_topology::{ClusterMap, NodeId, NodeState, ShardId, Survive};

use super::{wanted, with_view};

/// Describes the loss of redundancy if these nodes hold no replicas any more; `None` if there is none.
pub fn loss_by_drain(map: &ClusterMap, nodes: &[u64]) -> Option<String> {
    let mut after = map.clone();
    for node in after.nodes.values_mut().filter(|node| nodes.contains(&node.id.0)) {
        node.state = NodeState::Drained;
    }
    // The cluster rejects a change that leaves no active node, so that case needs no warning.
    if after.regions().is_empty() { None } else { loss(map, &after) }
}

/// Describes the first shard that would have less redundancy under the map `after` than under `before`, and counts the
/// others. Assumes that all active nodes are up.
fn loss(before: &ClusterMap, after: &ClusterMap) -> Option<String> {
    let planned = |map: &ClusterMap| {
        let active: BTreeSet<NodeId> =
            map.nodes.keys().copied().filter(|node| map.is_active(*node)).collect();
        with_view(map, &active, wanted)
    };
    let old = planned(before);
    let new = planned(after);
    // Reverse order puts data shards before the meta group, as they matter more to the user.
    let mut losses = new.iter().rev().filter_map(|(shard, new)| {
        let old = &old.get(shard)?.voters;
        let placement = &before.shards.get(shard)?.placement;
        let critical = after.critical_region(new.voters.iter().copied());
        let was_safe =
            placement.survive == Survive::Region && before.critical_region(old.iter().copied()).is_none();
        let is_at_home =
            |node: &NodeId| before.nodes.get(node).map(|node| &node.region) == placement.home.as_ref();
        let loss = match (critical, &placement.home) {
            (Some((region, _)), _) if was_safe => {
                format!("will not survive the loss of region {region} any more")
            }
            _ if new.voters.len() < old.len() => {
                format!("will have {} of its {} replicas", new.voters.len(), old.len())
            }
            (_, Some(home)) if old.iter().any(is_at_home) && !new.voters.iter().any(is_at_home) => {
                format!("will have no replica in its home region {home}")
            }
            _ => return None,
        };
        let name = if *shard == ShardId::META { "meta".to_owned() } else { format!("shard {shard}") };
        Some(format!("{name} {loss}"))
    });
    let first = losses.next()?;
    Some(match losses.count() {
        0 => first,
        1 => format!("{first}; one more shard is affected"),
        more => format!("{first}; {more} more shards are affected"),
    })
}
