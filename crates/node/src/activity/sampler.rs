//! Samples the node's own counters once a second.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use meridian_proto::activity::{NodeSample, Sample, Source, Timing};
use meridian_rt::{blocking, clock::Instant, random};
use meridian_topology::{DatabaseId, ShardId};

use crate::{Member, Shard, shard::figures::Figures};

/// A sample is taken after this many ticks.
const TICKS_PER_SAMPLE: u32 = 10;
const TICK: Duration = Duration::from_millis(100);
/// A tick that is this late shows a pause of the process, which also delays its messages.
const PAUSE: Duration = Duration::from_millis(60);

/// The cumulative counters at the time of the last sample.
#[derive(Default)]
struct NodeSampler {
    figures: BTreeMap<ShardId, Arc<Figures>>,
    stages: BTreeMap<&'static str, Timing>,
    sizes: super::sizes::SizeSampler,
    /// The late ticks since the last sample.
    pauses: u64,
}

/// Samples for as long as the member runs.
pub(crate) async fn run(member: Arc<Member>) {
    let region = member.current_map.map().nodes.get(&member.id).map(|node| node.region.to_string());
    let name = format!("node {}", member.id);
    let source =
        Source { id: random::next_u64(), node: member.id.0, region: region.unwrap_or_default(), name };
    let mut sampler = NodeSampler::default();
    let mut last = Instant::now();
    let shards = &member.shards;
    let activity = member.shards.activity();
    for sequence in 1..=u64::MAX {
        for tick in 1..=TICKS_PER_SAMPLE {
            tokio::time::sleep_until(last + TICK * tick).await;
            sampler.pauses += u64::from(last.elapsed() > TICK * tick + PAUSE);
        }
        let span = std::mem::replace(&mut last, Instant::now()).elapsed();
        let led = shards.led();
        let mut take = || sampler.sample(&member, &led, span);
        let sample =
            if member.current_map.map().databases.is_large() { blocking::in_place(take) } else { take() };
        let now_ms = shards.clock().now_ms();
        shards.collect_own_activity();
        {
            let mut history = activity.history.lock();
            history.add(&source, sequence, now_ms, &sample);
            history.expire(now_ms);
        }
        let map = member.current_map.map();
        activity.executions.lock().add(&source, now_ms, shards.hot_keys().take_executions());
        for log in [&activity.slow_log, &activity.executions] {
            log.lock().retain(|id| map.databases.get(&DatabaseId(id)).is_some_and(|one| !one.dropped));
        }
        shards.hot_keys().sampler.adapt();
        let mut big_keys = activity.big_keys.lock().clone();
        big_keys.advance(&led).await;
        *activity.big_keys.lock() = big_keys;
    }
}

impl NodeSampler {
    fn sample(&mut self, member: &Member, led: &[Arc<Shard>], span: Duration) -> Sample {
        let span_ms = span.as_millis() as u64;
        let mut sample = Sample { span_ms, node: Some(self.of_node(member, span_ms)), ..Sample::default() };
        sample.add_failed_logins(member.logins.take_recent());
        let map = member.current_map.map();
        self.sizes.sample(&map, member.shards.held(&map), &mut sample);
        let before = std::mem::take(&mut self.figures);
        for shard in member.shards.all() {
            // Followers apply the same writes, so only the leader counts them.
            let leads = led.iter().any(|led| led.id() == shard.id());
            for (database, timing) in shard.take_long_commands(leads) {
                Timing::add_to(&mut sample.database(database.0).long_commands, Some(timing));
            }
            // Followers are measured too, so that a new leader need not visit every database.
            let Some(now) = shard.figures() else { continue };
            if !leads {
                continue;
            }
            if let Some(before) = before.get(&shard.id()) {
                self.add_lookups(before, &now, &mut sample);
            }
            self.figures.insert(shard.id(), now);
        }
        sample
    }

    fn add_lookups(&mut self, before: &Figures, now: &Figures, sample: &mut Sample) {
        for id in now.databases.changed_since(&before.databases) {
            let [before, now] = [before, now].map(|figures| {
                let stats = figures.databases.get(&id).map(|own| &own.stats);
                stats.map_or([0; 5], |stats| {
                    [
                        stats.hits,
                        stats.misses,
                        stats.evicted_keys,
                        stats.quota_refusals,
                        stats.maxmemory_refusals,
                    ]
                })
            });
            let increases = std::array::from_fn(|at| now[at].saturating_sub(before[at]));
            if increases != [0; 5] {
                let [hits, misses, evictions, quota_refusals, maxmemory_refusals] = increases;
                self.sizes.note_use(id);
                let database = sample.database(id.0);
                database.hits += hits;
                database.misses += misses;
                database.evictions += evictions;
                database.quota_refusals += quota_refusals;
                database.maxmemory_refusals += maxmemory_refusals;
            }
        }
    }

    fn of_node(&mut self, member: &Member, span_ms: u64) -> NodeSample {
        let stages = member.write_parts().into_iter();
        let stages =
            stages.map(|(name, times)| (name, Timing { count: times.calls(), micros: times.sum_micros() }));
        let before = std::mem::replace(&mut self.stages, stages.collect());
        let stage = |name| {
            let timing = self.stages.get(name)?.since(before.get(name).copied().unwrap_or_default());
            (timing.count > 0).then_some(timing)
        };
        let write_micros = stage("log").map_or(0, |log| log.micros);
        NodeSample {
            queue: stage("queue"),
            quorum: stage("majority"),
            apply: stage("apply"),
            sync: stage("sync").map(|sync| Timing { micros: sync.micros + write_micros, ..sync }),
            links: member.raft.take_link_trouble(),
            pauses: std::mem::take(&mut self.pauses),
            database_ms: member.current_map.map().databases.count_existing() as u64 * span_ms,
        }
    }
}
