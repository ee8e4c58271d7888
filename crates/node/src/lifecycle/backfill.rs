//! Copies a shard's unarchived changes to the replicas that lack them.
//!
//! A replica that has come by a snapshot lacks the earlier changes, and reads them from the others. A removed replica
//! deletes its spool, so the leader first reads from that replica, and waits for the remaining voters. None of this needs
//! the archive's destination.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_engine::{ArchiveState, ChangeRun};
use meridian_proto::{
    convert::bytes_of_u128,
    spools::{BackfillRequest, ReadRequest, ReadResponse},
};
use meridian_rt::{Backoff, Retry, blocking::offload, clock::Instant, retry::Expired};
use meridian_topology::{NodeId, ShardId};
use tonic::{Code, Status};

use crate::{
    ARCHIVE_INTERVAL, grpc::peers::within, lifecycle::reconcile::LocalReplicas, shard::spooler::Spooler,
};

/// The approximate size of one copied run.
const RUN_BYTES: usize = 4 << 20;
/// Timeout of one run's transfer.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of a voter's backfill. The voter keeps its progress for the next attempt.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a replica may take to apply an entry that another one has applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a removal waits for the next upload, if the changes cannot be copied.
const UPLOAD_TIMEOUT: Duration = ARCHIVE_INTERVAL.saturating_add(Duration::from_secs(2));
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// The code of a backfill that has ended at the spool's limit.
const SPOOL_FULL: Code = Code::ResourceExhausted;

/// A replica on this node, as the source or the target of a backfill.
pub(crate) struct SpoolReplica {
    local: Arc<LocalReplicas>,
    shard: ShardId,
    spooler: Arc<Spooler>,
}

impl SpoolReplica {
    /// `None` for the meta group, and for a replica that is not open.
    pub(crate) fn of(local: &Arc<LocalReplicas>, shard: ShardId) -> Option<SpoolReplica> {
        let spooler = Arc::clone(local.shards.get(shard)?.spooler()?);
        Some(SpoolReplica { local: Arc::clone(local), shard, spooler })
    }

    /// After each restored snapshot, copies the skipped changes from the leader, and the rest from the other replicas. Checks
    /// and retries once per `period`, and never returns.
    pub(crate) async fn after_snapshots(&self, period: Duration) {
        let shard = self.shard;
        let mut backfilled = 0;
        let mut warned = BTreeSet::new();
        loop {
            tokio::time::sleep(period).await;
            let snapshot_index = self.spooler.progress().snapshot_index;
            if snapshot_index == backfilled {
                continue;
            }
            let Some(group) = self.local.group(shard) else {
                continue;
            };
            let leader = group.leadership().borrow().leader;
            let status = group.status();
            let mut sources: Vec<NodeId> = status.voters.iter().chain(&status.learners).copied().collect();
            sources.sort_by_key(|node| Some(*node) != leader);
            backfilled = snapshot_index;
            for node in sources {
                let Err(error) = self.backfill_from(node).await else {
                    warned.remove(&node);
                    continue;
                };
                if warned.insert(node) {
                    tracing::warn!(%shard, error = not_copied("from", node, &error).message(), "a backfill has failed");
                }
                // A retry would only evict other changes.
                if error.code() == SPOOL_FULL {
                    backfilled = snapshot_index;
                    break;
                }
                backfilled = 0;
            }
        }
    }

    /// Copies the changes of the `departing` members to those `voters` that are `live`. This replica is the leader.
    /// Quarantined replicas take no part.
    ///
    /// # Errors
    /// If the changes are neither copied to a majority of the voters, nor uploaded. A full spool is no error while uploads
    /// fail: a long outage of the destination fills all spools, and must not block moves.
    pub(super) async fn before_removal(
        &self,
        departing: &BTreeSet<NodeId>,
        voters: &BTreeSet<NodeId>,
        live: &BTreeSet<NodeId>,
    ) -> Result<(), Status> {
        let index = self.spooler.progress().index;
        let copied = self.copy_to_majority(departing, voters, live).await;
        if matches!(copied, Ok(true)) {
            return Ok(());
        }
        // An earlier error says nothing: the first upload after an outage is large, and may still be running.
        let began = Instant::now();
        if !self.uploaded(index).await? {
            copied?;
            if !self.local.shards.get(self.shard).is_some_and(|shard| shard.has_archive_error_since(began)) {
                return Err(Status::unavailable(
                    "an archive's spool is full, and the changes are still being uploaded",
                ));
            }
            tracing::warn!(shard = %self.shard, "an archive's spool is full, and uploads fail: this move may leave a gap in the archive");
        }
        Ok(())
    }

    /// Waits until the entry `index` is archived. Returns false if the archive stalls for [`UPLOAD_TIMEOUT`].
    async fn uploaded(&self, index: u64) -> Result<bool, Status> {
        self.spooler.request_upload(index);
        let archived = || self.spooler.progress().state.archived;
        loop {
            let before = archived();
            if before >= index {
                return Ok(true);
            }
            let mut retry = Retry::within(POLL_BACKOFF, UPLOAD_TIMEOUT);
            while archived() == before {
                if !self.local.group(self.shard).is_some_and(|group| group.can_propose()) {
                    return Err(Status::unavailable("the leadership was lost"));
                }
                if retry.wait().await.is_err() {
                    return Ok(false);
                }
            }
        }
    }

