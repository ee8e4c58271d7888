//! Prices sampled calls as they would run after a split, and objects if the database would gain nothing or get slower. Pure.
//!
//! Slots are hashes, so no boundary keeps related keys together. It only balances the work or the memory.

use std::{collections::BTreeMap, sync::Arc};

use meridian_proto::{
    activity::BigKey,
    admin::{SplitForecast, SplitObjection},
};
use meridian_topology::{SIZED_SLOTS, SLOT_COUNT, Slot, slot_of};

use super::samples::{CallPath, SampledBatch, SampledCall, shown};

/// The largest part may keep this share of the work or the memory.
const LARGEST_SHARE_MAX: f64 = 0.75;
/// The work of a transaction over shards, as a multiple of that on one shard.
const CROSSING_FACTOR: f64 = 3.0;
/// Calls that would cross shards rule out a split by load from this share of all calls, and this many a second.
const CROSSING_SHARE_MIN: f64 = 0.001;
const CROSSING_RATE_MIN: f64 = 1.0;
/// A kind of call with this share of all calls must not get slower.
const KIND_SHARE_MIN: f64 = 0.01;
/// The share of the time for which a key may be locked.
const LOCKED_SHARE_MAX: f64 = 0.1;
/// Fewer sampled batches say nothing about the distribution of the work, and fewer calls nothing about one key.
const BATCHES_MIN: usize = 20;
const KEY_SAMPLES_MIN: u32 = 5;
/// A pipeline with this many runs of commands for one shard becomes a transaction.
const PIPELINE_RUNS_MIN: usize = 3;
/// In units of a write's time: a read, and the wait for the slowest of several shards.
const READ: f64 = 0.5;
const SLOWEST: f64 = 0.25;

/// The commands and the data of a database on one shard.
#[derive(Debug)]
pub(super) struct Workload {
    /// Each with the number of calls that one of its own stands for.
    pub(super) batches: Vec<(Arc<SampledBatch>, f64)>,
    /// The time that they cover.
    pub(super) span_ms: f64,
    /// The mean time until a quorum has an entry.
    pub(super) write_ms: f64,
    /// The mean time that a command waits for others, which shrinks with the work.
    pub(super) waiting_ms: f64,
    /// The shard's slots in their order; at least one.
    pub(super) slots: Vec<Slot>,
    /// The memory in each aligned run of [`SIZED_SLOTS`].
    pub(super) sizes: Vec<u64>,
    /// The largest keys.
    pub(super) big_keys: Vec<BigKey>,
    /// The database has several shards, so its scripts run as trials already.
    pub(super) is_spread: bool,
    /// Its pipelines take effect in order.
    pub(super) is_ordered: bool,
}

/// The first slots of all parts but the first, in their order.
struct Boundaries(Vec<Slot>);

impl Boundaries {
    fn part(&self, slot: Slot) -> usize {
        self.0.partition_point(|first| *first <= slot)
    }

    fn separate(&self, call: &SampledCall) -> bool {
        let mut neighbours = call.keys.windows(2);
        call.path != CallPath::Internal
            && (call.is_about_all
                || neighbours.any(|pair| self.part(pair[0].slot) != self.part(pair[1].slot)))
    }
}

/// A sampled call after the split.
struct PricedCall<'w> {
    call: &'w SampledCall,
    /// The number of calls that it stands for.
    count: f64,
    /// In units of work.
    work: f64,
    /// The latency that it gains, and the time for which it locks the keys that it writes, in units of a write's time.
    delay: f64,
    locks: f64,
    /// It needs several shards, alone or with its pipeline.
    crosses: bool,
}

impl Workload {
    /// Objects if more than next to no call could cross a new boundary, wherever that lies.
    pub(super) fn crossing(&self) -> Option<SplitObjection> {
        let everywhere = Boundaries(self.slots.clone());
        let calls = self.price_all(&everywhere);
        let crossing = || calls.iter().filter(|one| one.crosses);
        let count: f64 = crossing().map(|one| one.count).sum();
        let share = count / calls.iter().map(|one| one.count).sum::<f64>();
        let (name, _) = heaviest(crossing().map(|one| (&one.call.name, one.count)))?;
        let reason = format!("{:.1} % of its calls would have crossed shards", share * 100.0);
        (share >= CROSSING_SHARE_MIN && count * 1e3 >= CROSSING_RATE_MIN * self.span_ms)
            .then(|| objection("crossing", reason, name, None))
    }

