//! Implements a replica's side of the consistency checks: it keeps rolling hashes, computes digests and enforces the
//! verdict.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_command::{EngineCommand, wire};
use meridian_engine::{CorruptSnapshot, Digest, Engine, ExportHandle, Verdict, entry::SectionHead};
use meridian_raft::ProposeError;
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::{DatabaseId, Feature, SLOT_COUNT, Slot, SlotRange, all_slots};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::{Shard, ShardState, hashes::RollingHashes, proposer::own_entry};

/// How long a replica waits for the entry of a check.
const CHECK_ENTRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Less data is not worth the log entry of another range.
const RANGE_BYTES_MIN: usize = 1 << 20;

/// Runs of slots, by database and first slot.
pub(crate) type DatabaseRuns = BTreeSet<(DatabaseId, u16)>;

/// A replica's consistency state, kept outside the engine so that reading it needs no engine lock.
#[derive(Debug, Default)]
pub(super) struct ReplicaConsistency {
    hashes: Mutex<RollingHashes>,
    verdict: watch::Sender<Verdict>,
    /// The checks whose log entries are awaited, by id. Other check entries, such as replayed ones, start no digest.
    expected: Mutex<BTreeMap<u64, ExpectedCheck>>,
    /// The index of the first snapshot that was restored.
    first_restore: AtomicU64,
}

#[derive(Debug)]
struct ExpectedCheck {
    slots: SlotRange,
    detail: DatabaseRuns,
    begun: oneshot::Sender<(ExportHandle, Digest)>,
}

impl ReplicaConsistency {
    /// Called after every entry, with the engine locked.
    pub(super) fn applied(&self, index: u64, engine: &Engine) {
        let Some(hash) = engine.rolling_hash() else { return };
        self.hashes.lock().push(index, hash);
        if *self.verdict.borrow() != *engine.verdict() {
            self.verdict.send_replace(engine.verdict().clone());
        }
    }

    /// Called after a snapshot is restored, with the engine locked.
    pub(super) fn restored(&self, engine: &Engine) {
        *self.hashes.lock() = RollingHashes::default();
        self.applied(engine.index(), engine);
        if self.first_restore.load(Ordering::Relaxed) == 0 {
            self.first_restore.store(engine.index(), Ordering::Relaxed);
        }
    }

    /// Called after a check's entry, with the engine locked. Starts the digest if the check is expected. Returns whether
    /// the entry only continues a check with further slots.
    pub(super) fn begin_check(&self, id: u64, engine: &mut Engine) -> bool {
        let Some(ExpectedCheck { slots, detail, begun }) = self.expected.lock().remove(&id) else {
            return false;
        };
        if let Some(digest) = engine.begin_digest(id, slots, detail) {
            // If the check was cancelled meanwhile, dropping its `PendingDigest` ends the scan.
            drop(begun.send(digest));
        }
        slots.first != Slot::default()
    }
}

/// Why a replica has no digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DigestError {
    #[error("the replica is too far behind")]
    Behind,
    #[error("the replica has restored a snapshot during the check")]
    Restored,
    #[error("the replica cannot read its keys on disk")]
    Tree,
    #[error("the replica holds a record that cannot be read back")]
    Unreadable,
}

/// A digest that is waiting for its log entry or being computed. Dropping it cancels either.
pub(crate) struct PendingDigest {
    state: Arc<ShardState>,
    id: u64,
    begun: oneshot::Receiver<(ExportHandle, Digest)>,
}

impl PendingDigest {
    /// Waits for the check's entry, then scans the state as of that entry at up to `bytes_per_second`.
    pub(crate) async fn finish(mut self, bytes_per_second: u64) -> Result<Digest, DigestError> {
        let begun = tokio::time::timeout(CHECK_ENTRY_TIMEOUT, &mut self.begun).await;
        let (copying, mut digest) = begun.ok().and_then(Result::ok).ok_or(DigestError::Behind)?;
        while let Some(mut copied) = self.state.copied(&copying).map_err(|_| DigestError::Restored)? {
            loop {
                let (began, added);
                began = Instant::now();
                (added, digest, copied) =
                    blocking::offload(move || (digest.add_next(&mut copied), digest, copied)).await;
                let bytes = match added {
                    Ok(Some(bytes)) => bytes,
                    Ok(None) => break,
                    Err(CorruptSnapshot::Incomplete) => return Err(DigestError::Restored),
                    Err(CorruptSnapshot::Unreadable) => return Err(DigestError::Tree),
                    Err(_) => return Err(DigestError::Unreadable),
                };
                tokio::time::sleep_until(
                    began + Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64),
                )
                .await;
            }
        }
        Ok(digest)
    }
}

