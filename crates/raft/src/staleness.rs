//! Bounds the staleness of a follower's state without comparing clocks between nodes.
//!
//! A follower's node piggybacks a numbered query on its append responses and remembers when it sent it. The other node
//! reads the applied index of its replicas, then checks that they still lead, and answers with those indexes. No later
//! entry had been acknowledged by then. So once the follower has applied that index, it has every write acknowledged
//! before the query.
//!
//! This holds regardless of clock offsets, for an idle shard, and for a leader that was deposed without knowing it,
//! because that leader has no lease and does not answer.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use meridian_proto::raft as pb;
use meridian_rt::clock::{Instant, Moment};
use parking_lot::Mutex;

use crate::{host::OpenReplicas, replica::RaftReplica};

/// The minimum interval between queries.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The number of queries remembered. An answer to an older one is ignored.
const PROBES_MAX: usize = 512;
/// The most answers that wait for the replica to apply their index. Beyond that, a new one replaces the newest.
const UNAPPLIED_REPLIES_MAX: usize = 64;
/// For this long after a read, the replica counts as serving follower reads.
const READER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check which replicas serve follower reads.
const READER_SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// A replica's staleness samples, and the time of its last follower read.
#[derive(Debug)]
pub(crate) struct Staleness {
    known: Mutex<StalenessSamples>,
    epoch: Instant,
    /// The time of the last read at this replica, in milliseconds after `epoch` plus one. 0: never.
    read_at_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct StalenessSamples {
    /// The newest applied sample: a state at this index has every write acknowledged before this moment.
    complete: Option<(u64, Moment)>,
    /// Samples whose index is not applied yet.
    ahead: VecDeque<(u64, Moment)>,
}

impl Default for Staleness {
    fn default() -> Staleness {
        Staleness { known: Mutex::default(), epoch: Instant::now(), read_at_ms: AtomicU64::new(0) }
    }
}

impl Staleness {
    /// Records that the leader was at `index` at some moment after `asked_at`.
    fn observe(&self, index: u64, asked_at: Moment) {
        let ahead = &mut self.known.lock().ahead;
        // The indexes stay sorted. Only after an unclean election does a later query get a lower one.
        ahead.truncate(ahead.partition_point(|(earlier, _)| *earlier <= index));
        if ahead.len() == UNAPPLIED_REPLIES_MAX {
            ahead.pop_back();
        }
        ahead.push_back((index, asked_at));
    }

    /// Records a sample on the leader itself, so that it has a staleness bound if it is partitioned.
    pub(crate) fn note_own(replica: &RaftReplica) {
        // Read the index before checking the lease, as in `reached`.
        let now = Moment::now();
        let index = replica.progress.shown();
        if replica.can_read() {
            replica.age.observe(index, now);
        }
    }

    /// An upper bound on the staleness of the state at index `applied`. `None` if no sample since the replica was
    /// opened covers it.
    pub(crate) fn at(&self, applied: u64, now: &Moment) -> Option<Duration> {
        let mut known = self.known.lock();
        while let Some(next) = known.ahead.front().copied().filter(|(index, _)| *index <= applied) {
            known.ahead.pop_front();
            // Two streams of one peer may overlap for a moment.
            if known.complete.is_none_or(|(_, before)| before.instant < next.1.instant) {
                known.complete = Some(next);
            }
        }
        let (_, complete) = known.complete.filter(|(index, _)| *index <= applied)?;
        Some(now.longest_since(&complete))
    }

    /// Notes a follower read at this replica.
    pub(crate) fn note_read(&self, now: &Moment) {
        let ms = now.instant.saturating_duration_since(self.epoch).as_millis();
        self.read_at_ms.store(u64::try_from(ms).unwrap_or(u64::MAX - 1) + 1, Ordering::Relaxed);
    }

