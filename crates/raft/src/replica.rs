//! One replica of a shard on this node: the openraft handle, and the lease and election state kept alongside it.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt;
use meridian_rt::clock::{Instant, Moment};
use meridian_storage::GroupLog;
use meridian_topology::{NodeId, ShardId};
use openraft::{ServerState, async_runtime::WatchReceiver, errors::RaftError};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    adaptive_timeout::AdaptiveTimeouts,
    group::Leadership,
    lease::LeaderLease,
    link::PeerLinks,
    lost_history::HistoryCheck,
    pre_vote::PreVote,
    progress::ApplyProgress,
    rollback_detector::RollbackDetector,
    snapshot::SnapshotStore,
    staleness::Staleness,
    ticker::rank,
    types::{Metrics, Raft, RaftTypeConfig, VoteRequest, VoteResponse},
    volatile::VolatileAppends,
    vote_record::VoteRecord,
};

/// State of a replica, shared by [`crate::Group`], the service and the ticker.
pub(crate) struct RaftReplica {
    pub(crate) shard: ShardId,
    pub(crate) node: NodeId,
    pub(crate) raft: Raft,
    pub(crate) metrics: openraft::alias::WatchReceiverOf<RaftTypeConfig, Metrics>,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) lease: Arc<LeaderLease>,
    pub(crate) snapshots: SnapshotStore,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) links: Arc<PeerLinks>,
    pub(crate) timeouts: Arc<AdaptiveTimeouts>,
    pub(crate) pre_vote: PreVote,
    /// The voters in the home region, which start elections first.
    pub(crate) at_home: RwLock<BTreeSet<u64>>,
    /// The voters that are the last choice for a leadership transfer.
    pub(crate) unready: RwLock<BTreeSet<NodeId>>,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) age: Staleness,
    /// The last term in which this node began a leadership transfer. It must serve no more lease reads in that term,
    /// because the target's election ignores leases.
    pub(crate) handed_over_in: AtomicU64,
    /// The replica had a saved vote when it was opened, so it may have granted a lease before the restart.
    pub(crate) reopened: bool,
    /// The replica had no entries when it was opened.
    pub(crate) was_empty: bool,
    /// See [`crate::GroupStatus::held_back`].
    pub(crate) held_back: AtomicU64,
    pub(crate) record: Arc<VoteRecord>,
    pub(crate) volatile: Arc<VolatileAppends>,
    pub(crate) history: HistoryCheck,
    pub(crate) rollback_detector: Arc<RollbackDetector>,
    /// The reason, once the replica has stopped on an error.
    pub(crate) failure: watch::Sender<Option<String>>,
    pub(crate) stop: CancellationToken,
}

