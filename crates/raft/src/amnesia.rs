//! Keeps a replica with *amnesia* out of elections: one that has crashed, and may have forgotten [volatile](crate::volatile)
//! entries that it had acknowledged.
//!
//! Amnesia ends when the replica has a leader's log as of some moment after the crash. If the voters without it elect nobody for
//! a while, the group holds an *unclean election*, in which the others vote too. It loses no synced entry, because a majority
//! has that on disk. If it [may have lost](has_all_of) a volatile one, the winner's first entry says so. No replica recovers
//! without that entry, so no later leader can hide the loss.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use meridian_rt::clock::Instant;
use meridian_storage::GroupLog;
use parking_lot::Mutex;

use crate::{
    network::VoterState,
    pre_vote::is_majority,
    types::{LogId, VoteResponse, is_volatile},
    wire,
};

/// A group with several replicas has had no leader for at least this long before an unclean election. A replica that is less
/// stale therefore holds no lost history.
pub const UNCLEAN_ELECTION_DELAY: Duration = Duration::from_secs(1);
/// How long an unclean election waits for silent voters, whose logs may be longer.
const SILENT_VOTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it waits instead if the voters without amnesia are a quorum, which may yet elect a leader that has all writes.
const CLEAN_QUORUM_TIMEOUT: Duration = Duration::from_secs(9);
/// How much longer it waits for a voter with a longer log, which may be unable to win.
const BETTER_CANDIDATE_TIMEOUT: Duration = Duration::from_secs(6);

/// Whether a candidate has all that a voter with amnesia has forgotten. Their logs end at `own` and at `voter`.
///
/// An entry that is not volatile is synced before it or any later one is acknowledged. So if the voter lacks such an entry, it
/// has acknowledged only earlier ones. `false` if that cannot be told from the candidate's last entry.
pub(crate) fn has_all_of(log: &GroupLog, own: Option<LogId>, voter: Option<LogId>) -> bool {
    let Some((own, _)) = own.zip(voter).filter(|(own, voter)| own > voter) else { return false };
    // The entry may have been purged or replaced meanwhile.
    let Ok(read) = log.entries(own.index()..own.index() + 1, usize::MAX) else { return false };
    let mut entries = read.into_iter().map(wire::entry_from_log);
    matches!(entries.next(), Some(Ok(entry)) if entry.log_id == own && !is_volatile(&entry))
}

/// The entry with which a replica has a leader's log as of some moment after its start.
#[derive(Debug, Default)]
pub(crate) struct CatchUp(Mutex<Option<LogId>>);

impl CatchUp {
    /// Notes an accepted request from a leader whose log ended at `leader_last`. This replica's now ends at `own_last`.
    pub(crate) fn is_reached(&self, leader_last: LogId, own_last: Option<LogId>) -> bool {
        let mut ends_at = self.0.lock();
        let earlier = ends_at.filter(|known| wire::term_of(known) == wire::term_of(&leader_last));
        *ends_at = Some(earlier.map_or(leader_last, |known| known.min(leader_last)));
        own_last >= *ends_at
    }
}

/// A replica's amnesia, and its part in that of the others.
#[derive(Debug, Default)]
pub(crate) struct Amnesia {
    lasts: AtomicBool,
    catch_up: CatchUp,
    /// The index of the last append, which a leader tells its followers.
    pub(crate) last_index: AtomicU64,
    /// The term of this replica's last unclean election; 0 for none.
    pub(crate) unclean_term: AtomicU64,
    /// The last term in which it got the vote of a replica that may have forgotten entries which it lacks; 0 for none.
    pub(crate) lossy_term: AtomicU64,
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

    /// Whether this replica, as the leader of `term`, may lack acknowledged entries.
    pub(crate) fn may_have_lost(&self, term: u64) -> bool {
        self.lasts() || term != 0 && self.lossy_term.load(Ordering::Acquire) == term
    }

