//! Profiles the commands of one database at a shard's leader, to forecast the effect of a split.
//!
//! A database with an automatic spread is profiled at all times, and any other for some seconds on request. All of its commands
//! are checked for [hazards](Hazard), and a bounded sample is kept with its keys. Only conclusions leave the node.

mod clients;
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
use meridian_engine::{CallTrace, Hazard, Observed, TraceLevel};
use meridian_proto::admin::{ShardProfile, SplitObjection};
use meridian_rt::{clock::Instant, random};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

pub(crate) use clients::ClientSamples;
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
    ) -> Box<dyn Observed + 'a> {
        let rank = random::next_u64().trailing_zeros();
        let sample =
            (u64::from(rank) >= self.sparsity.load(Relaxed)).then(|| SampledBatch::new(rank, is_logged));
        Box::new(ProfiledBatch { profiler: self, database, sample, hazard: None, inner })
    }

    /// Notes that a key of an index was written while a query ran, or just before.
    pub(crate) fn note_contended_query(&self, database: DatabaseId, index: &[u8]) {
        if self.watches(database) {
            let reason = "queries beside writes to their index would lock the whole database".to_owned();
            let hazard = Some(gate::objection("busy_index", reason, "FT.SEARCH", Some(index)));
            Box::new(ProfiledBatch { profiler: self, database, sample: None, hazard, inner: None }).end();
        }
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

    /// Goes on with the window `next` if the current one has lasted for `length`, or the slots have another version.
    fn rotate(&mut self, mut next: SampleWindow, length: Duration, version: u64) {
        if std::mem::replace(&mut self.report.version, version) != version {
            (self.current, self.previous) = (next, None);
            (self.report.by_work, self.report.by_memory) = (None, None);
        } else if next.begun >= self.current.begun + length {
            next.sparsity = self.current.next_sparsity();
            self.previous = Some(std::mem::replace(&mut self.current, next));
        }
    }
}

struct ProfiledBatch<'a> {
    profiler: &'a Profiler,
    database: DatabaseId,
    sample: Option<SampledBatch>,
    hazard: Option<SplitObjection>,
    inner: Option<Box<dyn Observed + 'a>>,
}

impl Observed for ProfiledBatch<'_> {
    fn executed(&mut self, call: &Record<'_>, reply: &[u8]) {
        self.inner.iter_mut().for_each(|inner| inner.executed(call, reply));
    }

    fn trace_level(&self) -> Option<TraceLevel> {
        Some(if self.sample.is_some() { TraceLevel::Keys } else { TraceLevel::Hazards })
    }

    fn traced(&mut self, call: &Record<'_>, trace: CallTrace) {
        if let Some(hazard) = trace.hazard.as_ref().filter(|_| self.hazard.is_none()) {
            let (condition, reason, key) = match hazard {
                Hazard::Scan => ("scan", "a call that scans keys would lock the whole database", None),
                Hazard::ManyCalls => ("long_script", "a script would make 1,000 calls over shards", None),
                Hazard::LargeCopy(key) => {
                    ("large_value", "a call would copy a value above 1 MB", Some(&**key))
                }
            };
            self.hazard = Some(gate::objection(condition, reason.to_owned(), &samples::name_of(call), key));
        }
        if let Some(sample) = &mut self.sample {
            sample.add(trace.work, || SampledCall::new(call, trace));
        }
    }

    fn end(self: Box<Self>) {
        let ProfiledBatch { profiler, database, sample, hazard, inner } = *self;
        inner.into_iter().for_each(Observed::end);
        if sample.is_none() && hazard.is_none() {
            return;
        }
        profiler.update(|profile| {
            let Some(profile) = profile.as_mut().filter(|one| one.report.database == database.0) else {
                return;
            };
            sample.into_iter().for_each(|sample| profile.current.add(sample));
            if hazard.is_some() {
                (profile.report.hazard, profile.hazard_at) = (hazard, Instant::now());
            }
        });
    }
}
