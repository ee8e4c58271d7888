//! Replicated usage counters of each database: commands and bytes, in total and for today.
//!
//! Processes report cumulative counts since their start, so recording a report twice is idempotent. So is recording an
//! older one, and every increase also enters the [history](super::history).

use std::{cmp::Reverse, collections::BTreeMap};

use bytes::Bytes;
use meridian_proto::meta::{self, DatabaseUsage, ProcessUsage, RecordUsage, SeenUsage, TokenUse};
use meridian_topology::{ClusterMap, Consumption, Database, DatabaseId, Feature};

use super::history::{GAP_MS_MAX, UsageHistory};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// A process that was not recorded for this long is silent: it has exited, or is cut off. Live ones are recorded more often,
/// see [`UsageLedger::due`].
const FORGET_AFTER_MS: u64 = 2 * DAY_MS;
/// The counters of silent processes that a meta leader has the ledger keep, one per process and database.
pub(crate) const SILENT_COUNTERS_MAX: u32 = 200_000;

/// How long the id of a silent process is kept, so that its counts are not added again if it was only cut off.
const TOMBSTONE_MS: u64 = 400 * DAY_MS;
/// How long a process whose counters were forgotten may take to report all its databases again, which it does in pages.
const BASELINE_MS: u64 = 10 * 60_000;

/// The usage counters of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageCounters {
    /// The number of commands.
    pub commands: u64,
    /// Bytes of commands.
    pub input_bytes: u64,
    /// Bytes of replies.
    pub output_bytes: u64,
    /// Bytes that went from one region to another.
    pub region_bytes: u64,
}

impl UsageCounters {
    /// The increase since `earlier`.
    pub fn since(self, earlier: UsageCounters) -> UsageCounters {
        UsageCounters {
            commands: self.commands.saturating_sub(earlier.commands),
            input_bytes: self.input_bytes.saturating_sub(earlier.input_bytes),
            output_bytes: self.output_bytes.saturating_sub(earlier.output_bytes),
            region_bytes: self.region_bytes.saturating_sub(earlier.region_bytes),
        }
    }

    /// The sum of both.
    pub fn plus(self, more: UsageCounters) -> UsageCounters {
        UsageCounters {
            commands: self.commands.saturating_add(more.commands),
            input_bytes: self.input_bytes.saturating_add(more.input_bytes),
            output_bytes: self.output_bytes.saturating_add(more.output_bytes),
            region_bytes: self.region_bytes.saturating_add(more.region_bytes),
        }
    }

    /// The later of two readings of the same counters.
    pub fn latest(self, other: UsageCounters) -> UsageCounters {
        self.plus(other.since(self))
    }

    /// The counters as a protobuf message for `database`.
    pub fn of(self, database: DatabaseId) -> DatabaseUsage {
        let UsageCounters { commands, input_bytes, output_bytes, region_bytes } = self;
        DatabaseUsage { database: database.0, commands, input_bytes, output_bytes, region_bytes }
    }
}

impl From<UsageCounters> for Consumption {
    fn from(
        UsageCounters { commands, input_bytes, output_bytes, region_bytes }: UsageCounters,
    ) -> Consumption {
        Consumption { commands, input_bytes, output_bytes, region_bytes, ..Consumption::default() }
    }
}

impl From<&DatabaseUsage> for UsageCounters {
    fn from(usage: &DatabaseUsage) -> UsageCounters {
        UsageCounters {
            commands: usage.commands,
            input_bytes: usage.input_bytes,
            output_bytes: usage.output_bytes,
            region_bytes: usage.region_bytes,
        }
    }
}

/// When each user was last used, in Unix milliseconds, by database and user name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserLastUse(BTreeMap<(u32, Bytes), u64>);

impl UserLastUse {
    pub(crate) fn add(&mut self, uses: impl IntoIterator<Item = TokenUse>) {
        for TokenUse { database, user, at_ms } in uses {
            let known = self.0.entry((database, user)).or_default();
            *known = at_ms.max(*known);
        }
    }

    pub(crate) fn list(&self) -> Vec<TokenUse> {
        let uses = self.0.iter();
        uses.map(|((database, user), at_ms)| TokenUse {
            database: *database,
            user: user.clone(),
            at_ms: *at_ms,
        })
        .collect()
    }

