//! The test cluster: starts, stops, kills and partitions nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use meridian_raft::{AddressBook, Group, HostOptions, ProposalReply, ProposeError, RaftHost, Role, Timing};
use meridian_rt::{
    blocking::has_threads,
    clock::Instant,
    disk::{Disk, RealDisk, SimDisk},
    net,
};
use meridian_storage::{Log, LogOptions, Snapshots};
use meridian_topology::{ClusterId, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    sync::{oneshot, watch},
};

use crate::{
    clock,
    disks::{self, Disks},
    jitter::jittery_line,
    ledger::{Ledger, State},
};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Only bounds the wait of a test that fails.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// One node's address book. Tests partition a node by removing addresses.
pub(crate) struct Book {
    addresses: Mutex<BTreeMap<NodeId, String>>,
    version: watch::Sender<u64>,
}

impl Book {
    fn set(&self, addresses: BTreeMap<NodeId, String>) {
        *self.addresses.lock() = addresses;
        self.version.send_modify(|version| *version += 1);
    }
}

impl AddressBook for Book {
    fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.lock().get(&node).cloned()
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }
}

struct Node {
    host: Arc<RaftHost>,
    log: Log,
    server: tokio::task::JoinHandle<()>,
    ledgers: BTreeMap<u32, Arc<Ledger>>,
}

pub(crate) struct Cluster {
    addresses: BTreeMap<NodeId, String>,
    books: BTreeMap<u64, Arc<Book>>,
    /// Partitions: the first node of a pair has no address for the second.
    cut: BTreeSet<(u64, u64)>,
    nodes: BTreeMap<u64, Node>,
    disks: Mutex<BTreeMap<u64, Disks>>,
    /// Replaces the disks in memory.
    directory: Option<tempfile::TempDir>,
    shards: Vec<u32>,
    pub(crate) timing: Timing,
    pub(crate) snapshot_log_bytes: u64,
    pub(crate) snapshot_bytes_per_second: u64,
    pub(crate) skipped: BTreeSet<(ShardId, u64)>,
    /// Nodes whose inbound bandwidth is limited to this many bytes per second, from their next start.
    pub(crate) slow: BTreeMap<u64, u32>,
    /// Whether nodes that are started from now on are behind a [`jittery_line`].
    pub(crate) has_jitter: bool,
}

impl Cluster {
    /// A cluster with no nodes yet. Every node started later opens `shards`.
    ///
    /// The runtime either has several threads, or one thread and a paused clock.
    pub(crate) fn new(shards: impl IntoIterator<Item = u32>) -> Self {
        if !has_threads() {
            tokio::spawn(clock::pace());
        }
        Cluster {
            addresses: BTreeMap::new(),
            books: BTreeMap::new(),
            cut: BTreeSet::new(),
            nodes: BTreeMap::new(),
            disks: Mutex::default(),
            directory: None,
            shards: shards.into_iter().collect(),
            timing: Timing::default(),
            snapshot_log_bytes: 128 << 20,
            snapshot_bytes_per_second: 64 << 20,
            skipped: BTreeSet::new(),
            slow: BTreeMap::new(),
            has_jitter: false,
        }
    }

    /// Like [`Cluster::new`], with the nodes' files in a temporary directory.
    pub(crate) fn on_real_disks(shards: impl IntoIterator<Item = u32>) -> Self {
        Cluster { directory: Some(tempfile::tempdir().unwrap()), ..Cluster::new(shards) }
    }

    /// Nodes 1, 2 and 3 with all shards bootstrapped.
    pub(crate) async fn of_three(shards: impl IntoIterator<Item = u32>) -> Self {
        let mut cluster = Cluster::new(shards);
        cluster.start_three().await;
        cluster
    }

    pub(crate) async fn start_three(&mut self) {
        for node in 1..=3 {
            self.start(node).await;
        }
        self.bootstrap([1, 2, 3]).await;
    }

    /// Bootstraps every shard, rotating over the voters, and waits for the leaders.
    pub(crate) async fn bootstrap(&self, voters: impl IntoIterator<Item = u64>) {
        let voters: BTreeSet<NodeId> = voters.into_iter().map(NodeId).collect();
        for shard in &self.shards {
            let first = voters.iter().nth(*shard as usize % voters.len()).unwrap();
            self.group(first.0, *shard).bootstrap(voters.clone()).await.unwrap();
        }
        for shard in &self.shards {
            self.leader(*shard).await;
        }
    }

    /// A node's disks in memory.
    pub(crate) fn disks(&self, node: u64) -> Disks {
        self.disks.lock().entry(node).or_insert_with(Disks::new).clone()
    }

