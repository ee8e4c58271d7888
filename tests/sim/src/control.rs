//! Simulates the control plane: an operator changes databases and nodes while faults happen from the first moment, and one
//! fault stays. The cluster must reach the desired state or name a blocker, and the remedies must remove the blockers.
//!
//! There are few writes and long steps, so that a run covers minutes of the cluster's time. The scenarios of
//! point-in-time restore run on the same machines, with another operator.

mod authors;
mod comparisons;
mod host;
mod image;
mod metering;
mod operator;
mod quiet;
mod recovery;
mod regions;
mod remedies;
mod restores;
mod scaling;
mod scenario;
mod spilling;
mod strikes;
mod world;
mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use meridian_raft::Leadership;
use meridian_rt::{disk::SimDisk, simulation};
use meridian_topology::{NodeId, ShardId};

use crate::{
    draw::Draw,
    invariants::{Violation, one_leader::OneLeader},
    monotonic_clock,
    scenario::node_name,
    trace::Trace,
};
use image::DiskImage;
pub use quiet::FIRST_SEED as FIRST_QUIET_SEED;
pub use regions::{FIRST_SEED as FIRST_REGIONS_SEED, FIRST_SPREAD_SEED};
pub use restores::{
    FIRST_SEED as FIRST_RESTORE_SEED,
    combined::FIRST_SEED as FIRST_COMBINED_SEED,
    power::{FIRST_SEED as FIRST_POWER_SEED, FIRST_SWEEP_SEED},
};
use scenario::{Action, Scenario};
pub use spilling::{FIRST_SEED as FIRST_SPILLING_SEED, Schedule as SpillingSchedule};
use strikes::Strikes;
use world::World;

/// Seeds from this one on stand for scenarios of the control plane.
pub const FIRST_SEED: u64 = 1_000_000;

/// Seeds from this one on are scenarios with the most nodes that a cluster may have.
pub const FIRST_LARGE_SEED: u64 = 3_000_000;

const TICK: Duration = Duration::from_millis(5);
const LATENCY_MAX: Duration = Duration::from_millis(15);
/// The host of the operator and of the clients.
const OPERATOR: &str = "operator";

/// The end of a run.
pub struct Outcome {
    /// The invariant that was broken, if any.
    pub violation: Option<Violation>,
    /// All events.
    pub trace: Arc<Trace>,
    seed: u64,
    elapsed: Duration,
    summary: String,
    scenario: Scenario,
}

impl Outcome {
    /// The scenario, for people.
    pub fn scenario(&self) -> String {
        format!("{:#?}", self.scenario)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seed = self.seed;
        let seconds = self.elapsed.as_secs_f32();
        let hash = self.trace.hash();
        match &self.violation {
            Some(violation) => {
                write!(f, "seed {seed}: {violation}\nagain: cargo xtask sim --first {seed} --seeds 1")
            }
            None => write!(f, "{seconds:.1} s, {}, trace {hash:016x}", self.summary),
        }
    }
}

/// Runs the scenario of a seed.
pub fn run(seed: u64) -> Outcome {
    let scenario = match seed {
        FIRST_SPILLING_SEED.. => spilling::scenario(seed),
        FIRST_REGIONS_SEED.. => regions::scenario(seed),
        FIRST_QUIET_SEED.. => quiet::scenario(seed),
        FIRST_LARGE_SEED.. => Scenario::large(seed),
        FIRST_POWER_SEED.. => restores::power::scenario(seed),
        FIRST_COMBINED_SEED.. => restores::combined::scenario(seed),
        FIRST_RESTORE_SEED.. => restores::scenario(seed),
        _ => Scenario::new(seed),
    };
    let _log = (FIRST_QUIET_SEED..FIRST_REGIONS_SEED).contains(&seed).then(quiet::capture_log);
    simulation::enter(Draw::new(scenario.seed, 3).next_u64());
    let world = World::new(scenario);
    let mut driver = Driver::new(Arc::clone(&world));
    let violation = driver.drive().err();
    let elapsed = driver.sim.elapsed();
    world.members.lock().clear();
    drop(driver);
    let summary = world.summary.lock().take();
    let summary = summary.unwrap_or_else(|| format!("{} acknowledged", world.acknowledged.lock().len()));
    Outcome {
        seed,
        violation,
        trace: Arc::clone(&world.trace),
        elapsed,
        summary,
        scenario: world.scenario.clone(),
    }
}

struct Driver {
    world: Arc<World>,
    sim: turmoil::Sim<'static>,
    /// Actions with the time at which they are due.
    due: Vec<(Duration, Action)>,
    strikes: Strikes,
    one_leader: OneLeader,
    images: BTreeMap<NodeId, DiskImage>,
}

