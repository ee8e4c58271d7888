//! Adapts a group's election timeouts and lease length to its own round-trip time.
//!
//! The leader measures the round trip to the nearest majority of voters and requests leases to match. Followers derive
//! their timeouts from the requested lease, so the whole group soon agrees, and a group whose voters are close
//! together fails over quickly however far away other nodes are. Safety does not depend on it: every lease lasts as
//! long as was requested.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use crate::{
    amnesia::Amnesia, deferred_replication::DeferredReplication, leader_sync::LeaderSyncNotifier,
    lost_tail::TailDoubt, pending_syncs::PendingSyncs, timing::Timing, voter_logs::VoterLogs,
};

/// Smaller changes of the round-trip time are ignored: a busy machine also answers late.
const ROUND_TRIP_CHANGE_MIN: Duration = Duration::from_millis(10);

/// A group's current timing, with the other replication state that its log store and sessions share.
#[derive(Debug)]
pub(crate) struct AdaptiveTimeouts {
    /// The round-trip time from which the timeouts are derived, in microseconds.
    round_trip: AtomicU64,
    /// The configured lower bound of the measurements.
    round_trip_min: Duration,
    /// Whether the round-trip time comes from a measurement, of this replica or of a leader.
    is_measured: AtomicBool,
    /// Decides which followers may get entries late.
    pub(crate) deferral: DeferredReplication,
    /// Holds back the notification of the leader's own log sync.
    pub(crate) leader_sync: LeaderSyncNotifier,
    pub(crate) pending_syncs: PendingSyncs,
    /// The ends of the followers' logs, from their votes.
    pub(crate) voter_logs: VoterLogs,
    pub(crate) amnesia: Amnesia,
    pub(crate) tail_doubt: TailDoubt,
    /// The end of the lease that this replica had granted when it began its last election.
    pub(crate) own_vote_at: parking_lot::Mutex<Option<meridian_rt::clock::Instant>>,
}

impl AdaptiveTimeouts {
    /// Starts with `timing`, which applies until the first measurement.
    pub(crate) fn new(timing: Timing, deferral: DeferredReplication) -> AdaptiveTimeouts {
        let timeouts = AdaptiveTimeouts {
            round_trip: AtomicU64::new(0),
            round_trip_min: timing.round_trip_min(),
            is_measured: AtomicBool::new(false),
            deferral,
            leader_sync: LeaderSyncNotifier::default(),
            pending_syncs: PendingSyncs::default(),
            voter_logs: VoterLogs::default(),
            amnesia: Amnesia::default(),
            tail_doubt: TailDoubt::default(),
            own_vote_at: parking_lot::Mutex::default(),
        };
        timeouts.set(timing.round_trip());
        timeouts
    }

    /// The current timeouts.
    pub(crate) fn timing(&self) -> Timing {
        Timing::for_round_trip(Duration::from_micros(self.round_trip.load(Ordering::Relaxed)))
    }

    fn set(&self, round_trip: Duration) {
        let micros = u64::try_from(round_trip.min(Timing::ROUND_TRIP_MAX).as_micros()).unwrap_or(u64::MAX);
        self.round_trip.store(micros, Ordering::Relaxed);
    }

    /// The timeout of a pre-vote. Before the first measurement, the voters may be at any distance.
    pub(crate) fn pre_vote_timeout(&self) -> Duration {
        let margin =
            if self.is_measured.load(Ordering::Relaxed) { Duration::ZERO } else { Timing::ROUND_TRIP_MAX };
        self.timing().election_min + margin
    }

    /// On a candidate: records that a majority has granted its pre-vote after `took`. Only a time beyond the usual timeout
    /// counts, because it may include a handshake.
    pub(crate) fn granted_after(&self, took: Duration) {
        if took > self.timing().election_min && !self.is_measured.load(Ordering::Relaxed) {
            self.measured(took);
        }
    }

    /// On the leader: records the round-trip time to the nearest majority.
    pub(crate) fn measured(&self, round_trip: Duration) {
        self.is_measured.store(true, Ordering::Relaxed);
        let round_trip = round_trip.max(self.round_trip_min);
        let now = self.timing().round_trip();
        if now < self.round_trip_min || round_trip.abs_diff(now) > ROUND_TRIP_CHANGE_MIN.max(now / 4) {
            tracing::debug!(?now, ?round_trip, "the round-trip time has changed");
            self.set(if round_trip < ROUND_TRIP_CHANGE_MIN { self.round_trip_min } else { round_trip });
        }
    }

    /// On a follower: derives the timeouts from the lease that the leader requests.
    pub(crate) fn follow(&self, lease: Duration) {
        self.is_measured.store(true, Ordering::Relaxed);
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
        let leader = timeouts(Timing::default());
        let follower = timeouts(Timing::for_round_trip(MS(200)));
        for round_trip in [0, 80, 215] {
            leader.measured(MS(round_trip));
            follower.follow(MS(leader.timing().lease_ms()));
            assert_eq!(leader.timing(), Timing::for_round_trip(MS(round_trip)));
            assert_eq!(follower.timing(), leader.timing());
        }
    }

    #[test]
    fn a_configured_round_trip_is_never_undercut() {
        let timeouts = timeouts(Timing::at_least(MS(80)));
        timeouts.follow(MS(Timing::for_round_trip(MS(70)).lease_ms()));
        for (measured, used) in [(1, 80), (200, 200), (30, 80)] {
            timeouts.measured(MS(measured));
            assert_eq!(timeouts.timing().round_trip(), MS(used));
        }
    }

    #[test]
    fn only_the_first_pre_vote_waits_for_any_distance() {
        let timeouts = timeouts(Timing::default());
        timeouts.granted_after(MS(300));
        assert_eq!((timeouts.timing(), timeouts.pre_vote_timeout()), (Timing::default(), MS(850)));
        timeouts.granted_after(MS(400));
        assert_eq!(timeouts.timing().round_trip(), MS(400));
        timeouts.measured(MS(1));
        assert_eq!(timeouts.pre_vote_timeout(), Timing::default().election_min);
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
