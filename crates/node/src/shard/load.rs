//! Measures the load, capacity and write latencies of this node's shards. The meta leader uses the first two to move
//! databases, replicas and leaders.

use meridian_engine::MemoryLimit;
use meridian_meta::gauge::{self, ReplicaReading};
use meridian_proto::{
    activity::Timing,
    admin::{self, Maxmemory, ReportRequest},
};
use meridian_rt::Histogram;
use meridian_rt::{clock::Instant, machine};
use meridian_topology::{ClusterMap, DatabaseId, NodeCapacity, ShardId};

use super::{Shard, Shards, proposer::WriteTimes};
use crate::profile::Profiler;

/// One stage of a write: its name and its latencies.
pub type WriteStage = (&'static str, Histogram);

/// The tree of a node's data, a rebuild of it or a snapshot in transit, and the log take up to this many times the data.
const DISK_PER_DATA: u64 = 3;

/// The limits of a node, from the settings of a replica; `None` without `maxmemory`.
pub(super) fn limits_of(MemoryLimit { bytes, data_bytes, policy }: MemoryLimit) -> Option<Maxmemory> {
    Some(Maxmemory {
        bytes: bytes? as u64,
        maxdata: data_bytes.unwrap_or(0) as u64,
        evicts_any_key: policy.is_some_and(|policy| !policy.volatile),
        has_policy: policy.is_some(),
    })
}

impl Shard {
    pub(crate) fn profiler(&self) -> &Profiler {
        &self.state.profiler
    }

    /// See [`Engine::slot_sizes`](meridian_engine::Engine::slot_sizes). `None` during a long command.
    pub(crate) fn slot_sizes(&self, database: DatabaseId) -> Option<Vec<u64>> {
        self.state.try_with_engine(|engine| engine.slot_sizes(database))
    }

    fn reading(&self) -> ReplicaReading<'_> {
        ReplicaReading {
            shard: self.id,
            memory_bytes: self.state.memory().bytes() as u64,
            spillable_bytes: self.state.memory().bytes().saturating_sub(self.state.memory().pinned_bytes())
                as u64,
            maxmemory: self.state.limits(),
            leads: self.group.can_read(),
            is_filling: self.state.generation().is_none() || !self.group.has_applied_its_membership(),
            busy: self.state.busy(),
        }
    }

    /// The total times that the entries of this replica have spent in the queue, on the way to a quorum, and in apply.
    pub(crate) fn write_times(&self) -> [Timing; 3] {
        let WriteTimes { queue, majority, apply } = self.proposer.times();
        [queue, majority, apply].map(|times| Timing { count: times.calls(), micros: times.sum_micros() })
    }
}

impl Shards {
    /// The latencies of the stages of writes proposed on this node.
    pub(crate) fn write_parts(&self) -> Vec<WriteStage> {
        let shards = self.all();
        let sum = |name: &'static str, part: fn(&WriteTimes) -> &Histogram| {
            (name, Histogram::sum(shards.iter().map(|shard| part(shard.proposer.times()))))
        };
        vec![
            sum("queue", |times| &times.queue),
            sum("majority", |times| &times.majority),
            sum("apply", |times| &times.apply),
        ]
    }

    /// The settings `maxmemory`, `maxdata` and `maxmemory-policy`, also on a node without a replica.
    pub(crate) fn maxmemory(&self) -> Option<Maxmemory> {
        self.gauge.lock().maxmemory(self.all().iter().map(|shard| shard.state.limits()))
    }

    /// The setting `maxmemory`, if it sets a limit.
    pub fn maxmemory_bytes(&self) -> Option<u64> {
        self.maxmemory().map(|setting| setting.bytes)
    }

    /// The memory available for data on this node, in bytes: `maxmemory`, or else the machine's memory.
    pub(crate) fn memory_limit(&self) -> u64 {
        self.maxmemory_bytes().unwrap_or_else(machine::memory_bytes)
    }

    /// Takes the limits from the meta leader, which apply while no replica has any.
    pub(crate) fn follow_limits(&self, of_cluster: Option<Maxmemory>) {
        self.gauge.lock().cluster_maxmemory = of_cluster;
        self.key_cache.follow(self.maxmemory());
    }

    /// The data for which the volume has room, in whole MiB.
    fn disk_capacity_bytes(&self) -> u64 {
        (self.volume_bytes / DISK_PER_DATA) >> 20 << 20
    }

    /// Where the data of the replicas lies.
    pub fn cache_figures(&self) -> admin::KeyCache {
        let (cold_bytes, disk_reads) = self.key_cache.cold_totals();
        let (recent, span) = self.key_cache.waits.recent(Instant::now());
        admin::KeyCache {
            spillable_bytes: self.memory.bytes().saturating_sub(self.memory.pinned_bytes()) as u64,
            memory_limit_bytes: self.memory_limit(),
            settings: self.maxmemory(),
            cold_bytes: cold_bytes as u64,
            cache_bytes: self.key_cache.limit() as u64,
            disk_capacity_bytes: self.disk_capacity_bytes(),
            disk_reads,
            recent_ms: span.as_millis() as u64,
            recent_reads: recent.reads,
            recent_read_micros: recent.reading.as_micros() as u64,
            recent_stall_micros: recent.stalled.as_micros() as u64,
        }
    }

    /// The part of a heartbeat that describes the node's capacity and load.
    pub(crate) fn figures(&self, map: &ClusterMap) -> ReportRequest {
        let shards = self.all();
        let readings: Vec<_> = shards.iter().map(|shard| shard.reading()).collect();
        let machine = NodeCapacity { cores: machine::cores(), memory_bytes: machine::memory_bytes() };
        let mut report = self.gauge.lock().report(machine, &readings, Instant::now());
        for load in &mut report.loads {
            let busy = load.busy_permille.saturating_add(load.read_permille);
            load.profile = self
                .get(ShardId(load.shard))
                .and_then(|shard| shard.profiler().report(busy, load.memory_bytes));
        }
        let measure = |id, shard| self.get(shard).filter(|shard| shard.group.can_read())?.slot_sizes(id);
        let disk_capacity_bytes = self.disk_capacity_bytes();
        ReportRequest { slot_sizes: gauge::slot_sizes(map, measure), disk_capacity_bytes, ..report }
    }
}
