//! Opens, holds and closes the Raft replicas of a node, with the links and tasks that they share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use meridian_proto::raft::raft_service_server::RaftServiceServer;
use meridian_rt::{Backoff, Retry, clock::Instant, net::Dialer};
use meridian_storage::{GroupLog, Log, Snapshots};
use meridian_topology::{ClusterId, NodeId, ShardId};
use openraft::{Config, SnapshotPolicy, StepDownPolicy};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    adaptive_timeout::AdaptiveTimeouts,
    applying::Applying,
    compaction::{self, CompactionLimit},
    deferred_replication::DeferredReplication,
    error::OpenReplicaError,
    group::{Group, Leadership},
    lease::LeaderLease,
    link::{AddressBook, MESSAGE_BYTES_MAX, PeerLinks},
    log_store::LogStore,
    lost_history::HistoryCheck,
    lost_tail,
    machine::{Applier, StateMachine},
    network::ReplicaNetwork,
    pre_vote::PreVote,
    progress::ApplyProgress,
    recover::apply_rest,
    replica::{LeaderContact, RaftReplica, send_now},
    rollback_detector::{self, RollbackDetector},
    service::{RaftPeerService, ServiceContext},
    snapshot::SnapshotStore,
    staleness::Staleness,
    ticker,
    timing::Timing,
    tombstone,
    types::{Raft, Vote},
    vote_record::VoteRecord,
};

/// The gRPC service that a node adds to its server.
pub type RaftServer = RaftServiceServer<RaftPeerService>;

/// The default log size at which a replica takes a snapshot.
pub const SNAPSHOT_LOG_BYTES: u64 = 128 << 20;
/// The default delay of replication to followers that the quorum does not need.
pub const SURPLUS_DELAY: Duration = Duration::from_millis(10);
/// The default rate limit for sending a snapshot.
const SNAPSHOT_BYTES_PER_SECOND: u64 = 64 << 20;
/// How often a leader that has to step down looks for a transfer target.
const TRANSFER_TARGET_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(5));
/// openraft's backoff after replication failures.
const REPLICATION_BACKOFF: &str = "5ms 10ms 20ms ...250ms";

/// The dependencies and settings of a [`RaftHost`].
pub struct HostOptions {
    /// The cluster id; nodes of other clusters are rejected.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// The log that all replicas of the node share.
    pub log: Log,
    /// The snapshot files of all replicas of the node.
    pub snapshots: Snapshots,
    /// Resolves the addresses of other nodes.
    pub addresses: Arc<dyn AddressBook>,
    /// Opens connections to other nodes.
    pub dialer: Dialer,
    /// The initial timeouts for failure detection.
    pub timing: Timing,
    /// The log size in bytes at which a replica takes a snapshot.
    pub snapshot_log_bytes: u64,
    /// The rate limit for sending a snapshot.
    pub snapshot_bytes_per_second: u64,
    /// How long entries may be held back from followers that the quorum does not need; zero turns that off.
    pub surplus_delay: Duration,
    /// Entries to skip, by shard and index: the remedy for an entry that crashes every replica. Must be the same on
    /// all nodes.
    pub skipped: BTreeSet<(ShardId, u64)>,
    /// Where replicas note the entry that they are applying.
    pub applying: Applying,
}

impl HostOptions {
    /// Options with default timeouts and limits.
    pub fn new(
        cluster: ClusterId,
        node: NodeId,
        log: Log,
        snapshots: Snapshots,
        addresses: Arc<dyn AddressBook>,
    ) -> Self {
        HostOptions {
            cluster,
            node,
            log,
            snapshots,
            addresses,
            dialer: Dialer::direct(),
            timing: Timing::default(),
            snapshot_log_bytes: SNAPSHOT_LOG_BYTES,
            snapshot_bytes_per_second: SNAPSHOT_BYTES_PER_SECOND,
            surplus_delay: SURPLUS_DELAY,
            skipped: BTreeSet::new(),
            applying: Applying::default(),
        }
    }
}

