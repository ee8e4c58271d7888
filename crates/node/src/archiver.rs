//! Uploads the spooled changes of a node's replicas to the archive.
//!
//! A shard's leader commits a tick, uploads the entries after [`ArchiveState::archived`], and logs the new position. A
//! leader that dies in between only causes an overlap. If the leader lacks entries, because it came by a snapshot or its
//! spool has overflowed, it logs that, and the followers upload what they have. Entries that no replica delivers in time
//! are recorded as a gap, and the meta group is asked for a new backup.
//!
//! Before its first upload, a leader checks that the timeline's last segment comes from its own log. If it does not, the
//! disks were rolled back, and the leader begins a new timeline.
//!
//! [`ArchiveState::archived`]: meridian_engine::ArchiveState::archived

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use meridian_admin::{AdminError, ClusterClient};
use meridian_engine::{ArchiveOrder, ArchiveSink, ArchiveState, ArchiveTarget, ChangeRun, Lineage};
use meridian_raft::ProposeError;
use meridian_rt::{
    Backoff, Retry,
    blocking::offload,
    clock::Instant,
    net::{Dialer, Pool},
};
use meridian_topology::{BackupChange, ClusterMap, Database, DatabaseChange, Epoch, ShardId};
use tokio::{
    sync::Semaphore,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};

use crate::{
    Member, Shard,
    cluster_map::current::CurrentMap,
    lifecycle::backfill::SpoolReplica,
    shard::spooler::{SpoolProgress, Spooler},
};

/// The usual time between two segments of a shard that is being written.
pub const ARCHIVE_INTERVAL: Duration = Duration::from_secs(10);
/// A segment is cut at this size.
const SEGMENT_BYTES: usize = 16 << 20;
/// A node holds at most this many segments in memory.
const UPLOADS_MAX: usize = 4;
/// How often per interval a replica checks whether it has something to upload.
const POLLS_PER_INTERVAL: u32 = 20;
/// How often per interval a replica checks whether it must copy changes from the others.
const BACKFILLS_PER_INTERVAL: u32 = 4;
/// A shard is idle after this many intervals without a change, and then uploads once in as many.
const IDLE_INTERVALS: u32 = 6;
/// A leader waits this many intervals for followers to upload the entries that it lacks.
const HELP_INTERVALS: u32 = 3;
/// An upload that takes longer is reported as failing. It ends well before the longest wait for a bucket, so that a
/// move sees a report in one of its attempts.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// The report is repeated, because a move believes only a recent one.
const STALL_REPORT_PERIOD: Duration = Duration::from_secs(5);

