//! Replicated usage counters of each database: commands and bytes, in total and for today.
//!
//! Processes report cumulative counts since their start, so recording a report twice is idempotent. Counts that a
//! process had not reported when it died are lost.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::meta::{self, DatabaseUsage, ProcessUsage, SeenUsage, TokenUse};
use meridian_topology::{ClusterMap, DatabaseId};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// A process that was not recorded for this long is assumed to have exited. Live ones are recorded more often, see
/// [`UsageLedger::is_due`].
const FORGET_AFTER_MS: u64 = 2 * DAY_MS;

/// The usage counters of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageCounters {
    /// The number of commands.
    pub commands: u64,
    /// Bytes of commands.
    pub input_bytes: u64,
    /// Bytes of replies.
    pub output_bytes: u64,
}

impl UsageCounters {
    /// The increase since `earlier`.
    pub fn since(self, earlier: UsageCounters) -> UsageCounters {
        UsageCounters {
            commands: self.commands.saturating_sub(earlier.commands),
            input_bytes: self.input_bytes.saturating_sub(earlier.input_bytes),
            output_bytes: self.output_bytes.saturating_sub(earlier.output_bytes),
        }
    }

    /// The sum of both.
    pub fn plus(self, more: UsageCounters) -> UsageCounters {
        UsageCounters {
            commands: self.commands.saturating_add(more.commands),
            input_bytes: self.input_bytes.saturating_add(more.input_bytes),
            output_bytes: self.output_bytes.saturating_add(more.output_bytes),
        }
    }

    /// The counters as a protobuf message for `database`.
    pub fn of(self, database: DatabaseId) -> DatabaseUsage {
        let UsageCounters { commands, input_bytes, output_bytes } = self;
        DatabaseUsage { database: database.0, commands, input_bytes, output_bytes }
    }
}

impl From<&DatabaseUsage> for UsageCounters {
    fn from(usage: &DatabaseUsage) -> UsageCounters {
        UsageCounters {
            commands: usage.commands,
            input_bytes: usage.input_bytes,
            output_bytes: usage.output_bytes,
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

type UsageByDatabase = BTreeMap<DatabaseId, UsageCounters>;

/// The recorded usage of all databases, with the last counts of each process so that only increases are added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageLedger {
    totals: UsageByDatabase,
    at_midnight: UsageByDatabase,
    day: u64,
    /// By process: its last recorded counts, and when they were recorded.
    seen: BTreeMap<u64, (UsageByDatabase, u64)>,
    uses: UserLastUse,
}

impl UsageLedger {
    pub(super) fn record(&mut self, processes: Vec<ProcessUsage>, now_ms: u64) {
        let day = now_ms / DAY_MS;
        if day > self.day {
            self.day = day;
            self.at_midnight.clone_from(&self.totals);
        }
        for process in processes {
            let (seen, at_ms) = self.seen.entry(process.process).or_default();
            *at_ms = now_ms;
            for usage in &process.databases {
                let (id, now) = (DatabaseId(usage.database), UsageCounters::from(usage));
                let before = seen.insert(id, now).unwrap_or_default();
                let total = self.totals.entry(id).or_default();
                *total = total.plus(now.since(before));
            }
        }
        self.seen.retain(|_, (_, at_ms)| *at_ms + FORGET_AFTER_MS > now_ms);
    }

    pub(super) fn record_uses(&mut self, uses: Vec<TokenUse>, map: &ClusterMap) {
        self.uses.add(uses);
        self.uses.prune(map);
    }

    pub(crate) fn uses(&self) -> &UserLastUse {
        &self.uses
    }

    pub(super) fn forget(&mut self, id: DatabaseId) {
        for used in [&mut self.totals, &mut self.at_midnight]
            .into_iter()
            .chain(self.seen.values_mut().map(|(seen, _)| seen))
        {
            used.remove(&id);
        }
    }

    /// Whether a process's report should be recorded: its counts have changed, or its last record must be refreshed so
    /// that it does not expire.
    pub fn is_due(&self, process: &ProcessUsage, now_ms: u64) -> bool {
        let Some((seen, at_ms)) = self.seen.get(&process.process) else {
            return !process.databases.is_empty();
        };
        let is_new = |usage: &DatabaseUsage| {
            seen.get(&DatabaseId(usage.database)) != Some(&UsageCounters::from(usage))
        };
        *at_ms + FORGET_AFTER_MS / 4 < now_ms || process.databases.iter().any(is_new)
    }

    /// A database's total usage, including the counts of `processes` that are not recorded yet.
    pub fn total(&self, id: DatabaseId, processes: &[ProcessUsage]) -> UsageCounters {
        let mut total = self.totals.get(&id).copied().unwrap_or_default();
        for process in processes {
            let seen = self.seen.get(&process.process).and_then(|(seen, _)| seen.get(&id));
            let now = process.databases.iter().find(|usage| usage.database == id.0);
            total = total.plus(
                now.map(UsageCounters::from).unwrap_or_default().since(seen.copied().unwrap_or_default()),
            );
        }
        total
    }

    /// A database's usage since midnight UTC, including the counts that are not recorded yet.
    pub fn today(&self, id: DatabaseId, processes: &[ProcessUsage], now_ms: u64) -> UsageCounters {
        // If nothing was recorded today, the last recorded totals are those of midnight.
        let at_midnight = if now_ms / DAY_MS > self.day { &self.totals } else { &self.at_midnight };
        self.total(id, processes).since(at_midnight.get(&id).copied().unwrap_or_default())
    }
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
        });
        meta::Usage {
            totals: listed(&usage.totals),
            at_midnight: listed(&usage.at_midnight),
            day: usage.day,
            seen: seen.collect(),
            uses: usage.uses.list(),
        }
    }
}

