//! Chooses the nodes that hold the replicas of every shard.
//!
//! A current voter stays unless its node is lost, drained or leaving, replacing it improves the spread over regions or
//! zones, or replica counts are uneven. New replicas go only to nodes that are present and have disk space.
//!
//! Counts are evened out in every mode but `paused`, the heaviest shards first, as far as that does not raise the
//! [imbalance](NodeUsages::imbalance_change). Such a move needs a node with memory to spare. A replica that is missing, or that the
//! placement asks for, only has to [fit](NodeRoom::fits_replica).

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
};

use meridian_topology::{
    NODE_MEMORY_PERMILLE_MAX, NodeId, Region, Relocation, ReplicaRole, ScalingMode, ShardId, ShardInfo,
    Survive, Weight, Zone,
};

use super::{Members, NodeRoom, NodeTrouble, NodeUsage, NodeUsages, Resource, View};

/// How well a set of voters is placed. Compared lexicographically; greater is better.
type PlacementQuality = [usize; 4];
/// Ranks the replacement of a voter by: placement quality, whether the new node already has a replica and votes, whether it has
/// memory to spare, how many more replicas the old node has, the imbalance, and whether the old node is not the leader.
type ReplacementScore = (PlacementQuality, Option<bool>, bool, usize, Reverse<i128>, bool);

/// The members that a shard should have, as far as they are possible.
pub(super) struct WantedMembers {
    pub(super) members: Members,
    /// The number of voters if every node had room.
    pub(super) voters_possible: usize,
    /// A node that should get a replica, and lacks the memory.
    pub(super) lacks_room: Option<NodeId>,
}

pub(super) fn wanted(view: &View<'_>) -> BTreeMap<ShardId, WantedMembers> {
    let mut spread = ReplicaPlacer::new(view);
    let mut shards: Vec<_> = groups(view).map(|shard| (shard, spread.keep(shard))).collect();
    for (shard, voters) in &shards {
        if shard.counts() {
            spread.count(voters.iter());
        }
    }
    // A change of this order may take a begun move's node for another shard, so only the magnitudes count.
    shards.sort_by_key(|(ShardVoters { weight, .. }, _)| {
        Reverse(((weight.memory_bytes >> 20).checked_ilog2(), (weight.busy_permille() / 50).checked_ilog2()))
    });
    let mut members = BTreeMap::new();
    for (shard, mut voters) in shards {
        // At most one lost voter stays, if no node can replace it. Keeping it costs nothing, since the odd group
        // tolerates no fewer failures than the even one without it. Keeping two would tolerate one failure fewer.
        let waited_for = spread.lost(shard.info).find(|node| !voters.contains(node));
        let size_with = |additions: usize| {
            shard
                .size
                .min(view.map.group_size_for(voters.len() + additions + usize::from(waited_for.is_some())))
        };
        let voters_possible = size_with(spread.additions(shard, &voters).count());
        let size =
            size_with(spread.additions(shard, &voters).filter(|node| spread.fits(shard, *node)).count());
        while voters.len() < size && spread.add(shard, &mut voters) {}
        let full = spread
            .additions(shard, &voters)
            .filter(|node| voters.len() < voters_possible && !spread.fits(shard, *node));
        let lacks_room =
            full.max_by_key(|node| (spread.quality(shard, &(&voters | &[*node].into())), Reverse(*node)));
        spread.lacks_room = lacks_room;
        if voters.len() < size {
            voters.extend(waited_for);
        }
        spread.evacuate(shard, &mut voters);
        spread.relocate(shard, &mut voters);
        while spread.improve(shard, &mut voters) {}
        let readers = spread.readers(shard, &voters);
        spread.count(readers.iter());
        for node in readers.iter() {
            spread.reserve(shard, *node);
        }
        let lacks_room = spread.lacks_room.take();
        members.insert(
            shard.id,
            WantedMembers { members: Members { voters, readers }, voters_possible, lacks_room },
        );
    }
    members
}

fn groups<'a>(view: &'a View<'_>) -> impl Iterator<Item = ShardVoters<'a>> {
    let nodes = usable_nodes(view);
    view.map
        .shards
        .iter()
        .filter(|(_, info)| !info.abandoned)
        .map(move |(id, info)| ShardVoters::new(view, *id, info, nodes))
}

fn usable_nodes(view: &View<'_>) -> usize {
    // Nodes that hold a replica count too: a new meta leader has not received every node's report yet.
    let holds = |node: &NodeId| view.map.shards.values().any(|info| info.replicas.contains_key(node));
    let active = view.map.nodes.keys().filter(|node| view.map.is_active(**node));
    active.filter(|node| view.present.contains(node) || holds(node)).count()
}

