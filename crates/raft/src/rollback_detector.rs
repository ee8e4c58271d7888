//! Detects a node whose disk has rolled back: a machine restored from a copy, or a disk that lost synced writes.
//!
//! Such a node has forgotten votes and entries that others rely on, and cannot detect that alone. So every node
//! includes the durable position of its log (its [`pb::Mark`]) in its responses, and sends each peer the last mark it
//! has seen of that peer. A node that receives a mark of itself beyond its own log stops taking part in Raft: each of
//! its replicas counts as having lost acknowledged data until its group has removed it and it is placed again.
//!
//! The marks of other nodes are saved in this node's log with the next write, so a restart of all nodes does not hide
//! a rollback.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use meridian_proto::raft as pb;
use meridian_rt::random;
use meridian_storage::Log;
use parking_lot::Mutex;
use prost::Message;
use tokio::{sync::Notify, time::MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::{host::OpenReplicas, log_store::wait, vote_record::VoteRecord};

/// The log group in which marks are saved; no shard has this id.
pub(crate) const MARKS_GROUP: u32 = u32::MAX;

/// How often received marks are saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// After handling a rollback, a node moves its mark this far (a few log segments) past the highest one reported for
/// it. Some peer may have seen a higher mark and not reported it yet.
const MARK_ADVANCE_AFTER_LOSS: u64 = 4 << 32;

/// The durability marks of this node and its peers.
pub(crate) struct RollbackDetector {
    node: u64,
    log: Log,
    life: u64,
    /// Added to the log's durable position, see [`pb::SavedOffset`].
    offset: AtomicU64,
    opened: AtomicU64,
    /// The highest mark of this node that a peer has reported in a rollback.
    claimed: AtomicU64,
    /// A rollback was detected, and the replicas are not yet durably marked as having lost data.
    has_lost: AtomicBool,
    pub(crate) loss: Notify,
    heard: Mutex<PeerMarks>,
}

#[derive(Default)]
struct PeerMarks {
    marks: BTreeMap<u64, pb::Mark>,
    changed: bool,
}

impl RollbackDetector {
    /// Loads the saved marks and offset from the log.
    pub(crate) fn open(node: u64, log: Log) -> RollbackDetector {
        let saved = log.group(MARKS_GROUP).state();
        let marks: pb::SavedMarks = decode(saved.committed);
        let pb::SavedOffset { offset } = decode(saved.vote);
        let marks = marks.marks.into_iter().map(|mark| (mark.node, mark)).collect();
        RollbackDetector {
            node,
            life: random::next_u64(),
            opened: AtomicU64::new(log.durable().0 + offset),
            offset: AtomicU64::new(offset),
            claimed: AtomicU64::new(0),
            has_lost: AtomicBool::new(false),
            loss: Notify::new(),
            log,
            heard: Mutex::new(PeerMarks { marks, changed: false }),
        }
    }

    /// This node's own mark. Covers every operation of the log that was reported as done.
    pub(crate) fn own(&self) -> pb::Mark {
        // Loaded in the reverse order of the stores, so that a new offset is never seen with an old `opened`.
        let durable = self.log.durable().0 + self.offset.load(Ordering::Acquire);
        let opened = self.opened.load(Ordering::Acquire);
        pb::Mark { node: self.node, life: self.life, opened, durable }
    }

    /// The newest known mark of another node.
    pub(crate) fn known(&self, node: u64) -> Option<pb::Mark> {
        self.heard.lock().marks.get(&node).copied()
    }

    /// The newest known marks of all other nodes.
    pub(crate) fn all(&self) -> Vec<pb::Mark> {
        self.heard.lock().marks.values().copied().collect()
    }

    /// Records a mark, from its own node or relayed. Returns false if it shows that its node has rolled back.
    pub(crate) fn observe(&self, mark: &pb::Mark) -> bool {
        if mark.node == self.node {
            return self.observe_own(mark);
        }
        let heard = &mut *self.heard.lock();
        match heard.marks.get_mut(&mark.node) {
            Some(known) if *known == *mark => true,
            Some(known) => match order(known, mark) {
                Some(MarkOrder::Later) => {
                    *known = *mark;
                    heard.changed = true;
                    true
                }
                Some(MarkOrder::Earlier) => true,
                None => false,
            },
            None => {
                heard.marks.insert(mark.node, *mark);
                heard.changed = true;
                true
            }
        }
    }

    /// Records both marks of a message. Returns false if either shows a rollback, see [`RollbackDetector::observe`].
    pub(crate) fn observe_all(&self, marks: [Option<pb::Mark>; 2]) -> bool {
        // No short circuit: every mark must be recorded.
        let heard = marks.map(|mark| mark.is_none_or(|mark| self.observe(&mark)));
        heard.into_iter().all(|whole| whole)
    }

    fn observe_own(&self, mark: &pb::Mark) -> bool {
        let own = self.own();
        let present = if mark.life == self.life { own.durable } else { own.opened };
        if mark.durable <= present {
            return true;
        }
        self.claimed.fetch_max(mark.durable, Ordering::AcqRel);
        if !self.has_lost.swap(true, Ordering::AcqRel) {
            tracing::error!(
                confirmed = mark.durable,
                present,
                "the disk of this node has lost writes that it had acknowledged, or was restored from an older image. \
                 Its replicas stay out of their Raft groups until they are rebuilt"
            );
            self.loss.notify_one();
        }
        false
    }

    /// Whether this node has rolled back and its replicas are not yet durably marked as having lost data.
    pub(crate) fn has_lost(&self) -> bool {
        self.has_lost.load(Ordering::Acquire)
    }

    /// Moves this node's mark beyond any that peers have reported. Called once the replicas are durably marked.
    pub(crate) async fn advance_mark_after_rollback(&self) -> io::Result<()> {
        let opened = self.claimed.load(Ordering::Acquire) + MARK_ADVANCE_AFTER_LOSS;
        let offset = opened - self.log.durable().0;
        let saved = Bytes::from(pb::SavedOffset { offset }.encode_to_vec());
        wait(|done| self.log.group(MARKS_GROUP).save_vote(saved, done)).await?;
        self.opened.store(opened, Ordering::Release);
        self.offset.store(offset, Ordering::Release);
        self.has_lost.store(false, Ordering::Release);
        Ok(())
    }

    /// Saves changed marks with the log's next write.
    pub(crate) fn save(&self) {
        let heard = &mut *self.heard.lock();
        if !std::mem::take(&mut heard.changed) {
            return;
        }
        let marks = pb::SavedMarks { marks: heard.marks.values().copied().collect() };
        self.log.group(MARKS_GROUP).save_committed(marks.encode_to_vec().into());
    }
}

/// Decodes a saved record, whose checksum is already verified. A later version may encode it differently; it then
/// counts as empty.
fn decode<T: Message + Default>(saved: Option<Bytes>) -> T {
    let read = |bytes| T::decode(bytes).inspect_err(|error| tracing::warn!(%error, "invalid rollback marks"));
    saved.and_then(|bytes| read(bytes).ok()).unwrap_or_default()
}

/// Saves peer marks periodically, and marks the replicas as having lost data when this node has rolled back.
pub(crate) async fn supervise(
    rollback_detector: Arc<RollbackDetector>,
    groups: Arc<OpenReplicas>,
    stop: CancellationToken,
) {
    let mut save = tokio::time::interval(SAVE_INTERVAL);
    save.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = rollback_detector.loss.notified() => if let Err(error) = forget(&rollback_detector, &groups).await {
                // The log has failed: the node has to be restarted, and will then detect the rollback again.
                tracing::error!(%error, "the disk rollback could not be recorded");
                return;
            },
            _ = save.tick() => rollback_detector.save(),
        }
    }
}

