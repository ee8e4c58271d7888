//! Counts the commands that occupy a replica for long.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use meridian_proto::activity::Timing;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

use crate::hot_keys::HotKeys;

/// A command that runs this long delays the other clients of its shard noticeably.
const LONG_COMMAND: Duration = Duration::from_millis(50);

/// The long executions since they were last taken, by database and by whether they were in the log.
#[derive(Debug, Default)]
pub(super) struct LongCommands {
    counted: Mutex<BTreeMap<(DatabaseId, bool), Timing>>,
    observer: OnceLock<Arc<HotKeys>>,
}

impl LongCommands {
    pub(super) fn attach(&self, observer: Arc<HotKeys>) {
        self.observer.get_or_init(|| observer);
    }

    /// Runs commands that may be long, and has each of them timed for the slow log.
    pub(super) fn timed<R>(&self, work: impl FnOnce() -> R) -> R {
        let _timing = self.observer.get().map(|observer| observer.time_commands());
        work()
    }

    pub(super) fn note(&self, database: DatabaseId, logged: bool, took: Duration) {
        if took >= LONG_COMMAND {
            let mut all = self.counted.lock();
            let timing = all.entry((database, logged)).or_default();
            timing.count += 1;
            timing.micros += took.as_micros() as u64;
        }
    }

    /// Those of the log are discarded unless `with_logged`.
    pub(super) fn take(&self, with_logged: bool) -> Vec<(DatabaseId, Timing)> {
        let all = std::mem::take(&mut *self.counted.lock()).into_iter();
        all.filter(|((_, logged), _)| with_logged || !logged)
            .map(|((database, _), timing)| (database, timing))
            .collect()
    }
}
