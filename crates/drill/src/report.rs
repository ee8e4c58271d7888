//! The result of a drill.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

/// The figures of a drill, as `--json` prints them. Times are in milliseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct DrillReport {
    /// Its kind, as on the command line.
    pub drill: String,
    /// The target, such as `region fra`.
    pub target: String,
    /// The nodes, in the order of their faults.
    pub nodes: Vec<u64>,
    /// The longest time that a client waited for the next answer to a write.
    pub write_gap_ms: u64,
    /// The same for reads.
    pub read_gap_ms: u64,
    /// The time from the start of the fault until every shard had answered a new write and a new read.
    pub recovery_ms: u64,
    /// The time from the end of the fault until all replicas had caught up.
    pub whole_ms: u64,
    /// The longest time for which a shard of each database took no write, for all databases that were affected.
    pub database_outages_ms: BTreeMap<String, u64>,
    /// The number of writes.
    pub writes: u64,
    /// The number of reads.
    pub reads: u64,
    /// Commands that failed, by error code or by the failure of their connection.
    pub errors: BTreeMap<String, u64>,
    /// Acknowledged writes that are gone.
    pub lost_writes: u64,
    /// How long before the end of the traffic the first of them was acknowledged.
    pub lost_period_ms: u64,
    /// Writes that took effect twice, or although they were rejected.
    pub unwanted_writes: u64,
    /// Reads whose value was older than one that any client had received before.
    pub stale_reads: u64,
    /// The objectives that were missed: those of the databases, and those that the caller adds.
    pub missed: Vec<String>,
}

/// Milliseconds, rounded up so that only a zero duration gives 0.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

impl DrillReport {
    /// The longest time for which a client or a database was not served.
    pub fn longest_outage(&self) -> Duration {
        let of_traffic = self.write_gap_ms.max(self.read_gap_ms).max(self.recovery_ms);
        Duration::from_millis(self.database_outages_ms.values().copied().fold(of_traffic, u64::max))
    }

    /// How far back writes are lost.
    pub fn lost_period(&self) -> Duration {
        Duration::from_millis(self.lost_period_ms)
    }
}
