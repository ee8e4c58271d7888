//! The scenario of a seed: nodes, faults and commands with their times.

use std::{collections::BTreeSet, time::Duration};

use meridian_topology::{NodeId, NodeState, Placement, Region, Survive};

use super::restores;
use crate::draw::Draw;

const REGIONS: [&str; 3] = ["a", "b", "c"];
/// Machines that the operator can add: two in each region.
const SPARES: u64 = 6;
/// All faults but the lasting one begin before this time, in milliseconds, and so do all commands.
const STORM_MS: u64 = 14_000;
/// The longest fault that passes, in milliseconds: longer than `replace_after`.
const OUTAGE_MS_MAX: u64 = 8000;
/// When all faults but the lasting one are over.
pub(super) const CALM: Duration = Duration::from_millis(STORM_MS + OUTAGE_MS_MAX);

/// A change of the machines or of the network. Nodes are named by their hosts.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Starts or restarts the process.
    Start(NodeId),
    Kill(NodeId),
    CutPower(NodeId),
    Cut(NodeId, NodeId),
    Mend(NodeId, NodeId),
    /// Sets the time that every message between two nodes takes.
    Delay(NodeId, NodeId, Duration),
    /// Holds back the messages between the operator and a node, or delivers them.
    HoldOperator(NodeId, bool),
    /// Sets the error of the clock, in milliseconds.
    Skew(NodeId, i64),
    FillDisk(NodeId, bool),
    /// Restarts the process with a wrong or the right `advertise`.
    Misadvertise(NodeId, bool),
    /// The machines are lost for good.
    Destroy(BTreeSet<NodeId>),
    /// Kills all processes, and keeps an image of each disk.
    TakeImages,
    /// Kills all processes, and puts the images back on their disks.
    RollBack,
}

/// A command of the operator. Databases are named by one of three places, nodes by their hosts.
#[derive(Clone, Debug)]
pub(super) enum Command {
    /// Creates the database, or alters it if it exists.
    Place {
        database: usize,
        placement: Placement,
        spread: u32,
    },
    Drop(usize),
    Mark(NodeId, NodeState),
}