    /// Returns false if the spools had no room for all changes.
    async fn copy_to_majority(
        &self,
        departing: &BTreeSet<NodeId>,
        voters: &BTreeSet<NodeId>,
        live: &BTreeSet<NodeId>,
    ) -> Result<bool, Status> {
        let voters: BTreeSet<NodeId> = voters.iter().copied().filter(|node| self.is_trusted(*node)).collect();
        if !self.spooler.progress().state.is_on() || voters.is_empty() {
            return Ok(true);
        }
        if !self.is_trusted(self.local.node) {
            return Err(Status::unavailable("the leader's replica is quarantined"));
        }
        let has_all = self.backfill_from_all(departing).await?;
        let outcomes = join_all(voters.intersection(live).map(|node| self.request_backfill(*node))).await;
        let mut completed = 0;
        let mut full = 0;
        let mut failure = Status::unavailable("most voters do not answer the leader");
        for (node, outcome) in voters.intersection(live).zip(outcomes) {
            match outcome {
                Ok(()) => completed += 1,
                Err(error) if error.code() == SPOOL_FULL => full += 1,
                Err(error) => {
                    failure = not_copied("to", *node, &error);
                    tracing::warn!(shard = %self.shard, error = failure.message(), "a voter's backfill has failed");
                }
            }
        }
        if 2 * (completed + full) <= voters.len() {
            return Err(failure);
        }
        // The voters' reads may have found damaged files here.
        Ok(has_all && self.backfill_from_all(departing).await? && 2 * completed > voters.len())
    }

    /// Returns false if the spool is full.
    async fn backfill_from_all(&self, sources: &BTreeSet<NodeId>) -> Result<bool, Status> {
        for node in sources {
            match self.backfill_from(*node).await {
                Ok(()) => {}
                Err(error) if error.code() == SPOOL_FULL => return Ok(false),
                Err(error) => return Err(not_copied("from", *node, &error)),
            }
        }
        Ok(true)
    }

    /// The records of a diverged replica may be wrong.
    fn is_trusted(&self, node: NodeId) -> bool {
        self.local.shards.get(self.shard).is_none_or(|shard| !shard.verdict().quarantined.contains(&node))
    }

    async fn request_backfill(&self, voter: NodeId) -> Result<(), Status> {
        if voter == self.local.node {
            return Ok(());
        }
        let request = BackfillRequest {
            cluster: self.cluster(),
            shard: self.shard.0,
            source: self.local.node.0,
            index: self.spooler.progress().index,
        };
        within(BACKFILL_TIMEOUT, self.local.peers.spools(voter)?.backfill(request)).await.map(drop)
    }

    /// Durably copies the changes that this replica lacks and `source` has.
    ///
    /// # Errors
    /// With [`SPOOL_FULL`], or if a disk or the connection fails.
    pub(crate) async fn backfill_from(&self, source: NodeId) -> Result<(), Status> {
        if source == self.local.node || !self.is_trusted(source) {
            return Ok(());
        }
        let timeline = self.spooler.progress().state.timeline;
        let mut next = 0;
        while let Some(missing) = self.on_disk(move |spooler| Ok(spooler.missing(timeline, next))).await? {
            let first = *missing.start();
            let request = ReadRequest { cluster: self.cluster(), shard: self.shard.0, timeline, first };
            let response = within(READ_TIMEOUT, self.local.peers.spools(source)?.read(request)).await?;
            let Some(run) = response.run else { break };
            let run = ChangeRun::decode(&run).map_err(|error| Status::data_loss(error.to_string()))?;
            if !missing.contains(&run.first) {
                next = missing.end() + 1;
                continue;
            }
            next = run.last + 1;
            // An upload takes the lineage from this replica's own log.
            let state = self.applied(run.last).await?;
            if state.lineage.branch_at(run.last) == response.branch
                && !self.on_disk(move |spooler| spooler.insert(timeline, &run)).await?
            {
                return Err(Status::new(SPOOL_FULL, "the archive's spool is full"));
            }
        }
        // Another attempt may have written a run that it has not synced.
        self.on_disk(Spooler::sync_files).await
    }

    /// Reads the run from the log index `first` on, for another replica.
    pub(crate) async fn read(&self, timeline: u64, first: u64) -> Result<ReadResponse, Status> {
        if !self.is_trusted(self.local.node) {
            return Err(Status::failed_precondition("the replica is quarantined"));
        }
        let read = self.on_disk(move |spooler| {
            Ok(spooler.read(timeline, first, RUN_BYTES)?.map(|run| (run.last, run.encode())))
        });
        let Some((last, run)) = read.await? else { return Ok(ReadResponse::default()) };
        Ok(ReadResponse { run: Some(run.into()), branch: self.applied(last).await?.lineage.branch_at(last) })
    }

    /// Waits until this replica has applied the entry `index`.
    ///
    /// # Errors
    /// After [`APPLY_TIMEOUT`], or if the replica has been closed.
    pub(crate) async fn applied(&self, index: u64) -> Result<Arc<ArchiveState>, Status> {
        let mut retry = Retry::within(POLL_BACKOFF, APPLY_TIMEOUT);
        while Self::of(&self.local, self.shard).is_some_and(|open| Arc::ptr_eq(&open.spooler, &self.spooler))
        {
            if let Some(state) = self.spooler.state_through(index) {
                return Ok(state);
            }
            retry.wait().await.map_err(|Expired| Status::unavailable("the replica is catching up"))?;
        }
        Err(Status::unavailable("the replica has been closed"))
    }

    fn cluster(&self) -> Bytes {
        bytes_of_u128(self.local.current_map.map().cluster.0)
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Spooler) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let spooler = Arc::clone(&self.spooler);
        let outcome = offload(move || work(&spooler)).await;
        outcome.map_err(|error| Status::unavailable(format!("the archive's spool has failed: {error}")))
    }
}

fn not_copied(direction: &str, node: NodeId, error: &Status) -> Status {
    let cause = error.message();
    Status::unavailable(format!("the unarchived changes are not yet copied {direction} node {node}: {cause}"))
}