    /// A node's log and snapshots. The node must not run.
    pub(crate) fn open(&self, node: u64) -> (Log, Snapshots) {
        let place = |disk: SimDisk, path: &str| -> (Arc<dyn Disk>, PathBuf) {
            match &self.directory {
                Some(real) => (Arc::new(RealDisk), format!("{}/{node}{path}", real.path().display()).into()),
                None => (disk.mount(), path.into()),
            }
        };
        let (disk, path) = place(self.disks(node).log, disks::LOG);
        let log =
            Log::open(disk, &path, LogOptions { segment_bytes: 1 << 20, ..LogOptions::default() }).unwrap();
        let (disk, path) = place(self.disks(node).snapshots, disks::SNAPSHOTS);
        (log, Snapshots::open(disk, &path).unwrap())
    }

    fn spread_addresses(&self) {
        for (node, book) in &self.books {
            let known = |other: &&NodeId| !self.cut.contains(&(*node, other.0));
            let known = self.addresses.keys().filter(known);
            book.set(known.map(|other| (*other, self.addresses[other].clone())).collect());
        }
    }

    /// Changes the voters of a shard to these, once all of them have caught up.
    pub(crate) async fn change_voters(&self, shard: u32, voters: impl IntoIterator<Item = u64>) {
        let voters: BTreeSet<NodeId> = voters.into_iter().map(NodeId).collect();
        let group = self.group(self.leader(shard).await, shard);
        for new in voters.difference(&group.status().voters) {
            group.add_learner(*new).await.unwrap();
        }
        until("the voters to catch up", || {
            let status = group.status();
            let has_all = |node: &NodeId| {
                node.0 == status.leader.map_or(0, |leader| leader.0)
                    || status.matched.get(node) == Some(&status.last_index)
            };
            voters.iter().all(has_all).then_some(())
        })
        .await;
        group.change_voters(voters).await.unwrap();
    }

    /// Replaces a node's disks. The node must not run.
    pub(crate) fn restore(&self, node: u64, copy: Disks) {
        self.disks.lock().insert(node, copy);
    }

    /// Partitions a node from all others.
    pub(crate) fn isolate(&mut self, node: u64) {
        for other in (1..=9).filter(|other| *other != node) {
            self.cut.extend([(node, other), (other, node)]);
        }
        self.spread_addresses();
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.spread_addresses();
    }

    /// Takes away a node's address until it is started again.
    pub(crate) fn forget(&mut self, node: u64) {
        self.addresses.remove(&NodeId(node));
        self.spread_addresses();
    }

    /// Starts a node, with its existing data if it has any.
    pub(crate) async fn start(&mut self, node: u64) {
        let (log, snapshots) = self.open(node);
        let new = || Arc::new(Book { addresses: Mutex::default(), version: watch::Sender::new(0) });
        let book = Arc::clone(self.books.entry(node).or_insert_with(new));
        let host = RaftHost::new(HostOptions {
            timing: self.timing,
            snapshot_log_bytes: self.snapshot_log_bytes,
            snapshot_bytes_per_second: self.snapshot_bytes_per_second,
            skipped: self.skipped.clone(),
            ..HostOptions::new(ClusterId(77), NodeId(node), log.clone(), snapshots, book)
        });
        let listener = net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let address = match self.slow.get(&node) {
            Some(bytes_per_second) => slow_line(address, *bytes_per_second),
            None if self.has_jitter => jittery_line(address).await,
            None => address,
        };
        self.addresses.insert(NodeId(node), address);
        self.spread_addresses();
        let serving = net::server().add_service(host.service()).serve_with_incoming(net::incoming(listener));
        let server = tokio::spawn(async move { serving.await.unwrap() });
        let mut ledgers = BTreeMap::new();
        for shard in &self.shards {
            let ledger = Arc::new(Ledger::default());
            host.open(ShardId(*shard), ledger.clone()).await.unwrap();
            ledgers.insert(*shard, ledger);
        }
        self.nodes.insert(node, Node { host, log, server, ledgers });
    }

    /// Stops a node without leadership transfers, like a crash.
    pub(crate) async fn kill(&mut self, node: u64) {
        let node = self.nodes.remove(&node).unwrap();
        node.server.abort();
        node.host.halt().await;
        node.log.close().await.unwrap();
    }

    /// Like [`Cluster::kill`], but the node syncs nothing more, and may lose what it has not synced.
    pub(crate) async fn cut_power(&mut self, node: u64) {
        self.disks(node).log.crash();
        let node = self.nodes.remove(&node).unwrap();
        node.server.abort();
        node.host.halt().await;
        // It fails if anything was left to write.
        drop(node.log.close().await);
    }

    /// Stops a node gracefully.
    pub(crate) async fn shut_down(&mut self, node: u64) {
        let node = self.nodes.remove(&node).unwrap();
        node.host.shutdown().await;
        node.log.close().await.unwrap();
        node.server.abort();
    }