impl Driver {
    fn new(world: Arc<World>) -> Driver {
        let scenario = &world.scenario;
        let mut sim = turmoil::Builder::new()
            .rng_seed(Draw::new(scenario.seed, 4).next_u64())
            .epoch(std::time::UNIX_EPOCH)
            .simulation_duration(Duration::from_secs(3600))
            .tick_duration(TICK)
            .min_message_latency(TICK)
            .max_message_latency(LATENCY_MAX)
            .tcp_capacity(1 << 16)
            .enable_random_order()
            .build();
        for node in scenario.hosts() {
            let world = Arc::clone(&world);
            sim.host(node_name(node), move || host::live(Arc::clone(&world), node));
            sim.crash(node_name(node));
        }
        match &world.restores {
            Some(shared) => sim.client(OPERATOR, restores::work(Arc::clone(&world), Arc::clone(shared))),
            None if scenario.seed >= FIRST_SPILLING_SEED => {
                sim.client(OPERATOR, spilling::work(Arc::clone(&world)))
            }
            None if scenario.seed >= FIRST_REGIONS_SEED => {
                sim.client(OPERATOR, regions::work(Arc::clone(&world)))
            }
            None if scenario.seed >= FIRST_QUIET_SEED => {
                sim.client(OPERATOR, quiet::work(Arc::clone(&world)))
            }
            None => sim.client(OPERATOR, operator::work(Arc::clone(&world))),
        }
        if scenario.is_metered() {
            sim.client(metering::HOST, metering::work(Arc::clone(&world)));
        }
        let due = scenario.actions.clone();
        let strikes = Strikes::new(scenario);
        Driver { world, sim, due, strikes, one_leader: OneLeader::default(), images: BTreeMap::new() }
    }

    /// Steps until the operator has finished; all of its waits have limits.
    fn drive(&mut self) -> Result<(), Violation> {
        loop {
            let now = self.sim.elapsed();
            self.due.extend(self.strikes.watch(&self.world, now));
            self.due.extend(self.world.requested.lock().drain(..).map(|action| (now, action)));
            for (_, action) in self.due.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
                self.apply(action);
            }
            let finished = monotonic_clock::hidden(|| self.sim.step())
                .map_err(|error| Violation::new("hosts go on", format!("one ended: {error}")))?;
            self.watch_leaders()?;
            match self.world.violation.lock().take() {
                Some(violation) => return Err(violation),
                None if finished => return Ok(()),
                None => {}
            }
        }
    }

    fn watch_leaders(&mut self) -> Result<(), Violation> {
        for member in self.world.members.lock().values() {
            for (shard, term) in member.leading().borrow().iter() {
                let leadership =
                    Leadership { term: *term, leader: Some(member.id), ready: true, ..Leadership::default() };
                self.one_leader.watch(*shard, member.id, leadership)?;
            }
        }
        Ok(())
    }

    fn apply(&mut self, action: Action) {
        self.world.trace.add(self.sim.elapsed().as_micros() as u64, format!("action: {action:?}"));
        match action {
            Action::Start(node) => self.start(node),
            Action::Kill(node) => self.stop(node, SimDisk::kill),
            Action::CutPower(node) => self.stop(node, SimDisk::crash),
            Action::Cut(a, b) => self.sim.partition(node_name(a), node_name(b)),
            Action::Mend(a, b) => self.sim.repair(node_name(a), node_name(b)),
            Action::Delay(a, b, delay) => self.sim.set_link_latency(node_name(a), node_name(b), delay),
            Action::HoldOperator(node, true) => self.sim.hold(OPERATOR, node_name(node)),
            Action::HoldOperator(node, false) => self.sim.release(OPERATOR, node_name(node)),
            Action::Skew(node, ms) => self.world.skews[&node].set_ms(ms),
            Action::FillDisk(node, is_full) => self.world.disk(node).set_capacity(is_full.then_some(0)),
            Action::Misadvertise(node, is_wrong) => {
                *self.world.misadvertised.lock() = is_wrong.then_some(node);
                self.start(node);
            }
            Action::Destroy(nodes) => self.destroy(nodes),
            Action::TakeImages => {
                for node in self.world.scenario.hosts() {
                    self.stop(node, SimDisk::kill);
                    self.images
                        .insert(node, DiskImage::take(&self.world.disk(node)).expect("the disk is sound"));
                }
            }
            Action::RollBack => {
                for (node, image) in std::mem::take(&mut self.images) {
                    self.stop(node, SimDisk::kill);
                    image.put_back(&self.world.disk(node)).expect("the disk is sound");
                }
                // The terms since the images are used again.
                self.one_leader = OneLeader::default();
            }
        }
    }

    /// Destroys machines, unless they are all that the meta group has: only a backup helps then.
    fn destroy(&mut self, nodes: BTreeSet<NodeId>) {
        let Some(map) = self.world.newest_map() else { return };
        let survives = |voter| world::host_of(&map, voter).is_some_and(|host| !nodes.contains(&host));
        let is_staying = |voter: &NodeId| map.is_active(*voter);
        if map.shards[&ShardId::META].voters().filter(is_staying).any(survives) {
            for node in nodes.iter() {
                self.stop(*node, SimDisk::crash);
            }
            self.world.destroyed.lock().extend(nodes);
            // A recovery may use a term again that only these have seen.
            self.one_leader = OneLeader::default();
        }
    }

    /// The disk goes first: the last writes of a dying process must not count.
    fn stop(&mut self, node: NodeId, disk: fn(&SimDisk)) {
        if self.sim.is_host_running(node_name(node)) {
            disk(&self.world.disk(node));
            self.world.members.lock().remove(&node);
            self.world.stopped.lock().insert(node);
            self.sim.crash(node_name(node));
        }
    }

    fn start(&mut self, node: NodeId) {
        if !self.world.destroyed.lock().contains(&node) {
            self.stop(node, SimDisk::kill);
            self.sim.bounce(node_name(node));
        }
    }
}
