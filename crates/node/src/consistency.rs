//! Detects diverged replicas of the shards that this node leads, and has them quarantined and rebuilt.
//!
//! Every second the leader compares [rolling hashes](hashes). A [full check](check) compares digests of the data:
//! daily, after an upgrade, when a replica is new, after a [restart or a change of leader](restarts), when hashes differ,
//! and on an administrator's request. The [verdict](judge) is written to the shard's log, so it quarantines replicas (no
//! reads, no leadership) on every node, and a [rebuild] continues after a failover. The [meta group](meta) has no
//! verdict. A replica that does not respond counts as *not compared*, never as equal.

mod check;
mod digests;
mod hashes;
mod judge;
mod meta;
mod rebuild;
mod restarts;
mod salvage;
mod service;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_audit::Audit;
use meridian_proto::admin::ConsistencyStatus;
use meridian_raft::GroupStatus;
use meridian_rt::{Backoff, Retry, clock::Instant, disk::Disk, net::Dialer};
use meridian_storage::Keyring;
use meridian_topology::{ClusterId, ClusterMap, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    task::JoinSet,
    time::MissedTickBehavior,
};
use tonic::{Code, Status};

use crate::{
    NodeOptions, Shard, Shards, cluster_map::current::CurrentMap, grpc::peers::PeerClients,
    lifecycle::reconcile::LocalReplicas,
};
use hashes::PolledHashes;
use judge::CheckCause;
use restarts::{ComparedProcesses, Generations};
pub(crate) use salvage::{SALVAGE_FOLDER, SalvageFolder};

/// How often rolling hashes are compared.
const HASH_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The meta group is compared, and shards are checked for stray keys, once per this many polls.
const POLLS_PER_META_CHECK: u64 = 10;
/// Timeout of RPCs to other nodes.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of routine checks that a node runs concurrently.
const ROUTINE_CHECKS_MAX: usize = 2;
/// The maximum number of digests that a node computes concurrently for the routine checks of other nodes. After its
/// restart, the leaders of all its shards ask at once.
const ROUTINE_DIGESTS_MAX: usize = 4;
/// Backoff while a member is at that limit: initial and maximum delay.
const BUSY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// Backoff after a failed step: initial and maximum delay.
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));

/// Runs the consistency checks of a node.
pub struct Checker {
    cluster: ClusterId,
    node: NodeId,
    shards: Arc<Shards>,
    current_map: Arc<CurrentMap>,
    peers: Arc<PeerClients>,
    /// Never upgrades on a node without a control plane.
    local_replicas: Weak<LocalReplicas>,
    salvage: SalvageFolder,
    audit: Audit,
    tracked: Mutex<BTreeMap<ShardId, Arc<ShardChecks>>>,
    routine: Semaphore,
    routine_digests: Arc<Semaphore>,
}

/// This node's in-memory state for the checks of one shard. The verdict is in the shard's replicated state.
#[derive(Default)]
struct ShardChecks {
    /// Held by the running check or step.
    turn: tokio::sync::Mutex<()>,
    /// Cancels a routine check when an urgent step waits for `turn`.
    preempt: Notify,
    progress: Mutex<CheckProgress>,
    /// When its status was first asked for.
    watched: std::sync::OnceLock<Instant>,
}

#[derive(Default)]
struct CheckProgress {
    /// The Raft term for which `equal` is valid.
    term: u64,
    /// For each replica, the log index up to which its hash matches the leader's.
    equal: BTreeMap<NodeId, u64>,
    processes: ComparedProcesses,
    /// How many times a replica was found to have diverged.
    mismatches: u64,
    /// The kinds of step that have a running task.
    busy: BTreeSet<CheckStepKind>,
    /// `None` unless the last step has failed.
    backoff: Option<Backoff>,
    retry_at: Option<Instant>,
    meta: meta::MetaComparison,
}

/// At most one task of each kind runs per shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CheckStepKind {
    Urgent,
    Routine,
    Sweep,
}

/// The next task of the leader of a shard.
enum CheckStep {
    /// The leader itself is quarantined and must transfer leadership.
    HandOver,
    /// These replicas' hashes differ from the leader's, each at the given log index.
    Trace(BTreeMap<NodeId, u64>),
    Rebuild(PolledHashes),
    Check,
    Sweep,
}

impl Checker {
    pub(crate) fn of_member(
        options: &NodeOptions,
        cluster: ClusterId,
        local_replicas: &Arc<LocalReplicas>,
    ) -> Arc<Checker> {
        Arc::new(Checker {
            cluster,
            node: local_replicas.node,
            shards: Arc::clone(&local_replicas.shards),
            current_map: Arc::clone(&local_replicas.current_map),
            peers: Arc::clone(&local_replicas.peers),
            local_replicas: Arc::downgrade(local_replicas),
            salvage: local_replicas.salvage.clone(),
            audit: options.audit.clone(),
            tracked: Mutex::default(),
            routine: Semaphore::new(ROUTINE_CHECKS_MAX),
            routine_digests: Arc::new(Semaphore::new(ROUTINE_DIGESTS_MAX)),
        })
    }

