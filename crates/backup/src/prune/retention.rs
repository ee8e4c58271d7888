//! Chooses the backups that pruning deletes. Pure.
//!
//! Periods are counted among those that have a good backup, not back from the present. No backup therefore expires while
//! jobs fail, or because a clock jumps. Each database counts for itself, and a backup stays if any database needs it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use meridian_topology::Retention;

use crate::manifest::timestamp;

const HOUR_MS: u64 = 3_600_000;

/// A database's id and [uid](crate::SavedDatabase::uid). The id alone is used again after a recovery.
pub(super) type Identity = (u32, u64);

/// A scheduled backup of the cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidate {
    pub(super) name: String,
    /// The number of its job, which orders backups whatever the clocks did.
    pub(super) job: u64,
    /// The start of its job in Unix milliseconds; 0 without a manifest.
    pub(super) time_ms: u64,
    /// It has its manifest.
    pub(super) is_complete: bool,
    /// Its databases, each with whether its copy is good.
    pub(super) copies: BTreeMap<Identity, bool>,
}

/// The hour, day, week and month of a time, in UTC. Weeks begin on Monday.
fn periods(time_ms: u64) -> [String; 4] {
    let hour = time_ms / HOUR_MS;
    let day = time_ms / (24 * HOUR_MS);
    [
        hour.to_string(),
        day.to_string(),
        ((day + 3) / 7).to_string(),
        timestamp(time_ms)[.."0000-00".len()].to_owned(),
    ]
}

