//! Holds the links and peers, follows the cluster map, finds leaders.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_command::ReplyError;
use meridian_rt::{
    Backoff, clock,
    clock::Instant,
    net::{Channel, Dialer, Pool},
};
use meridian_topology::{ClusterId, ClusterMap, DatabaseId, Epoch, Format, NodeId, ShardId, SlotOwner};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::{
    ClientCaches, CrossSlotWarnings, Link, Part, ServedUsage, Table,
    auth_lease::AuthLease,
    follower_read::Distances,
    link::{LeaderReport, LinkTarget},
    local::{Outcome, Replicas, TouchedKeys},
    peer::{Peer, PeerEvents},
    pubsub::Hub,
    redirect::{Redirects, slot_overrides::SlotOverrides},
    stats::{queries::poll_shard_stats, shards::ShardStatsCache},
};

/// How often parts are looked through for those that ran out of time.
const EXPIRE_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may take to say whether it leads a shard.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// Pause between two rounds of questions: first, and at most.
const LEADER_SEARCH_BACKOFF_FIRST: Duration = Duration::from_millis(2);
const LEADER_SEARCH_BACKOFF_MAX: Duration = Duration::from_millis(20);

/// What a router is made of.
#[derive(Debug)]
pub struct RouterOptions {
    /// The cluster map, as it changes.
    pub map: watch::Receiver<Arc<ClusterMap>>,
    /// The node in this process and its replicas, if there is one.
    pub local: Option<(NodeId, Arc<dyn Replicas>)>,
    /// How other nodes are reached.
    pub dialer: Dialer,
    /// After this long a command without an answer gets an error.
    pub deadline: Duration,
}

/// Finds the way of every command.
#[derive(Debug)]
pub struct Router {
    this: Weak<Router>,
    map: watch::Receiver<Arc<ClusterMap>>,
    pub(crate) local: Option<(NodeId, Arc<dyn Replicas>)>,
    pool: Pool,
    pub(crate) deadline: Duration,
    links: RwLock<BTreeMap<ShardId, Arc<Link>>>,
    peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    watched: Mutex<BTreeSet<ShardId>>,
    table: RwLock<Arc<Table>>,
    version: AtomicU64,
    /// The map that the table was made from.
    followed: watch::Sender<Epoch>,
    /// Held while a command for all shards is submitted: two of them reach every shard in the same order.
    pub(crate) submits_to_all: Mutex<()>,
    /// The clients of this process that cache.
    caches: OnceLock<Weak<dyn ClientCaches>>,
    tracks: AtomicBool,
    /// What the other nodes have told of their shards.
    pub(crate) shard_stats: ShardStatsCache,
    pub(crate) auth_lease: AuthLease,
    /// Which replicas are near.
    pub(crate) distances: Distances,
    cross_slot: Arc<CrossSlotWarnings>,
    served: Arc<ServedUsage>,
    /// Commands whose slots have moved.
    pub(crate) redirects: Redirects,
}

/// Looks for the leader of a link's shard and tells the link.
pub(crate) trait LeaderFinder: Send + Sync {
    fn find(&self, link: Arc<Link>, hint: Option<NodeId>);

    /// When a part that is sent now has run out of time.
    fn deadline(&self) -> Instant;

    /// Who hears of keys that change.
    fn caches(&self) -> Option<Arc<dyn ClientCaches>>;

    /// Sends a part where its slots are. Called with the lock of the link that it was sent to, in the order of its client.
    fn redirect(&self, part: Part, from: Arc<Link>, owner: SlotOwner);
}

struct RouterFinder(Weak<Router>);

impl LeaderFinder for RouterFinder {
    fn find(&self, link: Arc<Link>, hint: Option<NodeId>) {
        tokio::spawn(find_leader(Weak::clone(&self.0), link, hint));
    }

    fn deadline(&self) -> Instant {
        self.0.upgrade().map_or_else(Instant::now, |router| router.deadline())
    }

