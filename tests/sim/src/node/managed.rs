//! A whole process with its control plane: it founds the cluster or joins it, and hosts what the map places on it.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use meridian_node::{InitError, LogLimits, Member, Node, NodeOptions, Secrets};
use meridian_raft::Timing;
use meridian_router::{
    Router, RouterOptions,
    local::{LocalNode, Replicas},
};
use meridian_rt::{
    Backoff, Retry,
    net::{Dialer, TcpListener},
};
use meridian_topology::{DatabaseChange, Epoch, Limits, NodeId, Placement, Zone};
use tokio::sync::mpsc;

use super::{DATA, Failed, Order, key_cache, obey, report_homes, report_readers, wired::CACHE_BYTES};
use crate::{
    client,
    invariants::no_divergence,
    proxy::tenant,
    scenario::node_name,
    world::{PORT, Running, World, address},
};

/// Pause before the cluster is founded again, if that failed.
const FOUNDING_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(200));
/// The database that moves.
const DATABASE: &str = "moves";
/// The process that founds the cluster.
const FOUNDER: NodeId = NodeId(1);

/// Starts, and obeys until the simulation ends it.
pub(super) async fn live(world: &Arc<World>, host: NodeId) -> Result<(), Failed> {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    let node = Node::start(options(world, host), listener).await?;
    if host == FOUNDER {
        found(world, &node).await;
    }
    let member = node.member().await;
    world.note(format!("node {host} is {}", member.id));
    let router = Arc::new(OnceLock::new());
    let orders = start(world, host, &member, &router).await;
    serve(world, host, node, &member, &router, orders).await;
    Ok(())
}

pub(crate) fn master_keys() -> meridian_cipher::MasterKeys {
    meridian_cipher::MasterKeys::parse(&[b'a'; 64]).expect("64 hexadecimal digits are a key")
}

fn options(world: &World, host: NodeId) -> NodeOptions {
    let others = world.scenario.node_ids().filter(|other| *other != host);
    NodeOptions {
        data: DATA.into(),
        disk: world.disk(host).mount(),
        // Every second node is encrypted, so snapshots travel between both kinds.
        keys: meridian_node::Keyring::new(host.0.is_multiple_of(2).then(master_keys)),
        address: address(host),
        client_address: String::new(),
        region: world.scenario.region(host),
        zone: Zone(host.to_string().into()),
        join: if host == FOUNDER && !world.scenario.founds_together() {
            Vec::new()
        } else {
            others.map(address).collect()
        },
        timing: Timing::default(),
        dialer: Dialer::direct(),
        client_tls: None,
        secrets: Secrets::default(),
        is_protected: false,
        limits: LogLimits {
            segment_bytes: world.scenario.segment_bytes,
            cache_bytes: CACHE_BYTES,
            snapshot_log_bytes: world.scenario.snapshot_log_bytes,
            key_cache: key_cache(host),
            ..LogLimits::default()
        },
        settings: [(meridian_topology::ClusterSetting::RebalanceAfter, "0ms")].into_iter().collect(),
        surplus_delay: world.scenario.surplus_delay(),
        audit: Default::default(),
        drills: None,
    }
}

/// Makes the cluster, unless an earlier life has.
async fn found(world: &World, node: &Node) {
    let shards = world.scenario.shards.len() as u32;
    let mut retry = Retry::forever(FOUNDING_BACKOFF);
    loop {
        let founded = node.init(shards, world.scenario.replication).await;
        world.note(format!("founded: {founded:?}"));
        match founded {
            Ok(_) | Err(InitError::Member(_)) => return,
            // Members of the cluster that has been founded may have to start first.
            Err(_) => retry.wait().await,
        }
    }
}

