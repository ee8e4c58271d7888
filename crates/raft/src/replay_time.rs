//! Bounds the time that a start spends on the log. A short entry may take seconds to apply, so its size says too little.

use std::time::Duration;

/// A replay of this length never causes a snapshot.
const REPLAY_MIN: Duration = Duration::from_secs(3);
/// A replay may take one second for this many bytes of snapshot. Writing them takes a fraction of that, so a large state is
/// not rewritten all the time.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 25 << 20;

/// The time that the entries since the last snapshot have taken to apply. It is local: replicas take their snapshots at
/// different entries.
#[derive(Debug, Default)]
pub(crate) struct ReplayTime(Duration);

impl ReplayTime {
    /// Adds the time of one entry. Returns whether a snapshot is due, and then counts from zero again.
    pub(crate) fn add(&mut self, took: Duration, snapshot_bytes: u64) -> bool {
        self.0 += took;
        let is_due = self.0 >= REPLAY_MIN && self.0.as_secs() >= snapshot_bytes / SNAPSHOT_BYTES_PER_SECOND;
        if is_due {
            self.reset();
        }
        is_due
    }

    /// A snapshot covers all entries so far.
    pub(crate) fn reset(&mut self) {
        self.0 = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The entries of one second each, counted from 1, after which a snapshot is due.
    fn due_after(entries: u64, snapshot_bytes: u64) -> Vec<u64> {
        let mut replay = ReplayTime::default();
        (1..=entries).filter(|_| replay.add(Duration::from_secs(1), snapshot_bytes)).collect()
    }

    #[test]
    fn a_larger_state_allows_a_longer_replay() {
        assert_eq!(due_after(10, 0), [3, 6, 9]);
        assert_eq!(due_after(100, 1 << 30), [40, 80]);
    }

    #[test]
    fn entries_before_a_snapshot_do_not_count() {
        let mut replay = ReplayTime::default();
        assert!(!replay.add(Duration::from_secs(2), 0));
        replay.reset();
        assert!(!replay.add(Duration::from_secs(2), 0));
    }
}
