//! Runs the pre-vote: before it starts an election, a replica asks the voters whether they would elect it.
//!
//! openraft has its own pre-vote, but does not start it during the last leader's lease, whose length is fixed in its
//! configuration. Here every group has its own lease length ([`crate::adaptive_timeout`]), so the pre-vote is done
//! here.
//!
//! Across regions two steps overlap the end of the lease. A rival's request counts as its grant, because it proves the same
//! silence. And the vote requests leave early enough to arrive as the lease ends. No lease gets shorter by that: a voter holds its
//! vote, and the candidate the responses, until their own leases have ended.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_rt::clock::Instant;
use meridian_topology::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    amnesia::{PreVoteTally, has_all_of},
    network::{self, VoteKind},
    replica::{RaftReplica, send_now},
    types::{LogId, Vote, VoteRequest},
};

/// A replica's pre-vote state.
#[derive(Default)]
pub(crate) struct PreVote {
    /// Whether a pre-vote is in flight, or the vote of its election is not yet synced.
    is_asking: AtomicBool,
    /// Whether a candidate that takes precedence has asked for a pre-vote meanwhile.
    has_rival: AtomicBool,
    /// The rivals that would yield to this replica, each with the arrival of its last request.
    supporters: watch::Sender<BTreeMap<u64, Instant>>,
    /// The term for which this replica last yielded to a rival.
    yielded_term: AtomicU64,
    /// Held while starting an election, and while accepting a request that asks for a lease. So either the lease is
    /// granted first and no election starts, or the election starts first and the leader is rejected.
    pub(crate) turn: Mutex<()>,
}

impl PreVote {
    /// Whether to leave the election for `term` to a concurrent candidate. Two simultaneous candidates would split the vote.
    /// A replica yields only once per term, as the other voters may be unable to reach its rival.
    fn yields(&self, term: u64) -> bool {
        self.has_rival.load(Ordering::Acquire) && self.yielded_term.swap(term, Ordering::AcqRel) != term
    }
}

/// Runs a pre-vote and starts an election if a majority grants it. Does nothing while a pre-vote is in flight.
pub(crate) fn stand(replica: &Arc<RaftReplica>) {
    if replica.pre_vote.is_asking.swap(true, Ordering::AcqRel) {
        return;
    }
    replica.pre_vote.has_rival.store(false, Ordering::Release);
    let replica = Arc::clone(replica);
    tokio::spawn(async move {
        let stop = replica.stop.clone();
        stop.run_until_cancelled(ask(&replica)).await;
        replica.pre_vote.is_asking.store(false, Ordering::Release);
    });
}

async fn ask(replica: &RaftReplica) {
    let (own, voter_sets) = replica.with_metrics(|metrics| {
        (metrics.vote, metrics.membership_config.membership().get_joint_config().clone())
    });
    let last = replica.progress.last_logged();
    let question = VoteRequest::new(Vote::new(own.leader_id.term + 1, replica.node.0), last);
    let asked = Instant::now();
    let mut newest = own;
    let mut tally = collect_grants(replica, &voter_sets, &question, &mut newest).await;
    let is_declared_lost = |voter: &&u64| replica.links.addresses.refuses(NodeId(**voter)).is_some();
    for voter in voter_sets.iter().flatten().filter(is_declared_lost) {
        tally.lost.insert(*voter);
    }
    let is_unanimous = tally.admit_doubters(&voter_sets);
    // A voter nearer to the old leader has heard it last up to half a round trip earlier, and the request takes the other half.
    let lead = longest_round_trip(replica, &tally.granted).min(replica.timeouts.timing().pre_vote_lead());
    let is_clean = tally.is_clean_quorum(&voter_sets, replica.node.0);
    if is_clean {
        replica.timeouts.granted_after(asked.elapsed());
    } else if !may_elect_unclean(replica, &voter_sets, tally) {
        return adopt(replica, Some(newest).filter(|newest| *newest != own)).await;
    }
    replica.wait_out_lease(lead).await;
    let has_voted_since = synced_term(replica).await.is_none_or(|term| term > own.leader_id.term);
    if has_voted_since || replica.pre_vote.yields(question.vote.leader_id.term) {
        return;
    }
    let term = question.vote.leader_id.term;
    replica.timeouts.tail_doubt.unanimous_term.store(if is_unanimous { term } else { 0 }, Ordering::Release);
    elect(replica, if is_clean { 0 } else { term }, lead);
    // On a slow disk, further elections would otherwise queue up behind this one's sync, and each supersede the last.
    synced_term(replica).await;
}

