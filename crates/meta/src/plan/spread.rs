//! Chooses the nodes that hold the replicas of every shard.
//!
//! A current voter stays unless its node is lost, drained or leaving, replacing it improves the spread over regions or
//! zones, or replica counts are uneven. New replicas go only to nodes that are present and have disk space.
//!
//! Counts are evened out only for light shards. A replica of a heavy shard moves when the map asks for its relocation. A working
//! replica moves only to a node with memory to spare. A missing one, and one that the placement asks for, prefers such a node,
//! and takes any other if there is none.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
};

use meridian_topology::{
    NODE_MEMORY_PERMILLE_MAX, NodeId, Region, Relocation, ReplicaRole, ShardId, ShardInfo, ShardScaling,
    Survive, Zone,
};

use super::{Members, NodeTrouble, NodeUsage, View};

/// How well a set of voters is placed. Compared lexicographically; greater is better.
type PlacementQuality = [usize; 4];
/// Ranks the replacement of a voter by: placement quality, whether the new node has room, how many more replicas the old node has, whether the new
/// node already has a replica and votes, and whether the old node is not the leader.
type ReplacementScore = (PlacementQuality, bool, usize, Option<bool>, bool);

pub(super) fn wanted(view: &View<'_>) -> BTreeMap<ShardId, Members> {
    let mut spread = ReplicaPlacer { view, load: BTreeMap::new(), usage: NodeUsage::of_nodes(view.map) };
    let mut wanted: BTreeMap<ShardId, BTreeSet<NodeId>> = BTreeMap::new();
    for shard in groups(view) {
        wanted.insert(shard.id, spread.keep(shard));
    }
    for shard in groups(view).filter(ShardVoters::counts) {
        spread.count(&wanted[&shard.id]);
    }
    let mut members = BTreeMap::new();
    for shard in groups(view) {
        let mut voters = wanted.remove(&shard.id).unwrap_or_default();
        // At most one lost voter stays, if no node can replace it. Keeping it costs nothing, since the odd group
        // tolerates no fewer failures than the even one without it. Keeping two would tolerate one failure fewer.
        let waited_for = spread.lost(shard.info).find(|node| !voters.contains(node));
        let possible =
            voters.len() + spread.additions(shard, &voters).count() + usize::from(waited_for.is_some());
        let size = shard.size.min(view.map.group_size_for(possible));
        while voters.len() < size && spread.add(shard, &mut voters) {}
        if voters.len() < size {
            voters.extend(waited_for);
        }
        spread.evacuate(shard, &mut voters);
        spread.relocate(shard, &mut voters);
        while spread.improve(shard, &mut voters) {}
        let readers = spread.readers(shard, &voters);
        spread.count(&readers);
        for node in &readers {
            spread.usage.insert(*node, spread.usage_with(shard, *node));
        }
        members.insert(shard.id, Members { voters, readers });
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
    let placer = ReplicaPlacer { view, load: BTreeMap::new(), usage: BTreeMap::new() };
    let shard = ShardVoters::new(view, id, info, usable_nodes(view));
    let voters: BTreeSet<NodeId> = info.voters().collect();
    let region = |node: NodeId| view.map.nodes.get(&node).map(|node| &node.region);
    let moves_reader = || {
        placer.readers(shard, &voters).contains(&relocation.from)
            && region(relocation.from) == region(relocation.to)
            && placer.candidates(shard, &voters).any(|node| node == relocation.to)
    };
    !info.replicas.contains_key(&relocation.to)
        && view.copies(id).eq(info.voters())
        && (placer.may_swap(shard, &voters, relocation) || moves_reader())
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
    scaling: ShardScaling,
}

impl<'a> ShardVoters<'a> {
    fn new(view: &View<'_>, id: ShardId, info: &'a ShardInfo, usable_nodes: usize) -> ShardVoters<'a> {
        let most = view.map.requested_voters(&info.placement);
        let size = view.map.group_size_for(usable_nodes.min(most));
        // A cluster with fewer nodes than voters is still growing: the next node would undo any rebalancing.
        ShardVoters { id, info, size, evens_out: size >= odd(most), scaling: view.map.scaling_of(id) }
    }

    /// Whether the shard counts towards a node's load. The meta group does not, because it is small, and a heavy shard is
    /// balanced by its weight.
    fn counts(&self) -> bool {
        self.id != ShardId::META && self.scaling.leader.is_none() && self.scaling.relocation.is_none()
    }
}