/// The open replicas of a node, by shard.
#[derive(Default)]
pub(crate) struct OpenReplicas {
    replicas: RwLock<BTreeMap<u32, Arc<RaftReplica>>>,
    pub(crate) changed: Notify,
    /// The last votes of the replicas that are too damaged to open.
    pub(crate) damaged: Mutex<BTreeMap<u32, Vote>>,
}

impl OpenReplicas {
    pub(crate) fn get(&self, shard: u32) -> Option<Arc<RaftReplica>> {
        self.replicas.read().get(&shard).cloned()
    }

    /// All open replicas, ordered by shard.
    pub(crate) fn all(&self) -> Vec<Arc<RaftReplica>> {
        self.replicas.read().values().cloned().collect()
    }

    /// Resets every replica's backoff for `node`, whose link has just come up.
    pub(crate) fn link_is_up(&self, node: u64) {
        for replica in self.all() {
            // If the message is not accepted, the replica still retries after its backoff.
            let _ = send_now(replica.raft.trigger().reset_backoff([node]));
        }
    }

    fn insert(&self, replica: Arc<RaftReplica>) {
        self.damaged.lock().remove(&replica.shard.0);
        self.replicas.write().insert(replica.shard.0, replica);
        self.changed.notify_one();
    }

    fn remove(&self, shard: ShardId) -> Option<Arc<RaftReplica>> {
        self.replicas.write().remove(&shard.0)
    }
}

/// The Raft layer of a node: its replicas and its links to other nodes.
pub struct RaftHost {
    node: NodeId,
    log: Log,
    snapshots: Snapshots,
    timing: Timing,
    config: Arc<Config>,
    limit: CompactionLimit,
    snapshot_bytes_per_second: u64,
    surplus_delay: Duration,
    began: Instant,
    skipped: Mutex<BTreeSet<(ShardId, u64)>>,
    applying: Applying,
    groups: Arc<OpenReplicas>,
    links: Arc<PeerLinks>,
    service: RaftPeerService,
    rollback_detector: Arc<RollbackDetector>,
    /// One lock per shard, which serializes opening and closing it without blocking other shards.
    turns: Mutex<BTreeMap<u32, Arc<tokio::sync::Mutex<()>>>>,
    stop: CancellationToken,
}

impl RaftHost {
    /// A host without replicas. Must be called in a runtime.
    pub fn new(options: HostOptions) -> Arc<RaftHost> {
        let HostOptions { cluster, node, log, snapshots, addresses, dialer, timing, .. } = options;
        let groups = Arc::new(OpenReplicas::default());
        let stop = CancellationToken::new();
        let rollback_detector = Arc::new(RollbackDetector::open(node.0, log.clone()));
        // After the detector has read the log's position, which these writes raise.
        lost_tail::note_cut(&log);
        let links = Arc::new(PeerLinks {
            cluster,
            node,
            addresses: Arc::clone(&addresses),
            dialer,
            peers: Mutex::default(),
            groups: Arc::clone(&groups),
            timing,
            rollback_detector: Arc::clone(&rollback_detector),
            stop: stop.clone(),
        });
        let service = RaftPeerService::new(ServiceContext {
            cluster,
            node,
            groups: Arc::clone(&groups),
            rollback_detector: Arc::clone(&rollback_detector),
            addresses,
            stop: stop.clone(),
        });
        tokio::spawn(ticker::run(Arc::clone(&groups), Arc::clone(&links), stop.clone()));
        tokio::spawn(rollback_detector::supervise(
            Arc::clone(&rollback_detector),
            Arc::clone(&groups),
            stop.clone(),
        ));
        Arc::new(RaftHost {
            node,
            log,
            snapshots,
            timing,
            config: Arc::new(config()),
            limit: CompactionLimit { bytes: options.snapshot_log_bytes },
            snapshot_bytes_per_second: options.snapshot_bytes_per_second.max(1),
            surplus_delay: options.surplus_delay,
            began: Instant::now(),
            skipped: Mutex::new(options.skipped),
            applying: options.applying,
            groups,
            links,
            service,
            rollback_detector,
            turns: Mutex::default(),
            stop,
        })
    }