    fn caches(&self) -> Option<Arc<dyn ClientCaches>> {
        self.0.upgrade()?.caches.get()?.upgrade()
    }

    fn redirect(&self, part: Part, from: Arc<Link>, owner: SlotOwner) {
        match self.0.upgrade() {
            Some(router) => router.redirect(part, from, owner),
            None => part.waiter.target.part_done(part.waiter.part, Err(ReplyError::NOT_APPLIED_NO_LEADER)),
        }
    }
}

impl Router {
    /// Starts to follow the map. Must be called inside a tokio runtime.
    pub fn new(options: RouterOptions) -> Arc<Router> {
        let cross_slot = options.local.as_ref().map(|(_, replicas)| replicas.cross_slot());
        let served = options.local.as_ref().map(|(_, replicas)| replicas.served());
        let router = Arc::new_cyclic(|this| Router {
            this: Weak::clone(this),
            map: options.map,
            local: options.local,
            pool: Pool::new(options.dialer),
            deadline: options.deadline,
            links: RwLock::default(),
            peers: Mutex::default(),
            watched: Mutex::default(),
            table: RwLock::new(Arc::new(Table::default())),
            version: AtomicU64::new(0),
            followed: watch::Sender::new(Epoch(0)),
            submits_to_all: Mutex::new(()),
            caches: OnceLock::new(),
            tracks: AtomicBool::new(false),
            shard_stats: ShardStatsCache::default(),
            auth_lease: AuthLease::new(),
            distances: Distances::default(),
            cross_slot: cross_slot.unwrap_or_default(),
            served: served.unwrap_or_default(),
            redirects: Redirects::default(),
        });
        router.rebuild();
        tokio::spawn(follow_map(Arc::downgrade(&router), router.map.clone()));
        tokio::spawn(expire(Arc::downgrade(&router)));
        tokio::spawn(crate::rate_shares::follow(Arc::downgrade(&router)));
        tokio::spawn(crate::auth_lease::keep_renewed(Arc::downgrade(&router)));
        tokio::spawn(poll_shard_stats(Arc::downgrade(&router)));
        router
    }

