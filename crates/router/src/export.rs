//! Exports a consistent point-in-time copy of a database, across all of its shards.
//!
//! Every shard first pauses writes and starts its copy, and only then do all of them resume. So every write in one
//! shard's copy happened before any write that another shard's copy lacks.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{OptionFuture, try_join_all};
use meridian_admin::leader::{self, Resend, RetryPolicy};
use meridian_command::wire::PrepareKind;
use meridian_proto::{
    MessageLimits,
    convert::{bytes_of_u128, range_of, run_of},
    copies::{self, CopyRequest, CopyResponse, PositionsRequest},
};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterMap, Database, DatabaseId, ShardId, Slot, SlotRange, have_slot};
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};

use crate::{Router, limits::POSITIONS_MAX, transaction::Coordinator};

/// How long starting an export is retried: a shard may briefly have no leader, or the database may be moving.
const RETRY_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout of one attempt; it allows for shards in distant regions.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Backoff between attempts. Its jitter separates two exports that start at once and abort each other.
const EXPORT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(40), Duration::from_millis(120));

/// The reason why an export failed to start or to complete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the database cannot be exported now: {0}")]
pub struct DatabaseExportError(String);

/// An export in progress. While it is being read, the shards retain the old values of keys that are overwritten.
#[derive(Debug)]
pub struct DatabaseExport {
    /// The source code of the database's function libraries.
    pub libraries: Vec<Bytes>,
    /// The encoded catalog of search indexes; empty for a part without slot 0.
    pub catalog: Bytes,
    /// The lowest RDB version that can hold the database's keys; 0 if no shard has reported one.
    pub rdb_version: u32,
    /// The point in the log of each shard at which it was copied.
    pub positions: Vec<ShardPosition>,
    /// One stream per shard, each on a connection of its own. They are read one after the other, because a value
    /// may span several messages.
    rest: Vec<Streaming<CopyResponse>>,
}

/// The point in a shard's log that an export reflects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPosition {
    /// The shard.
    pub shard: ShardId,
    /// The index of the last entry.
    pub index: u64,
    /// The time of that entry, in Unix milliseconds.
    pub time_ms: u64,
    /// The archive's timeline that has the database's changes after that entry; 0 if they are not recorded.
    pub timeline: u64,
    /// The id of the log's branch that has that entry; 0 without an archive.
    pub branch: u64,
    /// Equal revisions of a database mean equal data in this shard. 0: unknown.
    pub revision: u64,
    /// Whether the consistency check had found that the shard's replicas differ.
    pub diverged: bool,
    /// When a check last found all replicas equal, in Unix milliseconds; 0 if never or unknown.
    pub equal_ms: u64,
    /// When diverged replicas were last repaired, removed or equal again, in Unix milliseconds; 0 if never or unknown.
    pub repaired_ms: u64,
    /// The database's slot version at which the shard had `slots`.
    pub slot_version: u64,
    /// The slots that were copied from the shard.
    pub slots: Vec<SlotRange>,
}

/// The scope and the limit of an export.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExportOptions<'a> {
    /// Exports only this part of the database.
    pub only: Option<&'a DatabasePart>,
    /// The export fails once a shard retains more than this many bytes for keys that were written meanwhile. 0: no limit.
    pub retained_bytes_max: u64,
}

impl DatabaseExport {
    /// Returns the next chunk of the body of an RDB file (without header and trailer), and the number of keys that
    /// begin in it. `None` after the last chunk.
    ///
    /// # Errors
    /// Fails if a shard's leader is lost. The copy is then unusable.
    pub async fn next(&mut self) -> Result<Option<(Bytes, u64)>, DatabaseExportError> {
        while let Some(shard) = self.rest.last_mut() {
            match shard.message().await {
                Ok(Some(response)) => return Ok(Some((response.items, response.keys))),
                Ok(None) => drop(self.rest.pop()),
                Err(status) => return Err(reason(&status)),
            }
        }
        Ok(None)
    }
}

fn reason(status: &Status) -> DatabaseExportError {
    DatabaseExportError(status.message().to_owned())
}

/// A shard that has started its copy and has paused its writes.
struct PausedShard {
    go_on: mpsc::Sender<CopyRequest>,
    libraries: Vec<Bytes>,
    catalog: Bytes,
    rdb_version: u32,
    position: ShardPosition,
    rest: Streaming<CopyResponse>,
}

/// A subset of a database: the slots that some shards owned at one slot version.
#[derive(Clone, Debug)]
pub struct DatabasePart {
    /// The shards whose slots belong to the subset.
    pub shards: Vec<ShardId>,
    /// The database's slot version at which the shards were chosen.
    pub slot_version: u64,
}

