//! How much the shards have to do that this node leads, for the leader of the meta group: one that is overloaded gives a database
//! away.

use std::{collections::BTreeMap, time::Duration};

use meridian_proto::admin::ShardLoad;
use meridian_rt::{clock::Instant, machine};
use meridian_storage::{Latency, Times};
use meridian_topology::ShardId;

use super::{Shards, proposer::WriteTimes};

/// Over a shorter time nothing can be said.
const LOAD_WINDOW_MIN: Duration = Duration::from_millis(500);

/// For how long each shard had applied entries, and when that was read.
#[derive(Debug)]
pub(crate) struct LoadSample {
    at: Instant,
    busy: BTreeMap<ShardId, Duration>,
}

/// A part of a write's way, how often it took how long, and all of that together.
pub type WritePart = (&'static str, Latency, Duration);

impl Shards {
    /// How long the parts of writes have taken that were proposed on this node.
    pub(crate) fn write_parts(&self) -> Vec<WritePart> {
        let shards = self.all();
        let sum = |name: &'static str, part: fn(&WriteTimes) -> &Times| {
            let (mut all, mut took) = (Latency::default(), Duration::ZERO);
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

    /// What data may take on this node, in bytes: `maxmemory`, or the memory of the machine.
    pub(crate) fn memory_limit(&self) -> u64 {
        let limit = self.all().iter().find_map(|shard| shard.state.memory_limit());
        limit.map_or_else(machine::memory_bytes, |limit| limit as u64)
    }

    /// How busy the shards were that this node leads, since the last time that something was said of it. Nothing if that was
    /// just now.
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
