//! Three distant regions with one node each: the round trips of commands, the time that the loss of the home region takes, and
//! the safety of the election that follows it. Later seeds [spread] the database over shards.

mod failover;
mod messages;
mod pipelines;
mod round_trips;
mod spread;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_node::Member;
use meridian_resp::Value;
use meridian_router::{Router, RouterOptions, local::LocalNode};
use meridian_rt::net::Dialer;
use meridian_topology::{DatabaseChange, NodeId, Placement, ShardId, Survive};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::sleep,
};

use super::{
    TICK,
    operator::look,
    quiet::{check, until},
    scenario::{Action, Scenario, region},
    world::World,
};
use crate::{
    invariants::Violation,
    proxy::{self, Connection},
};

/// Seeds from this one on stand for this scenario.
pub const FIRST_SEED: u64 = 5_000_000;
/// From this one on, the database is spread over shards.
pub const FIRST_SPREAD_SEED: u64 = 5_500_000;

const HOME: NodeId = NodeId(1);
const NEAR: NodeId = NodeId(2);
const FAR: NodeId = NodeId(3);
/// The round trips from the home to the other regions and between those, in milliseconds.
const ROUND_TRIPS_MS: [u64; 3] = [90, 160, 210];
const DATABASE: &str = "shop";
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// Long enough for every link to be measured again.
const SETTLING_TIME: Duration = Duration::from_secs(12);

/// The clients that are still to be started, by their hosts.
pub(super) type PendingClients = Arc<Mutex<BTreeMap<NodeId, Vec<BoxFuture<'static, ()>>>>>;

pub(super) fn scenario(seed: u64) -> Scenario {
    let starts = [HOME, NEAR, FAR].map(Action::Start);
    let actions =
        delays(ROUND_TRIPS_MS).into_iter().chain(starts).map(|action| (Duration::ZERO, action)).collect();
    Scenario { seed, nodes: 3, shards: 1, actions, commands: Vec::new(), strikes: 0, restores: None }
}

fn delays([near, far, between]: [u64; 3]) -> [Action; 3] {
    let links = [(HOME, NEAR, near), (HOME, FAR, far), (NEAR, FAR, between)];
    links.map(|(one, other, ms)| Action::Delay(one, other, Duration::from_millis(ms / 2)))
}

/// Runs a host's proxy, and the clients that the operator gives it.
pub(super) async fn serve_clients(
    pending: PendingClients,
    host: NodeId,
    member: Arc<Member>,
    deadline: Duration,
) {
    let local = Some(LocalNode { id: member.id, replicas: Arc::clone(&member.shards) as _ });
    let router = Router::new(RouterOptions { map: member.map(), local, dialer: Dialer::direct(), deadline });
    proxy::start(&router).await;
    loop {
        for client in pending.lock().remove(&host).unwrap_or_default() {
            tokio::spawn(client);
        }
        sleep(TICK).await;
    }
}

/// Starts a client on a host. The returned future waits for its result.
pub(super) fn run_on<T: Send + 'static, F: Future<Output = io::Result<T>> + Send + 'static>(
    world: &World,
    host: NodeId,
    client: F,
) -> impl Future<Output = Result<T, Violation>> + use<T, F> {
    let (sender, result) = oneshot::channel();
    let client = async move { drop(sender.send(client.await)) };
    world.clients.lock().entry(host).or_default().push(Box::pin(client));
    async move {
        let outcome = result.await.unwrap_or_else(|gone| Err(io::Error::other(gone)));
        outcome.map_err(|error| Violation::new("clients get no errors", format!("on host {host}: {error}")))
    }
}

/// Sends a pipeline whose commands are separated by semicolons, and returns the last reply.
async fn ask(connection: &mut Connection, pipeline: &str) -> io::Result<Value> {
    let calls: Vec<_> = pipeline.split("; ").map(|line| proxy::call(line.split(' '))).collect();
    connection.send(&calls).await?;
    let mut last = None;
    for _ in &calls {
        last = Some(match connection.receive().await? {
            Value::Error(text) => return Err(io::Error::other(format!("{pipeline:.60}: {text}"))),
            reply => reply,
        });
    }
    last.ok_or_else(|| io::Error::other("no command"))
}

/// The hosts that may serve reads of the database's shard.
fn leaders(world: &World) -> Vec<NodeId> {
    let map = world.newest_map().unwrap_or_default();
    let shards =
        map.database_named(DATABASE).map(|(_, database)| database.slots.shards()).unwrap_or_default();
    let can_read = |member: &Member, shard: &ShardId| {
        member.shards.get(*shard).is_some_and(|one| one.group().can_read())
    };
    let members = world.members.lock();
    members
        .iter()
        .filter(|(_, member)| shards.iter().any(|shard| can_read(member, shard)))
        .map(|(host, _)| *host)
        .collect()
}

fn placement() -> Placement {
    Placement { home: Some(region(HOME)), survive: Survive::Region, ..Placement::default() }
}

async fn settle_at_home(world: &World) -> Result<(), Violation> {
    until("the leader returns home", || leaders(world) == [HOME]).await?;
    sleep(SETTLING_TIME).await;
    check("the leader stays at home", leaders(world) == [HOME], format!("{:?}", leaders(world)))
}

pub(super) async fn work(world: Arc<World>) -> turmoil::Result {
    let (maps, map) = watch::channel(Arc::default());
    tokio::spawn(look(Arc::clone(&world), maps, Arc::default()));
    let router = Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline: TIMEOUT });
    let checks = async {
        until("a formed cluster", || {
            router.map().nodes.len() == 3 && meridian_meta::plan::is_converged(&router.map())
        })
        .await?;
        let creation = DatabaseChange::Create {
            name: DATABASE.to_owned(),
            limits: Default::default(),
            users: vec![proxy::tenant()],
            placement: placement(),
            spread: 0,
            reads: Default::default(),
            closed: false,
            quota_by_size: false,
            restore: None,
        };
        let created = router.admin().change_database(creation).await;
        check("the database is created", created.is_ok(), format!("{created:?}"))?;
        if world.scenario.seed >= FIRST_SPREAD_SEED {
            return Box::pin(spread::work(&world, &router)).await;
        }
        settle_at_home(&world).await?;
        round_trips::check_table(&world).await?;
        failover::lose_home(&world).await?;
        settle_at_home(&world).await?;
        round_trips::check_table(&world).await?;
        failover::outlive_long_lease(&world).await
    };
    checks.await.unwrap_or_else(|violation| world.fail(violation));
    Ok(())
}
