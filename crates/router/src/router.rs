//! Implements the router, which owns the links and peers, follows the cluster map and finds shard leaders.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_command::ReplyError;
use meridian_rt::{
    clock,
    clock::Instant,
    net::{Channel, Dialer, Pool},
};
use meridian_topology::{ClusterId, ClusterMap, DatabaseId, Epoch, NodeId, ShardId, ShardInfo, SlotOwner};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::{
    BatchPart, ClientCaches, CrossSlotWarnings, Link, PeerTable, RoutingTable, ServedUsage,
    deadline::FreezeDetector,
    follower_read::Cooldowns,
    late_stops::LateStops,
    leader_search::{find_leader, follow_replica, verify, watch_stalled},
    link::{LeaderReport, LinkTarget, TrackedDatabases},
    local::{BatchOutcome, LocalNode, Replicas, TouchedKeys},
    peer::{ExecStream, PeerEvents},
    pubsub::Hub,
    redirect::{Redirects, slot_overrides::SlotOverrides},
    scripts::ScriptPresence,
    search::Pauses,
    stats::shards::ShardStatsCache,
    transaction::{TransactionCounts, TransactionGroups, Turns},
};

/// How often parts are checked for expired deadlines.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(50);
/// How often the links are compared with the leaders in the table of peers.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node may take to answer whether it leads a shard. It covers the round trip between any two regions.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The inputs for creating a router.
#[derive(Debug)]
pub struct RouterOptions {
    /// The cluster map and its updates.
    pub map: watch::Receiver<Arc<ClusterMap>>,
    /// The node in this process and its replicas, if there is one.
    pub local: Option<LocalNode>,
    /// How other nodes are reached.
    pub dialer: Dialer,
    /// The command timeout: a command without a reply fails after this long.
    pub deadline: Duration,
}

/// Routes the commands of this process to the shards.
#[derive(Debug)]
pub struct Router {
    this: Weak<Router>,
    map: watch::Receiver<Arc<ClusterMap>>,
    pub(crate) local: Option<LocalNode>,
    pool: Pool,
    pub(crate) deadline: Duration,
    freezes: Mutex<FreezeDetector>,
    long_freezes: AtomicU64,
    links: RwLock<BTreeMap<ShardId, Arc<Link>>>,
    peers: Mutex<BTreeMap<NodeId, Arc<ExecStream>>>,
    watched: Mutex<BTreeSet<ShardId>>,
    table: RwLock<Arc<RoutingTable>>,
    version: AtomicU64,
    /// The epoch of the map that the table was built from.
    pub(crate) followed: watch::Sender<Epoch>,
    /// Held while a command for all shards is submitted, so that two such commands reach every shard in the same
    /// order.
    pub(crate) submits_to_all: Mutex<()>,
    /// The recipient of invalidations for client-side caching.
    caches: OnceLock<Weak<dyn ClientCaches>>,
    /// Locked before any link.
    tracks: Mutex<TrackedDatabases>,
    /// The latest shard statistics from the other nodes.
    pub(crate) shard_stats: ShardStatsCache,
    pub(crate) peer_table: Arc<PeerTable>,
    /// The replicas that follower reads skip.
    pub(crate) cooldowns: Cooldowns,
    served: Arc<ServedUsage>,
    /// Commands whose slots have moved.
    pub(crate) redirects: Redirects,
    pub(crate) turns: Turns,
    /// Which shards have which scripts.
    pub(crate) scripts: ScriptPresence,
    pub(crate) pauses: Pauses,
    pub(crate) groups: TransactionGroups,
    pub(crate) transaction_counts: TransactionCounts,
    /// The stops of scripts that no reply has reported.
    pub late_stops: LateStops,
}

/// The services that a link needs from the router, chiefly the search for its shard's leader.
pub(crate) trait LeaderFinder: Send + Sync {
    fn find(&self, link: Arc<Link>, hint: Option<NodeId>);

    /// The deadline of a part that is sent now.
    fn deadline(&self) -> Instant;

    /// The recipient of key invalidations, if there is one.
    fn caches(&self) -> Option<Arc<dyn ClientCaches>>;

    /// Forwards a part to the new owner of its slots. Called in the client's order, with the lock of the link `from`
    /// held.
    fn redirect(&self, part: BatchPart, from: Arc<Link>, owner: SlotOwner);

