//! The placement planner: for every difference between the actual and the desired state, returns the next step or the
//! blocker ([`NextStep`]). Pure.
//!
//! Every shard gets as many voters as its placement or the cluster's replication factor asks for and the nodes allow:
//! an odd number, or two on two nodes. The placement decides where they are; without one they are spread over as many
//! regions as possible, then zones, then evenly over nodes. Each read region of the placement gets a learner. Leaders
//! are in the home region, spread evenly over the voters there. A shard takes one step at a time: bootstrap, place a
//! replica, change the voters, or transfer leadership. Every step is safe to fail or repeat, and planning terminates:
//! nothing moves unless the result is strictly better.
//!
//! Replicas and leaders are evened out by their numbers. The weights of the shards choose which ones move, so that no such move
//! undoes a decision of the `scale` module. No step begins unless its data [fit](MemoryFigures).
//!
//! A voter is not removed just for being silent. The `liveness` module decides which nodes are lost, and those are
//! replaced.
//!
//! **No step takes a shard out of service.** Once a membership change has begun, the group needs a majority of the new
//! voters for everything, including a rollback. So a change begins only if that majority is alive and has its replicas
//! open: a voter that is to be replaced stays until another node can take its place.

mod balance;
mod blockers;
mod bootstrap;
mod drain;
mod memory;
mod predict;
mod review;
mod slot_move;
mod slots;
mod spread;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{ClusterMap, NodeId, Placement, ReplicaRole, ShardId};

pub(crate) use balance::{PlannedTransfer, may_pin_leader, note_former_leader};
pub use blockers::{Blocker, Cause, Problem, Subject, data_loss_remedy};
pub use drain::loss_by_drain;
pub use memory::{DUPLICATES_DIVISOR, MemoryFigures};
pub(crate) use memory::{NodeRoom, SlotTransfer, slot_transfers};
pub use predict::predict;
pub use review::{Review, Stalls, review};
pub use slot_move::next_slot_move_step;
pub use slots::{SlotStep, next_slots};
pub(crate) use spread::may_relocate;
pub(crate) use usage::{NodeUsage, NodeUsages, Resource, is_relief};

/// The planner's input: the map and the liveness of nodes and replicas.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The map, with the last reported roles and leaders.
    pub map: &'a ClusterMap,
    /// Nodes that report, are reachable, and are not stopping. Only they execute steps and count for quorums.
    pub present: &'a BTreeSet<NodeId>,
    /// Nodes that report and have a fault.
    pub troubles: &'a BTreeMap<NodeId, NodeTrouble>,
    /// Replicas that have stopped on an error.
    pub stopped: &'a BTreeSet<(NodeId, ShardId)>,
    /// The voter sets of replicas whose logs disagree with the map, except leaders that have a quorum.
    pub logged_voters: &'a LoggedVoters,
    /// Placed replicas that their nodes have opened.
    pub open: &'a BTreeSet<(NodeId, ShardId)>,
    /// Replicas that are building search indexes. Their nodes report them for a limited time.
    pub indexing: &'a BTreeSet<(NodeId, ShardId)>,
    /// Replicas that have lost acknowledged data. They grant no votes until their group has removed them.
    pub lost_acked_data: &'a BTreeSet<(NodeId, ShardId)>,
    /// Nodes that have been silent for so long that their replicas are to be replaced.
    pub lost: &'a BTreeSet<NodeId>,
    /// Nodes whose disk is much slower than those of the others.
    pub slow: &'a BTreeSet<NodeId>,
    /// Shards with a step in flight or in backoff. The value is the target, if the step is a leadership transfer.
    pub busy: &'a BTreeMap<ShardId, Option<NodeId>>,
    /// The capacities of nodes and the sizes of shards.
    pub memory: &'a MemoryFigures,
}

/// For each replica, the voter sets in each of which it needs a majority: two during joint consensus.
pub type LoggedVoters = BTreeMap<(NodeId, ShardId), Vec<BTreeSet<NodeId>>>;

