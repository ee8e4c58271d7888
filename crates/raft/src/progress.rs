//! Tracks how far a replica has applied its log, shared between the apply path and its observers.

use std::{
    collections::BTreeSet,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
};

use meridian_storage::GroupLog;
use meridian_topology::NodeId;
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::{log_store::id_of, types::LogId, wire};

/// The log's size is checked every this many entries.
const SIZE_CHECK_ENTRIES: u64 = 32;

/// Whether the last installed snapshot has been restored into the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RestoreStatus {
    Done,
    InFlight,
    Failed(String),
}

/// A replica's applied position, restore status and compaction triggers. Only the apply path writes the position.
pub(crate) struct ApplyProgress {
    log: GroupLog,
    term: AtomicU64,
    index: AtomicU64,
    /// The entry that is being applied, or the last one.
    begun: AtomicU64,
    /// The log size in bytes at which a snapshot is due.
    snapshot_at: AtomicU64,
    /// An entry was applied only in part.
    broken: AtomicBool,
    /// Why the replica's owner has stopped it.
    pub(crate) stopped_for: OnceLock<String>,
    /// A restore has failed because the snapshot is corrupt.
    pub(crate) is_damaged: AtomicBool,
    /// The replicas whose state has diverged from the group's.
    quarantined: RwLock<BTreeSet<NodeId>>,
    restoring: watch::Sender<RestoreStatus>,
    /// Purge the whole log after the next snapshot, keeping no tail.
    pub(crate) without_tail: AtomicBool,
    /// The number of the oldest format among the entries that were applied since the last snapshot began; `u32::MAX` without any.
    pub(crate) oldest_format: AtomicU32,
    /// An entry of a new term was applied.
    pub(crate) new_term: Notify,
    /// The log has outgrown `snapshot_at`.
    pub(crate) log_is_long: Notify,
    /// The replica is closed, so the applier drops the work that is still queued for it.
    pub(crate) closed: CancellationToken,
    /// The applier has been dropped.
    pub(crate) applier_ended: CancellationToken,
}

impl ApplyProgress {
    pub(crate) fn new(log: GroupLog, snapshot_at: u64) -> Self {
        ApplyProgress {
            log,
            term: AtomicU64::new(0),
            index: AtomicU64::new(0),
            begun: AtomicU64::new(0),
            snapshot_at: AtomicU64::new(snapshot_at),
            broken: AtomicBool::new(false),
            stopped_for: OnceLock::new(),
            is_damaged: AtomicBool::new(false),
            quarantined: RwLock::default(),
            restoring: watch::Sender::new(RestoreStatus::Done),
            without_tail: AtomicBool::new(false),
            oldest_format: AtomicU32::new(u32::MAX),
            new_term: Notify::new(),
            log_is_long: Notify::new(),
            closed: CancellationToken::new(),
            applier_ended: CancellationToken::new(),
        }
    }

    /// Stops the applier after its current entry, and waits for that. openraft must be shut down, which joins only its core.
    pub(crate) async fn close(&self) {
        self.closed.cancel();
        self.applier_ended.cancelled().await;
    }

    /// Called before an entry is applied, and so before its effects are visible.
    pub(crate) fn begins(&self, index: u64) {
        self.begun.store(index, Ordering::Release);
    }

    /// An index that covers every entry whose effects may have been observed.
    pub(crate) fn shown(&self) -> u64 {
        self.begun.load(Ordering::Acquire).max(self.index())
    }

    pub(crate) fn applied(&self, id: &LogId) {
        let term = wire::term_of(id);
        let index = id.index();
        self.index.store(index, Ordering::Release);
        if self.term.load(Ordering::Relaxed) != term {
            self.term.store(term, Ordering::Release);
            self.new_term.notify_one();
        }
        if index.is_multiple_of(SIZE_CHECK_ENTRIES) && self.is_long() {
            self.log_is_long.notify_one();
        }
    }

    /// Marks the state as half-applied, so that it is no longer read.
    pub(crate) fn break_off(&self) {
        self.broken.store(true, Ordering::Release);
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }

    pub(crate) fn set_quarantined(&self, nodes: BTreeSet<NodeId>) {
        *self.quarantined.write() = nodes;
    }

    pub(crate) fn is_quarantined(&self, node: NodeId) -> bool {
        self.quarantined.read().contains(&node)
    }

    /// Requests a snapshot that leaves the usual tail of the log.
    pub(crate) fn request_snapshot(&self) {
        self.set_snapshot_at(0);
        self.log_is_long.notify_one();
    }

    /// Requests a snapshot, followed by a purge of all entries that it covers.
    pub(crate) fn shorten_log(&self) {
        self.without_tail.store(true, Ordering::Relaxed);
        self.log_is_long.notify_one();
    }

    pub(crate) fn restoring(&self, now: RestoreStatus) {
        self.restoring.send_replace(now);
    }

    /// Whether the state is restored, so that this replica could serve at once if elected.
    pub(crate) fn is_restored(&self) -> bool {
        *self.restoring.borrow() == RestoreStatus::Done
    }

    /// Waits until the state is restored.
    ///
    /// # Errors
    /// The reason, if the restore fails.
    pub(crate) async fn restored(&self) -> Result<(), String> {
        if self.is_restored() {
            return Ok(());
        }
        let mut restoring = self.restoring.subscribe();
        let ended = restoring.wait_for(|now| *now != RestoreStatus::InFlight).await;
        match ended.as_deref() {
            Ok(RestoreStatus::Failed(why)) => Err(why.clone()),
            _ => Ok(()),
        }
    }

    /// Waits until a restore fails, and returns the reason.
    pub(crate) async fn not_restored(&self) -> String {
        let mut restoring = self.restoring.subscribe();
        loop {
            if let RestoreStatus::Failed(why) = &*restoring.borrow_and_update() {
                return why.clone();
            }
            if restoring.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// The term of the last entry that was applied.
    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    pub(crate) fn index(&self) -> u64 {
        self.index.load(Ordering::Acquire)
    }

    pub(crate) fn log(&self) -> &GroupLog {
        &self.log
    }

    /// The last entry in the log, or the last purged one if the log is empty.
    pub(crate) fn last_logged(&self) -> Option<LogId> {
        self.log.state().last.as_ref().map(id_of)
    }

    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    pub(crate) fn is_long(&self) -> bool {
        self.log.bytes() > self.snapshot_at.load(Ordering::Relaxed)
    }

    pub(crate) fn set_snapshot_at(&self, bytes: u64) {
        self.snapshot_at.store(bytes, Ordering::Relaxed);
    }
}
