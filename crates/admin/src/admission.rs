//! Decides whether bulk data fits into the memory of the nodes, so that loading it evicts nothing and makes no other database
//! refuse writes. Restores, imports and the assessment of a migration share these rules.
//!
//! The data's [`Footprint`] must be [admitted](NodeMemory::admit) before the first write. Clients go on writing meanwhile, so
//! the writer spends a [`WriteCredit`], reads the nodes again whenever that is used up, and stops short of a limit.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::clock::Instant;
use meridian_topology::{
    Database, Limits, NodeCapacity, NodeId, SIZED_SLOTS, SLOT_COUNT, ShardId, Slot, SlotMap, SlotRange,
    have_slot, units::size,
};

use crate::{AdminError, ClusterClient};

/// Data is admitted up to the first share of a node's memory, and stopped at the second, in percent.
const ADMITTED_PERCENT: u64 = 95;
const STOPPED_PERCENT: u64 = 98;
/// Between two readings, a writer spends at most this part of a node's room. A key takes several times its encoded size, and
/// many databases may be filled at once.
pub const NODE_CREDIT_DIVISOR: u64 = 64;
const READING_PERIOD: Duration = Duration::from_secs(1);
/// How long a node may take to report its memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Sizes are kept for groups of this many slots. Hash tags may put most keys into one.
const GROUP_SLOTS: usize = SIZED_SLOTS as usize;
const GROUPS: usize = SLOT_COUNT as usize / GROUP_SLOTS;

/// Bytes on each of some shards.
pub type ShardBytes = BTreeMap<ShardId, u64>;

/// The bytes by which a database grows in each group of slots.
#[derive(Clone, Debug)]
pub struct Footprint(Vec<u64>);

impl Default for Footprint {
    fn default() -> Footprint {
        Footprint::even(0)
    }
}

impl Footprint {
    /// Spreads this many bytes evenly.
    pub fn even(bytes: u64) -> Footprint {
        Footprint(vec![bytes / GROUPS as u64; GROUPS])
    }

    /// Adds bytes to the group of a slot.
    pub fn add(&mut self, slot: Slot, bytes: u64) {
        let group = &mut self.0[slot.index() / GROUP_SLOTS];
        *group = group.saturating_add(bytes);
    }

    /// The footprint with the same distribution and about `bytes` in all. An empty one stays empty.
    #[must_use]
    pub fn scaled_to(&self, bytes: u64) -> Footprint {
        let sum = u128::from(self.bytes().max(1));
        let scaled =
            |own: &u64| u64::try_from(u128::from(*own) * u128::from(bytes) / sum).unwrap_or(u64::MAX);
        Footprint(self.0.iter().map(scaled).collect())
    }

    /// The growth that is left in each group once `freed` is released.
    #[must_use]
    pub fn without(&self, freed: &Footprint) -> Footprint {
        Footprint(self.0.iter().zip(&freed.0).map(|(own, freed)| own.saturating_sub(*freed)).collect())
    }

    /// The bytes of all groups.
    pub fn bytes(&self) -> u64 {
        self.0.iter().copied().fold(0, u64::saturating_add)
    }

    /// The bytes of the groups that begin in these slots.
    pub fn within(&self, slots: &[SlotRange]) -> u64 {
        let groups = Slot::all().step_by(GROUP_SLOTS).zip(&self.0);
        groups
            .filter(|(first, _)| have_slot(slots, *first))
            .fold(0, |sum, (_, bytes)| sum.saturating_add(*bytes))
    }

    /// The bytes on each shard of a database.
    pub fn on(&self, slots: &SlotMap) -> ShardBytes {
        slots.shards().into_iter().map(|shard| (shard, self.within(&slots.runs_of(shard)))).collect()
    }
}

/// The memory of a node at one moment, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeMemory {
    /// The data of all its replicas.
    pub used: u64,
    /// Its `maxdata`, or else `maxmemory`, or else the machine's memory. For a database that evicts, both figures may be those
    /// of the data that must be in memory.
    pub limit: u64,
}

/// A node would have too little of its memory left. Both sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// Its data with the new keys.
    pub needed: u64,
    /// As [`NodeMemory::limit`].
    pub limit: u64,
}

impl NodeMemory {
    /// The most bytes that are admitted.
    pub fn room(self) -> u64 {
        self.room_below(ADMITTED_PERCENT)
    }