    /// The split in two that balances the work; `None` for too few samples.
    pub(super) fn halve_work(&self) -> Option<SplitForecast> {
        let boundaries = &self.middle(&self.work_by_slot(), 1);
        (self.batches.len() >= BATCHES_MIN)
            .then(|| self.forecast(boundaries, |calls, busiest| no_gain(boundaries, calls, busiest)))
    }

    /// The split into `parts` with equally many slots, at least two, with all advice against it; `None` for too few samples.
    pub(super) fn divide_evenly(&self, parts: usize) -> Option<SplitForecast> {
        let parts = parts.max(2).min(self.slots.len());
        let boundaries =
            &Boundaries((1..parts).map(|part| self.slots[part * self.slots.len() / parts]).collect());
        let advise = |calls: &[PricedCall<'_>], busiest| {
            self.locked_key(calls)
                .or_else(|| no_gain(boundaries, calls, busiest))
                .or_else(|| self.slower_kind(calls, busiest))
        };
        (self.batches.len() >= BATCHES_MIN).then(|| self.forecast(boundaries, advise))
    }

    /// The split in two that balances the memory.
    pub(super) fn halve_memory(&self) -> SplitForecast {
        let boundaries = self.middle(&self.bytes_by_slot(), SIZED_SLOTS);
        self.forecast(&boundaries, |_, _| {
            let largest = highest(&self.memory_shares(&boundaries));
            let reason =
                format!("a large key or hash tag would leave {} of the memory in one half", percent(largest));
            (largest > LARGEST_SHARE_MAX).then(|| objection("big_key", reason, "", self.key_of_fullest_run()))
        })
    }

    /// Its largest key, or else one that a sampled call has used.
    fn key_of_fullest_run(&self) -> Option<&[u8]> {
        let (fullest, _) = self.sizes.iter().enumerate().max_by_key(|(_, bytes)| **bytes)?;
        let big = self
            .big_keys
            .iter()
            .filter(|big| run_of(slot_of(&big.key)) == fullest)
            .max_by_key(|big| big.bytes);
        let mut used = self.batches.iter().flat_map(|(batch, _)| &batch.calls).flat_map(|call| &call.keys);
        big.map(|big| &*big.key).or_else(|| Some(&*used.find(|key| run_of(key.slot) == fullest)?.name))
    }

    /// The memory, indexed by slot. The shard's first slot in a run stands for all.
    fn bytes_by_slot(&self) -> Vec<f64> {
        let mut bytes = vec![0.0; SLOT_COUNT.into()];
        for run in self.slots.chunk_by(|one, next| run_of(*one) == run_of(*next)) {
            bytes[run[0].index()] = self.sizes.get(run_of(run[0])).map_or(0.0, |bytes| *bytes as f64);
        }
        bytes
    }

