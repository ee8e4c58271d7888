//! Reclaims disk space by replacing Raft logs with snapshots where the log is larger than the state that it produces.

use std::time::Duration;

use meridian_raft::Group;
use meridian_rt::{Backoff, clock::Instant, random};
use meridian_topology::ShardId;

use crate::member::Member;

/// A shorter log is not worth a snapshot.
const LOG_BYTES_MIN: u64 = 256 << 10;
/// How long to wait for a snapshot before starting the next: a minimum plus random jitter. A snapshot that could not
/// be written is retried then. The jitter keeps nodes that share a disk from retrying in lockstep, since there may be
/// space for only one snapshot at a time.
const SNAPSHOT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const SNAPSHOT_TIMEOUT_JITTER_MS: u64 = 6000;
/// Backoff between the records written to let the log release segments: initial and maximum delay.
const TIDY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(60));

/// Compacts the Raft logs of a node, one at a time.
pub(super) struct LogCompactor {
    in_flight: Option<InFlightCompaction>,
    /// The log's segment count and live bytes at the last poll.
    log: (u64, u64),
    tidied_at: Instant,
    /// The time from `tidied_at` to the next record.
    delay: Duration,
    backoff: Backoff,
}

/// A compaction in progress.
struct InFlightCompaction {
    shard: ShardId,
    /// The log index that the snapshot must reach.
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
    /// Starts the compaction that frees the most space, unless one is still in progress.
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
            let data = member.shards.get(group.shard()).map_or(0, |shard| shard.next_snapshot_bytes() as u64);
            gain(&group, data, left).map(|gain| (gain, group))
        });
        self.in_flight = gains.max_by_key(|(gain, _)| *gain).map(|(_, group)| {
            tracing::debug!(shard = %group.shard(), "compacting the log because disk space is low");
            let status = group.status();
            group.shorten_log();
            // If the snapshot is already current, only the log is truncated. That has no completion signal, so wait
            // for the timeout.
            let index = if status.applied > status.snapshot { status.applied } else { u64::MAX };
            let wait =
                SNAPSHOT_TIMEOUT_MIN + Duration::from_millis(random::next_u64() % SNAPSHOT_TIMEOUT_JITTER_MS);
            InFlightCompaction { shard: group.shard(), index, give_up_at: Instant::now() + wait }
        });
    }

    /// Lets the log release segments without live data even while no client writes.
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

/// The bytes that compacting a group's log would free, if that is worthwhile and a snapshot of `data` bytes fits into
/// the `left` bytes.
fn gain(group: &Group, data: u64, left: u64) -> Option<u64> {
    let status = group.status();
    if status.applied <= status.snapshot {
        // The snapshot is current, but the log that it covers may not have been purged yet.
        return if status.purged < status.snapshot { excess(status.log_bytes, 0, data) } else { None };
    }
    if data < left { excess(status.log_bytes, status.snapshot_bytes, data) } else { None }
}

/// By how many bytes the log and the previous snapshot exceed a new snapshot of `data`, if either is much too large.
/// The snapshot counts too, because the log may be short after most of the snapshot's data was deleted.
fn excess(log: u64, snapshot: u64, data: u64) -> Option<u64> {
    let much = LOG_BYTES_MIN.max(data / 2);
    (log > much || snapshot.saturating_sub(data) > much).then(|| (log + snapshot).saturating_sub(data))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    #[test]
    fn a_snapshot_after_deletions_frees_space_although_the_log_is_short() {
        assert_eq!(excess(MB / 10, 10 * MB, 2 * MB), Some(8 * MB + MB / 10));
        assert_eq!(excess(MB / 10, 10 * MB, 9 * MB), None, "not much would be gained");
        assert_eq!(excess(10 * MB, 0, 2 * MB), Some(8 * MB), "there is no snapshot yet");
        assert_eq!(excess(MB / 10, 0, 0), None);
    }
}
