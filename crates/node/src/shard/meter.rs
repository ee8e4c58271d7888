//! Meters what a replica costs its databases: bytes replicated to other regions, and commands that occupy it for long.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_proto::activity::Timing;
use meridian_router::ServedUsage;
use meridian_topology::{ClusterMap, DatabaseId, NodeId, ShardId};
use parking_lot::Mutex;

use crate::hot_keys::HotKeys;

/// A command that runs this long delays the other clients of its shard noticeably.
const LONG_COMMAND: Duration = Duration::from_millis(50);

/// Counts a replica's traffic to other regions.
#[derive(Debug, Default)]
pub(crate) struct ReplicationMeter {
    served: OnceLock<Arc<ServedUsage>>,
    /// The number of the shard's replicas in other regions than this one.
    remote_replicas: AtomicU64,
}

impl ReplicationMeter {
    /// Makes the meter count into `served`.
    pub(crate) fn attach(&self, served: Arc<ServedUsage>) {
        self.served.get_or_init(|| served);
    }

    pub(super) fn follow(&self, map: &ClusterMap, shard: ShardId, node: NodeId) {
        let region = |node: &NodeId| map.nodes.get(node).map(|info| &info.region);
        let replicas = map.shards.get(&shard).into_iter().flat_map(|info| info.replicas.keys());
        let remote = replicas.filter(|other| region(other) != region(&node)).count();
        self.remote_replicas.store(remote as u64, Ordering::Relaxed);
    }

    /// Counts commands that enter the log, and so go to every replica.
    pub(super) fn proposed(&self, database: DatabaseId, bytes: usize) {
        let remote = self.remote_replicas.load(Ordering::Relaxed);
        if let Some(served) = self.served.get().filter(|_| remote > 0) {
            served.add_region_bytes(database, remote * bytes as u64);
        }
    }
}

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