/// Asks the voters until a quorum has granted the pre-vote, or all have answered. Raises `newest` to the terms of refusals.
async fn collect_grants(
    replica: &RaftReplica,
    voter_sets: &[BTreeSet<u64>],
    question: &VoteRequest,
    newest: &mut Vote,
) -> PreVoteTally {
    let asked = Instant::now();
    let last = question.last_log_id;
    let has_amnesia = replica.timeouts.amnesia.lasts();
    let doubts_tail = replica.timeouts.tail_doubt.lasts();
    let kind = VoteKind { preliminary: true, unclean: has_amnesia || doubts_tail, unanimous: false };
    let wait = replica.timeouts.pre_vote_timeout();
    let voters: BTreeSet<u64> = voter_sets.iter().flatten().copied().collect();
    let mut answers: FuturesUnordered<_> = voters
        .iter()
        .filter(|voter| **voter != replica.node.0)
        .map(|voter| {
            let peer = replica.links.peer(*voter);
            let question = question.clone();
            async move {
                let answer = network::ask(&replica.links, &peer, replica.shard.0, question, kind, wait).await;
                (*voter, answer)
            }
        })
        .collect();
    let mut tally = PreVoteTally::default();
    tally.grant(replica.node.0, doubts_tail);
    tally.forgetful.extend(has_amnesia.then_some(replica.node.0));
    let mut supporters = replica.pre_vote.supporters.subscribe();
    let round_trip = replica.timeouts.timing().round_trip();
    loop {
        if !round_trip.is_zero() && !kind.unclean {
            let is_recent = |at: &Instant| *at > replica.leader_contact.at() && *at + round_trip > asked;
            tally.granted.extend(
                supporters
                    .borrow_and_update()
                    .iter()
                    .filter(|(voter, at)| voters.contains(voter) && is_recent(at))
                    .map(|(voter, _)| *voter),
            );
        }
        if tally.is_clean_quorum(voter_sets, replica.node.0) {
            break;
        }
        let (voter, answer) = tokio::select! {
            biased;
            next = answers.next() => if let Some(next) = next { next } else { break },
            Ok(()) = supporters.changed() => continue,
        };
        match answer {
            Ok((answer, state)) => {
                tally.add(voter, &answer, state, last);
                if state.has_amnesia
                    && answer.vote_granted
                    && has_all_of(replica.progress.log(), last, answer.last_log_id)
                {
                    tally.harmless.insert(voter);
                }
                if !answer.vote_granted && answer.vote.leader_id.term > newest.leader_id.term {
                    *newest = Vote::new(answer.vote.leader_id.term, answer.vote.leader_id.voted_for);
                }
            }
            // A voter that does not respond counts as a refusal.
            Err(error) => tracing::debug!(voter, %error, "the pre-vote request failed"),
        }
    }
    tally
}

/// The term once the replica has processed its queue and synced its vote; the metrics lag behind both. `None` if the
/// replica has stopped.
async fn synced_term(replica: &RaftReplica) -> Option<u64> {
    replica.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await.ok()
}

/// The round trip to the farthest of some voters.
fn longest_round_trip(replica: &RaftReplica, voters: &BTreeSet<u64>) -> Duration {
    let round_trips = replica.links.round_trips();
    voters.iter().filter_map(|voter| round_trips.get(&NodeId(*voter))).max().copied().unwrap_or_default()
}

