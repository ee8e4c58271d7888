//! How long silence is tolerated in a group: as long as its own messages need.
//!
//! The leader measures how long they take to the nearest majority of voters, and asks for leases that fit. A follower takes its times
//! from the lease that it is asked for, so the whole group has the same ones a moment later, and a group whose voters are near
//! each other replaces its leader quickly, wherever other nodes of the cluster are. What holds does not depend on it: every
//! lease counts as long as it was asked for.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use crate::{deferred_replication::DeferredReplication, leader_sync::LeaderSyncNotifier, timing::Timing};

/// A change of less is none: a busy machine answers later too.
const ROUND_TRIP_CHANGE_MIN: Duration = Duration::from_millis(10);

/// The times of a group, see the module.
#[derive(Debug)]
pub(crate) struct AdaptiveTimeouts {
    /// In microseconds.
    round_trip: AtomicU64,
    /// Who may get entries later.
    pub(crate) deferral: DeferredReplication,
    /// What a leader is not told yet.
    pub(crate) leader_sync: LeaderSyncNotifier,
}

impl AdaptiveTimeouts {
    /// What counts until something was measured.
    pub(crate) fn new(timing: Timing, deferral: DeferredReplication) -> AdaptiveTimeouts {
        let timeouts = AdaptiveTimeouts {
            round_trip: AtomicU64::new(0),
            deferral,
            leader_sync: LeaderSyncNotifier::default(),
        };
        timeouts.set(timing.round_trip());
        timeouts
    }

    /// The times now.
    pub(crate) fn timing(&self) -> Timing {
        Timing::for_round_trip(Duration::from_micros(self.round_trip.load(Ordering::Relaxed)))
    }

    fn set(&self, round_trip: Duration) {
        let micros = u64::try_from(round_trip.min(Timing::ROUND_TRIP_MAX).as_micros()).unwrap_or(u64::MAX);
        self.round_trip.store(micros, Ordering::Relaxed);
    }

    /// The leader's messages to the nearest majority take so long, there and back.
    pub(crate) fn measured(&self, round_trip: Duration) {
        let now = self.timing().round_trip();
        if round_trip.abs_diff(now) > ROUND_TRIP_CHANGE_MIN.max(now / 4) {
            tracing::debug!(?now, ?round_trip, "messages take longer or less long");
            self.set(if round_trip < ROUND_TRIP_CHANGE_MIN { Duration::ZERO } else { round_trip });
        }
    }

    /// The leader asks for such a lease.
    pub(crate) fn follow(&self, lease: Duration) {
        self.set(Timing::of_lease(lease).round_trip());
    }
}

#[cfg(test)]
mod tests {
    use meridian_rt::clock::Instant;

    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn timeouts(timing: Timing) -> AdaptiveTimeouts {
        AdaptiveTimeouts::new(timing, DeferredReplication::new(Duration::ZERO, Instant::now()))
    }

    #[test]
    fn followers_take_their_times_from_the_lease() {
        let (leader, follower) = (timeouts(Timing::default()), timeouts(Timing::for_round_trip(MS(200))));
        for round_trip in [0, 80, 215] {
            leader.measured(MS(round_trip));
            follower.follow(MS(leader.timing().lease_ms()));
            assert_eq!(leader.timing(), Timing::for_round_trip(MS(round_trip)));
            assert_eq!(follower.timing(), leader.timing());
        }
    }

    #[test]
    fn small_differences_change_nothing() {
        let timeouts = timeouts(Timing::for_round_trip(MS(80)));
        for round_trip in [75, 95, 99] {
            timeouts.measured(MS(round_trip));
            assert_eq!(timeouts.timing().round_trip(), MS(80));
        }
        timeouts.measured(MS(4));
        assert_eq!(timeouts.timing(), Timing::default(), "one region");
    }
}
