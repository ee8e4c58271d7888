//! Collects a log's statistics, which the writer updates and any thread can read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use meridian_rt::Histogram;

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
    pub(super) writes: Histogram,
    /// The durations of the syncs that follow them.
    pub(super) syncs: Histogram,
}

impl Counters {
    pub(super) fn read(&self) -> LogStats {
        LogStats {
            groups: Vec::new(),
            segments: self.segments.load(Relaxed),
            used_bytes: self.used_bytes.load(Relaxed),
            live_bytes: self.live_bytes.load(Relaxed),
            syncs: self.syncs.calls(),
            entries: self.entries.load(Relaxed),
            written_bytes: self.written_bytes.load(Relaxed),
            moved_bytes: self.moved_bytes.load(Relaxed),
        }
    }
}