struct ReplicaPlacer<'a> {
    view: &'a View<'a>,
    /// The number of data replicas on each node in the plan so far.
    load: BTreeMap<NodeId, usize>,
    /// The usage of each node, with the replicas that it gets in the plan so far. Those that it loses stay for a while.
    usage: BTreeMap<NodeId, NodeUsage>,
}

impl ReplicaPlacer<'_> {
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
                let leaves = shard.scaling.relocation.is_some_and(|relocation| relocation.from == *node);
                (absent, self.quality(shard, &rest), leaves, self.regions(&rest), !leads, *node)
            });
            voters.remove(&drop.expect("more than one voter"));
        }
        voters
    }

    fn count(&mut self, voters: &BTreeSet<NodeId>) {
        for node in voters {
            *self.load.entry(*node).or_default() += 1;
        }
    }

    fn load(&self, node: NodeId) -> usize {
        self.load.get(&node).copied().unwrap_or_default()
    }

    /// The usage of a node if it has a replica of the shard.
    fn usage_with(&self, shard: ShardVoters<'_>, node: NodeId) -> NodeUsage {
        let usage = self.usage.get(&node).copied().unwrap_or_default();
        if shard.info.replicas.contains_key(&node) {
            usage
        } else {
            usage.plus(NodeUsage::of_replica(shard.scaling.weight))
        }
    }

    /// The shares of a node's memory and processor that it uses with a replica of the shard, in thousandths.
    fn shares_with(&self, shard: ShardVoters<'_>, node: NodeId) -> (u32, u32) {
        let usage = self.usage_with(shard, node);
        let capacity = self.view.map.scaling.capacities.get(&node);
        capacity.map_or((0, 0), |capacity| {
            (usage.memory_permille(*capacity), usage.processor_permille(*capacity))
        })
    }

    /// Whether a node has memory to spare for a replica. The memory of a shard may exceed its weight by a quarter.
    fn has_room(&self, shard: ShardVoters<'_>, node: NodeId) -> bool {
        let scaling = &self.view.map.scaling;
        // The capacity of a new node is recorded within seconds.
        let is_unknown = scaling.mode.uses_weights()
            && shard.scaling.weight.memory_bytes > 0
            && !scaling.capacities.contains_key(&node);
        shard.info.replicas.contains_key(&node)
            || !is_unknown && self.shares_with(shard, node).0 <= NODE_MEMORY_PERMILLE_MAX * 4 / 5
    }

    /// The number of regions with a voter. With a home region it is no part of the quality, but balancing must not lower it.
    fn regions(&self, voters: &BTreeSet<NodeId>) -> usize {
        let nodes = voters.iter().filter_map(|node| self.view.map.nodes.get(node));
        nodes.map(|node| &node.region).collect::<BTreeSet<_>>().len()
    }

    /// Makes a node a voter in the plan.
    fn assign(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>, node: NodeId) {
        voters.insert(node);
        self.usage.insert(node, self.usage_with(shard, node));
        *self.load.entry(node).or_default() += usize::from(shard.counts());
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
            && (self.quality(shard, &swapped), self.regions(&swapped))
                >= (self.quality(shard, voters), self.regions(voters))
    }

    /// Replaces the voter that a decision moves, while the target can take it and the spread stays as good.
    fn relocate(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>) {
        if let Some(relocation) =
            shard.scaling.relocation.filter(|relocation| self.may_swap(shard, voters, *relocation))
        {
            voters.remove(&relocation.from);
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
    /// already has a replica, then to the least loaded: by weights in tenths, then by count. Returns whether a node was added.
    fn add(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>) -> bool {
        let best = self.additions(shard, voters).max_by_key(|node| {
            let mut with = voters.clone();
            with.insert(*node);
            let present = self.view.present.contains(node);
            let placed = shard.info.replicas.contains_key(node);
            let (memory, processor) = self.shares_with(shard, *node);
            let load = (!self.has_room(shard, *node), memory.max(processor) / 100, self.load(*node), *node);
            (present, self.quality(shard, &with), placed, Reverse(load))
        });
        let Some(node) = best else { return false };
        self.assign(shard, voters, node);
        true
    }

    /// Replaces the voters whose disk has been full for long, as far as other nodes have room.
    fn evacuate(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>) {
        let is_overdue = |node: &NodeId| self.view.troubles.get(node) == Some(&NodeTrouble::DiskFullForLong);
        for full in voters.iter().copied().filter(is_overdue).collect::<Vec<_>>() {
            if self.candidates(shard, voters).next().is_some() {
                voters.remove(&full);
                self.load.entry(full).and_modify(|load| *load -= usize::from(shard.counts()));
                self.add(shard, voters);
            }
        }
    }

    /// Replaces one voter if that improves the spread, or keeps it and the new node has at least two replicas fewer.
    /// Returns whether a voter was replaced.
    fn improve(&mut self, shard: ShardVoters<'_>, voters: &mut BTreeSet<NodeId>) -> bool {
        let now = self.quality(shard, voters);
        // These first parts of the quality are the administrator's order, which memory does not hold up.
        let asked = match shard.info.placement.survive {
            Survive::Zone => usize::from(shard.info.placement.home.is_some()),
            Survive::Region => 2,
        };
        let mut best: Option<(ReplacementScore, NodeId, NodeId)> = None;
        for old in voters.iter().copied().filter(|old| self.view.present.contains(old)) {
            for new in self.candidates(shard, voters) {
                let mut swapped = voters.clone();
                swapped.remove(&old);
                swapped.insert(new);
                let quality = self.quality(shard, &swapped);
                let relief = if shard.counts() { self.load(old).saturating_sub(self.load(new)) } else { 0 };
                let has_room = self.has_room(shard, new);
                let is_better = match quality.cmp(&now) {
                    Ordering::Greater => quality[..asked] > now[..asked] || has_room,
                    Ordering::Equal => {
                        relief >= 2
                            && shard.evens_out
                            && has_room
                            && self.regions(&swapped) >= self.regions(voters)
                    }
                    Ordering::Less => false,
                };
                if !is_better {
                    continue;
                }
                // Prefer an existing voter, or two replicas would alternate forever as the successor of a leader.
                let placed = shard.info.replicas.get(&new).map(|role| *role == ReplicaRole::Voter);
                let score = (quality, has_room, relief, placed, shard.info.leader_hint != Some(old));
                if best.is_none_or(|(most, _, _)| score > most) {
                    best = Some((score, old, new));
                }
            }
        }
        let Some((_, old, new)) = best else { return false };
        voters.remove(&old);
        *self.load.entry(old).or_default() -= usize::from(shard.counts());
        self.assign(shard, voters, new);
        true
    }

    /// Chooses a learner for each read region without a voter: the target of a relocation, a node that already has a replica,
    /// or else the least loaded.
    fn readers(&self, shard: ShardVoters<'_>, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let region = |node: &NodeId| self.view.map.nodes.get(node).map(|node| &node.region);
        let with_voters: BTreeSet<_> = voters.iter().filter_map(region).collect();
        let regions = shard.info.placement.read_regions.iter().filter(|region| !with_voters.contains(region));
        let reader = |wanted: &Region| {
            let fits = |node: &NodeId| {
                region(node) == Some(wanted)
                    && self.may_hold(shard.id, *node)
                    && !self.view.lost.contains(node)
            };
            // An existing learner stays through a short silence.
            let held = shard.info.replicas.keys().copied().filter(fits);
            let has_room = |node: &NodeId| self.view.may_get_replicas(*node);
            let all = held.chain(self.view.present.iter().copied().filter(fits).filter(has_room));
            all.min_by_key(|node| {
                (
                    shard.scaling.relocation.is_none_or(|relocation| relocation.to != *node),
                    !shard.info.replicas.contains_key(node),
                    !self.has_room(shard, *node),
                    self.load(*node),
                    *node,
                )
            })
        };
        regions.filter_map(reader).collect()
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
