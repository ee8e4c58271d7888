//! Opens and closes this node's replicas to match the placement in the cluster map.
//!
//! The map is saved before any replica that it places is opened, so a restart opens the same replicas. A replica's
//! data is deleted only when a later map no longer places it here. The meta leader's driver takes a replica out of the
//! map only after its Raft group has removed it.

mod bootstrap;
mod leading;
mod retirement;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use meridian_meta::{Control, Leaders, MetaStateMachine, state::adoption};
use meridian_raft::{Group, OpenReplicaError, RaftHost};
use meridian_router::local::Replicas;
use meridian_rt::{Backoff, Retry, blocking, clock::Instant};
use meridian_storage::{Log, LogPosition, Snapshots, Spool};
use meridian_topology::{ClusterMap, DatabaseId, Epoch, NodeId, NodeInfo, ShardId, ShardInfo};
use parking_lot::{Mutex, RwLock};
use tokio::{sync::watch, task::AbortHandle};

use crate::{
    cluster_map::{
        current::CurrentMap,
        file::{MapFile, SAVE_DELAY_MAX, SaveUrgency},
    },
    consistency::SalvageFolder,
    grpc::peers::PeerClients,
    health::conditions::ConditionTracker,
    hot_keys::HotKeysObserver,
    lifecycle::{decommission::is_forgotten, membership::MembershipLocks, restart::ReplicaRestarts},
    shard::{Shard, ShardState, Shards, databases, recovery::recovery_entry},
    tasks::MemberTasks,
};

/// Delay before retrying after a disk error.
const DISK_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));

/// The replicas of a node.
pub(crate) struct LocalReplicas {
    pub(crate) node: NodeId,
    pub(crate) current_map: Arc<CurrentMap>,
    pub(crate) host: Arc<RaftHost>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) leaders: Arc<dyn Leaders>,
    pub(crate) peers: Arc<PeerClients>,
    pub(crate) salvage: SalvageFolder,
    /// The replicas that are removed and closed, until their keys are safe.
    pub(crate) retiring: Mutex<BTreeSet<ShardId>>,
    /// Keeps all but one of them out of memory.
    pub(crate) salvage_lock: tokio::sync::Mutex<()>,
    pub(crate) cache: MapFile,
    /// The meta group's replica, if one is placed here.
    pub(crate) control: watch::Sender<Option<Control>>,
    /// The control plane's driver task, which acts while this node leads the meta group.
    pub(crate) driver: Mutex<Option<AbortHandle>>,
    pub(crate) tasks: MemberTasks,
    /// All open groups, meta among them.
    pub(crate) groups: RwLock<BTreeMap<ShardId, Group>>,
    /// The epoch of the last map whose replicas were opened. A replica that this map places here is closed only
    /// because of a later map. Receivers are notified only after an attempt to open a replica.
    pub(crate) opened: watch::Sender<Epoch>,
    pub(crate) restarts: Arc<ReplicaRestarts>,
    /// Replicas that must be rebuilt from the others, for example because of a damaged snapshot. Heartbeats report
    /// them as `forgetful`.
    pub(crate) unfit: Mutex<BTreeSet<ShardId>>,
    /// Replicas that failed to open in the last attempt and will be retried.
    pub(crate) unopened: Mutex<BTreeSet<ShardId>>,
    /// Slot moves into shards led by this node whose steps keep failing, each with its last error.
    pub(crate) stalled_slot_moves: Mutex<BTreeMap<DatabaseId, String>>,
    /// Whether the meta leader reports that it cannot reach this node.
    pub(crate) unreachable: watch::Sender<bool>,
    /// This node's startup values of the cluster's settings.
    pub(crate) own_settings: meridian_topology::ClusterSettings,
    /// The size of the last accepted heartbeat with its response.
    pub(crate) heartbeat_bytes: std::sync::atomic::AtomicUsize,
    /// Signalled when a map has [forgotten](is_forgotten) this node.
    pub(crate) forgotten: tokio::sync::Notify,
    /// Held while replicas are opened and closed.
    pub(crate) open_close_lock: tokio::sync::Mutex<()>,
    /// The liveness and disk state of all nodes.
    pub(crate) conditions: ConditionTracker,
    /// The write-ahead log. With `snapshots`, it shows how much each replica has to replay.
    pub(crate) log: Log,
    pub(crate) snapshots: Snapshots,
    pub(crate) spool: Spool,
    /// Serializes the membership changes of each group.
    pub(crate) membership_locks: MembershipLocks,
    pub(crate) leading: Arc<leading::LedShards>,
}

/// The map that is on disk.
struct SavedMap {
    map: Arc<ClusterMap>,
    /// The earliest time for the next save that is not urgent.
    next: Instant,
}