impl From<meta::Usage> for UsageLedger {
    fn from(usage: meta::Usage) -> UsageLedger {
        let seen = usage.seen.into_iter().filter_map(|seen| {
            let process = seen.usage?;
            Some((process.process, (by_database(&process.databases), seen.at_ms)))
        });
        let mut uses = UserLastUse::default();
        uses.add(usage.uses);
        UsageLedger {
            uses,
            totals: by_database(&usage.totals),
            at_midnight: by_database(&usage.at_midnight),
            day: usage.day,
            seen: seen.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: DatabaseId = DatabaseId(1);

    fn process(number: u64, commands: u64) -> ProcessUsage {
        let used = UsageCounters { commands, input_bytes: 10 * commands, output_bytes: 1 };
        ProcessUsage { process: number, databases: vec![used.of(SHOP)] }
    }

    #[test]
    fn usage_recorded_twice_counts_once() {
        let mut usage = UsageLedger::default();
        usage.record(vec![process(1, 5), process(2, 7)], DAY_MS);
        usage.record(vec![process(1, 5)], DAY_MS + 1);
        usage.record(vec![process(1, 6)], DAY_MS + 2);
        assert_eq!(usage.total(SHOP, &[]), UsageCounters { commands: 13, input_bytes: 130, output_bytes: 2 });
        assert_eq!(
            usage.total(SHOP, &[process(2, 10), process(3, 1)]).commands,
            17,
            "what is not recorded yet"
        );
        assert!(!usage.is_due(&process(2, 7), DAY_MS + 3) && usage.is_due(&process(2, 8), DAY_MS + 3));
        assert!(usage.is_due(&process(2, 7), 2 * DAY_MS), "or it would be taken for gone");
        assert_eq!(UsageLedger::from(meta::Usage::from(&usage)), usage);
    }

    #[test]
    fn a_day_begins_at_midnight() {
        let mut usage = UsageLedger::default();
        usage.record(vec![process(1, 5)], 2 * DAY_MS - 1);
        assert_eq!(usage.today(SHOP, &[], 2 * DAY_MS - 1).commands, 5);
        assert_eq!(usage.today(SHOP, &[process(1, 6)], 2 * DAY_MS).commands, 1);
        usage.record(vec![process(1, 9)], 2 * DAY_MS + 5);
        assert_eq!(usage.today(SHOP, &[], 2 * DAY_MS + 5).commands, 4);
        assert_eq!(usage.total(SHOP, &[]).commands, 9);
    }

    #[test]
    fn processes_that_are_gone_are_forgotten() {
        let mut usage = UsageLedger::default();
        usage.record(vec![process(1, 5), process(2, 5)], 0);
        usage.record(vec![process(2, 5)], FORGET_AFTER_MS / 2);
        usage.record(Vec::new(), FORGET_AFTER_MS);
        assert_eq!(usage.seen.keys().collect::<Vec<_>>(), [&2]);
        usage.forget(SHOP);
        assert_eq!(usage.total(SHOP, &[]), UsageCounters::default());
    }
}