impl Router {
    /// Starts an export of a database. If it is on several shards, their writes pause briefly.
    ///
    /// # Errors
    /// Fails if a shard has no leader for several seconds, or if slots have moved since a part was chosen.
    pub async fn export_database(
        &self,
        database: DatabaseId,
        options: ExportOptions<'_>,
    ) -> Result<DatabaseExport, DatabaseExportError> {
        let policy = RetryPolicy {
            retry: Some(Retry::within(EXPORT_BACKOFF, RETRY_DEADLINE)),
            is_final: |status| !matches!(status.code(), Code::Unavailable | Code::Aborted | Code::Cancelled),
            ..RetryPolicy::new(Resend::Always)
        };
        // The lock is a write. An idle database needs none, and the next backup then finds it unchanged.
        let has_tried = &AtomicBool::new(false);
        let attempt = |database| async move {
            let locks = has_tried.swap(true, Relaxed) && self.has_transactions(database);
            let tried =
                tokio::time::timeout(ATTEMPT_TIMEOUT, self.try_export(database, options, locks)).await;
            tried.unwrap_or_else(|_| Err(Status::unavailable("timed out waiting for a shard")))
        };
        // The only candidate is the database: an attempt calls all of its shards, at the leaders that the links know.
        // Trying one shard's replicas in turn would prolong the write pause of the other shards.
        let started = leader::call(policy, || vec![database], attempt).await;
        started.map(|(_, export)| export).map_err(|status| reason(&status))
    }

    async fn try_export(
        &self,
        database: DatabaseId,
        ExportOptions { only, retained_bytes_max }: ExportOptions<'_>,
        locks: bool,
    ) -> Result<DatabaseExport, Status> {
        let map = self.map();
        let known = map.databases.get(&database);
        let known = known.ok_or_else(|| Status::not_found("there is no such database any more"))?;
        // Nodes take a request without any limit for one of an older program.
        let retained_bytes_max = if retained_bytes_max == 0 { u64::MAX } else { retained_bytes_max };
        let mut requests = copy_requests(&map, database, known, retained_bytes_max);
        if only.is_some_and(|only| only.slot_version != known.version) {
            return Err(Status::failed_precondition("slots have moved since the backup began: retry it"));
        }
        requests.retain(|shard, _| only.is_none_or(|only| only.shards.contains(shard)));
        // A shard begins no copy while it has prepared writes, so paused shards have no part of a transaction. The lock
        // brings about such a moment.
        let locked = locks.then(|| {
            Coordinator::lock_database(self, database, PrepareKind::ExclusiveLocks, ATTEMPT_TIMEOUT)
        });
        let _locked = OptionFuture::from(locked)
            .await
            .transpose()
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let begun = requests.into_iter().map(|(shard, request)| self.begin_export(shard, request));
        let mut begun = try_join_all(begun).await?;
        for one in &begun {
            let went = one.go_on.send(CopyRequest::default()).await;
            went.map_err(|_| Status::unavailable("a shard's leader was lost"))?;
        }
        // Every shard must confirm that it has applied no write since it started its copy.
        try_join_all(begun.iter_mut().map(|one| answer(&mut one.rest))).await?;
        // All shards have the same libraries.
        let libraries =
            begun.first_mut().map(|first| std::mem::take(&mut first.libraries)).unwrap_or_default();
        // The other shards' copies of the catalog may be stale.
        let deciding = begun.iter().find(|one| have_slot(&one.position.slots, Slot::default()));
        let catalog = deciding.map(|one| one.catalog.clone()).unwrap_or_default();
        let rdb_version = begun.iter().map(|one| one.rdb_version).max().unwrap_or(0);
        let (positions, rest) = begun.into_iter().map(|one| (one.position, one.rest)).unzip();
        Ok(DatabaseExport { libraries, catalog, rdb_version, positions, rest })
    }

    async fn begin_export(&self, shard: ShardId, request: CopyRequest) -> Result<PausedShard, Status> {
        let channel = self.leader(shard).and_then(|leader| self.dedicated_channel(leader));
        let channel = channel.ok_or_else(|| Status::unavailable(format!("shard {shard} has no leader")))?;
        let (go_on, requests) = mpsc::channel(2);
        // Cannot fail: the channel has capacity for both requests.
        let _ = go_on.try_send(request.clone());
        let requests = futures_util::stream::unfold(requests, |mut requests| async {
            Some((requests.recv().await?, requests))
        });
        let mut rest =
            copies::Client::new(channel, MessageLimits::DEFAULT).copy(requests).await?.into_inner();
        let begun = answer(&mut rest).await?;
        let position = self.position(&request, &begun);
        let CopyResponse { libraries, catalog, rdb_version, .. } = begun;
        Ok(PausedShard { go_on, libraries, catalog, rdb_version, position, rest })
    }

