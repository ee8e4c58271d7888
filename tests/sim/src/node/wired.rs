//! A node put together by hand: replicas of all shards, and a map that never changes.

use std::{path::Path, sync::Arc};

use meridian_node::{
    Checker, Shards, exec,
    shard::{KeyCache, Shard, ShardState, resolve_transactions},
};
use meridian_raft::{AddressBook, BootstrapError, HostOptions, RaftHost};
use meridian_router::{
    Router, RouterOptions,
    local::{LocalNode, Replicas},
};
use meridian_rt::{
    clock,
    net::{self, Dialer, TcpListener},
};
use meridian_storage::{Completions, DataDir, Identity, Log, LogOptions, Snapshots};
use meridian_topology::{ClusterMap, Format, NodeId};
use tokio::sync::{mpsc, watch};
use tonic::service::Routes;

use super::{DATA, Failed, Order, key_cache, obey, report_readers};
use crate::{
    client,
    invariants::no_divergence,
    scenario::node_name,
    world::{CLUSTER, HASH_SEED, PORT, Running, World},
};

/// Written entries that stay in memory: so few that others are read from the disk.
pub(super) const CACHE_BYTES: u64 = 64 << 10;

struct Book(watch::Receiver<Arc<ClusterMap>>, watch::Sender<u64>);

impl AddressBook for Book {
    fn address(&self, node: NodeId) -> Option<String> {
        self.0.borrow().nodes.get(&node).map(|info| info.address.clone())
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.1.subscribe()
    }
}

/// What a node holds while it lives.
struct Life {
    world: Arc<World>,
    node: NodeId,
    host: Arc<RaftHost>,
    shards: Arc<Shards>,
    checker: Arc<Checker>,
    log: Log,
    _directory: DataDir,
}

/// Starts, and obeys until the simulation ends it.
pub(super) async fn live(world: &Arc<World>, node: NodeId) -> Result<(), Failed> {
    let (life, mut orders) = start(world, node).await?;
    while let Some(order) = orders.recv().await {
        match order {
            Order::ShutDown => life.shut_down().await,
            Order::Check(shard) => {
                tokio::spawn(no_divergence::check(Arc::clone(world), Arc::clone(&life.checker), shard));
            }
            order => obey(world, node, &life.shards, order),
        }
    }
    Ok(())
}

async fn start(world: &Arc<World>, node: NodeId) -> Result<(Life, mpsc::UnboundedReceiver<Order>), Failed> {
    let disk = world.disk(node).mount();
    let mut directory = DataDir::open(Arc::clone(&disk), Path::new(DATA), Format::NEWEST)?;
    directory.claim(Identity { cluster: CLUSTER.0, node: node.0 })?;
    let log = Log::open(Arc::clone(&disk), &directory.log(), log_options(world))?;
    let snapshots = Snapshots::open(Arc::clone(&disk), &directory.snapshots())?;
    let addresses = Arc::new(Book(world.map(), watch::Sender::new(0)));
    let mut options = HostOptions::new(CLUSTER, node, log.clone(), snapshots.clone(), addresses);
    options.snapshot_log_bytes = world.scenario.snapshot_log_bytes;
    options.surplus_delay = world.scenario.surplus_delay();
    let host = RaftHost::new(options);
    let shards = Arc::new(Shards::default());
    shards.format().raise(Format::NEWEST);
    // There is no control plane to tell it.
    shards.clock().begin(clock::wall_micros().saturating_add_signed(-world.skew(node).ms() * 1000));
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    let routes = Routes::new(host.service()).add_service(exec::service(Arc::clone(&shards)));
    let map = ClusterMap::clone(&world.map().borrow());
    let checker = Checker::standalone(node, Arc::clone(&shards), map, disk, Path::new(DATA));
    tokio::spawn(
        net::server().add_routes(checker.add_service_to(routes)).serve_with_incoming(net::incoming(listener)),
    );
    let cache = KeyCache::new(key_cache(node), shards.format().clone());
    for shard in &world.scenario.shards {
        let state =
            ShardState::new(*shard, HASH_SEED, Arc::clone(shards.memory()), Arc::clone(shards.clock()));
        state.spill_into(&snapshots, Arc::clone(&cache));
        let group = host.open(*shard, Arc::clone(&state) as _).await?;
        if world.scenario.voters.first() == Some(&node) {
            match group.bootstrap(world.scenario.voters.clone()).await {
                Ok(()) | Err(BootstrapError::NotEmpty) => {}
                Err(error) => return Err(error.into()),
            }
        }
        shards.insert(Shard::start(*shard, node, state, group, Arc::default(), shards.format().clone()));
    }
    let router = Router::new(RouterOptions {
        map: world.map(),
        local: Some(LocalNode { id: node, replicas: Arc::clone(&shards) as Arc<dyn Replicas> }),
        dialer: Dialer::direct(),
        deadline: world.scenario.deadline,
    });
    tokio::spawn(resolve_transactions(node, Arc::clone(&shards), world.map(), Dialer::direct()));
    client::start(world, &node_name(node), &router).await;
    tokio::spawn(Arc::clone(&checker).run());
    tokio::spawn(no_divergence::watch(Arc::clone(world), node, Arc::clone(&checker)));
    tokio::spawn(report_readers(Arc::clone(world), node, Arc::clone(&shards)));
    let orders = world.runs(node, Running::new(node, Arc::clone(&shards), None));
    Ok((Life { world: Arc::clone(world), node, host, shards, checker, log, _directory: directory }, orders))
}

/// Completions run as tasks of their own, as in a process.
fn log_options(world: &World) -> LogOptions {
    let runner = |completions: Completions| {
        tokio::spawn(async move { completions.run() });
    };
    LogOptions {
        segment_bytes: world.scenario.segment_bytes,
        cache_bytes: CACHE_BYTES,
        runner: Some(Arc::new(runner)),
        ..LogOptions::default()
    }
}

impl Life {
    async fn shut_down(&self) {
        self.host.shutdown().await;
        for shard in self.shards.all() {
            self.shards.remove(shard.id());
        }
        let closed = self.log.close().await;
        self.world.note(format!("node {}: shut down: {closed:?}", self.node));
    }
}
