//! For every difference between the actual and the desired state, names the next step or the blocker ([`NextStep`]). Pure.
//!
//! Every shard is to have as many voters as its placement or the cluster's replication asks for and the nodes allow: an odd
//! number, or two on two nodes. Where they are follows from the placement; without one they are spread over as many regions
//! as possible, then zones, then evenly over nodes. Regions that the placement names for reads get a replica without a vote.
//! Leaders are at home, and spread evenly over the voters there. A shard takes one step at a time: be founded, make room for a replica,
//! change the voters, move the leader. Each step is one that a failed or repeated attempt does not hurt, and the steps end:
//! nothing moves unless the result is strictly better.
//!
//! Voters are not taken away because they are silent. Which nodes are lost, others decide (`presence`); those are replaced.
//!
//! **No step takes a shard out of service.** From the moment a change of voters is begun, a group needs a majority of the new
//! ones for everything, the way back included. So it is begun only where that majority is alive and has its replicas open:
//! whoever is to be replaced stays until somebody else can take its place.

mod balance;
mod blockers;
mod bootstrap;
mod migration;
mod review;
mod slots;
mod spread;

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{ClusterMap, NodeId, Placement, ReplicaRole, ShardId};

pub use blockers::{Blocker, Cause, Problem, Subject, ways_out_of_loss};
pub use migration::next_move;
pub use review::{Review, Stalls, review};
pub use slots::{SlotStep, next_slots};
pub use spread::voters_among;

/// What the planner sees.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The map, with the roles and leaders that were last heard of.
    pub map: &'a ClusterMap,
    /// Nodes that report, can be called, and are not stopping. They are asked for steps, and count for quorums.
    pub present: &'a BTreeSet<NodeId>,
    /// Nodes that report and have a fault.
    pub troubles: &'a BTreeMap<NodeId, NodeTrouble>,
    /// Replicas that have stopped by an error.
    pub stopped: &'a BTreeSet<(NodeId, ShardId)>,
    /// Replicas that do not lead with a quorum, and whose logs name other voters than the map.
    pub logged_voters: &'a LoggedVoters,
    /// Replicas that are open, where they were placed.
    pub open: &'a BTreeSet<(NodeId, ShardId)>,
    /// Replicas that have lost what they had confirmed: they vote for nobody until their group has gone on without them.
    pub forgetful: &'a BTreeSet<(NodeId, ShardId)>,
    /// Nodes that were silent for so long that others are to take over what they hold.
    pub lost: &'a BTreeSet<NodeId>,
    /// Nodes whose disk is much slower than those of the others.
    pub slow: &'a BTreeSet<NodeId>,
    /// Shards for which a step is under way, or has failed a moment ago. A shard whose leader is being moved has the
    /// node that will lead it.
    pub busy: &'a BTreeMap<ShardId, Option<NodeId>>,
}

/// For a replica, the sets of voters of which it needs a majority each: two during a change of voters.
pub type LoggedVoters = BTreeMap<(NodeId, ShardId), Vec<BTreeSet<NodeId>>>;

/// The fault of a node that reports. None of them is given leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeTrouble {
    /// It keeps its replicas, and gets new ones.
    WrongClock,
    /// It keeps its replicas, and gets no new ones.
    DiskFull,
    /// Since `replace_after`: other nodes take over its replicas.
    DiskFullForLong,
    /// It cannot be called at its address, and is not present.
    Unreachable,
}

