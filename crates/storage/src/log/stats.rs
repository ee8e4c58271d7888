//! Collects a log's statistics, which the writer updates and any thread can read.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// A log's statistics. Cumulative values count from when it was opened.
#[derive(Clone, Debug, Default)]
pub struct LogStats {
    /// The bytes of unpurged entries, by group id.
    pub groups: Vec<(u32, u64)>,
    /// The number of segments, including the active one.
    pub segments: u64,
    /// Bytes written to these segments.
    pub used_bytes: u64,
    /// The part of the used bytes that holds unpurged entries.
    pub live_bytes: u64,
    /// The number of syncs, one per batch.
    pub syncs: u64,
    /// Entries appended.
    pub entries: u64,
    /// Bytes written, including headers and rewritten records.
    pub written_bytes: u64,
    /// Bytes of records that were rewritten to free old segments.
    pub moved_bytes: u64,
    /// The histogram of sync latencies.
    pub sync_latency: Latency,
}

/// A latency histogram. Bucket `n` counts durations of at least 2^(n-1) and less than 2^n microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency(pub [u64; Latency::BUCKETS]);

impl Latency {
    /// The last bucket begins at 8 seconds.
    pub const BUCKETS: usize = 25;

    /// An upper bound on the quantile `share` (0 to 1), or `None` if the histogram is empty.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let all: u64 = self.0.iter().sum();
        let wanted = (all as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        let bucket = self.0.iter().position(|count| {
            seen += count;
            seen >= wanted
        })?;
        Some(Duration::from_micros(1 << bucket))
    }

    /// The histogram of the samples recorded since the copy `earlier` was taken.
    #[must_use]
    pub fn since(&self, earlier: &Latency) -> Latency {
        Latency(std::array::from_fn(|bucket| self.0[bucket].saturating_sub(earlier.0[bucket])))
    }
}

/// Records durations in a histogram and sums them. It can be shared between threads.
#[derive(Debug, Default)]
pub struct Times {
    counts: [AtomicU64; Latency::BUCKETS],
    micros: AtomicU64,
}

impl Times {
    /// Records one duration.
    pub fn add(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = (u64::BITS - micros.leading_zeros()) as usize;
        self.counts[bucket.min(Latency::BUCKETS - 1)].fetch_add(1, Relaxed);
        self.micros.fetch_add(micros, Relaxed);
    }

    /// A copy of the histogram.
    pub fn latency(&self) -> Latency {
        Latency(std::array::from_fn(|bucket| self.counts[bucket].load(Relaxed)))
    }

    /// The sum of all recorded durations.
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.micros.load(Relaxed))
    }
}

#[derive(Default)]
pub(super) struct Counters {
    /// Whether a write or sync has failed, after which the log rejects all operations.
    pub(super) failed: AtomicBool,
    /// Whether a batch is being written or synced.
    pub(super) is_writing: AtomicBool,
    /// The [`Mark`](super::Mark) of the last batch that is durable.
    pub(super) durable: AtomicU64,
    pub(super) segments: AtomicU64,
    pub(super) used_bytes: AtomicU64,
    pub(super) live_bytes: AtomicU64,
    /// The bytes that the active segment can still take without growing.
    pub(super) left_bytes: AtomicU64,
    pub(super) entries: AtomicU64,
    pub(super) written_bytes: AtomicU64,
    pub(super) moved_bytes: AtomicU64,
    /// The durations of batch writes.
    pub(super) writes: Times,
    /// The durations of the syncs that follow them.
    pub(super) syncs: Times,
}

impl Counters {
    pub(super) fn read(&self) -> LogStats {
        let sync_latency = self.syncs.latency();
        LogStats {
            groups: Vec::new(),
            segments: self.segments.load(Relaxed),
            used_bytes: self.used_bytes.load(Relaxed),
            live_bytes: self.live_bytes.load(Relaxed),
            syncs: sync_latency.0.iter().sum(),
            entries: self.entries.load(Relaxed),
            written_bytes: self.written_bytes.load(Relaxed),
            moved_bytes: self.moved_bytes.load(Relaxed),
            sync_latency,
        }
    }
}
