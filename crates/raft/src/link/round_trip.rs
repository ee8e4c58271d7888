//! How long a message to a peer and the answer to it take.
//!
//! A peer answers when it has work done or a little later, so single measurements are too long. The shortest of the last
//! ones is the way.

use std::{collections::VecDeque, time::Duration};

use meridian_rt::clock::Instant;

/// So many measurements are looked at, one at a time at most.
const ROUND_TRIP_SAMPLES: usize = 16;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct RoundTripEstimator {
    /// The message whose receipt is waited for, and when it left.
    waits: Option<(u64, Instant)>,
    samples: VecDeque<Duration>,
}

impl RoundTripEstimator {
    /// A message leaves.
    pub(super) fn sent(&mut self, sequence: u64, now: Instant) {
        self.waits.get_or_insert((sequence, now));
    }

    /// The peer says that it has all messages up to this one.
    pub(super) fn received(&mut self, sequence: u64, now: Instant) {
        if let Some((_, at)) = self.waits.take_if(|(waits, _)| *waits <= sequence) {
            self.samples.truncate(ROUND_TRIP_SAMPLES - 1);
            self.samples.push_front(now.saturating_duration_since(at));
        }
    }

    /// `None` before the first answer.
    pub(super) fn get(&self) -> Option<Duration> {
        self.samples.iter().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_of_the_last_counts() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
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
    }
}
