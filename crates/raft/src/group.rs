//! A shard's group, as the rest of the node sees it.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use meridian_rt::clock::Moment;
use meridian_topology::{NodeId, ShardId};
use openraft::{
    ChangeMembers, EmptyNode, EntryPayload, ServerState,
    errors::{ChangeMembershipError, ClientWriteError, ForwardReason, InitializeError, RaftError},
    raft::{ClientWriteResult, Precondition},
};
use tokio::{runtime::Handle, sync::watch};

use crate::{
    error::{BootstrapError, MembershipError, ProposeError, TransferError},
    machine::Reply,
    replica::{RaftReplica, send_now},
    types::{Metrics, Proposal, ProposalResponder, RaftTypeConfig},
    wire,
};

/// A leadership is handed over only to a voter that has all but so many entries: what may be on its way to one that
/// follows closely. Nobody can write until it has them all.
const TRANSFER_LAG_MAX: u64 = 64;

/// Who leads a shard, as its replica on this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The term.
    pub term: u64,
    /// Who leads in it, if that is known.
    pub leader: Option<NodeId>,
    /// This node leads, and has applied everything that earlier leaders have committed.
    pub ready: bool,
}

/// What a replica is in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Leads the group.
    Leader,
    /// Votes, and follows the leader.
    Follower,
    /// Stands for election.
    Candidate,
    /// Follows the leader without a vote.
    Learner,
    /// Has stopped for good, by an error of its disk.
    Stopped,
}

/// Where a replica stands.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// The term.
    pub term: u64,
    /// Who leads, if that is known.
    pub leader: Option<NodeId>,
    /// What this replica is.
    pub role: Role,
    /// Index of the last entry in the log.
    pub last_index: u64,
    /// Up to where entries are known to be committed.
    pub committed: u64,
    /// Up to where they are applied.
    pub applied: u64,
    /// Up to where the log is cut off.
    pub purged: u64,
    /// The last entry in the newest snapshot.
    pub snapshot: u64,
    /// Bytes of log.
    pub log_bytes: u64,
    /// Bytes of the newest snapshot; 0 if there is none.
    pub snapshot_bytes: u64,
    /// Who votes; during a change of voters, both the old and the new ones.
    pub voters: BTreeSet<NodeId>,
    /// The sets of which the group needs a majority each: its voters, or during a change the old and the new ones.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// Whether a change of voters is under way.
    pub changing: bool,
    /// Of the voters, those who vote only with the old ones or only with the new ones.
    pub half: BTreeSet<NodeId>,
    /// Who follows without a vote.
    pub learners: BTreeSet<NodeId>,
    /// On the leader: up to where each replica has the log.
    pub matched: BTreeMap<NodeId, u64>,
    /// On the leader: who restores its state from a snapshot. It follows, and could not lead yet, whatever it has `matched`.
    pub restoring: BTreeSet<NodeId>,
    /// On the leader: for how long each replica was not heard of. Those are missing that it has not heard of yet.
    pub silent_for: BTreeMap<NodeId, Duration>,
    /// On the leader: how long ago a majority was last known to follow.
    pub quorum_age: Option<Duration>,
    /// The replica has lost what it had confirmed: it takes no part until its group has gone on without it and it was placed
    /// anew.
    pub forgetful: bool,
    /// How often the replica could have stood for election and did not, because it still lacks what an earlier replica of
    /// the shard on this node knew, or is forgetful.
    pub held_back: u64,
    /// Why the replica has stopped, if it has.
    pub failure: Option<String>,
}

/// What is to be done with a proposal's outcome.
pub type Done = Box<dyn FnOnce(Result<Reply, ProposeError>) + Send>;

/// A replica of a shard on this node.
#[derive(Clone)]
pub struct Group(pub(crate) Arc<RaftReplica>);

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Group({})", self.0.shard)
    }
}

