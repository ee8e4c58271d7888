//! Decides when the weights in the map are rewritten.
//!
//! A weight is a peak. It rises when the load exceeds it by a quarter, and falls only when the load has stayed a quarter below it
//! for days. A daily or weekly wave therefore leaves it unchanged, and so causes no decision.

use meridian_proto::meta::{self, RecordWeights, ShardWeight};
use meridian_topology::{Scaling, ShardId, ShardScaling, Weight};

use super::Situation;

/// Smaller changes are not recorded: of the time, in thousandths of a core, and of the memory.
const BUSY_CHANGE_MIN: u64 = 20;
const MEMORY_CHANGE_MIN: u64 = 1 << 20;

/// Whether `high` exceeds `low` by a quarter, and by `least`.
fn exceeds(high: u64, low: u64, least: u64) -> bool {
    high.saturating_sub(low) >= least.max(low / 4)
}

/// The weights and capacities that differ from the `recorded` ones.
pub(super) fn due(situation: &Situation<'_>, recorded: &Scaling) -> Option<RecordWeights> {
    let map = situation.view.map;
    let smallest = map.scaling.capacities.values().map(|capacity| capacity.memory_bytes).min()?;
    let weights = situation.shards().filter_map(|(shard, info)| {
        let (weight, peak_ms) = weigh(situation, shard, info.scaling, MEMORY_CHANGE_MIN.max(smallest / 1000));
        ((weight, peak_ms) != (info.scaling.weight, info.scaling.peak_ms)).then(|| ShardWeight {
            shard: shard.0,
            weight: Some(weight.into()),
            peak_ms,
            ..ShardWeight::default()
        })
    });
    let weights: Vec<ShardWeight> = weights.collect();
    let is_weighed =
        !weights.is_empty() || situation.shards().any(|(_, info)| info.scaling.weight != Weight::default());
    let changed = map
        .scaling
        .capacities
        .iter()
        .filter(|(node, now)| is_weighed && recorded.capacities.get(node) != Some(now));
    let capacities: Vec<meta::NodeCapacity> =
        changed.map(|(node, now)| meta::NodeCapacity::of(*node, *now)).collect();
    (!weights.is_empty() || !capacities.is_empty()).then_some(RecordWeights {
        capacities,
        weights,
        quotas: Vec::new(),
    })
}

/// The weight that a shard should have, and the time of its peak.
fn weigh(
    situation: &Situation<'_>,
    shard: ShardId,
    recorded: ShardScaling,
    memory_change_min: u64,
) -> (Weight, u64) {
    let Situation { history, periods, now, now_ms, .. } = *situation;
    let ShardScaling { mut weight, mut peak_ms, .. } = recorded;
    let busy = |weight: Weight| u64::from(weight.busy_permille());
    let peak = history.peak(shard, periods.peak(), now);
    if let Some(bytes) = history.memory_bytes(shard, now) {
        let peak_bytes = peak.map(|peak| peak.memory_bytes.max(bytes));
        let lower = peak_bytes.filter(|peak| exceeds(weight.memory_bytes, *peak, memory_change_min));
        let higher = exceeds(bytes, weight.memory_bytes, memory_change_min).then_some(bytes);
        let shrunk = history
            .memory_since_shrinking(shard, now)
            .filter(|peak| peak.saturating_add(memory_change_min) <= weight.memory_bytes);
        weight.memory_bytes = higher.or(shrunk).or(lower).unwrap_or(weight.memory_bytes);
    }
    let Some(load) = history.sustained(shard, now) else { return (weight, peak_ms) };
    let with_times = |times: Weight| (Weight { memory_bytes: weight.memory_bytes, ..times }, now_ms);
    if exceeds(busy(load), busy(weight), BUSY_CHANGE_MIN) {
        return with_times(load);
    }
    if !exceeds(busy(weight), busy(load), BUSY_CHANGE_MIN) {
        // The time lets a later meta leader, which has not seen this peak, keep the weight.
        if busy(weight) >= BUSY_CHANGE_MIN && !situation.is_within(peak_ms, periods.hours(24)) {
            peak_ms = now_ms;
        }
        return (weight, peak_ms);
    }
    let lower = peak.filter(|peak| exceeds(busy(weight), busy(*peak), BUSY_CHANGE_MIN));
    if !situation.is_within(peak_ms, periods.peak()) {
        lower.map_or((weight, peak_ms), with_times)
    } else {
        (weight, peak_ms)
    }
}
