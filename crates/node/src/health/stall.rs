//! Notices a disk that completes no writes. Such a disk reports no error, and its node keeps sending heartbeats.

use std::time::Duration;

use meridian_rt::clock::Instant;
use meridian_storage::Mark;
use parking_lot::Mutex;

/// A write that has waited this long is stalled.
const STALL: Duration = Duration::from_secs(5);
/// The most time that one observation accounts for, so that a pause of the process is not taken for a stall.
const STEP_MAX: Duration = Duration::from_secs(2);

/// Watches the writes of the log and of the cluster map.
#[derive(Debug, Default)]
pub(crate) struct StallDetector(Mutex<DiskWrites>);

#[derive(Debug, Default)]
struct DiskWrites {
    /// The number of times that the map's saving has begun or ended. It is odd while the map is being saved.
    saves: u64,
    log: Option<PendingWrite>,
    map: Option<PendingWrite>,
}

#[derive(Clone, Copy, Debug)]
struct PendingWrite {
    id: u64,
    seen: Instant,
    waited: Duration,
}

impl PendingWrite {
    /// Continues the wait of `before`, if the write `id` is the same.
    fn observed(before: Option<PendingWrite>, id: u64, now: Instant) -> PendingWrite {
        let before = before.filter(|before| before.id == id);
        let waited =
            before.map(|before| before.waited + now.saturating_duration_since(before.seen).min(STEP_MAX));
        PendingWrite { id, seen: now, waited: waited.unwrap_or_default() }
    }
}

impl StallDetector {
    /// Runs `save`, which writes the cluster map.
    pub(crate) async fn saving<T>(&self, save: impl Future<Output = T>) -> T {
        self.0.lock().saves |= 1;
        let saved = save.await;
        self.0.lock().saves += 1;
        saved
    }

    /// For how long the disk has been stalled, if it is. `writing_after` is the log's position if a write is under way.
    pub(crate) fn observe(&self, writing_after: Option<Mark>, now: Instant) -> Option<Duration> {
        let mut writes = self.0.lock();
        writes.log = writing_after.map(|mark| PendingWrite::observed(writes.log, mark.0, now));
        writes.map = (writes.saves % 2 == 1).then(|| PendingWrite::observed(writes.map, writes.saves, now));
        writes.log.iter().chain(&writes.map).map(|write| write.waited).max().filter(|waited| *waited >= STALL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_write_that_is_seen_to_wait_is_a_stall() {
        let detector = StallDetector::default();
        let start = Instant::now();
        let observe =
            |mark, second| detector.observe(Some(Mark(mark)), start + Duration::from_secs(second)).is_some();
        assert!((0..10).all(|second| !observe(second, second)), "a busy disk");
        assert!(!observe(9, 60), "a pause of the process");
        assert_eq!([61, 62, 63].map(|second| observe(9, second)), [false, false, true]);
        assert!(!observe(10, 64));
    }
}