    /// Checks that the node can take `bytes` more.
    ///
    /// # Errors
    /// If less than a twentieth of its memory would be left.
    pub fn admit(self, bytes: u64) -> Result<(), Shortage> {
        if bytes <= self.room() { Ok(()) } else { Err(self.shortage(bytes)) }
    }

    /// The weight that may be written after an item of `weight`, until the next reading.
    ///
    /// # Errors
    /// If the writer must stop before that item.
    pub fn credit_after(self, weight: u64) -> Result<u64, Shortage> {
        let left = self.room_below(STOPPED_PERCENT).checked_sub(weight);
        left.map(|left| left / NODE_CREDIT_DIVISOR).ok_or_else(|| self.shortage(weight))
    }

    fn room_below(self, percent: u64) -> u64 {
        (self.limit / 100 * percent).saturating_sub(self.used)
    }

    fn shortage(self, more: u64) -> Shortage {
        Shortage { needed: self.used.saturating_add(more), limit: self.limit }
    }
}

/// The weight that a writer may send before it reads the memory again. The weight of a key is about its encoded size.
#[derive(Clone, Copy, Debug)]
pub struct WriteCredit {
    left: u64,
    read_at: Instant,
}

impl WriteCredit {
    /// The credit from a reading that has just ended.
    pub fn new(weight: u64) -> WriteCredit {
        WriteCredit { left: weight, read_at: Instant::now() }
    }

    /// The weight that may still be written; 0 once the reading is old.
    pub fn left(&self) -> u64 {
        if self.read_at.elapsed() < READING_PERIOD { self.left } else { 0 }
    }

    /// Takes `weight` from the credit, unless that needs a new reading.
    pub fn spend(&mut self, weight: u64) -> bool {
        self.left().checked_sub(weight).inspect(|_| self.left -= weight).is_some()
    }
}

impl ClusterClient {
    /// The room of a node for the keys of a database with these limits, or of any, and the node's capacity. `None` if it does not
    /// report them within three seconds.
    #[meridian_rt::boxed]
    pub async fn node_memory(
        &self,
        node: NodeId,
        limits: Option<&Limits>,
    ) -> Option<(NodeMemory, NodeCapacity)> {
        let status = self.node_client(Some(node)).ok()?.status(STATUS_TIMEOUT).await.ok()?;
        let capacity = status.capacity?.parsed().1;
        let all = NodeMemory { used: status.data_bytes, limit: capacity.memory_bytes };
        let cache = status.cache.unwrap_or_default();
        let has_policy = cache.settings.is_some_and(|settings| settings.has_policy);
        let stays =
            limits.is_some_and(|limits| limits.evicts() || has_policy && limits.nominal_memory_bytes() == 0);
        let pinned = NodeMemory {
            used: all.used.saturating_sub(cache.spillable_bytes),
            limit: cache.memory_limit_bytes,
        };
        let is_tighter = stays && pinned.limit > 0 && pinned.room() < all.room();
        Some((if is_tighter { pinned } else { all }, capacity))
    }

    /// Checks that a database with `bytes` of data can get an eviction policy, with which it stays in memory. If its size is unknown, all
    /// data of its nodes must fit.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if the memory of a node that answers lacks the room.
    pub(crate) async fn admit_eviction(
        &self,
        database: &Database,
        bytes: Option<u64>,
    ) -> Result<(), AdminError> {
        let map = self.map().await?;
        let is_known = bytes.is_some();
        let mut held: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (shard, bytes) in Footprint::even(bytes.unwrap_or(0)).on(&database.slots) {
            for node in map.shards.get(&shard).iter().flat_map(|info| info.replicas.keys()) {
                *held.entry(*node).or_default() += bytes;
            }
        }
        for (node, bytes) in held {
            let Ok(status) = self.node_client(Some(node))?.status(STATUS_TIMEOUT).await else { continue };
            let cache = status.cache.unwrap_or_default();
            let may_leave = if is_known { cache.spillable_bytes.saturating_sub(bytes) } else { 0 };
            let needed = status.data_bytes.saturating_sub(may_leave);
            if cache.spillable_bytes > 0 && needed > cache.memory_limit_bytes {
                let [needed, limit] = [needed, cache.memory_limit_bytes].map(size);
                return Err(AdminError::Invalid(format!(
                    "a database that evicts stays in memory, and node {node} would need {needed} of its {limit}: delete keys first, or raise maxmemory"
                )));
            }
        }
        Ok(())
    }
}
