//! Defines the replicated state machine, and the adapter through which openraft applies entries to it.
//!
//! Entries arrive in log order, each once per run of the process. A snapshot is started between two applies and read
//! off the apply path.
//!
//! A snapshot from the leader is reported to openraft as installed once it is on disk, because openraft answers no
//! vote request while it waits. Restoring the state may take long; meanwhile the replica votes and logs, but applies
//! nothing and does not lead.

use std::{
    any::Any,
    collections::BTreeSet,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, future::BoxFuture};
use meridian_rt::{
    blocking::offload,
    clock::Instant,
    simulation::{self, Step},
};
use meridian_storage::{SnapshotFile, SnapshotWriter};
use meridian_topology::{DatabaseId, Format, OwnedBytes};
use openraft::{
    EntryPayload, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};

use crate::{
    applying::ApplyMark,
    log_store::LogStore,
    progress::{ApplyProgress, RestoreStatus},
    replay_time::ReplayTime,
    snapshot::{self, SnapshotBuilder},
    types::{ApplyReply, LogId, RaftTypeConfig, Snapshot, SnapshotMeta, StoredMembership},
};

/// The applier yields to other tasks after running for this long.
const APPLY_TIME_SLICE: Duration = Duration::from_millis(2);

/// The state machine's reply to a proposal.
pub type ProposalReply = Box<dyn Any + Send>;

/// Turns the chunks of a checkpoint's file into those of an ordinary snapshot, always with the same bytes.
pub type Expansion = Box<dyn Fn(Box<dyn SnapshotSource>) -> Box<dyn SnapshotSource> + Send + Sync>;

/// The replicated state: a function of the entries that were applied to it.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies a proposal. Called in log order, once for every entry in a run of the process. If the entry cannot be
    /// applied it must panic with a message for the operator, which stops the replica.
    fn apply(&self, index: u64, payload: &Bytes) -> ProposalReply;

    /// Whether no client waits for this proposal's reply, so that it may be synced and applied a few milliseconds
    /// later.
    fn may_wait(&self, payload: &Bytes) -> bool {
        let _ = payload;
        false
    }

    /// Announces a proposal that is being appended to the log, so that what it needs can be read meanwhile. It may never be
    /// applied. Must not block.
    fn prepare(&self, index: u64, payload: &Bytes) {
        let _ = (index, payload);
    }

    /// The databases whose data a proposal has. Only their bytes are compressed between regions.
    fn owners(&self, payload: &[u8]) -> Vec<OwnedBytes> {
        let _ = payload;
        Vec::new()
    }

    /// Counts bytes of a database's entries or keys that this replica sends to another region.
    fn sent_abroad(&self, database: DatabaseId, bytes: usize) {
        let _ = (database, bytes);
    }

    /// The first proposal of the leader of an unclean election in `term`, if earlier entries that were proposed with
    /// [`Durability::Memory`](meridian_topology::Durability::Memory) may be lost. A machine that has such entries must return one.
    fn resumption(&self, term: u64) -> Option<Bytes> {
        let _ = term;
        None
    }

    /// Notes an entry at `index` that applies no proposal: a leader's first entry, a membership change, or a skipped
    /// entry.
    fn applied_other(&self, index: u64) {
        let _ = index;
    }

    /// Whether the entries since the last `true` would take long to replay, however small they are. A snapshot then follows.
    /// Called after each proposal.
    fn take_snapshot_request(&self) -> bool {
        false
    }

    /// The format by whose rules this proposal was applied, if that matters for [`Group::oldest_format`](crate::Group::oldest_format).
    /// Called after each proposal.
    fn format_of(&self, payload: &[u8]) -> Option<Format> {
        let _ = payload;
        None
    }

    /// The wait before a proposal is applied: for a snapshot in progress that cannot keep up, or for the disk.
    fn backpressure(&self, index: u64, payload: &Bytes) -> Option<BoxFuture<'static, ()>> {
        let _ = (index, payload);
        None
    }

    /// `Some` if the snapshot with this id and first chunk is a *checkpoint*: a part of its state is outside its file.
    ///
    /// # Errors
    /// If that part is no longer available.
    fn expansion(&self, snapshot: u128, first_chunk: &[u8]) -> io::Result<Option<Expansion>> {
        let _ = (snapshot, first_chunk);
        Ok(None)
    }

    /// Begins a snapshot of the state as of the last entry that was applied. Called between two applies; must be cheap.
    fn begin_snapshot(&self) -> Box<dyn SnapshotSource>;

    /// Replaces the whole state with a snapshot's. It may free the old state first.
    ///
    /// # Errors
    /// If a chunk cannot be read or the chunks are not a valid snapshot. The replica then stops.
    fn restore(&self, chunks: &mut dyn Iterator<Item = io::Result<Bytes>>) -> io::Result<()>;
}

