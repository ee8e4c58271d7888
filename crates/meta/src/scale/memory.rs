//! Keeps the capacities and sizes that nodes report, in the meta leader's memory.

use std::collections::BTreeMap;

use meridian_proto::admin::{Maxmemory, ReplicaSize, ReportRequest, SlotSizes};
use meridian_rt::clock::Instant;
use meridian_topology::{ClusterMap, DatabaseId, NodeCapacity, NodeId, ReplicaRole, ShardId};

use super::history::REPORT_TTL;
use crate::plan::MemoryFigures;

/// The last report of each node.
#[derive(Debug, Default)]
pub(crate) struct MemoryReports(BTreeMap<NodeId, MemoryReport>);

#[derive(Debug)]
struct MemoryReport {
    at: Instant,
    capacity: NodeCapacity,
    disk_capacity_bytes: u64,
    maxmemory: Option<Maxmemory>,
    replicas: Vec<ReplicaSize>,
    slots: Vec<SlotSizes>,
}

impl MemoryReports {
    pub(super) fn note(&mut self, report: &ReportRequest, at: Instant) {
        let known = MemoryReport {
            at,
            capacity: NodeCapacity { cores: report.cores, memory_bytes: report.memory_limit_bytes },
            disk_capacity_bytes: report.disk_capacity_bytes,
            maxmemory: report.maxmemory,
            replicas: report.replicas.clone(),
            slots: report.slot_sizes.clone(),
        };
        self.0.retain(|_, earlier| at <= earlier.at + REPORT_TTL);
        self.0.insert(NodeId(report.node), known);
    }

    fn current(&self, now: Instant) -> impl Iterator<Item = (NodeId, &MemoryReport)> {
        self.0
            .iter()
            .filter(move |(_, report)| now <= report.at + REPORT_TTL)
            .map(|(node, report)| (*node, report))
    }

    /// The lowest `maxmemory` in any replica. They differ only while it changes.
    pub(crate) fn maxmemory(&self, now: Instant) -> Option<Maxmemory> {
        self.current(now).filter_map(|(_, report)| report.maxmemory).min_by_key(|setting| setting.bytes)
    }

    /// The current figures of the nodes, replicas and slots in `map`.
    pub(crate) fn figures(&self, map: &ClusterMap, now: Instant) -> MemoryFigures {
        let maxmemory = self.maxmemory(now);
        let evicts_any_key = maxmemory.is_some_and(|setting| setting.evicts_any_key);
        let mut figures = MemoryFigures { evicts_any_key, ..MemoryFigures::default() };
        let has_spilled = self
            .current(now)
            .any(|(_, report)| report.replicas.iter().any(|replica| replica.spillable_bytes > 0));
        for (node, report) in self.current(now).filter(|(node, _)| map.nodes.contains_key(node)) {
            // The first heartbeat of a new node has its machine's memory.
            let limits = report.maxmemory.or(maxmemory);
            let memory_bytes = limits.map_or(report.capacity.memory_bytes, |setting| setting.bytes);
            let unlimited =
                if has_spilled { memory_bytes.max(report.disk_capacity_bytes) } else { memory_bytes };
            let data_bytes = limits.map_or(unlimited, Maxmemory::data_bytes);
            figures.capacities.insert(node, NodeCapacity { memory_bytes: data_bytes, ..report.capacity });
            figures.pinned_limits.extend((data_bytes > memory_bytes).then_some((node, memory_bytes)));
            for replica in &report.replicas {
                let shard = ShardId(replica.shard);
                let Some(role) = map.shards.get(&shard).and_then(|info| info.replicas.get(&node)) else {
                    continue;
                };
                if replica.is_filling && *role != ReplicaRole::Voter {
                    figures.filling.insert((node, shard), replica.memory_bytes);
                    continue;
                }
                let size = figures.sizes.entry(shard).or_default();
                *size = replica.memory_bytes.max(*size);
                let spillable = figures.spillable.entry(shard).or_default();
                *spillable = replica.spillable_bytes.max(*spillable);
            }
            for sizes in &report.slots {
                let id = DatabaseId(sizes.database);
                if map.databases.get(&id).is_some_and(|database| database.version == sizes.version) {
                    figures.slots.insert((id, ShardId(sizes.shard)), sizes.bytes.clone());
                }
            }
        }
        // A replica that its node has not reported yet has no data.
        for (shard, info) in map.shards.iter().filter(|(shard, _)| **shard != ShardId::META) {
            let lacks = |node: &&NodeId| {
                self.0
                    .get(node)
                    .is_some_and(|report| report.replicas.iter().all(|replica| replica.shard != shard.0))
            };
            let unreported = info.replicas.keys().filter(lacks);
            figures.filling.extend(unreported.map(|node| ((*node, *shard), 0)));
        }
        figures
    }
}
