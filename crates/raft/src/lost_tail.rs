//! Keeps a replica that may have lost the tail of its log from electing a candidate who lacks that tail.
//!
//! A start cannot tell a torn write from damage to an acknowledged one ([`Cut`]), so all replicas of the node are then *in
//! doubt*. Their vote records say so until they have a leader's log as of some moment after that start. They have lost no vote,
//! so they follow leaders as usual.
//!
//! A replica in doubt stands and votes only after a *unanimous* pre-vote: no voter has a longer log than the candidate, so if
//! any has the tail, the candidate has it too. No timeout ends that wait. Only voters whose data is gone for good are not waited
//! for.

use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use meridian_rt::blocking::offload;
use meridian_storage::{Cut, GroupLog, Log};

use crate::{
    amnesia::CatchUp, log_store::wait, rollback_detector::MARKS_GROUP, types::LogId, vote_record::VoteRecord,
};

/// A replica's doubt, and its part in that of the others.
#[derive(Debug, Default)]
pub(crate) struct TailDoubt {
    lasts: AtomicBool,
    catch_up: CatchUp,
    /// The term of this replica's last election that voters in doubt may take part in; 0 for none.
    pub(crate) unanimous_term: AtomicU64,
}

impl TailDoubt {
    pub(crate) fn lasts(&self) -> bool {
        self.lasts.load(Ordering::Acquire)
    }

    pub(crate) fn load(&self, record: &VoteRecord) {
        self.lasts.store(record.doubts_tail(), Ordering::Release);
    }

    pub(crate) fn is_unanimous(&self, term: u64) -> bool {
        term != 0 && self.unanimous_term.load(Ordering::Acquire) == term
    }

    /// Notes an accepted request from a leader whose log ended at `leader_last`, and returns whether that ends the doubt.
    pub(crate) fn is_ended_by(&self, leader_last: LogId, own_last: Option<LogId>) -> bool {
        self.catch_up.is_reached(leader_last, own_last)
    }

    /// Ends the doubt. The record follows the entries in the log, so it is durable only if they are.
    pub(crate) fn end(&self, record: &VoteRecord, log: &GroupLog) {
        if self.lasts.swap(false, Ordering::AcqRel) {
            tracing::info!(shard = log.id(), "the replica has all entries that its log may have lost");
            record.save_doubt(log, false, Box::new(drop));
        }
    }
}

/// Puts all replicas in doubt if the log was cut. Must be called before any is opened.
pub(crate) fn note_cut(log: &Log) {
    let Some(cut) = log.cut().cloned() else { return };
    for group in log.groups().into_iter().filter(|group| *group != MARKS_GROUP) {
        let group = log.group(group);
        // A replica with an unreadable record does not open. One with amnesia has chosen a reported loss over an outage.
        if let Ok((_, record)) = VoteRecord::load(&group)
            && !record.may_forget()
        {
            record.save_doubt(&group, true, Box::new(drop));
        }
    }
    let log = log.clone();
    tokio::spawn(async move {
        if let Err(error) = dismiss(&log, cut).await {
            tracing::warn!(%error, "the next start will doubt the end of the log again");
        }
    });
}

/// Waits until the records are durable: an empty append to each group completes after that group's record.
async fn dismiss(log: &Log, cut: Cut) -> io::Result<()> {
    for group in log.groups() {
        wait(|done| log.group(group).append(Vec::new(), done)).await?;
    }
    offload(move || cut.dismiss()).await
}
