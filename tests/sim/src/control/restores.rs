//! Simulates point-in-time restore. Nodes back up and archive three databases into a faulty [`bucket`], while
//! [`clients`] write and [`faults`] strike. Then every second of the run is restored and compared with the [`history`].
//! A fourth database is the target of a live [`migration`] meanwhile. A run ends with a [`rollback`] of all disks,
//! with requested [`jobs`], or with harm to the [`destination`], and then with the [`refusal`] of a damaged node.
//! The [`combined`] scenarios use the same cluster and bucket for transactions over shards, and those of [`power`] for
//! the durability `memory`.

mod bucket;
mod clients;
pub(super) mod combined;
mod destination;
mod faults;
mod history;
mod jobs;
mod migration;
pub(super) mod power;
mod refusal;
mod rollback;
mod verify;
mod workers;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::try_join_all};
use meridian_backup::{BackupReporter, BackupStore};
use meridian_node::{ARCHIVE_INTERVAL, Member};
use meridian_router::{Router, RouterOptions};
use meridian_rt::{Backoff, Retry, net::Dialer};
use meridian_topology::{
    BackupChange, BackupSchedule, ClusterMap, DatabaseChange, DatabaseId, Limits, NodeId, Placement,
    ReadLevel, Retention, ShardId, SlotRange,
};
use parking_lot::Mutex;
use tokio::{
    sync::{broadcast, watch},
    time::sleep,
};

use super::{
    operator::{self, POLL_INTERVAL},
    scenario::{Action, Scenario},
    world::World,
};
use crate::{draw::Draw, invariants::Violation, node::master_keys, trace::Trace};
use bucket::{Bucket, Health, INJECTED};
use clients::Client;
use history::History;

/// Seeds from this one on stand for scenarios of point-in-time restore.
pub const FIRST_SEED: u64 = 2_000_000;

/// The database whose number of shards changes.
const RESHARDED: &str = "resharded";
/// The database whose slots move between the two shards of `default`.
const MOVED: &str = "moved";
/// Longer than any outage, so that no command has an unknown outcome.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a cluster without faults may take to form, to make a backup, or to archive an idle shard.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const DESTINATION: &str = "s3://bucket";
/// The first destination of a run that hands its archive over. It has no faults.
const EARLIER_DESTINATION: &str = "s3://earlier";
const HOUR_MS: u64 = 3_600_000;

/// The last part of a run.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Rollback,
    Jobs,
    Destination,
}

/// The settings of a run. Each rare one has its own residue of the seed, so that a few seeds cover all.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) encrypts: bool,
    /// The limit of each node's spool, if it is so small that the spool overflows.
    pub(super) spool_bytes: Option<u64>,
    /// How long the bucket is away.
    outage_ms: Option<u64>,
    /// How far one node's wall clock is ahead.
    skew_ms: u64,
    /// A database is dropped before it is restored.
    drops: bool,
    /// The databases are created after the first backup, so their archives start from their creations.
    creates_late: bool,
    /// The destination changes amid the faults.
    hands_over: bool,
    ending: Ending,
    backup_every_ms: u64,
    archive_interval: Duration,
    /// In a sweep of power failures, the number of ticks by which each one is delayed.
    sweep_step: Option<u32>,
}

impl Plan {
    /// How far a shard's time may differ from that of the clients. Nodes learn it from messages with a latency.
    fn slack_ms(&self) -> u64 {
        50 + self.skew_ms
    }

    /// How much later than asked a key may expire: a shard whose time is ahead counts a time to live 1 % slower.
    fn expiry_delay_ms(&self) -> u64 {
        if self.skew_ms > 0 { verify::LEASE_MAX.as_millis() as u64 / 99 + 1 } else { 0 }
    }

    fn draw(seed: u64, draw: &mut Draw) -> Plan {
        let overflows = seed % 5 == 4;
        Plan {
            encrypts: seed % 2 == 1,
            spool_bytes: overflows.then_some(24 << 10),
            outage_ms: (overflows || draw.percent(50)).then(|| draw.between(8000, 14_000)),
            skew_ms: if seed % 7 == 3 { 1500 } else { 0 },
            drops: seed % 3 == 2,
            creates_late: seed % 4 >= 2,
            hands_over: seed % 5 == 1 && seed < combined::FIRST_SEED.min(power::FIRST_SEED),
            ending: [Ending::Rollback, Ending::Jobs, Ending::Destination][(seed % 3) as usize],
            backup_every_ms: *draw.pick(&[7000, 15_000, HOUR_MS]),
            archive_interval: *draw.pick(&[ARCHIVE_INTERVAL, Duration::from_secs(2)]),
            sweep_step: None,
        }
    }