/// Starts the clients of this process, once it has a map.
async fn start(
    world: &Arc<World>,
    host: NodeId,
    member: &Arc<Member>,
    made: &Arc<OnceLock<Arc<Router>>>,
) -> mpsc::UnboundedReceiver<Order> {
    tokio::spawn(report_readers(Arc::clone(world), host, Arc::clone(&member.shards)));
    tokio::spawn(no_divergence::watch(Arc::clone(world), host, Arc::clone(&member.checker)));
    if world.scenario.moves {
        tokio::spawn(report_homes(Arc::clone(world), host, Arc::clone(&member.shards)));
    }
    let orders =
        world.runs(host, Running::new(member.id, Arc::clone(&member.shards), Some(Arc::clone(member))));
    let world = Arc::clone(world);
    let member = Arc::clone(member);
    let made = Arc::clone(made);
    tokio::spawn(async move {
        let mut map = member.map();
        // The member keeps the sender.
        let _ = map.wait_for(|map| map.epoch > Epoch(0)).await;
        let database = world.scenario.database();
        let router = Router::new(RouterOptions {
            map: member.map(),
            local: Some(LocalNode {
                id: member.id,
                replicas: Arc::clone(&member.shards) as Arc<dyn Replicas>,
            }),
            dialer: Dialer::direct(),
            deadline: world.scenario.deadline,
        });
        if world.scenario.moves && host == FOUNDER {
            create_database(&router).await;
        }
        if host == FOUNDER {
            set_cross_shard(&world, &router).await;
        }
        let _ = map.wait_for(|map| map.databases.contains_key(&database)).await;
        client::start(&world, &node_name(host), &router).await;
        // A process has one router.
        drop(made.set(router));
    });
    orders
}

/// Makes the database that moves, unless an earlier life has.
async fn create_database(router: &Router) {
    let mut retry = Retry::forever(FOUNDING_BACKOFF);
    while router.map().database_named(DATABASE).is_none() {
        let create = DatabaseChange::Create {
            name: DATABASE.to_owned(),
            limits: Limits::default(),
            users: vec![tenant()],
            placement: Placement::default(),
            spread: 0,
            reads: Default::default(),
            closed: false,
            quota_by_size: false,
            restore: None,
        };
        if router.admin().change_database(create).await.is_err() {
            retry.wait().await;
        }
    }
}

/// Gives the clients' database its mode, unless an earlier life has.
async fn set_cross_shard(world: &World, router: &Router) {
    let cross_shard = world.scenario.cross_shard();
    let mut retry = Retry::forever(FOUNDING_BACKOFF);
    while let Some(database) = router.map().databases.get(&world.scenario.database()).cloned()
        && database.limits.cross_shard != cross_shard
    {
        let change = DatabaseChange::SetLimits {
            name: database.name.clone(),
            limits: Limits { cross_shard, ..database.limits.clone() },
        };
        if router.admin().change_database(change).await.is_err() {
            retry.wait().await;
        }
    }
}

/// Has the database move, or stay, if this node leads the meta group.
async fn relocate(world: Arc<World>, host: NodeId, member: Arc<Member>, order: Order) {
    let done = match order {
        Order::Move(shard, ref runs) => member.move_slots(DATABASE, shard, runs).await,
        _ => member.give_up_slot_move(DATABASE).await,
    };
    world.note(format!("node {host}: {order:?}: {done:?}"));
}

async fn serve(
    world: &Arc<World>,
    host: NodeId,
    node: Node,
    member: &Arc<Member>,
    router: &OnceLock<Arc<Router>>,
    mut orders: mpsc::UnboundedReceiver<Order>,
) {
    while let Some(order) = orders.recv().await {
        match order {
            Order::ShutDown => {
                node.shutdown().await;
                for shard in member.shards.all() {
                    member.shards.remove(shard.id());
                }
                world.note(format!("node {host}: shut down"));
                return;
            }
            Order::Check(shard) => {
                tokio::spawn(no_divergence::check(Arc::clone(world), Arc::clone(&member.checker), shard));
            }
            // The control plane decides who votes.
            Order::Voters(..) => {}
            Order::Move(..) | Order::GiveUpMove => {
                tokio::spawn(relocate(Arc::clone(world), host, Arc::clone(member), order));
            }
            Order::Place(placement) => {
                if let Some(router) = router.get() {
                    tokio::spawn(place(Arc::clone(world), host, Arc::clone(router), placement));
                }
            }
            order => obey(world, host, &member.shards, order),
        }
    }
}

/// Has the database live elsewhere. Amid faults that may fail; the next one that is asked may still do it.
async fn place(world: Arc<World>, host: NodeId, router: Arc<Router>, placement: Placement) {
    let change = DatabaseChange::SetPlacement { name: "default".to_owned(), placement, spread: 0 };
    let changed = router.admin().change_database(change).await;
    world.note(format!("node {host}: placed: {changed:?}"));
}
