//! Runs a process that has joined a cluster: its replicas, its cluster map, and the background tasks that keep both up
//! to date.

mod announce;
mod backups;
mod handover;
mod jobs;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_admin::ClusterClient;
use meridian_doctor::HealthCheck;
use meridian_meta::{Control, control};
use meridian_proto::admin::Review;
use meridian_raft::{Applying, HostOptions, RaftHost};
use meridian_router::PeerTable;
use meridian_router::local::Replicas;
use meridian_rt::{clock, net::Dialer};
use meridian_storage::{DataDir, Keyring, Log, Snapshots, Storage};
use meridian_topology::{ClusterId, ClusterMap, Epoch, NodeId, NodeInfo, ShardId, SlotRange, WrittenFormat};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    cluster_map::{
        current::{CurrentMap, FRESH_MAP_TIMEOUT, MapAddressBook},
        file::MapFile,
        poll::{self, MapPoller},
        proxies::ProxyRegistry,
        watch::follow,
    },
    consistency::{Checker, SalvageFolder},
    encryption,
    grpc::peers::PeerClients,
    health::{alerts, conditions::ConditionTracker, disk, heartbeat::HeartbeatSender},
    lifecycle::{
        decommission, format,
        membership::{MembershipLocks, ShardLeaderClient},
        reconcile::LocalReplicas,
    },
    node::{NodeOptions, StartError},
    shard::{Shards, WriteStage},
    slot_move,
    tasks::MemberTasks,
};
pub use announce::ClientListeners;
pub use backups::{BackupBrowser, BackupProbe, BackupRunner, SpoolUsage};
pub use jobs::JobRunner;

/// How often a node that is unfit to lead transfers its leaderships. If no node is fit, this limits how fast they
/// circulate.
pub(crate) const HAND_OVER_INTERVAL: Duration = Duration::from_secs(2);

/// The state of a process as a member of its cluster.
pub struct Member {
    /// This node's id.
    pub id: NodeId,
    /// The id of its cluster.
    pub cluster: ClusterId,
    /// Its replicas of data shards.
    pub shards: Arc<Shards>,
    /// Compares the replicas of the shards that it leads.
    pub checker: Arc<Checker>,
    /// The failed logins at its gRPC listener.
    pub logins: meridian_admin::credentials::LoginThrottle,
    pub(crate) peer_table: Arc<PeerTable>,
    pub(crate) current_map: Arc<CurrentMap>,
    pub(crate) local_replicas: Arc<LocalReplicas>,
    pub(crate) peers: Arc<PeerClients>,
    pub(crate) tasks: MemberTasks,
    pub(crate) raft: Arc<RaftHost>,
    pub(crate) log: Log,
    pub(crate) keys: Keyring,
    /// The error of the last attempt to rewrite files with the current keys, if it failed.
    pub(crate) reencryption_error: Mutex<Option<String>>,
    pub(crate) draining: watch::Sender<bool>,
    /// Set once the node is asked to stop; it will not lead again.
    pub(crate) stopping: AtomicBool,
    /// Cancelled when the node needs a restart, because a full or failed disk has stopped its log or replicas.
    pub(crate) to_restart: CancellationToken,
    /// The format that this node currently writes.
    pub(crate) format: WrittenFormat,
    /// Set to the reason why this process cannot stay in the cluster: a seed belongs to another cluster, the node was
    /// removed, or the cluster's format is too new.
    incompatibility: watch::Sender<Option<String>>,
    generation: u64,
    /// The fingerprint of the cluster secret, published as [`NodeInfo::secret`].
    secret: u32,
    /// The standalone proxies that poll this node.
    pub(crate) proxies: ProxyRegistry,
    /// The addresses of this process's client listeners, once they are open.
    client_listeners: watch::Sender<Option<ClientListeners>>,
    /// Set by [`Member::attach_backups`].
    pub(crate) backup_probe: OnceLock<BackupProbe>,
    pub(crate) backup_browser: OnceLock<BackupBrowser>,
    /// Set by [`Member::attach_monitor`].
    pub(crate) setting_test: OnceLock<crate::SettingTest>,
    /// The latest health check, while this node runs them.
    pub(crate) health: watch::Sender<Option<Arc<HealthCheck>>>,
    pub(crate) dialer: Dialer,
    /// The number of gaps in the archive that this process has reported.
    pub(crate) archive_gaps: AtomicU64,
}