impl LocalReplicas {
    /// Reconciles the replicas with every new map. `found` are the groups in the log at startup, and `saved` is the
    /// map on disk.
    pub(crate) async fn run(self: Arc<Self>, mut found: Vec<ShardId>, saved: ClusterMap) {
        let mut maps = self.current_map.watch();
        let mut saved = SavedMap { map: Arc::new(saved), next: Instant::now() };
        let mut retry = Retry::forever(DISK_BACKOFF);
        loop {
            let map = Arc::clone(&maps.borrow_and_update());
            if is_forgotten(&saved.map, &map, self.node) {
                // Without this map on its disk, the process also exits after a restart.
                self.forgotten.notify_one();
                return std::future::pending().await;
            }
            let guard = self.open_close_lock.lock().await;
            let mut done = self.take_over(&map, &mut saved).await;
            let is_saved = SaveUrgency::of(&saved.map, &map) == SaveUrgency::Nothing;
            if done && map.epoch > Epoch(0) && !map.is_decommissioned(self.node) {
                // Finish the removals that a previous run of the process left undone.
                done = self.forget(&map, &mut found).await;
            }
            drop(guard);
            tokio::select! {
                changed = maps.changed() => if changed.is_err() { return },
                () = retry.wait(), if !done => {}
                () = tokio::time::sleep_until(saved.next), if !is_saved => {}
                shard = self.restarts.next() => self.close_stopped(shard).await,
            }
        }
    }

    async fn take_over(self: &Arc<Self>, map: &Arc<ClusterMap>, saved: &mut SavedMap) -> bool {
        self.shards.hot_keys().follow(map);
        self.shards.set_quorum_reads(map.settings.has_quorum_reads());
        self.host.skip(map.settings.over(&self.own_settings).skipped());
        let fallback;
        let mut done = true;
        let mut map = map;
        let is_due = match SaveUrgency::of(&saved.map, map) {
            SaveUrgency::Now => true,
            SaveUrgency::Soon => Instant::now() >= saved.next,
            SaveUrgency::Nothing => false,
        };
        if is_due {
            saved.next = Instant::now() + SAVE_DELAY_MAX;
            let cache = self.cache.clone();
            let next = Arc::clone(map);
            match self.conditions.stall.saving(blocking::offload(move || cache.save(&next))).await {
                Ok(()) => saved.map = Arc::clone(map),
                Err(error) => {
                    tracing::error!(%error, "the cluster map cannot be saved");
                    // Safe without a saved map, since their groups have already removed these replicas. Deleting them
                    // may free the space needed.
                    self.close_unplaced(map).await;
                    // Keep serving the other replicas of the last saved map, even with a full disk.
                    let mut kept = ClusterMap::clone(&saved.map);
                    kept.shards
                        .retain(|shard, _| self.placed(map, *shard) || map.is_decommissioned(self.node));
                    (done, fallback) = (false, Arc::new(kept));
                    map = &fallback;
                }
            }
        }
        if map.is_decommissioned(self.node) {
            // The process is about to exit. Its data may be the last remaining copy, so only the operator deletes it.
            return done;
        }
        let opened = self.open_missing(map).await;
        self.opened.send_if_modified(|epoch| {
            *epoch = map.epoch;
            !opened.is_empty()
        });
        let mut unopened = BTreeSet::new();
        for (shard, error) in opened.into_iter().filter_map(Result::err) {
            if matches!(error, OpenReplicaError::Damaged(_)) && has_other_voters(map, shard, self.node) {
                tracing::error!(%shard, %error, "a replica cannot be opened: rebuilding it from the other replicas");
                self.unfit.lock().insert(shard);
                continue;
            }
            done = false;
            if !matches!(error, OpenReplicaError::ShuttingDown) {
                tracing::error!(%shard, %error, "a replica cannot be opened");
                unopened.insert(shard);
            }
        }
        *self.unopened.lock() = unopened;
        self.set_homes(map);
        self.close_unplaced(map).await;
        // A replica that is placed here again waits for the deletion of the old one.
        done && !self.retiring.lock().iter().any(|shard| self.placed(map, *shard))
    }

    /// Removes the replicas that a map does not place here.
    async fn close_unplaced(self: &Arc<Self>, map: &Arc<ClusterMap>) {
        if map.epoch == Epoch(0) || map.is_decommissioned(self.node) {
            return;
        }
        let mut held: BTreeSet<ShardId> = self.groups.read().keys().copied().collect();
        held.extend(self.unfit.lock().iter());
        for shard in held.into_iter().filter(|shard| !self.placed(map, *shard)) {
            self.retire(map, shard).await;
        }
    }