/// A fault of a node that still reports. A node with any of them is given no leaderships.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeTrouble {
    /// The wall clock is wrong. The node keeps its replicas and can get new ones.
    WrongClock,
    /// The disk is full. The node keeps its replicas but gets no new ones.
    DiskFull,
    /// The disk has been full for `replace_after`: other nodes take over the replicas.
    DiskFullForLong,
    /// The disk completes no writes. The node keeps its replicas, which do not count as open, and gets no new ones.
    DiskStalled,
    /// The node does not answer at its advertised address, and does not count as present.
    Unreachable,
}

impl View<'_> {
    fn may_lead(&self, node: NodeId) -> bool {
        self.present.contains(&node) && !self.troubles.contains_key(&node)
    }

    pub(crate) fn may_get_replicas(&self, node: NodeId) -> bool {
        self.present.contains(&node)
            && matches!(self.troubles.get(&node), None | Some(NodeTrouble::WrongClock))
    }

    /// Why a node's replica of the shard is unavailable; `None` if it works.
    fn fault(&self, node: NodeId, shard: ShardId) -> Option<Cause> {
        let has_stopped =
            self.stopped.contains(&(node, shard)) || self.lost_acked_data.contains(&(node, shard));
        (has_stopped || !self.present.contains(&node))
            .then(|| self.unfit(node).unwrap_or(Cause::Stopped(node)))
    }

    /// Why a node cannot take new replicas; `None` if it can.
    fn unfit(&self, node: NodeId) -> Option<Cause> {
        match self.troubles.get(&node) {
            Some(NodeTrouble::Unreachable) => Some(Cause::Unreachable(node)),
            _ if !self.present.contains(&node) => Some(Cause::Silent(node)),
            Some(NodeTrouble::DiskFull | NodeTrouble::DiskFullForLong) => Some(Cause::DiskFull(node)),
            Some(NodeTrouble::DiskStalled) => Some(Cause::DiskStalled(node)),
            Some(NodeTrouble::WrongClock) | None => None,
        }
    }

    /// The working voters of a shard.
    fn copies(&self, shard: ShardId) -> impl Iterator<Item = NodeId> + Clone {
        self.map.shards[&shard].voters().filter(move |node| self.fault(*node, shard).is_none())
    }

    /// Why a shard has fewer than `wanted` working voters: a faulty voter, a faulty candidate, or too few nodes.
    fn shortage(&self, shard: ShardId, wanted: usize) -> Cause {
        let active = || self.map.nodes.keys().copied().filter(|node| self.map.is_active(*node));
        let of_voter = self.map.shards[&shard].voters().find_map(|node| self.fault(node, shard));
        let of_other = || active().find_map(|node| self.unfit(node).or_else(|| self.fault(node, shard)));
        of_voter
            .or_else(of_other)
            .unwrap_or_else(|| Cause::TooFewNodes(wanted.saturating_sub(active().count()).max(1)))
    }

    /// Whether a majority of `voters` has a working, open replica of the shard, and so can form a quorum now.
    fn can_decide(&self, shard: ShardId, voters: &BTreeSet<NodeId>) -> bool {
        let alive = |node: &&NodeId| {
            let replica = (**node, shard);
            self.present.contains(node)
                && self.open.contains(&replica)
                && !self.lost_acked_data.contains(&replica)
        };
        voters.iter().filter(alive).count() > voters.len() / 2
    }

    /// Whether a node is in the shard's home region, where its leader belongs.
    fn is_at_home(&self, shard: ShardId, node: NodeId) -> bool {
        let home = self.map.shards.get(&shard).and_then(|info| info.placement.home.as_ref());
        home.is_some() && self.map.nodes.get(&node).map(|node| &node.region) == home
    }
}

