//! Directed schedules for replicas that keep their keys on disk.
//!
//! Three nodes have different caches, and one never spills. A schedule holds steps of the replicas at [`gates`], injects faults,
//! and checks that its situation has come about. Clients' replies are compared with a [`model`]. At the end the replicas must
//! be equal, and each must serve the model's keys.

mod checkpoints;
mod clients;
mod collisions;
mod damage;
mod expiry;
mod fetches;
mod full_disk;
mod gates;
mod limits;
mod model;
mod power;
mod replicas;
mod transactions;
mod transfers;

use std::{cell::RefCell, sync::Arc, time::Duration};

use meridian_node::{CacheSize, Keyring, NodeOptions};
use meridian_router::{Router, RouterOptions};
use meridian_rt::net::Dialer;
use meridian_topology::{DatabaseChange, DatabaseId, Durability, Limits, NodeId, Placement, ShardId};
use strum::VariantArray;
use tokio::sync::watch;

use super::{
    operator::look,
    quiet::{check, until},
    scenario::{Action, Scenario, region},
    world::World,
};
use crate::{draw::Draw, invariants::Violation, node::master_keys, proxy};
pub(super) use gates::Gates;
use model::Model;

/// Seeds from this one on stand for these schedules.
pub const FIRST_SEED: u64 = 6_100_000;
const SEEDS_PER_SCHEDULE: u64 = 100_000;
/// Longer than a schedule holds any command, so that none has an unknown outcome.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The host that never spills. It never fails either, so clients use its proxy.
const ROOMY: NodeId = NodeId(1);
/// The host that keeps no clean key in memory.
const CACHELESS: NodeId = NodeId(2);
/// The host that keeps a few.
const CRAMPED: NodeId = NodeId(3);
const HOSTS: [NodeId; 3] = [ROOMY, CACHELESS, CRAMPED];
const SPILLING: [NodeId; 2] = [CACHELESS, CRAMPED];
const CRAMPED_BYTES: u64 = 4 << 10;
const DATABASE: &str = "shop";

/// The sequence of operations and faults in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, VariantArray)]
pub enum Schedule {
    /// A fetch is delayed while its key changes, is checkpointed and leaves memory.
    DelayedFetch,
    /// The power fails at each step of a first spill, a checkpoint, a rebuild and a restore, and again in the replay.
    PowerCuts,
    /// A key changes during a checkpoint whose commit fails.
    FailedCommit,
    /// A script loads cold keys, flushes, and exceeds its budget during a checkpoint.
    StoppedScript,
    /// Cold keys expire while one is locked, their slots move, and the leader changes.
    MassExpiry,
    /// Keys share locations, and some are deleted or expire.
    SharedLocations,
    /// A transfer outlasts ten checkpoints, breaks, and loses its leader.
    LongTransfer,
    /// The disks fill while a backup holds a view.
    FullDisk,
    /// A row is damaged under an undeclared key, on the leader alone.
    DamagedRow,
    /// A replica drops the keys of a prepared transaction, and restarts before the commit.
    PreparedTransaction,
    /// A spilled database reaches `maxdata`, and gets an eviction policy.
    EvictionPolicy,
}

impl Schedule {
    /// The first of the seeds that stand for it.
    pub fn first_seed(self) -> u64 {
        FIRST_SEED + self as u64 * SEEDS_PER_SCHEDULE
    }

    fn of(seed: u64) -> Schedule {
        Schedule::VARIANTS[((seed - FIRST_SEED) / SEEDS_PER_SCHEDULE) as usize % Schedule::VARIANTS.len()]
    }
}

pub(super) fn scenario(seed: u64) -> Scenario {
    let spans_shards = matches!(Schedule::of(seed), Schedule::MassExpiry | Schedule::PreparedTransaction);
    let shards = if spans_shards { 2 } else { 1 };
    let actions = HOSTS.map(|host| (Duration::ZERO, Action::Start(host))).into();
    Scenario { seed, nodes: 3, shards, actions, commands: Vec::new(), strikes: 0, restores: None }
}

/// Gives a host its cache, and half of the hosts encryption.
pub(super) fn configure(seed: u64, host: NodeId, options: &mut NodeOptions) {
    options.limits.key_cache = CacheSize::Bytes(match host {
        ROOMY => 1 << 40,
        CACHELESS => 0,
        _ => CRAMPED_BYTES,
    });
    // A member that was away for a few writes catches up from the log, unless a schedule purges that.
    options.limits.snapshot_log_bytes = 256 << 10;
    // The planner would bring a leader back from another region.
    options.region = region(ROOMY);
    // A row that is to be damaged must be found by its text.
    let encrypts = Schedule::of(seed) != Schedule::DamagedRow && Draw::new(seed, 80 + host.0).percent(50);
    options.keys = Keyring::new(encrypts.then(master_keys));
}

