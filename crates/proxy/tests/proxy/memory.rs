//! Provides in-memory mock replicas, and a proxy server in front of them.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_admin::UsersChanged;
use meridian_audit::Audit;
use meridian_command::{
    EngineCommand, ReplyError, ReplyWriter,
    wire::{Record, Records},
};
use meridian_proxy::{
    AdvertisedNode, AdvertisedRange, ClusterSummary, ClusterView, KeyspaceContents, KeyspaceTotals,
    LeaderCounters, ProcessIdentity, ProcessSettings, RespServer, ServerOptions, ShardView, Topology, listen,
};
use meridian_router::{
    Router, RouterOptions,
    local::{Batch, BatchOutcome, LocalNode, LocalReadReply, Replica, Replicas, TouchedKeys, Tracker},
    pubsub::Hub,
};
use meridian_topology::{
    ClusterMap, Database, DatabaseId, Epoch, NodeId, ReplicaRole, ShardId, ShardInfo, SlotMap, UserChange,
};
use tokio::{
    net::TcpStream,
    sync::{Semaphore, mpsc, watch},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use crate::peer::Peer;

const NODE: NodeId = NodeId(1);

/// Values by logical database and key.
type Keys = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

/// How a mock shard treats commands that go through its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Well,
    /// The shard has no leader.
    Leaderless,
    /// The shard loses its leader when it receives this command.
    LeaderlessAt(EngineCommand),
    /// The leader's disk is full.
    DiskFull,
    /// The shard answers with `OOM` errors.
    MemoryFull,
    /// The shard accepts commands and never answers.
    Silent,
}

/// A mock replica that implements a few commands on a map and runs batches one at a time. A GET of the key `gate`
/// blocks until the gate semaphore has a permit.
#[derive(Debug)]
struct Memory {
    health: Arc<Mutex<Health>>,
    keys: Arc<Mutex<Keys>>,
    queue: mpsc::Sender<Batch>,
    leader: watch::Sender<Option<NodeId>>,
    trackers: Trackers,
    queued: Queued,
}

type Trackers = Arc<Mutex<Vec<Arc<dyn Tracker>>>>;
/// The batches that were enqueued: whether every replica would execute each, and its commands.
type Queued = Arc<Mutex<Vec<(bool, Vec<EngineCommand>)>>>;

impl Memory {
    fn new(gate: Arc<Semaphore>) -> Memory {
        let (queue, batches) = mpsc::channel(1024);
        let keys = Arc::default();
        let trackers = Trackers::default();
        let health = Arc::new(Mutex::new(Health::Well));
        tokio::spawn(execute_all(Arc::clone(&keys), gate, Arc::clone(&trackers), batches));
        Memory {
            health,
            keys,
            queue,
            leader: watch::channel(Some(NODE)).0,
            trackers,
            queued: Queued::default(),
        }
    }

    fn health(&self) -> Health {
        *self.health.lock().expect("nobody panics")
    }

    /// Returns the shard's health if it accepts the batch, or else the outcome that rejects it.
    fn admit(&self, batch: &Batch) -> Result<Health, BatchOutcome> {
        let health = self.health();
        match health {
            Health::Leaderless => return Err(BatchOutcome::NotLeader(None)),
            Health::LeaderlessAt(command)
                if records(&batch.commands).iter().any(|record| record.head.command == command) =>
            {
                *self.health.lock().expect("nobody panics") = Health::Leaderless;
                return Err(BatchOutcome::NotLeader(None));
            }
            Health::DiskFull if batch.session != 0 => return Err(BatchOutcome::DiskFull),
            _ => {}
        }
        Ok(health)
    }
}

/// Reports a change to all trackers.
fn tell(trackers: &Trackers, touched: &TouchedKeys) {
    let all = trackers.lock().expect("nobody panics").clone();
    for tracker in all.iter() {
        tracker.touched(std::slice::from_ref(touched));
    }
}

/// The keys that the batch's SET commands change.
fn changed(batch: &Batch) -> Vec<TouchedKeys> {
    let records = records(&batch.commands);
    let sets = (batch.first_sequence..).zip(&records);
    let sets = sets.filter(|(_, record)| record.head.command == EngineCommand::Set);
    let told = sets.map(|(sequence, record)| TouchedKeys {
        session: batch.session,
        sequence,
        changed: vec![Bytes::copy_from_slice(&record.args()[0])],
        ..TouchedKeys::default()
    });
    told.collect()
}