    /// Opens, in parallel, the replicas that the map places here and that are not open yet.
    ///
    /// Each gets its own thread, because replaying a log occupies a CPU throughout. Those with the least to replay go
    /// first, usually including the meta group, and serve while the others are still replaying.
    async fn open_missing(
        self: &Arc<Self>,
        map: &Arc<ClusterMap>,
    ) -> Vec<Result<(), (ShardId, OpenReplicaError)>> {
        let open = |shard: &ShardId| {
            self.groups.read().contains_key(shard)
                || self.unfit.lock().contains(shard)
                || self.retiring.lock().contains(shard)
        };
        let missing = map.shards.keys().copied().filter(|shard| self.placed(map, *shard) && !open(shard));
        let mut missing: Vec<(u64, ShardId)> =
            missing.map(|shard| (self.bytes_to_replay(shard), shard)).collect();
        missing.sort_unstable();
        let opened = stream::iter(missing).map(|(_, shard)| {
            let this = Arc::clone(self);
            let map = Arc::clone(map);
            blocking::drive(async move {
                this.open(&map, shard, &map.shards[&shard]).await.map_err(|error| (shard, error))
            })
        });
        opened.buffer_unordered(blocking::parallelism()).collect().await
    }

    /// Tells each group which nodes are in its home region, where its leader should be.
    fn set_homes(&self, map: &ClusterMap) {
        for (shard, group) in &*self.groups.read() {
            let home = map.shards.get(shard).and_then(|info| info.placement.home.as_ref());
            let is_there = |node: &&NodeInfo| home == Some(&node.region);
            group.set_home(map.nodes.values().filter(is_there).map(|node| node.id).collect());
        }
    }

    fn bytes_to_replay(&self, shard: ShardId) -> u64 {
        let snapshot = self.snapshots.latest(shard.0).map_or(0, |file| file.bytes());
        self.log.group(shard.0).bytes() + snapshot
    }

    async fn open(
        self: &Arc<Self>,
        map: &ClusterMap,
        shard: ShardId,
        info: &ShardInfo,
    ) -> Result<(), OpenReplicaError> {
        if shard == ShardId::META {
            self.open_meta().await?;
        } else {
            let memory = Arc::clone(self.shards.memory());
            let clock = Arc::clone(self.shards.clock());
            let state = ShardState::new(shard, map.hash_seed, memory, clock);
            state.spool_to(self.spool.clone(), Arc::clone(self.shards.spool_memory()));
            state.spill_into(&self.snapshots, Arc::clone(&self.shards.key_cache));
            state.keep_changes_in(self.shards.backlogs());
            // Before the log is replayed, which then fills the backlogs again.
            state.follow_recordings(map);
            let group = self.host.open(shard, Arc::<ShardState>::clone(&state)).await?;
            let hot_keys = Arc::clone(self.shards.hot_keys());
            let leadership = group.leadership();
            let profiler = Arc::clone(&state.profiler);
            state.observe(HotKeysObserver { hot_keys, node: self.node, profiler, leadership });
            let hub = self.shards.hub();
            let format = self.shards.format().clone();
            let started = Shard::start(shard, self.node, state, group.clone(), hub, format);
            started.state().served.get_or_init(|| self.shards.served());
            tokio::spawn(databases::follow(Arc::downgrade(&started), self.current_map.watch()));
            self.shards.insert(started);
            self.watch(shard, group);
            if info.leader_term == 0 {
                self.tasks.spawn("bootstrap", bootstrap::run(Arc::clone(self), shard));
            }
        }
        tracing::debug!(%shard, "replica opened");
        Ok(())
    }

    /// Opens the meta group's replica, if it is not open.
    pub(crate) async fn open_meta(&self) -> Result<Group, OpenReplicaError> {
        if let Some(group) = self.groups.read().get(&ShardId::META) {
            return Ok(group.clone());
        }
        let machine = Arc::new(MetaStateMachine::default());
        let group = self.host.open(ShardId::META, Arc::<MetaStateMachine>::clone(&machine)).await?;
        self.watch(ShardId::META, group.clone());
        let control = Control::new(machine, group.clone(), self.own_settings.clone());
        let driver = self.tasks.spawn("driver", control.clone().drive(Arc::clone(&self.leaders)));
        *self.driver.lock() = Some(driver);
        self.control.send_replace(Some(control));
        Ok(group)
    }

    /// Registers an open group, and keeps `leading` up to date for it until it is closed.
    fn watch(&self, shard: ShardId, group: Group) {
        let leadership = group.leadership();
        self.restarts.supervise(&group);
        self.groups.write().insert(shard, group);
        tokio::spawn(Arc::clone(&self.leading).track(shard, leadership));
    }