/// Why a step of the archiver has failed.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("{0}")]
    Sink(String),
    #[error("the archive's spool cannot be read: {0}")]
    Spool(#[from] std::io::Error),
    #[error("the backup that must follow a gap cannot be requested: {0}")]
    Request(#[from] AdminError),
    /// The leadership has changed, which is no fault of the archive.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The parts that all replicas of a node share.
struct NodeArchiver {
    member: Arc<Member>,
    sink: Arc<dyn ArchiveSink>,
    interval: Duration,
    uploads: Semaphore,
}

/// Runs an archiver for every replica while the cluster has an archive. A new destination abandons all uploads.
pub(crate) async fn run(member: Arc<Member>, sink: Arc<dyn ArchiveSink>, interval: Duration) {
    let mut maps = member.map();
    let node = Arc::new(NodeArchiver { member, sink, interval, uploads: Semaphore::new(UPLOADS_MAX) });
    let generation = |map: &Arc<ClusterMap>| map.backups.archive_generation;
    while let Ok(current) = maps.wait_for(|map| generation(map) != 0).await.map(|map| generation(&map)) {
        let mut tasks = JoinSet::new();
        let mut running: BTreeMap<ShardId, (Arc<Shard>, AbortHandle)> = BTreeMap::new();
        while generation(&node.member.current_map.map()) == current {
            running.retain(|id, (shard, task)| {
                let is_open = node.member.shards.get(*id).is_some_and(|open| Arc::ptr_eq(&open, shard));
                if !is_open {
                    task.abort();
                }
                is_open
            });
            for shard in node.member.shards.all() {
                let Some(spooler) = shard.spooler().cloned() else { continue };
                running.entry(shard.id()).or_insert_with(|| {
                    let node = Arc::clone(&node);
                    let own = Arc::clone(&shard);
                    let archiver = ShardArchiver { node, shard: own, spooler, memory: Memory::default() };
                    (shard, tasks.spawn(archiver.run()))
                });
            }
            while let Some(ended) = tasks.try_join_next() {
                if let Some(panic) = ended.err().and_then(|error| error.try_into_panic().ok()) {
                    std::panic::resume_unwind(panic);
                }
            }
            sleep(interval / POLLS_PER_INTERVAL).await;
        }
    }
}

struct ShardArchiver {
    node: Arc<NodeArchiver>,
    shard: Arc<Shard>,
    spooler: Arc<Spooler>,
    memory: Memory,
}

/// Notes a gap or a repair in the cluster map, which makes a backup of all databases due.
///
/// # Errors
/// If the meta group does not confirm it.
pub(crate) async fn request_base(
    maps: &CurrentMap,
    dialer: &Dialer,
    cause: BackupChange,
) -> Result<(), AdminError> {
    let admin = ClusterClient::from_map(maps.watch(), Pool::new(dialer.clone()));
    admin.change_database(DatabaseChange::Backups(cause)).await.map(drop)
}

/// An archiver's notes on one timeline in one term.
#[derive(Default)]
struct Memory {
    timeline_and_term: (u64, u64),
    /// Whether this leader has found no segment of another history in the timeline.
    is_checked: bool,
    /// When the last upload began that left nothing behind, and the epoch of its map.
    caught_up: Option<(Instant, Epoch)>,
    /// The part of [`SpoolProgress::recorded_bytes`] that is uploaded.
    uploaded_bytes: u64,
    /// The last value of [`SpoolProgress::changed`], and when it was first seen.
    changed: Option<(u64, Instant)>,
    /// How often the destination has answered without the entries that the leader lacks. Failed requests do not count,
    /// because followers cannot upload then either.
    polls_in_vain: u32,
    /// The log index up to which this follower has uploaded for its leader.
    helped: u64,
    /// The first log index of each of those segments, and the archive's position at the last step.
    helped_from: BTreeSet<u64>,
    archived: u64,
}

impl ShardArchiver {
    async fn run(self) {
        let Some(replica) = SpoolReplica::of(&self.node.member.local_replicas, self.shard.id()) else {
            return;
        };
        let backfill = replica.after_snapshots(self.node.interval / BACKFILLS_PER_INTERVAL);
        tokio::join!(biased; self.archive(), backfill);
    }

    async fn archive(mut self) {
        let shard = self.shard.id();
        let interval = self.node.interval;
        let mut retry = Retry::forever(Backoff::new(interval / POLLS_PER_INTERVAL, interval / 2));
        self.shard.set_archive_error(None);
        loop {
            match self.watched_step().await {
                Ok(true) => {
                    retry.reset();
                    if self.shard.set_archive_error(None) {
                        tracing::info!(%shard, "changes are archived again");
                    }
                }
                Ok(false) | Err(StepError::Propose(_)) => sleep(interval / POLLS_PER_INTERVAL).await,
                Err(error) => {
                    let report = format!("node {}: {error}", self.node.member.id);
                    if !self.shard.set_archive_error(Some(report)) {
                        tracing::warn!(%shard, %error, "changes cannot be archived: they wait in the archive's spool");
                    }
                    retry.wait().await;
                }
            }
        }
    }

    /// Runs a step, and reports it as an error if it hangs. Requests to a folder have no timeout, and cannot be cancelled.
    async fn watched_step(&mut self) -> Result<bool, StepError> {
        let shard = Arc::clone(&self.shard);
        let node = self.node.member.id;
        let report = move || {
            let error = format!("node {node}: an upload has not finished in {STALL_TIMEOUT:?}");
            if !shard.set_archive_error(Some(error)) {
                tracing::warn!(shard = %shard.id(), "an upload is stalled: changes wait in the archive's spool");
            }
        };
        reporting_stall(std::pin::pin!(self.step()), report).await
    }

    /// Returns whether the archive has advanced.
    async fn step(&mut self) -> Result<bool, StepError> {
        let map = self.node.member.current_map.map();
        let progress = self.spooler.progress();
        let state = &progress.state;
        if !state.is_on() || state.scope.generation != map.backups.archive_generation {
            return Ok(false);
        }
        let timeline_and_term = (state.timeline, self.shard.group().leadership().borrow().term);
        if self.memory.timeline_and_term != timeline_and_term {
            self.memory = Memory { timeline_and_term, ..Memory::default() };
        }
        let target = ArchiveTarget {
            map,
            shard: self.shard.id(),
            timeline: state.timeline,
            lineage: Lineage::default(),
            newest_database: None,
            wall_offset_ms: 0,
        };
        if !self.shard.group().can_propose() {
            self.help(&target, state).await
        } else if !self.memory.is_checked {
            self.check_history(&target, state).await
        } else if self.is_due(&target, &progress) {
            self.lead(&target, state).await
        } else {
            Ok(false)
        }
    }

    /// Begins a new timeline if another history of the log has uploaded beyond this one's position.
    async fn check_history(
        &mut self,
        target: &ArchiveTarget,
        state: &ArchiveState,
    ) -> Result<bool, StepError> {
        let stored = self.node.sink.last_stored(target, state.archived).await.map_err(StepError::Sink)?;
        let Some((last, branch)) = stored else {
            self.memory.is_checked = true;
            return Ok(false);
        };
        // Only committed entries are uploaded, so those of this history precede the tick.
        self.shard.resolve_time().await?;
        let ticked = self.spooler.progress();
        if (ticked.state.timeline, ticked.state.archived) != (state.timeline, state.archived) {
            return Ok(false);
        }
        self.memory.is_checked = last < ticked.index && ticked.state.lineage.branch_at(last) == branch;
        if !self.memory.is_checked {
            tracing::warn!(
                shard = %target.shard,
                "the archive has changes that this log has lost, as after a rollback of the disks: a new timeline begins"
            );
            // Until the gap is known, the range in the cluster map would grow with the new timeline's resolved time.
            self.report_gap().await?;
            self.shard.order_archive(&ArchiveOrder::Recover { epoch: target.map.epoch.0 }).await?;
        }
        Ok(false)
    }

    /// Uploads a run with its lineage. Returns whether it has a gap; `None` if the run is no longer needed, or not
    /// applied yet.
    async fn upload(&self, target: &ArchiveTarget, run: ChangeRun) -> Result<Option<bool>, StepError> {
        let Some(state) = self.spooler.state_through(run.last) else { return Ok(None) };
        // A run with entries from after a handover must go to the new destination, which this map may not name.
        let is_stale = state.scope.generation != target.map.backups.archive_generation;
        if is_stale || state.timeline != target.timeline || state.archived >= run.first {
            return Ok(None);
        }
        let lineage = state.lineage.clone();
        let newest_database = (run.first == state.archived + 1).then_some(state.newest_archived_database);
        let target = ArchiveTarget {
            lineage,
            newest_database,
            wall_offset_ms: self.shard.wall_offset_ms(),
            ..target.clone()
        };
        let uploaded = self.node.sink.upload(&target, run, self.shard.clock_ahead_ms()).await;
        uploaded.map(Some).map_err(StepError::Sink)
    }

    fn is_due(&mut self, ArchiveTarget { map, shard, .. }: &ArchiveTarget, progress: &SpoolProgress) -> bool {
        let memory = &mut self.memory;
        let idle = self.node.interval * IDLE_INTERVALS;
        memory.changed.take_if(|(index, _)| *index != progress.changed);
        let (_, changed_at) = *memory.changed.get_or_insert_with(|| (progress.changed, Instant::now()));
        let Some((caught_up_at, epoch)) = memory.caught_up else { return true };
        // A spread database can be restored only to the earliest resolved time of its shards.
        let is_spread = |database: &Database| {
            let shards = database.slots.shards();
            shards.len() > 1 && shards.contains(shard) && !database.limits.is_unarchived
        };
        let is_active = || {
            changed_at.elapsed() < idle
                || epoch != map.epoch
                || map.databases.exceptional().any(|(_, one)| is_spread(one))
        };
        progress.state.archived < progress.state.scope_index.max(progress.awaited)
            || progress.recorded_bytes.saturating_sub(memory.uploaded_bytes) >= SEGMENT_BYTES as u64
            || caught_up_at.elapsed() >= idle
            || caught_up_at.elapsed() >= self.node.interval && is_active()
    }

    async fn lead(&mut self, target: &ArchiveTarget, state: &ArchiveState) -> Result<bool, StepError> {
        let node = Arc::clone(&self.node);
        let permit = node.uploads.acquire().await;
        let begun = Instant::now();
        self.shard.resolve_time().await?;
        let ticked = self.spooler.progress();
        if (ticked.state.timeline, ticked.state.archived) != (state.timeline, state.archived) {
            return Ok(false);
        }
        let run = match self.read(target, state.archived + 1).await? {
            Some(run) if run.first == state.archived + 1 => run,
            later => {
                drop(permit);
                let lacking = later.map_or(ticked.index, |run| run.first - 1);
                return self.fill(target, state, lacking).await;
            }
        };
        let index = run.last;
        let time_ms = run.time_ms;
        let bytes = run.bytes() as u64;
        let Some(has_gap) = self.upload(target, run).await? else { return Ok(false) };
        drop(permit);
        self.advance(state, index, time_ms, has_gap).await?;
        self.memory.uploaded_bytes += bytes;
        if index >= ticked.index {
            (self.memory.caught_up, self.memory.uploaded_bytes) =
                (Some((begun, target.map.epoch)), ticked.recorded_bytes);
        }
        Ok(true)
    }

    /// Gets the entries up to `lacking` into the archive, which this leader does not have.
    async fn fill(
        &mut self,
        target: &ArchiveTarget,
        state: &ArchiveState,
        lacking: u64,
    ) -> Result<bool, StepError> {
        let node = Arc::clone(&self.node);
        let first = state.archived + 1;
        if let Some((index, time_ms)) =
            node.sink.stored_after(target, state.archived).await.map_err(StepError::Sink)?
        {
            return self.advance(state, index, time_ms, false).await.map(|()| true);
        }
        let is_alone = target.map.shards.get(&target.shard).is_some_and(|info| info.replicas.len() == 1);
        self.memory.polls_in_vain += 1;
        if !is_alone && self.memory.polls_in_vain <= POLLS_PER_INTERVAL * HELP_INTERVALS {
            if state.missing < lacking {
                self.shard
                    .order_archive(&ArchiveOrder::Missing { timeline: state.timeline, index: lacking })
                    .await?;
            }
            return Ok(false);
        }
        node.sink.record_gap(target, first, lacking, self.shard.now_ms()).await.map_err(StepError::Sink)?;
        tracing::warn!(shard = %target.shard, first, last = lacking, "no replica has the changes of these log entries");
        self.advance(state, lacking, state.archived_ms, true).await.map(|()| true)
    }

    /// Logs that the entries up to `index` are archived. The backup is requested first, or a failover could lose the request.
    async fn advance(
        &mut self,
        state: &ArchiveState,
        index: u64,
        time_ms: u64,
        has_gap: bool,
    ) -> Result<(), StepError> {
        // The report of a loss requests the backup for the timeline that begins with it.
        let loss = self.shard.durability().loss;
        let follows_loss = loss.term > 0 && loss.kept_ms == state.archived_ms;
        if has_gap || state.needs_base && !follows_loss {
            self.report_gap().await?;
        }
        self.shard
            .order_archive(&ArchiveOrder::Archived { timeline: state.timeline, index, time_ms })
            .await?;
        self.memory.polls_in_vain = 0;
        Ok(())
    }

    async fn report_gap(&self) -> Result<(), StepError> {
        let member = &self.node.member;
        request_base(&member.current_map, &member.dialer, BackupChange::Gap).await?;
        member.archive_gaps.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(shard = %self.shard.id(), "the archive has a gap: a new backup is requested");
        Ok(())
    }

    /// Uploads entries that the leader lacks. A diverged replica's records are not trusted.
    async fn help(&mut self, target: &ArchiveTarget, state: &ArchiveState) -> Result<bool, StepError> {
        let memory = &mut self.memory;
        if std::mem::replace(&mut memory.archived, state.archived) != state.archived {
            // The leader finds no segment that begins before its position.
            memory.helped_from.retain(|first| *first > state.archived);
            if !memory.helped_from.contains(&(state.archived + 1)) {
                memory.helped = 0;
            }
        }
        let first = state.archived.max(memory.helped) + 1;
        if first > state.missing || self.shard.verdict().quarantined.contains(&self.node.member.id) {
            self.shard.set_archive_error(None);
            return Ok(false);
        }
        let node = Arc::clone(&self.node);
        let _permit = node.uploads.acquire().await;
        let Some(run) = self.read(target, first).await?.filter(|run| run.first <= state.missing) else {
            self.memory.helped = state.missing;
            return Ok(false);
        };
        let ChangeRun { first, last, .. } = run;
        let Some(has_gap) = self.upload(target, run).await? else { return Ok(false) };
        if has_gap {
            self.report_gap().await?;
        }
        self.memory.helped = last;
        self.memory.helped_from.insert(first);
        Ok(true)
    }

    async fn read(&self, target: &ArchiveTarget, first: u64) -> std::io::Result<Option<ChangeRun>> {
        let spooler = Arc::clone(&self.spooler);
        let timeline = target.timeline;
        offload(move || spooler.read(timeline, first, SEGMENT_BYTES)).await
    }
}

/// Runs `step` to its end. After [`STALL_TIMEOUT`], calls `report` once per [`STALL_REPORT_PERIOD`].
async fn reporting_stall<T>(mut step: impl Future<Output = T> + Unpin, mut report: impl FnMut()) -> T {
    let mut wait = STALL_TIMEOUT;
    loop {
        if let Ok(outcome) = timeout(wait, &mut step).await {
            return outcome;
        }
        report();
        wait = STALL_REPORT_PERIOD;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_step_is_reported_until_it_ends() {
        for (takes, expected) in [(89, vec![]), (101, vec![90, 95, 100])] {
            let began = Instant::now();
            let mut reports = Vec::new();
            let step = Box::pin(sleep(Duration::from_secs(takes)));
            reporting_stall(step, || reports.push(began.elapsed().as_secs())).await;
            assert_eq!((began.elapsed().as_secs(), reports), (takes, expected));
        }
    }
}
