//! A process that belongs to a cluster: its replicas, what it knows, and the tasks that keep both up to date.

mod announce;
mod handover;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use meridian_meta::{Control, control};
use meridian_proto::admin::Review;
use meridian_raft::{Applying, Host, HostOptions};
use meridian_rt::{blocking, clock, disk::Disk};
use meridian_storage::{Completions, DataDir, Log, LogOptions, Snapshots};
use meridian_topology::{
    ClusterId, ClusterMap, Epoch, Format, NodeId, NodeInfo, ShardId, SlotRange, WrittenFormat,
};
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
    consistency::Checker,
    grpc::peers::PeerClients,
    health::{alerts, conditions::ConditionTracker, disk, heartbeat::HeartbeatSender},
    lifecycle::{
        decommission, format,
        membership::{MembershipFences, ShardLeaderClient},
        reconcile::{LocalReplicas, has_other_voters},
    },
    migration,
    node::{LogLimits, NodeOptions, StartError},
    shard::{Shards, WritePart},
    tasks::MemberTasks,
};
pub use announce::ClientListeners;

/// Where a directory has its log, and its snapshots.
const LOG_FOLDER: &str = "log";
const SNAPSHOTS_FOLDER: &str = "snapshots";
/// How often a node that is not fit to lead hands leaderships over: where nobody is fit they go round, no faster than this.
pub(crate) const HAND_OVER_INTERVAL: Duration = Duration::from_secs(2);

/// A process's part in its cluster.
pub struct Member {
    /// The node that it is.
    pub id: NodeId,
    /// The cluster that it belongs to.
    pub cluster: ClusterId,
    /// Its replicas of data shards.
    pub shards: Arc<Shards>,
    /// Compares the replicas of the shards that it leads.
    pub checker: Arc<Checker>,
    pub(crate) current_map: Arc<CurrentMap>,
    pub(crate) local_replicas: Arc<LocalReplicas>,
    pub(crate) peers: Arc<PeerClients>,
    pub(crate) tasks: MemberTasks,
    pub(crate) raft: Arc<Host>,
    pub(crate) log: Log,
    pub(crate) draining: watch::Sender<bool>,
    /// It is asked to stop, and will not lead any more.
    pub(crate) stopping: AtomicBool,
    /// The disk was full or has failed, and replicas have stopped because of that.
    pub(crate) to_restart: CancellationToken,
    /// What this node writes by now.
    pub(crate) format: WrittenFormat,
    /// Says which other cluster the node that was reached at a given address belongs to.
    stranger: watch::Sender<Option<String>>,
    generation: u64,
    /// See [`NodeInfo::secret`].
    secret: u32,
    /// The proxies without a node that it hears of.
    pub(crate) proxies: ProxyRegistry,
    /// Where it serves clients, once it does.
    client_listeners: watch::Sender<Option<ClientListeners>>,
}

impl Member {
    /// The shards whose replicas belong here and cannot be opened. The log says why.
    pub fn unopened(&self) -> Vec<ShardId> {
        self.local_replicas.unopened.lock().iter().copied().collect()
    }

    /// How long the parts of writes have taken on this node since it was started.
    pub fn write_parts(&self) -> Vec<WritePart> {
        let in_log = ["log", "sync"].into_iter().zip(self.log.times());
        let in_log = in_log.map(|(name, times)| (name, times.latency(), times.sum()));
        self.shards.write_parts().into_iter().chain(in_log).collect()
    }

