//! Simulates transactions over shards together with failovers, slot moves, a tenant's limits, backups and restores.
//!
//! Every node has a proxy with the clients of [`crate::workload`], so coordinators die with their nodes. The operator's host
//! has one too, whose messages are delayed. [`copies`] are taken all the time, and judged by the clients' history.

mod copies;
mod faults;
mod replica;
mod schedules;

use std::{sync::Arc, time::Duration};

use meridian_node::Member;
use meridian_router::{Router, RouterOptions, local::LocalNode};
use meridian_rt::{clock::wall_ms, net::Dialer};
use meridian_topology::{
    ClusterMap, DatabaseChange, DatabaseId, ExistingKeys, JobWork, Limits, NodeId, Placement, RequestedPoint,
    RestoreRequest,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{MOVED, Plan, Run, SETTLE_TIMEOUT, jobs};
use crate::{
    client::{self, Client},
    control::{OPERATOR, operator::POLL_INTERVAL, scenario::Scenario},
    draw::Draw,
    invariants::{Violation, linearizable, serializable},
    proxy,
    scenario::node_name,
    trace::Trace,
    workload,
    world::{Phase, World},
};
use copies::Copies;
use replica::Replica;

/// Seeds from this one on stand for these scenarios.
pub const FIRST_SEED: u64 = 2_500_000;

/// The first database that a cluster creates.
const TENANT: DatabaseId = DatabaseId(1);
const PROGRESS: &str = "progress without faults";

pub(in crate::control) fn scenario(seed: u64) -> Scenario {
    let draw = &mut Draw::new(seed, 1);
    let plan = Plan {
        spool_bytes: None,
        outage_ms: None,
        skew_ms: if seed % 3 == 1 { draw.between(100, 900) } else { 0 },
        backup_every_ms: draw.between(3000, 6000),
        archive_interval: Duration::from_millis(draw.between(300, 1000)),
        ..Plan::draw(seed, draw)
    };
    Scenario { shards: 1, ..plan.on_nodes(seed, 3) }
}

/// The clients of all hosts.
pub(super) struct Clients {
    world: Arc<World>,
    have_begun: watch::Sender<bool>,
}

impl Clients {
    pub(super) fn new(seed: u64, trace: Arc<Trace>) -> Clients {
        let deadline = Duration::from_millis(*Draw::new(seed, 40).pick(&[450, 1000, 3000]));
        let scenario = crate::Scenario { moves: true, deadline, ..crate::Scenario::new(seed) };
        Clients { world: World::new(scenario, trace), have_begun: watch::Sender::new(false) }
    }

    /// Gives one life of a node its proxy and clients, once they begin. The shards that the first node leads then are set
    /// `skew_ms` ahead of the others.
    pub(super) async fn start_at(&self, member: &Member, skew_ms: u64) {
        let has_restarted = *self.have_begun.borrow();
        // This has the one sender, and the member the other.
        drop(self.have_begun.subscribe().wait_for(|have| *have).await);
        drop(member.map().wait_for(|map| map.databases.contains_key(&TENANT)).await);
        if skew_ms > 0 && member.id == NodeId(1) && !has_restarted {
            member.shards.clock().begin((wall_ms() + skew_ms) * 1000);
        }
        let local = LocalNode { id: member.id, replicas: Arc::clone(&member.shards) as _ };
        let router = self.router(member.map(), Some(local));
        proxy::start(&router).await;
        client::start_transactions(&self.world, &node_name(member.id), &router, member.id.0);
    }

    fn router(&self, map: watch::Receiver<Arc<ClusterMap>>, local: Option<LocalNode>) -> Arc<Router> {
        let deadline = self.world.scenario.deadline;
        Router::new(RouterOptions { map, local, dialer: Dialer::direct(), deadline })
    }

    /// The limits of the tenant while none is tightened.
    fn limits(&self) -> Limits {
        let total_memory_bytes = if self.divides_quota_by_size() { 1 << 30 } else { 0 };
        Limits { cross_shard: self.world.scenario.cross_shard(), total_memory_bytes, ..Limits::default() }
    }

    /// Whether the tenant is created as by the restore of a database whose quota follows the sizes of its shards.
    fn divides_quota_by_size(&self) -> bool {
        self.world.scenario.seed % 3 == 2
    }

    /// Returns as soon as a client has seen a violation.
    async fn violation(&self) -> Violation {
        loop {
            match self.world.violation() {
                Some(violation) => return violation,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn finish(&self) -> Result<(), Violation> {
        self.world.set_phase(Phase::Finish);
        in_time("the end of the clients", self.world.all_finished()).await
    }
}

async fn in_time<T>(awaited: &str, work: impl Future<Output = T>) -> Result<T, Violation> {
    timeout(SETTLE_TIMEOUT, work)
        .await
        .map_err(|_| Violation::new(PROGRESS, format!("waited in vain for {awaited}")))
}

/// The operator's part in a run.
pub(super) async fn work(run: &Arc<Run>, clients: &Clients) -> Result<(), Violation> {
    tokio::select! {
        outcome = Box::pin(load_and_verify(run, clients)) => clients.world.violation().map_or(outcome, Err),
        violation = clients.violation() => Err(violation),
    }
}

async fn load_and_verify(run: &Arc<Run>, clients: &Clients) -> Result<(), Violation> {
    let seed = run.world.scenario.seed;
    set_up(run, clients).await?;
    match seed % 16 {
        0 | 8 => schedules::opposite_orders(run).await?,
        1 => schedules::pause_after_each_message(run).await?,
        2 => schedules::timeout_races_with_resolvers(run).await?,
        4 => schedules::write_arrives_late(run).await?,
        _ => {}
    }
    let copies = Copies::new(run, &clients.world);
    let mut replica = Replica::attach(run).await?;
    let router = clients.router(run.router.map_changes(), None);
    proxy::start(&router).await;
    let client = || Client::new(&clients.world, OPERATOR, &router);
    if clients.world.scenario.defers() {
        client().tighten_budget().await;
    }
    let searches = clients.world.scenario.searches();
    if searches {
        in_time("the index", Box::pin(workload::search::create_index(&mut client()))).await?;
    }
    let begun_ms = wall_ms();
    clients.have_begun.send_replace(true);
    client::start_transactions(&clients.world, OPERATOR, &router, 0);
    let load = async {
        faults::storm(run, clients.limits()).await?;
        clients.finish().await
    };
    tokio::select! {
        outcome = Box::pin(load) => outcome?,
        violation = Box::pin(copies.keep_taking()) => return Err(violation),
        violation = replica.follow(&copies) => return Err(violation),
    }
    let ended_ms = wall_ms();
    // It needs the lock of the whole database, so all other locks have ended.
    let last = in_time("the last export", copies.last_export()).await??;
    serializable::judge(&clients.world.lists.lock())?;
    linearizable::judge(&clients.world.history.registers())?;
    in_time("the replica", replica.catch_up(&copies, &last)).await??;
    in_time("the archive", copies.restore_between(begun_ms, ended_ms)).await??;
    let judged = copies.judge(&last)?;
    let moves = run.router.map().databases[&TENANT].version - 1;
    *run.world.summary.lock() = Some(format!("{judged}, {moves} slot moves"));
    if seed % 16 == 5 || searches && seed % 2 == 1 {
        rewind_under_load(run, clients, [client(), client()], begun_ms.midpoint(ended_ms)).await?;
        in_time("an export", Copies::new(run, &clients.world).last_export()).await??;
    }
    if searches {
        in_time("the queries", Box::pin(workload::search::audit(client()))).await??;
    }
    Ok(())
}

async fn set_up(run: &Run, clients: &Clients) -> Result<(), Violation> {
    run.until_formed().await?;
    let by_size = clients.divides_quota_by_size();
    run.change(DatabaseChange::Create {
        name: MOVED.to_owned(),
        limits: clients.limits(),
        users: vec![proxy::tenant()],
        placement: Placement::default(),
        spread: Draw::new(run.world.scenario.seed, 41).between(2, 3) as u32,
        reads: Default::default(),
        closed: by_size,
        quota_by_size: by_size,
        restore: None,
    })
    .await?;
    if by_size {
        let opened = run.router.admin().force_open_database(MOVED).await;
        opened.map_err(|error| Violation::new("progress without faults", format!("the opening: {error}")))?;
        run.until("an open database whose quota is divided by size", |map| {
            map.databases.get(&TENANT).is_some_and(|one| !one.never_opened && one.divides_quota_by_size())
        })
        .await?;
    }
    run.schedule(run.shared.plan.backup_every_ms).await?;
    run.until("the first backup", |_| run.first_backups_ms.lock().contains_key(&TENANT)).await
}

/// Restores the database in place while the bank is open, and strikes the node of that job.
async fn rewind_under_load(
    run: &Run,
    clients: &Clients,
    tellers: [Client; 2],
    time_ms: u64,
) -> Result<(), Violation> {
    // A node that restarts must not bring clients whose history the restore would undo.
    clients.have_begun.send_replace(false);
    clients.world.set_phase(Phase::Work);
    for teller in tellers {
        tokio::spawn(workload::bank::run(teller));
    }
    let request = RestoreRequest {
        database: MOVED.to_owned(),
        point: Some(RequestedPoint::At(time_ms)),
        existing: ExistingKeys::Rewind,
        ..RestoreRequest::default()
    };
    let draw = &mut Draw::new(run.world.scenario.seed, 42);
    let remedies = Box::pin(jobs::finish(run, JobWork::Restore(Box::new(request)), draw)).await?;
    for action in remedies.into_iter() {
        run.world.request(action);
    }
    clients.finish().await
}
