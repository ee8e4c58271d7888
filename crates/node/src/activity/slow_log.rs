//! Keeps the latest slow commands of the proxies that report to this node.

use std::collections::{BTreeMap, VecDeque};

use meridian_proto::activity::{SlowCommand, Source};

const ENTRIES_PER_DATABASE: usize = 128;
/// Beyond this many entries, the database with the most loses its oldest.
const ENTRIES_MAX: usize = 2048;

/// The entries of each database, oldest first.
#[derive(Debug, Default)]
pub(super) struct ClusterSlowLog(BTreeMap<u32, VecDeque<SlowCommand>>);

impl ClusterSlowLog {
    /// Adds the entries of the sample that has ended at `time_ms`.
    pub(super) fn add(&mut self, source: &Source, time_ms: u64, entries: Vec<SlowCommand>) {
        for entry in entries {
            let log = self.0.entry(entry.database).or_default();
            log.push_back(SlowCommand { time_ms, source: Some(source.clone()), ..entry });
            if log.len() > ENTRIES_PER_DATABASE {
                // Between regions every write is slow, and would soon push out the commands that matter.
                let older = log.iter().take(ENTRIES_PER_DATABASE / 2 + 1).enumerate();
                let fastest = older.min_by_key(|(_, entry)| entry.micros).map_or(0, |(at, _)| at);
                log.remove(fastest);
            }
        }
        for _ in ENTRIES_MAX..self.0.values().map(VecDeque::len).sum() {
            let age =
                |log: &VecDeque<SlowCommand>| log.front().map(|oldest| std::cmp::Reverse(oldest.time_ms));
            self.0.values_mut().max_by_key(|log| (log.len(), age(log))).and_then(VecDeque::pop_front);
        }
        self.0.retain(|_, log| !log.is_empty());
    }

    /// Forgets the commands of dropped databases.
    pub(super) fn retain(&mut self, exists: impl Fn(u32) -> bool) {
        self.0.retain(|database, _| exists(*database));
    }

    pub(super) fn list(&self, is_wanted: impl Fn(u32) -> bool) -> Vec<SlowCommand> {
        self.0
            .iter()
            .filter(|(database, _)| is_wanted(**database))
            .flat_map(|(_, log)| log)
            .cloned()
            .collect()
    }
}