    /// Opens what the directory holds and starts to take part.
    pub(crate) async fn start(
        options: &NodeOptions,
        cluster: ClusterId,
        id: NodeId,
    ) -> Result<Arc<Member>, StartError> {
        let disk: Arc<dyn Disk> = Arc::clone(&options.disk);
        let cache = MapFile::new(Arc::clone(&disk), options.data.clone());
        let saved = cache.load().map_err(StartError::Disk)?;
        let mut map = saved.clone();
        let generation = begin_generation(options, id, &mut map);
        let current_map = Arc::new(CurrentMap::new(map));
        let peers = Arc::new(PeerClients::new(Arc::clone(&current_map), options.dialer.clone()));
        let (log, snapshots) = open_storage(options, &saved, id).await?;
        let raft = start_raft(options, cluster, id, &current_map, &log, &snapshots);
        let messenger = Arc::new(ShardLeaderClient::new(cluster, id, Arc::clone(&peers)));
        let shards = Arc::new(Shards::default());
        let format = shards.format().clone();
        let tasks = MemberTasks::new();
        let local_replicas = Arc::new(LocalReplicas {
            node: id,
            current_map: Arc::clone(&current_map),
            host: Arc::clone(&raft),
            shards: Arc::clone(&shards),
            leaders: Arc::<ShardLeaderClient>::clone(&messenger),
            cache,
            control: watch::Sender::new(None),
            driver: Mutex::default(),
            tasks: tasks.clone(),
            groups: RwLock::default(),
            opened: watch::Sender::new(Epoch(0)),
            restarts: Arc::default(),
            unfit: Mutex::default(),
            unopened: Mutex::default(),
            stalled_moves: Mutex::default(),
            unreachable: watch::Sender::new(false),
            replace_after: options.replace_after,
            rebalance_after: options.rebalance_after,
            turn: tokio::sync::Mutex::default(),
            conditions: ConditionTracker::new(id),
            log: log.clone(),
            snapshots,
            fences: MembershipFences::default(),
            leading: Arc::new(watch::Sender::new(BTreeMap::new())),
        });
        messenger.attach(&local_replicas);
        let member = Arc::new(Member {
            id,
            cluster,
            checker: Checker::of_member(options, cluster, &local_replicas, &peers),
            shards,
            current_map,
            local_replicas,
            peers,
            tasks,
            raft,
            log,
            draining: watch::Sender::new(false),
            stopping: AtomicBool::new(false),
            to_restart: CancellationToken::new(),
            format,
            stranger: watch::Sender::new(None),
            generation,
            secret: options.secrets.fingerprint(),
            proxies: ProxyRegistry::default(),
            client_listeners: watch::Sender::new(None),
        });
        let found = member.raft.remains().map_err(StartError::Disk)?;
        member.spawn_tasks(options, found, saved);
        Ok(member)
    }

    fn spawn_tasks(self: &Arc<Member>, options: &NodeOptions, found: Vec<ShardId>, saved: ClusterMap) {
        let reporter = HeartbeatSender {
            cluster: self.cluster,
            local_replicas: Arc::clone(&self.local_replicas),
            peers: Arc::clone(&self.peers),
            generation: self.generation,
            draining: self.draining.subscribe(),
            dismissed: self.stranger.clone(),
            reported: Default::default(),
        };
        self.tasks.spawn("hosting", Arc::clone(&self.local_replicas).run(found, saved));
        self.tasks.spawn("reporter", reporter.run());
        self.tasks.spawn("follower", follow_map(Arc::clone(self), options.join.clone()));
        let (current_map, peers, this) = (Arc::clone(&self.current_map), Arc::clone(&self.peers), self.id);
        self.tasks.spawn("newest map", async move {
            poll::follow(&current_map, &peers, MapPoller::Node(this)).await
        });
        self.tasks.spawn("disk", disk::watch(Arc::clone(self)));
        self.tasks
            .spawn("losses", alerts::watch(self.local_replicas.conditions.watch(), self.current_map.watch()));
        self.tasks.spawn("handover", handover::watch(Arc::clone(self)));
        self.tasks.spawn("announcer", announce::run(Arc::clone(self), options.join.clone()));
        self.tasks.spawn("moves", migration::run(Arc::downgrade(self)));
        self.tasks.spawn("consistency", Arc::clone(&self.checker).run());
        let member = Arc::clone(self);
        self.tasks.spawn("dismissal", async move {
            let reason = decommission::watch(Arc::clone(&member)).await;
            member.stranger.send_replace(Some(reason));
        });
    }

