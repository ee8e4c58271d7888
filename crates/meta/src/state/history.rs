//! The replicated usage history: each database's consumption by the hour, also after the database was dropped.
//!
//! The history covers the current month and the [`MONTHS_KEPT`] before it. Beyond [`PERIODS_MAX`] periods, the oldest
//! hours are merged into days and then into months, which keeps the monthly sums exact.

use std::{collections::BTreeMap, ops::Range};

use meridian_proto::meta::{self, DatabaseSize, UsagePeriod};
use meridian_topology::{ClusterMap, Consumption, Database, DatabaseId, Feature, HOUR_MS, Month};

const MONTHS_KEPT: u32 = 13;
/// Enough for the hours of 100 databases, or the days of 2,400. They take about 100 MB of memory.
const PERIODS_MAX: usize = 1 << 20;
/// The limit grows by this many for each database, up to four times, so that no month is deleted early.
const PERIODS_PER_DATABASE: usize = MONTHS_KEPT as usize + 1;
/// Sizes count for at most this long between two records: a cluster that is down holds nothing in memory, and a clock
/// may jump.
pub(super) const GAP_MS_MAX: u64 = 15 * 60_000;
/// The start of the history advances by at most this many hours per hour, so that a wrong clock cannot erase it.
const EXPIRY_HOURS_MAX: u32 = 24;

/// The consumption of all databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UsageHistory {
    /// The time of the last record; 0 before the first.
    at_ms: u64,
    first_hour: u32,
    databases: BTreeMap<DatabaseId, DatabaseHistory>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct DatabaseHistory {
    name: String,
    project: String,
    since_ms: u64,
    dropped_ms: Option<u64>,
    /// The memory and the storage of all copies, in bytes.
    size: (u64, u64),
    /// By the first hour of the period.
    periods: BTreeMap<u32, Consumption>,
}

/// The hour since 1970 of a Unix time in milliseconds.
pub(crate) fn hour_of(time_ms: u64) -> u32 {
    (time_ms.min(Month::LAST.start_ms()) / HOUR_MS) as u32
}

fn hours_of(month: Month) -> Range<u32> {
    month.first_hour()..month.next().first_hour()
}

impl DatabaseHistory {
    fn add(&mut self, hour: u32, used: Consumption) {
        if used != Consumption::default() {
            *self.periods.entry(hour).or_default() += used;
        }
    }

    fn to_wire(&self, id: DatabaseId, periods: &BTreeMap<u32, Consumption>) -> meta::DatabaseHistory {
        meta::DatabaseHistory {
            database: id.0,
            name: self.name.clone(),
            project: self.project.clone(),
            since_ms: self.since_ms,
            dropped_ms: self.dropped_ms,
            memory_bytes: self.size.0,
            storage_bytes: self.size.1,
            periods: periods.iter().map(|(hour, used)| UsagePeriod::of(*hour, *used)).collect(),
        }
    }
}

impl UsageHistory {
    /// The time of the last record, in milliseconds since 1970.
    pub(crate) fn at_ms(&self) -> u64 {
        self.at_ms
    }

    /// The last recorded memory and storage of a database; `None` if it has no history yet.
    pub(crate) fn size(&self, id: DatabaseId) -> Option<(u64, u64)> {
        self.databases.get(&id).map(|history| history.size)
    }

    /// Whether usage of the database still counts. Reports of a dropped one arrive within seconds.
    pub(crate) fn is_open(&self, id: DatabaseId) -> bool {
        let is_recent = |dropped_ms: u64| self.at_ms < dropped_ms.saturating_add(HOUR_MS);
        self.databases.get(&id).is_some_and(|history| history.dropped_ms.is_none_or(is_recent))
    }

    /// Moves to the time `at_ms`: charges the sizes so far for the time that has passed, and then adopts the new ones.
    pub(super) fn advance(&mut self, at_ms: u64, sizes: &[DatabaseSize], map: &ClusterMap) {
        let mut from_ms = self.at_ms.max(at_ms.saturating_sub(GAP_MS_MAX));
        while from_ms < at_ms {
            let until_ms = at_ms.min((from_ms - from_ms % HOUR_MS).saturating_add(HOUR_MS));
            for history in self.databases.values_mut() {
                let (memory, storage) = history.size;
                history.add(hour_of(from_ms), Consumption::of_sizes(memory, storage, until_ms - from_ms));
            }
            from_ms = until_ms;
        }
        let is_new_hour = hour_of(at_ms) != hour_of(self.at_ms);
        let oldest = Month(Month::at(at_ms).0.saturating_sub(MONTHS_KEPT)).first_hour();
        if self.at_ms == 0 {
            self.first_hour = oldest;
        }
        self.at_ms = at_ms;
        if is_new_hour {
            self.first_hour = oldest.min(self.first_hour + EXPIRY_HOURS_MAX);
            self.expire();
            let needed = if map.format.has(Feature::Scaling) {
                self.databases.len() * PERIODS_PER_DATABASE
            } else {
                0
            };
            self.shrink_to(needed.clamp(PERIODS_MAX, PERIODS_MAX * 4));
        }
        map.databases.iter().for_each(|(id, database)| self.describe(*id, database));
        for (_, history) in self.databases.iter_mut().filter(|(id, _)| !map.databases.contains_key(id)) {
            history.size = (0, 0);
            history.dropped_ms.get_or_insert(at_ms);
        }
        // Only the map adds databases: a late size must not reopen the history of a dropped one.
        for size in sizes {
            let history = self.databases.get_mut(&DatabaseId(size.database));
            if let Some(history) = history.filter(|history| history.dropped_ms.is_none()) {
                history.size = (size.memory_bytes, size.storage_bytes);
            }
        }
    }