/// The names of the backups that are not needed, in their order. `existing` are the databases that are not dropped,
/// and `end_ms` is the end of the window.
pub(super) fn expired<'c>(
    backups: &'c [Candidate],
    keep: Retention,
    existing: &BTreeSet<Identity>,
    end_ms: u64,
) -> Vec<&'c str> {
    let mut newest_first: Vec<&Candidate> = backups.iter().collect();
    newest_first.sort_by_key(|backup| Reverse((backup.job, backup.time_ms)));
    let mut needed = BTreeSet::new();
    let mut copied = BTreeSet::new();
    let mut last_good = BTreeMap::new();
    let mut kept_periods: BTreeMap<Identity, [BTreeSet<String>; 4]> = BTreeMap::new();
    for backup in newest_first {
        let periods = periods(backup.time_ms);
        let is_recent = end_ms.saturating_sub(backup.time_ms) <= keep.finest_span_ms();
        for (&id, &is_good) in &backup.copies {
            let is_last_good = is_good && !last_good.contains_key(&id);
            if is_last_good {
                last_good.insert(id, backup.job);
            }
            // The newest copy stays even if its test has failed, because most of its keys may be intact. The last copies
            // of a dropped database stay only for a while, since each keeps a whole backup.
            let mut is_needed = (copied.insert(id) || is_last_good) && (existing.contains(&id) || is_recent);
            if is_good && existing.contains(&id) {
                for ((kept, period), count) in
                    kept_periods.entry(id).or_default().iter_mut().zip(&periods).zip(keep.0)
                {
                    is_needed |= kept.len() < count as usize && kept.insert(period.clone());
                }
            }
            if is_needed {
                needed.insert(backup.name.as_str());
            }
        }
    }
    // An incomplete backup may still be completed by its job, and another pruner may then count on it.
    let superseded_below =
        existing.iter().map(|id| last_good.get(id).copied().unwrap_or(0)).min().unwrap_or(0);
    let is_expired = |backup: &&Candidate| {
        !needed.contains(backup.name.as_str()) && (backup.is_complete || backup.job < superseded_below)
    };
    backups.iter().filter(is_expired).map(|backup| backup.name.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    const DAY_MS: u64 = 24 * HOUR_MS;
    const DEFAULT: Identity = (0, 0);
    const SHOP: Identity = (1, 0);

    fn backup(job: u64, time_ms: u64, copies: impl IntoIterator<Item = (Identity, bool)>) -> Candidate {
        Candidate {
            name: job.to_string(),
            job,
            time_ms,
            is_complete: true,
            copies: copies.into_iter().collect(),
        }
    }

    fn pruned(mut backups: Vec<Candidate>, keep: Retention, existing: &BTreeSet<Identity>) -> Vec<Candidate> {
        let end_ms = backups.iter().rfind(|backup| backup.is_complete).map_or(0, |backup| backup.time_ms);
        let expired: Vec<String> =
            expired(&backups, keep, existing, end_ms).into_iter().map(str::to_owned).collect();
        backups.retain(|backup| !expired.contains(&backup.name));
        backups
    }

    #[test]
    fn a_year_of_daily_backups_thins_out_and_a_dropped_database_stays_for_a_week() {
        let keep = "7d,4w,3m".parse().unwrap();
        let existing = BTreeSet::from([DEFAULT]);
        let mut backups = Vec::new();
        // Day 364 is Thursday, 31 December 1970.
        for day in 0..365 {
            let shop = (day <= 357).then_some((SHOP, true));
            backups.push(backup(day, day * DAY_MS, shop.into_iter().chain([(DEFAULT, true)])));
            backups = pruned(backups, keep, &existing);
        }
        let days = |backups: &[Candidate]| backups.iter().map(|backup| backup.job).collect::<Vec<_>>();
        assert_eq!(days(&backups), [303, 333, 346, 353, 357, 358, 359, 360, 361, 362, 363, 364]);
        backups.push(backup(365, 365 * DAY_MS, [(DEFAULT, true)]));
        assert_eq!(days(&pruned(backups, keep, &existing))[..4], [333, 346, 353, 359]);
    }

    /// The time since the previous job, which may be negative; whether the job completes; and the test of each copy.
    fn job() -> impl Strategy<Value = (i64, bool, Vec<Option<bool>>)> {
        let pause = prop_oneof![8 => 0..DAY_MS as i64, 1 => -400 * DAY_MS as i64..400 * DAY_MS as i64];
        (pause, prop::bool::weighted(0.8), vec(any::<Option<bool>>(), 3))
    }

    proptest! {
        #[test]
        fn pruning_keeps_the_last_good_copy_of_every_database_and_bounds_the_rest(
            jobs in vec(job(), 0..40),
            keep in [0_u32..3, 0..3, 0..3, 1..3].prop_map(Retention),
        ) {
            let existing = BTreeSet::from([DEFAULT, SHOP]);
            let mut all = Vec::new();
            let mut kept = Vec::new();
            let mut time_ms = 20_000 * DAY_MS;
            let good = |backups: &[Candidate], id| -> Vec<(u64, u64)> {
                let good = backups.iter().rev().filter(|backup| backup.copies.get(&id) == Some(&true));
                good.map(|backup| (backup.job, backup.time_ms)).collect()
            };
            for (number, (pause, is_complete, tests)) in (1..).zip(jobs) {
                time_ms = time_ms.saturating_add_signed(pause);
                let copies = (0..).zip(tests).filter_map(|(id, is_good)| Some(((id, 0), is_good?)));
                let incomplete = Candidate { name: number.to_string(), job: number, ..Candidate::default() };
                all.push(if is_complete { backup(number, time_ms, copies) } else { incomplete });
                kept.extend(all.last().cloned());
                let before = kept.clone();
                kept = pruned(kept, keep, &existing);
                for id in existing.iter().copied() {
                    prop_assert_eq!(good(&kept, id).first().copied(), good(&all, id).first().copied());
                    for (unit, count) in keep.0.into_iter().enumerate() {
                        let covered = |backups| {
                            let periods = good(backups, id).into_iter().map(|(_, time_ms)| periods(time_ms)[unit].clone());
                            periods.collect::<BTreeSet<_>>().len().min(count as usize)
                        };
                        prop_assert_eq!(covered(&kept), covered(&before), "unit {}", unit);
                    }
                }
                prop_assert!(is_complete || kept.last().is_some_and(|last| last.job == number), "a running job lost its files");
                // Each existing database keeps its periods and its newest copy, and the dropped one two copies.
                let bound = existing.len() * (keep.0.iter().sum::<u32>() as usize + 1) + 2;
                prop_assert!(kept.iter().filter(|backup| backup.is_complete).count() <= bound);
            }
        }
    }
}
