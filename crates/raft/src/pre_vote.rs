//! Standing for election: first the voters are asked whether they would elect this replica.
//!
//! openraft has such a round too, and refuses to begin one while the lease of the last leader lasts, as long as its settings
//! say. Here every group has a lease of its own length ([`crate::adaptive_timeout`]), so the question is asked here.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;

use crate::{
    network,
    replica::{RaftReplica, send_now},
    types::{RpcError, Vote, VoteRequest, VoteResponse},
};

/// What a replica knows of its own candidacy.
#[derive(Default)]
pub(crate) struct PreVote {
    /// The voters are being asked whether they would elect it.
    is_asking: AtomicBool,
    /// Another candidate that was told meanwhile that it would get this vote; 0: none.
    pub(crate) rival: AtomicU64,
    /// It has let a rival go first the last time.
    has_yielded: AtomicBool,
    /// Held while the replica begins to stand, and while it takes a request that asks for a lease. So a leader that is answered
    /// was heard before the candidacy, which then does not begin, or is refused.
    pub(crate) turn: Mutex<()>,
}

/// Stands for election if a majority would elect this replica. Does nothing while an earlier question is not answered.
pub(crate) fn stand(replica: &Arc<RaftReplica>) {
    if replica.pre_vote.is_asking.swap(true, Ordering::AcqRel) {
        return;
    }
    replica.pre_vote.rival.store(0, Ordering::Release);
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
    let wait = replica.timeouts.timing().election_min;
    let voters: BTreeSet<u64> = voter_sets.iter().flatten().copied().collect();
    let mut answers: FuturesUnordered<_> = voters
        .iter()
        .filter(|voter| **voter != replica.node.0)
        .map(|voter| {
            let peer = replica.links.peer(*voter);
            let question = question.clone();
            async move {
                let answer = network::ask(&replica.links, &peer, replica.shard.0, question, true, wait).await;
                (*voter, answer)
            }
        })
        .collect();
    let mut granted = BTreeSet::from([replica.node.0]);
    let mut newer = None;
    while !is_majority(&voter_sets, &granted) {
        let Some((voter, answer)) = answers.next().await else {
            return adopt(replica, newer).await;
        };
        note(voter, answer, &own, &mut granted, &mut newer);
    }
    if lets_rival_go_first(replica) {
        return;
    }
    let _turn = replica.pre_vote.turn.lock();
    if replica.is_promised() {
        // The last leader was heard while the others were asked, and counts on this replica again.
        return;
    }
    if send_now(replica.raft.trigger().elect(false)).is_none() {
        tracing::warn!(shard = %replica.shard, "no candidacy: the replica is overloaded");
    }
}

/// Whether another candidate is as far, and shall be elected. Two that ask for votes at the same time would get only their own,
/// again and again. The one with the lower number goes on; but only once, as it may be one that nobody else can hear.
fn lets_rival_go_first(replica: &RaftReplica) -> bool {
    let rival = replica.pre_vote.rival.load(Ordering::Acquire);
    let yields =
        rival != 0 && rival < replica.node.0 && !replica.pre_vote.has_yielded.load(Ordering::Acquire);
    replica.pre_vote.has_yielded.store(yields, Ordering::Release);
    yields
}

fn is_majority(voter_sets: &[BTreeSet<u64>], granted: &BTreeSet<u64>) -> bool {
    let majority = |voters: &BTreeSet<u64>| voters.intersection(granted).count() > voters.len() / 2;
    !voter_sets.is_empty() && voter_sets.iter().all(majority)
}

fn note(
    voter: u64,
    answer: Result<VoteResponse, RpcError>,
    own: &Vote,
    granted: &mut BTreeSet<u64>,
    newer: &mut Option<Vote>,
) {
    match answer {
        Ok(answer) if answer.vote_granted => {
            granted.insert(voter);
        }
        Ok(answer) => {
            let vote = Vote::new(answer.vote.leader_id.term, answer.vote.leader_id.voted_for);
            let newest = newer.as_ref().unwrap_or(own);
            if vote.leader_id.term > newest.leader_id.term {
                *newer = Some(vote);
            }
        }
        // Whoever does not answer does not vote either.
        Err(error) => tracing::debug!(voter, %error, "not asked"),
    }
}

/// Goes on from the newest term that a voter knows of: in an older one nobody would ever elect this replica.
async fn adopt(replica: &RaftReplica, newer: Option<Vote>) {
    let Some(vote) = newer.filter(|_| !replica.is_promised()) else { return };
    let mut request = VoteRequest::new(vote, replica.progress.last_logged());
    // No lease stands against it: this replica has just found that it may be a candidate.
    request.leadership_transfer = true;
    if let Err(error) = replica.raft.vote(request).await {
        tracing::debug!(shard = %replica.shard, %error, "the newer term was not taken over");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_of_voters_has_to_agree() {
        let set = |voters: &[u64]| voters.iter().copied().collect::<BTreeSet<u64>>();
        let sets = [set(&[1, 2, 3]), set(&[3, 4, 5])];
        assert!(!is_majority(&sets, &set(&[1, 2, 3])) && is_majority(&sets, &set(&[1, 3, 4])));
        assert!(!is_majority(&sets[..1], &set(&[1])) && is_majority(&[set(&[1])], &set(&[1])));
        assert!(!is_majority(&[], &set(&[1])));
    }
}