impl Group {
    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.0.shard
    }

    /// Starts the shard with its first voters. Done once, on one of them, while all their replicas are empty.
    ///
    /// # Errors
    /// If this replica is not empty, has voted, is not among `voters`, or has stopped.
    pub fn bootstrap(&self, voters: BTreeSet<NodeId>) -> BoxFuture<'_, Result<(), BootstrapError>> {
        async move {
            if self.0.record.removed.is_some() || !self.0.takes_part() {
                // The shard has gone on since, elsewhere.
                return Err(BootstrapError::NotEmpty);
            }
            let nodes: BTreeMap<u64, EmptyNode> =
                voters.into_iter().map(|voter| (voter.0, EmptyNode::new())).collect();
            match self.0.raft.initialize(nodes).await {
                Ok(()) => Ok(()),
                Err(RaftError::APIError(InitializeError::NotAllowed(found))) => match found.last_log_id {
                    Some(_) => Err(BootstrapError::NotEmpty),
                    None => Err(BootstrapError::Voted),
                },
                Err(RaftError::APIError(InitializeError::NotInMembers(_))) => Err(BootstrapError::NotAVoter),
                Err(RaftError::Fatal(fatal)) => Err(BootstrapError::Stopped(fatal.to_string())),
            }
        }
        .boxed()
    }

    /// Proposes an entry. `done` is called exactly once, by another task and mostly on the apply path: it must not block.
    ///
    /// Proposals of one task are logged in the order in which they are made, if they are.
    pub fn propose(&self, payload: Bytes, done: Done) {
        thread_local! {
            static IS_PROPOSING: Cell<bool> = const { Cell::new(false) };
        }
        let completion = ProposalResponder::new(move |outcome| {
            let outcome = conclude(outcome);
            if !IS_PROPOSING.get() {
                done(outcome);
            } else if let Ok(runtime) = Handle::try_current() {
                // The caller may hold locks that `done` takes. Without a runtime, nobody is left to tell.
                runtime.spawn(async move { done(outcome) });
            }
        });
        // If the queue is full or the replica has stopped the completion is dropped, which reports an unknown outcome.
        IS_PROPOSING.set(true);
        send_now(self.0.raft.client_write_ff(Proposal(payload), Some(completion)));
        IS_PROPOSING.set(false);
    }

    /// Whether this node may answer reads from its state without asking anyone.
    ///
    /// True while it leads, has applied an entry of its term, a majority has followed it within the lease, and it is
    /// not handing over. To be asked **after** the value was read: the process may be paused in between.
    pub fn can_read(&self) -> bool {
        self.0.can_read()
    }

    /// Whether this node leads and its proposals are taken: a majority follows it, and it is not handing over.
    ///
    /// A leader that is cut off still takes itself for the leader, but refuses proposals.
    pub fn can_propose(&self) -> bool {
        self.0.can_propose()
    }

    /// How old a state at most is that the log was applied to up to `applied`: what anybody had acknowledged before that is in
    /// it. 0 on the leader. `None`: that was never found out since the replica was opened.
    ///
    /// To be asked before the state is read. Whoever leads the other nodes hears that this replica answers reads.
    pub fn age(&self, applied: u64) -> Option<Duration> {
        if self.0.can_read() {
            return Some(Duration::ZERO);
        }
        let now = Moment::now();
        self.0.age.note_read(&now);
        self.0.age.at(applied, &now).filter(|_| self.0.takes_part() && !self.is_fenced())
    }

    /// The same for whoever only wants to know, and reads nothing. `None` also if nobody has read here lately.
    pub fn age_of_reads(&self, applied: u64) -> Option<Duration> {
        let is_read = !self.0.can_read() && self.0.age.is_read();
        is_read.then(|| self.0.age.at(applied, &Moment::now())).flatten()
    }

    /// Who leads; changes only when that does, not with every entry.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.subscribe()
    }

    /// Waits until the replica has stopped by itself, by an error of its disk or a bug, and says why. `None`: it was closed.
    pub fn stopped(&self) -> impl Future<Output = Option<String>> + Send + 'static {
        let mut failure = self.0.failure.subscribe();
        async move { failure.wait_for(Option::is_some).await.ok()?.clone() }
    }

    /// Where this replica stands.
    pub fn status(&self) -> GroupStatus {
        let replica = &self.0;
        let metrics = replica.metrics_now();
        let membership = metrics.membership_config.membership();
        let sets = membership.get_joint_config();
        let votes_in_all = |node: &u64| sets.iter().all(|voters| voters.contains(node));
        let index = |id: &Option<crate::types::LogId>| id.as_ref().map_or(0, |id| id.index());
        let now = Moment::now();
        let leads = metrics.state == ServerState::Leader;
        let quiet = leads.then(|| replica.lease.quiet_for(metrics.current_term, sets, replica.node.0, &now));
        let matched: BTreeMap<NodeId, u64> =
            matched(&metrics).map(|(node, index)| (NodeId(node), index)).collect();
        let silent_for = matched.keys().filter_map(|node| {
            let heard = replica.lease.followed_at(metrics.current_term, node.0)?;
            Some((*node, now.instant.saturating_duration_since(heard)))
        });
        GroupStatus {
            term: metrics.current_term,
            leader: metrics.current_leader.map(NodeId),
            role: role(&metrics),
            last_index: metrics.last_log_index.unwrap_or(0),
            committed: index(&metrics.local_committed),
            applied: replica.progress.index(),
            purged: index(&metrics.purged),
            snapshot: index(&metrics.snapshot),
            log_bytes: replica.progress.log_bytes(),
            snapshot_bytes: replica.snapshots.length(),
            voters: membership.voter_ids().map(NodeId).collect(),
            voter_sets: sets.iter().map(|voters| voters.iter().copied().map(NodeId).collect()).collect(),
            changing: sets.len() > 1,
            half: membership.voter_ids().filter(|node| !votes_in_all(node)).map(NodeId).collect(),
            learners: membership.learner_ids().map(NodeId).collect(),
            silent_for: silent_for.collect(),
            // Looked at after `matched`: a snapshot counts there only once its receiver is known to restore it.
            restoring: matched.keys().copied().filter(|node| replica.lease.is_restoring(node.0)).collect(),
            matched,
            quorum_age: quiet.flatten(),
            forgetful: !replica.takes_part(),
            held_back: replica.held_back.load(Ordering::Relaxed),
            failure: replica.failure.borrow().clone(),
        }
    }

    /// How many voters beside this node have the entry at `index` on disk. Known to the leader only; 0 elsewhere.
    pub fn replicated_to(&self, index: u64) -> usize {
        self.0.with_metrics(|metrics| {
            let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
            matched(metrics)
                .filter(|(node, matched)| {
                    *node != self.0.node.0 && voters.contains(node) && *matched >= index
                })
                .count()
        })
    }

    /// Sends what is held back for followers that no majority needs ([`crate::deferred_replication`]). For who waits for more.
    pub fn hurry(&self) {
        self.0.timeouts.deferral.hurry();
    }

    /// Hands the leadership to another voter and waits until somebody else leads.
    ///
    /// # Errors
    /// If this node does not lead, if the target is not fit to lead, or if it did not come to lead in time; the
    /// group then elects somebody by itself.
    pub async fn transfer(&self, to: NodeId) -> Result<(), TransferError> {
        self.check_transfer(to)?;
        self.flush(to).await;
        // This node may have led in another term, or not at all, by then.
        let term = self.check_transfer(to)?;
        tracing::info!(shard = %self.0.shard, term, %to, "handing over");
        // Before anything is sent: the target does not wait for our lease to end.
        self.0.handed_over_in.fetch_max(term, Ordering::AcqRel);
        let mut leadership = self.leadership();
        self.0
            .raft
            .trigger()
            .transfer_leader(to.0)
            .await
            .map_err(|fatal| TransferError::Stopped(fatal.to_string()))?;
        // The core may have got the request in a later term, if it was elected once more in the meantime.
        let handed_over_in = self.0.with_metrics(|metrics| metrics.current_term);
        if self.0.with_metrics(|metrics| metrics.state == ServerState::Leader) {
            self.0.handed_over_in.fetch_max(handed_over_in, Ordering::AcqRel);
        }
        let node = self.0.node;
        let elected =
            leadership.wait_for(|now| now.term > term && now.leader.is_some_and(|leader| leader != node));
        match tokio::time::timeout(self.0.timeouts.timing().election_max * 2, elected).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(TransferError::Stopped("the replica was closed".to_owned())),
            Err(_) => Err(TransferError::TimedOut),
        }
    }

    /// Lets a voter have what was held back for it: with an older log than the others it would not be elected.
    async fn flush(&self, to: NodeId) {
        let deferral = &self.0.timeouts.deferral;
        if !deferral.is_on() {
            return;
        }
        let timeout = self.0.timeouts.timing().election_min;
        deferral.rest(timeout * 2);
        let last = self.0.with_metrics(|metrics| metrics.last_log_index);
        let has_it = |metrics: &Metrics| {
            matched(metrics).any(|(node, index)| node == to.0 && Some(index) >= last)
                || metrics.state != ServerState::Leader
        };
        if self.0.raft.wait(Some(timeout)).metrics(has_it, "the log of a new leader").await.is_err() {
            tracing::debug!(shard = %self.0.shard, %to, "handing over to a voter that is behind");
        }
    }

    fn check_transfer(&self, to: NodeId) -> Result<u64, TransferError> {
        let replica = &self.0;
        let checked = replica.with_metrics(|metrics| {
            if metrics.state != ServerState::Leader {
                return Err(TransferError::NotLeader { leader: metrics.current_leader.map(NodeId) });
            }
            let voters = metrics.membership_config.membership().get_joint_config();
            if to == replica.node || !voters.iter().all(|voters| voters.contains(&to.0)) {
                return Err(TransferError::NotAVoter);
            }
            if replica.progress.is_fenced(to) {
                return Err(TransferError::Fenced);
            }
            let has = matched(metrics).find(|(node, _)| *node == to.0).map_or(0, |(_, index)| index);
            let behind = metrics.last_log_index.unwrap_or(0).saturating_sub(has);
            if behind > TRANSFER_LAG_MAX {
                return Err(TransferError::Behind { entries: behind });
            }
            Ok(metrics.current_term)
        })?;
        let up_since = replica.links.up_since(to.0).ok_or(TransferError::Unreachable)?;
        // The request to take over is sent only once. A node that has just come back has a link before it has opened
        // its replicas: what it had answered in its last life says nothing.
        let followed = replica.lease.followed_at(checked, to.0);
        let follows =
            followed.is_some_and(|at| at >= up_since && at.elapsed() < replica.timeouts.timing().silence());
        match follows {
            false => Err(TransferError::Silent),
            true if replica.lease.is_restoring(to.0) => Err(TransferError::Restoring),
            true => Ok(checked),
        }
    }

    /// Whether this node leads and is not the only voter.
    pub(crate) fn could_hand_over(&self) -> bool {
        self.0.with_metrics(|metrics| {
            let mut voters = metrics.membership_config.membership().voter_ids();
            metrics.state == ServerState::Leader && voters.any(|voter| voter != self.0.node.0)
        })
    }

    /// Whom to hand the leadership to: the voter that has most of the log, of those that follow now.
    pub fn transfer_target(&self) -> Option<NodeId> {
        let mut candidates: Vec<(u64, u64)> = self.0.with_metrics(|metrics| matched(metrics).collect());
        candidates.sort_unstable_by_key(|(node, index)| (std::cmp::Reverse(*index), *node));
        candidates.into_iter().map(|(node, _)| NodeId(node)).find(|node| self.check_transfer(*node).is_ok())
    }

    /// The state of these replicas differs from that of the group. They vote and keep the log, but answer no reads as followers,
    /// send no snapshots, are given no leadership, and stand for election last.
    pub fn set_fenced(&self, nodes: BTreeSet<NodeId>) {
        self.0.progress.set_fenced(nodes);
    }

    /// Whether this replica is [fenced](Group::set_fenced).
    pub fn is_fenced(&self) -> bool {
        self.0.progress.is_fenced(self.0.node)
    }

    /// Whether this replica had no entries when it was opened.
    pub fn was_empty(&self) -> bool {
        self.0.was_empty
    }

    /// The term of the entry at an index, with its proposal if it has one. `None` if the log does not hold it any more.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn entry(&self, index: u64) -> std::io::Result<Option<(u64, Option<Bytes>)>> {
        let Some(logged) = self.0.log().entries(index..index + 1, 0)?.pop() else { return Ok(None) };
        let term = logged.term;
        Ok(Some(match wire::entry_from_log(logged)?.payload {
            EntryPayload::Normal(proposal) => (term, Some(proposal.0)),
            _ => (term, None),
        }))
    }

    /// These voters are where the leader is to be: they stand for election before the others.
    pub fn set_home(&self, nodes: BTreeSet<NodeId>) {
        *self.0.at_home.write() = nodes.into_iter().map(|node| node.0).collect();
    }

    /// Adds a replica without a vote; it gets the log, or a snapshot, from now on.
    ///
    /// # Errors
    /// If this node does not lead, or a change is under way.
    pub fn add_learner(&self, node: NodeId) -> BoxFuture<'_, Result<(), MembershipError>> {
        let learner = BTreeMap::from([(node.0, EmptyNode::new())]);
        self.change(ChangeMembers::AddNodes(learner), true).boxed()
    }

    /// Replaces the voters, in two steps (old and new together, then new alone). New ones must be learners before.
    /// Voters that are left out are members no longer.
    ///
    /// # Errors
    /// If this node does not lead, a change is under way, or a new voter is not a learner.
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
                // The first step would vote this leader out, and the second is not its to take. It ends the earlier change.
                Some(newest) => {
                    self.change(ChangeMembers::ReplaceAllVoters(newest), false).await?;
                    Err(MembershipError::NotLeader { leader: None })
                }
                None => self.change(ChangeMembers::ReplaceAllVoters(voters), false).await,
            }
        }
        .boxed()
    }

    /// Removes a replica that has no vote. Nobody tells it: its node closes it.
    ///
    /// # Errors
    /// If this node does not lead, a change is under way, or the replica votes.
    pub fn remove_learner(&self, node: NodeId) -> BoxFuture<'_, Result<(), MembershipError>> {
        self.change(ChangeMembers::RemoveNodes([node.0].into()), false).boxed()
    }

    /// A leader that is no member any more leads on until somebody else does, but members are not changed by it: openraft's
    /// core would panic, if it was built with its assertions.
    async fn change(
        &self,
        changes: ChangeMembers<u64, EmptyNode>,
        keep_the_removed: bool,
    ) -> Result<(), MembershipError> {
        let (is_member, seen) = self.0.with_metrics(|metrics| {
            let members = &metrics.membership_config;
            (members.membership().get_node(&self.0.node.0).is_some(), *members.log_id())
        });
        if !is_member {
            return Err(MembershipError::NotLeader { leader: None });
        }
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: seen };
        changed(self.0.raft.change_membership_if(changes, keep_the_removed, [unchanged]).await)
    }

    /// Ends the replica by a panic of its core, as a bug in openraft does. For tests of what follows.
    #[doc(hidden)]
    pub fn panic(&self) {
        send_now(self.0.raft.external_request(|_| panic!("asked for by a test")));
    }

    /// Writes a snapshot now, whatever the size of the log.
    pub fn trigger_snapshot(&self) {
        if send_now(self.0.raft.trigger().snapshot()).is_none() {
            tracing::warn!(shard = %self.0.shard, "no snapshot: the replica is overloaded or has stopped");
        }
    }
}