    /// Notes an accepted request from a leader whose log ended at `leader_last`. This replica's now ends at `own_last`.
    pub(crate) fn follow(&self, leader_last: LogId, own_last: Option<LogId>) {
        if self.catch_up.is_reached(leader_last, own_last) {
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
    /// The forgetful voters that have granted it, and have forgotten nothing that the candidate [lacks](has_all_of).
    pub(crate) harmless: BTreeSet<u64>,
    /// The voters that have granted it, but [doubt their tails](crate::lost_tail). They are not among `granted`.
    pub(crate) in_doubt: BTreeSet<u64>,
    /// The voters that have lost their data for good.
    pub(crate) lost: BTreeSet<u64>,
    has_longer_log: bool,
}

impl PreVoteTally {
    /// Adds an answer to a candidate whose log ends at `last`.
    pub(crate) fn add(&mut self, voter: u64, answer: &VoteResponse, state: VoterState, last: Option<LogId>) {
        if answer.vote_granted {
            self.grant(voter, state.doubts_tail);
        }
        self.forgetful.extend(state.has_amnesia.then_some(voter));
        self.lost.extend(state.has_lost_data.then_some(voter));
        self.has_longer_log |= answer.last_log_id > last;
    }

    pub(crate) fn grant(&mut self, voter: u64, doubts_tail: bool) {
        if doubts_tail { &mut self.in_doubt } else { &mut self.granted }.insert(voter);
    }

    /// Counts the grants of the voters in doubt if the pre-vote is unanimous, and returns whether there are any such.
    pub(crate) fn admit_doubters(&mut self, voter_sets: &[BTreeSet<u64>]) -> bool {
        let agrees =
            |voter| [&self.granted, &self.in_doubt, &self.lost].iter().any(|some| some.contains(voter));
        let is_admitted = !self.in_doubt.is_empty() && voter_sets.iter().flatten().all(agrees);
        if is_admitted {
            self.granted.append(&mut self.in_doubt);
        }
        is_admitted
    }

    /// Whether the candidate can be elected without any voter that has amnesia.
    pub(crate) fn is_clean_quorum(&self, voter_sets: &[BTreeSet<u64>], candidate: u64) -> bool {
        let clean = &self.granted - &self.forgetful;
        clean.contains(&candidate) && is_majority(voter_sets, &clean)
    }

    /// How long `candidate` must wait before an unclean election; `None` if it cannot win one. A silent voter may be running
    /// with all writes, so it counts towards a clean quorum.
    pub(crate) fn unclean_delay(
        &self,
        voter_sets: &[BTreeSet<u64>],
        candidate: u64,
        replicas: usize,
    ) -> Option<Duration> {
        let voters: BTreeSet<u64> = voter_sets.iter().flatten().copied().collect();
        if !self.granted.contains(&candidate) || !is_majority(voter_sets, &self.granted) {
            return None;
        }
        let doubtful = &self.forgetful - &self.harmless;
        if !doubtful.contains(&candidate) && is_majority(voter_sets, &(&self.granted - &doubtful)) {
            return Some(UNCLEAN_ELECTION_DELAY);
        }
        let delay = if is_majority(voter_sets, &(&voters - &self.forgetful)) {
            CLEAN_QUORUM_TIMEOUT
        } else if !self.granted.is_superset(&voters) {
            SILENT_VOTER_TIMEOUT
        } else if replicas > 1 {
            UNCLEAN_ELECTION_DELAY
        } else {
            Duration::ZERO
        };
        Some(if self.has_longer_log { delay + BETTER_CANDIDATE_TIMEOUT } else { delay })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(granted: &[u64], forgetful: &[u64]) -> PreVoteTally {
        let [granted, forgetful] = [granted, forgetful].map(|nodes| nodes.iter().copied().collect());
        PreVoteTally { granted, forgetful, ..PreVoteTally::default() }
    }

    #[test]
    fn any_majority_elects_and_waits_the_longer_the_more_another_could_save() {
        let sets = [BTreeSet::from([1, 2, 3])];
        let judged =
            |tally: PreVoteTally| (tally.is_clean_quorum(&sets, 1), tally.unclean_delay(&sets, 1, 3));
        assert!(judged(tally(&[1, 2], &[3])).0);
        assert_eq!(judged(tally(&[1], &[1, 2, 3])), (false, None));
        assert_eq!(judged(tally(&[1, 2], &[2])), (false, Some(CLEAN_QUORUM_TIMEOUT)));
        assert_eq!(judged(tally(&[1, 2, 3], &[1])), (false, Some(CLEAN_QUORUM_TIMEOUT)));
        assert_eq!(judged(tally(&[1, 2], &[1, 2])), (false, Some(SILENT_VOTER_TIMEOUT)));
        assert_eq!(judged(tally(&[1, 2, 3], &[2, 3])), (false, Some(UNCLEAN_ELECTION_DELAY)));
        let outdone = PreVoteTally { has_longer_log: true, ..tally(&[1, 2], &[2]) };
        assert_eq!(judged(outdone), (false, Some(CLEAN_QUORUM_TIMEOUT + BETTER_CANDIDATE_TIMEOUT)));
        let lossless = PreVoteTally { harmless: [2].into(), ..tally(&[1, 2], &[2]) };
        assert_eq!(judged(lossless), (false, Some(UNCLEAN_ELECTION_DELAY)));
    }

    #[test]
    fn voters_in_doubt_count_only_if_no_other_can_have_a_longer_log() {
        let sets = [BTreeSet::from([1, 2, 3, 4, 5])];
        let elects = |granted: &[u64], in_doubt: &[u64], lost: &[u64]| {
            let [in_doubt, lost] = [in_doubt, lost].map(|nodes| nodes.iter().copied().collect());
            let mut tally = PreVoteTally { in_doubt, lost, ..tally(granted, &[]) };
            tally.admit_doubters(&sets);
            tally.is_clean_quorum(&sets, 1) || tally.unclean_delay(&sets, 1, 5).is_some()
        };
        assert!(elects(&[1, 2, 3], &[4], &[]));
        assert!(!elects(&[1, 2], &[3, 4], &[]));
        assert!(!elects(&[2, 3, 4], &[1], &[]), "the candidate's own vote would count");
        assert!(elects(&[], &[1, 2, 3, 4, 5], &[]));
        assert!(elects(&[1, 2], &[3], &[4, 5]));
        assert!(!elects(&[1], &[2], &[3, 4, 5]));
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