    /// Writes what the map says that every node reads, once the directory is closed to versions that do not.
    pub(crate) fn follow_format(self: &Arc<Member>, directory: Arc<Mutex<Option<DataDir>>>) {
        let follow = format::follow(self.current_map.watch(), directory, self.format.clone());
        let member = Arc::clone(self);
        self.tasks.spawn("format", async move {
            let unknown = follow.await;
            let why =
                format!("that writes format {unknown}, and this version reads at most {}", Format::NEWEST);
            member.stranger.send_replace(Some(why));
        });
    }

    /// The map and its changes.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.current_map.watch()
    }

    /// Returns when the map is at least as new as that of the cluster at the start of this process, unless the cluster does not
    /// tell it within a moment.
    pub async fn fresh_map(&self) {
        self.current_map.fresh(FRESH_MAP_TIMEOUT).await;
    }

    /// The shards that this node leads and is ready to serve, meta among them, and the terms in which it does.
    pub fn leading(&self) -> watch::Receiver<BTreeMap<ShardId, u64>> {
        self.local_replicas.leading.subscribe()
    }

    /// Waits until this process turns out to have no place in its cluster, and says why: an address that it was given is
    /// another cluster's, or the others write what this version cannot read.
    pub async fn incompatibility(&self) -> String {
        let mut stranger = self.stranger.subscribe();
        let met = stranger.wait_for(Option::is_some).await.map(|met| met.clone());
        met.ok().flatten().expect("the sender lives as long as the member")
    }

    /// Waits for a task of this member that fails by a bug, and names it.
    pub async fn failed(&self) -> &'static str {
        self.tasks.failed().await
    }

    /// Waits until this node can only go on by being started again: its disk has failed, or was full and has room again.
    pub async fn to_restart(&self) {
        self.to_restart.cancelled().await;
    }

    /// Has slots of a database go to another shard, if this node leads the meta group.
    ///
    /// # Errors
    /// See [`Control::move_slots`].
    pub async fn move_slots(
        &self,
        name: &str,
        to: ShardId,
        runs: &[SlotRange],
    ) -> Result<(), control::Error> {
        let control = self.control().ok_or(control::Error::NotLeader(None))?;
        control.move_slots(name, to, runs).await.map(drop)
    }

    /// Has a database stay where it is, if this node leads the meta group and it has not arrived elsewhere.
    ///
    /// # Errors
    /// See [`Control::give_up_move`].
    pub async fn give_up_move(&self, name: &str) -> Result<(), control::Error> {
        let control = self.control().ok_or(control::Error::NotLeader(None))?;
        control.give_up_move(name).await.map(drop)
    }

    /// This node's replica of meta, if it has one.
    pub(crate) fn control(&self) -> Option<Control> {
        self.local_replicas.control.borrow().clone()
    }

    /// Who leads the meta group, as far as this node knows. A replica that was placed here again begins with an old vote.
    pub(crate) fn meta_leader(&self) -> Option<NodeId> {
        let here = self.local_replicas.group(ShardId::META).map(|group| *group.leadership().borrow());
        let here = here.and_then(|here| Some((here.term, here.leader?)));
        let map = self.current_map.map();
        let in_map =
            map.shards.get(&ShardId::META).and_then(|meta| Some((meta.leader_term, meta.leader_hint?)));
        here.max(in_map).map(|(_, leader)| leader)
    }

    /// How the cluster differs from its desired state, if this node leads the meta group and has heard of the others.
    pub fn review(&self) -> Option<Review> {
        let control = self.control()?;
        let map = Arc::clone(&control.map().borrow());
        control.review(&map)
    }

    pub(crate) fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Hands all leaderships over, as far as others can take them. From here on the node is given none.
    pub async fn hand_over(&self) {
        // The driver gives no leader back to a node that says so; whether it hears it in time does not matter.
        self.stopping.store(true, Ordering::Release);
        self.draining.send_replace(true);
        self.raft.hand_over().await;
    }

    /// Stops the replicas and all tasks, and closes the log.
    pub(crate) async fn halt(&self) {
        self.tasks.stop();
        self.raft.halt().await;
        self.local_replicas.leave_all();
        if let Err(error) = self.log.close().await {
            tracing::error!(%error, "the log was not closed well");
        }
    }
}

