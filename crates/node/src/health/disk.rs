//! What a node does while its disk is full, and when its log has failed.
//!
//! The log says that there is a lack of room while it still has some. First the logs of groups are [shortened](compaction), which
//! is most often all it takes. If not, leaderships go to nodes that have room. What stays here, because nobody else has,
//! takes only commands that free memory; so does a shard whose leader has room when most of its voters have none: they would
//! stop one after the other. Then what was freed makes the next snapshot small, and that the log.
//!
//! A replica that follows a leader with room cannot refuse: it goes on until nothing is left, and stops. That node has to be
//! started again, once there is room. So has one whose disk has refused a write for another reason: only a new look at the
//! log tells what is on the disk.

mod compaction;

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use meridian_raft::{Group, Role};
use meridian_rt::clock::Instant;
use meridian_topology::NodeId;

use crate::member::{HAND_OVER_INTERVAL, Member};
use compaction::LogCompactor;

/// How often the log is asked, and how often while little is left.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(200);
const LOW_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Of what is left to the log, the shards together get one part in so many until the next look: several nodes may share the
/// disk. Of what is left when it is full, one batch gets such a part, but no more than so many bytes.
const FREE_SPACE_DIVISOR: u64 = 8;
const FREEING_BYTES: u64 = 1 << 20;
/// What is left to votes and elections, whatever is asked for.
const ELECTION_RESERVE_BYTES: u64 = 64 << 10;

/// Watches the disk for as long as the node runs.
pub(crate) async fn watch(member: Arc<Member>) {
    let mut compactor = LogCompactor::default();
    let (mut full, mut cramped) = (false, false);
    let mut handed_over_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(if cramped { LOW_SPACE_POLL_INTERVAL } else { DISK_POLL_INTERVAL }).await;
        let (was_full, has_failed) = (full, member.log.has_failed());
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
        limit_log_space(&member, full, cramped);
        if cramped && !has_failed {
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
            "the disk is full: only commands that free memory are taken where no other node can lead"
        );
    } else {
        tracing::info!("the disk has room again");
    }
    member.local_replicas.conditions.set_disk_full_here(full);
    // Wakes the reporter as well.
    member.draining.send_replace(full || member.stopping.load(Ordering::Acquire));
}

fn has_stopped(member: &Member) -> bool {
    member.raft.groups().iter().any(|group| group.status().role == Role::Stopped)
}

/// Hands leaderships to nodes that have room. Where nobody has, they stay: going round would stop reads again and again,
/// and every change of leader is written down.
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
    // Only a leader knows of any.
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
            Err(error) => tracing::debug!(shard = %group.shard(), %target, %error, "not handed over"),
        }
    }
}

/// Tells the replicas here what their logs have room for.
fn limit_log_space(member: &Member, full: bool, cramped: bool) {
    let mut without_room = member.local_replicas.conditions.watch().borrow().disk_full.clone();
    if full {
        without_room.insert(member.id);
    } else {
        without_room.remove(&member.id);
    }
    let all = member.log.left_bytes().saturating_sub(ELECTION_RESERVE_BYTES);
    let left = all / FREE_SPACE_DIVISOR;
    let (map, shards) = (member.current_map.map(), member.shards.all());
    for shard in &shards {
        let voters: BTreeSet<NodeId> =
            map.shards.get(&shard.id()).into_iter().flat_map(|info| info.voters()).collect();
        let most_are_full = 2 * voters.intersection(&without_room).count() >= voters.len().max(1);
        let room = match full || most_are_full {
            true => Some(0),
            false => cramped.then(|| left / shards.len() as u64),
        };
        let largest = match (most_are_full, full) {
            (true, _) => 0,
            // Somebody else is about to lead.
            (false, true) => u64::MAX,
            (false, false) => all / 2,
        };
        shard.limit_log_space(room, left.min(FREEING_BYTES), largest);
    }
}
