//! Detects a leader that has gone silent. Its connection stays open until a keepalive fails, which takes longer than the
//! election of its successor.

use std::time::Duration;

use meridian_rt::clock::Instant;

use super::Link;

/// A link is stalled when its oldest part has had no answer for this long. No election ends sooner.
const STALL_TIMEOUT: Duration = Duration::from_millis(400);

/// A link's attempt, and the ticket of its oldest unanswered part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OldestPart {
    attempt: u64,
    ticket: u64,
}

/// Compares periodic samples of a link, so that commands pay nothing for the detection.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    /// The last sample, and when it was first seen.
    oldest: Option<(OldestPart, Instant)>,
    is_stalled: bool,
}

impl StallDetector {
    /// Takes a sample; `None` if no part is in flight. Returns whether a stall has just begun.
    fn sample(&mut self, oldest: Option<OldestPart>, now: Instant) -> bool {
        let was_stalled = self.is_stalled;
        let since = self.oldest.filter(|(before, _)| Some(*before) == oldest).map_or(now, |(_, since)| since);
        self.oldest = oldest.map(|oldest| (oldest, since));
        self.is_stalled = now >= since + STALL_TIMEOUT;
        self.is_stalled && !was_stalled
    }
}

impl Link {
    /// Samples the link's progress. Returns whether a stall has just begun.
    pub(crate) fn note_progress(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let oldest = OldestPart { attempt: state.attempt, ticket: state.first_ticket };
        let is_waiting = state.target.is_some() && !state.items.is_empty();
        state.stall.sample(is_waiting.then_some(oldest), now)
    }

    /// Whether the link was stalled at its last sample.
    pub(crate) fn is_stalled(&self) -> bool {
        self.state.lock().stall.is_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_begins_once_and_ends_with_an_answer() {
        let mut detector = StallDetector::default();
        let start = Instant::now();
        let mut sample = |ticket: Option<u64>, timeouts| {
            let oldest = ticket.map(|ticket| OldestPart { attempt: 1, ticket });
            (detector.sample(oldest, start + STALL_TIMEOUT * timeouts), detector.is_stalled)
        };
        assert_eq!([sample(None, 0), sample(None, 2), sample(Some(7), 3)], [(false, false); 3]);
        assert_eq!([sample(Some(7), 4), sample(Some(7), 5)], [(true, true), (false, true)]);
        assert_eq!(sample(Some(8), 6), (false, false));
    }
}
