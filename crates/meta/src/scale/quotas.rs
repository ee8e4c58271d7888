//! Divides the total memory limit of a database that has been resharded by the sizes of its shards.
//!
//! Each shard gets its size, and of the free memory the part that corresponds to its slots. Keys with one hash tag can therefore
//! fill the quota, as they could before a split.

use meridian_proto::meta::{QuotaDivision, QuotaShare};
use meridian_topology::{Database, SLOT_COUNT, WHOLE_QUOTA, slot_count};

use super::Situation;
use crate::state::is_settled;

const WHOLE: u64 = WHOLE_QUOTA as u64;
/// A smaller gain causes no new division.
const GAIN_MIN: u64 = WHOLE / 500;
/// The step by which a shard that evicts grows towards the part of its slots, at the cost of the others.
const CACHE_STEP: u64 = WHOLE / 50;

/// The figures of a shard, in millionths of the quota.
#[derive(Clone, Copy, Debug)]
struct ShardQuota {
    size: u64,
    share: u64,
    by_slots: u64,
}

/// The divisions that are out of date.
pub(super) fn due(situation: &Situation<'_>) -> Vec<QuotaDivision> {
    let map = situation.view.map;
    let is_divided =
        |id, one: &Database| one.divides_quota_by_size() && one.spread > 1 && is_settled(map, id);
    let divisions = map
        .databases
        .exceptional()
        .filter(|(id, database)| is_divided(*id, database))
        .filter_map(|(id, database)| {
            let shards = database.slots.shards();
            let quotas = shards.iter().map(|shard| {
                let is_current = situation.history.has_settled_size(*shard, situation.now);
                if !is_current {
                    return None;
                }
                let bytes = situation.figures.memory_bytes(id, *shard)?;
                let size =
                    u128::from(bytes) * u128::from(WHOLE) / u128::from(database.limits.total_memory_bytes);
                Some(ShardQuota {
                    size: u32::try_from(size).unwrap_or(u32::MAX).into(),
                    share: database.quota_share(*shard).into(),
                    by_slots: u64::from(slot_count(&database.slots.runs_of(*shard))) * WHOLE
                        / u64::from(SLOT_COUNT),
                })
            });
            let shares = divide(&quotas.collect::<Option<Vec<_>>>()?, !database.limits.eviction.is_empty())?;
            let shares = shards
                .iter()
                .zip(shares)
                .map(|(shard, share)| QuotaShare { shard: shard.0, millionths: share as u32 });
            Some(QuotaDivision { database: id.0, version: database.version, shares: shares.collect() })
        });
    divisions.collect()
}

/// New shares, if the present ones exceed the quota, or a shard has less than half of the room that it should have.
fn divide(shards: &[ShardQuota], evicts: bool) -> Option<Vec<u64>> {
    let need = |one: &ShardQuota| {
        if evicts && one.size + GAIN_MIN >= one.share {
            one.size.max(one.by_slots.min(one.size + CACHE_STEP))
        } else {
            one.size
        }
    };
    let needed: u64 = shards.iter().map(need).sum();
    let share = |one: &ShardQuota| {
        need(one) * WHOLE / needed.max(WHOLE) + WHOLE.saturating_sub(needed) * one.by_slots / WHOLE
    };
    let is_tight = |one: &ShardQuota| {
        share(one).saturating_sub(one.share) >= GAIN_MIN.max(share(one).saturating_sub(one.size) / 2)
    };
    let is_due = shards.iter().map(|one| one.share).sum::<u64>() > WHOLE || shards.iter().any(is_tight);
    is_due.then(|| shards.iter().map(share).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The shares of two halves in percent, once the divisions have ended. A shard's size is its demand, up to its share.
    fn settled(mut shares: Vec<u64>, demands: [u64; 2], evicts: bool) -> Vec<u64> {
        for _ in 0..100 {
            let quota = |at: usize| ShardQuota {
                size: demands[at].min(shares[at]),
                share: shares[at],
                by_slots: WHOLE / 2,
            };
            let Some(new) = divide(&[quota(0), quota(1)], evicts) else {
                return shares.iter().map(|share| (share + 5000) / 10_000).collect();
            };
            assert!(new.iter().sum::<u64>() <= WHOLE);
            shares = new;
        }
        panic!("no end: {shares:?}");
    }

    #[test]
    fn one_shard_can_fill_the_quota() {
        assert_eq!(settled(vec![WHOLE / 2; 2], [WHOLE, WHOLE / 10], false), [90, 10]);
        assert_eq!(settled(vec![WHOLE; 2], [WHOLE / 2, WHOLE / 10], false), [70, 30]);
    }

    #[test]
    fn only_a_cache_takes_memory_from_a_full_shard() {
        assert_eq!(settled(vec![WHOLE, 0], [WHOLE; 2], true), [50, 50]);
        assert_eq!(settled(vec![WHOLE, 0], [WHOLE; 2], false), [100, 0]);
    }
}
