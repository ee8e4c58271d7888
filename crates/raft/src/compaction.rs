//! The supervisor task of a replica: compacts its log, and publishes leadership changes and failures.
//!
//! A log that exceeds its limit is replaced by a snapshot, except for a tail from which slightly lagging followers
//! catch up. The limit grows with the state, so that a large state is not rewritten too often. A spilled state is
//! dear to send, so its log is also kept for a transfer, and up to a tenth of its size for a member that lags.

use std::sync::{Arc, atomic::Ordering};

use meridian_topology::Format;
use openraft::async_runtime::WatchReceiver;

use crate::{
    group::{Group, Leadership, leadership_of, matched},
    replica::{RaftReplica, send_now},
    types::LogId,
};

/// The log size at which a replica takes a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompactionLimit {
    pub(crate) bytes: u64,
}

impl CompactionLimit {
    /// The bytes of log that are kept after a snapshot.
    fn tail(self) -> u64 {
        self.bytes / 4
    }

    /// The log size at which the next snapshot is due, given the size of the last one.
    fn next(self, snapshot_bytes: u64) -> u64 {
        self.tail() + (self.bytes - self.tail()).max(snapshot_bytes / 2)
    }
}

impl Group {
    /// Writes a snapshot now and purges all log entries that it covers. Lagging replicas then need the snapshot.
    pub fn shorten_log(&self) {
        self.0.progress.shorten_log();
    }

    /// The oldest format among the entries that a start would replay. `None` without any, and until the state is restored.
    pub fn oldest_format(&self) -> Option<Format> {
        let progress = &self.0.progress;
        if progress.is_restored() {
            Format::known(progress.oldest_format.load(Ordering::Relaxed))
        } else {
            None
        }
    }
}

/// Runs until the replica is closed or has stopped.
pub(crate) async fn supervise(replica: Arc<RaftReplica>, limit: CompactionLimit) {
    let mut server = replica.raft.server_metrics();
    let mut metrics = replica.metrics.clone();
    let mut snapshots = replica.raft.watch_snapshot_progress();
    let not_restored = replica.progress.not_restored();
    tokio::pin!(not_restored);
    let mut lost = None;
    loop {
        let leadership = leadership_of(&replica);
        if leadership.ready && *replica.leadership.borrow() != leadership {
            Group(Arc::clone(&replica)).finish_own_removal();
        }
        publish(&replica, leadership);
        let is_taking_over =
            leadership.leader == Some(replica.node) && !leadership.ready && !leadership.is_nearly_ready;
        tokio::select! {
            biased;
            () = replica.stop.cancelled() => break,
            why = &mut not_restored => {
                lost = Some(format!("its state cannot be restored from a snapshot: {why}"));
                break;
            }
            changed = server.changed() => if changed.is_err() {
                break;
            },
            Ok(()) = metrics.changed(), if is_taking_over => {}
            () = replica.progress.new_term.notified() => {}
            () = replica.progress.log_is_long.notified() => shorten(&replica, limit, snapshots.get()),
            changed = snapshots.changed() => match changed {
                Ok(()) => {
                    cut_off(&replica, limit, snapshots.get());
                    replica.progress.without_tail.store(false, Ordering::Relaxed);
                }
                Err(_) => break,
            },
        }
    }
    if !replica.stop.is_cancelled() {
        let fatal = replica.with_metrics(|metrics| metrics.running_state.clone().err());
        // openraft's task may have panicked without recording an error.
        let why = lost.or_else(|| replica.progress.stopped_for.get().cloned());
        let why = why.or_else(|| fatal.map(|fatal| fatal.to_string()));
        let why = why.unwrap_or_else(|| "a bug: the log has the panic".to_owned());
        tracing::error!(shard = %replica.shard, why, "the replica has stopped");
        replica.failure.send_replace(Some(why));
    }
    let term = replica.leadership.borrow().term;
    publish(&replica, Leadership { term, leader: None, ready: false, ..Leadership::default() });
}

fn publish(replica: &RaftReplica, now: Leadership) {
    replica.leadership.send_if_modified(|known| {
        if *known == now {
            return false;
        }
        tracing::info!(shard = %replica.shard, term = now.term, leader = ?now.leader, ready = now.ready, "leadership");
        *known = now;
        true
    });
}

/// Starts a snapshot if the log is still too long or a full purge was requested. `latest` is the last entry of the
/// newest snapshot.
fn shorten(replica: &RaftReplica, limit: CompactionLimit, latest: Option<LogId>) {
    if replica.progress.without_tail.load(Ordering::Relaxed) {
        // Purge now: if nothing was applied since the last snapshot, no new one will be written.
        cut_off(replica, limit, latest);
    } else if !replica.progress.is_long() {
        return;
    }
    // Raise the threshold, so that no snapshot follows at once if the purge is held up by replication to a follower.
    replica.progress.set_snapshot_at(replica.progress.log_bytes() + limit.bytes);
    if send_now(replica.raft.trigger().snapshot()).is_none() {
        tracing::warn!(shard = %replica.shard, "no snapshot: the replica is overloaded or has stopped");
    }
}

/// Purges the entries that a snapshot covers, except for a tail.
fn cut_off(replica: &RaftReplica, limit: CompactionLimit, snapshot: Option<LogId>) {
    let Some(snapshot) = snapshot else {
        return;
    };
    let (first, last) = replica.with_metrics(|metrics| {
        let first = metrics.purged.as_ref().map_or(0, |purged| purged.index() + 1);
        (first, metrics.last_log_index.map_or(0, |last| last + 1))
    });
    let entries = last.saturating_sub(first).max(1);
    let entry_bytes = (replica.progress.log_bytes() / entries).max(1);
    let without_tail = replica.progress.without_tail.load(Ordering::Relaxed);
    let tail = if without_tail { 0 } else { limit.tail() };
    let usual = snapshot.index().saturating_sub(tail / entry_bytes);
    let needed =
        if without_tail { None } else { still_needed(replica, first, snapshot.index(), entry_bytes) };
    let upto = needed.map_or(usual, |needed| needed.min(usual));
    replica.progress.set_snapshot_at(limit.next(replica.snapshots.length()) + (usual - upto) * entry_bytes);
    if upto >= first && send_now(replica.raft.trigger().purge_log(upto)).is_none() {
        tracing::warn!(shard = %replica.shard, "log not purged: the replica is overloaded or has stopped");
    }
}

/// The lowest index after which a transfer or a member needs the entries of a spilled replica. The log begins at `first`.
fn still_needed(replica: &RaftReplica, first: u64, snapshot: u64, entry_bytes: u64) -> Option<u64> {
    let oldest = snapshot.saturating_sub(replica.snapshots.tree_bytes() / 10 / entry_bytes);
    let members: Vec<u64> =
        replica.with_metrics(|metrics| matched(metrics).map(|(_, index)| index).collect());
    let members = members.into_iter().filter(|index| *index >= oldest);
    members.chain(replica.snapshots.index_in_transfer()).filter(|index| index + 1 >= first).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_is_written_less_often() {
        let limit = CompactionLimit { bytes: 1000 };
        assert_eq!(limit.next(0), 1000);
        assert_eq!(limit.next(1000), 1000);
        assert_eq!(limit.next(10_000), 5250);
    }
}
