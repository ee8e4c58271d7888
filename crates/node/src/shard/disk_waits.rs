//! Sums up how long the replicas of a node have recently waited for their trees, for the findings about the cache and the disk.

use std::time::Duration;

use meridian_rt::clock::Instant;
use parking_lot::Mutex;

/// The sums cover between one and two such periods.
const PERIOD: Duration = Duration::from_secs(30);

/// The waits of some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Waits {
    /// The keys that were fetched, and the time of all threads for that.
    pub(super) reads: u64,
    pub(super) reading: Duration,
    /// The time for which apply has waited for checkpoints.
    pub(super) stalled: Duration,
}

#[derive(Debug)]
struct Periods {
    /// When the current period began.
    begun: Instant,
    current: Waits,
    previous: Waits,
}

#[derive(Debug, Default)]
pub(super) struct DiskWaits(Mutex<Option<Periods>>);

impl DiskWaits {
    fn with<R>(&self, now: Instant, act: impl FnOnce(&mut Periods) -> R) -> R {
        let mut periods = self.0.lock();
        let periods = periods.get_or_insert(Periods {
            begun: now,
            current: Waits::default(),
            previous: Waits::default(),
        });
        let age = now.saturating_duration_since(periods.begun);
        if age >= 2 * PERIOD {
            *periods = Periods { begun: now, current: Waits::default(), previous: Waits::default() };
        } else if age >= PERIOD {
            *periods = Periods {
                begun: periods.begun + PERIOD,
                current: Waits::default(),
                previous: periods.current,
            };
        }
        act(periods)
    }

    pub(super) fn add(&self, more: Waits, now: Instant) {
        self.with(now, |periods| periods.current = sum(periods.current, more));
    }

    /// The recent waits, and the time that they cover.
    pub(super) fn recent(&self, now: Instant) -> (Waits, Duration) {
        self.with(now, |periods| {
            (sum(periods.previous, periods.current), PERIOD + now.saturating_duration_since(periods.begun))
        })
    }
}

fn sum(one: Waits, other: Waits) -> Waits {
    Waits {
        reads: one.reads + other.reads,
        reading: one.reading + other.reading,
        stalled: one.stalled + other.stalled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_forgotten_within_a_minute() {
        let waits = DiskWaits::default();
        let start = Instant::now();
        let reads_at = |seconds| {
            let (waits, span) = waits.recent(start + Duration::from_secs(seconds));
            (waits.reads, span.as_secs())
        };
        waits.add(Waits { reads: 5, ..Waits::default() }, start);
        assert_eq!(
            [1, 29, 45, 59, 60, 500].map(reads_at),
            [(5, 31), (5, 59), (5, 45), (5, 59), (0, 30), (0, 30)]
        );
    }
}
