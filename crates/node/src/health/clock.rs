//! Tracks the cluster time on this node, and the skew of this node's wall clock.
//!
//! The meta leader sends both in its response to every heartbeat (`meridian_meta`'s `clocks` explains how it derives
//! them). Between responses the time advances with the monotonic clock. So this node's wall clock matters only when no
//! other source of time is available.

use std::{
    sync::atomic::{AtomicI64, Ordering},
    time::Duration,
};

use meridian_proto::admin::{ClusterTime, NodeClocks};
use meridian_rt::clock;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The value of `ahead` while the cluster time is unknown.
const UNKNOWN_TIME: i64 = i64::MIN;
/// How long a shard leader with pending work waits for the cluster time before it falls back to its wall clock.
const CLUSTER_TIME_TIMEOUT: Duration = Duration::from_secs(3);
/// A wall clock counts as skewed above the first offset, and as correct again at or below the second.
const SKEW_ALERT_MS: u64 = 1000;
const SKEW_CLEARED_MS: u64 = 500;
/// A larger change of the real time is announced to the shards.
const REAL_STEP_US: u64 = 250_000;
/// The assumed drift of a received time: one part in this many of the time since.
const DRIFT_DIVISOR: u64 = 100;

/// This node's estimate of the cluster time, kept as an offset from the monotonic clock. Times are in microseconds.
#[derive(Debug)]
pub struct NodeClock {
    /// The cluster time minus the monotonic clock.
    ahead: AtomicI64,
    /// The real time, on which most wall clocks agree, minus the monotonic clock. A later one than the cluster time counts
    /// as that.
    real_ahead: AtomicI64,
    /// `real_ahead` as of its last step.
    real_stepped: watch::Sender<i64>,
    source: Mutex<TimeSource>,
    known: watch::Sender<bool>,
    standing: watch::Sender<ClockStanding>,
}

/// The source of this node's current time.
#[derive(Clone, Copy, Debug)]
enum TimeSource {
    Nobody,
    /// This node's own wall clock.
    Own,
    /// The cluster. `error` is the error bound of the sample taken at the monotonic time `at`.
    Cluster {
        error: u64,
        at: u64,
    },
}

/// The meta leader's assessment of this node's wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockStanding {
    /// How far the clock is ahead of those of most nodes, in milliseconds, if known.
    pub offset_ms: Option<i64>,
    /// The clock is skewed by more than a second.
    pub off: bool,
    /// The clock is skewed while most nodes agree with each other, so this node must not lead any shard.
    pub wrong: bool,
}

impl Default for NodeClock {
    fn default() -> NodeClock {
        NodeClock {
            ahead: AtomicI64::new(UNKNOWN_TIME),
            real_ahead: AtomicI64::new(UNKNOWN_TIME),
            real_stepped: watch::Sender::new(UNKNOWN_TIME),
            source: Mutex::new(TimeSource::Nobody),
            known: watch::Sender::new(false),
            standing: watch::Sender::default(),
        }
    }
}

impl NodeClock {
    /// Sets the initial time, in microseconds since 1970. It holds until the cluster time is received.
    pub fn begin(&self, time_us: u64) {
        let now = clock::steady_micros();
        self.set(&mut self.source.lock(), ahead(time_us, now), TimeSource::Own);
    }

    /// The cluster time minus the monotonic clock, if known.
    pub(crate) fn ahead(&self) -> Option<i64> {
        Some(self.ahead.load(Ordering::Relaxed)).filter(|ahead| *ahead != UNKNOWN_TIME)
    }

    /// The real time minus the monotonic clock, if the cluster has told it.
    pub(crate) fn real_ahead(&self) -> Option<i64> {
        Some(self.real_ahead.load(Ordering::Relaxed)).filter(|ahead| *ahead != UNKNOWN_TIME)
    }

    /// Subscribes to the steps of the real time.
    pub(crate) fn real_steps(&self) -> watch::Receiver<i64> {
        self.real_stepped.subscribe()
    }

    /// How far the cluster time is ahead of the real time, in microseconds, if known.
    pub(crate) fn lead_us(&self) -> Option<u64> {
        Some(self.ahead()?.saturating_sub(self.real_ahead()?).max(0).cast_unsigned())
    }