    /// Grows whenever [`Router::table`] sends what went to one shard to another. A new database changes nothing for those who
    /// use others.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Where slots go now.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.table.read())
    }

    /// Returns once [`Router::table`] is that of a map of this epoch, or a newer one.
    pub async fn follows(&self, epoch: Epoch) {
        // The sender lives as long as this does.
        drop(self.followed.subscribe().wait_for(|followed| *followed >= epoch).await);
    }

    /// The cluster map as this process knows it.
    pub fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.borrow())
    }

    /// The cluster map, as it changes.
    pub fn map_changes(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.clone()
    }

    /// Where messages are published in this process, if it is a node.
    pub fn hub(&self) -> Option<Arc<Hub>> {
        self.local.as_ref().map(|(_, replicas)| replicas.hub())
    }

    /// Bytes of the data in this process.
    pub fn data_bytes(&self) -> u64 {
        self.local.as_ref().map_or(0, |(_, replicas)| replicas.data_bytes())
    }

    /// What this process has refused because of keys on several shards.
    pub fn cross_slot(&self) -> &CrossSlotWarnings {
        &self.cross_slot
    }

    /// What this process serves to the users of databases.
    pub fn served(&self) -> &Arc<ServedUsage> {
        &self.served
    }

    /// See [`Replicas::clock_offset_ms`].
    pub fn clock_offset_ms(&self) -> Option<i64> {
        self.local.as_ref()?.1.clock_offset_ms()
    }

    /// Milliseconds since 1970 as most nodes have them, if that is known; otherwise by the clock of this machine.
    pub fn wall_ms(&self) -> u64 {
        clock::wall_ms().saturating_add_signed(-self.clock_offset_ms().unwrap_or(0))
    }

    /// When a command that arrives now has run out of time.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.deadline
    }

    /// The node in this process.
    pub fn node(&self) -> Option<NodeId> {
        self.local.as_ref().map(|(node, _)| *node)
    }

    /// The replicas in this process.
    pub(crate) fn replicas_here(&self) -> Option<&Arc<dyn Replicas>> {
        self.local.as_ref().map(|(_, replicas)| replicas)
    }

    pub(crate) fn this(&self) -> Option<Arc<Router>> {
        self.this.upgrade()
    }

    /// Sends commands for a shard to a node that says that it leads the shard, if they go elsewhere.
    pub(crate) async fn follow_leader_hint(&self, shard: ShardId, leader: NodeId) {
        let link = self.links.read().get(&shard).cloned();
        if let Some(link) = link.filter(|link| link.target() != Some(leader)) {
            verify(Weak::clone(&self.this), link, leader).await;
        }
    }

    /// As [`Router::follow_leader_hint`], for the shards that this process leads.
    pub(crate) async fn follow_local_leaders(&self) {
        let Some((node, replicas)) = &self.local else { return };
        let leads = |shard: ShardId| replicas.replica(shard).is_some_and(|replica| replica.leads().is_ok());
        for link in self.all_links() {
            if link.target() != Some(*node) && leads(link.shard()) {
                self.follow_leader_hint(link.shard(), *node).await;
            }
        }
    }

    /// Who hears of keys that change, once [`Router::track`] has asked for it. Counts once.
    pub fn attach(&self, caches: Weak<dyn ClientCaches>) {
        // A process has one table of what its clients cache.
        drop(self.caches.set(caches));
    }

    /// Has the leaders of all shards tell which keys change, or no more.
    pub fn track(&self, wanted: bool) {
        self.tracks.store(wanted, Ordering::Release);
        for link in self.all_links() {
            link.track(wanted);
        }
    }

    /// Returns once every shard tells which keys change.
    ///
    /// # Errors
    /// If that takes too long.
    pub async fn tracked(&self) -> Result<(), ReplyError> {
        let deadline = self.deadline();
        for link in self.all_links() {
            let begun = tokio::time::timeout_at(deadline, link.tracked()).await;
            begun.map_err(|_| ReplyError::NOT_APPLIED_NO_LEADER)?;
        }
        Ok(())
    }

    /// The link to a shard.
    pub(crate) fn link_to(&self, shard: ShardId) -> Option<Arc<Link>> {
        self.links.read().get(&shard).cloned()
    }

    /// The links to all data shards of the cluster map, whatever databases they have.
    pub fn data_links(&self) -> Vec<Arc<Link>> {
        let map = self.map();
        let links = self.links.read();
        links
            .iter()
            .filter(|(shard, _)| map.shards.contains_key(shard))
            .map(|(_, link)| Arc::clone(link))
            .collect()
    }

    /// The link that has a session: where a client waits, wherever its command was sent at first.
    pub fn link_of(&self, session: u64) -> Option<Arc<Link>> {
        self.all_links().into_iter().find(|link| link.has_session(session))
    }

    pub(crate) fn all_links(&self) -> Vec<Arc<Link>> {
        self.links.read().values().cloned().collect()
    }

    /// Executes commands of one shard that name no keys, and waits for their replies.
    ///
    /// # Errors
    /// The error reply if there is no answer in time.
    pub async fn call(
        &self,
        link: &Link,
        database: DatabaseId,
        logged: bool,
        count: u32,
        commands: Bytes,
    ) -> Result<Bytes, ReplyError> {
        let slot_version = self.table().version_on(database, link.shard());
        self.call_for(0, (link, slot_version), database, logged, count, commands).await
    }

    /// As [`Router::call`], for a client of this process, or none (0), and for whatever commands. They were planned with a table
    /// that has this version for the link ([`Table::version_on`]): there may be a newer one by now.
    ///
    /// # Errors
    /// The same.
    pub async fn call_for(
        &self,
        client: u64,
        (link, slot_version): (&Link, u64),
        database: DatabaseId,
        logged: bool,
        count: u32,
        commands: Bytes,
    ) -> Result<Bytes, ReplyError> {
        // COMPAT
        let call = crate::ShardCall::encoded(database, logged, count, commands.into());
        Ok(self.execute(link, call.for_client(client).planned_at(slot_version)).await?.0)
    }

    /// A client for administration that shares this router's cluster map and connections.
    pub fn admin(&self) -> meridian_admin::Client {
        meridian_admin::Client::from_map(self.map.clone(), self.pool.clone())
    }

    /// A channel to a node for calls that are not commands.
    pub fn channel(&self, node: NodeId) -> Option<Channel> {
        self.pool.channel(&self.address(node)?).ok()
    }

    /// The node that a shard's commands are sent to, if it is known.
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.links.read().get(&shard)?.target()
    }

    /// The node to which clients may go that want to ask the leader of a shard themselves. `None`: this process takes their
    /// commands, because it leads the shard, or because nobody is known to.
    pub fn remote_leader(&self, link: &Link) -> Option<NodeId> {
        let leader = link.leader().filter(|leader| self.node() != Some(*leader))?;
        // A replica hears before the link who leads now, or that nobody does: two nodes that each take the other one for the leader
        // would send clients in circles.
        let leader = match self.replica_here(link.shard()) {
            Some(replica) => replica.leads().err()??,
            None => leader,
        };
        (!self.is_lost(leader)).then_some(leader)
    }

    /// Whether there is a replica of the shard in this process.
    pub fn has_replica(&self, shard: ShardId) -> bool {
        self.replica_here(shard).is_some()
    }

    fn rebuild(&self) {
        let map = self.map();
        let links = {
            let mut links = self.links.write();
            // Nobody looks for the leader of a shard that is gone. What waits there is answered when its time is over.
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
            if self.tracks.load(Ordering::Acquire) {
                link.track(true);
            }
            let hint = map.shards.get(shard).and_then(|info| info.leader_hint);
            match (hint, link.target()) {
                (Some(hint), Some(target)) if hint != target => {
                    tokio::spawn(verify(Weak::clone(&self.this), Arc::clone(link), hint));
                }
                (_, Some(_)) => {}
                // The first command need not wait for it, and CLUSTER INFO tells of shards that nobody has used yet.
                (hint, None) => link.seek(hint),
            }
        }
    }

    /// Makes the table that connections go by.
    fn make_table(&self, map: &ClusterMap, links: &BTreeMap<ShardId, Arc<Link>>) {
        let is_same = {
            let mut table = self.table.write();
            let next = Table::new(map, &self.redirects.confirmed(map), links, &table);
            let is_same = next.continues(&table);
            *table = Arc::new(next);
            is_same
        };
        if !is_same {
            self.version.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Has connections go by what shards have told.
    pub(crate) fn install_table(&self) {
        let links = self.links.read().clone();
        self.make_table(&self.map(), &links);
    }

    /// A table of its own, by what shards have told.
    pub(crate) fn table_of(&self, map: &ClusterMap, overrides: &SlotOverrides) -> Table {
        let links = self.links.read().clone();
        Table::new(map, overrides, &links, &self.table())
    }

    /// Follows the replica in this process: it hears of a new leader first.
    fn watch_replica(&self, shard: ShardId, link: &Arc<Link>) {
        let Some((_, replicas)) = &self.local else { return };
        if self.watched.lock().contains(&shard) {
            return;
        }
        let Some(replica) = replicas.replica(shard) else { return };
        self.watched.lock().insert(shard);
        let mut changes = replica.leader_changes();
        drop(replica);
        let link = Arc::clone(link);
        let this = Weak::clone(&self.this);
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                let leader = *changes.borrow_and_update();
                let Some(leader) = leader.filter(|leader| link.target() != Some(*leader)) else { continue };
                verify(Weak::clone(&this), Arc::clone(&link), leader).await;
            }
            if let Some(router) = this.upgrade() {
                router.watched.lock().remove(&shard);
            }
        });
    }

    fn peer(&self, node: NodeId) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_insert_with(|| {
            let this: Weak<dyn PeerEvents> = Weak::clone(&self.this) as _;
            Peer::spawn(node, self.pool.dialer().clone(), this)
        });
        Arc::clone(peer)
    }

    /// Asks one node; the answer is a target, or who leads instead.
    pub(crate) async fn ask(&self, shard: ShardId, node: NodeId) -> Result<LinkTarget, Option<NodeId>> {
        if let Some((this, replicas)) = &self.local
            && *this == node
        {
            let replica = replicas.replica(shard).ok_or(None)?;
            return replica.leads().map(|()| LinkTarget::Local(replica));
        }
        let peer = self.peer(node);
        let answer = tokio::time::timeout(PROBE_TIMEOUT, peer.probe(shard)).await;
        match answer {
            Ok(Some(Outcome::Done(_))) => Ok(LinkTarget::Remote(peer)),
            Ok(Some(Outcome::NotLeader(hint))) => Err(hint),
            _ => Err(None),
        }
    }

    /// Asks every node that has a replica, at the same time; the first that leads is it.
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
    fn answered(&self, shard: ShardId, ticket: u64, outcome: Outcome, owner: LeaderReport) {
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

    fn format(&self) -> Format {
        self.map.borrow().format
    }
}