    pub(crate) fn address(&self, node: u64) -> &str {
        &self.addresses[&NodeId(node)]
    }

    pub(crate) fn host(&self, node: u64) -> &Arc<RaftHost> {
        &self.nodes[&node].host
    }

    pub(crate) fn group(&self, node: u64, shard: u32) -> Group {
        self.host(node).group(ShardId(shard)).unwrap()
    }

    pub(crate) fn ledger(&self, node: u64, shard: u32) -> &Ledger {
        &self.nodes[&node].ledgers[&shard]
    }

    fn leading(&self, shard: u32) -> Option<u64> {
        let leads = |node: &&u64| holds_a_lease(&self.group(**node, shard));
        self.nodes.keys().find(leads).copied()
    }

    /// Waits for a leader of the shard that holds a lease.
    pub(crate) async fn leader(&self, shard: u32) -> u64 {
        until("a leader", || self.leading(shard)).await
    }

    /// Proposes a payload, retrying until a leader has applied it. Returns the ledger's count.
    pub(crate) async fn write(&self, shard: u32, payload: Bytes) -> u64 {
        loop {
            let leader = self.leader(shard).await;
            match propose(&self.group(leader, shard), payload.clone()).await {
                Ok(reply) => return *reply.downcast().unwrap(),
                Err(ProposeError::NotLeader { .. }) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(ProposeError::Unknown) => panic!("nobody was stopped"),
            }
        }
    }

    /// Like [`Cluster::write`], but tolerates elections, at the price that the payload may be applied more than once.
    pub(crate) async fn write_at_least_once(&self, shard: u32, payload: Bytes) -> u64 {
        loop {
            if let Ok(reply) = propose(&self.group(self.leader(shard).await, shard), payload.clone()).await {
                return *reply.downcast().unwrap();
            }
        }
    }

    /// The newest term of a shard on any running node.
    pub(crate) fn term(&self, shard: u32) -> u64 {
        self.nodes.keys().map(|node| self.group(*node, shard).status().term).max().unwrap()
    }

    /// Waits until all running nodes have the same state of a shard with `count` writes, and returns it.
    pub(crate) async fn converged(&self, shard: u32, count: u64) -> State {
        until("equal replicas", || {
            let mut states = self.nodes.keys().map(|node| self.ledger(*node, shard).state());
            let first = states.next()?;
            (first.count == count && states.all(|state| state == first)).then_some(first)
        })
        .await
    }
}

/// [`Group::can_read`] by the test's clock. The real one also reads the wall clock, by which every lease may have ended
/// before it is confirmed if virtual time passes slowly.
fn holds_a_lease(group: &Group) -> bool {
    if has_threads() {
        return group.can_read();
    }
    if !group.leadership().borrow().ready {
        return false;
    }
    let status = group.status();
    let leader = if status.role == Role::Leader && !status.lost_acked_data { status.leader } else { None };
    let Some(leader) = leader else {
        return false;
    };
    let lease = Timing::for_round_trip(group.round_trip()).election_max * 9 / 10;
    let follows = |voter: &&NodeId| {
        **voter == leader || status.silent_for.get(voter).is_some_and(|silent| *silent < lease)
    };
    status
        .voter_sets
        .iter()
        .all(|voters| voters.contains(&leader) && voters.iter().filter(follows).count() > voters.len() / 2)
}

/// Starts a proxy to `to` that forwards `bytes_per_second` and applies backpressure. Returns its address.
fn slow_line(to: String, bytes_per_second: u32) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let line = socket.listen(16).unwrap();
    let address = line.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((from, _)) = line.accept().await {
            let Ok(node) = TcpStream::connect(&to).await else { return };
            let (mut asks, mut hears) = from.into_split();
            let (mut answers, mut takes) = node.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut answers, &mut hears).await });
            tokio::spawn(async move {
                let mut bytes = vec![0; 8 << 10];
                while let Ok(count @ 1..) = asks.read(&mut bytes).await {
                    tokio::time::sleep(Duration::from_secs(1) * count as u32 / bytes_per_second).await;
                    if takes.write_all(&bytes[..count]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    address
}

pub(crate) async fn propose(group: &Group, payload: Bytes) -> Result<ProposalReply, ProposeError> {
    let (sender, receiver) = oneshot::channel();
    group.propose(payload, Box::new(move |outcome| drop(sender.send(outcome))));
    receiver.await.expect("an outcome is always reported")
}

/// Calls `check`, which asserts an invariant, again and again for `duration`.
pub(crate) async fn throughout(duration: Duration, mut check: impl FnMut()) {
    let start = Instant::now();
    until("the time to pass", || {
        check();
        (start.elapsed() >= duration).then_some(())
    })
    .await;
}

/// Polls `condition` until it returns a value. Panics on timeout.
pub(crate) async fn until<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "waited in vain for {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