    /// Creates a checker for a node without a control plane, whose map never changes. It can quarantine replicas but not
    /// rebuild them.
    pub fn standalone(
        node: NodeId,
        shards: Arc<Shards>,
        map: ClusterMap,
        disk: Arc<dyn Disk>,
        data: &Path,
    ) -> Arc<Checker> {
        let cluster = map.cluster;
        let current_map = Arc::new(CurrentMap::new(map));
        Arc::new(Checker {
            cluster,
            node,
            shards,
            peers: Arc::new(PeerClients::new(Arc::clone(&current_map), Dialer::direct())),
            current_map,
            local_replicas: Weak::new(),
            salvage: SalvageFolder::new(disk, data, Keyring::default()),
            audit: Audit::default(),
            tracked: Mutex::default(),
            routine: Semaphore::new(ROUTINE_CHECKS_MAX),
            routine_digests: Arc::new(Semaphore::new(ROUTINE_DIGESTS_MAX)),
        })
    }

    /// Checks the shards that this node leads. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut interval = tokio::time::interval(HASH_POLL_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut tasks = JoinSet::new();
        for poll in 0_u64.. {
            interval.tick().await;
            while let Some(ended) = tasks.try_join_next() {
                if let Err(error) = ended
                    && error.is_panic()
                {
                    std::panic::resume_unwind(error.into_panic());
                }
            }
            let mut led = self.shards.all();
            self.tracked
                .lock()
                .retain(|id, _| *id == ShardId::META || led.iter().any(|shard| shard.id() == *id));
            led.retain(|shard| shard.group().can_propose());
            let mut polled = self.poll(&led).await;
            for shard in led {
                if poll % POLLS_PER_META_CHECK == 0 && !shard.strays(&self.current_map.map()).is_empty() {
                    self.begin(&mut tasks, &shard, CheckStep::Sweep);
                }
                if let Some(step) = self.next_step(&shard, polled.remove(&shard.id()).unwrap_or_default()) {
                    self.begin(&mut tasks, &shard, step);
                }
            }
            self.poll_meta(&mut tasks, poll % POLLS_PER_META_CHECK == 0).await;
        }
    }

    /// Spawns a task for `step`, unless one of its kind is running, or the step is not urgent and the shard is backing
    /// off after a failure.
    fn begin(self: &Arc<Self>, tasks: &mut JoinSet<()>, shard: &Arc<Shard>, step: CheckStep) {
        let kind = match step {
            CheckStep::HandOver | CheckStep::Trace(_) | CheckStep::Rebuild(_) => CheckStepKind::Urgent,
            CheckStep::Check => CheckStepKind::Routine,
            CheckStep::Sweep => CheckStepKind::Sweep,
        };
        let tracked = self.tracked(shard.id());
        let mut progress = tracked.progress.lock();
        let backs_off =
            kind != CheckStepKind::Urgent && progress.retry_at.is_some_and(|at| Instant::now() < at);
        if backs_off || !progress.busy.insert(kind) {
            return;
        }
        drop(progress);
        let this = Arc::clone(self);
        let shard = Arc::clone(shard);
        tasks.spawn(async move {
            let done = Box::pin(this.take(&shard, &tracked, step)).await;
            let mut progress = tracked.progress.lock();
            progress.busy.remove(&kind);
            match done {
                Ok(()) => (progress.backoff, progress.retry_at) = (None, None),
                Err(status) => {
                    tracing::debug!(shard = %shard.id(), ?kind, reason = status.message(), "a step of a consistency check has failed");
                    let delay = progress.backoff.get_or_insert(STEP_BACKOFF).next_delay();
                    progress.retry_at = Some(Instant::now() + delay);
                }
            }
        });
    }

    async fn take(&self, shard: &Arc<Shard>, tracked: &ShardChecks, step: CheckStep) -> Result<(), Status> {
        match step {
            CheckStep::HandOver => {
                let target = shard
                    .group()
                    .transfer_target()
                    .ok_or_else(|| Status::unavailable("no other replica can lead"))?;
                shard.group().transfer(target).await.map_err(|error| Status::unavailable(error.to_string()))
            }
            CheckStep::Trace(differing) => {
                let _turn = tracked.urgent_turn().await;
                self.trace(shard, differing).await
            }
            CheckStep::Rebuild(polled) => {
                let _turn = tracked.urgent_turn().await;
                rebuild::step(shard, &polled.built_from).await
            }
            CheckStep::Check => {
                let _permit = self.routine.acquire().await;
                let mut retry = Retry::forever(BUSY_BACKOFF);
                loop {
                    match self.check_if_due(shard, tracked).await {
                        Err(status) if status.code() == Code::ResourceExhausted => retry.wait().await,
                        checked => return checked,
                    }
                }
            }
            CheckStep::Sweep => self.sweep(shard).await,
        }
    }

    /// Runs a routine check. It ends early for an urgent step, and with the term, after which its verdict is void.
    async fn check_if_due(&self, shard: &Arc<Shard>, tracked: &ShardChecks) -> Result<(), Status> {
        let _turn = tracked.turn.lock().await;
        let mut leadership = shard.group().leadership();
        let term = leadership.borrow().term;
        if !self.is_due(shard) {
            return Ok(());
        }
        let deposed = async { leadership.wait_for(|now| now.term != term || !now.ready).await.is_ok() };
        tokio::select! {
            biased;
            () = tracked.preempt.notified() => return Ok(()),
            _ = deposed => return Ok(()),
            checked = self.check(shard, CheckCause::Routine) => checked?,
        };
        if self.is_due(shard) { Err(Status::unavailable("a replica was not compared")) } else { Ok(()) }
    }

    fn next_step(&self, shard: &Shard, polled: PolledHashes) -> Option<CheckStep> {
        let verdict = shard.verdict();
        if verdict.quarantined.contains(&self.node) {
            Some(CheckStep::HandOver)
        } else if !polled.differing.is_empty() {
            Some(CheckStep::Trace(polled.differing))
        } else if verdict.is_repairing() {
            Some(CheckStep::Rebuild(polled))
        } else {
            self.is_due(shard).then_some(CheckStep::Check)
        }
    }

    fn is_due(&self, shard: &Shard) -> bool {
        let status = shard.group().status();
        let running = self.generations(&status);
        let restarted = self.tracked(shard.id()).progress.lock().processes.lacking(status.term, &running);
        let following = following(&status, self.node);
        !status.changing
            && judge::is_due(&shard.verdict(), &members(&status), &following, &restarted, shard.now_ms())
    }

    /// The generations of a group's members. A node that the map lacks yet has 0, below any that it will announce.
    fn generations(&self, status: &GroupStatus) -> Generations {
        let map = self.current_map.map();
        let generation = |node: NodeId| (node, map.nodes.get(&node).map_or(0, |info| info.generation));
        members(status).into_iter().map(generation).collect()
    }

    fn tracked(&self, shard: ShardId) -> Arc<ShardChecks> {
        Arc::clone(self.tracked.lock().entry(shard).or_default())
    }

    /// The state of the checks of a shard on this node.
    pub fn status(&self, id: ShardId) -> Option<ConsistencyStatus> {
        let tracked = self.tracked(id);
        let progress = tracked.progress.lock();
        let watched_ms = tracked.watched.get_or_init(Instant::now).elapsed().as_millis() as u64;
        if id == ShardId::META {
            return Some(progress.meta.status(progress.mismatches, watched_ms));
        }
        let shard = self.shards.get(id)?;
        let verdict = shard.verdict();
        let status = shard.group().status();
        let equal = |node: NodeId| {
            if progress.term == status.term { progress.equal.get(&node).copied() } else { None }
        };
        let others = members(&status).into_iter().filter(|node| *node != self.node);
        Some(ConsistencyStatus {
            diverged: numbers(&verdict.quarantined),
            repairing: verdict.is_repairing(),
            compared: numbers(&verdict.compared),
            passed_age_ms: (verdict.passed_ms > 0).then(|| shard.now_ms().saturating_sub(verdict.passed_ms)),
            compared_index: others.map(|node| equal(node).unwrap_or(0)).min().unwrap_or(0),
            mismatches: progress.mismatches,
            watched_ms,
        })
    }

    /// The paths of the salvage files, which hold stray keys and keys on which replicas diverged.
    pub(crate) fn salvage_files(&self) -> Vec<String> {
        self.salvage.files()
    }
}

impl ShardChecks {
    async fn urgent_turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.preempt.notify_waiters();
        self.turn.lock().await
    }
}

fn members(status: &GroupStatus) -> BTreeSet<NodeId> {
    status.voters.union(&status.learners).copied().collect()
}

/// The leader, and the members that are responsive and caught up.
fn following(status: &GroupStatus, leader: NodeId) -> BTreeSet<NodeId> {
    /// A replica that lags by more entries is still catching up.
    const LAG_ENTRIES_MAX: u64 = 10_000;
    let follows = |node: &NodeId| {
        status.silent_for.get(node).is_some_and(|silence| *silence < RPC_TIMEOUT)
            && status
                .matched
                .get(node)
                .is_some_and(|matched| *matched > 0 && matched + LAG_ENTRIES_MAX >= status.last_index)
            && !status.restoring.contains(node)
    };
    members(status).into_iter().filter(|node| *node == leader || follows(node)).collect()
}

fn numbers(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

fn not_proposed(error: meridian_raft::ProposeError) -> Status {
    Status::unavailable(error.to_string())
}
