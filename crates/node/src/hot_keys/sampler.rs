//! Estimates the most called keys at all times, from a few hundred sampled commands per second.
//!
//! One batch in `weight` is sampled, and its commands count `weight` times. The weight adapts to the load.

use std::{
    collections::{BTreeMap, HashMap},
    sync::atomic::{AtomicI64, AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use meridian_command::wire::Record;
use meridian_engine::Observed;
use meridian_proto::activity::HotKey;
use meridian_rt::{clock::Instant, random};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

use super::call::{self, CommandUsage};

const SAMPLES_PER_SECOND: u64 = 200;
const WEIGHT_MIN: u64 = 8;
/// Estimates cover one to two windows.
const WINDOW: Duration = Duration::from_secs(15);
/// Further keys of a window, and longer keys, count only towards the total of their database.
const KEYS_MAX: usize = 16 << 10;
const KEY_BYTES_MAX: usize = 1 << 10;
/// A key that was in fewer sampled batches is noise.
const SAMPLES_MIN: u64 = 5;
const LISTED_PER_DATABASE: usize = 10;

/// The sampled calls of this node.
#[derive(Debug, Default)]
pub(crate) struct KeySampler {
    /// The number of batches until the next sample.
    countdown: AtomicI64,
    weight: AtomicU64,
    /// The commands sampled since the weight was last adapted.
    sampled: AtomicU64,
    /// The current window and the one before it.
    windows: Mutex<[SampledWindow; 2]>,
}

#[derive(Debug, Default)]
struct SampledWindow {
    begun: Option<Instant>,
    /// The estimated calls and the number of samples.
    keys: HashMap<(DatabaseId, Bytes), (u64, u64)>,
    totals: BTreeMap<DatabaseId, u64>,
}

impl KeySampler {
    /// Whether the next batch is to be sampled. Called for every batch.
    pub(super) fn is_due(&self) -> bool {
        if self.countdown.fetch_sub(1, Ordering::Relaxed) > 1 {
            return false;
        }
        // A fixed distance could fall in step with a client that repeats a cycle of commands.
        let distance = 1 + random::next_u64() % (2 * self.weight() - 1);
        self.countdown.store(distance as i64, Ordering::Relaxed);
        true
    }

    fn weight(&self) -> u64 {
        self.weight.load(Ordering::Relaxed).max(WEIGHT_MIN)
    }

    pub(super) fn begin(&self, database: DatabaseId) -> SampledBatch<'_> {
        SampledBatch { sampler: self, database, used: Vec::new() }
    }

    /// Adapts the weight and rotates the windows. Called once a second.
    pub(crate) fn adapt(&self) {
        let weight = self.weight();
        let wanted = weight * self.sampled.swap(0, Ordering::Relaxed) / SAMPLES_PER_SECOND;
        self.weight.store(wanted.max(weight / 2), Ordering::Relaxed);
        self.countdown.fetch_min(2 * self.weight() as i64, Ordering::Relaxed);
        let mut windows = self.windows.lock();
        if windows[0].begun.get_or_insert_with(Instant::now).elapsed() >= WINDOW {
            let next = SampledWindow { begun: Some(Instant::now()), ..SampledWindow::default() };
            windows[1] = std::mem::replace(&mut windows[0], next);
        }
    }

    /// The most called keys of the wanted databases, and for each database the calls of all its keys.
    pub(crate) fn hottest(&self, is_wanted: impl Fn(u32) -> bool) -> (Vec<HotKey>, Vec<HotKey>) {
        let windows = self.windows.lock();
        let seconds =
            windows[1].begun.or(windows[0].begun).map_or(0.0, |begun| begun.elapsed().as_secs_f64());
        let estimate = |database: DatabaseId, key: Bytes, calls: u64| HotKey {
            database: database.0,
            key,
            calls_per_second: calls as f64 / seconds.max(1.0),
        };
        let mut keys: BTreeMap<DatabaseId, BTreeMap<&Bytes, (u64, u64)>> = BTreeMap::new();
        for ((database, key), (calls, samples)) in windows.iter().flat_map(|window| &window.keys) {
            let sum = keys.entry(*database).or_default().entry(key).or_default();
            *sum = (sum.0 + calls, sum.1 + samples);
        }
        let mut hot = Vec::new();
        let mut all = Vec::new();
        for (database, keys) in keys.into_iter().filter(|(database, _)| is_wanted(database.0)) {
            let mut keys: Vec<_> =
                keys.into_iter().filter(|(_, (_, samples))| *samples >= SAMPLES_MIN).collect();
            keys.sort_by_key(|(_, (calls, _))| std::cmp::Reverse(*calls));
            let listed = keys.into_iter().take(LISTED_PER_DATABASE);
            hot.extend(listed.map(|(key, (calls, _))| estimate(database, key.clone(), calls)));
            let total = windows.iter().filter_map(|window| window.totals.get(&database)).sum();
            all.push(estimate(database, Bytes::new(), total));
        }
        (hot, all)
    }
}

/// A batch that was chosen as a sample.
pub(super) struct SampledBatch<'a> {
    sampler: &'a KeySampler,
    database: DatabaseId,
    used: Vec<CommandUsage>,
}

impl Observed for SampledBatch<'_> {
    fn executed(&mut self, call: &Record<'_>, _: &[u8]) {
        call::used(call, 0, 0, &mut self.used);
    }

    fn end(self: Box<Self>) {
        let SampledBatch { sampler, database, used } = *self;
        let weight = sampler.weight();
        let count = used.len() as u64;
        // A sudden load must not be sampled densely for a whole second.
        if sampler.sampled.fetch_add(count, Ordering::Relaxed) + count > 4 * SAMPLES_PER_SECOND {
            sampler.sampled.store(2 * SAMPLES_PER_SECOND, Ordering::Relaxed);
            sampler.weight.store(2 * weight, Ordering::Relaxed);
        }
        let mut calls: BTreeMap<Bytes, u64> = BTreeMap::new();
        for key in used.into_iter().flat_map(|command| command.keys).filter(|key| key.len() <= KEY_BYTES_MAX)
        {
            *calls.entry(key).or_default() += weight;
        }
        let window = &mut sampler.windows.lock()[0];
        *window.totals.entry(database).or_default() += weight * count;
        for (key, calls) in calls {
            let key = (database, key);
            if window.keys.len() < KEYS_MAX || window.keys.contains_key(&key) {
                let counted = window.keys.entry(key).or_default();
                *counted = (counted.0 + calls, counted.1 + 1);
            }
        }
    }
}
