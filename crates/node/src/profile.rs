//! Profiles the commands of one database at a shard's leader, to forecast the effect of a split.
//!
//! A database with an automatic spread is profiled at all times, and any other for some seconds on request. A bounded sample
//! of its commands is kept with their keys. Only conclusions leave the node.

mod forecast;
mod gate;
mod samples;
#[cfg(test)]
mod tests;

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use meridian_command::wire::Record;
use meridian_engine::{CallTrace, Observed};
use meridian_proto::admin::ShardProfile;
use meridian_rt::{clock::Instant, random};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

pub(crate) use forecast::{on_request, run};
use samples::{SampleWindow, SampledBatch, SampledCall};

/// The profile of one replica.
#[derive(Debug, Default)]
pub(crate) struct Profiler {
    /// The id of the profiled database plus one, or 0. It is read for every batch of every database.
    watched: AtomicU64,
    /// One batch in `2^sparsity` is sampled.
    sparsity: AtomicU64,
    profile: Mutex<Option<Profile>>,
}

#[derive(Debug)]
struct Profile {
    /// Without its ages.
    report: ShardProfile,
    begun: Instant,
    /// Until when a request needs it.
    requested_until: Instant,
    is_automatic: bool,
    hazard_at: Instant,
    /// The shard's load in its last report, in thousandths of a core, and its memory.
    busy_permille: u32,
    memory_bytes: u64,
    forecast_at: Instant,
    current: SampleWindow,
    previous: Option<SampleWindow>,
}

impl Profiler {
    #[inline]
    pub(crate) fn watches(&self, database: DatabaseId) -> bool {
        self.watched.load(Relaxed) == u64::from(database.0) + 1
    }

    /// Begins a batch of the profiled database. `inner` is the observer that the batch has anyway.
    #[cold]
    pub(crate) fn begin<'a>(
        &'a self,
        database: DatabaseId,
        is_logged: bool,
        inner: Option<Box<dyn Observed + 'a>>,
    ) -> Option<Box<dyn Observed + 'a>> {
        let rank = random::next_u64().trailing_zeros();
        if u64::from(rank) < self.sparsity.load(Relaxed) {
            return inner;
        }
        Some(Box::new(ProfiledBatch {
            profiler: self,
            database,
            sample: SampledBatch::new(rank, is_logged),
            inner,
        }))
    }

    /// The conclusions for a heartbeat, if the database has an automatic spread. Notes the load of that heartbeat.
    pub(crate) fn report(&self, busy_permille: u32, memory_bytes: u64) -> Option<ShardProfile> {
        let mut profile = self.profile.lock();
        let profile = profile.as_mut().filter(|profile| profile.is_automatic)?;
        (profile.busy_permille, profile.memory_bytes) = (busy_permille, memory_bytes);
        let age_ms = |since: Instant| since.elapsed().as_millis() as u64;
        Some(ShardProfile {
            watched_ms: age_ms(profile.begun),
            hazard_age_ms: age_ms(profile.hazard_at),
            ..profile.report.clone()
        })
    }

    /// Changes the profile, and lets the path of commands follow.
    fn update<R>(&self, change: impl FnOnce(&mut Option<Profile>) -> R) -> R {
        let mut profile = self.profile.lock();
        let result = change(&mut profile);
        self.watched.store(profile.as_ref().map_or(0, |one| u64::from(one.report.database) + 1), Relaxed);
        self.sparsity.store(profile.as_ref().map_or(0, |one| one.current.sparsity.into()), Relaxed);
        result
    }
}

impl Profile {
    fn new(database: DatabaseId, current: SampleWindow) -> Profile {
        let now = current.begun;
        Profile {
            report: ShardProfile { database: database.0, ..ShardProfile::default() },
            begun: now,
            requested_until: now,
            is_automatic: false,
            hazard_at: now,
            busy_permille: 0,
            memory_bytes: 0,
            forecast_at: now,
            current,
            previous: None,
        }
    }

    /// Goes on with the window `next` if the current one has lasted for `length`, or the slots have another version. Returns
    /// whether a window is complete.
    fn rotate(&mut self, mut next: SampleWindow, length: Duration, version: u64) -> bool {
        if std::mem::replace(&mut self.report.version, version) != version {
            (self.current, self.previous) = (next, None);
            (self.report.by_work, self.report.by_memory) = (None, None);
        } else if next.begun >= self.current.begun + length {
            next.sparsity = self.current.next_sparsity();
            self.previous = Some(std::mem::replace(&mut self.current, next));
            return true;
        }
        false
    }
}

struct ProfiledBatch<'a> {
    profiler: &'a Profiler,
    database: DatabaseId,
    sample: SampledBatch,
    inner: Option<Box<dyn Observed + 'a>>,
}

impl Observed for ProfiledBatch<'_> {
    fn executed(&mut self, call: &Record<'_>, reply: &[u8]) {
        self.inner.iter_mut().for_each(|inner| inner.executed(call, reply));
    }

    fn wants_traces(&self) -> bool {
        true
    }

    fn traced(&mut self, call: &Record<'_>, trace: CallTrace) {
        self.sample.add(trace.work, || SampledCall::new(call, trace));
    }

    fn end(self: Box<Self>) {
        let ProfiledBatch { profiler, database, sample, inner } = *self;
        inner.into_iter().for_each(Observed::end);
        profiler.update(|profile| {
            if let Some(profile) = profile.as_mut().filter(|one| one.report.database == database.0) {
                profile.current.add(sample);
            }
        });
    }
}