    /// Waits until the time is known.
    pub(crate) async fn known(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.known.subscribe().wait_for(|known| *known).await;
    }

    /// Waits until the time is known. Falls back to this node's wall clock after `CLUSTER_TIME_TIMEOUT`.
    pub(crate) async fn known_in_time(&self) {
        if tokio::time::timeout(CLUSTER_TIME_TIMEOUT, self.known()).await.is_ok() {
            return;
        }
        let mut source = self.source.lock();
        if matches!(*source, TimeSource::Nobody) {
            tracing::warn!("the cluster time is unavailable: using this node's wall clock");
            let (now, wall) = clock::both_micros();
            self.set(&mut source, ahead(wall, now), TimeSource::Own);
        }
    }

    /// Subscribes to the skew status of this node's wall clock.
    pub fn standing(&self) -> watch::Receiver<ClockStanding> {
        self.standing.subscribe()
    }

    /// The cluster time in milliseconds since 1970, or the wall clock until that is known.
    pub(crate) fn now_ms(&self) -> u64 {
        let (now, wall_us) = clock::both_micros();
        self.ahead().map_or(wall_us, |ahead| now.saturating_add_signed(ahead)) / 1000
    }

    /// The clock readings for a heartbeat. `time_us` is 0 unless the time came from the cluster.
    pub(crate) fn read(&self) -> NodeClocks {
        let reported = matches!(*self.source.lock(), TimeSource::Cluster { .. });
        let (now, wall_us) = clock::both_micros();
        let time = if reported { self.ahead().map(|ahead| now.saturating_add_signed(ahead)) } else { None };
        NodeClocks { wall_us, time_us: time.unwrap_or_default() }
    }

    /// The cluster time for the response to a heartbeat that this node cannot accept. `None` unless the time came from
    /// the cluster.
    pub(crate) fn to_wire(&self) -> Option<ClusterTime> {
        let time_us = self.read().time_us;
        (time_us > 0).then(|| ClusterTime { time_us, lead_us: self.lead_us(), ..ClusterTime::default() })
    }

    /// Applies the meta leader's response to a heartbeat that was sent at the monotonic time `sent`.
    pub(crate) fn take(&self, sent: u64, answer: &ClusterTime) {
        let (now, wall) = clock::both_micros();
        self.adopt(answer, sent, now, wall);
        self.stand(answer);
    }

    /// Adopts the time from a node that is not the meta leader, but only if no time is known yet.
    pub(crate) fn take_from_peer(&self, sent: u64, answer: Option<&ClusterTime>) {
        if let Some(answer) = answer
            && self.ahead().is_none()
        {
            let (now, wall) = clock::both_micros();
            self.adopt(answer, sent, now, wall);
        }
    }

    fn adopt(&self, answer: &ClusterTime, sent: u64, now: u64, wall: u64) {
        if answer.time_us == 0 {
            return;
        }
        // Assume that the time was read halfway through the round trip; the error is at most half the round trip.
        let way = now.saturating_sub(sent).saturating_sub(answer.held_us);
        let middle = ahead(answer.time_us.saturating_add(way / 2), now);
        let error = way / 2;
        let least = middle.saturating_sub_unsigned(error);
        let most = middle.saturating_add_unsigned(error);
        let mut source = self.source.lock();
        let next = match (*source, self.ahead()) {
            (TimeSource::Cluster { .. }, Some(known)) => known.clamp(least, most),
            // Prefer the wall clock if it is within the error bound: synchronized clocks are more precise than a round
            // trip can measure.
            _ => Some(ahead(wall, now)).filter(|own| (least..=most).contains(own)).unwrap_or(middle),
        };
        // Even a slow response tells of a correction. The shards must know the lead as soon as they know the time.
        if let Some(lead_us) = answer.lead_us {
            self.set_real(next.saturating_sub_unsigned(lead_us));
        }
        let is_slow = matches!(*source, TimeSource::Cluster { error: last, at }
            if error > last + now.saturating_sub(at) / DRIFT_DIVISOR);
        if !is_slow {
            self.set(&mut source, next, TimeSource::Cluster { error, at: now });
        }
    }

