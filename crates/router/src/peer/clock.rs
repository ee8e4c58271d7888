//! Translates deadlines into the clock of the node at the other end of a stream, without comparing wall clocks.
//!
//! The *stream's clock* is the node's monotonic time since it accepted the stream. The node reports it in its
//! responses. A report is older than its arrival, so the node's clock is at least that far. Deadlines are computed from
//! that lower bound: they may pass slightly early at the node, but never late, however long a request is under way.

use meridian_rt::clock::Instant;

/// Two monotonic clocks are assumed to drift apart by at most one part in this many.
const DRIFT_DIVISOR: u64 = 1000;

/// A time of this process, in microseconds since `epoch`. Never 0, which means "none" in a request.
pub(super) fn micros_since(epoch: Instant, time: Instant) -> u64 {
    u64::try_from(time.saturating_duration_since(epoch).as_micros()).unwrap_or(u64::MAX).max(1)
}

/// At the time `local_us` of this process, the stream's clock was at least `node_us`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClockBound {
    pub(super) local_us: u64,
    pub(super) node_us: u64,
}

impl ClockBound {
    /// The least that the stream's clock shows at the time `local_us` of this process, but never 0.
    pub(super) fn translate(self, local_us: u64) -> u64 {
        let distance = local_us.abs_diff(self.local_us);
        let exact = self.node_us.saturating_add(local_us).saturating_sub(self.local_us);
        exact.saturating_sub(distance / DRIFT_DIVISOR).max(1)
    }

    /// The tighter of this bound and a later one. A response that was delayed gives a loose bound.
    pub(super) fn tightened(self, later: ClockBound) -> ClockBound {
        if later.node_us >= self.translate(later.local_us) { later } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn a_deadline_is_never_later_at_the_node() {
        let bound = ClockBound { local_us: 50 * SECOND, node_us: 3 * SECOND };
        assert_eq!(bound.translate(60 * SECOND), 13 * SECOND - 10_000);
        assert_eq!(bound.translate(49 * SECOND), 2 * SECOND - 1000);
        assert_eq!(bound.translate(SECOND), 1, "a deadline from before the stream has passed");
    }

    #[test]
    fn a_delayed_report_is_ignored_until_drift_explains_it() {
        let bound = ClockBound { local_us: 0, node_us: 0 };
        let report = |seconds| ClockBound { local_us: seconds * SECOND, node_us: (seconds - 1) * SECOND };
        assert_eq!(bound.tightened(report(10)), bound);
        assert_eq!(bound.tightened(report(2000)), report(2000));
    }
}
