//! Warns of restores whose data may stem from a diverged replica.
//!
//! A divergence is found only some time after it begins, so the evidence against a copy is in later backups.

use std::collections::{BTreeMap, BTreeSet};

use crate::{SavedDatabase, SavedShard, format_time};

/// The results of consistency checks that backups have recorded, by shard. Times are Unix milliseconds.
#[derive(Default)]
pub(crate) struct CheckHistory(BTreeMap<u32, ShardChecks>);

#[derive(Default)]
struct ShardChecks {
    equal_ms: BTreeSet<u64>,
    /// The times by which replicas had diverged.
    diverged_ms: BTreeSet<u64>,
}

impl CheckHistory {
    /// The `copies` must be of one cluster.
    pub(crate) fn of<'c>(copies: impl Iterator<Item = &'c SavedDatabase>) -> CheckHistory {
        let mut history = CheckHistory::default();
        for &SavedShard { shard, time_ms, diverged, equal_ms, repaired_ms, .. } in
            copies.flat_map(|copy| &copy.shards)
        {
            let checks = history.0.entry(shard).or_default();
            checks.equal_ms.insert(equal_ms);
            checks.diverged_ms.insert(repaired_ms);
            checks.diverged_ms.extend(diverged.then_some(time_ms));
        }
        history
    }

    /// The warning for a restore of `base` alone, or with the changes of all shards of this history up to `until_ms`.
    pub(crate) fn warning(&self, base: &SavedDatabase, until_ms: Option<u64>) -> Option<String> {
        let latest_ms = base.shards.iter().map(|shard| shard.time_ms).max()?;
        let found = self.0.iter().filter_map(|(id, checks)| {
            let copied_ms = base.shards.iter().find(|copy| copy.shard == *id).map(|copy| copy.time_ms);
            let end_ms = until_ms.or(copied_ms)?;
            let found_ms =
                *checks.diverged_ms.range(copied_ms.unwrap_or(latest_ms).saturating_add(1)..).next()?;
            let is_cleared =
                checks.equal_ms.range(end_ms..).next().is_some_and(|equal_ms| *equal_ms < found_ms);
            (!is_cleared).then_some(found_ms)
        });
        Some(format!(
            "replicas of {} had diverged by {}, so this restore may have the wrong version of the keys in which they \
             differed: compare it with the nodes' files in salvage/",
            base.name,
            format_time(found.min()?)
        ))
    }
}
