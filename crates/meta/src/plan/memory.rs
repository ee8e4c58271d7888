//! Decides whether the data of a step fit on its nodes. Pure.
//!
//! A step's room is reserved from its beginning, because the map shows it: a placed replica counts with its shard's size, and a
//! slot move with the bytes that it has yet to copy. A node without a known capacity has room for everything.
//!
//! Where data may lie on disk, the capacity is that of the disk, and the *pinned* data must also fit into the node's memory.

use std::collections::{BTreeMap, BTreeSet};

use meridian_topology::{
    ClusterMap, DatabaseId, NodeCapacity, NodeId, ShardId, SlotRange, Weight, bytes_in, permille, sized_runs,
    slot_count,
};

use super::{SlotStep, View, next_slots};

/// Slots that move between two replicas of a node count once against its `maxmemory`, up to this part of it.
pub const DUPLICATES_DIVISOR: u64 = 6;
/// A step plans for this part only, because its keys may grow.
const STEP_DIVISOR: u64 = 9;
/// Slots that are new to a node leave this part of its memory free.
const MARGIN_DIVISOR: u64 = 20;
/// A replica of at most this part of a node's memory always fits.
const NEGLIGIBLE_DIVISOR: u64 = 256;

/// The memory as the nodes report it now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryFigures {
    /// The resources of each node.
    pub capacities: BTreeMap<NodeId, NodeCapacity>,
    /// The bytes of each shard's largest replica.
    pub sizes: BTreeMap<ShardId, u64>,
    /// The part of them that may lie on disk.
    pub spillable: BTreeMap<ShardId, u64>,
    /// The memory of the nodes whose capacity exceeds it.
    pub pinned_limits: BTreeMap<NodeId, u64>,
    /// The [sizes of the slots](meridian_topology::sized_runs) at both ends of slot moves.
    pub slots: BTreeMap<(DatabaseId, ShardId), Vec<u64>>,
    /// The replicas that have yet to get their shard's data, with the bytes that they have.
    pub filling: BTreeMap<(NodeId, ShardId), u64>,
    /// `maxmemory-policy` evicts any key, so the nodes are meant to be full.
    pub evicts_any_key: bool,
}

impl View<'_> {
    /// The capacity of a node, as reported or else as recorded.
    pub(crate) fn capacity(&self, node: NodeId) -> Option<NodeCapacity> {
        self.memory.capacities.get(&node).or_else(|| self.map.scaling.capacities.get(&node)).copied()
    }

    /// The memory of one replica, as reported or else as recorded.
    pub(crate) fn size(&self, shard: ShardId) -> u64 {
        self.memory
            .sizes
            .get(&shard)
            .copied()
            .unwrap_or_else(|| self.map.scaling_of(shard).weight.memory_bytes)
    }

    /// The part of [`View::size`] that cannot leave memory.
    fn pinned(&self, shard: ShardId) -> u64 {
        self.size(shard).saturating_sub(self.memory.spillable.get(&shard).copied().unwrap_or(0))
    }

    /// The recorded peak of a shard, with its present size if that is larger.
    pub(crate) fn weight(&self, shard: ShardId) -> Weight {
        let recorded = self.map.scaling_of(shard).weight;
        Weight { memory_bytes: recorded.memory_bytes.max(self.size(shard)), ..recorded }
    }

    pub(crate) fn holds(&self, node: NodeId, shard: ShardId) -> bool {
        self.map.shards.get(&shard).is_some_and(|info| info.replicas.contains_key(&node))
    }
}

/// Slots that are moving, or are the next to move.
#[derive(Clone, Debug)]
pub(crate) struct SlotTransfer {
    pub(crate) database: DatabaseId,
    pub(crate) from: ShardId,
    pub(crate) to: ShardId,
    pub(crate) runs: Vec<SlotRange>,
    pub(crate) is_begun: bool,
}

/// At most one for each database.
pub(crate) fn slot_transfers(map: &ClusterMap) -> impl Iterator<Item = SlotTransfer> {
    map.possibly_unsettled().into_iter().filter_map(|id| SlotTransfer::of(map, id))
}

impl SlotTransfer {
    pub(crate) fn of(map: &ClusterMap, database: DatabaseId) -> Option<SlotTransfer> {
        let known = map.databases.get(&database)?;
        if let Some(moving) = &known.moving {
            return Some(SlotTransfer {
                database,
                from: moving.from,
                to: moving.to,
                runs: moving.runs.clone(),
                is_begun: true,
            });
        }
        let SlotStep::Move { to, runs } = next_slots(map, database)? else { return None };
        let from = known.slots.shard_of(runs.first()?.first)?;
        Some(SlotTransfer { database, from, to, runs, is_begun: false })
    }