    /// Meters the commands and replies of a database that were exchanged with another node.
    fn exchanged(&self, _node: NodeId, _database: DatabaseId, _bytes: usize) {}

    /// Gets the length-prefixed replies that no client waits for any more.
    fn came_too_late(&self, _database: DatabaseId, _replies: &[u8]) {}

    /// Counts that a command has met a lock.
    fn waits_for_lock(&self, _database: DatabaseId) {}

    /// The router, which counts the receivers of a script's messages.
    fn router(&self) -> Option<Arc<Router>> {
        None
    }

    /// Like [`Router::submit_strays`].
    fn submit_strays(&self, part: BatchPart) {
        part.waiter.target.part_done(part.waiter.part, Err(ReplyError::NOT_APPLIED_NO_LEADER));
    }
}

struct RouterFinder(Weak<Router>);

impl LeaderFinder for RouterFinder {
    fn router(&self) -> Option<Arc<Router>> {
        self.0.upgrade()
    }

    fn submit_strays(&self, part: BatchPart) {
        match self.0.upgrade() {
            Some(router) => router.submit_strays(part),
            None => part.waiter.target.part_done(part.waiter.part, Err(ReplyError::NOT_APPLIED_NO_LEADER)),
        }
    }

    fn waits_for_lock(&self, database: DatabaseId) {
        if let Some(router) = self.0.upgrade() {
            router.transaction_counts.note_lock_wait(database);
        }
    }

    fn exchanged(&self, node: NodeId, database: DatabaseId, bytes: usize) {
        if let Some(router) = self.0.upgrade() {
            router.meter_exchange(node, database, bytes);
        }
    }

    fn came_too_late(&self, database: DatabaseId, replies: &[u8]) {
        if let Some(router) = self.0.upgrade() {
            router.late_stops.note(database, replies);
        }
    }

    fn find(&self, link: Arc<Link>, hint: Option<NodeId>) {
        tokio::spawn(find_leader(Weak::clone(&self.0), link, hint));
    }

    fn deadline(&self) -> Instant {
        self.0.upgrade().map_or_else(Instant::now, |router| router.deadline())
    }

    fn caches(&self) -> Option<Arc<dyn ClientCaches>> {
        self.0.upgrade()?.caches.get()?.upgrade()
    }

    fn redirect(&self, part: BatchPart, from: Arc<Link>, owner: SlotOwner) {
        match self.0.upgrade() {
            Some(router) => router.redirect(part, from, owner),
            None => part.waiter.target.part_done(part.waiter.part, Err(ReplyError::NOT_APPLIED_NO_LEADER)),
        }
    }
}

impl Router {
    /// Creates a router and starts its background tasks. Must be called inside a tokio runtime.
    pub fn new(options: RouterOptions) -> Arc<Router> {
        let router = Router::without_clients(options);
        tokio::spawn(crate::rate_shares::follow(Arc::downgrade(&router)));
        tokio::spawn(follow_leaders(Arc::downgrade(&router)));
        // A node does this for its whole process.
        if router.local.is_none() {
            tokio::spawn(crate::stats::load_report::report_loads(
                Arc::downgrade(&router.served),
                router.map.clone(),
                router.admin(),
            ));
            tokio::spawn(crate::push_usage(
                Arc::downgrade(&router.served),
                None,
                router.map.clone(),
                router.admin(),
            ));
        }
        router
    }

    /// Like [`Router::new`], for a router that serves no clients, and so reports no usage.
    pub fn without_clients(options: RouterOptions) -> Arc<Router> {
        let pool = Pool::new(options.dialer);
        let of_node = options.local.as_ref().and_then(|local| local.replicas.peer_table());
        let peer_table = of_node.unwrap_or_else(|| {
            let own = options.local.as_ref().map(|local| local.id);
            let (table, probes) = PeerTable::probed(own, options.map.clone(), pool.clone());
            // The process has just fetched its map.
            table.renew(Instant::now(), Epoch(0));
            tokio::spawn(probes);
            table
        });
        let served = options.local.as_ref().map(|local| local.replicas.served());
        let router = Arc::new_cyclic(|this| Router {
            this: Weak::clone(this),
            map: options.map,
            local: options.local,
            pool,
            deadline: options.deadline,
            freezes: Mutex::new(FreezeDetector::new(Instant::now())),
            long_freezes: AtomicU64::new(0),
            links: RwLock::default(),
            peers: Mutex::default(),
            watched: Mutex::default(),
            table: RwLock::new(Arc::new(RoutingTable::default())),
            version: AtomicU64::new(0),
            followed: watch::Sender::new(Epoch(0)),
            submits_to_all: Mutex::new(()),
            caches: OnceLock::new(),
            tracks: Mutex::default(),
            shard_stats: ShardStatsCache::default(),
            peer_table,
            cooldowns: Cooldowns::default(),
            served: served.unwrap_or_default(),
            redirects: Redirects::default(),
            turns: Turns::default(),
            scripts: ScriptPresence::default(),
            pauses: Pauses::default(),
            groups: TransactionGroups::default(),
            transaction_counts: TransactionCounts::default(),
            late_stops: LateStops::default(),
        });
        router.rebuild();
        tokio::spawn(follow_map(Arc::downgrade(&router), router.map.clone()));
        tokio::spawn(expire(Arc::downgrade(&router)));
        router
    }

