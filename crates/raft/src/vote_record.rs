//! Persists a replica's vote together with its other promises, which outlive the process and in part the replica.

use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use meridian_proto::raft as pb;
use meridian_storage::{GroupLog, SyncCallback};
use parking_lot::Mutex;
use prost::Message;

use crate::{
    log_store::wait,
    timing::Timing,
    types::{LogId, Vote},
    wire,
};

/// Written with every vote of a replica.
#[derive(Default)]
pub(crate) struct VoteRecord {
    /// The last entry of any earlier replica of the shard that was removed from this node, see [`crate::tombstone`].
    pub(crate) removed: Option<LogId>,
    /// Snapshots of a removed replica may still be there.
    pub(crate) has_leftovers: bool,
    /// The longest lease that a leader has asked for, in milliseconds.
    lease_ms: AtomicU64,
    /// The longest lease that is known to be on disk.
    saved_lease_ms: AtomicU64,
    /// See [`crate::rollback_detector`].
    has_lost_acked_data: AtomicBool,
    may_forget: AtomicBool,
    was_volatile: AtomicBool,
    /// See [`crate::lost_tail`].
    doubts_tail: AtomicBool,
    /// Keeps a record that is saved again from replacing a newer vote.
    saving: Mutex<()>,
}

impl VoteRecord {
    /// Loads the vote and its record from a group's log. Returns no vote and an empty record if the replica has never
    /// voted or followed a leader.
    pub(crate) fn load(log: &GroupLog) -> io::Result<(Option<Vote>, VoteRecord)> {
        let Some(bytes) = log.state().vote else { return Ok((None, VoteRecord::default())) };
        let saved = wire::saved_vote_from_log(&bytes)?;
        let vote = wire::vote_of_saved(&saved)?;
        let record = VoteRecord {
            removed: saved.removed.map(wire::position_from_wire),
            has_leftovers: saved.leftovers,
            lease_ms: saved.lease_ms.into(),
            saved_lease_ms: saved.lease_ms.into(),
            doubts_tail: saved.doubts_tail.into(),
            has_lost_acked_data: saved.forgetful.into(),
            may_forget: saved.may_forget.into(),
            was_volatile: saved.was_volatile.into(),
            saving: Mutex::default(),
        };
        Ok((Some(vote), record))
    }

    /// The tombstone record for a removed replica whose last entry was `removed`. Clears the data-loss flag, since a
    /// new replica has lost nothing.
    pub(crate) fn of_removed(&self, removed: Option<LogId>) -> VoteRecord {
        VoteRecord {
            removed,
            has_leftovers: true,
            lease_ms: self.lease_ms.load(Ordering::Relaxed).into(),
            may_forget: self.may_forget().into(),
            doubts_tail: self.doubts_tail().into(),
            ..self.of_recovered()
        }
    }

    /// The record without any promises to other nodes.
    pub(crate) fn of_recovered(&self) -> VoteRecord {
        VoteRecord { was_volatile: self.was_volatile().into(), ..VoteRecord::default() }
    }

    /// Saves the record with a new vote.
    pub(crate) fn save(&self, log: &GroupLog, vote: &Vote, done: SyncCallback) {
        let _saving = self.saving.lock();
        log.save_vote(self.encode(vote), done);
    }

    /// Marks the replica as one with [volatile](crate::volatile) entries. Without a vote, the first one saves that.
    pub(crate) fn save_volatile(&self, log: &GroupLog, may_forget: bool, done: SyncCallback) {
        let _saving = self.saving.lock();
        self.may_forget.store(may_forget, Ordering::Release);
        self.was_volatile.store(true, Ordering::Release);
        self.save_again(log, done);
    }

    /// Saves whether the replica may have [lost its tail](crate::lost_tail). One without a vote has acknowledged nothing.
    pub(crate) fn save_doubt(&self, log: &GroupLog, doubts_tail: bool, done: SyncCallback) {
        let _saving = self.saving.lock();
        self.doubts_tail.store(doubts_tail, Ordering::Release);
        self.save_again(log, done);
    }

    pub(crate) fn doubts_tail(&self) -> bool {
        self.doubts_tail.load(Ordering::Acquire)
    }

    /// Whether a leader has asked for a longer lease than a restarted replica would honour.
    pub(crate) fn has_unsaved_lease(&self) -> bool {
        self.lease_ms.load(Ordering::Relaxed)
            > self.saved_lease_ms.load(Ordering::Relaxed).max(Timing::default().lease_ms())
    }

    /// Makes the longest lease durable. A leader lengthens its lease within a term, so no vote may follow.
    pub(crate) async fn save_lease(&self, log: &GroupLog) -> io::Result<()> {
        let lease_ms = self.lease_ms.load(Ordering::Relaxed);
        wait(|done| {
            let _saving = self.saving.lock();
            self.save_again(log, done);
        })
        .await?;
        self.saved_lease_ms.fetch_max(lease_ms, Ordering::Relaxed);
        Ok(())
    }

    /// Saves the record with the last vote, if there is one. The caller holds `saving`.
    fn save_again(&self, log: &GroupLog, done: SyncCallback) {
        match VoteRecord::load(log) {
            Ok((Some(vote), _)) => log.save_vote(self.encode(&vote), done),
            loaded => done(loaded.map(drop)),
        }
    }

    /// Whether the replica may have acknowledged entries that are not on its disk.
    pub(crate) fn may_forget(&self) -> bool {
        self.may_forget.load(Ordering::Acquire)
    }

    /// Whether the replica's state may come from volatile entries.
    pub(crate) fn was_volatile(&self) -> bool {
        self.was_volatile.load(Ordering::Acquire)
    }

    /// Encodes the record and a vote for the log.
    pub(crate) fn encode(&self, vote: &Vote) -> Bytes {
        let pb::Vote { term, node, committed } = wire::vote_to_wire(vote);
        let saved = pb::SavedVote {
            term,
            node,
            committed,
            removed: self.removed.as_ref().map(wire::position_to_wire),
            lease_ms: self.lease_ms.load(Ordering::Relaxed),
            forgetful: self.has_lost_acked_data(),
            leftovers: self.has_leftovers,
            may_forget: self.may_forget(),
            was_volatile: self.was_volatile(),
            doubts_tail: self.doubts_tail(),
        };
        saved.encode_to_vec().into()
    }

    /// Notes a lease that a leader asks for, before the vote for that leader is saved.
    pub(crate) fn ask_lease(&self, lease: Duration) {
        let lease_ms = u64::try_from(lease.as_millis()).unwrap_or(u64::MAX);
        self.lease_ms.fetch_max(lease_ms, Ordering::Relaxed);
    }

    /// The longest lease that a leader has asked for; zero if none has said how long.
    pub(crate) fn longest_lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms.load(Ordering::Relaxed))
    }

    /// Marks the replica as having lost data that it had acknowledged.
    pub(crate) fn mark_lost_acked_data(&self) {
        self.has_lost_acked_data.store(true, Ordering::Release);
    }

    pub(crate) fn has_lost_acked_data(&self) -> bool {
        self.has_lost_acked_data.load(Ordering::Acquire)
    }
}
