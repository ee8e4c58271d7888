//! Defines the timeouts for heartbeats, elections and leases.

use std::time::Duration;

/// The heartbeat interval and timeouts of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between an idle leader's heartbeats.
    pub heartbeat: Duration,
    /// The timeout of a vote request. Longer than two heartbeats.
    pub election_min: Duration,
    /// The leader's lease: no other node is elected for this long after a majority last heard from the leader.
    pub election_max: Duration,
    /// How long an election may take: two round trips and two syncs. A voter that has granted a pre-vote or a vote
    /// waits a multiple of it before it campaigns itself.
    pub stagger: Duration,
    /// A stream between two nodes is dropped if its messages stay unconfirmed for this long.
    pub receipt: Duration,
    /// Whether a leader keeps these timeouts even if it measures a shorter round trip.
    is_minimum: bool,
}

impl Default for Timing {
    /// For nodes in one region: a lost leader is replaced within half a second.
    fn default() -> Self {
        Timing {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(350),
            election_max: Duration::from_millis(400),
            stagger: Duration::from_millis(40),
            receipt: Duration::from_millis(1000),
            is_minimum: false,
        }
    }
}

impl Timing {
    /// Longer round-trip times are capped at this.
    pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(500);

    /// The timing for replicas with this round-trip time.
    ///
    /// Heartbeats are pipelined, so distance does not lengthen the silence that a follower sees. The lease grows by
    /// two round trips: the leader learns of each renewal one later, and a lost packet is sent again after another.
    pub fn for_round_trip(round_trip: Duration) -> Self {
        let local = Timing::default();
        Timing {
            heartbeat: local.heartbeat + round_trip,
            election_min: local.election_min + round_trip * 4,
            election_max: local.election_max + round_trip * 2,
            stagger: local.stagger + round_trip * 2,
            receipt: local.receipt + round_trip * 4,
            is_minimum: false,
        }
    }

    /// Like [`Timing::for_round_trip`], for a time that an operator has set: measurements can only lengthen it.
    pub fn at_least(round_trip: Duration) -> Self {
        Timing { is_minimum: true, ..Timing::for_round_trip(round_trip) }
    }

    /// The shortest round-trip time that a leader assumes.
    pub(crate) fn round_trip_min(&self) -> Duration {
        if self.is_minimum { self.round_trip().min(Timing::ROUND_TRIP_MAX) } else { Duration::ZERO }
    }

    /// The round-trip time that was passed to [`Timing::for_round_trip`].
    pub(crate) fn round_trip(&self) -> Duration {
        self.heartbeat.saturating_sub(Timing::default().heartbeat)
    }

    /// The timing of a leader that requests this lease.
    pub(crate) fn of_lease(lease: Duration) -> Timing {
        Timing::for_round_trip(lease.saturating_sub(Timing::default().election_max) / 2)
    }

    /// The lease that a leader requests, in milliseconds. Followers grant exactly that, so nodes may have different
    /// timings.
    pub(crate) fn lease_ms(&self) -> u64 {
        u64::try_from(self.election_max.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
    }

    /// The silence after which the first voter sends its pre-vote requests. Across regions they leave before the lease
    /// ends, so that their round trip overlaps it.
    pub(crate) fn pre_vote_after(&self) -> Duration {
        let local = Timing::default();
        local.election_max - self.round_trip().min(local.stagger)
    }

    /// The time between the first pre-votes of two voters. Across regions they overlap anyway, and each waits for the other's.
    pub(crate) fn rank_delay(&self) -> Duration {
        Timing::default().stagger.saturating_sub(self.round_trip() / 2)
    }

    /// How long before the end of its lease a voter grants a pre-vote: after the same silence as within a region.
    pub(crate) fn pre_vote_lead(&self) -> Duration {
        self.election_max.saturating_sub(Timing::default().election_max)
    }

    /// A follower that has been silent for this long (three heartbeats) is no target for a leadership transfer.
    pub(crate) fn silence(&self) -> Duration {
        self.heartbeat * 3
    }

    /// The interval between one voter's election attempts.
    pub(crate) fn retry(&self, voters: usize) -> Duration {
        self.stagger * u32::try_from(voters.max(3) + 1).unwrap_or(u32::MAX)
    }
}