    /// A counter that grows whenever [`Router::table`] changes an existing route. A new database does not raise it,
    /// because it does not affect the users of other databases.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The current routing table.
    pub fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.table.read())
    }

    /// Returns once [`Router::table`] has been built from a map of at least this epoch.
    pub async fn follows(&self, epoch: Epoch) {
        // Cannot fail: the sender lives as long as the router.
        drop(self.followed.subscribe().wait_for(|followed| *followed >= epoch).await);
    }

    /// The cluster map as this process knows it.
    pub fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.borrow())
    }

    /// Watches the cluster map for changes.
    pub fn map_changes(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.clone()
    }

    /// The pub/sub hub of this process, if it is a node.
    pub fn hub(&self) -> Option<Arc<Hub>> {
        self.local.as_ref().map(|local| local.replicas.hub())
    }

    /// The size of the data in this process, in bytes.
    pub fn data_bytes(&self) -> u64 {
        self.local.as_ref().map_or(0, |local| local.replicas.data_bytes())
    }

    /// This process's counters of commands rejected with `CROSSSLOT`.
    pub fn cross_slot(&self) -> &CrossSlotWarnings {
        self.served.cross_slot()
    }

    /// This process's usage counters per database.
    pub fn served(&self) -> &Arc<ServedUsage> {
        &self.served
    }

    /// See [`Replicas::clock_offset_ms`].
    pub fn clock_offset_ms(&self) -> Option<i64> {
        self.local.as_ref()?.replicas.clock_offset_ms()
    }

    /// Unix time in milliseconds, corrected to the clocks of most nodes if the offset is known; otherwise by this
    /// machine's clock.
    pub fn wall_ms(&self) -> u64 {
        clock::wall_ms().saturating_add_signed(-self.clock_offset_ms().unwrap_or(0))
    }

    /// How long a command may wait for its shard.
    pub fn command_timeout(&self) -> Duration {
        self.deadline
    }

    /// The deadline of a command that arrives now.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.deadline
    }

    /// When a command that was read from its client at `read_at` may have arrived. That is earlier if this process was
    /// frozen just before, because the command may have waited in a socket.
    pub fn arrival(&self, read_at: Instant) -> Instant {
        self.freezes.lock().arrival(read_at)
    }

    /// The deadline of a write that was read from its client at `read_at`.
    pub fn write_deadline(&self, read_at: Instant) -> Instant {
        self.arrival(read_at) + self.deadline
    }

    /// How often this process was frozen for longer than the command timeout.
    #[inline]
    pub fn long_freezes(&self) -> u64 {
        self.long_freezes.load(Ordering::Relaxed)
    }

    /// The time that a command may take: `command_timeout`.
    pub fn timeout(&self) -> Duration {
        self.deadline
    }

    /// The node in this process.
    pub fn node(&self) -> Option<NodeId> {
        self.local.as_ref().map(|local| local.id)
    }

    /// The replicas in this process.
    pub(crate) fn replicas_here(&self) -> Option<&Arc<dyn Replicas>> {
        self.local.as_ref().map(|local| &local.replicas)
    }

    /// The client-side caches of this process, if the database has any.
    pub(crate) fn caches_of(&self, database: DatabaseId) -> Option<Arc<dyn ClientCaches>> {
        let is_tracked = self.tracks.lock().contains(&database);
        if !is_tracked {
            return None;
        }
        self.caches.get()?.upgrade()
    }

    pub(crate) fn this(&self) -> Option<Arc<Router>> {
        self.this.upgrade()
    }

    /// The map epoch that this process's users must have reached before tokens are accepted. `None` if no node has responded
    /// lately, unless the cluster has no credentials to revoke.
    pub fn confirmed_epoch(&self) -> Option<Epoch> {
        self.peer_table.confirmed_epoch().or_else(|| {
            let map = self.map.borrow();
            (map.databases.user_bytes() == 0 && map.administrators.tokens.is_empty()).then_some(Epoch(0))
        })
    }

    /// Whether a node is in another region than this process, and as far away as regions are.
    pub fn is_distant(&self, node: NodeId) -> bool {
        let map = self.map();
        let region = |node: NodeId| map.nodes.get(&node).map(|info| &info.region);
        self.node().and_then(region) != region(node) && self.peer_table.is_distant(node)
    }

    /// Whether a node has not answered this process for some seconds.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.peer_table.is_lost(node)
    }

    /// Sets the recipient of key invalidations, which start with [`Router::track`]. Only the first call has an effect.
    pub fn attach(&self, caches: Weak<dyn ClientCaches>) {
        // A process has only one table of tracked keys.
        drop(self.caches.set(caches));
    }

    /// Turns the subscription to a database's key changes on or off. It covers all shards, because slots may move.
    pub fn track(&self, database: DatabaseId, wanted: bool) {
        let mut tracks = self.tracks.lock();
        let ids = Arc::make_mut(&mut tracks);
        let has_changed = if wanted { ids.insert(database) } else { ids.remove(&database) };
        if has_changed {
            self.all_links().iter().for_each(|link| link.track(&tracks, Some(database)));
        }
    }

    /// Returns once the leader of every shard has confirmed the subscription to key changes.
    ///
    /// # Errors
    /// Fails if that takes longer than the command timeout.
    pub async fn tracked(&self) -> Result<(), ReplyError> {
        let deadline = self.deadline();
        for link in self.all_links() {
            let begun = tokio::time::timeout_at(deadline, link.tracked()).await;
            begun.map_err(|_| crate::DEADLINE_PASSED)?;
        }
        Ok(())
    }

    /// The link to a shard.
    pub(crate) fn link_to(&self, shard: ShardId) -> Option<Arc<Link>> {
        self.links.read().get(&shard).cloned()
    }

    /// The links to all data shards in the cluster map, regardless of their databases.
    pub fn data_links(&self) -> Vec<Arc<Link>> {
        let map = self.map();
        let links = self.links.read();
        links
            .iter()
            .filter(|(shard, _)| map.shards.contains_key(shard))
            .map(|(_, link)| Arc::clone(link))
            .collect()
    }

    /// The link that owns a session. It finds the shard on which a client is blocked, even if the command was
    /// redirected.
    pub fn link_of(&self, session: u64) -> Option<Arc<Link>> {
        self.all_links().into_iter().find(|link| link.has_session(session))
    }

    /// The link, the session and the sequence of a client's blocking command that a shard may have, but has not answered.
    pub fn sent_blocking(&self, client: u64) -> Option<(Arc<Link>, (u64, u64))> {
        self.all_links().into_iter().find_map(|link| link.sent_blocking(client).map(|origin| (link, origin)))
    }

    pub(crate) fn all_links(&self) -> Vec<Arc<Link>> {
        self.links.read().values().cloned().collect()
    }

    /// A client for administration that shares this router's cluster map and connections.
    pub fn admin(&self) -> meridian_admin::ClusterClient {
        meridian_admin::ClusterClient::from_map(self.map.clone(), self.pool.clone())
    }

    /// Counts bytes that were exchanged with `node`, if it is in another region.
    pub(crate) fn meter_exchange(&self, node: NodeId, database: DatabaseId, bytes: usize) {
        let is_elsewhere = |own: &meridian_topology::Region| {
            self.map.borrow().nodes.get(&node).is_some_and(|info| info.region != *own)
        };
        if self.served.region().is_some_and(is_elsewhere) {
            self.served.add_region_bytes(database, bytes as u64);
        }
    }

    /// A gRPC channel to a node, for calls other than Redis commands.
    pub fn channel(&self, node: NodeId) -> Option<Channel> {
        self.pool.channel(&self.address(node)?).ok()
    }

    /// A new connection to a node, for a stream that is read at a client's pace. On the shared [channel](Router::channel),
    /// unread streams would use up the flow-control window of all calls.
    pub(crate) fn dedicated_channel(&self, node: NodeId) -> Option<Channel> {
        self.pool.dialer().channel(&self.address(node)?).ok()
    }

    /// The node that a shard's commands are sent to, if it is known.
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.links.read().get(&shard)?.target()
    }

    /// The node to which a cluster-aware client may be redirected for a shard. `None` means that this process handles
    /// the commands, because it leads the shard or no reachable leader is known.
    pub fn remote_leader(&self, link: &Link) -> Option<NodeId> {
        let leader = link.leader().filter(|leader| self.node() != Some(*leader))?;
        // A local replica learns of a new or lost leader before the link does. Prefer its view: two nodes that each
        // take the other for the leader would redirect clients in a loop.
        let leader = match self.replica_here(link.shard()) {
            Some(replica) => replica.leads().err()??,
            None => leader,
        };
        (!self.is_lost(leader)).then_some(leader)
    }

    /// Whether the node in this process leads the shard, and a quorum follows it.
    pub fn leads(&self, shard: ShardId) -> bool {
        self.replica_here(shard).is_some_and(|replica| replica.leads().is_ok())
    }

    /// Whether there is a replica of the shard in this process.
    pub fn has_replica(&self, shard: ShardId) -> bool {
        self.replica_here(shard).is_some()
    }

    fn rebuild(&self) {
        let map = self.map();
        let links = {
            let mut links = self.links.write();
            // The link to a removed shard is kept until it is idle. It finds no leader, so its parts time out.
            links.retain(|shard, link| map.shards.contains_key(shard) || !link.is_idle());
            for shard in map.shards.keys().filter(|shard| **shard != ShardId::META) {
                let finder = || Arc::new(RouterFinder(Weak::clone(&self.this)));
                links.entry(*shard).or_insert_with(|| Link::new(*shard, finder()));
            }
            links.clone()
        };
        self.make_table(&map, &links);
        self.followed.send_replace(map.epoch);
        for (shard, link) in &links {
            self.watch_replica(*shard, link);
            link.track(&self.tracks.lock(), None);
            if map.spans_regions(*shard) {
                // Connecting to a distant node takes several round trips, which would add to a failover.
                let voters = map.shards.get(shard).into_iter().flat_map(ShardInfo::voters);
                voters.filter(|node| self.node() != Some(*node)).for_each(|node| drop(self.peer(node)));
            }
            let hint = map.shards.get(shard).and_then(|info| info.leader_hint);
            match (hint, link.target()) {
                (Some(hint), Some(target)) if hint != target => {
                    tokio::spawn(verify(Weak::clone(&self.this), Arc::clone(link), hint));
                }
                (_, Some(_)) => {}
                // Search now, so that the first command need not wait and CLUSTER INFO also covers shards that have
                // not been used yet.
                (hint, None) => link.seek(hint),
            }
        }
    }

    /// Builds and installs the table by which connections route.
    fn make_table(&self, map: &ClusterMap, links: &BTreeMap<ShardId, Arc<Link>>) {
        let is_same = {
            let mut table = self.table.write();
            let next = RoutingTable::new(map, &self.redirects.confirmed(map), links, &table);
            let is_same = next.continues(&table);
            *table = Arc::new(next);
            is_same
        };
        if !is_same {
            self.version.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Rebuilds the routing table, so that connections use the confirmed slot overrides.
    pub(crate) fn install_table(&self) {
        let links = self.links.read().clone();
        self.make_table(&self.map(), &links);
    }

    /// Builds a table with the given overrides, without installing it.
    pub(crate) fn table_of(&self, map: &ClusterMap, overrides: &SlotOverrides) -> RoutingTable {
        let links = self.links.read().clone();
        RoutingTable::new(map, overrides, &links, &self.table())
    }

    /// Follows the leader changes seen by the replica in this process, which learns of a new leader first.
    pub(crate) fn watch_replica(&self, shard: ShardId, link: &Arc<Link>) {
        let Some(LocalNode { replicas, .. }) = &self.local else { return };
        if self.watched.lock().contains(&shard) {
            return;
        }
        let Some(replica) = replicas.replica(shard) else { return };
        self.watched.lock().insert(shard);
        let changes = replica.leader_changes();
        drop(replica);
        let link = Arc::clone(link);
        let this = Weak::clone(&self.this);
        tokio::spawn(async move {
            follow_replica(&this, &link, changes).await;
            if let Some(router) = this.upgrade() {
                router.watched.lock().remove(&shard);
            }
        });
    }

    /// The command stream to a node, which is opened on first use.
    pub(crate) fn peer(&self, node: NodeId) -> Arc<ExecStream> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_insert_with(|| {
            let this: Weak<dyn PeerEvents> = Weak::clone(&self.this) as _;
            ExecStream::spawn(node, self.pool.dialer().clone(), this)
        });
        Arc::clone(peer)
    }

    /// Probes one node. Returns a target if it leads the shard, and otherwise fails with its leader hint.
    pub(crate) async fn ask(&self, shard: ShardId, node: NodeId) -> Result<LinkTarget, Option<NodeId>> {
        if let Some(LocalNode { id: this, replicas }) = &self.local
            && *this == node
        {
            let replica = replicas.replica(shard).ok_or(None)?;
            return replica.leads().map(|()| LinkTarget::Local(replica));
        }
        let peer = self.peer(node);
        let answer = tokio::time::timeout(PROBE_TIMEOUT, peer.probe(shard)).await;
        match answer {
            Ok(Some(BatchOutcome::Done(_))) => Ok(LinkTarget::Remote(peer)),
            Ok(Some(BatchOutcome::NotLeader(hint))) => Err(hint),
            _ => Err(None),
        }
    }

    /// Probes all replicas of a shard concurrently, and returns the first that claims leadership.
    pub(crate) async fn ask_all(&self, shard: ShardId) -> Option<(NodeId, LinkTarget)> {
        let map = self.map();
        let nodes: Vec<NodeId> = map.shards.get(&shard)?.replicas.keys().copied().collect();
        let mut questions: FuturesUnordered<_> =
            nodes.into_iter().map(|node| async move { (node, self.ask(shard, node).await) }).collect();
        while let Some((node, answer)) = questions.next().await {
            if let Ok(target) = answer {
                return Some((node, target));
            }
        }
        None
    }
}

