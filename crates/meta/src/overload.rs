//! Shards that have had too much to do for too long, and which of their databases is to move to a shard of its own.
//!
//! A shard is one log and one thread that applies it, on every node that has a replica. When that thread hardly rests, or when
//! the shard's data fill much of a node, the shard gives one database away. It never spreads one over several shards: commands
//! with keys on several of them are refused, so only an administrator can want that.

use std::{collections::BTreeMap, time::Duration};

use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, ShardId};

/// A shard has too much to do if it applies entries for so much of the time, in thousandths.
const BUSY_PERMILLE: u64 = 600;
/// So it has if its data take one in so many bytes that a node may hold.
const NODE_MEMORY_DIVISOR: u64 = 4;
/// Below so many thousandths of either limit it has no longer too much to do.
const RECOVERED_PERMILLE: u64 = 750;
/// What its leader has said counts for so long.
const LOAD_REPORT_TTL: Duration = Duration::from_secs(10);

/// Of what a shard has too much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverloadCause {
    Work,
    Data,
}

impl OverloadCause {
    /// Whether there is less of it once a database has left the shard; `copies` says for each node whether it has a copy of the
    /// shard. Where all have, a database takes as much room wherever it is.
    pub(crate) fn goes_with_a_database(self, mut copies: impl Iterator<Item = bool>) -> bool {
        self == OverloadCause::Work || copies.any(|has_copy| !has_copy)
    }
}

/// What the leader of a shard says of it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardLoadReport {
    /// The share of the time in which it applies entries, in thousandths.
    pub(crate) busy_permille: u64,
    pub(crate) data_bytes: u64,
    /// What its node may hold.
    pub(crate) node_bytes: u64,
}

impl ShardLoadReport {
    /// How much of what it can bear, in thousandths, and of what.
    fn worst(self) -> (u64, OverloadCause) {
        let work = self.busy_permille * 1000 / BUSY_PERMILLE;
        let data = self.data_bytes.saturating_mul(NODE_MEMORY_DIVISOR * 1000) / self.node_bytes.max(1);
        if data > work { (data, OverloadCause::Data) } else { (work, OverloadCause::Work) }
    }
}

/// The shards that have too much to do.
#[derive(Debug, Default)]
pub(crate) struct OverloadTracker(BTreeMap<ShardId, OverloadedShard>);

#[derive(Debug)]
struct OverloadedShard {
    excess: OverloadCause,
    since: Instant,
    reported_at: Instant,
}

impl OverloadTracker {
    /// Takes what a shard's leader says. Returns whether the shard has begun to have too much to do.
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
            self.0.insert(shard, OverloadedShard { excess, since: now, reported_at: now });
        }
        worst >= 1000
    }

    /// Those for which it has lasted for so long. They count as if it had just begun: what follows takes its time.
    pub(crate) fn take_lasting(&mut self, after: Duration, now: Instant) -> Vec<(ShardId, OverloadCause)> {
        self.0.retain(|_, shard| now < shard.reported_at + LOAD_REPORT_TTL);
        let lasting = self.0.iter_mut().filter(|(_, shard)| shard.since + after <= now);
        lasting
            .map(|(id, shard)| {
                shard.since = now;
                (*id, shard.excess)
            })
            .collect()
    }

    /// When the next one will have lasted for so long.
    pub(crate) fn next_at(&self, after: Duration) -> Option<Instant> {
        self.0.values().map(|shard| shard.since + after).min()
    }
}

/// The database that leaves a shard, by what each of them has of that of which there is too much: the one that leaves about half.
/// `None` if nearly all of it belongs to one database.
pub(crate) fn who_leaves(parts: &BTreeMap<DatabaseId, u64>) -> Option<DatabaseId> {
    let total: u64 = parts.values().sum();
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

    /// What is due after so many seconds of the same.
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
        overload.take_lasting(AFTER, *now)
    }

    #[test]
    fn a_shard_has_too_much_to_do_once_it_has_lasted() {
        let (mut overload, mut now) = (OverloadTracker::default(), Instant::now());
        assert_eq!(lasting(&mut overload, strain(599, 249), &mut now, 400), []);
        assert_eq!(lasting(&mut overload, strain(600, 0), &mut now, 300), []);
        // A little less is not enough for it to be over.
        assert_eq!(lasting(&mut overload, strain(500, 0), &mut now, 1), [(SHARD, OverloadCause::Work)]);
        assert_eq!(overload.next_at(AFTER), Some(now + AFTER));
        assert_eq!(lasting(&mut overload, strain(500, 0), &mut now, 299), [], "it has just been seen to");
        assert_eq!(lasting(&mut overload, strain(0, 100), &mut now, 1), []);
        assert_eq!(overload.next_at(AFTER), None);
        assert_eq!(lasting(&mut overload, strain(300, 250), &mut now, 301), [(SHARD, OverloadCause::Data)]);
        // Whoever leads it says nothing more.
        assert_eq!(overload.take_lasting(Duration::ZERO, now + LOAD_REPORT_TTL), []);
    }

    #[test]
    fn data_that_every_node_has_are_as_many_in_another_shard() {
        let goes = |excess: OverloadCause, copies: [bool; 3]| excess.goes_with_a_database(copies.into_iter());
        assert!(goes(OverloadCause::Data, [true, false, true]) && !goes(OverloadCause::Data, [true; 3]));
        assert!(goes(OverloadCause::Work, [true; 3]));
    }

    #[test]
    fn the_database_leaves_that_takes_about_half_along() {
        let of = |parts: &[u64]| {
            let parts = parts.iter().zip(0..).map(|(part, id)| (DatabaseId(id), *part)).collect();
            who_leaves(&parts).map(|id| id.0)
        };
        assert_eq!(of(&[60, 30, 10]), Some(0));
        assert_eq!(of(&[10, 80, 10]), Some(1));
        assert_eq!(of(&[5, 90, 5]), None, "moved, it would have as much to do elsewhere");
        assert_eq!((of(&[100]), of(&[0, 0]), of(&[])), (None, None, None));
    }
}
