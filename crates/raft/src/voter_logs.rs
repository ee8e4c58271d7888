//! Lets a new leader skip the search for the end of each follower's log, which the follower's vote has told it.
//!
//! openraft tries the end of its own log, and then finds a shorter log's end by binary search, with one round trip per step.
//! Here the steps are answered locally, so the first request that is sent fits the follower's log. A local answer confirms
//! only entries of earlier terms. Those commit nothing and grant no lease, and a wrong one would end in an ordinary
//! conflict.
//!
//! The search ends with a local answer too. openraft accepts proposals only once a quorum has answered its leader, and sends
//! them without waiting only once the search is over.

use std::collections::BTreeMap;

use openraft::raft::{AppendError, ConflictHint};
use parking_lot::Mutex;

use crate::types::{AppendRequest, AppendResult, LogId, VoteRequest, VoteResponse};

/// The last log ids that voters have reported to this replica as a candidate.
#[derive(Debug, Default)]
pub(crate) struct VoterLogs(Mutex<BTreeMap<u64, VoterLog>>);

#[derive(Clone, Copy, Debug)]
struct VoterLog {
    /// The term of the election.
    term: u64,
    /// The voter's last entry, which this replica has too. `None` once something was sent that may have changed its log.
    last: Option<LogId>,
    /// A local answer has confirmed that entry.
    is_confirmed: bool,
}

impl VoterLogs {
    /// Records a voter's response. It is of use if the voter's last entry is from the same leader as the candidate's,
    /// because then its log is a prefix of the candidate's.
    pub(crate) fn voted(&self, voter: u64, request: &VoteRequest, response: &VoteResponse) {
        let term = request.vote.leader_id.term;
        let is_prefix = |last: &LogId| {
            request
                .last_log_id
                .is_some_and(|own| own.leader_id == last.leader_id && last.index() <= own.index())
        };
        let mut logs = self.0.lock();
        // A late response must not replace the note that replication has begun.
        if logs.get(&voter).is_none_or(|known| known.term < term) {
            let last = response.last_log_id.filter(|last| response.vote_granted && is_prefix(last));
            logs.insert(voter, VoterLog { term, last, is_confirmed: false });
        }
    }

    /// Notes that the leader of `term` is sending entries or a snapshot to a voter.
    pub(crate) fn forget(&self, voter: u64, term: u64) {
        let mut logs = self.0.lock();
        if logs.get(&voter).is_none_or(|known| known.term <= term) {
            logs.insert(voter, VoterLog { term, last: None, is_confirmed: false });
        }
    }

    /// The voter's answer to the first request of a session, if that is known. `None` means that the request must be sent.
    pub(crate) fn answer(&self, voter: u64, request: &AppendRequest) -> Option<AppendResult> {
        let term = request.vote.leader_id.term;
        let mut logs = self.0.lock();
        let log = logs.get_mut(&voter).filter(|known| known.term == term);
        let answer = log.and_then(|log| {
            let (known, last) = log.last.zip(request.entries.last())?;
            match request.prev_log_id {
                Some(previous) if previous.index() > known.index() => {
                    let hint = Some(ConflictHint::new(vec![known]));
                    Some(Err(AppendError::Conflict { log_id: previous, hint }))
                }
                Some(previous) if previous.index() == known.index() && log.is_confirmed => None,
                _ => {
                    log.is_confirmed |= known <= last.log_id;
                    Some(Ok(Some(last.log_id.min(known))))
                }
            }
        });
        drop(logs);
        if answer.is_none() {
            self.forget(voter, term);
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::raft as pb;
    use openraft::EntryPayload;

    use super::*;
    use crate::{
        types::{Entry, Vote},
        wire,
    };

    fn id(term: u64, index: u64) -> LogId {
        wire::position_from_wire(pb::LogPosition { term, index })
    }

    /// The state of a candidate in term 3 with 90 entries, after voter 2 has granted its vote.
    fn after_vote(last: LogId) -> VoterLogs {
        let logs = VoterLogs::default();
        let vote = Vote::new(3, 1);
        logs.voted(2, &VoteRequest::new(vote, Some(id(2, 90))), &VoteResponse::new(vote, Some(last), true));
        logs
    }

    fn probe(previous: u64, last: u64) -> AppendRequest {
        let entries =
            (previous + 1..=last).map(|index| Entry { log_id: id(2, index), payload: EntryPayload::Blank });
        let prev_log_id = Some(id(2, previous));
        AppendRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id,
            leader_commit: None,
            entries: entries.collect(),
        }
    }

    #[test]
    fn probes_are_answered_until_the_end_of_the_voters_log_is_confirmed() {
        let logs = after_vote(id(2, 70));
        assert_eq!(logs.answer(2, &probe(40, 50)), Some(Ok(Some(id(2, 50)))));
        let hint = Some(ConflictHint::new(vec![id(2, 70)]));
        assert_eq!(
            logs.answer(2, &probe(80, 90)),
            Some(Err(AppendError::Conflict { log_id: id(2, 80), hint }))
        );
        assert_eq!(logs.answer(2, &probe(70, 90)), Some(Ok(Some(id(2, 70)))));
        assert_eq!(logs.answer(2, &probe(70, 90)), None);
        assert_eq!(logs.answer(2, &probe(80, 90)), None, "the voter's log has grown");
    }

    #[test]
    fn a_log_that_may_have_diverged_or_changed_is_searched() {
        assert_eq!(after_vote(id(1, 70)).answer(2, &probe(40, 50)), None);
        let logs = after_vote(id(2, 70));
        logs.forget(2, 3);
        assert_eq!(logs.answer(2, &probe(80, 90)), None);
    }
}