async fn execute_all(
    keys: Arc<Mutex<Keys>>,
    gate: Arc<Semaphore>,
    trackers: Trackers,
    mut batches: mpsc::Receiver<Batch>,
) {
    while let Some(batch) = batches.recv().await {
        for record in records(&batch.commands).iter().filter(|record| is_gate(record)) {
            gate.acquire().await.expect("never closed").forget();
            assert_eq!(record.head.command, EngineCommand::Get);
        }
        let mut replies = Vec::new();
        execute(&keys, &batch.commands, &mut replies);
        for touched in changed(&batch).iter() {
            tell(&trackers, touched);
        }
        batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::Done(Bytes::from(replies)));
    }
}

fn records(commands: &[u8]) -> Vec<Record<'_>> {
    Records::new(commands).map(|record| record.expect("well formed")).collect()
}

fn is_gate(record: &Record<'_>) -> bool {
    record.args().get(0) == Some(b"gate")
}

fn execute(keys: &Mutex<Keys>, commands: &[u8], replies: &mut Vec<u8>) {
    let mut keys = keys.lock().expect("nobody panics");
    execute_records(&mut keys, commands, replies);
}

fn execute_records(keys: &mut Keys, commands: &[u8], replies: &mut Vec<u8>) {
    for record in records(commands) {
        let head = record.head;
        let args = record.args();
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, head.protocol);
        let key = args.get(0).map(|key| (head.db_index, key.to_vec())).unwrap_or_default();
        match head.command {
            EngineCommand::Get => reply.bulk_or_null(keys.get(&key).map(Vec::as_slice)),
            EngineCommand::Set => {
                keys.insert(key, args[1].to_vec());
                reply.ok();
            }
            EngineCommand::Mset => {
                for pair in args.as_slice().as_chunks::<2>().0 {
                    keys.insert((head.db_index, pair[0].to_vec()), pair[1].to_vec());
                }
                reply.ok();
            }
            EngineCommand::Del => {
                let gone = args.iter().filter(|key| keys.remove(&(head.db_index, key.to_vec())).is_some());
                reply.integer(gone.count() as i64);
            }
            EngineCommand::Dbsize => {
                reply.integer(keys.keys().filter(|(db_index, _)| *db_index == head.db_index).count() as i64);
            }
            EngineCommand::Flushdb => {
                keys.retain(|(db_index, _), _| *db_index != head.db_index);
                reply.ok();
            }
            EngineCommand::HoldSlots => reply.ok(),
            // Supports only databases 0 and 1.
            EngineCommand::Swapdb => {
                let all = std::mem::take(keys).into_iter();
                keys.extend(all.map(|((db_index, key), value)| ((1 - db_index, key), value)));
                reply.ok();
            }
            EngineCommand::WatchKeys => reply.integer(1),
            EngineCommand::Settings => reply.array(0),
            EngineCommand::UnwatchKeys | EngineCommand::Setting => reply.ok(),
            // The mock ignores WATCH conditions: watched keys never change in these tests.
            EngineCommand::ExecuteAll => {
                let mut nested = Vec::new();
                execute_records(keys, &args[1], &mut nested);
                reply.array(records(&args[1]).len());
                let mut rest = &nested[..];
                while let Some((length, tail)) = rest.split_first_chunk::<4>() {
                    let (one, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
                    reply.raw(one);
                    rest = tail;
                }
            }
            _ => reply.error(&ReplyError::WRONG_TYPE),
        }
        replies.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        replies.extend_from_slice(&bytes);
    }
}

impl Replica for Memory {
    fn read(&self, _: DatabaseId, _: u64, commands: &[u8], replies: &mut Vec<u8>) -> LocalReadReply {
        if records(commands).iter().any(is_gate) || self.health() == Health::Leaderless {
            return LocalReadReply::Queue;
        }
        execute(&self.keys, commands, replies);
        LocalReadReply::Done
    }

    fn enqueue(&self, batch: Batch) -> Result<(), BatchOutcome> {
        let commands = records(&batch.commands).iter().map(|record| record.head.command).collect();
        self.queued.lock().expect("nobody panics").push((batch.session != 0, commands));
        match self.admit(&batch)? {
            Health::Silent => Ok(()),
            Health::MemoryFull => {
                let mut reply = Vec::new();
                ReplyError::OUT_OF_MEMORY.write(&mut reply);
                let framed = [&(reply.len() as u32).to_le_bytes()[..], &reply].concat();
                let replies = Bytes::from(framed.repeat(batch.count as usize));
                tokio::spawn(async move {
                    batch.ticket.sink.complete(batch.ticket.number, BatchOutcome::Done(replies))
                });
                Ok(())
            }
            _ => self.queue.try_send(batch).map_err(|_| BatchOutcome::Busy),
        }
    }