    /// Deletes the leftover data of replicas in `found` that are not placed here. Returns whether that succeeded.
    async fn forget(self: &Arc<Self>, map: &Arc<ClusterMap>, found: &mut Vec<ShardId>) -> bool {
        while let Some(shard) = found.pop() {
            if self.placed(map, shard) {
                continue;
            } else if !self.is_expendable(map, shard) {
                self.retire(map, shard).await;
                continue;
            }
            tracing::info!(%shard, "removing the leftover data of a replica that is no longer placed here");
            if let Err(error) = self.delete(shard).await {
                tracing::error!(%shard, %error, "the replica's data could not be removed");
                found.push(shard);
                return false;
            }
        }
        true
    }

    pub(crate) fn placed(&self, map: &ClusterMap, shard: ShardId) -> bool {
        map.shards.get(&shard).is_some_and(|info| info.replicas.contains_key(&self.node))
    }

    /// Closes a replica that has failed, keeping its data unless that is a lost history. The next reconciliation reopens it
    /// immediately.
    async fn close_stopped(&self, shard: ShardId) {
        let _guard = self.open_close_lock.lock().await;
        if self.group(shard).is_some_and(|group| *group.holds_lost_history().borrow()) {
            tracing::warn!(%shard, "the replica has writes that its shard has lost: resetting it");
            return self.remove(shard).await;
        }
        if self.group(shard).is_none_or(|group| group.status().failure.is_none()) {
            return;
        }
        self.halt(shard).await;
    }

    /// Closes a replica, and keeps its data.
    async fn halt(&self, shard: ShardId) {
        let left = self.leave(shard);
        if let Err(error) = self.host.close(shard, false).await {
            tracing::error!(%shard, %error, "the replica could not be closed");
        }
        release(left).await;
    }

    async fn close(&self, shard: ShardId) {
        tracing::info!(%shard, "the replica is no longer placed here: removing it");
        self.remove(shard).await;
    }

    async fn remove(&self, shard: ShardId) {
        let left = self.leave(shard);
        self.unfit.lock().remove(&shard);
        if let Err(error) = self.delete(shard).await {
            tracing::error!(%shard, %error, "the replica's data could not be removed");
        }
        release(left).await;
    }

    /// Closes a replica and deletes its data.
    async fn delete(&self, shard: ShardId) -> io::Result<()> {
        let closed = self.host.close(shard, true).await;
        let spool = self.spool.clone();
        closed.and(blocking::offload(move || spool.remove_group(shard.0)).await)
    }

    /// Makes the local replica the only voter of its group, to recover from a permanent loss of quorum.
    pub(crate) async fn force_single_voter(
        self: &Arc<Self>,
        log: &Log,
        shard: ShardId,
    ) -> io::Result<LogPosition> {
        let _guard = self.open_close_lock.lock().await;
        let map = self.current_map.map();
        let info = map.shards.get(&shard).filter(|info| info.replicas.contains_key(&self.node));
        let info = info.ok_or_else(|| io::Error::other("no replica is placed here"))?;
        let left = self.leave(shard);
        self.host.close(shard, false).await?;
        release(left).await;
        let first = if shard == ShardId::META { adoption(&map) } else { recovery_entry(&map, shard) };
        let begun =
            meridian_raft::force_single_voter(log, shard, self.node, info.leader_term, Some(first)).await;
        self.open(&map, shard, info).await.map_err(io::Error::other)?;
        begun
    }

    /// Stops serving all replicas, so that remaining references to `self`, such as a closing stream, keep no shard
    /// data in memory.
    pub(crate) fn leave_all(&self) {
        let shards: Vec<ShardId> = self.groups.read().keys().copied().collect();
        for shard in shards.into_iter() {
            drop(self.leave(shard));
        }
    }

    /// Stops serving a replica, in preparation for closing it.
    fn leave(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.groups.write().remove(&shard);
        if shard == ShardId::META {
            if let Some(driver) = self.driver.lock().take() {
                driver.abort();
            }
            self.control.send_replace(None);
        }
        self.shards.remove(shard)
    }

    /// The group of `shard`, if its replica is open here.
    pub(crate) fn group(&self, shard: ShardId) -> Option<Group> {
        self.groups.read().get(&shard).cloned()
    }
}

/// Frees the data of a closed replica. Streams and tasks may refer to it for a long time yet.
async fn release(replica: Option<Arc<Shard>>) {
    if let Some(state) = replica.map(|replica| Arc::clone(replica.state())) {
        blocking::offload(move || state.release()).await;
    }
}

/// Whether a shard has voters besides `node`, and thus other copies of its acknowledged writes.
pub(crate) fn has_other_voters(map: &ClusterMap, shard: ShardId, node: NodeId) -> bool {
    map.shards.get(&shard).is_some_and(|info| info.voters().any(|voter| voter != node))
}
