//! Gives disk space back: snapshots take the place of logs that are longer than what they add up to.

use std::time::Duration;

use meridian_raft::Group;
use meridian_rt::{Backoff, clock::Instant, random};
use meridian_topology::ShardId;

use crate::member::Member;

/// A log that is shorter is not worth a snapshot.
const LOG_BYTES_MIN: u64 = 256 << 10;
/// How long a snapshot is waited for before the next is begun: at least, and by how much longer at most. What cannot be
/// written is tried again then. Nodes that share a disk must not try at the same moment again and again: there may be room for
/// one at a time only.
const SNAPSHOT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const SNAPSHOT_TIMEOUT_JITTER_MS: u64 = 6000;
/// Pause between records that let the log give up segments: first, and at most.
const TIDY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(60));

/// Shortens the logs of a node, one after the other.
pub(super) struct LogCompactor {
    in_flight: Option<InFlightCompaction>,
    /// Segments of the log, and what matters in them, at the last look.
    log: (u64, u64),
    tidied_at: Instant,
    /// The time from `tidied_at` to the next record.
    delay: Duration,
    backoff: Backoff,
}

/// A log that is being shortened.
struct InFlightCompaction {
    shard: ShardId,
    /// What the snapshot is to hold.
    index: u64,
    give_up_at: Instant,
}

impl Default for LogCompactor {
    fn default() -> LogCompactor {
        let mut backoff = TIDY_BACKOFF;
        let delay = backoff.next_delay();
        LogCompactor { in_flight: None, log: (0, 0), tidied_at: Instant::now(), delay, backoff }
    }
}

impl LogCompactor {
    /// Begins what is worth it now.
    pub(super) fn poll(&mut self, member: &Member) {
        self.tidy(member);
        if let Some(InFlightCompaction { shard, index, give_up_at }) = &self.in_flight {
            let group = member.raft.group(*shard);
            let is_done = group.is_none_or(|group| group.status().snapshot >= *index);
            if !is_done && Instant::now() < *give_up_at {
                return;
            }
        }
        let left = member.log.left_bytes();
        let gains = member.raft.groups().into_iter().filter_map(|group| {
            let data = member.shards.get(group.shard()).map_or(0, |shard| shard.data_bytes() as u64);
            gain(&group, data, left).map(|gain| (gain, group))
        });
        self.in_flight = gains.max_by_key(|(gain, _)| *gain).map(|(_, group)| {
            tracing::debug!(shard = %group.shard(), "shortening the log for want of room");
            let status = group.status();
            group.shorten_log();
            // Where there is a snapshot of everything, only the log is cut: nothing says when.
            let index = if status.applied > status.snapshot { status.applied } else { u64::MAX };
            let wait =
                SNAPSHOT_TIMEOUT_MIN + Duration::from_millis(random::next_u64() % SNAPSHOT_TIMEOUT_JITTER_MS);
            InFlightCompaction { shard: group.shard(), index, give_up_at: Instant::now() + wait }
        });
    }

    /// Lets the log give up segments in which nothing matters any more, though nobody writes.
    fn tidy(&mut self, member: &Member) {
        let stats = member.log.stats();
        let log = (stats.segments, stats.live_bytes);
        if log != self.log {
            self.log = log;
            self.backoff.reset();
            self.delay = self.backoff.next_delay();
        }
        if stats.segments > 1 && self.tidied_at.elapsed() >= self.delay {
            member.log.tidy();
            self.tidied_at = Instant::now();
            self.delay = self.backoff.next_delay();
        }
    }
}

/// What shortening a group's log gives back, if that is worth it and a snapshot of its `data` fits into what is `left`.
fn gain(group: &Group, data: u64, left: u64) -> Option<u64> {
    let status = group.status();
    if status.applied <= status.snapshot {
        // There will be no other snapshot, but the log may be there still.
        return excess(status.log_bytes, 0, data).filter(|_| status.purged < status.snapshot);
    }
    excess(status.log_bytes, status.snapshot_bytes, data).filter(|_| data < left)
}

/// By how much a log and the snapshot before it are longer than a snapshot of the `data`, if either is much too long: a log may
/// be short after most of what the snapshot holds was deleted.
fn excess(log: u64, snapshot: u64, data: u64) -> Option<u64> {
    let much = LOG_BYTES_MIN.max(data / 2);
    (log > much || snapshot.saturating_sub(data) > much).then(|| (log + snapshot).saturating_sub(data))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn a_snapshot_of_what_was_deleted_since_makes_room_although_the_log_is_short() {
        assert_eq!(excess(MB / 10, 10 * MB, 2 * MB), Some(8 * MB + MB / 10));
        assert_eq!(excess(MB / 10, 10 * MB, 9 * MB), None, "not much would be gained");
        assert_eq!(excess(10 * MB, 0, 2 * MB), Some(8 * MB), "there is no snapshot yet");
        assert_eq!(excess(MB / 10, 0, 0), None);
    }
}