    fn track(&self, tracker: Arc<dyn Tracker>) -> Result<(), Option<NodeId>> {
        self.trackers.lock().expect("nobody panics").push(tracker);
        Ok(())
    }

    fn untrack(&self, tracker: &Arc<dyn Tracker>) {
        self.trackers.lock().expect("nobody panics").retain(|known| !Arc::ptr_eq(known, tracker));
    }

    fn leads(&self) -> Result<(), Option<NodeId>> {
        if self.health() == Health::Leaderless { Err(None) } else { Ok(()) }
    }

    fn leader_changes(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader.subscribe()
    }
}

#[derive(Debug)]
struct All(BTreeMap<ShardId, Arc<Memory>>, Arc<Hub>);

impl Replicas for All {
    fn replica(&self, shard: ShardId) -> Option<Arc<dyn Replica>> {
        self.0.get(&shard).map(|memory| Arc::clone(memory) as _)
    }

    fn hub(&self) -> Arc<Hub> {
        Arc::clone(&self.1)
    }
}

/// A mock cluster view, which applies user changes directly to the map.
struct View(watch::Sender<Arc<ClusterMap>>);

impl ClusterView for View {
    fn of(&self, _: DatabaseId) -> Arc<dyn ClusterView> {
        Arc::new(View(self.0.clone()))
    }

    fn change_users(
        &self,
        changes: Vec<UserChange>,
        _: meridian_topology::Author,
    ) -> BoxFuture<'static, UsersChanged> {
        let mut map = ClusterMap::clone(&self.0.borrow());
        let changed = map.change_users(DatabaseId::DEFAULT, changes);
        map.epoch.0 += 1;
        let epoch = map.epoch.0;
        self.0.send_replace(Arc::new(map));
        let changed = match changed {
            Ok(()) => UsersChanged::Made(epoch),
            Err(_) => UsersChanged::Conflict { again: false, epoch },
        };
        Box::pin(std::future::ready(changed))
    }

    fn holding_nodes(&self) -> BoxFuture<'static, Vec<meridian_proxy::HoldingNode>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    fn spread(&self, _: u64) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    fn summary(&self) -> ClusterSummary {
        ClusterSummary {
            id: "07c37dfeb235213a872192d90877d0cd55635b91".into(),
            epoch: 7,
            nodes: 3,
            shards: 4,
            slots_assigned: 16_384,
            slots_served: 16_384,
            led: 1,
            clock_offset_ms: None,
        }
    }

    fn topology(&self, _: &str) -> Topology {
        let member = |id: u8, host: &str| AdvertisedNode {
            id: format!("{id:040}"),
            host: host.into(),
            port: 7000,
            ..AdvertisedNode::default()
        };
        let lost = AdvertisedNode { lost: true, ..member(4, "10.0.0.4") };
        Topology {
            members: vec![member(1, "10.0.0.1"), member(2, "10.0.0.2"), member(3, ""), lost],
            own: Some(0),
            shards: vec![
                ShardView {
                    shard: ShardId(1),
                    id: "a".repeat(40),
                    runs: vec![
                        AdvertisedRange { first: 0, last: 8000 },
                        AdvertisedRange { first: 16_383, last: 16_383 },
                    ],
                    leader: Some(1),
                    last_leader: Some(1),
                    followers: vec![0, 2, 3],
                },
                ShardView {
                    shard: ShardId(2),
                    id: "b".repeat(40),
                    runs: vec![AdvertisedRange { first: 8001, last: 16_382 }],
                    leader: Some(2),
                    last_leader: Some(2),
                    followers: vec![0, 1],
                },
            ],
        }
    }

    fn contents(&self, _: Option<Vec<ShardId>>) -> BoxFuture<'static, KeyspaceContents> {
        let stats = KeyspaceTotals {
            db_index: 3,
            keys: 5,
            expires: 2,
            avg_ttl_ms: 1500,
            subexpiry: 1,
            table_bytes: 300,
            expiry_bytes: 64,
        };
        let counted = LeaderCounters {
            expired_keys: 1,
            expired_fields: 6,
            evicted_keys: 5,
            hits: 2,
            misses: 3,
            freed_values: 8,
            changes: 4,
            script_calls: [("GET".to_owned(), [7, 1])].into(),
        };
        Box::pin(async move {
            KeyspaceContents { keyspaces: vec![stats], counted, ..KeyspaceContents::default() }
        })
    }

    fn replicas(
        &self,
        _shards: Vec<ShardId>,
        wanted: u64,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, u64> {
        Box::pin(async move {
            if wanted > 2 {
                // The mock never has more than two replicas that acknowledge.
                let more = std::future::pending::<()>();
                match timeout {
                    Some(timeout) => drop(tokio::time::timeout(timeout, more).await),
                    None => more.await,
                }
            }
            2
        })
    }
}