impl Drop for PendingDigest {
    fn drop(&mut self) {
        // The order matters: the scan starts under the engine lock, and only while the check is still expected.
        self.state.consistency().expected.lock().remove(&self.id);
        self.state.end_copy(self.id);
    }
}

impl Shard {
    /// The result of the shard's consistency checks, as far as this replica has applied the log.
    pub fn verdict(&self) -> Verdict {
        self.state.consistency().verdict.borrow().clone()
    }

    /// The last `count` rolling hashes up to an index.
    pub(crate) fn hashes(&self, count: u32, up_to: u64) -> RollingHashes {
        self.state.consistency().hashes.lock().last(count, up_to)
    }

    /// The index of the first snapshot that this replica restored, if it was opened empty in this process; otherwise 0.
    ///
    pub(crate) fn built_from(&self) -> u64 {
        if self.group.was_empty() {
            self.state.consistency().first_restore.load(Ordering::Relaxed)
        } else {
            0
        }
    }

    /// Whether the verdict orders this replica to be rebuilt, and it is not already the replacement.
    pub(crate) fn is_to_be_rebuilt(&self) -> bool {
        let verdict = self.state.consistency().verdict.borrow();
        verdict.rebuilding == Some(self.node) && self.built_from() < verdict.snapshot_index
    }

    /// The ranges in which a check walks the slots, one after the other. A walk keeps the old values of the keys that change
    /// ahead of it, so each range has no more data than a checkpoint.
    pub(crate) fn check_ranges(&self) -> Vec<SlotRange> {
        let range_bytes = self.state.checkpoint_bytes_max().max(RANGE_BYTES_MIN);
        let count = self.data_bytes().div_ceil(range_bytes).clamp(1, SLOT_COUNT.into());
        if !self.format.get().has(Feature::Spilling) {
            return vec![all_slots()];
        }
        let slots: Vec<Slot> = Slot::all().collect();
        let ranges = slots.chunks(slots.len().div_ceil(count));
        ranges.map(|range| SlotRange { first: range[0], last: range[range.len() - 1] }).collect()
    }

    /// Arranges for a digest of `slots` to start when the entry of check `id` is applied, with per-key checksums for the slot
    /// runs in `detail`.
    pub(crate) fn expect_check(&self, id: u64, slots: SlotRange, detail: DatabaseRuns) -> PendingDigest {
        let (sender, begun) = oneshot::channel();
        self.state.consistency().expected.lock().insert(id, ExpectedCheck { slots, detail, begun: sender });
        PendingDigest { state: Arc::clone(&self.state), id, begun }
    }

    /// Proposes the entry of a check. Returns a log index at or after that entry.
    pub(crate) async fn propose_check(&self, id: u64) -> Result<u64, ProposeError> {
        self.propose_own(EngineCommand::Check, &id.to_le_bytes()).await?;
        Ok(self.state.index())
    }

    /// Records a verdict that this node has reached as the leader of `term`.
    pub(crate) async fn propose_verdict(&self, term: u64, verdict: &Verdict) -> Result<(), ProposeError> {
        if self.leadership.borrow().term != term {
            return Err(ProposeError::NotLeader { leader: None });
        }
        self.propose_own(EngineCommand::Verdict, &verdict.encode()).await
    }

    pub(super) async fn propose_own(
        &self,
        command: EngineCommand,
        argument: &[u8],
    ) -> Result<(), ProposeError> {
        // Wait for the cluster time: an entry with a wrong time could expire keys early.
        self.state.clock().node().known_in_time().await;
        let mut builder = own_entry(self.format.get(), &self.state);
        builder
            .section(SectionHead { count: 1, ..SectionHead::default() }, &wire::record(command, &[argument]));
        self.commit(builder.finish()).await.map(drop)
    }

    /// Enforces the verdict on this replica: sets the quarantine, and compacts the log if the verdict requires it.
    pub(super) fn obey_verdict(&self) {
        let verdict = self.verdict();
        let is_quarantined = verdict.quarantined.contains(&self.node);
        self.group.set_quarantined(verdict.quarantined);
        if !is_quarantined && self.group.status().snapshot < verdict.snapshot_index {
            self.group.shorten_log();
        }
    }
}

/// Enforces every new verdict for as long as the replica exists.
pub(super) async fn obey_verdicts(shard: Weak<Shard>) {
    let Some(mut verdicts) = shard.upgrade().map(|shard| shard.state.consistency().verdict.subscribe())
    else {
        return;
    };
    while let Some(shard) = shard.upgrade() {
        shard.obey_verdict();
        drop(shard);
        if verdicts.changed().await.is_err() {
            return;
        }
    }
}
