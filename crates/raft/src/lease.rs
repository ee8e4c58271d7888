//! Computes a leader's read lease from the requests that its followers have acknowledged.
//!
//! openraft has its own lease, but of one fixed length, and it matches acknowledgements to requests by log position,
//! which several requests may share. Here every acknowledgement is paired with the exact request that it answers, and
//! with the lease that this request asked for.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::AtomicU64,
    time::Duration,
};

use meridian_rt::clock::{Instant, Moment};
use parking_lot::Mutex;

/// When each follower was last known to follow, in one term.
#[derive(Default)]
pub(crate) struct LeaderLease {
    acks: Mutex<LeaseAcks>,
    /// See [`crate::Group::announced_commit`].
    pub(crate) announced_commit: AtomicU64,
}

#[derive(Default)]
struct LeaseAcks {
    term: u64,
    /// By follower: the send time of its newest acknowledged request, and the lease that this requested.
    sent_at: BTreeMap<u64, (Moment, Duration)>,
    /// Followers that are restoring a snapshot and cannot lead yet, with the send time of the newest request that was
    /// answered that way.
    restoring: BTreeMap<u64, Instant>,
}

impl LeaderLease {
    /// Records whether `node` is restoring a snapshot, from its response to the request sent at `sent_at`.
    pub(crate) fn restores(&self, node: u64, restores: bool, sent_at: Instant) {
        let restoring = &mut self.acks.lock().restoring;
        if restores {
            let latest = restoring.entry(node).or_insert(sent_at);
            *latest = sent_at.max(*latest);
        } else if restoring.get(&node).is_some_and(|latest| *latest < sent_at) {
            restoring.remove(&node);
        }
    }

    /// Whether `node` was restoring a snapshot at its last response.
    pub(crate) fn is_restoring(&self, node: u64) -> bool {
        self.acks.lock().restoring.contains_key(&node)
    }

    /// `node` has answered a request of the leader of `term` that was sent at `sent_at` and asked for `lease`.
    pub(crate) fn acknowledge(&self, term: u64, node: u64, sent_at: Moment, lease: Duration) {
        let mut acknowledged = self.acks.lock();
        if term < acknowledged.term {
            return;
        }
        if term > acknowledged.term {
            acknowledged.term = term;
            acknowledged.sent_at.clear();
        }
        let latest = acknowledged.sent_at.entry(node).or_insert((sent_at, lease));
        if sent_at.instant > latest.0.instant {
            *latest = (sent_at, lease);
        }
    }

    /// When `node` was last known to follow the leader of `term`.
    pub(crate) fn followed_at(&self, term: u64, node: u64) -> Option<Instant> {
        let acknowledged = self.acks.lock();
        (acknowledged.term == term)
            .then(|| acknowledged.sent_at.get(&node).map(|(sent_at, _)| sent_at.instant))?
    }

    /// Whether `leader` holds an unexpired lease in `term` from a majority of every voter set. Each lease counts for
    /// nine tenths of its requested length, to allow for clock drift.
    pub(crate) fn holds(&self, term: u64, voter_sets: &[BTreeSet<u64>], leader: u64, now: &Moment) -> bool {
        let acknowledged = self.acks.lock();
        let waits = |voter: &&u64| {
            **voter == leader
                || acknowledged.term == term
                    && acknowledged
                        .sent_at
                        .get(voter)
                        .is_some_and(|(sent_at, lease)| now.longest_since(sent_at) < *lease * 9 / 10)
        };
        !voter_sets.is_empty()
            && voter_sets.iter().all(|voters| voters.iter().filter(waits).count() > voters.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(400);

    fn set(voters: &[u64]) -> BTreeSet<u64> {
        voters.iter().copied().collect()
    }

    #[test]
    fn the_lease_is_a_majoritys() {
        let lease = LeaderLease::default();
        let start = Moment::now();
        let at = |ms| start + Duration::from_millis(ms);
        let holds = |ms| lease.holds(7, &[set(&[1, 2, 3, 4, 5])], 1, &at(ms));
        assert!(!holds(100));
        lease.acknowledge(7, 2, at(10), LEASE);
        assert!(!holds(100));
        lease.acknowledge(7, 3, at(30), LEASE);
        assert!(holds(365) && !holds(375));
        lease.acknowledge(7, 4, at(20), LEASE);
        assert!(holds(375) && !holds(385));
    }

    #[test]
    fn acknowledgements_of_another_term_do_not_count() {
        let lease = LeaderLease::default();
        let now = Moment::now();
        let sets = [set(&[1, 2, 3])];
        lease.acknowledge(3, 2, now, LEASE);
        assert!(!lease.holds(4, &sets, 1, &now));
        lease.acknowledge(4, 2, now, LEASE);
        lease.acknowledge(3, 3, now, LEASE);
        assert!(!lease.holds(3, &sets, 1, &now));
        assert!(lease.holds(4, &sets, 1, &now));
    }

    #[test]
    fn during_a_joint_change_both_majorities_are_needed() {
        let lease = LeaderLease::default();
        let now = Moment::now();
        let sets = [set(&[1, 2, 3]), set(&[4, 5, 6])];
        lease.acknowledge(1, 2, now, LEASE);
        assert!(!lease.holds(1, &sets, 1, &now));
        lease.acknowledge(1, 4, now, LEASE);
        lease.acknowledge(1, 5, now, LEASE);
        assert!(lease.holds(1, &sets, 1, &now));
    }

    #[test]
    fn only_an_answer_to_a_later_request_says_that_a_replica_has_restored_its_state() {
        let lease = LeaderLease::default();
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        lease.restores(2, true, at(20));
        lease.restores(2, false, at(10));
        assert!(lease.is_restoring(2) && !lease.is_restoring(3));
        lease.restores(2, true, at(15));
        lease.restores(2, false, at(20));
        assert!(lease.is_restoring(2));
        lease.restores(2, false, at(21));
        assert!(!lease.is_restoring(2));
    }

    #[test]
    fn a_single_voter_always_holds_its_lease() {
        let now = Moment::now();
        assert!(LeaderLease::default().holds(1, &[set(&[1])], 1, &now));
        assert!(!LeaderLease::default().holds(1, &[], 1, &now));
    }

    #[test]
    fn a_lease_holds_as_long_as_it_was_asked_for() {
        let lease = LeaderLease::default();
        let start = Moment::now();
        let sets = [set(&[1, 2, 3])];
        let holds = |ms| lease.holds(1, &sets, 1, &(start + Duration::from_millis(ms)));
        assert!(!holds(0));
        lease.acknowledge(1, 2, start, Duration::from_millis(1000));
        assert!(holds(899) && !holds(900));
        // The leader now requests a shorter lease. The newest one counts, although the old one would last longer.
        lease.acknowledge(1, 2, start + Duration::from_millis(100), LEASE);
        assert!(holds(459) && !holds(460));
        assert!(!lease.holds(2, &sets, 1, &start) && lease.holds(9, &[set(&[1])], 1, &start));
    }
}
