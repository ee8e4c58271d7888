//! How old the state of a replica is at most, without comparing clocks.
//!
//! A node that follows asks, in the answers that it sends anyway: how far are the shards now? It remembers when it asked.
//! The other node reads how far its replicas are, then makes sure that they still lead, and answers. By then nobody had
//! acknowledged anything behind that place. So once the replica that asked has applied its log up to there, it has all that
//! was acknowledged before the question.
//!
//! That holds whatever clocks show, for a shard that nobody writes to, and for a leader that was deposed without knowing it:
//! it does not answer.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use meridian_proto::raft as pb;
use meridian_rt::clock::{Instant, Moment};
use parking_lot::Mutex;

use crate::{host::OpenReplicas, replica::RaftReplica};

/// Questions are so far apart at least.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Questions that are remembered: an answer that takes longer than so many intervals says nothing.
const PROBES_MAX: usize = 512;
/// Answers that wait until the replica is so far. With more, those in the middle are left out.
const UNAPPLIED_REPLIES_MAX: usize = 64;
/// For so long after a read the replica counts as one that answers reads.
const READER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often it is looked which replicas do.
const READER_SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// What a replica knows of its age.
#[derive(Debug)]
pub(crate) struct Staleness {
    known: Mutex<StalenessSamples>,
    epoch: Instant,
    /// When somebody has last read at this replica: milliseconds after the epoch, and one more. 0: never.
    read_at_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct StalenessSamples {
    /// The state is complete as of this moment, since the log was applied up to that index.
    complete: Option<(u64, Moment)>,
    /// It will be as of these moments, once it is applied so far.
    ahead: VecDeque<(u64, Moment)>,
}

impl Default for Staleness {
    fn default() -> Staleness {
        Staleness { known: Mutex::default(), epoch: Instant::now(), read_at_ms: AtomicU64::new(0) }
    }
}

impl Staleness {
    /// The leader was at `index` at a moment after `asked_at`.
    fn observe(&self, index: u64, asked_at: Moment) {
        let ahead = &mut self.known.lock().ahead;
        // Under a new leader as well, a later question's answer is no earlier place.
        if ahead.len() == UNAPPLIED_REPLIES_MAX {
            ahead.pop_back();
        }
        ahead.push_back((index, asked_at));
    }

    /// A leader has no one to ask. It notes how far it is, so that it knows its age once it is cut off.
    pub(crate) fn note_own(replica: &RaftReplica) {
        // In this order, as in `reached`.
        let (now, index) = (Moment::now(), replica.progress.shown());
        if replica.can_read() {
            replica.age.observe(index, now);
        }
    }

    /// How old a state is at most that the log was applied to up to `applied`. `None`: that was never found out since the
    /// replica was opened.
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

    /// Somebody reads at this replica.
    pub(crate) fn note_read(&self, now: &Moment) {
        let ms = now.instant.saturating_duration_since(self.epoch).as_millis();
        self.read_at_ms.store(u64::try_from(ms).unwrap_or(u64::MAX - 1) + 1, Ordering::Relaxed);
    }

    /// Whether somebody has read here lately. Otherwise nobody asks how far the shard is, and the age only grows.
    pub(crate) fn is_read(&self) -> bool {
        let at = self.read_at_ms.load(Ordering::Relaxed);
        at > 0 && self.epoch.elapsed() < Duration::from_millis(at) + READER_IDLE_TIMEOUT
    }
}

/// What a node asks one of the others, on one stream.
#[derive(Debug, Default)]
pub(crate) struct StalenessProbes {
    asked: VecDeque<(u64, Moment)>,
    count: u64,
    /// The shards of which the peer knows that their replicas here answer reads, and when that was last looked up.
    reads: BTreeSet<u32>,
    scanned_at: Option<Instant>,
}

impl StalenessProbes {
    /// Asks, unless that was done just now. 0: not asked.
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

    /// The shards whose replicas here answer reads, if these are others than the peer knows.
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

    /// The peer has answered a question.
    pub(crate) fn answered(&mut self, asked: u64, reached: &[pb::Reached], groups: &OpenReplicas) {
        while self.asked.front().is_some_and(|(question, _)| *question < asked) {
            self.asked.pop_front();
        }
        // Kept: shards that this answer does not tell of may be in the next.
        let Some((_, asked_at)) = self.asked.front().copied().filter(|(question, _)| *question == asked)
        else {
            return;
        };
        for shard in reached {
            if let Some(replica) = groups.get(shard.shard) {
                replica.age.observe(shard.index, asked_at);
            }
        }
    }
}

/// How far those of `shards` are that this node leads. To be called after the question was received.
pub(crate) fn reached(groups: &OpenReplicas, shards: impl IntoIterator<Item = u32>) -> Vec<pb::Reached> {
    let shards: BTreeSet<u32> = shards.into_iter().collect();
    let reached = shards.into_iter().filter_map(|shard| {
        let replica = groups.get(shard)?;
        let index = replica.progress.shown();
        // In this order: whoever leads no more may have missed what others have acknowledged by now.
        replica.can_read().then_some(pb::Reached { shard, index })
    });
    reached.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn an_answer_counts_once_the_replica_is_so_far() {
        let (age, start) = (Staleness::default(), Moment::now());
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
        let (age, start) = (Staleness::default(), Moment::now());
        for answer in 0..1000 {
            age.observe(answer, start + MS * u32::try_from(answer).expect("small"));
        }
        let now = start + 1000 * MS;
        assert_eq!(age.at(10, &now), Some(990 * MS));
        assert_eq!(age.at(999, &now), Some(MS));
    }

    #[test]
    fn only_answers_to_own_questions_count() {
        let (groups, mut questions) = (OpenReplicas::default(), StalenessProbes::default());
        assert_eq!((questions.ask(), questions.ask()), (1, 0), "not twice at once");
        questions.answered(7, &[pb::Reached { shard: 1, index: 1 }], &groups);
        assert!(questions.asked.is_empty());
    }
}
