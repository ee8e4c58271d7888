//! Estimates the round-trip time to a peer.
//!
//! A peer responds only when it has finished some work, or a little later, so single samples overestimate. The minimum
//! of the recent samples is taken as the network's round trip.

use std::{collections::VecDeque, time::Duration};

use meridian_rt::clock::Instant;

/// The number of recent samples kept. Only one message is timed at a time.
const ROUND_TRIP_SAMPLES: usize = 16;

/// An idle link is probed when its last sample is this old.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A message that is confirmed this much later than usual has stalled. A peer confirms within 100 ms even if its disk
/// is slow, and TCP retransmits after 200 ms at the earliest.
const STALL_DELAY: Duration = Duration::from_millis(190);

/// The recent round-trip samples of one link.
#[derive(Debug, Default)]
pub(super) struct RoundTripEstimator {
    /// The sequence number and send time of the message being timed.
    waits: Option<(u64, Instant)>,
    samples: VecDeque<Duration>,
    sampled_at: Option<Instant>,
}

impl RoundTripEstimator {
    /// Notes that a message is sent, and times it unless another is being timed.
    pub(super) fn sent(&mut self, sequence: u64, now: Instant) {
        self.waits.get_or_insert((sequence, now));
    }

    /// Notes that the peer has confirmed all messages up to `sequence`. Returns the delay of the timed message, if it
    /// has stalled.
    pub(super) fn received(&mut self, sequence: u64, now: Instant) -> Option<Duration> {
        let (_, at) = self.waits.take_if(|(waits, _)| *waits <= sequence)?;
        let delay = self.get().and_then(|usual| now.saturating_duration_since(at).checked_sub(usual));
        // Several messages in a row that are about as late show a longer way, not losses.
        let took = now.saturating_duration_since(at);
        let is_alike = |sample: &&Duration| sample.abs_diff(took) < STALL_DELAY / 4;
        let is_longer_way = self.samples.iter().take(2).filter(is_alike).count() == 2;
        // An idle link has few samples, so all but the last are too old to keep.
        let was_idle = self.sampled_at.is_some_and(|sampled_at| at >= sampled_at + PROBE_INTERVAL);
        self.samples.truncate(if was_idle { 1 } else { ROUND_TRIP_SAMPLES - 1 });
        self.samples.push_front(took);
        self.sampled_at = Some(now);
        delay.filter(|delay| *delay >= STALL_DELAY && !is_longer_way)
    }

    /// Whether the samples are old, and no message is being timed.
    pub(super) fn is_stale(&self, now: Instant) -> bool {
        self.waits.is_none() && self.sampled_at.is_some_and(|at| now >= at + PROBE_INTERVAL)
    }

    /// The estimate; `None` before the first sample.
    pub(super) fn get(&self) -> Option<Duration> {
        self.samples.iter().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_of_the_last_counts() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut way = RoundTripEstimator::default();
        assert_eq!(way.get(), None);
        way.sent(1, start);
        way.sent(2, start + ms(5));
        way.received(0, start + ms(6));
        assert_eq!(way.get(), None, "it has not come");
        way.received(2, start + ms(30));
        way.sent(3, start + ms(40));
        way.received(3, start + ms(60));
        assert_eq!(way.get(), Some(ms(20)));
        for sequence in 4..30 {
            way.sent(sequence, start);
            way.received(sequence, start + ms(50));
        }
        assert_eq!(way.get(), Some(ms(50)), "the way has become longer");
        assert!(!way.is_stale(start + PROBE_INTERVAL) && way.is_stale(start + PROBE_INTERVAL * 2));
        let stalls = (30..50).filter_map(|sequence| {
            way.sent(sequence, start);
            way.received(sequence, start + ms(450))
        });
        assert_eq!(stalls.count(), 2, "a much longer way");
    }
}
