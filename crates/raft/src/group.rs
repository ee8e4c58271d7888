//! The public handle to one replica of a shard's Raft group: proposals, lease reads, status and leadership transfer.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use meridian_rt::clock::Moment;
use meridian_topology::{Durability, NodeId, ShardId};
use openraft::{
    EmptyNode, EntryPayload, ServerState,
    errors::{ClientWriteError, ForwardReason, InitializeError, RaftError},
    metrics::WaitError,
    raft::ClientWriteResult,
};
use tokio::{runtime::Handle, sync::watch};

use crate::{
    error::{BootstrapError, LeaderTransferError, ProposeError},
    machine::ProposalReply,
    replica::{RaftReplica, send_now},
    types::{Metrics, Proposal, ProposalResponder, RaftTypeConfig},
    wire,
};

/// The most entries that the target of a leadership transfer may lack: about as many as can be in flight to an
/// up-to-date follower. Writes pause until it has them all.
const TRANSFER_LAG_MAX: u64 = 64;
/// A follower learns of commits late, so a new leader has about this many entries left to apply.
const NEARLY_READY_LAG_MAX: u64 = 128;

/// A shard's leadership, as its replica on this node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// This node leads, and has applied everything that earlier leaders have committed.
    pub ready: bool,
    /// Across regions and while no leader is known: the node that has this replica's vote.
    pub candidate: Option<NodeId>,
    /// Across regions: this node was just elected, accepts proposals, and has only a few entries left to apply.
    pub is_nearly_ready: bool,
}

/// A replica's role in its group.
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
    /// Has stopped permanently, for example on a disk error.
    Stopped,
}

/// The Raft state of a replica at one moment.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// The current term.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// This replica's role.
    pub role: Role,
    /// Index of the last entry in the log.
    pub last_index: u64,
    /// The commit index, as far as this replica knows it.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index of the last purged entry.
    pub purged: u64,
    /// Index of the last entry in the newest snapshot.
    pub snapshot: u64,
    /// Bytes of log.
    pub log_bytes: u64,
    /// Bytes of the newest snapshot; 0 if there is none.
    pub snapshot_bytes: u64,
    /// The voters; during a membership change, both the old and the new ones.
    pub voters: BTreeSet<NodeId>,
    /// The sets in each of which the group needs a majority: its voters, or the old and the new ones during joint
    /// consensus.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// Whether the group is in joint consensus.
    pub changing: bool,
    /// During joint consensus, the voters that are in only one of the two sets.
    pub half: BTreeSet<NodeId>,
    /// The learners.
    pub learners: BTreeSet<NodeId>,
    /// On the leader: the match index of each replica.
    pub matched: BTreeMap<NodeId, u64>,
    /// On the leader: the replicas that are restoring a snapshot. They follow but cannot lead yet, regardless of
    /// `matched`.
    pub restoring: BTreeSet<NodeId>,
    /// On the leader: the time since each replica was last known to follow. Replicas that have not answered in this
    /// term are absent.
    pub silent_for: BTreeMap<NodeId, Duration>,
    /// The replica has lost data that it had acknowledged. It stays out of Raft until its group has removed it and it
    /// is placed again.
    pub lost_acked_data: bool,
    /// The replica may have lost the tail of its log. Until it has caught up, it votes only if all voters answer.
    pub doubts_tail: bool,
    /// How many elections the replica has not started because it has lost acknowledged data, or is still behind an
    /// earlier replica of the shard on this node.
    pub held_back: u64,
    /// Why the replica has stopped, if it has.
    pub failure: Option<String>,
}

/// The callback that receives a proposal's outcome.
pub type ProposalCallback = Box<dyn FnOnce(Result<ProposalReply, ProposeError>) + Send>;

/// A replica of a shard on this node.
#[derive(Clone, derive_more::Debug)]
#[debug("Group({})", _0.shard)]
pub struct Group(pub(crate) Arc<RaftReplica>);