    /// The entries of these databases.
    pub(crate) fn of<'u>(&'u self, databases: &'u [DatabaseId]) -> impl Iterator<Item = TokenUse> + 'u {
        let of = |id: &'u DatabaseId| {
            self.0.range((id.0, Bytes::new())..).take_while(|((database, _), _)| *database == id.0)
        };
        let uses = databases.iter().flat_map(of);
        uses.map(|((database, user), at_ms)| TokenUse {
            database: *database,
            user: user.clone(),
            at_ms: *at_ms,
        })
    }

    /// Drops the entries of users that are not in the map.
    pub(crate) fn prune(&mut self, map: &ClusterMap) {
        let users = |database: u32| map.databases.get(&DatabaseId(database)).map(|database| &database.users);
        self.0.retain(|(database, user), _| {
            users(*database).is_some_and(|users| users.contains_key(&user[..]))
        });
    }

    /// Keeps only the entries that are newer than in `recorded`.
    pub(crate) fn retain_newer_than(&mut self, recorded: &UserLastUse) {
        self.0.retain(|user, at_ms| recorded.0.get(user).is_none_or(|known| known < at_ms));
    }
}

pub(crate) type UsageByDatabase = BTreeMap<DatabaseId, UsageCounters>;
/// The latest counters of processes, by their ids.
pub(crate) type UsageByProcess = BTreeMap<u64, UsageByDatabase>;

/// The recorded usage of all databases, with the last counts of each process so that only increases are added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageLedger {
    totals: UsageByDatabase,
    at_midnight: UsageByDatabase,
    day: u64,
    /// By process: its last recorded counts, and when they were recorded.
    seen: BTreeMap<u64, (UsageByDatabase, u64)>,
    /// The processes that have returned after they were forgotten, with the end of their baseline.
    returned: BTreeMap<u64, u64>,
    uses: UserLastUse,
    history: UsageHistory,
}

impl UsageLedger {
    /// Applies a record. One without a time is of an earlier format, whose rules all replicas must still follow.
    pub(super) fn record(&mut self, record: RecordUsage, map: &ClusterMap, now_ms: u64) {
        let has_history = record.at_ms > 0;
        // `now_ms` never recovers from one leader whose clock was ahead.
        let now_ms = if has_history { record.at_ms } else { now_ms };
        if has_history {
            self.skip_gap(now_ms);
            self.history.advance(now_ms, &record.sizes, map);
        }
        let day = now_ms / DAY_MS;
        if day > self.day || has_history && day < self.day {
            self.day = day;
            self.at_midnight.clone_from(&self.totals);
        }
        // A dropped database stays in the map while a shard is cut off, which may go on serving it.
        let unremoved = record.silent_counters_max.map(|_| map);
        self.returned.retain(|_, until_ms| until_ms.abs_diff(now_ms) <= BASELINE_MS && now_ms < *until_ms);
        for process in record.processes {
            let has_expired = self.has_expired(process.process);
            if has_expired && map.format.has(Feature::LoadReports) {
                self.returned.insert(process.process, now_ms.saturating_add(BASELINE_MS));
            }
            let has_returned = self.returned.contains_key(&process.process);
            let (seen, at_ms) = self.seen.entry(process.process).or_default();
            *at_ms = now_ms;
            for usage in &process.databases {
                let id = DatabaseId(usage.database);
                let now = UsageCounters::from(usage);
                if has_history && !is_metered(&self.history, unremoved, id) {
                    continue;
                }
                let is_billed = !has_expired && (!has_returned || seen.contains_key(&id));
                let before = seen.entry(id).or_default();
                let increase = if is_billed { now.since(*before) } else { UsageCounters::default() };
                *before = if has_history { before.latest(now) } else { now };
                self.history.add(id, increase.into());
                let total = self.totals.entry(id).or_default();
                *total = total.plus(increase);
            }
        }
        if has_history {
            self.forget_closed(now_ms, unremoved);
        }
        let ttl_ms = if has_history { TOMBSTONE_MS } else { FORGET_AFTER_MS };
        self.seen.retain(|_, (_, at_ms)| now_ms.saturating_sub(*at_ms) < ttl_ms);
        self.forget_silent(now_ms, record.silent_counters_max.unwrap_or(0) as usize);
        self.uses.add(record.uses);
        self.uses.prune(map);
    }