impl PeerEvents for Router {
    fn answered(&self, shard: ShardId, ticket: u64, outcome: BatchOutcome, owner: LeaderReport) {
        let link = self.links.read().get(&shard).cloned();
        if let Some(link) = link {
            link.complete(ticket, outcome, owner);
        }
    }

    fn touched(&self, shard: ShardId, touched: Vec<TouchedKeys>) {
        let link = self.links.read().get(&shard).cloned();
        if let Some(link) = link {
            link.touched(&touched);
        }
    }

    fn lost(&self, node: NodeId) {
        for link in self.all_links() {
            link.lost(node);
        }
    }

    fn address(&self, node: NodeId) -> Option<String> {
        self.map.borrow().nodes.get(&node).map(|info| info.address.clone())
    }

    fn cluster(&self) -> ClusterId {
        self.map.borrow().cluster
    }
}

async fn follow_map(router: Weak<Router>, mut map: watch::Receiver<Arc<ClusterMap>>) {
    while map.changed().await.is_ok() {
        let Some(router) = router.upgrade() else { return };
        router.rebuild();
    }
}

/// Finds the leaders of the shards that no client of this process uses.
async fn follow_leaders(router: Weak<Router>) {
    while let Some(held) = router.upgrade() {
        let shards = held.all_links().into_iter().map(|link| link.shard());
        let own = shards.filter(|shard| held.leads(*shard)).filter_map(|shard| Some((shard, held.node()?)));
        for (shard, leader) in own.chain(held.peer_table.leaders()) {
            if let Some(link) = held.link_to(shard).filter(|link| link.target() != Some(leader)) {
                tokio::spawn(verify(Weak::clone(&router), link, leader));
            }
        }
        drop(held);
        tokio::time::sleep(FOLLOW_INTERVAL).await;
    }
}

async fn expire(router: Weak<Router>) {
    loop {
        tokio::time::sleep(EXPIRE_INTERVAL).await;
        let Some(router) = router.upgrade() else { return };
        let links = router.all_links();
        let now = Instant::now();
        if router.freezes.lock().tick(now).is_some_and(|freeze| freeze >= router.deadline) {
            router.long_freezes.fetch_add(1, Ordering::Relaxed);
        }
        for link in links {
            link.expire(now);
            if link.note_progress(now) && !router.has_replica(link.shard()) {
                tokio::spawn(watch_stalled(Arc::downgrade(&router), link));
            }
        }
        router.redirects.expire(now);
        router.turns.sweep();
    }
}