    fn set_real(&self, ahead: i64) {
        self.real_ahead.store(ahead, Ordering::Relaxed);
        if self.real_stepped.borrow().abs_diff(ahead) > REAL_STEP_US {
            self.real_stepped.send_replace(ahead);
        }
    }

    fn set(&self, source: &mut TimeSource, ahead: i64, next: TimeSource) {
        *source = next;
        self.ahead.store(ahead, Ordering::Relaxed);
        self.known.send_if_modified(|known| !std::mem::replace(known, true));
    }

    fn stand(&self, answer: &ClusterTime) {
        let Some(offset_ms) = answer.offset_ms else { return };
        let before = *self.standing.borrow();
        let (off, wrong) = match offset_ms.unsigned_abs() {
            0..=SKEW_CLEARED_MS => (false, false),
            offset if offset <= SKEW_ALERT_MS => (before.off, before.wrong),
            _ => (true, answer.wrong),
        };
        let now = ClockStanding { offset_ms: Some(offset_ms), off, wrong };
        self.standing.send_if_modified(|standing| std::mem::replace(standing, now) != now);
        match (before.off, off) {
            (false, true) if wrong => tracing::warn!(
                offset_ms,
                "this node's clock differs from most others': correct it; until then other nodes lead its shards"
            ),
            (false, true) => tracing::warn!(
                offset_ms,
                "this node's clock and others differ, and no majority shows which is right: synchronize them"
            ),
            (true, false) => tracing::info!(offset_ms, "this node's clock agrees with the others again"),
            _ => {}
        }
    }
}

/// The offset of `time` from the monotonic time `steady`.
fn ahead(time: u64, steady: u64) -> i64 {
    time.cast_signed().saturating_sub(steady.cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000_000;

    fn reported(time_us: u64, offset_ms: Option<i64>, wrong: bool) -> ClusterTime {
        ClusterTime { time_us, held_us: 0, offset_ms, wrong, lead_us: None }
    }

    #[test]
    fn cluster_time_overrides_the_wall_clock() {
        let clock = NodeClock::default();
        assert_eq!(clock.ahead(), None);
        // The answer took 2 ms, and the wall clock is an hour ahead.
        clock.adopt(&reported(10_000_000, None, false), 998_000, 1_000_000, 10_000_000 + HOUR);
        assert_eq!(clock.ahead(), Some(9_001_000));
        assert!(clock.to_wire().is_some());
        // A slow response is ignored; a fast one adjusts the time.
        clock.adopt(&reported(12_500_000, None, false), 1_900_000, 2_000_000, 0);
        assert_eq!(clock.ahead(), Some(9_001_000));
        clock.adopt(&reported(13_005_000, None, false), 4_000_000, 4_000_000, 0);
        assert_eq!(clock.ahead(), Some(9_005_000));
    }

    #[test]
    fn a_wall_clock_that_fits_the_answer_is_more_exact() {
        let clock = NodeClock::default();
        clock.adopt(&reported(10_000_000, None, false), 900_000, 1_000_000, 10_020_000);
        assert_eq!(clock.ahead(), Some(9_020_000));
    }

    #[test]
    fn a_time_from_the_own_wall_clock_is_not_passed_on() {
        let clock = NodeClock::default();
        clock.begin(HOUR);
        assert!(clock.ahead().is_some());
        assert_eq!(clock.to_wire(), None);
    }

    #[test]
    fn a_clock_that_is_off_stays_so_until_it_agrees_well() {
        let clock = NodeClock::default();
        let mut seen = Vec::new();
        for offset_ms in [900, 1100, 900, 400, 900] {
            clock.stand(&reported(1, Some(offset_ms), offset_ms > 1000));
            seen.push(clock.standing.borrow().wrong);
        }
        assert_eq!(seen, [false, true, true, false, false]);
        clock.stand(&reported(1, Some(-3_600_000), false));
        let standing = ClockStanding { offset_ms: Some(-3_600_000), off: true, wrong: false };
        assert_eq!(*clock.standing.borrow(), standing, "of two nodes nobody can say which is wrong");
    }
}
