//! How soon an entry follows another that is still on its way.
//!
//! Where an entry takes a millisecond, it is best to wait until it completes: that makes them few. Between regions it takes as
//! long as a message there and back, and who came a moment too late would wait for nearly two such times. So there the next one
//! leaves as soon as a part of that time is over, however little is in it.

use std::time::Duration;

use meridian_rt::clock::Instant;

/// Entries proposed and not yet applied.
pub(super) const ENTRIES_IN_FLIGHT_MAX: usize = 16;
/// Timers are no finer.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// The quickest entry counts for one to two of these times. On a busy machine all take long, but some are quick.
const LATENCY_WINDOW: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug)]
pub(super) struct EntryPacer {
    /// How long the quickest entry took, in this window and in the one before.
    quickest: [Duration; 2],
    since: Instant,
}

impl Default for EntryPacer {
    fn default() -> EntryPacer {
        EntryPacer { quickest: [Duration::MAX; 2], since: Instant::now() }
    }
}

impl EntryPacer {
    /// An entry was applied.
    pub(super) fn took(&mut self, time: Duration, now: Instant) {
        if now.saturating_duration_since(self.since) >= LATENCY_WINDOW {
            self.quickest = [Duration::MAX, self.quickest[0]];
            self.since = now;
        }
        self.quickest[0] = self.quickest[0].min(time);
    }

    /// How long after the last entry the next one may leave. `None`: once there is enough for it, or one completes.
    pub(super) fn distance(&self) -> Option<Duration> {
        let quickest = *self.quickest.iter().min()?;
        let distance = quickest / ENTRIES_IN_FLIGHT_MAX as u32;
        (quickest != Duration::MAX && distance >= TIMER_RESOLUTION).then_some(distance)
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