    fn price_all(&self, boundaries: &Boundaries) -> Vec<PricedCall<'_>> {
        self.batches.iter().flat_map(|(batch, count)| self.price(boundaries, batch, *count)).collect()
    }

    /// `object` gets the calls, and the busiest part's share of the present work.
    fn forecast(
        &self,
        boundaries: &Boundaries,
        object: impl FnOnce(&[PricedCall<'_>], f64) -> Option<SplitObjection>,
    ) -> SplitForecast {
        let calls = self.price_all(boundaries);
        let work = work_shares(boundaries, &calls, |one| one.work);
        let busiest = highest(&work);
        let permille = |share: f64| (share * 1e3).round() as u32;
        let last = boundaries.0.len();
        SplitForecast {
            first_slot: boundaries.0.last().map_or(0, |slot| slot.number().into()),
            moved_work_permille: permille(work[last]),
            moved_memory_permille: permille(self.memory_shares(boundaries)[last]),
            busiest_permille: permille(busiest),
            objection: object(&calls, busiest),
        }
    }

    fn work_by_slot(&self) -> Vec<f64> {
        let mut work = vec![0.0; SLOT_COUNT.into()];
        for (batch, count) in &self.batches {
            for call in &batch.calls {
                call.keys.iter().for_each(|key| {
                    work[key.slot.index()] += count * call.work as f64 / call.keys.len() as f64
                });
            }
        }
        work
    }

    /// The multiple of `step` that halves `amounts` to within a fiftieth, and otherwise the slots. None if the shard has none.
    fn middle(&self, amounts: &[f64], step: u16) -> Boundaries {
        let total: f64 = self.slots.iter().map(|slot| amounts[slot.index()]).sum();
        let mut below = 0.0;
        let choices = self.slots.windows(2).enumerate().map(|(at, pair)| {
            below += amounts[pair[0].index()];
            (
                ((below / total.max(1.0) - 0.5).abs() * 50.0) as u32,
                (at + 1).abs_diff(self.slots.len() / 2),
                pair[1],
            )
        });
        let choices = choices.filter(|(.., first)| first.number().is_multiple_of(step));
        Boundaries(choices.min().map(|(.., first)| first).into_iter().collect())
    }

    fn memory_shares(&self, boundaries: &Boundaries) -> Vec<f64> {
        let mut parts = vec![0.0; boundaries.0.len() + 1];
        let bytes = self.bytes_by_slot();
        self.slots.iter().for_each(|slot| parts[boundaries.part(*slot)] += bytes[slot.index()]);
        let total = parts.iter().sum::<f64>().max(1.0);
        parts.into_iter().map(|bytes| bytes / total).collect()
    }

    fn price<'w>(
        &self,
        boundaries: &Boundaries,
        batch: &'w SampledBatch,
        count: f64,
    ) -> impl Iterator<Item = PricedCall<'w>> {
        let ordered = batch
            .calls
            .iter()
            .filter(|call| call.path != CallPath::Internal && (self.is_ordered || call.has_script));
        let mut runs: Vec<usize> =
            ordered.filter_map(|call| Some(boundaries.part(call.keys.first()?.slot))).collect();
        runs.dedup();
        let is_one_transaction = runs.len() >= PIPELINE_RUNS_MIN
            && batch.calls.iter().all(|call| call.is_plain && !boundaries.separate(call));
        let (round, path) = if batch.is_logged { (1.0, CallPath::Prepare) } else { (READ, CallPath::Cut) };
        let queueing = if is_one_transaction { 0.0 } else { runs.len().saturating_sub(1) as f64 * round };
        batch.calls.iter().map(move |call| {
            let path =
                if is_one_transaction { Some(path) } else { boundaries.separate(call).then_some(call.path) };
            let work = call.work as f64;
            let (work, delay, locks) = match path {
                Some(CallPath::Cut) => (work * CROSSING_FACTOR, READ, 0.0),
                Some(CallPath::Prepare) => (work * CROSSING_FACTOR, SLOWEST, 1.0),
                Some(CallPath::Program) => (work * CROSSING_FACTOR, 1.0 + READ, 2.0 + READ),
                // A trial repeats the writes, and runs in the log even if it has none.
                _ if call.has_script && !self.is_spread => {
                    (work + call.script_write_work as f64, 1.0 - round, 0.0)
                }
                _ => (work, 0.0, 0.0),
            };
            PricedCall { call, count, work, delay: delay + queueing, locks, crosses: path.is_some() }
        })
    }

    fn locked_key(&self, calls: &[PricedCall<'_>]) -> Option<SplitObjection> {
        let locking = || {
            let calls = calls.iter().filter(|one| one.locks > 0.0);
            calls.flat_map(|one| {
                one.call
                    .keys
                    .iter()
                    .filter(|key| key.is_written)
                    .map(move |key| ((key.slot, &*key.name), one))
            })
        };
        let samples = sums(locking().map(|(key, _)| (key, 1.0)));
        let known = locking().filter(|(key, _)| samples[key] >= KEY_SAMPLES_MIN.into());
        let (key, locks) = heaviest(known.map(|(key, one)| (key, one.count * one.locks)))?;
        let share = Some(locks * self.write_ms / self.span_ms).filter(|share| *share > LOCKED_SHARE_MAX)?;
        let (name, _) = heaviest(
            locking().filter(|(other, _)| *other == key).map(|(_, one)| (&one.call.name, one.count)),
        )?;
        let reason =
            format!("calls over shards would keep a key locked for {} of the time", percent(share.min(1.0)));
        Some(objection("locked_key", reason, name, Some(key.1)))
    }

    fn slower_kind(&self, calls: &[PricedCall<'_>], busiest: f64) -> Option<SplitObjection> {
        let counts = sums(calls.iter().map(|one| (&one.call.name, one.count)));
        let total: f64 = counts.values().sum();
        let frequent = calls.iter().filter(|one| counts[&one.call.name] >= KIND_SHARE_MIN * total);
        let (name, delay) =
            heaviest(frequent.map(|one| (&one.call.name, one.delay * one.count / counts[&one.call.name])))?;
        let loss_ms = delay * self.write_ms - self.waiting_ms * (1.0 - busiest).max(0.0);
        let reason =
            format!("{} of the calls would take {loss_ms:.2} ms longer", percent(counts[name] / total));
        (loss_ms > 0.0).then(|| objection("slower_call", reason, name, None))
    }
}

/// The `work` of each part, as a share of the shard's present work. A call without keys may run on any part, and counts for each.
fn work_shares(
    boundaries: &Boundaries,
    calls: &[PricedCall<'_>],
    work: fn(&PricedCall<'_>) -> f64,
) -> Vec<f64> {
    let total: f64 = calls.iter().map(|one| one.count * one.call.work as f64).sum();
    let share = |one: &PricedCall<'_>| one.count * work(one) / total;
    let keyless: f64 = calls.iter().filter(|one| one.call.keys.is_empty()).map(share).sum();
    let mut parts = vec![keyless; boundaries.0.len() + 1];
    for one in calls {
        let keys = &one.call.keys;
        for key in keys.iter() {
            parts[boundaries.part(key.slot)] += share(one) / keys.len() as f64;
        }
    }
    parts
}

fn run_of(slot: Slot) -> usize {
    usize::from(slot.number() / SIZED_SLOTS)
}

fn no_gain(boundaries: &Boundaries, calls: &[PricedCall<'_>], busiest: f64) -> Option<SplitObjection> {
    (busiest > LARGEST_SHARE_MAX).then(|| blame(boundaries, calls, busiest))
}

/// Names the cause of a part that keeps too much work: the calls that get most expensive, or else the busiest slot's busiest key.
fn blame(boundaries: &Boundaries, calls: &[PricedCall<'_>], busiest: f64) -> SplitObjection {
    let left = format!("would leave one shard with {} of the present work", percent(busiest));
    if highest(&work_shares(boundaries, calls, |one| one.call.work as f64)) <= LARGEST_SHARE_MAX {
        let growth = calls.iter().map(|one| (&*one.call.name, one.count * (one.work - one.call.work as f64)));
        let (name, _) = heaviest(growth).unwrap_or_default();
        return objection("crossing_work", format!("calls or pipelines over shards {left}"), name, None);
    }
    let uses = || {
        calls.iter().flat_map(|one| {
            let keys = &one.call.keys;
            let each = one.count * one.work / keys.len().max(1) as f64;
            let keys = keys.iter().map(Some).chain(keys.is_empty().then_some(None));
            keys.map(move |key| (key.map(|key| key.slot), (&*one.call.name, key.map(|key| &*key.name)), each))
        })
    };
    let (hot, _) = heaviest(uses().map(|(slot, _, work)| (slot, work))).unwrap_or_default();
    let there = uses().filter(|(slot, ..)| *slot == hot).map(|(_, call, work)| (call, work));
    let ((name, key), _) = heaviest(there).unwrap_or_default();
    let cause = if key.is_some() { "a hot key or hash tag" } else { "a call without keys" };
    objection("hot_key", format!("{cause} {left}"), name, key)
}

/// An objection that names a call, and its key.
pub(super) fn objection(condition: &str, reason: String, call: &str, key: Option<&[u8]>) -> SplitObjection {
    let call =
        key.map_or_else(|| call.to_owned(), |key| format!("{call} {}", shown(key)).trim_start().to_owned());
    SplitObjection { condition: condition.to_owned(), reason, call }
}

fn sums<K: Ord>(amounts: impl Iterator<Item = (K, f64)>) -> BTreeMap<K, f64> {
    let mut sums = BTreeMap::new();
    amounts.for_each(|(key, amount)| *sums.entry(key).or_default() += amount);
    sums
}

fn heaviest<K: Ord>(amounts: impl Iterator<Item = (K, f64)>) -> Option<(K, f64)> {
    sums(amounts).into_iter().max_by(|(_, one), (_, other)| one.total_cmp(other))
}

fn highest(shares: &[f64]) -> f64 {
    shares.iter().copied().fold(0.0, f64::max)
}

fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}