impl View<'_> {
    fn may_lead(&self, node: NodeId) -> bool {
        self.present.contains(&node) && !self.troubles.contains_key(&node)
    }

    fn may_get_replicas(&self, node: NodeId) -> bool {
        self.present.contains(&node) && matches!(self.troubles.get(&node), None | Some(NodeTrouble::WrongClock))
    }

    /// Why a node's replica is no working copy, if it is none.
    fn fault(&self, node: NodeId, shard: ShardId) -> Option<Cause> {
        let has_stopped = self.stopped.contains(&(node, shard)) || self.forgetful.contains(&(node, shard));
        (has_stopped || !self.present.contains(&node))
            .then(|| self.unfit(node).unwrap_or(Cause::Stopped(node)))
    }

    /// Why a node gets no replicas, if it gets none.
    fn unfit(&self, node: NodeId) -> Option<Cause> {
        match self.troubles.get(&node) {
            Some(NodeTrouble::Unreachable) => Some(Cause::Unreachable(node)),
            _ if !self.present.contains(&node) => Some(Cause::Silent(node)),
            Some(NodeTrouble::DiskFull | NodeTrouble::DiskFullForLong) => Some(Cause::DiskFull(node)),
            Some(NodeTrouble::WrongClock) | None => None,
        }
    }

    /// The voters of a shard that work.
    fn copies(&self, shard: ShardId) -> impl Iterator<Item = NodeId> + Clone {
        self.map.shards[&shard].voters().filter(move |node| self.fault(*node, shard).is_none())
    }

    /// Why a shard does not have `wanted` working voters: one of them, a node that could be one, or the size of the cluster.
    fn shortage(&self, shard: ShardId, wanted: usize) -> Cause {
        let active = || self.map.nodes.keys().copied().filter(|node| self.map.is_active(*node));
        let of_voter = self.map.shards[&shard].voters().find_map(|node| self.fault(node, shard));
        let of_other = || active().find_map(|node| self.unfit(node).or_else(|| self.fault(node, shard)));
        of_voter
            .or_else(of_other)
            .unwrap_or_else(|| Cause::TooFewNodes(wanted.saturating_sub(active().count()).max(1)))
    }

    /// Whether a majority of these nodes can agree on something in the shard now.
    fn can_decide(&self, shard: ShardId, voters: &BTreeSet<NodeId>) -> bool {
        let alive = |node: &&NodeId| {
            let replica = (**node, shard);
            self.present.contains(node) && self.open.contains(&replica) && !self.forgetful.contains(&replica)
        };
        voters.iter().filter(alive).count() > voters.len() / 2
    }

    /// Whether a node is in the region where the shard's leader is to be.
    fn is_at_home(&self, shard: ShardId, node: NodeId) -> bool {
        let home = self.map.shards.get(&shard).and_then(|info| info.placement.home.as_ref());
        home.is_some() && self.map.nodes.get(&node).map(|node| &node.region) == home
    }
}

/// A step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Meta writes down the first voters of a shard.
    Found {
        /// The shard, which has no replicas.
        shard: ShardId,
        /// A majority of them is present.
        voters: BTreeSet<NodeId>,
    },
    /// Meta writes down that these nodes are to open a replica of the shard.
    Place {
        /// The shard.
        shard: ShardId,
        /// Who is to open one.
        nodes: Vec<NodeId>,
    },
    /// The shard's leader makes exactly these nodes the voters of the group.
    ChangeVoters {
        /// The shard.
        shard: ShardId,
        /// Whom to ask.
        leader: NodeId,
        /// The voters, all of which have a replica.
        voters: BTreeSet<NodeId>,
        /// Those that follow without a vote, for reads.
        readers: BTreeSet<NodeId>,
    },
    /// The shard's leader hands the leadership over.
    MoveLeader {
        /// The shard.
        shard: ShardId,
        /// Whom to ask.
        leader: NodeId,
        /// Who is to lead.
        target: NodeId,
    },
}

impl Step {
    /// The shard that it is about.
    pub fn shard(&self) -> ShardId {
        match self {
            Step::Found { shard, .. }
            | Step::Place { shard, .. }
            | Step::ChangeVoters { shard, .. }
            | Step::MoveLeader { shard, .. } => *shard,
        }
    }
}

/// Who is to have a replica of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// They vote.
    pub voters: BTreeSet<NodeId>,
    /// They follow without a vote, for reads.
    pub readers: BTreeSet<NodeId>,
}

/// The way from the actual state of a shard or a database to its desired one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep<S> {
    /// No step would improve it.
    Done,
    /// This step comes next.
    Step(S),
    /// An event is due by itself, which the text names.
    Waiting(&'static str),
    /// It needs an operator.
    Blocked(Problem),
}

/// The way ahead of every shard.
pub type Assessment = BTreeMap<ShardId, NextStep<Step>>;

/// Compares the members of every shard with those that it is to have.
pub fn assess(view: &View<'_>) -> Assessment {
    let wanted = spread::wanted(view);
    let next = |shard: ShardId| match wanted.get(&shard) {
        None => NextStep::Blocked(Problem::DataLost),
        Some(members) => next_of_shard(view, shard, members),
    };
    view.map.shards.keys().map(|shard| (*shard, next(*shard))).collect()
}

/// The next steps, at most one for every shard.
pub fn plan(view: &View<'_>) -> Vec<Step> {
    steps(view, &assess(view))
}