impl RaftReplica {
    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&Metrics) -> T) -> T {
        read(&self.metrics.borrow_watched())
    }

    pub(crate) fn metrics_now(&self) -> Metrics {
        self.metrics.borrow_watched().clone()
    }

    /// Whether a leader may still rely on this replica not to elect another, `ahead` from now: it has granted a lease
    /// that lasts until then, or may have before it was reopened.
    pub(crate) fn owes_a_lease(&self, ahead: Duration) -> bool {
        Instant::now() + ahead < self.owed_until()
    }

    /// The end of the last lease that this replica has granted, or may have before it was reopened.
    pub(crate) fn owed_until(&self) -> Instant {
        self.leader_contact.led_until().max(self.owed_from_before())
    }

    /// The end of any lease that this replica may have granted before it was reopened.
    pub(crate) fn owed_from_before(&self) -> Instant {
        let longest = self.record.longest_lease().max(self.timeouts.timing().election_max);
        self.leader_contact.epoch + if self.reopened { longest } else { Duration::ZERO }
    }

    /// Whether a lease that this replica granted since it was opened is unexpired `ahead` from now.
    pub(crate) fn is_promised(&self, ahead: Duration) -> bool {
        Instant::now() + ahead < self.leader_contact.led_until()
    }

    /// Waits until at most `ahead` is left of the granted lease, if that is soon enough for an election in progress.
    pub(crate) async fn wait_out_lease(&self, ahead: Duration) {
        let left = self.leader_contact.led_until().saturating_duration_since(Instant::now() + ahead);
        if !left.is_zero() && left <= self.timeouts.timing().stagger {
            tokio::time::sleep(left).await;
        }
    }

    /// A voter's place in the election order, from 0.
    pub(crate) fn election_rank(&self, voter: u64) -> u32 {
        let (voters, last_leader) = self.with_metrics(|metrics| {
            (metrics.membership_config.membership().voter_ids().collect(), metrics.current_leader)
        });
        rank(&voters, &self.at_home.read(), last_leader, voter, self.shard.0)
    }

    /// Keeps the links to the other voters up: a new leader needs them at once, and connecting takes several round
    /// trips.
    pub(crate) fn keep_links(&self) {
        let voters: Vec<u64> =
            self.with_metrics(|metrics| metrics.membership_config.membership().voter_ids().collect());
        if voters.contains(&self.node.0) {
            voters
                .into_iter()
                .filter(|voter| *voter != self.node.0)
                .for_each(|voter| drop(self.links.peer(voter)));
        }
    }

    /// Whether this replica leads and holds a lease from a majority.
    pub(crate) fn is_leading(&self) -> bool {
        self.with_metrics(|metrics| {
            let voters = metrics.membership_config.membership().get_joint_config();
            metrics.state == ServerState::Leader
                && self.lease.holds(metrics.current_term, voters, self.node.0, &Moment::now())
        })
    }

    /// Answers a pre-vote request by term and log alone; the caller checks leases. Changes no state.
    pub(crate) fn would_vote(&self, question: &VoteRequest) -> VoteResponse {
        let (vote, last) = self.with_metrics(|metrics| (metrics.vote, self.progress.last_logged()));
        VoteResponse::new(vote, last, question.last_log_id >= last && question.vote >= vote)
    }

    /// Answers a vote request by term and log alone, and saves a granted vote; the caller checks leases.
    ///
    /// openraft's own lease is the longest possible one. It is waived for a request that claims a leadership transfer
    /// from the replica's current vote.
    pub(crate) async fn vote(
        &self,
        mut request: VoteRequest,
    ) -> Result<VoteResponse, RaftError<RaftTypeConfig>> {
        let mut current = self.with_metrics(|metrics| metrics.vote);
        loop {
            request.leadership_transfer_from = Some(current);
            let response = self.raft.vote(request.clone()).await?;
            let can_be_granted = request.vote > response.vote;
            if response.vote_granted || response.vote == current || !can_be_granted {
                return Ok(response);
            }
            // The metrics were behind. Votes only grow, so the retries end at the request's term.
            current = response.vote;
        }
    }

    /// Grants the leader of `term` the lease that its request asks for. Call it before processing the request, since
    /// the response confirms both.
    pub(crate) fn grant_lease(&self, term: u64, lease: Duration) {
        // A leader of an earlier term gets no lease.
        if !lease.is_zero() && term >= self.with_metrics(|metrics| metrics.current_term) {
            self.record.ask_lease(lease);
            self.leader_contact.led_for(lease);
            self.timeouts.follow(lease);
        }
    }

    /// The replica's part of the node's log.
    pub(crate) fn log(&self) -> &GroupLog {
        self.progress.log()
    }

    /// False if this replica has lost acknowledged data and has to be rebuilt.
    pub(crate) fn is_participating(&self) -> bool {
        !self.record.has_lost_acked_data() && !self.rollback_detector.has_lost()
    }

    /// Whether this replica may lack entries that it has acknowledged, until it has caught up with a leader.
    pub(crate) fn may_lack_entries(&self) -> bool {
        self.timeouts.amnesia.lasts() || self.timeouts.tail_doubt.lasts()
    }

    /// Whether this replica may start an election: it is able to lead, and its log has caught up with any earlier
    /// replica of the shard on this node, see [`crate::tombstone`].
    pub(crate) fn may_start_election(&self) -> bool {
        self.is_participating()
            && self.progress.is_restored()
            && self.progress.last_logged() >= self.record.removed
    }

    /// Derives the group's timeouts from the round trip to the nearest majority, and chooses the followers that get
    /// entries without delay.
    pub(crate) fn adapt_timeouts(&self, round_trips: &BTreeMap<NodeId, Duration>) {
        let time = |voter: &u64| round_trips.get(&NodeId(*voter)).copied().unwrap_or(Duration::MAX);
        let nearest = |voters: &BTreeSet<u64>| {
            let mut times: Vec<Duration> =
                voters.iter().filter(|voter| **voter != self.node.0).map(time).collect();
            times.sort_unstable();
            (voters.len() / 2).checked_sub(1).and_then(|last| times.get(last).copied())
        };
        let nearest = self.with_metrics(|metrics| {
            let sets = metrics.membership_config.membership().get_joint_config();
            self.timeouts.deferral.choose(sets, self.node.0);
            sets.iter().filter_map(nearest).max()
        });
        if let Some(nearest) = nearest.filter(|time| *time < Duration::MAX) {
            self.timeouts.measured(nearest);
        }
    }

    /// The term in which this replica leads other voters; 0 if it does not.
    pub(crate) fn leads_others_in(&self) -> u64 {
        self.with_metrics(|metrics| {
            let mut sets = metrics.membership_config.membership().get_joint_config().iter();
            let leads = metrics.state == ServerState::Leader && sets.any(|voters| voters.len() > 1);
            if leads { metrics.current_term } else { 0 }
        })
    }

    pub(crate) fn heartbeat(&self) {
        if send_now(self.raft.trigger().heartbeat()).is_none() {
            tracing::warn!(shard = %self.shard, "no heartbeat: the replica is overloaded");
        }
    }

    /// See [`crate::Group::can_read`].
    pub(crate) fn can_read(&self) -> bool {
        // A leader that is being removed serves no reads: it will soon transfer leadership on its own.
        self.is_followed(true)
    }

    /// See [`crate::Group::can_propose`].
    pub(crate) fn can_propose(&self) -> bool {
        // A leader that is being removed must still finish the membership change. After that it is already
        // transferring leadership.
        self.is_followed(false)
    }

    /// Whether this node leads, has applied an entry of its term, is not transferring leadership, holds its lease, and
    /// is a voter: in every voter set if `in_every`, otherwise in any.
    fn is_followed(&self, in_every: bool) -> bool {
        let metrics = self.metrics.borrow_watched();
        if metrics.state != ServerState::Leader || metrics.running_state.is_err() || !self.is_participating()
        {
            return false;
        }
        let term = metrics.current_term;
        if self.progress.is_broken()
            || self.progress.term() != term
            || self.handed_over_in.load(Ordering::Acquire) >= term
        {
            return false;
        }
        let voters = metrics.membership_config.membership().get_joint_config();
        let mut votes = voters.iter().map(|voters| voters.contains(&self.node.0));
        if !(if in_every { votes.all(|votes| votes) } else { votes.any(|votes| votes) }) {
            return false;
        }
        self.lease.holds(term, voters, self.node.0, &Moment::now())
    }
}

