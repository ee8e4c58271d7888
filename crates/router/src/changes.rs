//! Reads a recorded database's change records from the backlogs of its shards' replicas.
//!
//! Replicas apply only committed entries, so any of them may answer. The leader is asked first, since it has the newest.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::try_join_all;
use meridian_proto::{
    MessageLimits,
    convert::{bytes_of_u128, run_of},
    copies::{
        self, ChangesRequest, ChangesResponse, LastChangeRequest, Opening, RecordedShard,
        changes_request::Start,
    },
};
use meridian_topology::{DatabaseId, NodeId, ShardId, SlotRange};
use tonic::{Code, Status};

use crate::{Router, limits::ENTRY_BYTES};

/// How long a replica may take to begin its answer. It includes the leader's wait for a change.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long each further megabyte of an answer may take.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// A database, with the id of its [recording](meridian_topology::Recording).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordedDatabase {
    /// The database.
    pub database: DatabaseId,
    /// The id of the recording.
    pub recording: u64,
}

/// All batches of a database in consecutive log entries of one shard.
#[derive(Clone, Debug)]
pub struct ShardChanges {
    /// The node that has answered.
    pub node: NodeId,
    /// The log index before the first entry.
    pub after: u64,
    /// The log index of the last entry.
    pub through: u64,
    /// The encoded batches, in log order.
    pub batches: Vec<Bytes>,
    /// Whether the node leads the shard, and has no later batches.
    pub is_current: bool,
}

/// The end of a database's changes in one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastChange {
    /// The shard.
    pub shard: ShardId,
    /// The log index of the last applied entry.
    pub applied: u64,
    /// No later entry has changed the database.
    pub changed: u64,
    /// The database's slot version at which the shard has `slots`.
    pub slot_version: u64,
    /// The shard's slots.
    pub slots: Vec<SlotRange>,
}

/// Why no replica of a shard has delivered changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    /// No replica has them, or the shard is gone.
    #[error("no replica of shard {0} has the changes any more")]
    Lost(ShardId),
    /// The replicas that have answered lack them, but others have not answered.
    #[error("no reachable replica of shard {0} has the changes any more")]
    Lacking(ShardId),
    /// No replica has answered.
    #[error("shard {0} does not deliver changes: {1}")]
    Unavailable(ShardId, String),
}

async fn within<T>(timeout: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let timed_out = |_| Err(Status::unavailable("timed out waiting for a replica"));
    tokio::time::timeout(timeout, call).await.unwrap_or_else(timed_out)
}

impl Router {
    /// Reads the batches after a log index, asking each replica at most once, and `preferred` first. A leader without
    /// batches answers after half a second, and any other replica at once.
    ///
    /// # Errors
    /// If no replica answers with the changes.
    pub async fn changes_after(
        &self,
        recorded: RecordedDatabase,
        shard: ShardId,
        after: u64,
        preferred: Option<NodeId>,
    ) -> Result<ShardChanges, ChangesError> {
        self.changes(recorded, shard, Start::After(after), preferred).await
    }

    /// Reads the batches of a shard that has opened slots at `version`, from its first opening above `version_min`.
    ///
    /// # Errors
    /// If no replica answers with that opening.
    pub async fn changes_from_opening(
        &self,
        recorded: RecordedDatabase,
        shard: ShardId,
        version: u64,
        version_min: u64,
    ) -> Result<ShardChanges, ChangesError> {
        self.changes(recorded, shard, Start::Opening(Opening { version, version_min }), None).await
    }

    async fn changes(
        &self,
        recorded: RecordedDatabase,
        shard: ShardId,
        start: Start,
        preferred: Option<NodeId>,
    ) -> Result<ShardChanges, ChangesError> {
        let request =
            ChangesRequest { shard: Some(self.recorded_shard(recorded, shard)), start: Some(start) };
        let mut furthest = None::<ShardChanges>;
        let mut is_lacking = false;
        let mut failure = None;
        for node in self.replicas_by_preference(shard, preferred) {
            match self.ask_for_changes(node, request.clone()).await {
                Ok(changes) if changes.is_current || !changes.batches.is_empty() => return Ok(changes),
                Ok(changes) => furthest = furthest.into_iter().chain([changes]).max_by_key(|one| one.through),
                Err(status) if status.code() == Code::OutOfRange => is_lacking = true,
                Err(status) => failure = Some(status),
            }
        }
        furthest.ok_or_else(|| match failure {
            None => ChangesError::Lost(shard),
            Some(_) if is_lacking => ChangesError::Lacking(shard),
            Some(status) => ChangesError::Unavailable(shard, status.message().to_owned()),
        })
    }