    /// The sizes of the database's slots on one of the two shards, if its leader has reported them.
    pub(crate) fn sizes<'v>(&self, view: &View<'v>, shard: ShardId) -> Option<&'v [u64]> {
        view.memory.slots.get(&(self.database, shard)).map(Vec::as_slice)
    }

    /// The bytes of the slots; estimated from their number until their sizes are reported.
    pub(crate) fn bytes(&self, view: &View<'_>) -> u64 {
        let estimate = || {
            let held = slot_count(&view.map.databases[&self.database].slots.runs_of(self.from));
            view.size(self.from) / u64::from(held.max(1)) * u64::from(slot_count(&self.runs))
        };
        self.sizes(view, self.from).map_or_else(estimate, |sizes| bytes_in(sizes, &self.runs))
    }

    /// The bytes that the target has imported.
    pub(crate) fn copied_bytes(&self, view: &View<'_>) -> u64 {
        if self.is_begun {
            self.sizes(view, self.to).map_or(0, |sizes| bytes_in(sizes, &self.runs))
        } else {
            0
        }
    }

    /// Whether the slots may move in several steps, between which the database has one shard more.
    pub(crate) fn is_divisible(&self, map: &ClusterMap) -> bool {
        let database = &map.databases[&self.database];
        database.limits.cross_shard.has_transactions() || database.spread > 1 || database.is_spread()
    }
}

/// The memory that each node holds or has reserved.
#[derive(Debug)]
pub(crate) struct NodeRoom<'v> {
    view: View<'v>,
    transfers: Vec<SlotTransfer>,
    held: BTreeMap<NodeId, u64>,
    /// The part of that which cannot leave memory.
    pinned: BTreeMap<NodeId, u64>,
    /// The bytes of the moves in flight that have both ends on a node.
    duplicates: BTreeMap<NodeId, u64>,
}

