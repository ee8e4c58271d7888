//! One replica of a shard on this node: openraft's handle and what we keep beside it.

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
use openraft::{ServerState, async_runtime::WatchReceiver};
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    adaptive_timeout::AdaptiveTimeouts,
    group::Leadership,
    lease::LeaderLease,
    link::PeerLinks,
    pre_vote::PreVote,
    progress::ApplyProgress,
    rollback_detector::RollbackDetector,
    snapshot::SnapshotStore,
    staleness::Staleness,
    types::{Metrics, Raft, RaftTypeConfig, VoteRequest, VoteResponse},
    vote_record::VoteRecord,
};

/// State of a replica, shared by [`crate::Group`], the service and the pulse.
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
    /// The voters of the region where the leader is to be: they stand for election first.
    pub(crate) at_home: RwLock<BTreeSet<u64>>,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) age: Staleness,
    /// The last term in which this node has begun to hand over its leadership. It is not to be trusted with reads
    /// any more in that term, as the target is elected without regard to leases.
    pub(crate) handed_over_in: AtomicU64,
    /// Had a log when it was opened: may have granted a leader a lease since it last wrote that down.
    pub(crate) reopened: bool,
    /// Had no entries when it was opened.
    pub(crate) was_empty: bool,
    /// See [`crate::GroupStatus::held_back`].
    pub(crate) held_back: AtomicU64,
    pub(crate) record: Arc<VoteRecord>,
    pub(crate) rollback_detector: Arc<RollbackDetector>,
    /// Why the replica has stopped by itself.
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

    /// Whether the leader may still count on this replica to elect nobody else: it has granted a lease that lasts, or may
    /// have done so before it was reopened.
    pub(crate) fn owes_a_lease(&self) -> bool {
        let longest = self.record.longest_lease().max(self.timeouts.timing().election_max);
        self.is_promised() || self.reopened && Instant::now() < self.leader_contact.epoch + longest
    }

    /// Whether it has granted a lease that lasts since it was opened.
    pub(crate) fn is_promised(&self) -> bool {
        Instant::now() < self.leader_contact.led_until()
    }

    /// How long the last leader may still count on this replica, if no longer than a candidate can wait for the answer.
    pub(crate) fn lease_left(&self) -> Option<Duration> {
        let left = self.leader_contact.led_until().saturating_duration_since(Instant::now());
        (!left.is_zero() && left <= self.timeouts.timing().stagger).then_some(left)
    }

    /// Has streams to the other voters up: whoever is elected needs them at once, and they take several round trips to make.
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

    /// Whether this replica leads and a majority elects nobody else yet.
    pub(crate) fn is_leading(&self) -> bool {
        self.with_metrics(|metrics| {
            let voters = metrics.membership_config.membership().get_joint_config();
            metrics.state == ServerState::Leader
                && self.lease.holds(metrics.current_term, voters, self.node.0, &Moment::now())
        })
    }

    /// Whether this replica would vote for a candidate that nobody else's lease stands against. Promises nothing.
    pub(crate) fn would_vote(&self, question: &VoteRequest) -> VoteResponse {
        let (vote, last) = self.with_metrics(|metrics| (metrics.vote, self.progress.last_logged()));
        VoteResponse::new(vote, last, question.last_log_id >= last && question.vote >= vote)
    }

    /// Grants the leader of `term` the lease that it asks for with a request. Before the request is dealt with: the answer
    /// confirms both.
    pub(crate) fn grant_lease(&self, term: u64, lease: Duration) {
        // Whoever leads no more is refused.
        if !lease.is_zero() && term >= self.with_metrics(|metrics| metrics.current_term) {
            self.record.ask_lease(lease);
            self.leader_contact.led_for(lease);
            self.timeouts.follow(lease);
        }
    }

    /// Its part of the node's log.
    pub(crate) fn log(&self) -> &GroupLog {
        self.progress.log()
    }

    /// False: this replica has lost what it had confirmed, and is to be built anew.
    pub(crate) fn takes_part(&self) -> bool {
        !self.record.is_forgetful() && !self.rollback_detector.has_lost()
    }

    /// Whether this replica could lead, and knows at least what earlier ones of the shard on this node knew, see
    /// [`crate::tombstone`].
    pub(crate) fn may_stand(&self) -> bool {
        self.takes_part() && self.progress.is_restored() && self.progress.last_logged() >= self.record.removed
    }

    /// Takes the group's times from how long messages take to the nearest majority, and chooses whom it needs.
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
        // A leader that is being voted out hands over by itself, soon.
        self.is_followed(true)
    }

    /// See [`crate::Group::can_propose`].
    pub(crate) fn can_propose(&self) -> bool {
        // One that has been voted out is handing over already; until then it has a change to carry through.
        self.is_followed(false)
    }

    /// Whether this node leads, has applied an entry of its term, is not handing over, holds its lease, and votes: in
    /// every set of voters, or in any.
    fn is_followed(&self, in_every: bool) -> bool {
        let metrics = self.metrics.borrow_watched();
        if metrics.state != ServerState::Leader || metrics.running_state.is_err() || !self.takes_part() {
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

/// Hands a message to the core of a replica without waiting. `None`: its queue is full or it has stopped.
pub(crate) fn send_now<T, E>(send: impl Future<Output = Result<T, E>>) -> Option<T> {
    // Unconstrained: a task that has used up its share of the thread would be told to wait though there is room.
    tokio::task::unconstrained(send).now_or_never()?.ok()
}

/// When a leader was last heard.
pub(crate) struct LeaderContact {
    epoch: Instant,
    /// Nanoseconds after the epoch.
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

    /// The opening of the replica, if none was heard since.
    pub(crate) fn at(&self) -> Instant {
        self.epoch + Duration::from_nanos(self.at.load(Ordering::Relaxed))
    }

    /// A leader counts on this replica from now on for so long.
    fn led_for(&self, lease: Duration) {
        self.led_until.fetch_max(self.nanos(Instant::now() + lease), Ordering::AcqRel);
    }

    fn led_until(&self) -> Instant {
        self.epoch + Duration::from_nanos(self.led_until.load(Ordering::Acquire))
    }

    /// Somebody else is being elected: do not stand for so long.
    pub(crate) fn keep_quiet(&self, duration: Duration) {
        self.quiet_until.fetch_max(self.nanos(Instant::now() + duration), Ordering::Relaxed);
    }

    pub(crate) fn quiet_until(&self) -> Instant {
        self.epoch + Duration::from_nanos(self.quiet_until.load(Ordering::Relaxed))
    }
}