impl Member {
    /// The settings in force: those of the cluster, or else this node's own.
    pub fn settings(&self) -> meridian_topology::ClusterSettings {
        self.current_map.map().settings.over(&self.local_replicas.own_settings)
    }

    /// The shards whose replicas are placed here but failed to open. The reasons are logged.
    pub fn unopened(&self) -> Vec<ShardId> {
        self.local_replicas.unopened.lock().iter().copied().collect()
    }

    /// The latencies of the stages of a write on this node, since it started.
    pub fn write_parts(&self) -> Vec<WriteStage> {
        let in_log = ["log", "sync"].into_iter().zip(self.log.times());
        let in_log = in_log.map(|(name, times)| (name, meridian_rt::Histogram::sum([times])));
        self.shards.write_parts().into_iter().chain(in_log).collect()
    }

    /// Starts the member's background tasks on the node's open storage.
    ///
    /// Starts from the map saved on disk, so that replicas open and elect leaders without the meta group. No replica is
    /// open on return; the reconciler task opens them.
    pub(crate) fn start(
        options: &NodeOptions,
        storage: Storage,
        cluster: ClusterId,
        id: NodeId,
    ) -> Result<Arc<Member>, StartError> {
        let cache = MapFile::of(options);
        let saved = cache.load().map_err(StartError::Disk)?;
        let (generation, current_map) = begin_generation(options, id, saved.clone());
        let local_replicas = local_replicas(options, storage, cluster, id, Arc::clone(&current_map), cache);
        let shards = Arc::clone(&local_replicas.shards);
        let (peer_table, probes) =
            PeerTable::probed(Some(id), current_map.watch(), local_replicas.peers.pool().clone());
        shards.peer_table.get_or_init(|| Arc::clone(&peer_table));
        local_replicas.tasks.spawn("probes", probes);
        let member = Arc::new(Member {
            id,
            cluster,
            checker: Checker::of_member(options, cluster, &local_replicas),
            format: shards.format().clone(),
            logins: Default::default(),
            peer_table,
            shards,
            current_map,
            tasks: local_replicas.tasks.clone(),
            peers: Arc::clone(&local_replicas.peers),
            raft: Arc::clone(&local_replicas.host),
            log: local_replicas.log.clone(),
            local_replicas,
            keys: options.keys.clone(),
            reencryption_error: Mutex::default(),
            draining: watch::Sender::new(false),
            stopping: AtomicBool::new(false),
            to_restart: CancellationToken::new(),
            incompatibility: watch::Sender::new(None),
            generation,
            secret: options.secrets.fingerprint(),
            proxies: ProxyRegistry::default(),
            client_listeners: watch::Sender::new(None),
            backup_probe: OnceLock::new(),
            backup_browser: OnceLock::new(),
            setting_test: OnceLock::new(),
            health: watch::Sender::new(None),
            dialer: options.dialer.clone(),
            archive_gaps: AtomicU64::new(0),
        });
        member.spawn_tasks(options, saved);
        Ok(member)
    }