    /// The scenario in which so many nodes start at once.
    fn on_nodes(self, seed: u64, nodes: u64) -> Scenario {
        let actions = (1..=nodes).map(|node| (Duration::ZERO, Action::Start(NodeId(node)))).collect();
        Scenario { seed, nodes, shards: 2, actions, commands: Vec::new(), strikes: 0, restores: Some(self) }
    }
}

pub(super) fn scenario(seed: u64) -> Scenario {
    let draw = &mut Draw::new(seed, 1);
    let plan = Plan::draw(seed, draw);
    let nodes = draw.between(3, 4);
    let skew = Action::Skew(NodeId(draw.between(1, nodes)), plan.skew_ms.cast_signed());
    let mut scenario = plan.on_nodes(seed, nodes);
    scenario.actions.insert(0, (Duration::ZERO, skew));
    scenario
}

/// The parts of a run that the nodes share with the operator.
pub(super) struct Shared {
    plan: Plan,
    bucket: Bucket,
    earlier_bucket: Bucket,
    /// Orders for the meta leader: slots of [`MOVED`] go to a shard, or else its move is cancelled.
    moves: broadcast::Sender<Option<(ShardId, Vec<SlotRange>)>>,
    combined: Option<combined::Clients>,
}

impl Shared {
    pub(super) fn new(seed: u64, plan: Plan, trace: Arc<Trace>) -> Shared {
        let combined = (combined::FIRST_SEED..power::FIRST_SEED)
            .contains(&seed)
            .then(|| combined::Clients::new(seed, Arc::clone(&trace)));
        let earlier_bucket = Bucket::new(seed, Arc::clone(&trace));
        Shared {
            plan,
            bucket: Bucket::new(seed, trace),
            earlier_bucket,
            moves: broadcast::Sender::new(1),
            combined,
        }
    }

    fn store(&self) -> BackupStore {
        self.store_at(DESTINATION)
    }

    fn store_at(&self, destination: &str) -> BackupStore {
        let objects =
            Arc::new(if destination == DESTINATION { &self.bucket } else { &self.earlier_bucket }.clone());
        let reporter = BackupReporter::new(|_| ());
        let store = BackupStore::in_bucket(destination, objects, Default::default(), reporter);
        store.with_keys(self.plan.encrypts.then(master_keys))
    }

    /// Gives a node its [`workers`] and clients, and passes the orders for slot moves to it.
    pub(super) fn attach(self: &Arc<Shared>, member: &Arc<Member>) {
        workers::attach(self, member);
        let member = Arc::clone(member);
        let shared = Arc::clone(self);
        let mut moves = self.moves.subscribe();
        tokio::spawn(async move {
            if let Some(clients) = &shared.combined {
                clients.start_at(&member, shared.plan.skew_ms).await;
            }
            loop {
                // Only the meta leader accepts an order, and only if no slot move is in its way.
                let outcome = match moves.recv().await {
                    Ok(Some((to, runs))) => member.move_slots(MOVED, to, &runs).await,
                    Ok(None) => member.give_up_slot_move(MOVED).await,
                    Err(_) => continue,
                };
                tracing::debug!(?outcome, "an order to move slots");
            }
        });
    }
}

fn router(map: watch::Receiver<Arc<ClusterMap>>) -> Arc<Router> {
    Router::new(RouterOptions { map, local: None, dialer: Dialer::direct(), deadline: COMMAND_TIMEOUT })
}

/// The state of the operator and the clients.
struct Run {
    world: Arc<World>,
    shared: Arc<Shared>,
    router: Arc<Router>,
    histories: Mutex<BTreeMap<DatabaseId, History>>,
    /// For each database, the time of the first base that was seen. All later seconds must be restorable.
    first_backups_ms: Mutex<BTreeMap<DatabaseId, u64>>,
    has_overflowed: AtomicBool,
    is_ending: AtomicBool,
}