/// The chunks of a snapshot, pulled one by one while entries continue to be applied.
pub trait SnapshotSource: Send {
    /// The next chunk, or none after the last.
    ///
    /// # Errors
    /// [`io::ErrorKind::Interrupted`] if the state is gone. The snapshot is then abandoned.
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>>;

    /// The databases whose data the last chunk has.
    fn owners(&mut self) -> Vec<OwnedBytes> {
        Vec::new()
    }

    /// Installs the file that has all chunks. Returns the group's newest snapshot.
    ///
    /// # Errors
    /// If the disk fails. The older snapshot then remains.
    fn finish(&mut self, file: SnapshotWriter) -> io::Result<SnapshotFile> {
        file.finish()
    }

    /// A source of the remaining chunks, if one is cheap to make. A transfer resumes from there.
    fn bookmark(&self) -> Option<Box<dyn SnapshotSource>> {
        None
    }
}

/// Applies entries to a [`StateMachine`] for openraft and tracks the applied index.
pub(crate) struct Applier {
    log: LogStore,
    machine: Arc<dyn StateMachine>,
    snapshots: snapshot::SnapshotStore,
    progress: Arc<ApplyProgress>,
    /// The indexes of entries that the operator has configured to be skipped.
    skipped: BTreeSet<u64>,
    mark: ApplyMark,
    replay_time: ReplayTime,
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.progress.applier_ended.cancel();
    }
}

impl Applier {
    pub(crate) fn new(
        log: LogStore,
        machine: Arc<dyn StateMachine>,
        snapshots: snapshot::SnapshotStore,
        progress: Arc<ApplyProgress>,
        skipped: BTreeSet<u64>,
        mark: ApplyMark,
    ) -> Self {
        let membership = StoredMembership::default();
        let replay_time = ReplayTime::default();
        Applier { log, machine, snapshots, progress, skipped, mark, replay_time, applied: None, membership }
    }

    /// Waits until the last installed snapshot is restored, or the replica is closed.
    async fn restored(&self) -> io::Result<()> {
        let restored = self.progress.closed.run_until_cancelled(self.progress.restored()).await;
        restored.unwrap_or(Ok(())).map_err(io::Error::other)
    }

    /// A closed replica's files may be deleted, or belong to its successor. Leaving work undone is as safe as a crash.
    fn is_closed(&self) -> bool {
        self.progress.closed.is_cancelled()
    }

    /// Applies a proposal. A panic stops this replica and blocks reads of the half-applied state, so that it cannot
    /// diverge silently.
    fn apply_proposal(&mut self, index: u64, payload: &Bytes) -> io::Result<ProposalReply> {
        if self.skipped.contains(&index) {
            tracing::warn!(
                shard = self.snapshots.group(),
                index,
                "entry skipped, as the setting skip_entries says"
            );
            self.machine.applied_other(index);
            return Ok(Box::new(()));
        }
        let begun = Instant::now();
        let reply = apply_marked(&*self.machine, &self.mark, index, payload)
            .inspect_err(|_| self.progress.break_off())?;
        let is_slow_to_replay = self.replay_time.add(begun.elapsed(), self.snapshots.length());
        if let Some(format) = self.machine.format_of(payload) {
            self.progress.oldest_format.fetch_min(format.number(), Ordering::Relaxed);
        }
        if self.machine.take_snapshot_request() || is_slow_to_replay {
            self.progress.request_snapshot();
        }
        Ok(reply)
    }
}