    async fn ask_for_changes(&self, node: NodeId, request: ChangesRequest) -> Result<ShardChanges, Status> {
        let incomplete = || Status::unavailable("a replica's answer is incomplete");
        let begin = async {
            let mut responses = self.copies(node)?.changes(request).await?.into_inner();
            Ok((responses.message().await?.ok_or_else(incomplete)?, responses))
        };
        let (ChangesResponse { piece, bytes, after, through, is_current }, mut responses) =
            within(ANSWER_TIMEOUT, begin).await?;
        let mut joined = BytesMut::from(piece);
        // Growing by doubling would take up to twice the size of a large batch.
        joined.reserve(
            usize::try_from(bytes).unwrap_or(usize::MAX).min(ENTRY_BYTES).saturating_sub(joined.len()),
        );
        while let Some(response) = within(PIECE_TIMEOUT, responses.message()).await? {
            joined.extend_from_slice(&response.piece);
        }
        let batches = (joined.len() as u64 == bytes).then(|| split_batches(joined.freeze())).flatten();
        Ok(ShardChanges { node, after, through, batches: batches.ok_or_else(incomplete)?, is_current })
    }

    /// Asks the leaders of a database's shards where its changes end. They include every write that was acknowledged before
    /// the call.
    ///
    /// # Errors
    /// If a shard has no leader that records, or slots are moving. The call may be repeated.
    pub async fn last_changes(&self, recorded: RecordedDatabase) -> Result<Vec<LastChange>, ChangesError> {
        let map = self.map();
        let database = map.databases.get(&recorded.database);
        let database =
            database.ok_or_else(|| ChangesError::Unavailable(ShardId::META, "no such database".into()))?;
        let mut shards: BTreeMap<ShardId, Vec<SlotRange>> = BTreeMap::new();
        for (run, shard) in database.slots.ranges() {
            shards.entry(*shard).or_default().push(*run);
        }
        let asked = shards
            .into_iter()
            .map(|(shard, slots)| self.last_change(recorded, shard, database.version, slots));
        try_join_all(asked).await
    }

    async fn last_change(
        &self,
        recorded: RecordedDatabase,
        shard: ShardId,
        slot_version: u64,
        slots: Vec<SlotRange>,
    ) -> Result<LastChange, ChangesError> {
        let runs = slots.iter().map(|run| run_of(run, shard)).collect();
        let request =
            LastChangeRequest { shard: Some(self.recorded_shard(recorded, shard)), slot_version, runs };
        let mut failure = None;
        for node in self.replicas_by_preference(shard, None) {
            match within(ANSWER_TIMEOUT, async { self.copies(node)?.last_change(request.clone()).await })
                .await
            {
                Ok(last) => {
                    let applied = last.get_ref().applied;
                    let changed = last.get_ref().changed;
                    return Ok(LastChange { shard, applied, changed, slot_version, slots });
                }
                Err(status) => failure = failure.or(Some(status)),
            }
        }
        let reason = failure.as_ref().map_or("it has no replicas", Status::message);
        Err(ChangesError::Unavailable(shard, reason.to_owned()))
    }

    fn recorded_shard(&self, recorded: RecordedDatabase, shard: ShardId) -> RecordedShard {
        let cluster = bytes_of_u128(self.map().cluster.0);
        RecordedShard {
            cluster,
            database: recorded.database.0,
            shard: shard.0,
            recording: recorded.recording,
        }
    }

    fn copies(&self, node: NodeId) -> Result<copies::Client, Status> {
        self.channel(node)
            .map(|channel| copies::Client::new(channel, MessageLimits::DEFAULT))
            .ok_or_else(|| Status::unavailable("a replica has no address"))
    }

    /// The nodes of a shard's replicas: `preferred`, the likely leaders, and then the others.
    fn replicas_by_preference(&self, shard: ShardId, preferred: Option<NodeId>) -> Vec<NodeId> {
        let map = self.map();
        let Some(info) = map.shards.get(&shard) else { return Vec::new() };
        let likely = [preferred, self.leader(shard), info.leader_hint];
        let mut nodes = Vec::from_iter(info.replicas.keys().copied());
        nodes.sort_by_key(|node| likely.iter().position(|one| *one == Some(*node)).unwrap_or(likely.len()));
        nodes
    }
}

fn split_batches(mut joined: Bytes) -> Option<Vec<Bytes>> {
    let mut batches = Vec::new();
    while !joined.is_empty() {
        let length = usize::try_from(joined.try_get_u64_le().ok()?).ok();
        batches.push(joined.split_to(length.filter(|length| *length <= joined.len())?));
    }
    Some(batches)
}