pub(super) fn voters_per_shard(view: &View<'_>, most: usize) -> usize {
    view.map.group_size_for(usable_nodes(view).min(most))
}

/// Whether the planner would carry out the move of a replica: all voters work, and the shard stays as well spread. A read replica
/// stays in its region.
pub(crate) fn may_relocate(view: &View<'_>, id: ShardId, relocation: Relocation) -> bool {
    let info = &view.map.shards[&id];
    let mut placer = ReplicaPlacer::new(view);
    let shard = ShardVoters::new(view, id, info, usable_nodes(view));
    let voters: BTreeSet<NodeId> = info.voters().collect();
    let region = |node: NodeId| view.map.nodes.get(&node).map(|node| &node.region);
    let may_swap = placer.may_swap(shard, &voters, relocation);
    let mut moves_reader = || {
        placer.readers(shard, &voters).contains(&relocation.from)
            && region(relocation.from) == region(relocation.to)
            && placer.candidates(shard, &voters).any(|node| node == relocation.to)
            && placer.fits(shard, relocation.to)
    };
    !info.replicas.contains_key(&relocation.to)
        && view.copies(id).eq(info.voters())
        && (may_swap || moves_reader())
}

/// The voters that remain after the loss of the largest failure domain, up to a majority of `size`. 0 with fewer than three
/// domains, where no spread survives that loss.
fn survivors<D>(domains: &BTreeMap<D, usize>, size: usize) -> usize {
    let left = domains.values().sum::<usize>() - domains.values().max().copied().unwrap_or_default();
    if domains.len() < 3 { 0 } else { left.min(size / 2 + 1) }
}

/// Rounds down to an odd number: an even group tolerates no more failures than one with a voter fewer, and its writes
/// wait for more voters.
fn odd(voters: usize) -> usize {
    let voters = voters.max(1);
    voters - (1 - voters % 2)
}

/// A shard for which voters are being chosen.
#[derive(Clone, Copy)]
struct ShardVoters<'a> {
    id: ShardId,
    info: &'a ShardInfo,
    /// The desired number of voters, if enough nodes are available.
    size: usize,
    /// Whether voters may move just to balance replica counts.
    evens_out: bool,
    weight: Weight,
    /// The move that a decision has asked for.
    relocation: Option<Relocation>,
}

impl<'a> ShardVoters<'a> {
    fn new(view: &View<'_>, id: ShardId, info: &'a ShardInfo, usable_nodes: usize) -> ShardVoters<'a> {
        let most = view.map.requested_voters(&info.placement);
        let size = view.map.group_size_for(usable_nodes.min(most));
        // A cluster with fewer nodes than voters is still growing: the next node would undo any rebalancing.
        let is_grown = size >= odd(most);
        let relocation = view.map.scaling_of(id).relocation;
        let evens_out = is_grown && relocation.is_none() && view.map.scaling.mode != ScalingMode::Paused;
        ShardVoters { id, info, size, evens_out, weight: view.weight(id), relocation }
    }

    /// Whether the shard counts towards a node's load. The meta group does not, because it is small.
    fn counts(&self) -> bool {
        self.id != ShardId::META
    }

    /// The usage that leaves a node with its replica.
    fn usage_on(&self, node: NodeId) -> NodeUsage {
        let leading = (self.info.leader_hint == Some(node)).then(|| NodeUsage::of_leader(self.weight));
        NodeUsage::of_replica(self.weight).plus(leading.unwrap_or_default())
    }
}

struct ReplicaPlacer<'a> {
    view: &'a View<'a>,
    /// The number of data replicas on each node in the plan so far.
    load: BTreeMap<NodeId, usize>,
    /// The usage of each node after the plan so far.
    usages: NodeUsages,
    /// The memory of each node with the replicas that it gets. Those that it loses stay for a while.
    room: NodeRoom<'a>,
    /// The shards from or to which slots are being copied.
    copying: BTreeSet<ShardId>,
    /// For the current shard, as in [`WantedMembers`].
    lacks_room: Option<NodeId>,
}

