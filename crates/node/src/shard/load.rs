//! Measures the load, capacity and write latencies of this node's shards. The meta leader uses the first two to move
//! databases, replicas and leaders.

use meridian_meta::gauge::{self, ReplicaReading};
use meridian_proto::{
    activity::Timing,
    admin::{Maxmemory, ReportRequest},
};
use meridian_rt::Histogram;
use meridian_rt::{clock::Instant, machine};
use meridian_topology::{ClusterMap, DatabaseId, NodeCapacity, ShardId};

use super::{Shard, Shards, proposer::WriteTimes};
use crate::profile::Profiler;

/// One stage of a write: its name and its latencies.
pub type WriteStage = (&'static str, Histogram);

impl Shard {
    pub(crate) fn profiler(&self) -> &Profiler {
        &self.state.profiler
    }

    /// See [`Engine::slot_sizes`](meridian_engine::Engine::slot_sizes). `None` during a long command.
    pub(crate) fn slot_sizes(&self, database: DatabaseId) -> Option<Vec<u64>> {
        self.state.try_with_engine(|engine| engine.slot_sizes(database))
    }

    fn maxmemory(&self) -> Option<Maxmemory> {
        let bytes = self.state.memory_limit()? as u64;
        Some(Maxmemory { bytes, evicts_any_key: self.state.evicts_any_key() })
    }

    fn reading(&self) -> ReplicaReading<'_> {
        ReplicaReading {
            shard: self.id,
            memory_bytes: self.state.memory().bytes() as u64,
            maxmemory: self.maxmemory(),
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

    /// The settings `maxmemory` and `maxmemory-policy`, also on a node without a replica.
    pub(crate) fn maxmemory(&self) -> Option<Maxmemory> {
        self.gauge.lock().maxmemory(self.all().iter().map(|shard| shard.maxmemory()))
    }

    /// The setting `maxmemory`, if it sets a limit.
    pub fn maxmemory_bytes(&self) -> Option<u64> {
        self.maxmemory().map(|setting| setting.bytes)
    }

    /// The memory available for data on this node, in bytes: `maxmemory`, or else the machine's memory.
    pub(crate) fn memory_limit(&self) -> u64 {
        self.maxmemory_bytes().unwrap_or_else(machine::memory_bytes)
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
        ReportRequest { slot_sizes: gauge::slot_sizes(map, measure), ..report }
    }
}