    /// Drops the counters of databases that are not [metered](is_metered). A process that is left without counters goes
    /// too: it has nothing to count twice, and would pass for a forgotten one once it is silent.
    fn forget_closed(&mut self, now_ms: u64, unremoved: Option<&ClusterMap>) {
        for used in [&mut self.totals, &mut self.at_midnight] {
            used.retain(|id, _| is_metered(&self.history, unremoved, *id));
        }
        self.seen.retain(|process, (seen, at_ms)| {
            let is_forgotten = seen.is_empty() && now_ms.saturating_sub(*at_ms) >= FORGET_AFTER_MS;
            seen.retain(|id, _| is_metered(&self.history, unremoved, *id));
            unremoved.is_none() || !seen.is_empty() || is_forgotten || self.returned.contains_key(process)
        });
    }

    /// Forgets the counters of the processes that have been silent longest, until at most `counters_max` are left.
    fn forget_silent(&mut self, now_ms: u64, counters_max: usize) {
        let is_silent = |at_ms: u64| now_ms.saturating_sub(at_ms) >= FORGET_AFTER_MS;
        let mut silent: Vec<_> =
            self.seen.values_mut().filter(|(seen, at_ms)| !seen.is_empty() && is_silent(*at_ms)).collect();
        silent.sort_by_key(|(_, at_ms)| Reverse(*at_ms));
        let mut room = counters_max;
        for (seen, _) in silent {
            match room.checked_sub(seen.len()) {
                Some(left) => room = left,
                None => seen.clear(),
            }
        }
    }

    /// Keeps the processes from ageing by an outage of the cluster or a jump of its time.
    fn skip_gap(&mut self, now_ms: u64) {
        let last_ms = self.history.at_ms();
        if last_ms == 0 || last_ms.abs_diff(now_ms) > GAP_MS_MAX {
            self.seen
                .values_mut()
                .for_each(|(_, at_ms)| *at_ms = now_ms.saturating_sub(last_ms.saturating_sub(*at_ms)));
        }
    }

    /// Whether the counts of a process were forgotten. If it returns, its next counts are only a new baseline.
    fn has_expired(&self, process: u64) -> bool {
        let is_old = |at_ms: u64| self.history.at_ms().saturating_sub(at_ms) >= FORGET_AFTER_MS;
        self.seen.get(&process).is_some_and(|(seen, at_ms)| seen.is_empty() && is_old(*at_ms))
    }

    pub(crate) fn history(&self) -> &UsageHistory {
        &self.history
    }

    pub(crate) fn uses(&self) -> &UserLastUse {
        &self.uses
    }

    /// Handles the removal of a dropped database from the map. With a history, its last reports still count.
    pub(super) fn forget(&mut self, id: DatabaseId, database: &Database) {
        if self.history.at_ms() > 0 {
            return self.history.describe(id, database);
        }
        for used in [&mut self.totals, &mut self.at_midnight]
            .into_iter()
            .chain(self.seen.values_mut().map(|(seen, _)| seen))
        {
            used.remove(&id);
        }
    }

    /// The counters of a process that should be recorded: those that have grown. `None` if there are none, unless the
    /// process's last record must be refreshed so that it does not expire.
    pub(crate) fn due(&self, process: u64, counters: &UsageByDatabase, now_ms: u64) -> Option<ProcessUsage> {
        let grown = counters
            .iter()
            .filter(|(id, now)| self.increase(process, **id, **now) != UsageCounters::default());
        let databases: Vec<DatabaseUsage> = grown.map(|(id, now)| now.of(*id)).collect();
        let expires = self.seen.get(&process).is_some_and(|(_, at_ms)| *at_ms + FORGET_AFTER_MS / 4 < now_ms);
        (expires || !databases.is_empty()).then_some(ProcessUsage { process, databases })
    }

    /// The part of a process's counters that is not recorded yet.
    pub(crate) fn increase(&self, process: u64, id: DatabaseId, now: UsageCounters) -> UsageCounters {
        now.since(self.seen.get(&process).and_then(|(seen, _)| seen.get(&id)).copied().unwrap_or_default())
    }