/// Notes in the map that this node has started, and returns the number of the start.
fn begin_generation(options: &NodeOptions, id: NodeId, map: &mut ClusterMap) -> u64 {
    let last = map.nodes.get(&id).map_or(0, |node| node.generation);
    // Clocks may run back; starts do not.
    let generation = clock::wall_ms().max(last + 1);
    if let Some(node) = map.nodes.get_mut(&id) {
        *node = NodeInfo { id, state: node.state, ..options.describe(generation) };
    }
    generation
}

fn start_raft(
    options: &NodeOptions,
    cluster: ClusterId,
    id: NodeId,
    current_map: &Arc<CurrentMap>,
    log: &Log,
    snapshots: &Snapshots,
) -> Arc<Host> {
    let addresses = Arc::new(MapAddressBook(Arc::clone(current_map)));
    Host::new(HostOptions {
        timing: options.timing,
        dialer: options.dialer.clone(),
        snapshot_log_bytes: options.limits.snapshot_log_bytes,
        skipped: options.skipped.clone(),
        applying: open_marks(options),
        surplus_delay: options.surplus_delay,
        ..HostOptions::new(cluster, id, log.clone(), snapshots.clone(), addresses)
    })
}

/// Opens the log and the snapshots. Damage is refused where the saved map knows of no other copy.
async fn open_storage(
    options: &NodeOptions,
    map: &ClusterMap,
    id: NodeId,
) -> Result<(Log, Snapshots), StartError> {
    let (disk, data) = (Arc::clone(&options.disk), options.data.clone());
    // Earlier versions, to which a node may go back until format 5, do not write down which segments there are.
    let is_only_copy =
        map.format >= Format::CONSISTENCY && map.shards.values().any(|info| info.voters().eq([id]));
    let log_options = LogOptions { is_only_copy, ..log_options(options.limits) };
    let map = map.clone();
    let opened = blocking::offload(move || {
        let log = Log::open(Arc::clone(&disk), &data.join(LOG_FOLDER), log_options)?;
        let has_copies = |group| has_other_voters(&map, ShardId(group), id);
        Ok((log, Snapshots::open_with(disk, &data.join(SNAPSHOTS_FOLDER), has_copies)?))
    });
    opened.await.map_err(StartError::Storage)
}

/// Takes the map from the replica of meta here while there is one that is up to date, otherwise from others.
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

/// Follows other nodes until the replica of meta here, if there is one, has caught up. Does not return.
async fn follow_others(member: &Member, here: Option<&Control>, seeds: &[String]) {
    let epoch = member.current_map.map().epoch;
    let caught_up = async {
        let Some(control) = here else { return std::future::pending().await };
        let current = |map: &Arc<ClusterMap>| map.epoch >= epoch && map.epoch > Epoch(0);
        // The replica is closed: this is called again without it.
        let _ = control.map().wait_for(current).await;
    };
    tokio::select! {
        () = caught_up => {}
        () = follow(&member.current_map, &member.peers, Some(member.id), seeds) => {}
    }
    std::future::pending().await
}

/// Follows the replica of meta here. Returns when it is closed.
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

/// Several completions of one sync run together as one task of the runtime: one wake across threads, and what they set off
/// runs there without more. A single one wakes whom it has to by itself.
fn log_options(limits: LogLimits) -> LogOptions {
    let runtime = tokio::runtime::Handle::current();
    let runner = move |completions: Completions| {
        if completions.count() > 1 {
            runtime.spawn(async move { completions.run() });
        } else {
            completions.run();
        }
    };
    LogOptions {
        segment_bytes: limits.segment_bytes,
        cache_bytes: limits.cache_bytes,
        runner: Some(Arc::new(runner)),
        ..LogOptions::default()
    }
}

/// Opens the file in which replicas note the entry that they apply, and names those in which the last process has ended.
fn open_marks(options: &NodeOptions) -> Applying {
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
