//! Copies a whole database as it is at one moment, whichever shards it is on.
//!
//! First every shard stops to write and begins its copy, then all go on. So what one shard's copy has was written before
//! anything that another's lacks.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures_util::future::try_join_all;
use meridian_proto::{
    convert::{bytes_of_u128, run_of},
    copies::{CopyRequest, CopyResponse, copies_client::CopiesClient},
};
use meridian_rt::{Backoff, clock::Instant};
use meridian_topology::{DatabaseId, ShardId};
use tokio::sync::mpsc;
use tonic::{Code, Status, Streaming};

use crate::Router;

/// How long it is tried to begin: a shard may have no leader for a moment, or the database may be on its way.
const RETRY_DEADLINE: Duration = Duration::from_secs(10);
/// How long one try may take, with shards that are far away.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Backoff between attempts. Its jitter separates two exports that start at once and abort each other.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(40), Duration::from_millis(120));

/// Why a database was not copied, or not wholly.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the database cannot be copied now: {0}")]
pub struct DatabaseExportError(String);

/// A copy of a database that is being read. While it is, the shards keep what is overwritten.
#[derive(Debug)]
pub struct DatabaseExport {
    /// The texts of its libraries of functions.
    pub libraries: Vec<Bytes>,
    /// The least version of Redis' snapshot files that can hold its keys; 0 if no shard has said so.
    pub rdb_version: u32,
    /// One of each shard, read one after the other: a value may come in several pieces.
    rest: Vec<Streaming<CopyResponse>>,
}

impl DatabaseExport {
    /// The next piece of what a snapshot file of Redis has between its beginning and its end, and how many keys begin in it.
    /// `None` after the last.
    ///
    /// # Errors
    /// If a shard's leader is lost: then the copy is of no use.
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

/// A shard that has begun and holds its writes back.
struct PausedShard {
    go_on: mpsc::Sender<CopyRequest>,
    libraries: Vec<Bytes>,
    rdb_version: u32,
    rest: Streaming<CopyResponse>,
}

/// The slots that some shards had in one version of a database's slots.
#[derive(Clone, Debug)]
pub struct DatabasePart {
    /// The shards.
    pub shards: Vec<ShardId>,
    /// The version.
    pub slot_version: u64,
}

impl Router {
    /// Begins to copy a database, or `only` a part of it. Its writes wait for a moment.
    ///
    /// # Errors
    /// If that is impossible for some seconds, because a shard has no leader; or if slots have moved since `only` was chosen.
    pub async fn export_database(
        &self,
        database: DatabaseId,
        only: Option<&DatabasePart>,
    ) -> Result<DatabaseExport, DatabaseExportError> {
        let give_up_at = Instant::now() + RETRY_DEADLINE;
        let mut backoff = BACKOFF;
        loop {
            let tried = tokio::time::timeout(ATTEMPT_TIMEOUT, self.try_export(database, only)).await;
            let failed = match tried {
                Ok(Ok(copy)) => return Ok(copy),
                Ok(Err(status)) => status,
                Err(_) => Status::unavailable("a shard does not answer"),
            };
            let is_over = Instant::now() >= give_up_at;
            if is_over || !matches!(failed.code(), Code::Unavailable | Code::Aborted | Code::Cancelled) {
                return Err(reason(&failed));
            }
            backoff.wait().await;
        }
    }

    async fn try_export(
        &self,
        database: DatabaseId,
        only: Option<&DatabasePart>,
    ) -> Result<DatabaseExport, Status> {
        let map = self.map();
        let known = map.databases.get(&database);
        let known = known.ok_or_else(|| Status::not_found("there is no such database any more"))?;
        let mut requests: BTreeMap<ShardId, CopyRequest> = BTreeMap::new();
        for (run, shard) in known.slots.ranges() {
            let request = requests.entry(*shard).or_insert_with(|| CopyRequest {
                cluster: bytes_of_u128(map.cluster.0),
                database: database.0,
                shard: shard.0,
                slot_version: known.version,
                runs: Vec::new(),
            });
            request.runs.push(run_of(run, *shard));
        }
        if only.is_some_and(|only| only.slot_version != known.version) {
            return Err(Status::failed_precondition(
                "slots have moved since the backup began: begin it again",
            ));
        }
        requests.retain(|shard, _| only.is_none_or(|only| only.shards.contains(shard)));
        let begun = requests.into_iter().map(|(shard, request)| self.begin_export(shard, request));
        let mut begun = try_join_all(begun).await?;
        for one in &begun {
            let went = one.go_on.send(CopyRequest::default()).await;
            went.map_err(|_| Status::unavailable("a shard's leader was lost"))?;
        }
        // All have to say that nothing was written since they had begun.
        try_join_all(begun.iter_mut().map(|one| answer(&mut one.rest))).await?;
        // Every shard knows the same.
        let libraries =
            begun.first_mut().map(|first| std::mem::take(&mut first.libraries)).unwrap_or_default();
        let rdb_version = begun.iter().map(|one| one.rdb_version).max().unwrap_or(0);
        Ok(DatabaseExport { libraries, rdb_version, rest: begun.into_iter().map(|one| one.rest).collect() })
    }

    async fn begin_export(&self, shard: ShardId, request: CopyRequest) -> Result<PausedShard, Status> {
        let channel = self.leader(shard).and_then(|leader| self.channel(leader));
        let channel = channel.ok_or_else(|| Status::unavailable(format!("shard {shard} has no leader")))?;
        let (go_on, requests) = mpsc::channel(2);
        // There is room for both.
        let _ = go_on.try_send(request);
        let requests = futures_util::stream::unfold(requests, |mut requests| async {
            Some((requests.recv().await?, requests))
        });
        let mut rest = CopiesClient::new(channel).copy(requests).await?.into_inner();
        let CopyResponse { libraries, rdb_version, .. } = answer(&mut rest).await?;
        Ok(PausedShard { go_on, libraries, rdb_version, rest })
    }
}

async fn answer(answers: &mut Streaming<CopyResponse>) -> Result<CopyResponse, Status> {
    answers.message().await?.ok_or_else(|| Status::unavailable("a shard's leader was lost"))
}