/// One run.
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    /// The nodes that `join` names.
    pub(super) nodes: u64,
    /// The shards of `default`.
    pub(super) shards: u32,
    pub(super) actions: Vec<(Duration, Action)>,
    pub(super) commands: Vec<(Duration, Command)>,
    /// The chance in percent of a fault when a shard is founded or a replica is about to be promoted.
    pub(super) strikes: u64,
    /// Set in a scenario of point-in-time restore.
    pub(super) restores: Option<restores::Plan>,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Scenario {
        let draw = &mut Draw::new(seed, 1);
        let nodes = draw.between(3, 5);
        Scenario::of(seed, draw, nodes, 1)
    }

    /// The same kinds of faults and commands on the largest cluster.
    pub(super) fn large(seed: u64) -> Scenario {
        Scenario::of(seed, &mut Draw::new(seed, 1), meridian_topology::NODES_MAX as u64, 16)
    }

    fn of(seed: u64, draw: &mut Draw, nodes: u64, shards: u32) -> Scenario {
        let strikes = *draw.pick(&[0, 20, 60]);
        let actions = Vec::new();
        let commands = Vec::new();
        let mut scenario = Scenario { seed, nodes, shards, actions, commands, strikes, restores: None };
        for node in (1..=nodes).map(NodeId) {
            let at = if draw.percent(25) { time(draw, 8000) } else { Duration::ZERO };
            scenario.actions.push((at, Action::Start(node)));
        }
        for _ in 0..draw.between(0, 6) {
            let latest = *draw.pick(&[1500, STORM_MS]);
            let at = time(draw, latest);
            let node = scenario.node(draw);
            let outage = scenario.outage(draw, node, at);
            scenario.actions.extend(outage);
        }
        let lasting = scenario.lasting(draw);
        scenario.actions.extend(lasting);
        scenario.commands =
            (0..draw.between(3, 10)).map(|_| (time(draw, STORM_MS), scenario.command(draw))).collect();
        scenario.commands.sort_by_key(|(at, _)| *at);
        scenario
    }

    /// All machines, the spare ones last.
    pub(super) fn hosts(&self) -> impl Iterator<Item = NodeId> + use<> {
        // Every host costs time in each step, and only remedies add nodes.
        let has_spares = self.restores.is_none() && self.seed < super::FIRST_SPILLING_SEED;
        (1..=self.nodes + if has_spares { SPARES } else { 0 }).map(NodeId)
    }

    /// Whether a process counts usage, and is cut off for days.
    pub(super) fn is_metered(&self) -> bool {
        self.restores.is_none() && self.seed % 4 == 1 && self.seed < super::FIRST_QUIET_SEED
    }

    /// Whether a fault may begin now, and still end before the calm.
    pub(super) fn is_storm(now: Duration) -> bool {
        now < Duration::from_millis(STORM_MS)
    }

    /// A fault of one node that passes.
    pub(super) fn outage(&self, draw: &mut Draw, node: NodeId, at: Duration) -> Vec<(Duration, Action)> {
        let longest = *draw.pick(&[500, 2500, OUTAGE_MS_MAX]);
        let end = at + time(draw, longest);
        let others = (1..=self.nodes).map(NodeId).filter(|other| *other != node);
        let cut = |other| [(at, Action::Cut(node, other)), (end, Action::Mend(node, other))];
        match draw.between(0, 3) {
            0 => vec![(at, Action::Kill(node)), (end, Action::Start(node))],
            1 => vec![(at, Action::CutPower(node)), (end, Action::Start(node))],
            2 => others.flat_map(cut).collect(),
            _ => others.filter(|_| draw.percent(50)).flat_map(cut).collect(),
        }
    }

    fn node(&self, draw: &mut Draw) -> NodeId {
        NodeId(draw.between(1, self.nodes))
    }

    /// The fault that stays until a remedy asks to remove it.
    fn lasting(&self, draw: &mut Draw) -> Option<(Duration, Action)> {
        let node = self.node(draw);
        let at = time(draw, STORM_MS);
        let early = if draw.percent(50) { Duration::ZERO } else { at };
        match draw.between(0, 6) {
            0 => None,
            1 => Some((early, Action::Skew(node, *draw.pick(&[-3_600_000, -2000, 2000, 3_600_000])))),
            2 => Some((at, Action::FillDisk(node, true))),
            3 => Some((at, Action::Misadvertise(node, true))),
            4 => Some((at, Action::Destroy([node].into()))),
            _ => Some((at, Action::Destroy((1..self.nodes).map(|_| self.node(draw)).collect()))),
        }
    }

    fn command(&self, draw: &mut Draw) -> Command {
        let database = draw.between(0, 2) as usize;
        match draw.between(0, 9) {
            0 => Command::Drop(database),
            1 => Command::Mark(self.node(draw), *draw.pick(&[NodeState::Drained, NodeState::Leaving])),
            2 => Command::Mark(self.node(draw), *draw.pick(&[NodeState::Drained, NodeState::Active])),
            _ => Command::Place { database, placement: placement(draw), spread: *draw.pick(&[0, 0, 1, 2]) },
        }
    }
}

/// The region of a host.
pub(super) fn region(host: NodeId) -> Region {
    Region(REGIONS[(host.0 as usize - 1) % REGIONS.len()].into())
}

fn time(draw: &mut Draw, latest_ms: u64) -> Duration {
    Duration::from_millis(draw.between(0, latest_ms - 1))
}

fn placement(draw: &mut Draw) -> Placement {
    if draw.percent(30) {
        return Placement::default();
    }
    let mut some_region = |chance| draw.percent(chance).then(|| region(NodeId(draw.between(1, 3))));
    Placement {
        home: some_region(70),
        read_regions: some_region(30).into_iter().collect(),
        survive: if draw.percent(40) { Survive::Region } else { Survive::Zone },
        voters: *draw.pick(&[0, 0, 0, 1, 3]),
        ..Placement::default()
    }
}