    /// A database's counts in `processes` that are not recorded yet.
    pub(crate) fn unrecorded(&self, id: DatabaseId, processes: &UsageByProcess) -> UsageCounters {
        let has_baseline = |process: &u64| {
            !self.returned.contains_key(process)
                || self.seen.get(process).is_some_and(|(seen, _)| seen.contains_key(&id))
        };
        let billed =
            processes.iter().filter(|(process, _)| !self.has_expired(**process) && has_baseline(process));
        billed
            .filter_map(|(process, counters)| Some((*process, *counters.get(&id)?)))
            .map(|(process, now)| self.increase(process, id, now))
            .fold(UsageCounters::default(), UsageCounters::plus)
    }

    /// A database's total usage, including the counts of `processes` that are not recorded yet.
    pub(crate) fn total(&self, id: DatabaseId, processes: &UsageByProcess) -> UsageCounters {
        self.totals.get(&id).copied().unwrap_or_default().plus(self.unrecorded(id, processes))
    }

    /// A database's usage since midnight UTC, including the counts that are not recorded yet.
    pub(crate) fn today(&self, id: DatabaseId, processes: &UsageByProcess, now_ms: u64) -> UsageCounters {
        // If nothing was recorded today, the last recorded totals are those of midnight.
        let at_midnight = if now_ms / DAY_MS > self.day { &self.totals } else { &self.at_midnight };
        self.total(id, processes).since(at_midnight.get(&id).copied().unwrap_or_default())
    }
}

/// Whether the usage of a database counts. That includes all databases of the map `unremoved`.
fn is_metered(history: &UsageHistory, unremoved: Option<&ClusterMap>, id: DatabaseId) -> bool {
    history.is_open(id) || unremoved.is_some_and(|map| map.databases.contains_key(&id))
}

fn listed(used: &UsageByDatabase) -> Vec<DatabaseUsage> {
    used.iter().map(|(id, used)| used.of(*id)).collect()
}

fn by_database(listed: &[DatabaseUsage]) -> UsageByDatabase {
    listed.iter().map(|usage| (DatabaseId(usage.database), UsageCounters::from(usage))).collect()
}

impl From<&UsageLedger> for meta::Usage {
    fn from(usage: &UsageLedger) -> meta::Usage {
        let seen = usage.seen.iter().map(|(process, (seen, at_ms))| SeenUsage {
            usage: Some(ProcessUsage { process: *process, databases: listed(seen) }),
            at_ms: *at_ms,
            baseline_until_ms: usage.returned.get(process).copied().unwrap_or_default(),
        });
        meta::Usage {
            totals: listed(&usage.totals),
            at_midnight: listed(&usage.at_midnight),
            day: usage.day,
            seen: seen.collect(),
            uses: usage.uses.list(),
            history: (&usage.history).into(),
        }
    }
}

