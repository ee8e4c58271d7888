//! A leader's lease, from what its followers really acknowledged.
//!
//! openraft keeps a lease of its own, but counts it from the sending time of the newest request that *ends* where the
//! acknowledged one ends; a request without entries, sent after the follower had received the acknowledged one, then
//! stretches the lease past the follower's. Reads must not depend on that, so here every acknowledgement is paired
//! with the very request that it answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use meridian_rt::clock::{Instant, Moment};
use parking_lot::Mutex;

/// When each follower was last known to follow, in one term.
#[derive(Default)]
pub(crate) struct LeaderLease(Mutex<LeaseAcks>);

#[derive(Default)]
struct LeaseAcks {
    term: u64,
    /// And the lease that it was asked for.
    sent_at: BTreeMap<u64, (Moment, Duration)>,
    /// Who follows, and could not lead yet; and when the newest request was sent that was answered so.
    restoring: BTreeMap<u64, Instant>,
}

impl LeaderLease {
    /// `node` says whether it restores its state, in answer to what was sent at `sent_at`.
    pub(crate) fn restores(&self, node: u64, restores: bool, sent_at: Instant) {
        let restoring = &mut self.0.lock().restoring;
        if restores {
            let latest = restoring.entry(node).or_insert(sent_at);
            *latest = sent_at.max(*latest);
        } else if restoring.get(&node).is_some_and(|latest| *latest < sent_at) {
            restoring.remove(&node);
        }
    }

    /// Whether `node` restored its state when it last answered.
    pub(crate) fn is_restoring(&self, node: u64) -> bool {
        self.0.lock().restoring.contains_key(&node)
    }

    /// `node` has answered a request of the leader of `term` that was sent at `sent_at` and asked for `lease`.
    pub(crate) fn acknowledge(&self, term: u64, node: u64, sent_at: Moment, lease: Duration) {
        let mut acknowledged = self.0.lock();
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
        let acknowledged = self.0.lock();
        (acknowledged.term == term)
            .then(|| acknowledged.sent_at.get(&node).map(|(sent_at, _)| sent_at.instant))?
    }

    /// Whether a majority of every set of voters elects nobody else than `leader` in `term` yet. Each lease counts as long as it
    /// was asked for, less what two clocks may drift apart in that time.
    pub(crate) fn holds(&self, term: u64, voter_sets: &[BTreeSet<u64>], leader: u64, now: &Moment) -> bool {
        let acknowledged = self.0.lock();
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

    /// How long ago a majority of every set of voters is known to have followed `leader` in `term`. Counted by the clock that
    /// counts most: a machine that stood still must not take an old lease for a new one.
    pub(crate) fn quiet_for(
        &self,
        term: u64,
        voter_sets: &[BTreeSet<u64>],
        leader: u64,
        now: &Moment,
    ) -> Option<Duration> {
        let acknowledged = self.0.lock();
        let quiet = |voter: &u64| {
            if *voter == leader {
                return Some(Duration::ZERO);
            }
            let (sent_at, _) = (acknowledged.term == term).then(|| acknowledged.sent_at.get(voter))??;
            Some(now.longest_since(sent_at))
        };
        let mut longest = Duration::ZERO;
        for voters in voter_sets {
            let mut times: Vec<Duration> = voters.iter().filter_map(quiet).collect();
            times.sort_unstable();
            longest = longest.max(*times.get(voters.len() / 2)?);
        }
        (!voter_sets.is_empty()).then_some(longest)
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
        let quiet_for = || lease.quiet_for(7, &[set(&[1, 2, 3, 4, 5])], 1, &at(100));
        assert_eq!(quiet_for(), None);
        lease.acknowledge(7, 2, at(10), LEASE);
        assert_eq!(quiet_for(), None);
        lease.acknowledge(7, 3, at(30), LEASE);
        assert_eq!(quiet_for(), Some(Duration::from_millis(90)));
        lease.acknowledge(7, 4, at(20), LEASE);
        assert_eq!(quiet_for(), Some(Duration::from_millis(80)));
    }

    #[test]
    fn acknowledgements_of_another_term_do_not_count() {
        let lease = LeaderLease::default();
        let now = Moment::now();
        let sets = [set(&[1, 2, 3])];
        lease.acknowledge(3, 2, now, LEASE);
        assert_eq!(lease.quiet_for(4, &sets, 1, &now), None);
        lease.acknowledge(4, 2, now, LEASE);
        lease.acknowledge(3, 3, now, LEASE);
        assert_eq!(lease.quiet_for(3, &sets, 1, &now), None);
        assert_eq!(lease.quiet_for(4, &sets, 1, &now), Some(Duration::ZERO));
    }

    #[test]
    fn during_a_joint_change_both_majorities_are_needed() {
        let lease = LeaderLease::default();
        let now = Moment::now();
        let sets = [set(&[1, 2, 3]), set(&[4, 5, 6])];
        lease.acknowledge(1, 2, now, LEASE);
        assert_eq!(lease.quiet_for(1, &sets, 1, &now), None);
        lease.acknowledge(1, 4, now, LEASE);
        lease.acknowledge(1, 5, now, LEASE);
        assert_eq!(lease.quiet_for(1, &sets, 1, &now), Some(Duration::ZERO));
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
        assert_eq!(LeaderLease::default().quiet_for(1, &[set(&[1])], 1, &now), Some(Duration::ZERO));
        assert_eq!(LeaderLease::default().quiet_for(1, &[], 1, &now), None);
    }

    #[test]
    fn a_lease_holds_as_long_as_it_was_asked_for() {
        let (lease, start, sets) = (LeaderLease::default(), Moment::now(), [set(&[1, 2, 3])]);
        let holds = |ms| lease.holds(1, &sets, 1, &(start + Duration::from_millis(ms)));
        assert!(!holds(0));
        lease.acknowledge(1, 2, start, Duration::from_millis(1000));
        assert!(holds(899) && !holds(900));
        // The leader asks for less from now on: the new lease counts, though the old one lasts longer.
        lease.acknowledge(1, 2, start + Duration::from_millis(100), LEASE);
        assert!(holds(459) && !holds(460));
        assert!(!lease.holds(2, &sets, 1, &start) && lease.holds(9, &[set(&[1])], 1, &start));
    }
}