/// One action that brings a shard closer to its desired state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Record the initial voters of a shard in the map, so that they bootstrap it.
    Bootstrap {
        /// The shard, which has no replicas.
        shard: ShardId,
        /// The initial voters, of which a majority is present.
        voters: BTreeSet<NodeId>,
    },
    /// Record in the map that these nodes must open a replica of the shard.
    Place {
        /// The shard.
        shard: ShardId,
        /// The nodes that get a replica.
        nodes: Vec<NodeId>,
    },
    /// Ask the shard's leader for a membership change to exactly these voters and learners.
    ChangeVoters {
        /// The shard.
        shard: ShardId,
        /// The current leader, which executes the step.
        leader: NodeId,
        /// The voters, all of which have a replica.
        voters: BTreeSet<NodeId>,
        /// The learners that serve follower reads.
        readers: BTreeSet<NodeId>,
    },
    /// Ask the shard's leader for a leadership transfer.
    MoveLeader {
        /// The shard.
        shard: ShardId,
        /// The current leader, which executes the step.
        leader: NodeId,
        /// The new leader.
        target: NodeId,
    },
}

impl Step {
    /// The shard that the step applies to.
    pub fn shard(&self) -> ShardId {
        match self {
            Step::Bootstrap { shard, .. }
            | Step::Place { shard, .. }
            | Step::ChangeVoters { shard, .. }
            | Step::MoveLeader { shard, .. } => *shard,
        }
    }
}

/// The desired members of a shard's group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The voters.
    pub voters: BTreeSet<NodeId>,
    /// The learners that serve follower reads.
    pub readers: BTreeSet<NodeId>,
}

/// The planner's verdict on a shard or a database: how it gets closer to its desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep<S> {
    /// No step would improve it.
    Done,
    /// This step comes next.
    Step(S),
    /// Progress depends on an event that needs no intervention, named by the text.
    Waiting(&'static str),
    /// Progress needs an operator.
    Blocked(Problem),
}

/// The planner's verdict on every shard.
pub type Assessment = BTreeMap<ShardId, NextStep<Step>>;

/// Compares the actual members of every shard with the desired ones.
pub fn assess(view: &View<'_>) -> Assessment {
    let wanted = spread::wanted(view);
    let next = |shard: ShardId| match wanted.get(&shard) {
        None => NextStep::Blocked(Problem::DataLost),
        Some(wanted) => next_with_room(view, shard, wanted),
    };
    view.map.shards.keys().map(|shard| (*shard, next(*shard))).collect()
}

/// The next steps, at most one for every shard.
pub fn plan(view: &View<'_>) -> Vec<Step> {
    steps(view, &assess(view))
}

/// The steps of an assessment for shards that are not busy, plus the leadership transfers that balance leaders.
pub fn steps(view: &View<'_>, assessment: &Assessment) -> Vec<Step> {
    let due = assessment.iter().filter_map(|(shard, next)| match next {
        NextStep::Step(step) if !view.busy.contains_key(shard) => Some(step.clone()),
        _ => None,
    });
    let unsettled =
        assessment.iter().filter(|(_, next)| matches!(next, NextStep::Step(_) | NextStep::Waiting(_)));
    due.chain(balance::leaders(view, &unsettled.map(|(shard, _)| *shard).collect())).collect()
}

