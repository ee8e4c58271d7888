//! Keeps a replica with *amnesia* out of elections: one that has crashed, and may have forgotten [volatile](crate::volatile)
//! entries that it had acknowledged.
//!
//! Amnesia ends when the replica has a leader's log as of some moment after the crash. If so many voters have it that the others
//! are no quorum, the group holds an *unclean election*, in which they vote too. The winner's first entry says so, and no replica
//! recovers without that entry, so no later leader can hide the loss.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use meridian_rt::clock::Instant;
use parking_lot::Mutex;

use crate::{
    pre_vote::is_majority,
    types::{LogId, VoteResponse},
    wire,
};

/// A group with several replicas has had no leader for at least this long before an unclean election. A replica that is less
/// stale therefore holds no lost history.
pub const UNCLEAN_ELECTION_DELAY: Duration = Duration::from_secs(1);
/// How long an unclean election waits for silent voters, whose logs may be longer.
const SILENT_VOTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it waits for a better candidate, which may be unable to win.
const LAST_RESORT_DELAY: Duration = Duration::from_secs(9);

/// A replica's amnesia, and its part in that of the others.
#[derive(Debug, Default)]
pub(crate) struct Amnesia {
    lasts: AtomicBool,
    /// The entry that ends it.
    ends_at: Mutex<Option<LogId>>,
    /// The index of the last append, which a leader tells its followers; 0 until it has had a volatile entry.
    pub(crate) last_index: AtomicU64,
    /// The term of this replica's last unclean election; 0 for none.
    pub(crate) unclean_term: AtomicU64,
    /// Since when all its pre-votes have shown that only an unclean election is possible.
    stuck_since: Mutex<Option<Instant>>,
}

impl Amnesia {
    pub(crate) fn lasts(&self) -> bool {
        self.lasts.load(Ordering::Acquire)
    }

    pub(crate) fn set(&self, lasts: bool) {
        self.lasts.store(lasts, Ordering::Release);
    }

    pub(crate) fn is_unclean(&self, term: u64) -> bool {
        term != 0 && self.unclean_term.load(Ordering::Acquire) == term
    }

    /// Notes an accepted request from a leader whose log ended at `leader_last`. This replica's now ends at `own_last`.
    pub(crate) fn follow(&self, leader_last: LogId, own_last: Option<LogId>) {
        let mut ends_at = self.ends_at.lock();
        let earlier = ends_at.filter(|known| wire::term_of(known) == wire::term_of(&leader_last));
        *ends_at = Some(earlier.map_or(leader_last, |known| known.min(leader_last)));
        if own_last >= *ends_at {
            self.set(false);
        }
    }

    /// Whether an unclean election has been possible for `delay`, without a leader since `leader_contact`.
    pub(crate) fn has_waited(&self, delay: Option<Duration>, leader_contact: Instant) -> bool {
        let mut since = self.stuck_since.lock();
        since.take_if(|since| delay.is_none() || *since < leader_contact);
        delay.is_some_and(|delay| since.get_or_insert_with(Instant::now).elapsed() >= delay)
    }
}

/// The answers to one pre-vote, including the candidate's own.
#[derive(Debug, Default)]
pub(crate) struct PreVoteTally {
    pub(crate) granted: BTreeSet<u64>,
    /// The voters that have amnesia, or have lost their data for good.
    pub(crate) forgetful: BTreeSet<u64>,
    has_longer_log: bool,
}

impl PreVoteTally {
    /// Adds an answer to a candidate whose log ends at `last`.
    pub(crate) fn add(&mut self, voter: u64, answer: &VoteResponse, has_amnesia: bool, last: Option<LogId>) {
        self.granted.extend(answer.vote_granted.then_some(voter));
        self.forgetful.extend(has_amnesia.then_some(voter));
        self.has_longer_log |= answer.last_log_id > last;
    }

    /// Whether the candidate can be elected without any voter that has amnesia.
    pub(crate) fn is_clean_quorum(&self, voter_sets: &[BTreeSet<u64>], candidate: u64) -> bool {
        !self.forgetful.contains(&candidate) && is_majority(voter_sets, &(&self.granted - &self.forgetful))
    }

    /// How long the candidate must wait before an unclean election; `None` if it must hold none. A silent voter may be running
    /// with all writes, so it counts towards a clean quorum.
    pub(crate) fn unclean_delay(&self, voter_sets: &[BTreeSet<u64>], replicas: usize) -> Option<Duration> {
        let voters: BTreeSet<u64> = voter_sets.iter().flatten().copied().collect();
        if !is_majority(voter_sets, &self.granted) {
            return None;
        }
        let unharmed = &voters - &self.forgetful;
        if is_majority(voter_sets, &unharmed) {
            // With an older membership in their logs, they may be no quorum. The candidate has all their entries.
            return self.granted.is_superset(&unharmed).then_some(LAST_RESORT_DELAY);
        }
        Some(match self.granted.is_superset(&voters) {
            true if replicas == 1 => Duration::ZERO,
            true => UNCLEAN_ELECTION_DELAY,
            false if self.has_longer_log => LAST_RESORT_DELAY,
            false => SILENT_VOTER_TIMEOUT,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_is_unclean_only_if_no_other_quorum_can_form() {
        let sets = [BTreeSet::from([1, 2, 3])];
        let judged = |granted: &[u64], forgetful: &[u64]| {
            let [granted, forgetful] = [granted, forgetful].map(|nodes| nodes.iter().copied().collect());
            let tally = PreVoteTally { granted, forgetful, has_longer_log: false };
            (tally.is_clean_quorum(&sets, 1), tally.unclean_delay(&sets, 3))
        };
        assert!(judged(&[1, 2], &[3]).0);
        assert_eq!(judged(&[1, 2], &[2]), (false, None));
        assert_eq!(judged(&[1, 2, 3], &[1]), (false, Some(LAST_RESORT_DELAY)));
        assert_eq!(judged(&[1], &[1, 2, 3]), (false, None));
        assert_eq!(judged(&[1, 2], &[1, 2]), (false, Some(SILENT_VOTER_TIMEOUT)));
        assert_eq!(judged(&[1, 2, 3], &[2, 3]), (false, Some(UNCLEAN_ELECTION_DELAY)));
    }

    #[test]
    fn amnesia_ends_at_the_first_known_end_of_the_leaders_log() {
        let amnesia = Amnesia::default();
        amnesia.set(true);
        for (leader_index, own) in [(10, wire::log_id(1, 50)), (20, wire::log_id(2, 9))] {
            amnesia.follow(wire::log_id(2, leader_index), Some(own));
            assert!(amnesia.lasts());
        }
        amnesia.follow(wire::log_id(2, 30), Some(wire::log_id(2, 10)));
        assert!(!amnesia.lasts());
    }
}