    /// Starts the background tasks. The reconciler compares the shards that have replica data here with `saved`, the
    /// map as loaded from disk, and with every later map.
    fn spawn_tasks(self: &Arc<Member>, options: &NodeOptions, saved: ClusterMap) {
        // The start has written by now, so it goes on. A replica whose vote is unreadable fails to open.
        let on_disk = self.raft.shards_on_disk().unwrap_or_else(|error| {
            tracing::error!(%error, "the data of removed replicas cannot be listed, and stays on disk");
            Vec::new()
        });
        self.shards.served().set_region(options.region.clone());
        let (accepted_by, leaders) = watch::channel(None);
        let reports = crate::health::load_report::run(
            Arc::clone(&self.local_replicas),
            Arc::clone(&self.peers),
            leaders,
        );
        let heartbeats = HeartbeatSender {
            accepted_by,
            cluster: self.cluster,
            local_replicas: Arc::clone(&self.local_replicas),
            peers: Arc::clone(&self.peers),
            generation: self.generation,
            format: options.offered_format(&saved),
            draining: self.draining.subscribe(),
            decommissioned: self.incompatibility.clone(),
            reported: Default::default(),
        };
        self.tasks.spawn("replica reconciler", Arc::clone(&self.local_replicas).run(on_disk, saved));
        self.tasks.spawn("heartbeat", heartbeats.run());
        self.tasks.spawn("load report", reports);
        // The watcher streams the map from one source. The poller asks all nodes, in case that source is partitioned.
        self.tasks.spawn("map watcher", follow_map(Arc::clone(self), options.join.clone()));
        let current_map = Arc::clone(&self.current_map);
        let peers = Arc::clone(&self.peers);
        let this = self.id;
        self.tasks.spawn("map poller", async move {
            poll::follow(&current_map, &peers, MapPoller::Node(this)).await
        });
        self.tasks.spawn("activity", crate::activity::run(Arc::clone(self)));
        self.tasks.spawn("profiles", crate::profile::run(Arc::clone(self)));
        let served = Arc::downgrade(&self.shards.served());
        self.tasks
            .spawn("usage", meridian_router::push_usage(served, Some(self.id), self.map(), self.admin()));
        self.tasks.spawn("disk", disk::watch(Arc::clone(self)));
        if self.keys.has_master() {
            self.tasks.spawn("encryption", encryption::follow(Arc::clone(self)));
        }
        self.tasks
            .spawn("alerts", alerts::watch(self.local_replicas.conditions.watch(), self.current_map.watch()));
        self.tasks.spawn("handover", handover::watch(Arc::clone(self)));
        self.tasks.spawn("announcer", announce::run(Arc::clone(self), options.join.clone()));
        self.tasks.spawn("migrations", slot_move::run(Arc::downgrade(self)));
        let resolver = crate::shard::resolve_transactions(
            self.id,
            Arc::clone(&self.shards),
            self.map(),
            self.dialer.clone(),
        );
        self.tasks.spawn("transactions", resolver);
        self.tasks.spawn("consistency", Arc::clone(&self.checker).run());
        let member = Arc::clone(self);
        self.tasks.spawn("decommission", async move {
            let reason = decommission::watch(Arc::clone(&member)).await;
            member.incompatibility.send_replace(Some(reason));
        });
    }

    /// Starts the task that adopts the map's format, each time after marking the directory as unreadable for older
    /// versions.
    pub(crate) fn follow_format(self: &Arc<Member>, directory: Arc<Mutex<Option<DataDir>>>) {
        let replicas = Arc::downgrade(&self.local_replicas);
        let groups = move || {
            replicas
                .upgrade()
                .map(|replicas| replicas.groups.read().values().cloned().collect())
                .unwrap_or_default()
        };
        self.tasks.spawn("old entries", format::drop_old_entries(groups, self.format.clone()));
        let follow = format::follow(self.current_map.watch(), directory, self.format.clone());
        let member = Arc::clone(self);
        self.tasks.spawn("format", async move {
            let why = format::too_new(follow.await);
            member.incompatibility.send_replace(Some(why));
        });
    }

    /// A client for administration with the credentials of this node.
    pub fn admin(&self) -> ClusterClient {
        ClusterClient::from_map(self.map(), self.peers.pool().clone())
    }

    /// The usage of the databases that have limits or that this node serves, as the meta leader last reported it.
    pub fn loads(&self) -> Vec<meridian_proto::meta::DatabaseLoad> {
        self.shards.served().loads()
    }

    /// The size of the node's last heartbeat with its response.
    pub fn heartbeat_bytes(&self) -> u64 {
        self.local_replicas.heartbeat_bytes.load(Ordering::Relaxed) as u64
    }

