//! Detects shards that stay overloaded, and chooses which of their databases moves to a dedicated shard.
//!
//! A shard is one log and one thread that applies it, on every node that has a replica. When that thread is busy most
//! of the time, or the shard's data fill much of a node, one database leaves the shard. A database is never spread
//! over several shards automatically: cross-shard commands are rejected, so that is an administrator's decision.

use std::{collections::BTreeMap, mem::take, time::Duration};

use meridian_proto::admin::ShardLoad;
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, ShardId};

/// A shard is overloaded if it spends this share of the time applying entries, in thousandths.
const BUSY_PERMILLE: u64 = 600;
/// A shard is also overloaded if its data reach the node's memory limit divided by this.
const NODE_MEMORY_DIVISOR: u64 = 4;
/// The overload ends when both figures fall below this share of their thresholds, in thousandths.
const RECOVERED_PERMILLE: u64 = 750;
/// A shard leader's load report expires after this time.
const LOAD_REPORT_TTL: Duration = Duration::from_secs(10);

/// The resource of which an overloaded shard uses too much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverloadCause {
    Work,
    Data,
}

impl OverloadCause {
    /// Whether moving a database off the shard would help. `copies` says for each node whether it has a replica of
    /// the shard. If all have one, the data take the same memory in any shard.
    pub(crate) fn is_relieved_by_move(self, mut copies: impl Iterator<Item = bool>) -> bool {
        self == OverloadCause::Work || copies.any(|has_copy| !has_copy)
    }
}

/// A shard's load, as reported by its leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardLoadReport {
    /// The share of time spent applying entries, in thousandths.
    pub(crate) busy_permille: u64,
    pub(crate) data_bytes: u64,
    /// The memory limit of the leader's node.
    pub(crate) node_bytes: u64,
}

impl ShardLoadReport {
    /// The load of the more strained resource, in thousandths of its threshold, and that resource.
    fn worst(self) -> (u64, OverloadCause) {
        let work = self.busy_permille * 1000 / BUSY_PERMILLE;
        let data = self.data_bytes.saturating_mul(NODE_MEMORY_DIVISOR * 1000) / self.node_bytes.max(1);
        if data > work { (data, OverloadCause::Data) } else { (work, OverloadCause::Work) }
    }
}

/// The shards that are currently overloaded.
#[derive(Debug, Default)]
pub(crate) struct OverloadTracker(BTreeMap<ShardId, OverloadedShard>);

#[derive(Debug)]
struct OverloadedShard {
    excess: OverloadCause,
    since: Instant,
    reported_at: Instant,
    /// The sums of the reported `busy_permille` since `since`: of the shard, and of its busiest databases.
    busy: u64,
    busiest: BTreeMap<DatabaseId, u64>,
}

/// A shard that has been overloaded for long.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SustainedOverload {
    pub(crate) shard: ShardId,
    pub(crate) excess: OverloadCause,
    /// The shard's busy time, and the parts of its busiest databases, in the same unit.
    pub(crate) busy: u64,
    pub(crate) busiest: BTreeMap<DatabaseId, u64>,
}

impl OverloadTracker {
    /// Records a leader's load report. Returns whether the shard has just become overloaded.
    pub(crate) fn note(&mut self, shard: ShardId, strain: ShardLoadReport, now: Instant) -> bool {
        let (worst, excess) = strain.worst();
        if let Some(known) = self.0.get_mut(&shard) {
            (known.excess, known.reported_at) = (excess, now);
            if worst < RECOVERED_PERMILLE {
                self.0.remove(&shard);
            }
            return false;
        }
        if worst >= 1000 {
            self.0.insert(
                shard,
                OverloadedShard { excess, since: now, reported_at: now, busy: 0, busiest: BTreeMap::new() },
            );
        }
        worst >= 1000
    }

    /// Adds a report's busy time to that of its shard, if the shard is overloaded.
    pub(crate) fn attribute(&mut self, load: &ShardLoad) {
        let Some(shard) = self.0.get_mut(&ShardId(load.shard)) else { return };
        shard.busy += u64::from(load.busy_permille);
        for part in &load.busiest {
            *shard.busiest.entry(DatabaseId(part.database)).or_default() += u64::from(part.busy_permille);
        }
    }