/// The state of the operator and the clients.
struct Run {
    world: Arc<World>,
    router: Arc<Router>,
    database: DatabaseId,
    /// The shard on which the database was created.
    shard: ShardId,
    /// The spilling host that the schedule is aimed at. It alternates with the seed.
    victim: NodeId,
    /// The other spilling host.
    peer: NodeId,
    model: RefCell<Model>,
    draw: RefCell<Draw>,
}

impl Run {
    /// Waits for the cluster to form, and creates the database.
    async fn begin(world: &Arc<World>, durability: Durability) -> Result<Run, Violation> {
        let (maps, map) = watch::channel(Arc::default());
        tokio::spawn(look(Arc::clone(world), maps, Arc::default()));
        let router = Router::new(RouterOptions {
            map,
            local: None,
            dialer: Dialer::direct(),
            deadline: COMMAND_TIMEOUT,
        });
        let is_converged =
            || router.map().nodes.len() == 3 && meridian_meta::plan::is_converged(&router.map());
        until("a formed cluster", is_converged).await?;
        let creation = DatabaseChange::Create {
            name: DATABASE.to_owned(),
            limits: Limits::default(),
            users: vec![proxy::tenant()],
            placement: Placement { durability, ..Placement::default() },
            spread: 0,
            reads: Default::default(),
            closed: false,
            quota_by_size: false,
            restore: None,
        };
        let created = router.admin().change_database(creation).await;
        check("the database is created", created.is_ok(), format!("{created:?}"))?;
        until("the database", || router.map().database_named(DATABASE).is_some() && is_converged()).await?;
        let map = router.map();
        let (id, database) = map.database_named(DATABASE).expect("it was created");
        let guaranteed = map.guaranteed_durability(database);
        check("the database has its durability", guaranteed == durability, format!("{guaranteed:?}"))?;
        let seed = world.scenario.seed;
        let [victim, peer] = [seed, seed + 1].map(|number| SPILLING[number as usize % 2]);
        Ok(Run {
            world: Arc::clone(world),
            router,
            database: id,
            shard: database.slots.shards()[0],
            victim,
            peer,
            model: RefCell::default(),
            draw: RefCell::new(Draw::new(seed, 80)),
        })
    }

    /// A random number from `first` to `last`, both included.
    fn between(&self, first: u64, last: u64) -> u64 {
        self.draw.borrow_mut().between(first, last)
    }

    /// A new value of at least `bytes`, which neither compresses nor equals any other.
    fn value(&self, bytes: usize) -> String {
        let mut draw = self.draw.borrow_mut();
        (0..bytes.div_ceil(16)).map(|_| format!("{:016x}", draw.next_u64())).collect()
    }

    async fn set_limits(&self, limits: Limits) -> Result<(), String> {
        let change = DatabaseChange::SetLimits { name: DATABASE.to_owned(), limits };
        self.router.admin().change_database(change).await.map(drop).map_err(|error| error.to_string())
    }
}

/// Runs the seed's schedule, and checks the end.
pub(super) async fn work(world: Arc<World>) -> turmoil::Result {
    Box::pin(follow(&world)).await.unwrap_or_else(|violation| world.fail(violation));
    Ok(())
}

async fn follow(world: &Arc<World>) -> Result<(), Violation> {
    let seed = world.scenario.seed;
    let schedule = Schedule::of(seed);
    world.gates.install();
    if schedule == Schedule::SharedLocations {
        meridian_engine::narrow_hashes(collisions::HASH_BITS);
    }
    // Any four consecutive seeds have both durabilities with both victims, and the first two differ in both.
    let is_volatile = schedule == Schedule::PowerCuts && matches!(seed % 4, 1 | 2);
    let run = &Run::begin(world, if is_volatile { Durability::Memory } else { Durability::Disk }).await?;
    let summary = match schedule {
        Schedule::DelayedFetch => Box::pin(fetches::delay(run)).await,
        Schedule::PowerCuts => Box::pin(power::cut_at_each_step(run)).await,
        Schedule::FailedCommit => Box::pin(checkpoints::fail_commits(run)).await,
        Schedule::StoppedScript => Box::pin(checkpoints::stop_scripts(run)).await,
        Schedule::MassExpiry => Box::pin(expiry::expire_cold_keys(run)).await,
        Schedule::SharedLocations => Box::pin(collisions::share_locations(run)).await,
        Schedule::LongTransfer => Box::pin(transfers::outlast_checkpoints(run)).await,
        Schedule::FullDisk => Box::pin(full_disk::fill_under_a_backup(run)).await,
        Schedule::DamagedRow => Box::pin(damage::damage_the_leader(run)).await,
        Schedule::PreparedTransaction => Box::pin(transactions::restart_while_prepared(run)).await,
        Schedule::EvictionPolicy => Box::pin(limits::fill_and_evict(run)).await,
    }?;
    run.verify().await?;
    *world.summary.lock() = Some(format!("{schedule:?} on host {}: {summary}", run.victim));
    Ok(())
}