impl From<meta::Usage> for UsageLedger {
    fn from(usage: meta::Usage) -> UsageLedger {
        let returned = usage.seen.iter().filter(|seen| seen.baseline_until_ms > 0);
        let returned = returned
            .filter_map(|seen| Some((seen.usage.as_ref()?.process, seen.baseline_until_ms)))
            .collect();
        let seen = usage.seen.into_iter().filter_map(|seen| {
            let process = seen.usage?;
            Some((process.process, (by_database(&process.databases), seen.at_ms)))
        });
        let mut uses = UserLastUse::default();
        uses.add(usage.uses);
        UsageLedger {
            uses,
            history: usage.history.map(Into::into).unwrap_or_default(),
            totals: by_database(&usage.totals),
            at_midnight: by_database(&usage.at_midnight),
            day: usage.day,
            seen: seen.collect(),
            returned,
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::{HOUR_MS, Month, ShardId, SlotMap};

    use super::*;

    const SHOP: DatabaseId = DatabaseId(1);
    const NONE: &UsageByProcess = &BTreeMap::new();

    fn shop() -> Database {
        Database::new("shop", SlotMap::spread(&[ShardId(1)]))
    }

    fn counters(processes: &[(u64, u64)]) -> UsageByProcess {
        let used = |commands| UsageCounters {
            commands,
            input_bytes: 10 * commands,
            output_bytes: 1,
            region_bytes: 0,
        };
        processes.iter().map(|(process, commands)| (*process, [(SHOP, used(*commands))].into())).collect()
    }

    fn command(processes: &[(u64, u64)], at_ms: u64) -> RecordUsage {
        let processes = counters(processes).into_iter();
        let processes = processes.map(|(process, used)| ProcessUsage { process, databases: listed(&used) });
        RecordUsage { processes: processes.collect(), at_ms, ..RecordUsage::default() }
    }

    fn record(usage: &mut UsageLedger, processes: &[(u64, u64)], at_ms: u64) {
        let map = ClusterMap { databases: [(SHOP, shop().into())].into(), ..ClusterMap::default() };
        usage.record(command(processes, at_ms), &map, at_ms);
    }

    #[test]
    fn usage_recorded_twice_or_out_of_order_counts_once() {
        let mut usage = UsageLedger::default();
        record(&mut usage, &[(1, 5), (2, 7)], DAY_MS);
        record(&mut usage, &[(1, 5), (2, 3)], DAY_MS + 1);
        record(&mut usage, &[(1, 6), (2, 7)], DAY_MS + 2);
        let expected = UsageCounters { commands: 13, input_bytes: 130, output_bytes: 2, region_bytes: 0 };
        assert_eq!(usage.total(SHOP, NONE), expected);
        assert_eq!(usage.history.of_month(SHOP, Month(0)), expected.into());
        assert_eq!(usage.total(SHOP, &counters(&[(2, 10), (3, 1)])).commands, 17, "with unrecorded counts");
        let is_due = |commands, now_ms| usage.due(2, &counters(&[(2, commands)])[&2], now_ms).is_some();
        assert!(!is_due(7, DAY_MS + 3) && is_due(8, DAY_MS + 3));
        assert!(is_due(7, 2 * DAY_MS), "or it would be taken for gone");
        assert_eq!(UsageLedger::from(meta::Usage::from(&usage)), usage);
    }

    #[test]
    fn a_day_begins_at_midnight() {
        let mut usage = UsageLedger::default();
        record(&mut usage, &[(1, 5)], 2 * DAY_MS - 1);
        assert_eq!(usage.today(SHOP, NONE, 2 * DAY_MS - 1).commands, 5);
        assert_eq!(usage.today(SHOP, &counters(&[(1, 6)]), 2 * DAY_MS).commands, 1);
        record(&mut usage, &[(1, 9)], 2 * DAY_MS + 5);
        assert_eq!(usage.today(SHOP, NONE, 2 * DAY_MS + 5).commands, 4);
        assert_eq!(usage.total(SHOP, NONE).commands, 9);
    }

    #[test]
    fn a_process_that_returns_after_days_is_not_counted_again() {
        let mut usage = UsageLedger::default();
        record(&mut usage, &[(1, 5), (2, 5)], DAY_MS);
        for at_ms in (DAY_MS..=DAY_MS + FORGET_AFTER_MS).step_by(GAP_MS_MAX as usize) {
            record(&mut usage, &[(2, 5)], at_ms);
        }
        assert!(usage.seen[&1].0.is_empty());
        assert_eq!(usage.total(SHOP, &counters(&[(1, 6)])).commands, 10);
        record(&mut usage, &[(1, 6)], DAY_MS + FORGET_AFTER_MS);
        record(&mut usage, &[(1, 8)], DAY_MS + FORGET_AFTER_MS);
        assert_eq!(usage.total(SHOP, NONE).commands, 12);
    }

    #[test]
    fn silent_processes_are_billed_exactly_while_their_counters_fit() {
        let map = ClusterMap { databases: [(SHOP, shop().into())].into(), ..ClusterMap::default() };
        let mut usage = UsageLedger::default();
        let report = |usage: &mut UsageLedger, processes: &[(u64, u64)], at_ms| {
            let record = RecordUsage { silent_counters_max: Some(2), ..command(processes, at_ms) };
            usage.record(record, &map, at_ms);
        };
        for process in 1..=3 {
            report(&mut usage, &[(process, 5)], DAY_MS + process);
        }
        // Its only database is unknown.
        let databases = vec![DatabaseUsage { database: 9, commands: 1, ..DatabaseUsage::default() }];
        let processes = vec![ProcessUsage { process: 4, databases }];
        usage.record(RecordUsage { processes, ..command(&[], DAY_MS + 4) }, &map, DAY_MS + 4);
        let back_ms = 30 * DAY_MS;
        (DAY_MS + 5..back_ms).step_by(GAP_MS_MAX as usize).for_each(|at_ms| report(&mut usage, &[], at_ms));
        let billed = [1, 2, 3, 4].map(|process| {
            let before = usage.total(SHOP, NONE).commands;
            report(&mut usage, &[(process, 8)], back_ms);
            usage.total(SHOP, NONE).commands - before
        });
        assert_eq!(billed, [0, 3, 3, 8], "only the one that was silent longest is forgotten");
    }

    #[test]
    fn a_process_that_returns_and_reports_in_pages_is_not_counted_again() {
        const BLOG: DatabaseId = DatabaseId(2);
        let databases =
            [(SHOP, shop().into()), (BLOG, Database { name: "blog".to_owned(), ..shop() }.into())].into();
        let map =
            ClusterMap { databases, format: meridian_topology::Format::NEWEST, ..ClusterMap::default() };
        let mut usage = UsageLedger::default();
        let report = |usage: &mut UsageLedger, process, id, commands, at_ms| {
            let databases = vec![UsageCounters { commands, ..UsageCounters::default() }.of(id)];
            let processes = vec![ProcessUsage { process, databases }];
            usage.record(RecordUsage { processes, at_ms, ..RecordUsage::default() }, &map, at_ms);
        };
        report(&mut usage, 1, SHOP, 5, DAY_MS);
        report(&mut usage, 1, BLOG, 7, DAY_MS);
        let back_ms = DAY_MS + FORGET_AFTER_MS;
        (DAY_MS..=back_ms)
            .step_by(GAP_MS_MAX as usize)
            .for_each(|at_ms| report(&mut usage, 2, SHOP, 0, at_ms));
        report(&mut usage, 1, SHOP, 5, back_ms);
        usage = UsageLedger::from(meta::Usage::from(&usage));
        report(&mut usage, 1, BLOG, 7, back_ms + 10_000);
        report(&mut usage, 1, BLOG, 8, back_ms + 20_000);
        assert_eq!([SHOP, BLOG].map(|id| usage.total(id, NONE).commands), [5, 8]);
        report(&mut usage, 2, SHOP, 0, back_ms + BASELINE_MS);
        assert!(usage.returned.is_empty());
    }

    #[test]
    fn a_wrong_clock_counts_nothing_twice() {
        let mut usage = UsageLedger::default();
        let map = ClusterMap { databases: [(SHOP, shop().into())].into(), ..ClusterMap::default() };
        record(&mut usage, &[(1, 5)], DAY_MS);
        // The leader's own clock, and then the cluster time.
        usage.record(command(&[], DAY_MS + 1), &map, 500 * DAY_MS);
        record(&mut usage, &[], 500 * DAY_MS);
        record(&mut usage, &[(1, 7)], DAY_MS + 2);
        assert_eq!(usage.total(SHOP, NONE).commands, 7);
        assert_eq!(usage.today(SHOP, NONE, 2 * DAY_MS).commands, 0, "the next day still begins");
    }

    #[test]
    fn a_dropped_database_is_billed_for_as_long_as_a_shard_may_serve_it() {
        let mut usage = UsageLedger::default();
        record(&mut usage, &[(1, 5)], DAY_MS);
        let map = ClusterMap {
            databases: [(SHOP, Database { dropped: true, ..shop() }.into())].into(),
            ..ClusterMap::default()
        };
        for (hours, processes) in [(0, &[][..]), (2, &[]), (3, &[(1, 9)])] {
            let at_ms = DAY_MS + hours * HOUR_MS;
            usage.record(
                RecordUsage { silent_counters_max: Some(0), ..command(processes, at_ms) },
                &map,
                at_ms,
            );
        }
        assert_eq!(usage.history.of_month(SHOP, Month(0)).commands, 9);
        assert_eq!(usage.unrecorded(SHOP, &counters(&[(1, 9)])), UsageCounters::default());
    }

    #[test]
    fn late_reports_of_a_dropped_database_count_once() {
        let mut usage = UsageLedger::default();
        record(&mut usage, &[(1, 5)], DAY_MS);
        usage.forget(SHOP, &Database { dropped: true, ..shop() });
        for at_ms in [DAY_MS + 1, DAY_MS + HOUR_MS, DAY_MS + 2 * HOUR_MS] {
            usage.record(command(&[(1, 6)], at_ms), &ClusterMap::default(), at_ms);
            assert_eq!(usage.history.of_month(SHOP, Month(0)).commands, 6);
        }
        assert!(usage.totals.is_empty() && usage.seen[&1].0.is_empty());
    }
}