    /// Subscribes to the map.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.current_map.watch()
    }

    /// Waits until the map is at least as new as the cluster's was when this process started, but at most for
    /// `FRESH_MAP_TIMEOUT`.
    pub async fn fresh_map(&self) {
        self.current_map.fresh(FRESH_MAP_TIMEOUT).await;
    }

    /// Subscribes to the shards that this node leads and is ready to serve, including meta, each with its term.
    pub fn leading(&self) -> watch::Receiver<BTreeMap<ShardId, u64>> {
        self.local_replicas.leading.subscribe()
    }

    /// Waits until this process cannot stay in its cluster, and returns the reason: a seed address belongs to another
    /// cluster, the node was removed, or the cluster writes a format that this version cannot read.
    pub async fn incompatibility(&self) -> String {
        let mut incompatibility = self.incompatibility.subscribe();
        let reason = incompatibility.wait_for(Option::is_some).await.map(|reason| reason.clone());
        reason.ok().flatten().expect("the sender lives as long as the member")
    }

    /// Waits until a background task of this member fails because of a bug, and returns its name.
    pub async fn failed(&self) -> &'static str {
        self.tasks.failed().await
    }

    /// Waits until this node needs a restart: its disk has failed, or was full and has free space again.
    pub async fn to_restart(&self) {
        self.to_restart.cancelled().await;
    }

    /// Starts to move slots of a database to another shard. This node must be the meta leader.
    ///
    /// # Errors
    /// See [`Control::move_slots`].
    pub async fn move_slots(
        &self,
        name: &str,
        to: ShardId,
        runs: &[SlotRange],
    ) -> Result<(), control::ControlError> {
        let control = self.control().ok_or(control::ControlError::NotLeader(None))?;
        control.move_slots(name, to, runs).await.map(drop)
    }

    /// Cancels the move of a database, unless the target has already taken over. This node must be the meta
    /// leader.
    ///
    /// # Errors
    /// See [`Control::give_up_slot_move`].
    pub async fn give_up_slot_move(&self, name: &str) -> Result<(), control::ControlError> {
        let control = self.control().ok_or(control::ControlError::NotLeader(None))?;
        control.give_up_slot_move(name).await.map(drop)
    }

    /// This node's replica of meta, if it has one.
    pub fn control(&self) -> Option<Control> {
        self.local_replicas.control.borrow().clone()
    }

    /// The meta leader, according to the local replica or the map, whichever has the later term. A replica that was
    /// placed here again starts with an outdated vote.
    pub(crate) fn meta_leader(&self) -> Option<NodeId> {
        let here = self.local_replicas.group(ShardId::META).map(|group| *group.leadership().borrow());
        let here = here.and_then(|here| Some((here.term, here.leader?)));
        let map = self.current_map.map();
        let in_map =
            map.shards.get(&ShardId::META).and_then(|meta| Some((meta.leader_term, meta.leader_hint?)));
        here.max(in_map).map(|(_, leader)| leader)
    }

    /// How the cluster differs from its desired state, if this node is the meta leader and has heard from the other
    /// nodes.
    pub fn review(&self) -> Option<Review> {
        let control = self.control()?;
        let map = Arc::clone(&control.map().borrow());
        control.review(&map)
    }

    /// The name of this node's region; empty if the map does not have the node.
    pub(crate) fn region(&self) -> String {
        self.current_map.map().nodes.get(&self.id).map(|node| node.region.to_string()).unwrap_or_default()
    }

    pub(crate) fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Transfers all leaderships that other nodes can take. From now on this node is assigned none.
    pub async fn hand_over(&self) {
        // The meta leader assigns no leaderships to a draining node. There is no need to wait until it has heard of
        // this.
        self.stopping.store(true, Ordering::Release);
        self.draining.send_replace(true);
        self.raft.hand_over().await;
    }

    /// Transfers every leadership that this node wins until `done` is cancelled. A stopping node still takes part in
    /// elections, and cluster clients cannot leave it while it leads.
    pub async fn keep_handing_over(&self, done: &CancellationToken) {
        const HAND_OVER_INTERVAL: Duration = Duration::from_millis(100);
        while done.run_until_cancelled(tokio::time::sleep(HAND_OVER_INTERVAL)).await.is_some() {
            self.raft.hand_over().await;
        }
    }

    /// Stops the replicas and all tasks, and closes the log.
    pub(crate) async fn halt(&self) {
        self.tasks.stop();
        self.raft.halt().await;
        self.local_replicas.leave_all();
        if let Err(error) = self.log.close().await {
            tracing::error!(%error, "the log was not closed cleanly");
        }
    }
}

/// Updates this node's entry in `map` for a new process start, and returns the new generation with that map.
fn begin_generation(options: &NodeOptions, id: NodeId, mut map: ClusterMap) -> (u64, Arc<CurrentMap>) {
    let last = map.nodes.get(&id).map_or(0, |node| node.generation);
    // Generations must increase even if the wall clock goes back.
    let generation = clock::wall_ms().max(last + 1);
    let format = options.offered_format(&map);
    if let Some(node) = map.nodes.get_mut(&id) {
        *node = NodeInfo { id, format, state: node.state, ..options.describe(generation) };
    }
    (generation, Arc::new(CurrentMap::new(map)))
}

fn start_raft(
    options: &NodeOptions,
    cluster: ClusterId,
    id: NodeId,
    current_map: &Arc<CurrentMap>,
    log: &Log,
    snapshots: &Snapshots,
) -> Arc<RaftHost> {
    let addresses = Arc::new(MapAddressBook(Arc::clone(current_map)));
    RaftHost::new(HostOptions {
        timing: options.timing,
        dialer: options.dialer.clone(),
        snapshot_log_bytes: options.limits.snapshot_log_bytes,
        applying: open_applying_file(options),
        surplus_delay: options.surplus_delay,
        ..HostOptions::new(cluster, id, log.clone(), snapshots.clone(), addresses)
    })
}