fn role(metrics: &Metrics) -> Role {
    if metrics.running_state.is_err() {
        return Role::Stopped;
    }
    match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

/// On the leader: which replica has the log up to which index.
fn matched(metrics: &Metrics) -> impl Iterator<Item = (u64, u64)> + '_ {
    let replication = metrics.replication.iter().flatten();
    replication.map(|(node, matched)| (*node, matched.as_ref().map_or(0, |id| id.index())))
}

fn conclude(outcome: Option<ClientWriteResult<RaftTypeConfig>>) -> Result<Reply, ProposeError> {
    match outcome {
        Some(Ok(response)) => Ok(response.data.into_reply()),
        Some(Err(ClientWriteError::ForwardToLeader(forward))) => {
            // While a leadership is handed over, the target does not lead yet.
            let leader = if forward.reason == ForwardReason::NotLeader { forward.leader_id } else { None };
            Err(ProposeError::NotLeader { leader: leader.map(NodeId) })
        }
        // The entry was in the log and is not in this one any more; or the replica has stopped.
        Some(Err(_)) | None => Err(ProposeError::Unknown),
    }
}

fn changed<T>(
    result: Result<T, RaftError<RaftTypeConfig, ClientWriteError<RaftTypeConfig>>>,
) -> Result<(), MembershipError> {
    let error = match result {
        Ok(_) => return Ok(()),
        Err(RaftError::Fatal(fatal)) => return Err(MembershipError::Stopped(fatal.to_string())),
        Err(RaftError::APIError(error)) => error,
    };
    Err(match error {
        ClientWriteError::ForwardToLeader(forward) => {
            MembershipError::NotLeader { leader: forward.leader_id.map(NodeId) }
        }
        ClientWriteError::LogEntryDiscarded(_) => MembershipError::Unknown,
        ClientWriteError::PreconditionFailed(_) => MembershipError::InProgress,
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => MembershipError::InProgress,
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(missing)) => {
            MembershipError::NotALearner { node: NodeId(missing.node_id) }
        }
        other => MembershipError::Refused(other.to_string()),
    })
}

pub(crate) fn leadership_of(replica: &RaftReplica) -> Leadership {
    let applied_term = replica.progress.term();
    replica.with_metrics(|metrics| {
        let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
        Leadership {
            term: metrics.current_term,
            leader: metrics.current_leader.filter(|_| metrics.running_state.is_ok()).map(NodeId),
            ready: leads && applied_term == metrics.current_term,
        }
    })
}