/// A server that runs until it is dropped.
pub(crate) struct Running {
    pub(crate) address: SocketAddr,
    pub(crate) gate: Arc<Semaphore>,
    trackers: Trackers,
    queued: Queued,
    health: Vec<Arc<Mutex<Health>>>,
    pub(crate) drain: CancellationToken,
    pub(crate) task: JoinHandle<()>,
}

impl Running {
    pub(crate) async fn start(settings: ProcessSettings) -> Running {
        Running::with_shards(settings, 1, Duration::from_secs(60)).await
    }

    /// Starts a server with `count` shards, whose commands time out after `deadline`.
    pub(crate) async fn with_shards(settings: ProcessSettings, count: u32, deadline: Duration) -> Running {
        let gate = Arc::new(Semaphore::new(0));
        let shards: Vec<ShardId> = (1..=count).map(ShardId).collect();
        let (map, receiver) = watch::channel(Arc::new(map(&shards)));
        let memories: BTreeMap<ShardId, Arc<Memory>> =
            shards.iter().map(|shard| (*shard, Arc::new(Memory::new(Arc::clone(&gate))))).collect();
        let health = memories.values().map(|memory| Arc::clone(&memory.health)).collect();
        let trackers = Arc::clone(&memories[&shards[0]].trackers);
        let queued = Arc::clone(&memories[&shards[0]].queued);
        let router = Router::new(RouterOptions {
            map: receiver,
            local: Some(LocalNode { id: NODE, replicas: Arc::new(All(memories, Arc::default())) }),
            dialer: meridian_rt::net::Dialer::default(),
            deadline,
        });
        let options = ServerOptions {
            identity: ProcessIdentity::new("0.0.0-test", String::new()),
            settings,
            cluster: Arc::new(View(map)),
            router,
            audit: Audit::default(),
        };
        let listener = listen(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
        let address = listener.address();
        let server = RespServer::new(vec![listener], options);
        let drain = CancellationToken::new();
        let task = tokio::spawn(server.run(drain.clone()));
        Running { address, gate, trackers, queued, health, drain, task }
    }

    /// Sets the health of a shard. Shards are indexed from 0.
    pub(crate) fn set_health(&self, shard: usize, health: Health) {
        *self.health[shard].lock().expect("nobody panics") = health;
    }

    /// The current health of a shard.
    pub(crate) fn health(&self, shard: usize) -> Health {
        *self.health[shard].lock().expect("nobody panics")
    }

    /// Takes the batches enqueued at the first shard since the last call. See [`Queued`].
    pub(crate) fn take_queued(&self) -> Vec<(bool, Vec<EngineCommand>)> {
        std::mem::take(&mut *self.queued.lock().expect("nobody panics"))
    }

    /// Simulates a change of a key by a client of another process.
    pub(crate) fn touch(&self, key: &'static str) {
        let changed = vec![Bytes::from_static(key.as_bytes())];
        tell(&self.trackers, &TouchedKeys { changed, ..TouchedKeys::default() });
    }

    /// Simulates a flush of the first shard.
    pub(crate) fn flush(&self) {
        tell(&self.trackers, &TouchedKeys { flushed: true, ..TouchedKeys::default() });
    }

    /// Simulates the end of the leader's invalidation stream.
    pub(crate) fn end_tracking(&self) {
        let all = std::mem::take(&mut *self.trackers.lock().expect("nobody panics"));
        for tracker in all.iter() {
            tracker.ended();
        }
    }

    /// The number of trackers subscribed to the first shard.
    pub(crate) fn tracker_count(&self) -> usize {
        self.trackers.lock().expect("nobody panics").len()
    }

    pub(crate) async fn connect(&self) -> Peer<TcpStream> {
        Peer::new(TcpStream::connect(self.address).await.unwrap())
    }
}

fn map(shards: &[ShardId]) -> ClusterMap {
    let info = ShardInfo {
        replicas: BTreeMap::from([(NODE, ReplicaRole::Voter)]),
        leader_hint: Some(NODE),
        ..ShardInfo::default()
    };
    let database = Database::new("default", SlotMap::spread(shards));
    ClusterMap {
        epoch: Epoch(1),
        shards: shards.iter().map(|shard| (*shard, info.clone())).collect(),
        databases: [(DatabaseId::DEFAULT, database.into())].into(),
        ..ClusterMap::default()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}
