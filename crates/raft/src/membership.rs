//! Changes the voters and learners of a group.
//!
//! Every change of voters passes through joint consensus of exactly two sets. openraft's `change_membership` skips that
//! step where the quorums overlap, and adds a third set to an unfinished change. Nodes of all versions must take the same
//! steps, so they are computed here and openraft only checks and appends them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{FutureExt, future::BoxFuture};
use meridian_topology::NodeId;
use openraft::{
    EmptyNode, EntryPayload, ServerState,
    errors::{ChangeMembershipError, ClientWriteError, EmptyMembership, RaftError},
    raft::Precondition,
};

use crate::{
    error::MembershipError,
    group::Group,
    types::{LogId, Membership, RaftTypeConfig},
};

/// A change of membership. Each one also completes an unfinished change of voters.
enum Change {
    AddLearner(u64),
    RemoveLearner(u64),
    Voters(BTreeSet<u64>),
}

impl Change {
    /// The membership that follows `current`. If it is joint, the same change applied to it gives the final one.
    fn next(&self, current: &Membership) -> Result<Membership, MembershipError> {
        let sets = current.get_joint_config();
        let newest = sets.last().cloned().unwrap_or_default();
        let next_sets = match self {
            Change::Voters(voters) if sets.contains(voters) => vec![voters.clone()],
            Change::Voters(voters) => vec![newest, voters.clone()],
            Change::AddLearner(_) | Change::RemoveLearner(_) => vec![newest],
        };
        if next_sets.iter().any(BTreeSet::is_empty) {
            return Err(MembershipError::Refused(EmptyMembership {}.to_string()));
        }
        let voters: BTreeSet<u64> = next_sets.iter().flatten().copied().collect();
        let mut nodes: BTreeMap<u64, EmptyNode> =
            current.nodes().map(|(node, _)| (*node, EmptyNode::new())).collect();
        if let Change::AddLearner(node) = self {
            nodes.insert(*node, EmptyNode::new());
        } else {
            let learners: BTreeSet<u64> = current.non_write_voter_ids().collect();
            nodes.retain(|node, _| voters.contains(node) || learners.contains(node));
        }
        if let Change::RemoveLearner(node) = self {
            nodes.remove(node);
        }
        if let Some(missing) = voters.iter().find(|voter| !nodes.contains_key(voter)) {
            return Err(MembershipError::NotALearner { node: NodeId(*missing) });
        }
        Membership::new(next_sets, nodes).map_err(|error| MembershipError::Refused(error.to_string()))
    }
}