    /// Whether this replica has served a read recently. Otherwise the leader does not answer every query for this
    /// shard, and the bound may keep growing.
    pub(crate) fn is_read(&self) -> bool {
        let at = self.read_at_ms.load(Ordering::Relaxed);
        at > 0 && self.epoch.elapsed() < Duration::from_millis(at) + READER_IDLE_TIMEOUT
    }
}

/// The staleness queries that this node has sent to one peer, on one stream.
#[derive(Debug, Default)]
pub(crate) struct StalenessProbes {
    asked: VecDeque<(u64, Moment)>,
    count: u64,
    /// The shards last announced to the peer as serving follower reads here; `scanned_at` is when that was last
    /// checked.
    reads: BTreeSet<u32>,
    scanned_at: Option<Instant>,
}

impl StalenessProbes {
    /// Starts a query and returns its number, or 0 if the previous one is too recent.
    pub(crate) fn ask(&mut self) -> u64 {
        let now = Moment::now();
        if self.asked.back().is_some_and(|(_, last)| now.instant < last.instant + PROBE_INTERVAL) {
            return 0;
        }
        if self.asked.len() == PROBES_MAX {
            self.asked.pop_front();
        }
        self.count += 1;
        self.asked.push_back((self.count, now));
        self.count
    }

    /// The shards that serve follower reads here, if they have changed since they were last announced.
    pub(crate) fn reads(&mut self, groups: &OpenReplicas) -> Option<pb::ReadShards> {
        let now = Instant::now();
        if self.scanned_at.is_some_and(|scanned_at| now < scanned_at + READER_SCAN_INTERVAL) {
            return None;
        }
        self.scanned_at = Some(now);
        let read = groups.all().into_iter().filter(|replica| replica.age.is_read());
        let read: BTreeSet<u32> = read.map(|replica| replica.shard.0).collect();
        if read == self.reads {
            return None;
        }
        self.reads.clone_from(&read);
        Some(pb::ReadShards { shards: read.into_iter().collect() })
    }

    /// Records the peer's answer to query `asked`.
    pub(crate) fn answered(&mut self, asked: u64, reached: &[pb::Reached], groups: &OpenReplicas) {
        while self.asked.front().is_some_and(|(question, _)| *question < asked) {
            self.asked.pop_front();
        }
        // The query is kept: the next message may answer it for other shards.
        let Some((_, asked_at)) = self.asked.front().copied().filter(|(question, _)| *question == asked)
        else {
            return;
        };
        for shard in reached {
            // Until it has applied an entry of that leader, the replica may have a lost history at that index.
            if let Some(replica) = groups.get(shard.shard)
                && (!replica.record.was_volatile() || replica.progress.term() >= shard.term)
            {
                replica.age.observe(shard.index, asked_at);
            }
        }
    }
}

/// The applied index of each of `shards` that this node leads. Must be called after the query was received.
pub(crate) fn reached(groups: &OpenReplicas, shards: impl IntoIterator<Item = u32>) -> Vec<pb::Reached> {
    let shards: BTreeSet<u32> = shards.into_iter().collect();
    let reached = shards.into_iter().filter_map(|shard| {
        let replica = groups.get(shard)?;
        let term = replica.progress.term();
        let index = replica.progress.shown();
        // Check the lease after reading the index: a deposed leader may lack writes that its successor has
        // acknowledged.
        replica.can_read().then_some(pb::Reached { shard, index, term })
    });
    reached.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn an_answer_counts_once_the_replica_is_so_far() {
        let age = Staleness::default();
        let start = Moment::now();
        assert_eq!(age.at(100, &start), None, "nobody has told");
        age.observe(5, start);
        age.observe(5, start + 10 * MS);
        age.observe(8, start + 20 * MS);
        let now = start + 50 * MS;
        assert_eq!(age.at(4, &now), None);
        assert_eq!(age.at(7, &now), Some(40 * MS));
        assert_eq!(age.at(8, &now), Some(30 * MS));
        assert_eq!(age.at(8, &(now + 1000 * MS)), Some(1030 * MS), "it grows by itself");
    }

    #[test]
    fn a_replica_that_lags_far_behind_gets_younger_all_the_same() {
        let age = Staleness::default();
        let start = Moment::now();
        for answer in 0..1000 {
            age.observe(answer, start + MS * u32::try_from(answer).expect("small"));
        }
        let now = start + 1000 * MS;
        assert_eq!(age.at(10, &now), Some(990 * MS));
        assert_eq!(age.at(999, &now), Some(MS));
    }

    #[test]
    fn only_answers_to_own_questions_count() {
        let groups = OpenReplicas::default();
        let mut questions = StalenessProbes::default();
        assert_eq!((questions.ask(), questions.ask()), (1, 0), "not twice at once");
        questions.answered(7, &[pb::Reached { shard: 1, index: 1, term: 1 }], &groups);
        assert!(questions.asked.is_empty());
    }
}
