//! Measures the load and write latencies of this node's shards. The meta leader uses the load to move a database
//! away from an overloaded shard.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::admin::ShardLoad;
use meridian_rt::{clock::Instant, machine};
use meridian_storage::{Latency, Times};
use meridian_topology::ShardId;

use super::{Shards, proposer::WriteTimes};

/// The shortest interval over which load is measured.
const LOAD_WINDOW_MIN: Duration = Duration::from_millis(500);

/// Each shard's cumulative time spent applying entries, and when that was sampled.
#[derive(Debug)]
pub(crate) struct LoadSample {
    at: Instant,
    busy: BTreeMap<ShardId, Duration>,
}

/// One stage of a write: its name, its latency histogram and its total time.
pub type WriteStage = (&'static str, Latency, Duration);

impl Shards {
    /// The latencies of the stages of writes proposed on this node.
    pub(crate) fn write_parts(&self) -> Vec<WriteStage> {
        let shards = self.all();
        let sum = |name: &'static str, part: fn(&WriteTimes) -> &Times| {
            let mut all = Latency::default();
            let mut took = Duration::ZERO;
            for times in shards.iter().map(|shard| part(shard.proposer.times())) {
                all.0.iter_mut().zip(times.latency().0).for_each(|(sum, count)| *sum += count);
                took += times.sum();
            }
            (name, all, took)
        };
        vec![
            sum("queue", |times| &times.queue),
            sum("majority", |times| &times.majority),
            sum("apply", |times| &times.apply),
        ]
    }

    /// The memory available for data on this node, in bytes: `maxmemory`, or else the machine's memory.
    pub(crate) fn memory_limit(&self) -> u64 {
        let limit = self.all().iter().find_map(|shard| shard.state.memory_limit());
        limit.map_or_else(machine::memory_bytes, |limit| limit as u64)
    }

    /// Whether the policy at `maxmemory` may evict any key; `None` without a `maxmemory`.
    pub(crate) fn evicts_any_key(&self) -> Option<bool> {
        self.all().iter().find_map(|shard| shard.state.memory_limit().map(|_| shard.state.evicts_any_key()))
    }

    /// The load of the shards that this node leads since the sample `before`, which it replaces. Empty if there is no
    /// such sample, or it is too recent.
    pub(crate) fn loads(&self, before: &mut Option<LoadSample>) -> Vec<ShardLoad> {
        let now = Instant::now();
        if before.as_ref().is_some_and(|before| now < before.at + LOAD_WINDOW_MIN) {
            return Vec::new();
        }
        let shards = self.all();
        let busy = shards.iter().map(|shard| (shard.id(), shard.state.busy())).collect();
        let Some(before) = before.replace(LoadSample { at: now, busy }) else { return Vec::new() };
        let elapsed = now.saturating_duration_since(before.at);
        let led = shards.iter().filter(|shard| shard.group.can_read());
        let load = led.filter_map(|shard| {
            let busy = shard.state.busy().checked_sub(*before.busy.get(&shard.id())?)?;
            let busy_permille = (busy.as_secs_f64() * 1000.0 / elapsed.as_secs_f64()) as u32;
            Some(ShardLoad { shard: shard.id().0, busy_permille })
        });
        load.collect()
    }
}
