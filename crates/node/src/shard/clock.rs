//! Keeps a shard's time, which determines key expiry and is written into every log entry.
//!
//! It follows the cluster time, which all nodes share, so it continues across a failover. If a shard's log is ahead of
//! the cluster time (an earlier leader's clock was fast), the shard's time does not stall: it continues from the last
//! entry, 1 % slower, until the two meet. It never goes back.
//!
//! The leader also logs how that time relates to the real time, and keeps that relation for as long as it holds.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use meridian_engine::{Engine, RealTime};
use meridian_rt::clock::steady_micros;

use crate::health::clock::NodeClock;

/// A shard's time that is ahead runs slower by one part in this many. [`RealTime`] relies on this rate.
const SLEW_RATE_DIVISOR: u64 = 100;
/// A lead is rounded up to this, so that shards with the same time usually convert alike, and none too early.
const LEAD_STEP_MS: u64 = 50;

/// A replica's view of its shard's time: the later of the cluster time and the time extrapolated from the log.
#[derive(Debug)]
pub(super) struct ShardClock {
    node: Arc<NodeClock>,
    /// The shard's time minus the monotonic clock after the last entry, in microseconds. An entry that is applied long
    /// after it was proposed does not lower it, because time has advanced since.
    ahead: AtomicI64,
    /// The monotonic time at which `ahead` was set, in microseconds.
    looked: AtomicU64,
    /// The latest time applied or fixed so far, in milliseconds. The clock never returns less.
    last_ms: AtomicU64,
    /// The [`RealTime`] of the last applied entry, and the last that was measured, which may be in flight.
    logged: AtomicU64,
    measured: AtomicU64,
}

impl ShardClock {
    pub(super) fn new(node: Arc<NodeClock>) -> ShardClock {
        let looked = AtomicU64::new(0);
        let last_ms = AtomicU64::new(0);
        ShardClock {
            node,
            ahead: AtomicI64::new(i64::MIN),
            looked,
            last_ms,
            logged: AtomicU64::new(0),
            measured: AtomicU64::new(0),
        }
    }

    /// The cluster time that this clock follows.
    pub(super) fn node(&self) -> &NodeClock {
        &self.node
    }

    /// Whether the cluster time is known. A process that has just started knows only the time in its log.
    pub(super) fn is_known(&self) -> bool {
        self.node.ahead().is_some()
    }

    /// Milliseconds since 1970, never before the last entry.
    pub(super) fn now_ms(&self) -> u64 {
        self.at(steady_micros())
    }

    /// Like `now_ms`, and also guarantees that no later reading is earlier.
    pub(super) fn fix_ms(&self) -> u64 {
        let now = self.now_ms();
        self.last_ms.fetch_max(now, Ordering::Relaxed).max(now)
    }

    /// How far the shard's time is ahead of the cluster time, in milliseconds.
    pub(super) fn ahead_ms(&self) -> u64 {
        let steady = steady_micros();
        self.node
            .ahead()
            .map_or(0, |node| self.at(steady).saturating_sub(steady.saturating_add_signed(node) / 1000))
    }

    /// The relation to the real time for the next entry.
    pub(super) fn real_time(&self) -> RealTime {
        self.real_time_at(steady_micros())
    }

    /// Whether the log needs an entry, because reads would convert absolute times wrongly.
    pub(super) fn has_stepped(&self) -> bool {
        self.real_time().to_bits() != self.logged.load(Ordering::Relaxed)
    }

    fn real_time_at(&self, steady: u64) -> RealTime {
        let load = |bits: &AtomicU64| RealTime::from_bits(bits.load(Ordering::Relaxed));
        let Some(real_ahead) = self.node.real_ahead() else { return load(&self.logged) };
        let now_ms = self.at(steady);
        let real_ms = now_ms.min(steady.saturating_add_signed(real_ahead) / 1000);
        let holds = |known: &RealTime| known.to_real(now_ms).abs_diff(real_ms) <= RealTime::TOLERANCE_MS;
        [load(&self.logged), RealTime::default(), load(&self.measured)]
            .into_iter()
            .find(holds)
            .unwrap_or_else(|| {
                let measured = RealTime::from_bits(
                    RealTime::of(now_ms, real_ms).to_bits().next_multiple_of(LEAD_STEP_MS),
                );
                self.measured.store(measured.to_bits(), Ordering::Relaxed);
                measured
            })
    }

    fn at(&self, steady: u64) -> u64 {
        let node = self.node.ahead();
        let by_log = self.by_log(node, steady);
        // Without any entry and without the cluster's time it is 0.
        let now = steady.saturating_add_signed(node.map_or(by_log, |node| node.max(by_log))) / 1000;
        now.max(self.last_ms.load(Ordering::Relaxed))
    }