/// Durably marks every replica that has a saved vote as having lost data, then advances this node's mark.
async fn forget(rollback_detector: &RollbackDetector, groups: &OpenReplicas) -> io::Result<()> {
    for group in rollback_detector.log.groups().into_iter().filter(|group| *group != MARKS_GROUP) {
        let log = rollback_detector.log.group(group);
        let (vote, saved) = VoteRecord::load(&log)?;
        let Some(vote) = vote else { continue };
        let open = groups.get(group);
        let record = open.as_ref().map_or(&saved, |replica| &*replica.record);
        record.mark_lost_acked_data();
        wait(|done| log.save_vote(record.encode(&vote), done)).await?;
        // A replica that is being opened may have loaded the old record. Either it is registered by now, or it reloads
        // the record after registering.
        if let Some(replica) = groups.get(group) {
            replica.record.mark_lost_acked_data();
        }
    }
    rollback_detector.advance_mark_after_rollback().await
}

enum MarkOrder {
    Later,
    Earlier,
}

/// Orders a reported mark against the known mark of the same node. `None`: neither can follow the other, so the node
/// has rolled back.
fn order(known: &pb::Mark, reported: &pb::Mark) -> Option<MarkOrder> {
    let later = if known.life == reported.life {
        reported.durable >= known.durable
    } else {
        reported.opened >= known.durable
    };
    if later {
        return Some(MarkOrder::Later);
    }
    (known.life == reported.life || known.opened >= reported.durable).then_some(MarkOrder::Earlier)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use meridian_rt::disk::{Disk, SimDisk};
    use meridian_storage::LogOptions;

    use super::*;

    fn open(disk: &SimDisk, node: u64) -> RollbackDetector {
        let disk: Arc<dyn Disk> = disk.mount();
        RollbackDetector::open(node, Log::open(disk, Path::new("/node/log"), LogOptions::default()).unwrap())
    }

    async fn write(rollback_detector: &RollbackDetector) {
        wait(|done| rollback_detector.log.group(1).save_vote(Bytes::from_static(b"vote"), done))
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn a_restart_is_no_loss_and_an_older_disk_is() {
        let disk = SimDisk::new(1);
        let other = open(&SimDisk::new(2), 2);
        let first = open(&disk, 1);
        write(&first).await;
        assert!(other.observe(&first.own()));
        disk.crash();
        let second = open(&disk, 1);
        assert!(second.observe(&other.known(1).unwrap()), "what was confirmed is there");
        assert!(other.observe(&second.own()));
        assert!(other.observe(&first.own()), "an earlier mark that comes late says nothing new");
        write(&second).await;
        assert!(other.observe(&second.own()));
        // A copy of the disk from before all this.
        let restored = open(&SimDisk::new(3), 1);
        // Peers may take its mark for a late one from an earlier run. Only the node itself can tell.
        assert!(!restored.observe(&other.known(1).unwrap()));
        assert!(restored.has_lost());
        restored.advance_mark_after_rollback().await.unwrap();
        assert!(!restored.has_lost());
        assert!(restored.observe(&other.known(1).unwrap()) && other.observe(&restored.own()));
    }

    #[tokio::test]
    async fn what_was_heard_outlives_a_restart_of_all() {
        let disk = SimDisk::new(1);
        let rollback_detector = open(&disk, 1);
        let mark = pb::Mark { node: 2, life: 7, opened: 3, durable: 9 };
        assert!(rollback_detector.observe(&mark));
        rollback_detector.save();
        write(&rollback_detector).await;
        disk.crash();
        assert_eq!(open(&disk, 1).all(), [mark]);
    }

    #[tokio::test]
    async fn a_machine_that_was_set_back_while_it_ran_notices_too() {
        let rollback_detector = open(&SimDisk::new(1), 1);
        let own = rollback_detector.own();
        assert!(rollback_detector.observe(&own));
        assert!(!rollback_detector.observe(&pb::Mark { durable: own.durable + 1, ..own }));
    }
}
