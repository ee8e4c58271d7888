//! Limits how far a connection reads ahead of its replies.
//!
//! A write's deadline counts from its read. A bulk load must therefore wait in the socket, and not in this process, if the
//! shards need long for it. Its window grows as in TCP's slow start, and only while the replies are prompt.

use std::time::Duration;

use super::READ_BYTES;

/// Reading stops while this many batches are in flight.
const BATCHES_MAX: usize = 128;
/// The window of a bulk load that has no replies yet, in batches.
const FIRST_WINDOW: usize = 2;
/// A read of this many bytes belongs to a bulk load.
const BULK_BYTES: usize = READ_BYTES / 4;
/// The window starts anew when the oldest batch has used more than one part in this many of the command timeout.
const AGE_DIVISOR: u32 = 8;

/// The recent reads of a connection.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// The consecutive reads of a bulk load since its window started; 0 after a small read.
    bulk_reads: usize,
}

impl ReadAhead {
    /// Records a read of `length` bytes.
    #[inline]
    pub(super) fn note(&mut self, length: usize) {
        self.bulk_reads = if length >= BULK_BYTES { self.bulk_reads + 1 } else { 0 };
    }

    /// Whether the connection may read while `unfinished` batches are in flight. `age` gives that of the oldest.
    #[inline]
    pub(super) fn allows(
        &mut self,
        unfinished: usize,
        timeout: Duration,
        age: impl FnOnce() -> Duration,
    ) -> bool {
        if unfinished < FIRST_WINDOW || self.bulk_reads == 0 {
            return unfinished < BATCHES_MAX;
        }
        if age() >= timeout / AGE_DIVISOR {
            self.bulk_reads = unfinished;
        }
        let answered = self.bulk_reads.saturating_sub(unfinished);
        unfinished < BATCHES_MAX.min(FIRST_WINDOW + answered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Streams batches to a shard that needs `each` for one. Returns the longest wait, and the most batches in flight.
    fn stream(length: usize, each: Duration) -> (Duration, usize) {
        let mut ahead = ReadAhead::default();
        let mut in_flight = std::collections::VecDeque::new();
        let mut most = (Duration::ZERO, 0);
        for now in (0..1000).map(|answered| each * answered) {
            while ahead.allows(in_flight.len(), TIMEOUT, || now - in_flight[0]) {
                ahead.note(length);
                in_flight.push_back(now);
            }
            most.1 = most.1.max(in_flight.len());
            most.0 = most.0.max(now + each - in_flight.pop_front().expect("a batch"));
        }
        most
    }

    #[test]
    fn a_slow_bulk_load_stays_within_its_deadlines() {
        for ms in [20, 100, 500, 2000] {
            let (wait, _) = stream(READ_BYTES, Duration::from_millis(ms));
            assert!(wait < TIMEOUT / 2, "{wait:?} with batches of {ms} ms");
        }
    }

    #[test]
    fn a_fast_bulk_load_and_small_requests_get_the_whole_window() {
        assert_eq!(stream(READ_BYTES, Duration::from_millis(1)).1, BATCHES_MAX);
        assert_eq!(stream(100, Duration::from_millis(1)).1, BATCHES_MAX);
    }
}