/// Applies a proposal, so that a panic becomes an error, and the next start names the entry after a crash.
pub(crate) fn apply_marked(
    machine: &dyn StateMachine,
    mark: &ApplyMark,
    index: u64,
    payload: &Bytes,
) -> io::Result<ProposalReply> {
    mark.during(index, || catch_unwind(AssertUnwindSafe(|| machine.apply(index, payload))))
        .map_err(|panic| io::Error::other(format!("entry {index} cannot be applied: {}", text_of(&*panic))))
}

fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a bug")
}

impl RaftStateMachine<RaftTypeConfig> for Applier {
    type SnapshotData = snapshot::SnapshotHandle;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RaftTypeConfig>>> + Unpin + Send,
    {
        self.restored().await?;
        let mut running_since = Instant::now();
        let mut read_ahead = Vec::new().into_iter();
        while let Some((entry, responder)) = entries.try_next().await? {
            simulation::before(Step::Apply, self.snapshots.group()).await;
            if self.is_closed() {
                // openraft expects the stream to be consumed.
                continue;
            }
            let entry = self.log.load(entry, entries.size_hint().0, &mut read_ahead)?;
            let index = entry.log_id.index();
            if let EntryPayload::Normal(proposal) = &entry.payload
                && let Some(ready) = self.machine.backpressure(index, &proposal.0)
            {
                self.progress.closed.run_until_cancelled(ready).await;
                if self.is_closed() {
                    continue;
                }
            }
            if let Some(last) = self.applied.as_ref().map(|last| last.index())
                && index != last + 1
            {
                // Stop rather than diverge silently from the other replicas.
                return Err(io::Error::other(format!("entry {index} is to be applied after entry {last}")));
            }
            self.progress.begins(index);
            let answer = match entry.payload {
                EntryPayload::Normal(proposal) => ApplyReply::new(self.apply_proposal(index, &proposal.0)?),
                EntryPayload::Blank => {
                    self.machine.applied_other(index);
                    ApplyReply::default()
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    self.machine.applied_other(index);
                    ApplyReply::default()
                }
            };
            self.progress.applied(&entry.log_id);
            self.applied = Some(entry.log_id);
            if let Some(responder) = responder {
                responder.send(answer);
            }
            // A long run of entries must not keep the thread from the other shards' tasks.
            if running_since.elapsed() > APPLY_TIME_SLICE {
                tokio::task::yield_now().await;
                running_since = Instant::now();
            } else {
                tokio::task::consume_budget().await;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<SnapshotBuilder> {
        // No snapshot after a failed restore: the replica is about to stop.
        self.restored().await.ok().filter(|()| !self.is_closed())?;
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.replay_time.reset();
        self.progress.oldest_format.store(u32::MAX, Ordering::Relaxed);
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        SnapshotBuilder::new(self.snapshots.clone(), meta, self.machine.begin_snapshot())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: snapshot::SnapshotHandle,
    ) -> io::Result<()> {
        self.restored().await?;
        if self.is_closed() {
            return Ok(());
        }
        let store = self.snapshots.clone();
        let kept = offload(move || store.keep(data)).await?;
        let machine = Arc::clone(&self.machine);
        let progress = Arc::clone(&self.progress);
        let last = meta.last_log_id;
        progress.restoring(RestoreStatus::InFlight);
        tokio::spawn(async move {
            let restored = offload(move || {
                let restore = AssertUnwindSafe(|| machine.restore(&mut kept.chunks()?));
                catch_unwind(restore).unwrap_or_else(|panic| Err(io::Error::other(text_of(&*panic))))
            });
            match (restored.await, last) {
                (Err(error), _) => {
                    progress.is_damaged.store(error.kind() == io::ErrorKind::InvalidData, Ordering::Release);
                    return progress.restoring(RestoreStatus::Failed(error.to_string()));
                }
                (Ok(()), Some(last)) => progress.applied(&last),
                (Ok(()), None) => {}
            }
            progress.restoring(RestoreStatus::Done);
        });
        self.replay_time.reset();
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let purged = self.progress.log().state().purged.map_or(0, |purged| purged.index);
        self.snapshots.for_transfer(purged)
    }
}

impl RaftSnapshotBuilder<RaftTypeConfig> for SnapshotBuilder {
    type SnapshotData = snapshot::SnapshotHandle;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        Ok(self.build().await)
    }
}
