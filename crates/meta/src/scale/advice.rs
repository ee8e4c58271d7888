//! Finds the number of nodes that a full region lacks, by trying the rules on a copy of the map with more nodes.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::{admin::NodeShortage, meta::ScalingOutcome};
use meridian_topology::{
    ClusterMap, Database, DatabaseId, NodeId, Region, SHARD_MEMORY_PERMILLE_MAX, ShardId, SlotMap,
};

use super::{Situation, nodes};
use crate::plan::{MemoryFigures, View};

/// The trials end at this many new nodes for each full one, and at this many in all.
const NODES_PER_SHORT_NODE: usize = 2;
const NODES_MAX: usize = 12;

/// The regions whose `short` nodes the rules cannot relieve, with the number of nodes that each lacks.
pub(super) fn shortages(situation: &Situation<'_>, short: &[NodeId]) -> Vec<NodeShortage> {
    let mut regions: BTreeMap<&Region, Vec<NodeId>> = BTreeMap::new();
    for info in short.iter().filter_map(|node| situation.view.map.nodes.get(node)) {
        regions.entry(&info.region).or_default().push(info.id);
    }
    if !nodes::knows_all_memory(situation) {
        return Vec::new();
    }
    let divided = TrialCluster::divided(situation);
    let shortages = regions.into_iter().filter_map(|(region, short)| {
        let mut counts = 0..=NODES_MAX.min(NODES_PER_SHORT_NODE * short.len());
        let enough =
            counts.find(|count| divided.clone().with_nodes(&short, *count).relieves(situation, &short));
        let nodes = short.iter().map(|node| node.0).collect();
        (enough != Some(0)).then(|| NodeShortage {
            region: region.to_string(),
            nodes,
            missing: enough.unwrap_or(0) as u32,
        })
    });
    shortages.collect()
}

#[derive(Clone)]
struct TrialCluster {
    map: ClusterMap,
    memory: MemoryFigures,
    present: BTreeSet<NodeId>,
}

impl TrialCluster {
    /// The cluster with its large shards divided in place, as far as moves of databases and splits would divide them.
    fn divided(situation: &Situation<'_>) -> TrialCluster {
        let View { map, memory, present, .. } = situation.view;
        let mut trial = TrialCluster { map: map.clone(), memory: memory.clone(), present: present.clone() };
        for (shard, info) in situation.shards() {
            let size = situation.view.size(shard);
            let is_large = |bytes: u64| map.memory_permille(info, bytes) >= SHARD_MEMORY_PERMILLE_MAX;
            let large: Vec<_> = if is_large(size) { map.databases.on(shard).collect() } else { Vec::new() };
            let mut databases = large.into_iter();
            if info.exclusive {
                let further = databases
                    .find_map(|(_, one)| Some(one.limits.auto_spread?.max().saturating_sub(one.spread)));
                let most = u64::from(further.unwrap_or(0)) + 1;
                let parts = (0..8)
                    .map(|halvings| 1 << halvings)
                    .find(|parts| !is_large(size / parts))
                    .unwrap_or(most)
                    .min(most);
                (1..parts).for_each(|_| trial.split_off(shard, size / parts));
                continue;
            }
            let whole = databases.filter(|(_, one)| !one.is_spread());
            let mut sizes: Vec<u64> =
                whole.filter_map(|(id, _)| situation.figures.memory_bytes(id, shard)).collect();
            sizes.sort_unstable();
            // The largest database stays, and the others fill new shards to half of the limit.
            sizes.pop();
            let mut part = 0;
            while let Some(bytes) = sizes.pop()
                && is_large(trial.memory.sizes[&shard])
            {
                part += bytes;
                if sizes.last().is_none_or(|next| is_large(2 * (part + next))) {
                    trial.split_off(shard, std::mem::take(&mut part));
                }
            }
        }
        trial
    }

    /// Moves `bytes` of a shard into a new one on the same nodes.
    fn split_off(&mut self, shard: ShardId, bytes: u64) {
        let new = ShardId(self.map.shards.keys().next_back().map_or(0, |last| last.0) + 1);
        self.map.shards.insert(new, self.map.shards[&shard].clone());
        self.map.databases.insert(
            DatabaseId(u32::MAX - new.0),
            Database::new(&format!("trial {new}"), SlotMap::spread(&[new])).into(),
        );
        self.memory.sizes.entry(shard).and_modify(|size| *size = size.saturating_sub(bytes));
        self.memory.sizes.insert(new, bytes);
    }

    /// Adds `count` empty nodes that are like the `short` ones in turn.
    fn with_nodes(mut self, short: &[NodeId], count: usize) -> TrialCluster {
        for like in short.iter().cycle().take(count) {
            let id = NodeId(self.map.nodes.keys().next_back().map_or(0, |last| last.0) + 1);
            self.map.nodes.insert(id, meridian_topology::NodeInfo { id, ..self.map.nodes[like].clone() });
            self.memory.capacities.insert(id, self.memory.capacities[like]);
            self.present.insert(id);
        }
        self.map.scaling.capacities.clone_from(&self.memory.capacities);
        self
    }

    /// Applies the memory rule until it ends. Returns whether the `short` nodes and the new ones then have enough memory.
    fn relieves(mut self, real: &Situation<'_>, short: &[NodeId]) -> bool {
        loop {
            let view = View { map: &self.map, memory: &self.memory, present: &self.present, ..real.view };
            let situation = Situation { view, ..*real };
            let mut full = self.present.iter().filter(|node| situation.is_short(**node));
            let moves = |node: &NodeId| {
                nodes::free_memory(&situation, *node).filter(|one| one.outcome() == ScalingOutcome::Running)
            };
            let Some(next) = full.clone().find_map(moves) else {
                return !full.any(|node| short.contains(node) || !real.view.present.contains(node));
            };
            if let Some(info) = self.map.shards.get_mut(&ShardId(next.shard))
                && let Some(role) = info.replicas.remove(&NodeId(next.from_node))
            {
                info.replicas.insert(NodeId(next.to_node), role);
            }
        }
    }
}