impl<'v> NodeRoom<'v> {
    pub(crate) fn of(view: &View<'v>) -> NodeRoom<'v> {
        let transfers = slot_transfers(view.map).collect();
        let mut room = NodeRoom {
            view: *view,
            transfers,
            held: BTreeMap::new(),
            pinned: BTreeMap::new(),
            duplicates: BTreeMap::new(),
        };
        for (shard, info) in &view.map.shards {
            for node in info.replicas.keys() {
                add(&mut room.held, *node, view.size(*shard));
                add(&mut room.pinned, *node, view.pinned(*shard));
            }
        }
        for transfer in room.transfers.iter().filter(|transfer| transfer.is_begun) {
            let bytes = transfer.bytes(view);
            for node in view.map.shards.get(&transfer.to).into_iter().flat_map(|info| info.replicas.keys()) {
                if view.holds(*node, transfer.from) {
                    add(&mut room.duplicates, *node, bytes)
                } else {
                    let left = bytes.saturating_sub(transfer.copied_bytes(view));
                    add(&mut room.held, *node, left);
                    add(&mut room.pinned, *node, left.min(view.pinned(transfer.from)));
                }
            }
        }
        room
    }

    fn held(&self, node: NodeId) -> u64 {
        self.held.get(&node).copied().unwrap_or(0)
    }

    fn capacity(&self, node: NodeId) -> Option<u64> {
        self.view.memory.capacities.get(&node).map(|capacity| capacity.memory_bytes)
    }

    /// The shards from or to which slots are being copied.
    pub(super) fn copying(&self) -> BTreeSet<ShardId> {
        let begun = self.transfers.iter().filter(|transfer| transfer.is_begun);
        begun.flat_map(|transfer| [transfer.from, transfer.to]).collect()
    }

    /// The bytes of the slots that are due at a shard, and that would be new to a node.
    pub(super) fn arriving(&self, shard: ShardId, node: NodeId) -> u64 {
        let new = self.transfers.iter().filter(|one| one.to == shard && !self.view.holds(node, one.from));
        new.map(|one| one.bytes(&self.view).saturating_sub(one.copied_bytes(&self.view)))
            .fold(0, u64::saturating_add)
    }

    /// Whether a node has a replica of a shard, or room for one. A cache may become as full as on the nodes that hold it.
    pub(super) fn fits_replica(&self, shard: ShardId, node: NodeId) -> bool {
        let pinned_limit = |node| self.view.memory.pinned_limits.get(&node).copied();
        self.view.holds(node, shard)
            || self.fits(shard, node, self.view.size(shard), &self.held, |node| self.capacity(node))
                && self.fits(shard, node, self.view.pinned(shard), &self.pinned, pinned_limit)
    }

    /// Whether `size` bytes of a shard fit beside those that a node has of `held`.
    fn fits(
        &self,
        shard: ShardId,
        node: NodeId,
        size: u64,
        held: &BTreeMap<NodeId, u64>,
        capacity_of: impl Fn(NodeId) -> Option<u64>,
    ) -> bool {
        let Some(capacity) = capacity_of(node) else { return true };
        let held = |node: NodeId| held.get(&node).copied().unwrap_or(0);
        let share = |holder: &NodeId| Some(permille(held(*holder), capacity_of(*holder)?));
        let fullest = self.view.map.shards[&shard].replicas.keys().filter_map(share).max().unwrap_or(0);
        let limit = if self.view.memory.evicts_any_key { fullest.clamp(1000, 1010) + 1 } else { 1000 };
        size <= capacity / NEGLIGIBLE_DIVISOR || permille(held(node).saturating_add(size), capacity) < limit
    }

    /// Reserves the room of a new replica.
    pub(super) fn reserve(&mut self, shard: ShardId, node: NodeId) {
        if !self.view.holds(node, shard) {
            add(&mut self.held, node, self.view.size(shard));
            add(&mut self.pinned, node, self.view.pinned(shard));
        }
    }

    /// The most bytes of slots from the shard `from` that a replica on `node` can take in one step.
    fn step_bytes(&self, from: ShardId, node: NodeId) -> u64 {
        let Some(capacity) = self.capacity(node) else { return u64::MAX };
        let of_data = self.step_within(from, node, capacity, self.held(node));
        let Some(limit) = self.view.memory.pinned_limits.get(&node) else { return of_data };
        let of_memory = self.step_within(from, node, *limit, self.pinned.get(&node).copied().unwrap_or(0));
        // Which slots have the pinned data is unknown.
        if self.view.pinned(from) <= of_memory { of_data } else { of_data.min(of_memory) }
    }

    /// The same for one capacity, of which the node has `held`.
    fn step_within(&self, from: ShardId, node: NodeId, capacity: u64, held: u64) -> u64 {
        let free = capacity.saturating_sub(held);
        if self.view.holds(node, from) {
            (capacity / STEP_DIVISOR + free / 2)
                .saturating_sub(self.duplicates.get(&node).copied().unwrap_or(0))
        } else {
            free.saturating_sub(capacity / MARGIN_DIVISOR).max(capacity / NEGLIGIBLE_DIVISOR)
        }
    }

    /// The first of `nodes` that cannot take `bytes` of slots from a shard. If `is_divisible`, a node that holds that shard can.
    pub(crate) fn first_without_room(
        &self,
        (from, bytes): (ShardId, u64),
        is_divisible: bool,
        mut nodes: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        nodes.find(|node| {
            bytes > self.step_bytes(from, *node) && !(is_divisible && self.view.holds(*node, from))
        })
    }

    /// Whether the slots that are due at a shard can never arrive on a node as it is now.
    pub(super) fn is_cramped(&self, shard: ShardId, node: NodeId) -> bool {
        let mut due = self.transfers.iter().filter(|one| one.to == shard && !one.is_begun);
        !self.duplicates.contains_key(&node)
            && due.any(|one| self.least_step(one, node) > Some(self.step_bytes(one.from, node)))
    }

    /// The room that a transfer needs on a node at once; `None` until its sizes are reported.
    fn least_step(&self, transfer: &SlotTransfer, node: NodeId) -> Option<u64> {
        let sizes = transfer.sizes(&self.view, transfer.from)?;
        if self.view.holds(node, transfer.from) && transfer.is_divisible(self.view.map) {
            sized_runs(sizes, &transfer.runs).map(|(_, bytes)| bytes).max()
        } else {
            Some(bytes_in(sizes, &transfer.runs))
        }
    }

    /// The last slots of a transfer that fit on all replicas of its target; `Ok(None)` until their sizes are reported.
    ///
    /// # Errors
    /// Names a node on which the transfer could not be completed.
    pub(super) fn next_step(&self, transfer: &SlotTransfer) -> Result<Option<Vec<SlotRange>>, NodeId> {
        let nodes = || self.view.map.shards[&transfer.to].replicas.keys().copied();
        let budget = nodes().map(|node| self.step_bytes(transfer.from, node)).min().unwrap_or(u64::MAX);
        if self.view.size(transfer.from) <= budget {
            return Ok(Some(transfer.runs.clone()));
        }
        let Some(sizes) = transfer.sizes(&self.view, transfer.from) else { return Ok(None) };
        if let Some(node) = nodes()
            .find(|node| self.least_step(transfer, *node) > Some(self.step_bytes(transfer.from, *node)))
        {
            return Err(node);
        }
        let mut bytes = 0_u64;
        let fitting = sized_runs(sizes, &transfer.runs).rev().take_while(|(_, more)| {
            bytes = bytes.saturating_add(*more);
            bytes <= budget
        });
        let first = fitting.last().map(|(run, _)| run.first).unwrap_or_default();
        let runs = transfer.runs.iter().filter(|run| run.last >= first);
        Ok(Some(runs.map(|run| SlotRange { first: run.first.max(first), ..*run }).collect()))
    }

    /// Whether other slots are being copied within a node, whose room will be free again.
    pub(super) fn has_duplicates(&self, node: NodeId) -> bool {
        self.duplicates.contains_key(&node)
    }
}

fn add(sums: &mut BTreeMap<NodeId, u64>, node: NodeId, bytes: u64) {
    let sum = sums.entry(node).or_default();
    *sum = sum.saturating_add(bytes);
}