/// The steps of an assessment for shards that are not busy, and moves of leaders.
pub fn steps(view: &View<'_>, assessment: &Assessment) -> Vec<Step> {
    let due = assessment.iter().filter_map(|(shard, next)| match next {
        NextStep::Step(step) if !view.busy.contains_key(shard) => Some(step.clone()),
        _ => None,
    });
    let unsettled = assessment.iter().filter(|(_, next)| matches!(next, NextStep::Step(_) | NextStep::Waiting(_)));
    due.chain(balance::leaders(view, &unsettled.map(|(shard, _)| *shard).collect())).collect()
}

/// Looks at a map where nothing is under way and these nodes have all replicas open that were placed on them.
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
        forgetful: &BTreeSet::new(),
        lost: &BTreeSet::new(),
        slow: &BTreeSet::new(),
        busy: &BTreeMap::new(),
    })
}

/// Whether nothing is left to do where every node is present and every replica open.
pub fn is_carried_out(map: &ClusterMap) -> bool {
    with_view(map, &map.nodes.keys().copied().collect(), |view| plan(view).is_empty())
}

/// The nodes on which so many new shards with a placement begin in format 4: at home, if there is one, and the least loaded.
pub fn founders(view: &View<'_>, placement: &Placement, count: u32) -> Vec<NodeId> {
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

/// Who is to have replicas of every shard.
pub fn wanted(view: &View<'_>) -> BTreeMap<ShardId, Members> {
    spread::wanted(view)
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
    // Every first voter may bootstrap the group, so all maps until its first leader have to name the same ones.
    let is_founded = info.leader_term > 0;
    let missing = wanted.voters.union(&wanted.readers).filter(|node| !info.replicas.contains_key(node));
    let missing: Vec<NodeId> = missing.copied().collect();
    if is_founded && !missing.is_empty() {
        return NextStep::Step(Step::Place { shard, nodes: missing });
    }
    match info.leader_hint.filter(|leader| is_founded && view.present.contains(leader)) {
        None => match review::quorum_problem(view, shard) {
            Some(problem) => NextStep::Blocked(problem),
            None => bootstrap::without_room(view, shard).map_or(NextStep::Waiting("an election"), NextStep::Blocked),
        },
        Some(_) if settled(view, shard, wanted) => NextStep::Done,
        Some(leader) => change_members(view, shard, leader, wanted),
    }
}

fn change_members(view: &View<'_>, shard: ShardId, leader: NodeId, wanted: &Members) -> NextStep<Step> {
    let info = &view.map.shards[&shard];
    let votes = |node: &NodeId| info.replicas.get(node) == Some(&ReplicaRole::Voter);
    let is_open = |node: &NodeId| view.open.contains(&(*node, shard));
    // A node opens a replica only after it has saved the map, which a full disk may prevent.
    let obstacle =
        |node: &NodeId| view.fault(*node, shard).or_else(|| view.unfit(*node).filter(|_| !is_open(node)));
    let held_up = || match wanted.voters.iter().find_map(obstacle) {
        Some(cause) => NextStep::Blocked(Problem::CannotChange(cause)),
        None if wanted.voters.is_empty() => NextStep::Blocked(Problem::CannotChange(view.shortage(shard, 1))),
        None => NextStep::Waiting("a replica to be opened"),
    };
    let (mut voters, mut readers) = (wanted.voters.clone(), wanted.readers.clone());
    let late: BTreeSet<NodeId> =
        voters.iter().copied().filter(|node| !votes(node) && !is_open(node)).collect();
    if !late.is_empty() {
        // A node with a fault does not keep the others from becoming copies. Its replica follows without a vote meanwhile.
        voters = &voters - &late;
        readers.extend(&late);
        let grows = voters.len() > info.voters().count() && voters.contains(&leader);
        let is_allowed = voters.len() != 2 || voters_among(view.map, 2) == 2;
        if !grows || !is_allowed || late.iter().any(|node| obstacle(node).is_none()) {
            return held_up();
        }
    }
    if !voters.contains(&leader) {
        // The leader goes last, after it has handed over.
        let successors = voters.iter().filter(|node| view.present.contains(node) && is_open(node));
        let best = successors.min_by_key(|node| (!view.may_lead(**node), !view.is_at_home(shard, **node)));
        if let Some(target) = best.filter(|_| voters.iter().all(votes)) {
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