async fn find_leader(router: Weak<Router>, link: Arc<Link>, mut hint: Option<NodeId>) {
    // A leader may refuse a retry again at once, as with a full queue or before it has its lease.
    if let Some(earliest) =
        link.found_at().map(|at| at + LEADER_SEARCH_BACKOFF_FIRST).filter(|at| *at > Instant::now())
    {
        tokio::time::sleep_until(earliest).await;
    }
    let mut backoff = Backoff::new(LEADER_SEARCH_BACKOFF_FIRST, LEADER_SEARCH_BACKOFF_MAX);
    loop {
        let Some(held) = router.upgrade() else { return };
        if !held.map().shards.contains_key(&link.shard()) && link.is_idle() {
            // The shard is gone, and so is the link.
            return;
        }
        let found = match hint.take() {
            Some(node) => match held.ask(link.shard(), node).await {
                Ok(target) => Some((node, target)),
                Err(next) => {
                    hint = next.filter(|next| *next != node);
                    None
                }
            },
            None => held.ask_all(link.shard()).await,
        };
        held.watch_replica(link.shard(), &link);
        drop(held);
        if let Some((node, target)) = found {
            tracing::debug!(shard = %link.shard(), %node, "leader found");
            link.retarget(node, target);
            return;
        }
        backoff.wait().await;
    }
}

/// Sends a link to a node that is said to lead, if the node says so too.
async fn verify(router: Weak<Router>, link: Arc<Link>, node: NodeId) {
    let Some(router) = router.upgrade() else { return };
    if let Ok(target) = router.ask(link.shard(), node).await
        && link.target() != Some(node)
    {
        link.retarget(node, target);
    }
}

async fn follow_map(router: Weak<Router>, mut map: watch::Receiver<Arc<ClusterMap>>) {
    while map.changed().await.is_ok() {
        let Some(router) = router.upgrade() else { return };
        router.rebuild();
    }
}

async fn expire(router: Weak<Router>) {
    loop {
        tokio::time::sleep(EXPIRE_INTERVAL).await;
        let Some(router) = router.upgrade() else { return };
        let links = router.all_links();
        let now = Instant::now();
        for link in links {
            link.expire(now);
        }
        router.redirects.expire(now);
    }
}