impl<'a> ReplicaPlacer<'a> {
    fn new(view: &'a View<'a>) -> ReplicaPlacer<'a> {
        let room = NodeRoom::of(view);
        let copying = room.copying();
        ReplicaPlacer {
            view,
            load: BTreeMap::new(),
            usages: NodeUsages::of(view),
            room,
            copying,
            lacks_room: None,
        }
    }

    /// The current voters that stay: those on usable nodes, minus any surplus.
    fn keep(&self, shard: ShardVoters<'_>) -> BTreeSet<NodeId> {
        let info = shard.info;
        let stays = |node: &NodeId| self.may_hold(shard.id, *node) && !self.view.lost.contains(node);
        let mut voters: BTreeSet<NodeId> = info.voters().filter(stays).collect();
        while voters.len() > shard.size {
            let drop = voters.iter().copied().max_by_key(|node| {
                let mut rest = voters.clone();
                rest.remove(node);
                let leads = info.leader_hint == Some(*node);
                let absent = !self.view.may_get_replicas(*node);
                let leaves = shard.relocation.is_some_and(|relocation| relocation.from == *node);
                (absent, self.quality(shard, &rest), leaves, self.regions(&rest), !leads, *node)
            });
            voters.remove(&drop.expect("more than one voter"));
        }
        voters
    }

    fn count<'n>(&mut self, nodes: impl Iterator<Item = &'n NodeId>) {
        for node in nodes {
            *self.load.entry(*node).or_default() += 1;
        }
    }

    fn load(&self, node: NodeId) -> usize {
        self.load.get(&node).copied().unwrap_or_default()
    }

    /// The usage that a node gains with a replica of the shard, and with the slots that are due there.
    fn gain(&self, shard: ShardVoters<'_>, node: NodeId) -> NodeUsage {
        let memory_bytes = self.view.size(shard.id).saturating_add(self.room.arriving(shard.id, node));
        if shard.info.replicas.contains_key(&node) {
            NodeUsage::default()
        } else {
            NodeUsage::of_replica(
                shard.weight.combine(Weight { memory_bytes, ..Weight::default() }, u64::max),
            )
        }
    }

    /// The shares of a node's memory and processor that it uses with a replica of the shard, in thousandths.
    fn shares_with(&self, shard: ShardVoters<'_>, node: NodeId) -> [u32; 2] {
        Resource::ALL.map(|resource| self.usages.permille_with(node, resource, self.gain(shard, node)))
    }

    /// Whether a replica fits on a node. A new shard is empty.
    fn fits(&self, shard: ShardVoters<'_>, node: NodeId) -> bool {
        shard.info.leader_term == 0 || self.room.fits_replica(shard.id, node)
    }

    /// Ranks the nodes for a new replica; lower is better. By memory to spare, then by weights in tenths, then by count.
    fn rank(&self, shard: ShardVoters<'_>, node: NodeId) -> (bool, u32, usize, NodeId) {
        let [memory, processor] = self.shares_with(shard, node);
        (memory > NODE_MEMORY_PERMILLE_MAX, memory.max(processor) / 100, self.load(node), node)
    }

    /// Counts a replica that a node gets in the plan.
    fn reserve(&mut self, shard: ShardVoters<'_>, node: NodeId) {
        self.usages.add(node, self.gain(shard, node));
        self.room.reserve(shard.id, node);
    }

    /// The number of regions with a voter. With a home region it is no part of the quality, but balancing must not lower it.
    fn regions(&self, voters: &BTreeSet<NodeId>) -> usize {
        let nodes = voters.iter().filter_map(|node| self.view.map.nodes.get(node));
        nodes.map(|node| &node.region).collect::<BTreeSet<_>>().len()
    }

    /// Makes a node a voter in the plan.
    fn assign(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>, node: NodeId) {
        voters.insert(node);
        self.reserve(shard, node);
        *self.load.entry(node).or_default() += usize::from(shard.counts());
    }

    /// Takes a voter out of the plan.
    fn unassign(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>, node: NodeId) {
        voters.remove(&node);
        self.usages.remove(node, shard.usage_on(node));
        self.load.entry(node).and_modify(|load| *load -= usize::from(shard.counts()));
    }

    fn may_swap(
        &self,
        shard: ShardVoters<'_>,
        voters: &BTreeSet<NodeId>,
        Relocation { from, to }: Relocation,
    ) -> bool {
        let swapped = voters.iter().map(|node| if *node == from { to } else { *node }).collect();
        voters.contains(&from)
            && self.candidates(shard, voters).any(|node| node == to)
            && self.fits(shard, to)
            && (self.quality(shard, &swapped), self.regions(&swapped))
                >= (self.quality(shard, voters), self.regions(voters))
    }

    /// Replaces the voter that a decision moves, while the target can take it and the spread stays as good.
    fn relocate(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>) {
        if let Some(relocation) =
            shard.relocation.filter(|relocation| self.may_swap(shard, voters, *relocation))
        {
            self.unassign(shard, voters, relocation.from);
            self.assign(shard, voters, relocation.to);
        }
    }

    /// Whether a node is eligible for a replica of the shard, regardless of its liveness.
    fn may_hold(&self, shard: ShardId, node: NodeId) -> bool {
        // A replica that has lost acknowledged data must be removed before the node gets a new one.
        self.view.map.is_active(node) && !self.view.lost_acked_data.contains(&(node, shard))
    }

    /// Voters that are lost and would be used again if they came back.
    fn lost<'c>(&'c self, info: &'c ShardInfo) -> impl Iterator<Item = NodeId> + 'c {
        info.voters().filter(|node| self.view.lost.contains(node) && self.view.map.is_active(*node))
    }

    fn candidates<'c>(
        &'c self,
        shard: ShardVoters<'c>,
        voters: &'c BTreeSet<NodeId>,
    ) -> impl Iterator<Item = NodeId> + 'c {
        let free = move |node: &NodeId| {
            !voters.contains(node) && self.may_hold(shard.id, *node) && self.view.may_get_replicas(*node)
        };
        self.view.present.iter().copied().filter(free)
    }

    /// Nodes that may become voters: the present candidates, and silent nodes that already have a replica. Those may
    /// be back soon, and keep the data they have received.
    fn additions<'c>(
        &'c self,
        shard: ShardVoters<'c>,
        voters: &'c BTreeSet<NodeId>,
    ) -> impl Iterator<Item = NodeId> + 'c {
        let silent = move |node: &NodeId| {
            !voters.contains(node)
                && !self.view.present.contains(node)
                && !self.view.lost.contains(node)
                && self.may_hold(shard.id, *node)
        };
        self.candidates(shard, voters).chain(shard.info.replicas.keys().copied().filter(silent))
    }

    /// Adds the node that spreads the voters best, a silent one only if there is no other. Ties go to a node that
    /// already has a replica, then to the least loaded. Returns whether a node was added.
    fn add(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>) -> bool {
        let best = self.additions(shard, voters).filter(|node| self.fits(shard, *node)).max_by_key(|node| {
            let mut with = voters.clone();
            with.insert(*node);
            let present = self.view.present.contains(node);
            let placed = shard.info.replicas.contains_key(node);
            (present, self.quality(shard, &with), placed, Reverse(self.rank(shard, *node)))
        });
        let Some(node) = best else { return false };
        self.assign(shard, voters, node);
        true
    }

    /// Replaces the voters whose disk has been full for long, as far as other nodes have room.
    fn evacuate(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>) {
        let is_overdue = |node: &NodeId| self.view.troubles.get(node) == Some(&NodeTrouble::DiskFullForLong);
        for full in voters.iter().copied().filter(is_overdue).collect::<Vec<_>>() {
            if self.candidates(shard, voters).any(|node| self.fits(shard, node)) {
                self.unassign(shard, voters, full);
                self.add(shard, voters);
            }
        }
    }

    /// Replaces one voter if that improves the spread. Or if it keeps the spread, and evens out the counts or lets slots arrive.
    /// Returns whether a voter was replaced.
    fn improve(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>) -> bool {
        let now = self.quality(shard, voters);
        // These first parts of the quality are the administrator's order, which needs no memory to spare.
        let asked = match shard.info.placement.survive {
            Survive::Zone => usize::from(shard.info.placement.home.is_some()),
            Survive::Region => 2,
        };
        let mut best: Option<(ReplacementScore, NodeId, NodeId)> = None;
        let mut lacks_room = None;
        for old in voters.iter().copied().filter(|old| self.view.present.contains(old)) {
            for new in self.candidates(shard, voters) {
                let mut swapped = voters.clone();
                swapped.remove(&old);
                swapped.insert(new);
                let quality = self.quality(shard, &swapped);
                let is_asked = quality[..asked] > now[..asked];
                if !self.fits(shard, new) {
                    lacks_room = lacks_room.or(is_asked.then_some(new));
                    continue;
                }
                // Prefer an existing voter, or two replicas would alternate forever as the successor of a leader.
                let placed = shard.info.replicas.get(&new).map(|role| *role == ReplicaRole::Voter);
                let relief = if shard.counts() { self.load(old).saturating_sub(self.load(new)) } else { 0 };
                let between = Relocation { from: old, to: new };
                // Once a move has begun, changing figures do not take it back.
                let moved = if placed.is_some() { NodeUsage::default() } else { shard.usage_on(old) };
                let imbalance = self.usages.imbalance_change(moved, between);
                let has_spare = self.usages.has_spare_memory(self.gain(shard, new), between);
                let is_better = match quality.cmp(&now) {
                    Ordering::Greater => {
                        is_asked
                            || has_spare
                            || self.shares_with(shard, new)[0] <= self.usages.permille(old, Resource::Memory)
                    }
                    Ordering::Equal if self.regions(&swapped) >= self.regions(voters) => {
                        let may_even =
                            shard.evens_out && (placed.is_some() || !self.copying.contains(&shard.id));
                        let evens = may_even && relief >= 2 && has_spare && imbalance <= 0;
                        let is_cramped = |node| self.room.is_cramped(shard.id, node);
                        (evens || is_cramped(old)) && !is_cramped(new)
                    }
                    Ordering::Equal | Ordering::Less => false,
                };
                let score = (
                    quality,
                    placed,
                    has_spare,
                    relief,
                    Reverse(imbalance),
                    shard.info.leader_hint != Some(old),
                );
                if is_better && best.is_none_or(|(most, _, _)| score > most) {
                    best = Some((score, old, new));
                }
            }
        }
        let Some((_, old, new)) = best else {
            self.lacks_room = self.lacks_room.or(lacks_room);
            return false;
        };
        self.unassign(shard, voters, old);
        self.assign(shard, voters, new);
        true
    }

    /// Chooses a learner for each read region without a voter: the target of a relocation, a node that already has a replica,
    /// or else the least loaded.
    fn readers(&mut self, shard: ShardVoters<'_>, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let view = self.view;
        let region = |node: &NodeId| view.map.nodes.get(node).map(|node| &node.region);
        let with_voters: BTreeSet<_> = voters.iter().filter_map(region).collect();
        let mut readers = BTreeSet::new();
        for wanted in shard.info.placement.read_regions.iter().filter(|region| !with_voters.contains(region))
        {
            // An existing learner stays through a short silence.
            let free = view.present.iter().filter(|node| view.may_get_replicas(**node));
            let there = shard.info.replicas.keys().chain(free).copied().filter(|node| {
                region(node) == Some(wanted) && self.may_hold(shard.id, *node) && !view.lost.contains(node)
            });
            let best = there.min_by_key(|node| {
                (
                    !self.fits(shard, *node),
                    shard.relocation.is_none_or(|relocation| relocation.to != *node),
                    !shard.info.replicas.contains_key(node),
                    self.rank(shard, *node),
                )
            });
            match best {
                Some(node) if !self.fits(shard, node) => self.lacks_room = Some(node),
                best => readers.extend(best),
            }
        }
        readers
    }

    /// Scores a set of voters. Without a home region, more regions are better. With one, voters belong there, so that
    /// writes stay in the region. To survive the loss of a region, as many voters as possible (up to a majority) must
    /// remain without the largest region, and just under a majority is at home. Last, a majority should remain without the
    /// largest zone.
    fn quality(&self, shard: ShardVoters<'_>, voters: &BTreeSet<NodeId>) -> PlacementQuality {
        let nodes = || voters.iter().filter_map(|node| self.view.map.nodes.get(node));
        let mut places: BTreeMap<(&Region, &Zone), usize> = BTreeMap::new();
        nodes().for_each(|node| *places.entry((&node.region, &node.zone)).or_default() += 1);
        let after_zone = survivors(&places, shard.size);
        let mut regions: BTreeMap<&Region, usize> = BTreeMap::new();
        nodes().for_each(|node| *regions.entry(&node.region).or_default() += 1);
        let placement = &shard.info.placement;
        let home = placement.home.as_ref();
        let at_home = home.and_then(|home| regions.get(home)).copied().unwrap_or_default();
        match placement.survive {
            Survive::Zone if home.is_none() => {
                [regions.len(), survivors(&regions, shard.size), places.len(), after_zone]
            }
            Survive::Zone => {
                let zones = places.keys().filter(|(region, _)| Some(*region) == home).count();
                [at_home, zones, places.len(), after_zone]
            }
            Survive::Region => {
                let left = voters.len() - regions.values().max().copied().unwrap_or_default();
                let majority = shard.size / 2 + 1;
                let second = if home.is_some() { at_home.min(shard.size / 2) } else { regions.len() };
                [left.min(majority), second, places.len(), after_zone]
            }
        }
    }
}