/// Calls `look` with a view in which no step is in flight and the `present` nodes are healthy and have all their
/// replicas open.
pub fn with_view<R>(map: &ClusterMap, present: &BTreeSet<NodeId>, look: impl FnOnce(&View<'_>) -> R) -> R {
    let replicas =
        map.shards.iter().flat_map(|(shard, info)| info.replicas.keys().map(|node| (*node, *shard)));
    look(&View {
        map,
        present,
        troubles: &BTreeMap::new(),
        stopped: &BTreeSet::new(),
        logged_voters: &BTreeMap::new(),
        open: &replicas.filter(|(node, _)| present.contains(node)).collect(),
        indexing: &BTreeSet::new(),
        lost_acked_data: &BTreeSet::new(),
        lost: &BTreeSet::new(),
        slow: &BTreeSet::new(),
        busy: &BTreeMap::new(),
        memory: &MemoryFigures::default(),
    })
}

/// Whether no step is left, assuming that every node is present and every replica open.
pub fn is_converged(map: &ClusterMap) -> bool {
    with_view(map, &map.nodes.keys().copied().collect(), |view| plan(view).is_empty())
}

/// The nodes on which `count` new shards begin in a prediction: the least loaded ones, in the placement's home region if
/// it has any.
fn founders(view: &View<'_>, placement: &Placement, count: u32) -> Vec<NodeId> {
    let held =
        |node: &NodeId| view.map.shards.values().filter(|info| info.replicas.contains_key(node)).count();
    let is_away = |node: &NodeId| {
        let region = view.map.nodes.get(node).map(|node| &node.region);
        placement.home.is_some() && region != placement.home.as_ref()
    };
    let mut nodes: Vec<NodeId> =
        view.present.iter().copied().filter(|node| view.map.is_active(*node)).collect();
    nodes.sort_by_key(|node| (is_away(node), held(node), *node));
    let at_home = nodes.iter().filter(|node| !is_away(node)).count();
    nodes.truncate(at_home.max(1).min(usize::try_from(count).unwrap_or(usize::MAX)));
    nodes
}

/// The desired members of every shard.
pub fn wanted(view: &View<'_>) -> BTreeMap<ShardId, Members> {
    spread::wanted(view).into_iter().map(|(shard, wanted)| (shard, wanted.members)).collect()
}

/// A shard that lacks a replica for want of memory gives up no working voter.
fn next_with_room(view: &View<'_>, shard: ShardId, wanted: &spread::WantedMembers) -> NextStep<Step> {
    let next = next_of_shard(view, shard, &wanted.members);
    let Some(node) = wanted.lacks_room else { return next };
    let shrinks = wanted.members.voters.len() < view.copies(shard).count().min(wanted.voters_possible);
    match next {
        NextStep::Step(Step::Place { .. }) => next,
        NextStep::Step(_) | NextStep::Blocked(Problem::CannotChange(_)) if shrinks => {
            NextStep::Blocked(Problem::NoRoom(node))
        }
        NextStep::Done => NextStep::Blocked(Problem::NoRoom(node)),
        next => next,
    }
}

fn settled(view: &View<'_>, shard: ShardId, wanted: &Members) -> bool {
    let replicas = &view.map.shards[&shard].replicas;
    replicas.len() == wanted.voters.len() + wanted.readers.len()
        && replicas.iter().all(|(node, role)| match role {
            ReplicaRole::Voter => wanted.voters.contains(node),
            ReplicaRole::Learner => wanted.readers.contains(node),
            ReplicaRole::Placed => false,
        })
}

fn next_of_shard(view: &View<'_>, shard: ShardId, wanted: &Members) -> NextStep<Step> {
    let info = &view.map.shards[&shard];
    if info.replicas.is_empty() {
        return bootstrap::next(view, shard, wanted);
    }
    // Any initial voter may bootstrap the group, so all maps up to its first leader must name the same voters.
    let is_founded = info.leader_term > 0;
    let missing = wanted.voters.union(&wanted.readers).filter(|node| !info.replicas.contains_key(node));
    let missing: Vec<NodeId> = missing.copied().collect();
    if is_founded && !missing.is_empty() {
        return NextStep::Step(Step::Place { shard, nodes: missing });
    }
    match info.leader_hint.filter(|leader| is_founded && view.present.contains(leader)) {
        None => match review::quorum_problem(view, shard) {
            Some(problem) => NextStep::Blocked(problem),
            None => {
                bootstrap::blocker(view, shard).map_or(NextStep::Waiting("an election"), NextStep::Blocked)
            }
        },
        Some(_) if settled(view, shard, wanted) => {
            if info.durability.is_confirmed() {
                NextStep::Done
            } else {
                NextStep::Waiting("its leader to commit the durability")
            }
        }
        Some(leader) => change_members(view, shard, leader, wanted),
    }
}

/// The disk fault for which a drain or a removal would give up a working voter without a successor.
fn unfit_successor(view: &View<'_>, shard: ShardId, wanted: &Members) -> Option<Cause> {
    let info = &view.map.shards[&shard];
    let size = spread::voters_per_shard(view, view.map.requested_voters(&info.placement));
    let is_short = wanted.voters.len() < size.min(view.copies(shard).count());
    if !is_short || view.copies(shard).all(|node| view.map.is_active(node)) {
        return None;
    }
    let others =
        view.present.iter().filter(|node| view.map.is_active(**node) && !wanted.voters.contains(node));
    others.filter_map(|node| view.unfit(*node)).next()
}

fn change_members(view: &View<'_>, shard: ShardId, leader: NodeId, wanted: &Members) -> NextStep<Step> {
    let info = &view.map.shards[&shard];
    let votes = |node: &NodeId| info.replicas.get(node) == Some(&ReplicaRole::Voter);
    let is_open = |node: &NodeId| view.open.contains(&(*node, shard));
    // A node opens a replica only after it has saved the map, which a full disk may prevent.
    let obstacle = |node: &NodeId| {
        view.fault(*node, shard).or_else(|| if is_open(node) { None } else { view.unfit(*node) })
    };
    let held_up = || match wanted.voters.iter().chain([&leader]).find_map(obstacle) {
        Some(cause) => NextStep::Blocked(Problem::CannotChange(cause)),
        None if wanted.voters.is_empty() => NextStep::Blocked(Problem::CannotChange(view.shortage(shard, 1))),
        None => NextStep::Waiting("a replica to be opened"),
    };
    if let Some(cause) = unfit_successor(view, shard, wanted) {
        return NextStep::Blocked(Problem::CannotChange(cause));
    }
    let mut voters = wanted.voters.clone();
    let mut readers = wanted.readers.clone();
    let late: BTreeSet<NodeId> =
        voters.iter().copied().filter(|node| !votes(node) && !is_open(node)).collect();
    if !late.is_empty() {
        // A faulty node does not keep the others from being promoted. Its replica is a learner meanwhile.
        voters = &voters - &late;
        readers.extend(&late);
        let grows = voters.len() > info.voters().count() && voters.contains(&leader);
        let is_allowed = voters.len() != 2 || view.map.group_size_for(2) == 2;
        if !grows || !is_allowed || late.iter().any(|node| obstacle(node).is_none()) {
            return held_up();
        }
    }
    if !voters.contains(&leader) {
        // The leader is removed last, after a leadership transfer.
        let successors = voters.iter().filter(|node| view.present.contains(node) && is_open(node));
        let best = successors.min_by_key(|node| {
            (
                !view.may_lead(**node),
                view.indexing.contains(&(**node, shard)),
                !view.is_at_home(shard, **node),
            )
        });
        if let Some(target) = best
            && voters.iter().all(votes)
        {
            return NextStep::Step(Step::MoveLeader { shard, leader, target: *target });
        }
        voters.insert(leader);
        readers.remove(&leader);
        let is_reader = |node: &NodeId| info.replicas.get(node) == Some(&ReplicaRole::Learner);
        let is_unchanged =
            info.replicas.len() == voters.len() + readers.len() && readers.iter().all(is_reader);
        if (info.replicas.len() == voters.len() || is_unchanged) && voters.iter().all(votes) {
            return held_up();
        }
    }
    if view.can_decide(shard, &voters) {
        NextStep::Step(Step::ChangeVoters { shard, leader, voters, readers })
    } else {
        held_up()
    }
}

#[cfg(test)]
mod tests;
