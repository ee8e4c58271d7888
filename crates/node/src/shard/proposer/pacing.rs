//! Decides how soon an entry may follow another one that is still in flight.
//!
//! When an entry commits in a millisecond, it is best to wait for it, which keeps entries few. Across regions a commit
//! takes a full round trip, and a command that just missed an entry would wait for nearly two. So there the next entry
//! is proposed after a fraction of the commit latency, however small it is.

use std::time::Duration;

use meridian_rt::clock::Instant;

/// The maximum number of entries proposed but not yet applied.
pub(super) const ENTRIES_IN_FLIGHT_MAX: usize = 16;
/// The resolution of the runtime's timers; no shorter spacing is possible.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// The minimum latency is remembered for one to two such windows. The minimum is used because on a busy machine most
/// entries are slow, but some are still fast.
const LATENCY_WINDOW: Duration = Duration::from_secs(10);

/// Derives the spacing of entries from the lowest recent commit latency.
#[derive(Debug)]
pub(super) struct EntryPacer {
    /// How long the quickest entry took, in this window and in the one before.
    quickest: [Duration; 2],
    since: Instant,
    /// Stands in for the latency until an entry has been applied.
    expected: Duration,
}

impl Default for EntryPacer {
    fn default() -> EntryPacer {
        EntryPacer { quickest: [Duration::MAX; 2], since: Instant::now(), expected: Duration::ZERO }
    }
}

impl EntryPacer {
    /// Sets the latency to assume before the first entry, so that a new leader's second entry need not wait for it.
    pub(super) fn assume(&mut self, latency: Duration) {
        self.expected = latency;
    }

    /// Records the latency of an applied entry.
    pub(super) fn took(&mut self, time: Duration, now: Instant) {
        if now.saturating_duration_since(self.since) >= LATENCY_WINDOW {
            self.quickest = [Duration::MAX, self.quickest[0]];
            self.since = now;
        }
        self.quickest[0] = self.quickest[0].min(time);
    }

    /// How long after the last entry the next may be proposed. `None` means no pacing: wait until the queue is worth
    /// an entry, or one completes.
    pub(super) fn distance(&self) -> Option<Duration> {
        let quickest = self.quickest.into_iter().min().filter(|quickest| *quickest != Duration::MAX);
        let distance = quickest.unwrap_or(self.expected) / ENTRIES_IN_FLIGHT_MAX as u32;
        (distance >= TIMER_RESOLUTION).then_some(distance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn where_all_take_long_a_part_of_that_time_is_enough() {
        let mut pacer = EntryPacer::default();
        let now = pacer.since;
        assert_eq!(pacer.distance(), None, "nothing is known yet");
        pacer.assume(MS(32));
        assert_eq!(pacer.distance(), Some(MS(2)));
        pacer.took(MS(160), now);
        assert_eq!(pacer.distance(), Some(MS(10)));
        pacer.took(MS(80), now);
        pacer.took(MS(100), now + LATENCY_WINDOW);
        assert_eq!(pacer.distance(), Some(MS(5)));
        pacer.took(MS(100), now + LATENCY_WINDOW * 2);
        assert_eq!(pacer.distance(), Some(MS(100) / 16));
    }

    #[test]
    fn one_quick_entry_shows_that_the_others_wait_for_the_machine() {
        let mut pacer = EntryPacer::default();
        pacer.took(MS(90), pacer.since);
        pacer.took(MS(2), pacer.since);
        assert_eq!(pacer.distance(), None);
    }
}
