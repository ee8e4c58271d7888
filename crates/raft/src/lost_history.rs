//! Detects a replica that has committed entries which an [unclean election](crate::amnesia) has lost.
//!
//! openraft takes committed entries for granted, and would append the new history to the lost one. So the replica first accepts
//! each new leader's vote, after which no earlier leader can commit anything here, and then compares that leader's requests with
//! its last committed entry. A leader cannot replicate past that entry without naming one that agrees with it or contradicts it.

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    Group,
    replica::RaftReplica,
    types::{AppendRequest, LogId, Vote},
    wire::term_of,
};

#[derive(Debug, Default)]
pub(crate) struct HistoryCheck {
    /// The newest leader's term, and the last entry that was committed here before it.
    committed: Mutex<(u64, Option<LogId>)>,
    is_lost: watch::Sender<bool>,
}

/// Whether no log can have both entries.
fn contradict(one: &LogId, other: &LogId) -> bool {
    let [earlier, later] = [one.min(other), one.max(other)];
    term_of(earlier) < term_of(later) && earlier.index() >= later.index()
}

impl RaftReplica {
    /// Whether a request of the leader with this vote, which names these entries, must be refused.
    pub(crate) async fn meets_other_history(
        &self,
        vote: Vote,
        mut named: impl Iterator<Item = LogId>,
    ) -> bool {
        let term = vote.leader_id.term;
        let known_term = self.history.committed.lock().0;
        if known_term < term && Box::pin(self.accept_leader(vote)).await.is_none() {
            return true;
        }
        // A leader with another term is outdated, and openraft rejects it.
        if let (known_term, Some(committed)) = *self.history.committed.lock()
            && known_term == term
            && named.any(|id| contradict(&id, &committed))
        {
            self.history.is_lost.send_replace(true);
        }
        *self.history.is_lost.borrow()
    }

    /// `None` if the replica has stopped.
    async fn accept_leader(&self, vote: Vote) -> Option<()> {
        let heartbeat = AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        // The vote below tells whether it was accepted.
        let _ = self.raft.append_entries(heartbeat).await.ok()?;
        let state = self.raft.with_raft_state(|state| (*state.vote_ref(), state.local_committed().copied()));
        let (current, committed) = state.await.ok()?;
        let mut known = self.history.committed.lock();
        if current == vote && known.0 < vote.leader_id.term {
            *known = (vote.leader_id.term, committed);
        }
        Some(())
    }
}

impl Group {
    /// Becomes true if the replica has applied entries that its group has lost. It follows no leader until it is closed with
    /// its data removed, and opened again.
    pub fn holds_lost_history(&self) -> watch::Receiver<bool> {
        self.0.history.is_lost.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::log_id;

    #[test]
    fn entries_contradict_if_the_later_term_has_no_higher_index() {
        let with_committed = |(term, index)| contradict(&log_id(term, index), &log_id(2, 10));
        assert_eq!([(1, 9), (2, 5), (2, 10), (2, 15), (3, 11)].map(with_committed), [false; 5]);
        assert_eq!([(1, 10), (1, 11), (3, 9), (3, 10)].map(with_committed), [true; 4]);
    }
}