    fn position(&self, request: &CopyRequest, begun: &CopyResponse) -> ShardPosition {
        let CopyResponse { index, time_ms, timeline, generation, branch, revision, diverged, .. } = *begun;
        // The shard has not learned of the new destination yet, which will never have that timeline.
        let is_stale = (1..self.map().backups.archive_generation).contains(&generation);
        ShardPosition {
            shard: ShardId(request.shard),
            index,
            time_ms,
            timeline: if is_stale { 0 } else { timeline },
            branch,
            revision,
            diverged,
            equal_ms: begun.equal_ms,
            repaired_ms: begun.repaired_ms,
            slot_version: request.slot_version,
            slots: request.runs.iter().copied().filter_map(range_of).collect(),
        }
    }

    /// The positions at which exports of these databases would begin now, by shard. The shards of a database are not
    /// paused together. A shard that does not answer is left out, and one that would refuse the export has the revision 0.
    pub async fn export_positions(
        &self,
        databases: &[DatabaseId],
    ) -> BTreeMap<DatabaseId, Vec<ShardPosition>> {
        let map = self.map();
        let mut by_shard: BTreeMap<ShardId, Vec<CopyRequest>> = BTreeMap::new();
        for (id, database) in databases.iter().filter_map(|id| Some((*id, map.databases.get(id)?))) {
            for (shard, request) in copy_requests(&map, id, database, 0) {
                by_shard.entry(shard).or_default().push(request);
            }
        }
        let mut positions: BTreeMap<DatabaseId, Vec<ShardPosition>> = BTreeMap::new();
        for (shard, requests) in &by_shard {
            for copies in requests.chunks(POSITIONS_MAX) {
                let answers = self.ask_positions(*shard, copies).await;
                let failed = |status: &Status| tracing::debug!(%shard, %status, "no positions of exports");
                let Ok(answers) = answers.inspect_err(failed) else { break };
                for (request, answer) in copies.iter().zip(&answers) {
                    positions
                        .entry(DatabaseId(request.database))
                        .or_default()
                        .push(self.position(request, answer));
                }
            }
        }
        positions
    }

    async fn ask_positions(
        &self,
        shard: ShardId,
        copies: &[CopyRequest],
    ) -> Result<Vec<CopyResponse>, Status> {
        let policy = RetryPolicy {
            retry: Some(Retry::within(EXPORT_BACKOFF, ATTEMPT_TIMEOUT)),
            is_final: |status| status.code() != Code::Unavailable,
            ..RetryPolicy::new(Resend::Always)
        };
        let attempt = |shard| async move {
            let channel = self.leader(shard).and_then(|leader| self.channel(leader));
            let channel =
                channel.ok_or_else(|| Status::unavailable(format!("shard {shard} has no leader")))?;
            let mut client = copies::Client::new(channel, MessageLimits::DEFAULT);
            let asked = client.positions(PositionsRequest { copies: copies.to_vec() });
            let answer = tokio::time::timeout(ATTEMPT_TIMEOUT, asked).await;
            answer.unwrap_or_else(|_| Err(Status::unavailable("timed out waiting for a shard")))
        };
        Ok(leader::call(policy, || vec![shard], attempt).await?.1.into_inner().copies)
    }
}

/// The first request of a database's export, for each of its shards.
fn copy_requests(
    map: &ClusterMap,
    id: DatabaseId,
    database: &Database,
    retained_bytes_max: u64,
) -> BTreeMap<ShardId, CopyRequest> {
    let mut requests: BTreeMap<ShardId, CopyRequest> = BTreeMap::new();
    for (run, shard) in database.slots.ranges() {
        let request = requests.entry(*shard).or_insert_with(|| CopyRequest {
            cluster: bytes_of_u128(map.cluster.0),
            database: id.0,
            shard: shard.0,
            slot_version: database.version,
            runs: Vec::new(),
            retained_bytes_max,
        });
        request.runs.push(run_of(run, *shard));
    }
    requests
}

async fn answer(answers: &mut Streaming<CopyResponse>) -> Result<CopyResponse, Status> {
    answers.message().await?.ok_or_else(|| Status::unavailable("a shard's leader was lost"))
}
