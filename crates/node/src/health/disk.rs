//! Handles a full disk and a failed write-ahead log.
//!
//! The log reports a shortage while some space is still left. First the groups' logs are [compacted](compaction),
//! which is usually enough. If not, leaderships are transferred to nodes with free space. A shard that stays here
//! because no other node has space accepts only commands that add no data. So does a shard whose leader has space
//! while most of its voters have none, because they would stop one after another. The freed memory then shrinks the
//! next snapshot, which in turn shrinks the log.
//!
//! A follower whose leader has space cannot refuse entries: it appends until the disk is full, then stops. Its node
//! must be restarted once there is space. So must a node whose disk has failed a write for another reason, because
//! only reopening the log shows which data reached the disk.

mod compaction;

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use meridian_raft::{Group, Role};
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::NodeId;

use crate::{
    member::{HAND_OVER_INTERVAL, Member},
    shard::log_space::LogLimits,
};
use compaction::LogCompactor;

/// How often the log's free space is polled: normally, and while space is low.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(200);
const LOW_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Between two polls, all shards together may use only one part in `FREE_SPACE_DIVISOR` of the log's free space,
/// because several nodes may share the disk. Once the disk counts as full, a single batch may use such a part, up to
/// `FREEING_BYTES`.
const FREE_SPACE_DIVISOR: u64 = 8;
const FREEING_BYTES: u64 = 1 << 20;
/// Space that is always kept free for votes and elections.
const ELECTION_RESERVE_BYTES: u64 = 64 << 10;

/// On a full disk, reads that need the log may take at most this many bytes. A leader does not know how much its followers
/// have left, so this is half of what a disk has when it begins to count as full.
const READ_BYTES_MAX: u64 = 32 << 20;

/// Keeps half of the log's reserve for deletions, by counting the space that reads take while a disk is full.
#[derive(Debug, Default)]
struct ReadAllowance {
    taken: u64,
    /// The free bytes at the last poll.
    free: u64,
}

impl ReadAllowance {
    /// Whether reads may take more. Space that was freed since the last poll, as by a snapshot, is theirs again.
    fn has_room(&mut self, free: u64) -> bool {
        let freed = free.saturating_sub(std::mem::replace(&mut self.free, free));
        self.taken = self.taken.saturating_sub(freed);
        self.taken < free.min(READ_BYTES_MAX)
    }
}

/// Watches the disk for as long as the node runs.
pub(crate) async fn watch(member: Arc<Member>) {
    let mut compactor = LogCompactor::default();
    let mut reads = ReadAllowance::default();
    let mut full = false;
    let mut cramped = false;
    let mut handed_over_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(if cramped { LOW_SPACE_POLL_INTERVAL } else { DISK_POLL_INTERVAL }).await;
        let was_full = full;
        let has_failed = member.log.has_failed();
        member.log.reserve(
            member.shards.all().iter().map(|shard| shard.state().tree_headroom()).max().unwrap_or(0),
        );
        full = !member.log.has_room();
        if full != was_full {
            report_disk_full(&member, full);
        }
        if !full && (has_failed || was_full && has_stopped(&member)) {
            break;
        }
        if full && handed_over_at.is_none_or(|at| at.elapsed() >= HAND_OVER_INTERVAL) {
            hand_over(&member).await;
            handed_over_at = Some(Instant::now());
        }
        cramped = member.log.is_cramped();
        limit_log_space(&member, full, cramped, &mut reads);
        if member.local_replicas.spool.set_cramped(cramped) {
            let spool = member.local_replicas.spool.clone();
            if let Err(error) = blocking::offload(move || spool.shrink()).await {
                tracing::warn!(%error, "the archive's spool cannot be shrunk");
            }
        }
        if cramped && !has_failed {
            for shard in member.shards.all() {
                shard.state().end_readings();
            }
            compactor.poll(&member);
        }
    }
    tracing::warn!("the log has failed, or replicas have stopped: the node has to be started again");
    member.to_restart.cancel();
    std::future::pending().await
}

fn report_disk_full(member: &Member, full: bool) {
    if full {
        tracing::warn!(
            "the disk is full: shards that no other node can lead accept only commands that free memory"
        );
    } else {
        tracing::info!("the disk has room again");
    }
    member.local_replicas.conditions.set_disk_full_here(full);
    // Also wakes the heartbeat sender.
    member.draining.send_replace(full || member.stopping.load(Ordering::Acquire));
}

fn has_stopped(member: &Member) -> bool {
    member.raft.groups().iter().any(|group| group.status().role == Role::Stopped)
}

/// Transfers leaderships to live nodes with free disk space. Without such a node the leadership stays: passing it
/// around would repeatedly interrupt reads, and every leader change writes to the log.
async fn hand_over(member: &Member) {
    let unfit = {
        let conditions = member.local_replicas.conditions.watch();
        let condition = conditions.borrow();
        &condition.disk_full | &condition.silent
    };
    join_all(member.raft.groups().iter().map(|group| hand_over_group(group, &unfit))).await;
}

async fn hand_over_group(group: &Group, unfit: &BTreeSet<NodeId>) {
    let status = group.status();
    // `matched` is empty except on a leader, so only leaders find targets.
    let mut targets: Vec<(Reverse<u64>, NodeId)> = status
        .matched
        .iter()
        .filter(|(node, _)| status.voters.contains(node) && !unfit.contains(node))
        .map(|(node, matched)| (Reverse(*matched), *node))
        .collect();
    targets.sort_unstable();
    for (_, target) in targets {
        match group.transfer(target).await {
            Ok(()) => return,
            Err(error) => tracing::debug!(shard = %group.shard(), %target, %error, "leader transfer failed"),
        }
    }
}

/// Tells this node's replicas how much log space they may use.
fn limit_log_space(member: &Member, full: bool, cramped: bool, reads: &mut ReadAllowance) {
    let mut without_room = member.local_replicas.conditions.watch().borrow().disk_full.clone();
    if full {
        without_room.insert(member.id);
    } else {
        without_room.remove(&member.id);
    }
    let all = member.log.left_bytes().saturating_sub(ELECTION_RESERVE_BYTES);
    let left = all / FREE_SPACE_DIVISOR;
    if without_room.is_empty() {
        reads.taken = 0;
    }
    let admits_reads = reads.has_room(all);
    let map = member.current_map.map();
    let shards = member.shards.all();
    for shard in &shards {
        let voters: BTreeSet<NodeId> =
            map.shards.get(&shard.id()).into_iter().flat_map(|info| info.voters()).collect();
        let most_are_full = 2 * voters.intersection(&without_room).count() >= voters.len().max(1);
        let room = if full || most_are_full { Some(0) } else { cramped.then(|| left / shards.len() as u64) };
        let largest = match (most_are_full, full) {
            (true, _) => 0,
            // Another node is about to take over the leadership.
            (false, true) => u64::MAX,
            (false, false) => all / 2,
        };
        let reserve = left.min(FREEING_BYTES);
        reads.taken += shard.log_space.limit(LogLimits { room, reserve, largest, admits_reads });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_leave_half_of_the_reserve_and_get_freed_space_back() {
        let mut reads = ReadAllowance::default();
        let mut free = 1000;
        while reads.has_room(free) {
            (reads.taken, free) = (reads.taken + 100, free - 100);
        }
        assert_eq!(free, 500);
        assert!(reads.has_room(600));
    }
}