    /// Replaces [`HostOptions::skipped`] for the replicas that are opened from now on.
    pub fn skip(&self, entries: BTreeSet<(ShardId, u64)>) {
        *self.skipped.lock() = entries;
    }

    /// Opens the replica of a shard, empty or as it was: restores its snapshot and applies its log as far as that is
    /// known to be committed. Several shards may be opened at once.
    ///
    /// # Errors
    /// If the shard is open already, or its state cannot be restored.
    pub fn open(
        &self,
        shard: ShardId,
        machine: Arc<dyn StateMachine>,
    ) -> BoxFuture<'_, Result<Group, OpenReplicaError>> {
        // Boxed so that openraft is compiled once, in this crate, and not in every crate that opens a replica.
        async move {
            let turn = self.turn(shard);
            let _turn = turn.lock().await;
            if self.stop.is_cancelled() {
                return Err(OpenReplicaError::ShuttingDown);
            }
            if self.groups.get(shard.0).is_some() {
                return Err(OpenReplicaError::AlreadyOpen);
            }
            let opened = async { self.register(self.load(shard, machine).await?).await }.await;
            opened.map_err(|error| self.unless_stopping(error))
        }
        .boxed()
    }

    /// An error during a shutdown says nothing about the replica's files.
    fn unless_stopping(&self, error: OpenReplicaError) -> OpenReplicaError {
        if self.stop.is_cancelled() { OpenReplicaError::ShuttingDown } else { error }
    }

    /// Gives `machine` the state of a closed replica with its whole log, also the entries that may not be committed.
    ///
    /// # Errors
    /// As [`RaftHost::open`].
    pub fn replay_all(
        &self,
        shard: ShardId,
        machine: Arc<dyn StateMachine>,
    ) -> BoxFuture<'_, Result<(), OpenReplicaError>> {
        async move {
            let turn = self.turn(shard);
            let _turn = turn.lock().await;
            if self.groups.get(shard.0).is_some() {
                return Err(OpenReplicaError::AlreadyOpen);
            }
            let replica =
                self.load(shard, Arc::clone(&machine)).await.map_err(|error| self.unless_stopping(error))?;
            halt(&replica).await;
            let is_skipped = |index| self.skipped.lock().contains(&(shard, index));
            let mark = self.applying.mark(shard);
            Ok(apply_rest(&self.log.group(shard.0), replica.progress.index(), &*machine, &mark, is_skipped)?)
        }
        .boxed()
    }

    /// Restores a replica, which gets no messages until it is registered.
    async fn load(
        &self,
        shard: ShardId,
        machine: Arc<dyn StateMachine>,
    ) -> Result<Arc<RaftReplica>, OpenReplicaError> {
        let log = self.log.group(shard.0);
        let snapshots = SnapshotStore::new(self.snapshots.clone(), shard.0);
        let (vote, record) = self.last_vote(shard, &snapshots).await?;
        let record = Arc::new(record);
        let progress = Arc::new(ApplyProgress::new(log.clone(), self.limit.bytes));
        let lease = Arc::new(LeaderLease::default());
        let deferral = DeferredReplication::new(self.surplus_delay, self.began);
        let timeouts = Arc::new(AdaptiveTimeouts::new(self.timing, deferral));
        let network = ReplicaNetwork {
            shard: shard.0,
            links: Arc::clone(&self.links),
            lease: Arc::clone(&lease),
            timeouts: Arc::clone(&timeouts),
            progress: Arc::clone(&progress),
            machine: Arc::clone(&machine),
            snapshot_bytes_per_second: self.snapshot_bytes_per_second,
        };
        let store = LogStore::new(
            self.node,
            log.clone(),
            Arc::clone(&machine),
            Arc::clone(&record),
            Arc::clone(&timeouts),
        );
        let volatile = Arc::clone(&store.volatile);
        // Skip only entries that are already logged: the proposer of a new entry waits for its reply.
        let last = log.state().last.map_or(0, |last| last.index);
        let mark = self.applying.mark(shard);
        let skipped =
            self.skipped.lock().range((shard, 0)..=(shard, last)).map(|(_, index)| *index).collect();
        let applier =
            Applier::new(store.clone(), machine, snapshots.clone(), Arc::clone(&progress), skipped, mark);
        // A halt waits for this turn, and a replay or a restore may take minutes.
        let open = Raft::new(self.node.0, Arc::clone(&self.config), network, store, applier);
        let opened =
            self.stop.run_until_cancelled(open.boxed()).await.ok_or(OpenReplicaError::ShuttingDown)?;
        let raft = restored(opened.map_err(|fatal| fatal.to_string()), &progress, &self.stop).await;
        let raft = raft.map_err(|why| not_restored(why, &progress, &log, &snapshots))?;
        Ok(Arc::new(RaftReplica {
            shard,
            node: self.node,
            metrics: raft.metrics(),
            raft,
            progress,
            lease,
            snapshots,
            leadership: watch::Sender::new(Leadership::default()),
            links: Arc::clone(&self.links),
            timeouts,
            pre_vote: PreVote::default(),
            at_home: RwLock::default(),
            unready: RwLock::default(),
            leader_contact: LeaderContact::new(),
            age: Staleness::default(),
            held_back: AtomicU64::new(0),
            handed_over_in: 0.into(),
            reopened: vote.is_some(),
            was_empty: last == 0,
            record,
            volatile,
            history: HistoryCheck::default(),
            rollback_detector: Arc::clone(&self.rollback_detector),
            failure: watch::Sender::new(None),
            stop: self.stop.child_token(),
        }))
    }

    /// Makes an opened replica reachable for its peers.
    async fn register(&self, replica: Arc<RaftReplica>) -> Result<Group, OpenReplicaError> {
        let failed = |error: std::io::Error| OpenReplicaError::Restore(error.to_string());
        tokio::spawn(compaction::supervise(Arc::clone(&replica), self.limit));
        self.groups.insert(Arc::clone(&replica));
        // A rollback detected since the record was loaded is either in the log by now, or will be applied to the open
        // replicas.
        if VoteRecord::load(replica.log()).map_err(failed)?.1.has_lost_acked_data() {
            replica.record.mark_lost_acked_data();
        }
        if self.stop.is_cancelled() {
            self.groups.remove(replica.shard);
            halt(&replica).await;
            return Err(OpenReplicaError::ShuttingDown);
        }
        Ok(Group(replica))
    }

    /// Loads a replica's vote record, after finishing any interrupted removal or checkpoint. Fails if its snapshot or its tree is
    /// damaged.
    async fn last_vote(
        &self,
        shard: ShardId,
        snapshots: &SnapshotStore,
    ) -> Result<(Option<Vote>, VoteRecord), OpenReplicaError> {
        let log = self.log.group(shard.0);
        let failed = |error: std::io::Error| OpenReplicaError::Restore(error.to_string());
        if VoteRecord::load(&log).map_err(failed)?.1.has_leftovers {
            // The process ended in the middle of removing an earlier replica.
            tombstone::write_tombstone(&self.log, snapshots, shard.0).await.map_err(failed)?;
        }
        let (vote, record) = VoteRecord::load(&log).map_err(failed)?;
        let files = self.snapshots.clone();
        meridian_rt::blocking::offload(move || files.recover(shard.0)).await.map_err(failed)?;
        let Some(why) = self.snapshots.damage(shard.0) else { return Ok((vote, record)) };
        self.groups.damaged.lock().extend(vote.map(|vote| (shard.0, vote)));
        Err(OpenReplicaError::Damaged(why))
    }

    fn turn(&self, shard: ShardId) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(self.turns.lock().entry(shard.0).or_default())
    }

    /// The open replica of a shard.
    pub fn group(&self, shard: ShardId) -> Option<Group> {
        self.groups.get(shard.0).map(Group)
    }

    /// All open replicas, in the order of their shards.
    pub fn groups(&self) -> Vec<Group> {
        self.groups.all().into_iter().map(Group).collect()
    }

    /// The stalls and drops of the links to other nodes since the last call.
    pub fn take_link_trouble(&self) -> Vec<meridian_proto::activity::LinkSample> {
        self.links.take_trouble()
    }

    /// The round-trip times to the nodes to which a link is up.
    pub fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        self.links.round_trips()
    }

    /// Whether the link to another node is up. An unused link may be down.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.links.is_up(node.0)
    }

    /// The durable position of a node's log, as far as this node knows. It only grows. `None` if no mark of that node
    /// was received.
    pub fn durable(&self, node: NodeId) -> Option<u64> {
        let mark = if node == self.node {
            Some(self.rollback_detector.own())
        } else {
            self.rollback_detector.known(node.0)
        };
        mark.map(|mark| mark.durable)
    }

    /// Closes the replica of a shard. With `remove_data`, also deletes its log and snapshots permanently, leaving only
    /// a tombstone with its vote.
    ///
    /// # Errors
    /// If the data cannot be removed.
    pub async fn close(&self, shard: ShardId, remove_data: bool) -> std::io::Result<()> {
        let turn = self.turn(shard);
        let _turn = turn.lock().await;
        if let Some(replica) = self.groups.remove(shard) {
            halt(&replica).await;
        }
        if !remove_data {
            return Ok(());
        }
        tombstone::write_tombstone(&self.log, &SnapshotStore::new(self.snapshots.clone(), shard.0), shard.0)
            .await
    }

    /// The shards that have replica data on disk, including leftovers of an interrupted removal.
    ///
    /// # Errors
    /// If a record of the log cannot be read.
    pub fn shards_on_disk(&self) -> std::io::Result<Vec<ShardId>> {
        let mut shards: BTreeSet<u32> = self.snapshots.groups().into_iter().collect();
        for group in self.log.groups() {
            if group != rollback_detector::MARKS_GROUP && tombstone::has_replica_data(&self.log.group(group))?
            {
                shards.insert(group);
            }
        }
        Ok(shards.into_iter().map(ShardId).collect())
    }

    /// The gRPC service that other nodes call, to be added to the node's server.
    pub fn service(&self) -> RaftServer {
        RaftServiceServer::new(self.service.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Transfers every leadership of this node to an eligible voter, where there is one.
    pub async fn hand_over(&self) {
        join_all(self.groups.all().into_iter().map(|replica| hand_over(Group(replica)))).await;
    }

    /// Transfers every leadership to an eligible voter, then stops.
    pub async fn shutdown(&self) {
        self.hand_over().await;
        self.halt().await;
    }

    /// Stops immediately, without leadership transfers: groups led here are unavailable until their next election. Returns
    /// once the replicas that were being opened or closed have stopped too.
    pub async fn halt(&self) {
        self.stop.cancel();
        for replica in self.groups.all() {
            self.groups.remove(replica.shard);
            halt(&replica).await;
        }
        let turns: Vec<_> = self.turns.lock().values().cloned().collect();
        for turn in turns {
            drop(turn.lock().await);
        }
    }
}

impl Drop for RaftHost {
    /// A host that was not shut down stops asynchronously, as if it had crashed.
    fn drop(&mut self) {
        self.stop.cancel();
        self.groups.replicas.write().clear();
    }
}

/// Waits until a newly opened replica has restored its state. Shuts it down if that fails, or if `stop` is cancelled first.
async fn restored(
    opened: Result<Raft, String>,
    progress: &ApplyProgress,
    stop: &CancellationToken,
) -> Result<Raft, String> {
    let raft = opened?;
    let restored = stop.run_until_cancelled(progress.restored()).await;
    if let Err(why) = restored.unwrap_or_else(|| Err("the node is stopping".to_owned())) {
        // The replica has applied nothing, and a shutdown error would add no information.
        drop(raft.shutdown().await);
        return Err(why);
    }
    Ok(raft)
}

/// Distinguishes a damaged or missing snapshot from failures that a retry may fix.
fn not_restored(
    why: String,
    progress: &ApplyProgress,
    log: &GroupLog,
    snapshots: &SnapshotStore,
) -> OpenReplicaError {
    let is_missing = log.state().purged.is_some() && snapshots.latest().is_ok_and(|latest| latest.is_none());
    if is_missing {
        OpenReplicaError::Damaged("its file is missing".to_owned())
    } else if progress.is_damaged.load(Ordering::Acquire) {
        OpenReplicaError::Damaged(why)
    } else {
        OpenReplicaError::Restore(why)
    }
}

fn halt(replica: &RaftReplica) -> BoxFuture<'_, ()> {
    async {
        replica.stop.cancel();
        if let Err(error) = replica.raft.try_shutdown().await {
            tracing::error!(shard = %replica.shard, %error, "the replica had failed");
        }
        replica.progress.close().await;
        replica.volatile.close();
    }
    .boxed()
}