/// Follows the map through the local meta replica while that is up to date, and through other nodes otherwise.
async fn follow_map(member: Arc<Member>, seeds: Vec<String>) {
    let mut control = member.local_replicas.control.subscribe();
    loop {
        let here = control.borrow_and_update().clone();
        tokio::select! {
            () = follow_here(&member.current_map, here.as_ref()) => {}
            () = follow_others(&member, here.as_ref(), &seeds) => {}
            changed = control.changed() => if changed.is_err() { return },
        }
    }
}

/// Streams the map from other nodes until the local meta replica, if any, has caught up. Never returns.
async fn follow_others(member: &Member, here: Option<&Control>, seeds: &[String]) {
    let epoch = member.current_map.map().epoch;
    let caught_up = async {
        let Some(control) = here else { return std::future::pending().await };
        let current = |map: &Arc<ClusterMap>| map.epoch >= epoch && map.epoch > Epoch(0);
        // Fails only if the replica is closed; the caller then starts over without it.
        let _ = control.map().wait_for(current).await;
    };
    tokio::select! {
        () = caught_up => {}
        () = follow(&member.current_map, &member.peers, Some(member.id), seeds) => {}
    }
    std::future::pending().await
}

/// Follows the map of the local meta replica. Returns when that replica is closed.
async fn follow_here(current_map: &CurrentMap, here: Option<&Control>) {
    let Some(control) = here else { return std::future::pending().await };
    let mut maps = control.map();
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        current_map.offer(&map);
        if maps.changed().await.is_err() {
            return;
        }
    }
}

/// Opens the file in which replicas record the entry that they are applying, and logs the entries during which the
/// previous process died.
fn open_applying_file(options: &NodeOptions) -> Applying {
    match Applying::open(&*options.disk, &options.data.join("applying")) {
        Ok((applying, interrupted)) => {
            for (shard, index) in interrupted {
                tracing::warn!(
                    %shard,
                    index,
                    "the last process ended while it applied this entry; if that happens at every start, \
                     set skip_entries to \"{shard}:{index}\" on all nodes",
                );
            }
            applying
        }
        // A full disk must not keep the node from serving reads.
        Err(error) => {
            tracing::warn!(%error, "after a crash this node cannot name the entry that it was applying");
            Applying::default()
        }
    }
}

/// Builds the peer clients, the Raft host and the set of replicas, of which none is open.
fn local_replicas(
    options: &NodeOptions,
    Storage { log, snapshots, spool }: Storage,
    cluster: ClusterId,
    id: NodeId,
    current_map: Arc<CurrentMap>,
    cache: MapFile,
) -> Arc<LocalReplicas> {
    let peers = Arc::new(PeerClients::new(Arc::clone(&current_map), options.dialer.clone()));
    let raft = start_raft(options, cluster, id, &current_map, &log, &snapshots);
    let leaders = Arc::new(ShardLeaderClient::new(cluster, id, Arc::clone(&peers), options.audit.clone()));
    let shards = Arc::new(Shards::new(options.limits, log.space().map_or(0, |space| space.total)));
    let local_replicas = Arc::new(LocalReplicas {
        node: id,
        current_map,
        host: raft,
        shards,
        leaders: Arc::<ShardLeaderClient>::clone(&leaders),
        peers,
        salvage: SalvageFolder::new(Arc::clone(&options.disk), &options.data, options.keys.clone()),
        retiring: Mutex::default(),
        salvage_lock: tokio::sync::Mutex::default(),
        cache,
        control: watch::Sender::new(None),
        driver: Mutex::default(),
        tasks: MemberTasks::new(),
        groups: RwLock::default(),
        opened: watch::Sender::new(Epoch(0)),
        restarts: Arc::default(),
        unfit: Mutex::default(),
        unopened: Mutex::default(),
        stalled_slot_moves: Mutex::default(),
        unreachable: watch::Sender::new(false),
        own_settings: options.settings.clone(),
        heartbeat_bytes: Default::default(),
        forgotten: tokio::sync::Notify::new(),
        open_close_lock: tokio::sync::Mutex::default(),
        conditions: ConditionTracker::new(id),
        log,
        snapshots,
        spool,
        membership_locks: MembershipLocks::default(),
        leading: Arc::default(),
    });
    // The two refer to each other, so the client gets its reference last.
    leaders.attach(&local_replicas);
    local_replicas
}