/// Starts the election, at most `lead` before the end of the granted lease.
fn elect(replica: &RaftReplica, unclean_term: u64, lead: Duration) {
    let _turn = replica.pre_vote.turn.lock();
    if replica.is_promised(lead) {
        // The leader renewed its lease with this replica during the pre-vote.
        return;
    }
    // The replica rejects the old leader from here on, so the lease cannot grow any more.
    *replica.timeouts.own_vote_at.lock() = (!lead.is_zero()).then(|| replica.owed_until());
    replica.timeouts.amnesia.unclean_term.fetch_max(unclean_term, Ordering::AcqRel);
    if send_now(replica.raft.trigger().elect(false)).is_none() {
        tracing::warn!(shard = %replica.shard, "election not started: the replica is overloaded");
    }
}

/// Notes another candidate's pre-vote request. It takes precedence if its log is longer, or equally long and it is
/// earlier in the election order. Otherwise it would vote for this replica, unless its term is later.
pub(crate) fn note_rival(replica: &RaftReplica, candidate: u64, term: u64, last: Option<LogId>) {
    let precedence = |voter: u64, last| (last, Reverse((replica.election_rank(voter), voter)));
    if precedence(candidate, last) > precedence(replica.node.0, replica.progress.last_logged()) {
        replica.pre_vote.has_rival.store(true, Ordering::Release);
    } else if term <= replica.with_metrics(|metrics| metrics.current_term) + 1 {
        replica
            .pre_vote
            .supporters
            .send_modify(|supporters| _ = supporters.insert(candidate, Instant::now()));
    }
}

pub(crate) fn is_majority(voter_sets: &[BTreeSet<u64>], granted: &BTreeSet<u64>) -> bool {
    let majority = |voters: &BTreeSet<u64>| voters.intersection(granted).count() > voters.len() / 2;
    !voter_sets.is_empty() && voter_sets.iter().all(majority)
}

/// Whether the time for an [unclean election](crate::amnesia) has come.
fn may_elect_unclean(replica: &RaftReplica, voter_sets: &[BTreeSet<u64>], mut tally: PreVoteTally) -> bool {
    tally.forgetful.append(&mut tally.lost);
    let replicas = replica.with_metrics(|metrics| metrics.membership_config.membership().nodes().count());
    replica
        .timeouts
        .amnesia
        .has_waited(tally.unclean_delay(voter_sets, replica.node.0, replicas), replica.leader_contact.at())
}

/// Adopts the newest term that a voter reported: in an older one this replica could never be elected.
async fn adopt(replica: &RaftReplica, newer: Option<Vote>) {
    if replica.is_promised(Duration::ZERO) {
        return;
    }
    let Some(vote) = newer else { return };
    if let Err(error) = replica.vote(VoteRequest::new(vote, replica.progress.last_logged())).await {
        tracing::debug!(shard = %replica.shard, %error, "the newer term was not adopted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_yields_once_in_every_term() {
        let pre_vote = PreVote::default();
        assert!(!pre_vote.yields(2));
        pre_vote.has_rival.store(true, Ordering::Release);
        assert_eq!([2, 2, 3, 4].map(|term| pre_vote.yields(term)), [true, false, true, true]);
    }

    #[test]
    fn every_set_of_voters_has_to_agree() {
        let set = |voters: &[u64]| voters.iter().copied().collect::<BTreeSet<u64>>();
        let sets = [set(&[1, 2, 3]), set(&[3, 4, 5])];
        assert!(!is_majority(&sets, &set(&[1, 2, 3])) && is_majority(&sets, &set(&[1, 3, 4])));
        assert!(!is_majority(&sets[..1], &set(&[1])) && is_majority(&[set(&[1])], &set(&[1])));
        assert!(!is_majority(&[], &set(&[1])));
    }
}