/// Transfers a group's leadership, and tries once more if that fails.
async fn hand_over(group: Group) {
    for _ in 0..2 {
        let Some(target) = wait_for_target(&group).await else {
            return;
        };
        match group.transfer(target).await {
            Ok(()) => return,
            Err(error) => {
                tracing::info!(shard = %group.shard(), %target, %error, "the leadership transfer failed");
            }
        }
    }
}

/// Waits briefly for a transfer target: a live voter answers one of the next heartbeats.
async fn wait_for_target(group: &Group) -> Option<NodeId> {
    let mut retry = Retry::within(TRANSFER_TARGET_BACKOFF, group.0.timeouts.timing().silence());
    loop {
        let target = group.transfer_target();
        if target.is_some() || !group.could_hand_over() || retry.next_poll().await.is_err() {
            return target;
        }
    }
}

/// The openraft configuration. Its timeouts are the longest that any group may have; the effective leases are enforced
/// by `adaptive_timeout` and `service`.
fn config() -> Config {
    let timing = Timing::for_round_trip(Timing::ROUND_TRIP_MAX);
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1);
    let election_min = millis(timing.election_min);
    let election_max = millis(timing.election_min + timing.election_max);
    let config = Config {
        cluster_name: "meridian".to_owned(),
        // The ticker sends the heartbeats; openraft only logs a response that takes longer than this.
        heartbeat_interval: election_min * 6 / 10,
        heartbeat_min_interval: Some(millis(Timing::default().heartbeat * 6 / 10)),
        election_timeout_min: election_min,
        election_timeout_max: election_max,
        // The ticker keeps time for all groups.
        enable_tick: false,
        // openraft's election timer runs without ticks too, and knows neither tombstones nor this crate's leases.
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A leader that was restarted has an empty state machine until it is elected again.
        enable_leader_restore: Some(false),
        // Resend entries that a follower has lost. The rollback detector keeps that follower out of quorums meanwhile.
        allow_log_reversion: Some(true),
        removed_leader_step_down: StepDownPolicy::After(30),
        max_payload_entries: 1024,
        // The queue of entries that wait for a snapshot restore. While it is full, the replica answers no vote
        // request.
        state_machine_channel_size: Some(1 << 16),
        snapshot_policy: SnapshotPolicy::Never,
        // Logs are purged by size, see `compaction`.
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        backoff: Some(REPLICATION_BACKOFF.to_owned()),
        ..Config::default()
    };
    config.validate().expect("the times fit together whatever they are")
}