/// The operator's part in a run.
pub(super) async fn work(world: Arc<World>, shared: Arc<Shared>) -> turmoil::Result {
    let run = Run::new(world, shared);
    let mut outcome = tokio::select! {
        outcome = Box::pin(run.load_and_verify()) => outcome,
        violation = run.watch() => Err(violation),
    };
    if outcome.is_ok() && run.world.scenario.seed < combined::FIRST_SEED {
        outcome = Box::pin(run.end()).await;
    }
    outcome.unwrap_or_else(|violation| run.world.fail(violation));
    Ok(())
}

impl Run {
    fn new(world: Arc<World>, shared: Arc<Shared>) -> Arc<Run> {
        let (maps, map) = watch::channel(Arc::default());
        tokio::spawn(operator::look(Arc::clone(&world), maps, Arc::default()));
        Arc::new(Run {
            world,
            shared,
            router: router(map),
            histories: Mutex::default(),
            first_backups_ms: Mutex::default(),
            has_overflowed: AtomicBool::new(false),
            is_ending: AtomicBool::new(false),
        })
    }

    async fn create(&self, name: &str, spread: u32) -> Result<DatabaseId, Violation> {
        self.create_with(name, spread, Limits::default()).await
    }

    async fn create_with(&self, name: &str, spread: u32, limits: Limits) -> Result<DatabaseId, Violation> {
        let placement = Placement::default();
        let reads = ReadLevel::default();
        let users = Vec::new();
        self.change(DatabaseChange::Create {
            name: name.to_owned(),
            limits,
            users,
            placement,
            spread,
            reads,
            closed: false,
            quota_by_size: false,
            restore: None,
        })
        .await?;
        self.until("a new database", |map| map.database_named(name).is_some()).await?;
        Ok(self.router.map().database_named(name).expect("it was created").0)
    }

    async fn load_and_verify(self: &Arc<Run>) -> Result<(), Violation> {
        if let Some(clients) = &self.shared.combined {
            return combined::work(self, clients).await;
        }
        if self.world.scenario.seed >= power::FIRST_SEED {
            return power::work(self).await;
        }
        let databases = self.set_up().await?;
        let clients = databases.values().zip([2, 1, 3]).flat_map(|(id, count)| {
            (0..count).map(move |number| Box::pin(Client::new(self, *id, number, count == 1).work()))
        });
        let clients = try_join_all(clients)
            .map(|ended| ended.map_err(|what| Violation::new("commands succeed through all faults", what)));
        // Its changes would shorten the restorable seconds of a run whose spools overflow.
        let migrates = self.shared.plan.spool_bytes.is_none();
        if migrates {
            Box::pin(migration::begin(self)).await?;
        }
        let migration = async { if migrates { Box::pin(migration::follow(self)).await } else { Ok(()) } };
        let storm = async {
            if !self.shared.plan.creates_late {
                self.begin_backups().await?;
            }
            self.until_bases(&databases).await?;
            tokio::join!(faults::storm(self), self.hand_over());
            self.is_ending.store(true, Ordering::Relaxed);
            Ok(())
        };
        tokio::try_join!(clients, migration, storm)?;
        self.until("the end of the handover", |map| map.backups.former.is_empty()).await?;
        verify::every_second(self, &databases).await
    }

