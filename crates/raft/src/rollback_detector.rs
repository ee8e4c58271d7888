//! Notices a node whose disk is older than it was: a machine that was restored from a copy, or a disk that has lost what it
//! had confirmed.
//!
//! Such a node has forgotten votes and entries that others rely on. By itself it cannot know. So every node tells the others
//! with its answers how much of its log is durable (its [`pb::Mark`]), and tells every node what it was heard to have. A node
//! that hears more of itself than it has takes part in nothing any more: each of its replicas is *forgetful*, until its group
//! has gone on without it and it was placed anew.
//!
//! What is heard of others is kept in the node's own log, with whatever is written next: so a restart of all nodes does not
//! hide it.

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

/// The group of the log in which marks are kept; no shard has this number.
pub(crate) const MARKS_GROUP: u32 = u32::MAX;

/// How often what was heard is kept.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// How far a node's mark leaves behind what it was heard to have, once it has dealt with a loss: some segments of its log. Not
/// everybody who has heard more may have said so by then.
const MARK_ADVANCE_AFTER_LOSS: u64 = 4 << 32;

/// What this node knows of the others' disks, and of its own.
pub(crate) struct RollbackDetector {
    node: u64,
    log: Log,
    life: u64,
    /// Added to what the log says, see [`pb::SavedOffset`].
    offset: AtomicU64,
    opened: AtomicU64,
    /// The most that anybody has heard of this node.
    claimed: AtomicU64,
    /// That is more than the node has, and its replicas are still to be made forgetful.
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
    /// Takes up what the log holds.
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
        // Written the other way round: the new offset is never seen without what belongs to it.
        let durable = self.log.durable().0 + self.offset.load(Ordering::Acquire);
        let opened = self.opened.load(Ordering::Acquire);
        pb::Mark { node: self.node, life: self.life, opened, durable }
    }

    /// The newest mark that was heard of another node.
    pub(crate) fn known(&self, node: u64) -> Option<pb::Mark> {
        self.heard.lock().marks.get(&node).copied()
    }

    /// Those of all nodes that were heard of.
    pub(crate) fn all(&self) -> Vec<pb::Mark> {
        self.heard.lock().marks.values().copied().collect()
    }

    /// Takes a mark, whoever tells it. False: the node that has it lacks something that it was heard to have.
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

    /// Takes every mark that a message carries. False: see [`RollbackDetector::observe`].
    pub(crate) fn observe_all(&self, marks: [Option<pb::Mark>; 2]) -> bool {
        // All of them are heard, whatever the first says.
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
                "the disk of this node is older than what the node has confirmed to others: a restored copy, or lost writes. \
                 Its replicas take part in nothing until they were built anew"
            );
            self.loss.notify_one();
        }
        false
    }

    /// Whether this node has lost what it had confirmed and its replicas are still to be made forgetful.
    pub(crate) fn has_lost(&self) -> bool {
        self.has_lost.load(Ordering::Acquire)
    }

    /// The replicas are forgetful, durably: from here on the node's mark is higher than it was ever heard to be.
    pub(crate) async fn begin_new_life(&self) -> io::Result<()> {
        let opened = self.claimed.load(Ordering::Acquire) + MARK_ADVANCE_AFTER_LOSS;
        let offset = opened - self.log.durable().0;
        let saved = Bytes::from(pb::SavedOffset { offset }.encode_to_vec());
        wait(|done| self.log.group(MARKS_GROUP).save_vote(saved, done)).await?;
        self.opened.store(opened, Ordering::Release);
        self.offset.store(offset, Ordering::Release);
        self.has_lost.store(false, Ordering::Release);
        Ok(())
    }

    /// Keeps what was heard, with whatever is written next.
    pub(crate) fn save(&self) {
        let heard = &mut *self.heard.lock();
        if !std::mem::take(&mut heard.changed) {
            return;
        }
        let marks = pb::SavedMarks { marks: heard.marks.values().copied().collect() };
        self.log.group(MARKS_GROUP).save_committed(marks.encode_to_vec().into());
    }
}

/// A record of the log, whose checksum was right. A later version may write it in another way: then nothing is known.
fn decode<T: Message + Default>(saved: Option<Bytes>) -> T {
    let read = |bytes| T::decode(bytes).inspect_err(|error| tracing::warn!(%error, "marks cannot be read"));
    saved.and_then(|bytes| read(bytes).ok()).unwrap_or_default()
}

/// Keeps what is heard of others, and makes the replicas forgetful when this node has lost what it had confirmed.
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
                // The log has failed: the node has to be started again, and will hear of its loss again.
                tracing::error!(%error, "the loss was not written down");
                return;
            },
            _ = save.tick() => rollback_detector.save(),
        }
    }
}

/// Makes every replica forgetful that has ever promised anything, and then begins anew.
async fn forget(rollback_detector: &RollbackDetector, groups: &OpenReplicas) -> io::Result<()> {
    for group in rollback_detector.log.groups().into_iter().filter(|group| *group != MARKS_GROUP) {
        let log = rollback_detector.log.group(group);
        let (vote, saved) = VoteRecord::load(&log)?;
        let Some(vote) = vote else { continue };
        let open = groups.get(group);
        let record = open.as_ref().map_or(&saved, |replica| &*replica.record);
        record.make_forgetful();
        wait(|done| log.save_vote(record.encode(&vote), done)).await?;
        // One that is being opened has read the record before, or finds this one once it is among the others.
        if let Some(replica) = groups.get(group) {
            replica.record.make_forgetful();
        }
    }
    rollback_detector.begin_new_life().await
}

enum MarkOrder {
    Later,
    Earlier,
}

/// Which of two marks of one node is the newer one. `None`: neither can be, so the node has lost something in between.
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
        // To others its mark may look like one of an earlier life that comes late. The node itself knows better.
        assert!(!restored.observe(&other.known(1).unwrap()));
        assert!(restored.has_lost());
        restored.begin_new_life().await.unwrap();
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