    /// Copies the name and the project from the map, which forgets them after a drop.
    pub(super) fn describe(&mut self, id: DatabaseId, database: &Database) {
        let since_ms = self.at_ms;
        let history =
            self.databases.entry(id).or_insert_with(|| DatabaseHistory { since_ms, ..Default::default() });
        history.name.clone_from(&database.name);
        history.project.clone_from(&database.limits.project);
        if database.dropped {
            history.size = (0, 0);
            history.dropped_ms.get_or_insert(since_ms);
        }
    }

    /// Adds consumption to the current hour.
    pub(super) fn add(&mut self, id: DatabaseId, used: Consumption) {
        if let Some(history) = self.databases.get_mut(&id) {
            history.add(hour_of(self.at_ms), used);
        }
    }

    fn expire(&mut self) {
        for history in self.databases.values_mut() {
            history.periods = history.periods.split_off(&self.first_hour);
        }
        let is_over = |dropped_ms: u64| dropped_ms.saturating_add(HOUR_MS) <= self.at_ms;
        self.databases
            .retain(|_, history| !history.periods.is_empty() || !history.dropped_ms.is_some_and(is_over));
    }

    fn periods(&self) -> usize {
        self.databases.values().map(|history| history.periods.len()).sum()
    }

    /// Merges the oldest periods into days, then into months, and as a last resort deletes the oldest months.
    fn shrink_to(&mut self, periods_max: usize) {
        let now = Month::at(self.at_ms);
        let oldest = Month::at(u64::from(self.first_hour) * HOUR_MS).0;
        for period_hours in [Some(24), Some(0), None] {
            for month in (oldest..=now.0).map(Month) {
                if self.periods() <= periods_max {
                    return;
                }
                let Some(period_hours) = period_hours else {
                    self.first_hour = month.next().min(now).first_hour();
                    self.expire();
                    continue;
                };
                for history in self.databases.values_mut() {
                    let merged = merged(&history.periods, month, period_hours);
                    history.periods.retain(|hour, _| !hours_of(month).contains(hour));
                    history.periods.extend(merged);
                }
            }
        }
    }

    /// The consumption of a database in a month.
    pub(crate) fn of_month(&self, id: DatabaseId, month: Month) -> Consumption {
        let periods =
            self.databases.get(&id).into_iter().flat_map(|history| history.periods.range(hours_of(month)));
        periods.map(|(_, used)| *used).sum()
    }

    /// The databases that existed in a month, with their periods of `period_hours`; 0 stands for the whole month.
    pub(crate) fn list(
        &self,
        month: Month,
        period_hours: u32,
        name: Option<&str>,
    ) -> Vec<meta::DatabaseHistory> {
        let named = self.databases.iter().filter(|(_, history)| name.is_none_or(|name| name == history.name));
        let listed = named.filter_map(|(id, history)| {
            let periods = merged(&history.periods, month, period_hours);
            let is_current = self.is_open(*id) && month == Month::at(self.at_ms);
            (is_current || !periods.is_empty()).then(|| history.to_wire(*id, &periods))
        });
        listed.collect()
    }
}

/// The periods of a month, merged into periods of `period_hours`; 0 stands for the whole month.
fn merged(
    periods: &BTreeMap<u32, Consumption>,
    month: Month,
    period_hours: u32,
) -> BTreeMap<u32, Consumption> {
    let mut merged: BTreeMap<u32, Consumption> = BTreeMap::new();
    for (hour, used) in periods.range(hours_of(month)) {
        let first = hour.checked_rem(period_hours).map_or(month.first_hour(), |within| hour - within);
        *merged.entry(first).or_default() += *used;
    }
    merged
}