    /// Changes the destination at some time of the storm, if the plan says so.
    async fn hand_over(&self) {
        if self.shared.plan.hands_over {
            faults::pause(&mut Draw::new(self.world.scenario.seed, 71), 1000, 15_000).await;
            let change =
                BackupChange::HandOver(self.schedule_of(DESTINATION, self.shared.plan.backup_every_ms));
            while self.change(DatabaseChange::Backups(change.clone())).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn end(&self) -> Result<(), Violation> {
        match self.shared.plan.ending {
            // This run's router ignores the maps of a cluster that was rolled back, but the refusal needs none.
            Ending::Rollback => Box::pin(rollback::live_twice(self)).await?,
            Ending::Jobs => Box::pin(jobs::survive_their_nodes(self)).await?,
            Ending::Destination => Box::pin(destination::suffer(self)).await?,
        }
        refusal::start_without_a_file(self).await
    }

    async fn until_formed(&self) -> Result<(), Violation> {
        let has_voters = |map: &ClusterMap| map.shards.values().all(|shard| shard.voters().count() == 3);
        self.until("a cluster", |map| !map.shards.is_empty() && has_voters(map)).await
    }

    /// Waits for the cluster to form, and creates the databases.
    async fn set_up(&self) -> Result<BTreeMap<&'static str, DatabaseId>, Violation> {
        self.until_formed().await?;
        let mut databases = BTreeMap::from([("default", DatabaseId::DEFAULT)]);
        if self.shared.plan.creates_late {
            self.begin_backups().await?;
            self.until_bases(&databases).await?;
        }
        for name in [MOVED, RESHARDED] {
            databases.insert(name, self.create(name, 0).await?);
        }
        Ok(databases)
    }

    async fn begin_backups(&self) -> Result<(), Violation> {
        // Failures begin with the storm: the backoff of failed jobs could exceed the wait for the first backups.
        self.shared.bucket.set_health(Health::Flaky(0));
        let plan = &self.shared.plan;
        let destination = if plan.hands_over { EARLIER_DESTINATION } else { DESTINATION };
        let schedule = self.schedule_of(destination, plan.backup_every_ms);
        self.change(DatabaseChange::Backups(BackupChange::Schedule(Some(schedule)))).await
    }

    async fn until_bases(&self, databases: &BTreeMap<&str, DatabaseId>) -> Result<(), Violation> {
        let has_base = |id: &DatabaseId| self.first_backups_ms.lock().contains_key(id);
        self.until("first bases", |_| databases.values().all(has_base)).await
    }

    async fn schedule(&self, every_ms: u64) -> Result<(), Violation> {
        let schedule = self.schedule_of(DESTINATION, every_ms);
        self.change(DatabaseChange::Backups(BackupChange::Schedule(Some(schedule)))).await
    }

    fn schedule_of(&self, destination: &str, every_ms: u64) -> BackupSchedule {
        let plan = &self.shared.plan;
        BackupSchedule {
            destination: destination.to_owned(),
            every_ms,
            at_ms: None,
            keep: Retention([1, 0, 0, 0]),
            key: plan.encrypts.then(|| master_keys().current().to_string()),
            declines_key: false,
            archive_ms: Some(HOUR_MS),
            marker: None,
        }
    }

    async fn change(&self, change: DatabaseChange) -> Result<(), Violation> {
        let changed = self.router.admin().change_database(change.clone()).await;
        changed
            .map(drop)
            .map_err(|error| Violation::new("progress without faults", format!("{change:?}: {error}")))
    }

    async fn until(&self, what: &str, holds: impl Fn(&ClusterMap) -> bool) -> Result<(), Violation> {
        let mut retry = Retry::within(Backoff::fixed(POLL_INTERVAL), SETTLE_TIMEOUT);
        while !holds(&self.router.map()) {
            if retry.next_poll().await.is_err() {
                let what = format!("waited in vain for {what}: {:?}", self.router.map().backups);
                return Err(Violation::new("progress without faults", what));
            }
        }
        Ok(())
    }

    /// Notes first backups and overflows. Returns if a restore test fails, except for a fault of the bucket, or a
    /// gap that the leader has not recorded yet.
    async fn watch(&self) -> Violation {
        loop {
            let overflows =
                self.world.members.lock().values().any(|member| member.spool_usage().dropped_bytes > 0);
            self.has_overflowed.fetch_or(overflows, Ordering::Relaxed);
            for (id, record) in self.router.map().backups.databases.iter() {
                if let Some(base_ms) = record.base_ms() {
                    self.first_backups_ms.lock().entry(*id).or_insert(base_ms);
                }
                let of_archive = record.tested.iter().filter_map(|tested| tested.archive_error.as_ref());
                let is_explained = |error: &String| {
                    error.contains(INJECTED)
                        || error.contains("lacks the segment") && self.has_overflowed.load(Ordering::Relaxed)
                };
                if let Some(error) =
                    record.test_error.iter().chain(of_archive).find(|error| !is_explained(error))
                {
                    return Violation::new(
                        "backups and archive pass their tests",
                        format!("database {id}: {error}"),
                    );
                }
            }
            sleep(POLL_INTERVAL / 5).await;
        }
    }
}
