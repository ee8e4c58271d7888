//! Counts follower reads by read level: how many a nearby replica answered, and how stale the answers were.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::level::ReadRequirement;
use meridian_rt::Histogram;

/// Names of the read levels that allow follower reads.
const LEVELS: [&str; 3] = ["session", "bounded", "eventual"];

/// Reads of one level since the process started, or since the last `CONFIG RESETSTAT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowerReadStats {
    /// The level, `session`, `bounded` or `eventual`.
    pub level: &'static str,
    /// Reads answered by a nearby replica, which may be the leader.
    pub near: u64,
    /// Reads forwarded to the leader because no replica was fresh enough.
    pub forwarded: u64,
}

/// The follower read counters and the staleness histogram of one database in this process.
#[derive(Debug, Default)]
pub(crate) struct FollowerReadCounters {
    /// Per level: reads answered nearby, and reads forwarded to the leader.
    reads: [[AtomicU64; 2]; LEVELS.len()],
    /// Staleness of the replicas' answers in microseconds. Allocated on first use.
    ages: OnceLock<Histogram>,
    /// Sum of all staleness values, in microseconds.
    age_micros: AtomicU64,
}

impl FollowerReadCounters {
    /// Counts reads that were sent together. All count towards the strictest level among them.
    pub(crate) fn add(&self, demand: ReadRequirement, reads: u32, near: bool) {
        let level = match demand {
            ReadRequirement { session: true, .. } => 0,
            ReadRequirement { max_age: Some(_), .. } => 1,
            _ => 2,
        };
        self.reads[level][usize::from(!near)].fetch_add(reads.into(), Ordering::Relaxed);
    }

    /// Records the staleness of an answer to `reads` reads.
    pub(crate) fn note_age(&self, age: Duration, reads: u32) {
        let micros = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
        self.ages.get_or_init(Histogram::default).add(micros, reads.into());
        self.age_micros.fetch_add(micros.saturating_mul(reads.into()), Ordering::Relaxed);
    }

    /// Returns the total staleness in microseconds, and non-cumulative bucket counts for the upper bounds `limits`
    /// plus an overflow bucket. The counts are empty if nothing was ever recorded.
    pub(crate) fn ages(&self, limits: &[u64]) -> (u64, Vec<u64>) {
        let counts = self.ages.get().map(|ages| ages.between(limits)).unwrap_or_default();
        (self.age_micros.load(Ordering::Relaxed), counts)
    }

    /// The counts of each read level.
    pub(crate) fn levels(&self) -> Vec<FollowerReadStats> {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let levels = LEVELS.iter().zip(&self.reads);
        levels
            .map(|(level, [near, forwarded])| FollowerReadStats {
                level,
                near: load(near),
                forwarded: load(forwarded),
            })
            .collect()
    }

    pub(crate) fn reset(&self) {
        self.reads.iter().flatten().for_each(|counter| counter.store(0, Ordering::Relaxed));
        self.age_micros.store(0, Ordering::Relaxed);
        if let Some(ages) = self.ages.get() {
            ages.reset();
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::ReadLevel;

    use super::*;

    #[test]
    fn reads_that_travel_together_count_for_the_level_that_asks_for_most() {
        let counted = FollowerReadCounters::default();
        let mut demand = ReadRequirement::default();
        for level in [ReadLevel::Eventual, ReadLevel::Bounded { age_ms: 5 }, ReadLevel::Session] {
            demand.add(level);
            counted.add(demand, 2, true);
        }
        counted.add(demand, 3, false);
        let seen: Vec<_> = counted.levels().iter().map(|one| (one.level, one.near, one.forwarded)).collect();
        assert_eq!(seen, [("session", 2, 3), ("bounded", 2, 0), ("eventual", 2, 0)]);
        counted.note_age(Duration::from_millis(3), 4);
        assert_eq!(counted.ages(&[1000, 5000]), (12_000, vec![0, 4, 0]));
        counted.reset();
        assert!(counted.levels().iter().all(|one| one.near + one.forwarded == 0));
    }
}
