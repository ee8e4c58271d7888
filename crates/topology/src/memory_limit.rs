//! Divides the memory limits of a database among its shards.
//!
//! Shards do not ask each other before a write. Each therefore enforces the part of the total limit that corresponds to
//! its slots, and these parts add up to the total. With an automatic spread, the meta leader divides it by the shards' sizes.

use crate::{Database, Limits, SLOT_COUNT, ShardId, slot_count};

/// The total memory limit in the unit of its shares, which is millionths.
pub const WHOLE_QUOTA: u32 = 1_000_000;

impl Limits {
    /// Whether the database has an eviction policy.
    pub fn evicts(&self) -> bool {
        Limits::is_policy(&self.eviction)
    }

    /// Whether a value of [`Limits::eviction`] evicts keys.
    pub fn is_policy(eviction: &str) -> bool {
        !["", "noeviction"].contains(&eviction)
    }

    /// The memory limit as it was given, per shard or else in total, for sizing buffers. 0: none.
    pub fn nominal_memory_bytes(&self) -> u64 {
        if self.memory_bytes > 0 { self.memory_bytes } else { self.total_memory_bytes }
    }

    /// The limit for a shard with this many slots. 0: none.
    fn memory_for(&self, slots: u16) -> u64 {
        let share = u128::from(self.total_memory_bytes) * u128::from(slots) / u128::from(SLOT_COUNT);
        let share = u64::try_from(share).unwrap_or(u64::MAX).max(1);
        match (self.memory_bytes, self.total_memory_bytes) {
            (each, 0) => each,
            (0, _) => share,
            (each, _) => each.min(share),
        }
    }
}

impl Database {
    /// The bytes that a shard may hold; 0: no limit. The target of a slot move has room for the arriving slots at once.
    pub fn memory_limit_on(&self, shard: ShardId) -> u64 {
        let total = self.limits.total_memory_bytes;
        if let Some(share) = self.scaling.quota_shares.get(&shard)
            && total > 0
        {
            let bytes = u128::from(total) * u128::from(*share) / u128::from(WHOLE_QUOTA);
            return u64::try_from(bytes).unwrap_or(total).max(1);
        }
        let arriving = self.moving.as_ref().filter(|moving| moving.to == shard);
        let arriving = arriving.map_or(0, |moving| slot_count(&moving.runs));
        self.limits.memory_for((slot_count(&self.slots.runs_of(shard)) + arriving).min(SLOT_COUNT))
    }

    /// The bytes that all its shards may hold together, which is the limit to compare its size with. 0: no limit.
    pub fn memory_limit(&self) -> u64 {
        if self.limits.memory_bytes == 0 {
            return self.limits.total_memory_bytes;
        }
        let slots = self.slots.shards().into_iter().map(|shard| slot_count(&self.slots.runs_of(shard)));
        slots.map(|slots| self.limits.memory_for(slots)).fold(0, u64::saturating_add)
    }

    /// Whether the total limit is divided by the sizes of the shards. That outlasts the automatic spread, whose end would
    /// otherwise make a large shard evict.
    pub fn divides_quota_by_size(&self) -> bool {
        let has_begun = self.limits.auto_spread.is_some() || !self.scaling.quota_shares.is_empty();
        has_begun && self.limits.total_memory_bytes > 0 && self.limits.memory_bytes == 0 && self.spread > 0
    }

    /// A shard's share of the total limit, of [`WHOLE_QUOTA`].
    pub fn quota_share(&self, shard: ShardId) -> u32 {
        self.scaling.quota_shares.get(&shard).copied().unwrap_or_else(|| {
            let slots = u64::from(slot_count(&self.slots.runs_of(shard)));
            (slots * u64::from(WHOLE_QUOTA) / u64::from(SLOT_COUNT)) as u32
        })
    }

    /// The limit to compare its fullest shard with: the lowest, or the highest if the limits follow the sizes. 0: no limit.
    pub fn shard_memory_limit(&self) -> u64 {
        let limits = self.slots.shards().into_iter().map(|shard| self.memory_limit_on(shard));
        let limit = if self.scaling.quota_shares.is_empty() { limits.min() } else { limits.max() };
        limit.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SlotMap, SlotMove};

    fn spread(count: u32, memory_bytes: u64, total_memory_bytes: u64) -> Database {
        let shards: Vec<ShardId> = (1..=count).map(ShardId).collect();
        let limits = Limits { memory_bytes, total_memory_bytes, ..Limits::default() };
        Database { limits, ..Database::new("wide", SlotMap::spread(&shards)) }
    }

    #[test]
    fn the_parts_never_exceed_the_total() {
        for count in 1..40 {
            let database = spread(count, 0, 1 << 20);
            let sum: u64 = (1..=count).map(|shard| database.memory_limit_on(ShardId(shard))).sum();
            assert!((1 << 20) - u64::from(count) <= sum && sum <= 1 << 20, "{count}: {sum}");
        }
    }

    #[test]
    fn the_limit_per_shard_adds_up_and_the_lower_limit_wins() {
        let limits = [(0, 0), (100, 0), (0, 100), (100, 200), (10, 200)];
        assert_eq!(limits.map(|(each, total)| spread(4, each, total).memory_limit()), [0, 400, 100, 200, 40]);
    }

    #[test]
    fn the_target_of_a_move_has_room_for_it() {
        let mut database = spread(2, 0, 1000);
        let runs = database.slots.runs_of(ShardId(2));
        database.moving =
            Some(SlotMove { version: 2, from: ShardId(2), to: ShardId(1), runs, given_up: false });
        assert_eq!([1, 2].map(|shard| database.memory_limit_on(ShardId(shard))), [1000, 500]);
    }
}