impl From<&UsageHistory> for Option<meta::UsageHistory> {
    fn from(history: &UsageHistory) -> Option<meta::UsageHistory> {
        (*history != UsageHistory::default()).then(|| meta::UsageHistory {
            at_ms: history.at_ms,
            first_hour: history.first_hour,
            databases: history.databases.iter().map(|(id, one)| one.to_wire(*id, &one.periods)).collect(),
        })
    }
}

impl From<meta::UsageHistory> for UsageHistory {
    fn from(history: meta::UsageHistory) -> UsageHistory {
        let databases = history.databases.into_iter().map(|one| {
            let history = DatabaseHistory {
                name: one.name,
                project: one.project,
                since_ms: one.since_ms,
                dropped_ms: one.dropped_ms,
                size: (one.memory_bytes, one.storage_bytes),
                periods: one.periods.iter().map(|period| (period.hour, period.into())).collect(),
            };
            (DatabaseId(one.database), history)
        });
        UsageHistory { at_ms: history.at_ms, first_hour: history.first_hour, databases: databases.collect() }
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{ShardId, SlotMap};

    use super::*;

    const SHOP: DatabaseId = DatabaseId(1);
    const DECEMBER: Month = Month(683);

    fn map() -> ClusterMap {
        let shop = Database::new("shop", SlotMap::spread(&[ShardId(1)]));
        ClusterMap { databases: [(SHOP, shop.into())].into(), ..ClusterMap::default() }
    }

    /// One command in every hour from the start of `DECEMBER` to that of `until`.
    fn hourly(until: Month) -> UsageHistory {
        let mut history = UsageHistory::default();
        let map = map();
        for hour in DECEMBER.first_hour()..=until.first_hour() {
            history.advance(u64::from(hour) * HOUR_MS, &[], &map);
            history.add(SHOP, Consumption { commands: 1, ..Consumption::default() });
        }
        history
    }

    #[test]
    fn sizes_are_charged_to_the_hours_in_which_they_held() {
        let mut history = UsageHistory::default();
        let midnight = DECEMBER.next().start_ms();
        let size = DatabaseSize { database: SHOP.0, memory_bytes: 1024, storage_bytes: 2048 };
        history.advance(midnight - 4000, &[size], &map());
        history.advance(midnight + 6000, &[], &map());
        assert_eq!(history.of_month(SHOP, DECEMBER), Consumption::of_sizes(1024, 2048, 4000));
        assert_eq!(history.of_month(SHOP, DECEMBER.next()).storage_kb_seconds, 12);
        history.advance(midnight + 100 * HOUR_MS, &[], &map());
        assert_eq!(
            history.of_month(SHOP, DECEMBER.next()).memory_kb_seconds,
            6 + 900,
            "an outage is not charged"
        );
        history.advance(midnight + 100 * HOUR_MS, &[size], &ClusterMap::default());
        history.advance(midnight + 102 * HOUR_MS, &[], &ClusterMap::default());
        assert_eq!(
            history.of_month(SHOP, DECEMBER.next()).memory_kb_seconds,
            906,
            "nor is a dropped database"
        );
        assert!(!history.is_open(SHOP));
        assert_eq!(history.list(DECEMBER, 0, Some("shop")).len(), 1);
        assert_eq!(Option::<meta::UsageHistory>::from(&history).map(UsageHistory::from), Some(history));
    }

    #[test]
    fn hours_are_kept_for_13_months() {
        let history = hourly(Month(DECEMBER.0 + 15));
        assert_eq!(history.of_month(SHOP, DECEMBER).commands, 0);
        assert_eq!(history.list(Month(DECEMBER.0 + 2), 1, None)[0].periods.len(), 28 * 24);
    }

    #[test]
    fn a_clock_that_jumps_ahead_erases_nothing_recent() {
        let mut history = hourly(DECEMBER.next());
        history.advance(Month(DECEMBER.0 + 120).start_ms(), &[], &map());
        history.advance(DECEMBER.next().start_ms() + 1, &[], &map());
        assert_eq!(history.of_month(SHOP, DECEMBER).commands, 31 * 24);
    }

    #[test]
    fn a_full_history_loses_detail_before_it_loses_sums() {
        let mut history = hourly(Month(DECEMBER.0 + 2));
        for (periods_max, december_periods, december_commands) in [(800, 31, 744), (40, 1, 744), (2, 0, 0)] {
            history.shrink_to(periods_max);
            assert!(history.periods() <= periods_max);
            let listed = history.list(DECEMBER, 1, None);
            assert_eq!(listed.iter().map(|one| one.periods.len()).sum::<usize>(), december_periods);
            assert_eq!(history.of_month(SHOP, DECEMBER).commands, december_commands);
            assert_eq!(history.of_month(SHOP, DECEMBER.next()).commands, 744);
        }
    }
}