    /// The offset from the monotonic clock according to the log, at the monotonic time `steady`, slewed towards the
    /// cluster's offset `node`.
    fn by_log(&self, node: Option<i64>, steady: u64) -> i64 {
        let ahead = self.ahead.load(Ordering::Relaxed);
        let Some(node) = node.filter(|node| ahead > *node) else { return ahead };
        let passed = steady.saturating_sub(self.looked.load(Ordering::Relaxed));
        ahead.saturating_sub_unsigned(passed / SLEW_RATE_DIVISOR).max(node)
    }

    /// Records the shard's time after an entry was applied. Must not be called concurrently.
    pub(super) fn applied(&self, engine: &Engine) {
        self.logged.store(engine.real_time().to_bits(), Ordering::Relaxed);
        self.applied_at(engine.time_ms(), steady_micros());
    }

    fn applied_at(&self, time_ms: u64, steady: u64) {
        let by_entry = time_ms.saturating_mul(1000).cast_signed().saturating_sub(steady.cast_signed());
        let ahead = self.by_log(self.node.ahead(), steady).max(by_entry);
        self.last_ms.fetch_max(time_ms, Ordering::Relaxed);
        self.ahead.store(ahead, Ordering::Relaxed);
        // The remainder has not slowed the time yet. Without it, frequent entries would stop the slewing.
        let remainder = steady.saturating_sub(self.looked.load(Ordering::Relaxed)) % SLEW_RATE_DIVISOR;
        self.looked.store(steady - remainder, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::admin::ClusterTime;

    use super::*;

    /// In milliseconds.
    const HOUR: u64 = 3_600_000;
    const TODAY: u64 = 1_790_000_000_000;

    /// A replica on a node that was started just now.
    fn clock() -> ShardClock {
        ShardClock::new(Arc::default())
    }

    /// Sets the cluster time to `time_ms` at the monotonic time `steady_ms`.
    fn tell(clock: &ShardClock, steady_ms: u64, time_ms: u64) {
        let now = steady_micros();
        clock.node.begin(now + (time_ms - steady_ms) * 1000);
        // Allow for the real time that passes between the two clock readings.
        assert!(clock.at(steady_ms * 1000).abs_diff(time_ms) < 1000);
    }

    #[test]
    fn time_goes_on_when_the_cluster_is_behind_the_log() {
        let clock = clock();
        tell(&clock, 0, TODAY);
        // Written by a leader whose clock was an hour ahead.
        clock.applied_at(TODAY + HOUR, 0);
        assert_eq!(clock.at(0), TODAY + HOUR);
        assert_eq!(clock.at(3_000_000), TODAY + HOUR + 2970);
        // With an entry every second, time runs 1 % slower and never goes back.
        let mut last = 0;
        for second in 1..=100 {
            let steady = second * 1_000_000;
            let now = clock.at(steady);
            assert!(now > last);
            last = now;
            clock.applied_at(now, steady);
        }
        assert!(last.abs_diff(TODAY + HOUR + 99_000) < 20, "{}", last - TODAY - HOUR);
    }

    #[test]
    fn the_relation_to_the_real_time_stays_while_the_lead_shrinks() {
        let clock = clock();
        let began = steady_micros();
        let answer = ClusterTime { time_us: TODAY * 1000, lead_us: Some(0), ..ClusterTime::default() };
        clock.node.take(began, &answer);
        assert_eq!(clock.real_time_at(began), RealTime::default());
        clock.applied_at(TODAY + HOUR, began);
        let real_time = clock.real_time_at(began);
        assert!(real_time.lead_ms(TODAY + HOUR).abs_diff(HOUR) < HOUR / 100);
        // Entries in quick succession, and then none for a day.
        let busy = (1..3_000_000).map(|entry| entry * 70);
        for steady in busy.chain([24 * HOUR * 1000]).map(|passed| began + passed) {
            assert_eq!(clock.real_time_at(steady), real_time);
            clock.applied_at(TODAY + HOUR, steady);
        }
        assert_eq!(clock.real_time_at(began + 102 * HOUR * 1000), RealTime::default());
    }

    #[test]
    fn after_a_restart_the_log_is_of_yesterday_and_the_cluster_tells_the_time() {
        let clock = clock();
        clock.applied_at(TODAY - 24 * HOUR, 5_000_000);
        assert!(!clock.is_known());
        assert_eq!(clock.at(6_000_000), TODAY - 24 * HOUR + 1000);
        tell(&clock, 7000, TODAY);
        assert!(clock.is_known());
        assert!(clock.at(8_000_000).abs_diff(TODAY + 1000) < 1000);
    }

    #[test]
    fn entries_that_are_applied_late_do_not_turn_the_time_back() {
        let clock = clock();
        clock.applied_at(TODAY, 0);
        clock.applied_at(TODAY + 10, 5_000_000);
        assert_eq!(clock.at(6_000_000), TODAY + 6000);
    }

    #[test]
    fn what_was_said_once_stays_said() {
        let clock = clock();
        clock.node.begin(TODAY * 1000);
        let said = clock.fix_ms();
        clock.node.begin((TODAY - HOUR) * 1000);
        assert_eq!(clock.now_ms(), said);
    }
}