impl Group {
    /// Adds a learner, which receives the log or a snapshot from now on.
    ///
    /// # Errors
    /// If this node does not lead, or a membership change is in progress.
    pub fn add_learner(&self, node: NodeId) -> BoxFuture<'_, Result<(), MembershipError>> {
        self.change(Change::AddLearner(node.0)).boxed()
    }

    /// Replaces the voters by joint consensus. New voters must already be learners. Voters that are left out are
    /// removed from the group.
    ///
    /// # Errors
    /// If this node does not lead, a membership change is in progress, or a new voter is not a learner.
    pub fn change_voters(&self, voters: BTreeSet<NodeId>) -> BoxFuture<'_, Result<(), MembershipError>> {
        let voters: BTreeSet<u64> = voters.into_iter().map(|voter| voter.0).collect();
        let newest = self.0.with_metrics(|metrics| {
            metrics.membership_config.membership().get_joint_config().last().cloned()
        });
        let own = self.0.node.0;
        async move {
            match newest
                .filter(|newest| *newest != voters && !newest.contains(&own) && !voters.contains(&own))
            {
                // The joint step would remove this leader, which then could not finish. So it only completes the
                // earlier change.
                Some(newest) => {
                    self.change(Change::Voters(newest)).await?;
                    Err(MembershipError::NotLeader { leader: None })
                }
                None => self.change(Change::Voters(voters)).await,
            }
        }
        .boxed()
    }

    /// Removes a learner. The learner is not notified: its node closes it.
    ///
    /// # Errors
    /// If this node does not lead, a membership change is in progress, or the replica is a voter.
    pub fn remove_learner(&self, node: NodeId) -> BoxFuture<'_, Result<(), MembershipError>> {
        self.change(Change::RemoveLearner(node.0)).boxed()
    }

    /// Completes, in the background, a predecessor's change of voters that leaves this new leader out.
    ///
    /// Such a leader serves no reads, so it must not wait for the control plane, which may have no quorum. Both sets of voters
    /// have just committed its first entry.
    pub(crate) fn finish_own_removal(self) {
        let current = self.0.with_metrics(|metrics| Arc::clone(&metrics.membership_config));
        let voters = match &current.membership().get_joint_config()[..] {
            [_, newest] if !newest.contains(&self.0.node.0) => newest.clone(),
            _ => return,
        };
        tokio::spawn(async move {
            let finish = async {
                self.append(Change::Voters(voters).next(current.membership())?, *current.log_id()).await
            };
            if let Some(Err(error)) = self.0.stop.run_until_cancelled(finish).await {
                tracing::info!(shard = %self.0.shard, %error, "a predecessor's change of voters was not completed");
            }
        });
    }

    /// Commits the steps of a change. A removed leader keeps leading until it is replaced, but must not change
    /// membership.
    async fn change(&self, change: Change) -> Result<(), MembershipError> {
        let metrics = self.0.metrics_now();
        let current = &metrics.membership_config;
        if current.membership().get_node(&self.0.node.0).is_none() {
            return Err(MembershipError::NotLeader { leader: None });
        }
        if metrics.state != ServerState::Leader && metrics.running_state.is_ok() {
            return Err(MembershipError::NotLeader { leader: metrics.current_leader.map(NodeId) });
        }
        let next = change.next(current.membership())?;
        let appended = self.append(next.clone(), *current.log_id()).await?;
        if next.get_joint_config().len() > 1 {
            self.append(change.next(&next)?, Some(appended)).await?;
        }
        Ok(())
    }

    /// Commits a membership, provided that the current one is still that of the entry `after`. Returns its log id.
    async fn append(&self, membership: Membership, after: Option<LogId>) -> Result<LogId, MembershipError> {
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: after };
        match self.0.raft.append_membership(membership, EntryPayload::Blank, [unchanged]).await {
            Ok(response) => Ok(response.log_id),
            Err(RaftError::Fatal(fatal)) => Err(MembershipError::Stopped(fatal.to_string())),
            Err(RaftError::APIError(error)) => Err(refusal(error)),
        }
    }
}

fn refusal(error: ClientWriteError<RaftTypeConfig>) -> MembershipError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => {
            MembershipError::NotLeader { leader: forward.leader_id.map(NodeId) }
        }
        ClientWriteError::LogEntryDiscarded(_) => MembershipError::Unknown,
        ClientWriteError::PreconditionFailed(_)
        | ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => MembershipError::InProgress,
        other => MembershipError::Refused(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn membership(sets: &[&[u64]], learners: &[u64]) -> Membership {
        let sets = sets.iter().map(|set| set.iter().copied().collect()).collect();
        Membership::new_with_defaults(sets, learners.iter().copied())
    }

    #[test]
    fn one_more_voter_takes_a_joint_step_too() {
        let change = Change::Voters([1, 2, 3].into());
        let joint = change.next(&membership(&[&[1, 2]], &[3, 4])).unwrap();
        assert_eq!(joint, membership(&[&[1, 2], &[1, 2, 3]], &[4]));
        assert_eq!(change.next(&joint), Ok(membership(&[&[1, 2, 3]], &[4])));
    }

    #[test]
    fn an_unfinished_change_is_completed_undone_or_continued_with_two_sets() {
        let joint = membership(&[&[1, 2, 3], &[3, 4, 5]], &[6]);
        let to = |voters: [u64; 3]| Change::Voters(voters.into()).next(&joint).unwrap();
        assert_eq!(to([3, 4, 5]), membership(&[&[3, 4, 5]], &[6]));
        assert_eq!(to([1, 2, 3]), membership(&[&[1, 2, 3]], &[6]));
        assert_eq!(to([1, 4, 6]), membership(&[&[3, 4, 5], &[1, 4, 6]], &[]));
        assert_eq!(Change::AddLearner(7).next(&joint), Ok(membership(&[&[3, 4, 5]], &[1, 2, 6, 7])));
        assert_eq!(Change::RemoveLearner(6).next(&joint), Ok(membership(&[&[3, 4, 5]], &[])));
    }

    #[test]
    fn voters_are_members_and_never_none() {
        let current = membership(&[&[1, 2]], &[]);
        let missing = |node| Err(MembershipError::NotALearner { node: NodeId(node) });
        assert_eq!(Change::Voters([1, 3].into()).next(&current), missing(3));
        assert_eq!(Change::RemoveLearner(2).next(&current), missing(2));
        assert!(matches!(Change::Voters([].into()).next(&current), Err(MembershipError::Refused(_))));
    }
}