/// Sends a message to a replica's openraft core without waiting. `None`: its queue is full or it has stopped.
pub(crate) fn send_now<T, E>(send: impl Future<Output = Result<T, E>>) -> Option<T> {
    // Unconstrained, or a task that has used up its tokio budget would get `Pending` although the queue has room.
    tokio::task::unconstrained(send).now_or_never()?.ok()
}

/// A follower's election timers: the last contact with a leader, the end of the granted lease, and any pause for
/// another candidate.
pub(crate) struct LeaderContact {
    epoch: Instant,
    /// This and the following times are in nanoseconds after `epoch`.
    at: AtomicU64,
    quiet_until: AtomicU64,
    led_until: AtomicU64,
}

impl LeaderContact {
    pub(crate) fn new() -> Self {
        LeaderContact {
            epoch: Instant::now(),
            at: AtomicU64::new(0),
            quiet_until: AtomicU64::new(0),
            led_until: AtomicU64::new(0),
        }
    }

    fn nanos(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.epoch).as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn now(&self) {
        self.at.fetch_max(self.nanos(Instant::now()), Ordering::Relaxed);
    }

    /// The last contact with a leader, or the time of opening if there was none.
    pub(crate) fn at(&self) -> Instant {
        self.epoch + Duration::from_nanos(self.at.load(Ordering::Relaxed))
    }

    /// Whether there was a contact in the last `period`.
    pub(crate) fn is_within(&self, period: Duration) -> bool {
        self.at() > self.epoch && self.at().elapsed() < period
    }

    /// Extends the granted lease to at least `lease` from now.
    fn led_for(&self, lease: Duration) {
        self.led_until.fetch_max(self.nanos(Instant::now() + lease), Ordering::AcqRel);
    }

    fn led_until(&self) -> Instant {
        self.epoch + Duration::from_nanos(self.led_until.load(Ordering::Acquire))
    }

    /// Suppresses this replica's elections for `duration`, because another node is being elected.
    pub(crate) fn suppress_elections(&self, duration: Duration) {
        self.quiet_until.fetch_max(self.nanos(Instant::now() + duration), Ordering::Relaxed);
    }

    pub(crate) fn quiet_until(&self) -> Instant {
        self.epoch + Duration::from_nanos(self.quiet_until.load(Ordering::Relaxed))
    }
}