impl Group {
    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.0.shard
    }

    /// Bootstraps the shard with its initial voters. Called once, on one of them, while all their replicas are empty.
    ///
    /// # Errors
    /// If this replica is not empty, has voted, is not among `voters`, or has stopped.
    pub fn bootstrap(&self, voters: BTreeSet<NodeId>) -> BoxFuture<'_, Result<(), BootstrapError>> {
        async move {
            if self.0.record.removed.is_some() || !self.0.is_participating() {
                // This node had a replica before, so the group already exists elsewhere.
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
                Err(RaftError::APIError(
                    InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_),
                )) => Err(BootstrapError::NotAVoter),
                Err(RaftError::Fatal(fatal)) => Err(BootstrapError::Stopped(fatal.to_string())),
            }
        }
        .boxed()
    }

    /// Proposes an entry. `done` is called exactly once, by another task and usually on the apply path, so it must not
    /// block.
    ///
    /// Those proposals of one task that are logged keep the order in which they were made.
    pub fn propose(&self, payload: Bytes, done: ProposalCallback) {
        self.propose_with(Durability::Disk, payload, done);
    }

    /// Like [`Group::propose`]. With [`Durability::Memory`] the entry is *volatile*: replicas that
    /// [allow it](Group::allow_volatile) acknowledge it before its sync.
    pub fn propose_with(&self, durability: Durability, payload: Bytes, done: ProposalCallback) {
        thread_local! {
            static IS_PROPOSING: Cell<bool> = const { Cell::new(false) };
        }
        let completion = ProposalResponder::new(move |outcome| {
            let outcome = conclude(outcome);
            if !IS_PROPOSING.get() {
                done(outcome);
            } else if let Ok(runtime) = Handle::try_current() {
                // Defer the call, because the caller may hold locks that `done` takes. Without a runtime, no task is
                // left to notify.
                runtime.spawn(async move { done(outcome) });
            }
        });
        // If the queue is full or the replica has stopped the completion is dropped, which reports an unknown outcome.
        IS_PROPOSING.set(true);
        send_now(self.0.raft.client_write_ff(Proposal(payload, durability), Some(completion)));
        IS_PROPOSING.set(false);
    }

    /// Sets whether this replica may acknowledge volatile entries before their sync. At first it may not.
    pub fn allow_volatile(&self, is_allowed: bool) {
        self.0.volatile.allow(is_allowed);
    }

    /// See [`Group::allow_volatile`].
    pub fn allows_volatile(&self) -> bool {
        self.0.volatile.is_allowed()
    }

    /// Whether the replica has crashed after acknowledging entries from memory, and has not caught up since.
    pub fn has_amnesia(&self) -> bool {
        self.0.timeouts.amnesia.lasts()
    }

    /// Whether this replica is a member, and has applied the log up to the last change of members.
    pub fn has_applied_its_membership(&self) -> bool {
        self.0.with_metrics(|metrics| {
            let config = &metrics.membership_config;
            config.membership().get_node(&self.0.node.0).is_some()
                && config.log_id().as_ref().is_none_or(|id| id.index() <= self.0.progress.index())
        })
    }

    /// The term of the last applied entry.
    pub fn applied_term(&self) -> u64 {
        self.0.progress.term()
    }

    /// Whether this node may serve linearizable reads from its local state.
    ///
    /// True while it leads, has applied an entry of its term, holds a lease from a majority, and is not transferring
    /// leadership. Check it **after** reading the value: the process may be paused in between.
    #[inline]
    pub fn can_read(&self) -> bool {
        self.0.can_read()
    }

    /// The highest commit index that this node has sent to a follower. The follower may apply that entry first and show it to
    /// a client, so a leader answers no read from an earlier state.
    #[inline]
    pub fn announced_commit(&self) -> u64 {
        self.0.lease.announced_commit.load(Ordering::Acquire)
    }

    /// Whether another node has led this replica in the last `period`.
    pub fn was_led_within(&self, period: Duration) -> bool {
        self.0.leader_contact.is_within(period)
    }

    /// Whether this node leads and accepts proposals: it holds a lease from a majority and is not transferring
    /// leadership.
    ///
    /// A partitioned leader still considers itself the leader, but rejects proposals.
    pub fn can_propose(&self) -> bool {
        self.0.can_propose()
    }

    /// An upper bound on the staleness of the state at index `applied`: it contains every write acknowledged longer
    /// ago. Zero on the leader. `None` if no bound is known since the replica was opened, or the replica is quarantined or
    /// has lost data.
    ///
    /// Call it before reading the state. It also signals to the leader that this replica serves follower reads.
    pub fn age(&self, applied: u64) -> Option<Duration> {
        if self.0.can_read() {
            return Some(Duration::ZERO);
        }
        let now = Moment::now();
        self.0.age.note_read(&now);
        let age = self.0.age.at(applied, &now)?;
        (self.0.is_participating() && !self.is_quarantined()).then_some(age)
    }

    /// The staleness bound for monitoring, which does not count as a follower read. `None` also on the leader, and if
    /// there were no recent reads here.
    pub fn age_of_reads(&self, applied: u64) -> Option<Duration> {
        let is_read = !self.0.can_read() && self.0.age.is_read();
        is_read.then(|| self.0.age.at(applied, &Moment::now())).flatten()
    }

    /// Subscribes to leadership changes. Unlike the status, the value does not change with every entry.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.subscribe()
    }

    /// The round-trip time to the nearest quorum, as this or an earlier leader measured it. Zero within a region.
    pub fn round_trip(&self) -> Duration {
        self.0.timeouts.timing().round_trip()
    }

    /// Stops the replica, because its state can no longer be read. It answers no read from this call on.
    pub fn fail(&self, why: String) -> BoxFuture<'_, ()> {
        self.0.progress.stopped_for.get_or_init(|| why);
        self.0.progress.break_off();
        Box::pin(async {
            if let Err(error) = self.0.raft.try_shutdown().await {
                tracing::debug!(shard = %self.0.shard, %error, "the replica had failed already");
            }
        })
    }

    /// Waits until the replica has stopped on a disk error or a bug, and returns the reason. `None`: it was closed.
    pub fn stopped(&self) -> impl Future<Output = Option<String>> + Send + 'static {
        let mut failure = self.0.failure.subscribe();
        async move { failure.wait_for(Option::is_some).await.ok()?.clone() }
    }

    /// The replica's current Raft state.
    pub fn status(&self) -> GroupStatus {
        let replica = &self.0;
        let metrics = replica.metrics_now();
        let membership = metrics.membership_config.membership();
        let sets = membership.get_joint_config();
        let votes_in_all = |node: &u64| sets.iter().all(|voters| voters.contains(node));
        let index = |id: &Option<crate::types::LogId>| id.as_ref().map_or(0, |id| id.index());
        let now = Moment::now();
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
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            silent_for: silent_for.collect(),
            // Read after `matched`: a snapshot counts there only once its receiver is marked as restoring.
            restoring: matched.keys().copied().filter(|node| replica.lease.is_restoring(node.0)).collect(),
            matched,
            lost_acked_data: !replica.is_participating(),
            doubts_tail: replica.timeouts.tail_doubt.lasts(),
            held_back: replica.held_back.load(Ordering::Relaxed),
            failure: replica.failure.borrow().clone(),
        }
    }

    /// How many voters other than this node have acknowledged the entry at `index`. Known only to the leader; 0 elsewhere.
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

    /// Sends the entries held back by [`crate::deferred_replication`] now. For callers that wait for more replicas
    /// than a majority.
    pub fn hurry(&self) {
        self.0.timeouts.deferral.hurry();
    }

    /// Transfers leadership to another voter and waits until another node leads.
    ///
    /// # Errors
    /// If this node does not lead, the target is not fit to lead, or it is not elected in time; in the last case the
    /// group holds a normal election.
    pub async fn transfer(&self, to: NodeId) -> Result<(), LeaderTransferError> {
        self.check_transfer(to)?;
        self.flush(to).await?;
        // Check again: the term or the leader may have changed during the wait.
        let term = self.check_transfer(to)?;
        tracing::info!(shard = %self.0.shard, term, %to, "handing over");
        // Stop lease reads before anything is sent: the target does not wait for our lease to expire.
        self.0.handed_over_in.fetch_max(term, Ordering::AcqRel);
        let mut leadership = self.leadership();
        self.0
            .raft
            .trigger()
            .transfer_leader(to.0)
            .await
            .map_err(|fatal| LeaderTransferError::Stopped(fatal.to_string()))?;
        // openraft may have received the request in a later term, if this node was re-elected meanwhile.
        let handed_over_in = self.0.with_metrics(|metrics| metrics.current_term);
        if self.0.with_metrics(|metrics| metrics.state == ServerState::Leader) {
            self.0.handed_over_in.fetch_max(handed_over_in, Ordering::AcqRel);
        }
        let node = self.0.node;
        let elected =
            leadership.wait_for(|now| now.term > term && now.leader.is_some_and(|leader| leader != node));
        let timing = self.0.timeouts.timing();
        match tokio::time::timeout(timing.election_min + timing.election_max + timing.stagger, elected).await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(LeaderTransferError::Stopped("the replica was closed".to_owned())),
            Err(_) => Err(LeaderTransferError::TimedOut),
        }
    }

    /// Sends a voter its deferred entries and waits until it has synced them: with a shorter log than the others it
    /// would not be elected. Heartbeats do not tell, because a voter whose disk hangs still answers them.
    async fn flush(&self, to: NodeId) -> Result<(), LeaderTransferError> {
        let timeout = self.0.timeouts.timing().election_min;
        self.0.timeouts.deferral.rest(timeout * 2);
        let last = self.0.with_metrics(|metrics| metrics.last_log_index);
        let has_it = |metrics: &Metrics| {
            matched(metrics).any(|(node, index)| node == to.0 && Some(index) >= last)
                || metrics.state != ServerState::Leader
        };
        match self.0.raft.wait(Some(timeout)).metrics(has_it, "the log of a new leader").await {
            Ok(_) => Ok(()),
            Err(WaitError::Timeout(..)) => Err(LeaderTransferError::Silent),
            Err(stopped) => Err(LeaderTransferError::Stopped(stopped.to_string())),
        }
    }

    fn check_transfer(&self, to: NodeId) -> Result<u64, LeaderTransferError> {
        let replica = &self.0;
        let checked = replica.with_metrics(|metrics| {
            if metrics.state != ServerState::Leader {
                return Err(LeaderTransferError::NotLeader { leader: metrics.current_leader.map(NodeId) });
            }
            let voters = metrics.membership_config.membership().get_joint_config();
            if to == replica.node || !voters.iter().all(|voters| voters.contains(&to.0)) {
                return Err(LeaderTransferError::NotAVoter);
            }
            if replica.progress.is_quarantined(to) {
                return Err(LeaderTransferError::Quarantined);
            }
            let has = matched(metrics).find(|(node, _)| *node == to.0).map_or(0, |(_, index)| index);
            let behind = metrics.last_log_index.unwrap_or(0).saturating_sub(has);
            if behind > TRANSFER_LAG_MAX {
                return Err(LeaderTransferError::Behind { entries: behind });
            }
            Ok(metrics.current_term)
        })?;
        let up_since = replica.links.up_since(to.0).ok_or(LeaderTransferError::Unreachable)?;
        // The transfer request is sent only once, and a restarted node has a link before it has opened its replicas.
        // So require an acknowledgement on the current link.
        let followed = replica.lease.followed_at(checked, to.0);
        let follows =
            followed.is_some_and(|at| at >= up_since && at.elapsed() < replica.timeouts.timing().silence());
        match follows {
            false => Err(LeaderTransferError::Silent),
            true if replica.lease.is_restoring(to.0) => Err(LeaderTransferError::Restoring),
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

    /// The best target for a leadership transfer: the eligible voter with the longest log, preferably a ready one at home.
    pub fn transfer_target(&self) -> Option<NodeId> {
        let mut candidates: Vec<(u64, u64)> = self.0.with_metrics(|metrics| matched(metrics).collect());
        let unready = self.0.unready.read().clone();
        let at_home = self.0.at_home.read().clone();
        candidates.sort_unstable_by_key(|(node, index)| {
            (unready.contains(&NodeId(*node)), !at_home.contains(node), std::cmp::Reverse(*index), *node)
        });
        candidates.into_iter().map(|(node, _)| NodeId(node)).find(|node| self.check_transfer(*node).is_ok())
    }

    /// Quarantines the replicas whose state has diverged from the group's. They still vote and keep the log, but serve no
    /// follower reads, send no snapshots, are no target for a leadership transfer, and start elections last.
    pub fn set_quarantined(&self, nodes: BTreeSet<NodeId>) {
        self.0.progress.set_quarantined(nodes);
    }

    /// Whether this replica is [quarantined](Group::set_quarantined).
    pub fn is_quarantined(&self) -> bool {
        self.0.progress.is_quarantined(self.0.node)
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

    /// Sets the voters that are the last choice for a leadership transfer. Elections ignore this.
    pub fn set_unready(&self, nodes: BTreeSet<NodeId>) {
        *self.0.unready.write() = nodes;
    }

    /// Sets the voters in the home region. They start elections before the others.
    pub fn set_home(&self, nodes: BTreeSet<NodeId>) {
        *self.0.at_home.write() = nodes.into_iter().map(|node| node.0).collect();
    }

    /// Makes the replica's openraft core panic, as a bug would. For tests of the recovery.
    #[doc(hidden)]
    pub fn panic(&self) {
        send_now(self.0.raft.external_request(|_| panic!("asked for by a test")));
    }

    /// Starts a snapshot now, regardless of the log's size.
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

/// On the leader: each replica with its match index.
pub(crate) fn matched(metrics: &Metrics) -> impl Iterator<Item = (u64, u64)> + '_ {
    let replication = metrics.replication.iter().flatten();
    replication.map(|(node, matched)| (*node, matched.as_ref().map_or(0, |id| id.index())))
}

fn conclude(outcome: Option<ClientWriteResult<RaftTypeConfig>>) -> Result<ProposalReply, ProposeError> {
    match outcome {
        Some(Ok(response)) => Ok(response.data.into_reply()),
        Some(Err(ClientWriteError::ForwardToLeader(forward))) => {
            // During a leadership transfer openraft names the target, which does not lead yet.
            let leader = if forward.reason == ForwardReason::NotLeader { forward.leader_id } else { None };
            Err(ProposeError::NotLeader { leader: leader.map(NodeId) })
        }
        // The entry was logged and then truncated from this log, or the replica has stopped.
        Some(Err(_)) | None => Err(ProposeError::Unknown),
    }
}

pub(crate) fn leadership_of(replica: &RaftReplica) -> Leadership {
    let applied_term = replica.progress.term();
    replica.with_metrics(|metrics| {
        let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
        let ready = leads && applied_term == metrics.current_term;
        let is_distant = || !replica.timeouts.timing().round_trip().is_zero();
        let is_electing = || !metrics.vote.is_committed() && metrics.running_state.is_ok() && is_distant();
        let unapplied = || metrics.last_log_index.unwrap_or(0).saturating_sub(replica.progress.index());
        Leadership {
            candidate: is_electing()
                .then_some(NodeId(metrics.vote.leader_id.voted_for))
                .filter(|node| node.0 != 0),
            is_nearly_ready: leads
                && !ready
                && metrics.last_quorum_acked.is_some()
                && is_distant()
                && replica.progress.is_restored()
                && unapplied() <= NEARLY_READY_LAG_MAX,
            term: metrics.current_term,
            leader: if metrics.running_state.is_ok() { metrics.current_leader.map(NodeId) } else { None },
            ready,
        }
    })
}