    /// Returns the shards that have been overloaded for `after`, and restarts their timers, since a slot move takes
    /// time to help.
    pub(crate) fn take_sustained(&mut self, after: Duration, now: Instant) -> Vec<SustainedOverload> {
        self.0.retain(|_, shard| now < shard.reported_at + LOAD_REPORT_TTL);
        let lasting = self.0.iter_mut().filter(|(_, shard)| shard.since + after <= now);
        lasting
            .map(|(id, shard)| {
                shard.since = now;
                SustainedOverload {
                    shard: *id,
                    excess: shard.excess,
                    busy: take(&mut shard.busy),
                    busiest: take(&mut shard.busiest),
                }
            })
            .collect()
    }

    /// When the next shard will have been overloaded for `after`.
    pub(crate) fn next_at(&self, after: Duration) -> Option<Instant> {
        self.0.values().map(|shard| shard.since + after).min()
    }
}

/// Chooses the database whose departure splits the load most evenly. `parts` is each database's use of the strained
/// resource, of which the shard uses `total`. `None` if nearly all of it belongs to one database, or to very many.
pub(crate) fn choose_database_to_move(parts: &BTreeMap<DatabaseId, u64>, total: u64) -> Option<DatabaseId> {
    let total = total.max(parts.values().sum());
    let larger_side = |part: u64| part.max(total - part);
    let helps = |part: u64| larger_side(part) < total - total / 8;
    let leaving = parts.iter().filter(|(_, part)| helps(**part));
    leaving.min_by_key(|(_, part)| larger_side(**part)).map(|(id, _)| *id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const AFTER: Duration = Duration::from_secs(300);
    const SHARD: ShardId = ShardId(1);

    fn strain(busy_permille: u64, data_bytes: u64) -> ShardLoadReport {
        ShardLoadReport { busy_permille, data_bytes, node_bytes: 1000 }
    }

    /// Reports the same load every second for `seconds`, then returns the shards that are due.
    fn lasting(
        overload: &mut OverloadTracker,
        strain: ShardLoadReport,
        now: &mut Instant,
        seconds: u64,
    ) -> Vec<(ShardId, OverloadCause)> {
        for _ in 0..seconds {
            *now += Duration::from_secs(1);
            overload.note(SHARD, strain, *now);
        }
        overload.take_sustained(AFTER, *now).into_iter().map(|one| (one.shard, one.excess)).collect()
    }

    #[test]
    fn a_shard_has_too_much_to_do_once_it_has_lasted() {
        let mut overload = OverloadTracker::default();
        let mut now = Instant::now();
        assert_eq!(lasting(&mut overload, strain(599, 249), &mut now, 400), []);
        assert_eq!(lasting(&mut overload, strain(600, 0), &mut now, 300), []);
        // A slightly lower load does not end the overload.
        assert_eq!(lasting(&mut overload, strain(500, 0), &mut now, 1), [(SHARD, OverloadCause::Work)]);
        assert_eq!(overload.next_at(AFTER), Some(now + AFTER));
        assert_eq!(lasting(&mut overload, strain(500, 0), &mut now, 299), [], "it has just been seen to");
        assert_eq!(lasting(&mut overload, strain(0, 100), &mut now, 1), []);
        assert_eq!(overload.next_at(AFTER), None);
        assert_eq!(lasting(&mut overload, strain(300, 250), &mut now, 301), [(SHARD, OverloadCause::Data)]);
        // The leader stops reporting.
        assert_eq!(overload.take_sustained(Duration::ZERO, now + LOAD_REPORT_TTL), []);
    }

    #[test]
    fn data_that_every_node_has_are_as_many_in_another_shard() {
        let goes = |excess: OverloadCause, copies: [bool; 3]| excess.is_relieved_by_move(copies.into_iter());
        assert!(goes(OverloadCause::Data, [true, false, true]) && !goes(OverloadCause::Data, [true; 3]));
        assert!(goes(OverloadCause::Work, [true; 3]));
    }

    #[test]
    fn the_database_leaves_that_takes_about_half_along() {
        let of = |parts: &[u64]| {
            let parts = parts.iter().zip(0..).map(|(part, id)| (DatabaseId(id), *part)).collect();
            choose_database_to_move(&parts, 0).map(|id| id.0)
        };
        assert_eq!(of(&[60, 30, 10]), Some(0));
        assert_eq!(of(&[10, 80, 10]), Some(1));
        assert_eq!(of(&[5, 90, 5]), None, "moved, it would have as much to do elsewhere");
        assert_eq!((of(&[100]), of(&[0, 0]), of(&[])), (None, None, None));
    }
}
