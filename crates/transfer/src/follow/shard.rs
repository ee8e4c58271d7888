//! Sends the groups of one writer to one shard.
//!
//! A shard skips the groups that it has applied and waits for those that it lacks, so every call can be repeated.

use std::{collections::VecDeque, sync::Arc};

use meridian_command::{
    EngineCommand, ReplyError,
    wire::{FollowGroup, FollowHead, FollowPosition, FollowState},
};
use meridian_resp::Value;
use meridian_router::{Link, Router, RoutingTable, ShardCall};
use meridian_topology::DatabaseId;

use super::{FollowError, FollowTarget};
use crate::database::{DatabaseHandle, head};

/// A FOLLOW ends with the group that reaches this many bytes. Between two of them, a shard can turn to other databases.
const CHUNK_BYTES: usize = 32 << 10;
/// A call holds at most this many bytes, or else a single FOLLOW.
const CALL_BYTES: usize = 4 << 20;
/// The writer of the first server runs as this client, so that shards can defer its commands.
const FIRST_CLIENT_ID: u64 = 1 << 16;

/// The arguments of one FOLLOW.
#[derive(Debug)]
struct Chunk {
    from: u64,
    replication_id: String,
    groups: Vec<u8>,
    records: Vec<u8>,
}

impl Chunk {
    fn bytes(&self) -> usize {
        self.groups.len() + self.records.len()
    }

    /// The number of the session's groups up to the end of this chunk.
    fn end(&self) -> u64 {
        self.from + (self.groups.len() / FollowGroup::BYTES) as u64
    }
}

/// The groups that one shard has not acknowledged.
#[derive(Debug)]
pub(super) struct ShardWriter {
    link: Arc<Link>,
    slot_version: u64,
    database: DatabaseId,
    token: u64,
    source: u16,
    session: u64,
    chunks: VecDeque<Chunk>,
    bytes: usize,
    /// The number of groups that were added.
    count: u64,
    /// The shard's position, while it is beyond that of the writer. That is left by a commit that reached only some
    /// shards.
    pub(super) ahead: Option<FollowPosition>,
}

impl ShardWriter {
    pub(super) fn new(table: &RoutingTable, link: usize, target: &FollowTarget, session: u64) -> ShardWriter {
        let link = Arc::clone(table.link(link));
        let &FollowTarget { database, token, source, .. } = target;
        let slot_version = table.version_on(database, link.shard());
        let chunks = VecDeque::new();
        ShardWriter {
            link,
            slot_version,
            database,
            token,
            source,
            session,
            chunks,
            bytes: 0,
            count: 0,
            ahead: None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Begins the session, and returns the shard's state.
    pub(super) async fn begin(&self, router: &Router) -> Result<FollowState, FollowError> {
        let call =
            ShardCall::of(self.database, EngineCommand::FollowBegin, [&self.head(0, "")[..]].into_iter());
        state_in(&self.execute(router, call).await?)
    }

    /// Buffers a group, unless the shard has it already or it has no records for the shard.
    pub(super) fn add(&mut self, replication_id: &str, group: FollowGroup, records: &[u8]) {
        if let Some(ahead) = &self.ahead {
            let is_applied = group.offset <= ahead.offset;
            if group.offset >= ahead.offset {
                self.ahead = None;
            }
            if is_applied {
                return;
            }
        }
        if !records.is_empty() {
            self.append(replication_id, group, records);
        }
    }

    /// Buffers a group that only moves the position.
    pub(super) fn advance(&mut self, replication_id: &str, group: FollowGroup) {
        if self.ahead.is_none() {
            self.append(replication_id, group, &[]);
        }
    }

    fn append(&mut self, replication_id: &str, group: FollowGroup, records: &[u8]) {
        if self
            .chunks
            .back()
            .is_none_or(|last| last.bytes() >= CHUNK_BYTES || last.replication_id != replication_id)
        {
            let from = self.count;
            let replication_id = replication_id.to_owned();
            self.chunks.push_back(Chunk { from, replication_id, groups: Vec::new(), records: Vec::new() });
        }
        let chunk = self.chunks.back_mut().expect("there is one");
        let bytes = u32::try_from(records.len()).expect("the translator limits a group");
        chunk.groups.extend(FollowGroup { bytes, ..group }.encode());
        chunk.records.extend_from_slice(records);
        self.bytes += FollowGroup::BYTES + records.len();
        self.count += 1;
    }

    /// Sends the buffered groups until the shard has applied all of them.
    pub(super) async fn send(&mut self, router: &Router) -> Result<(), FollowError> {
        while !self.chunks.is_empty() {
            let mut call = ShardCall::new(self.database);
            let mut bytes = 0;
            for chunk in &self.chunks {
                if bytes > 0 && bytes + chunk.bytes() > CALL_BYTES {
                    break;
                }
                bytes += chunk.bytes();
                let args = [&self.head(chunk.from, &chunk.replication_id)[..], &chunk.groups, &chunk.records];
                call.push(head(EngineCommand::Follow, 0), args.into_iter());
            }
            for reply in &self.execute(router, call).await? {
                let applied = integer(reply)?;
                while let Some(done) = self.chunks.pop_front_if(|chunk| chunk.end() <= applied) {
                    self.bytes -= done.bytes();
                }
            }
        }
        Ok(())
    }

    fn head(&self, from: u64, replication_id: &str) -> Vec<u8> {
        FollowHead { source: self.source, session: self.session, from, replication_id }.encode()
    }

    async fn execute(&self, router: &Router, call: ShardCall) -> Result<Vec<Value>, FollowError> {
        let table = router.table();
        let owns = table.owners(self.database).any(|link| table.link(link).shard() == self.link.shard());
        if !owns || table.version_on(self.database, self.link.shard()) != self.slot_version {
            return Err(FollowError::Gone);
        }
        let client = FIRST_CLIENT_ID + u64::from(self.source);
        let handle = DatabaseHandle::new(router, self.database).for_client(client).fenced(self.token);
        Ok(handle.on_shard(&self.link, call.planned_at(self.slot_version)).await?)
    }
}

/// Reads a shard's state for one source.
pub(super) async fn state(
    router: &Router,
    link: &Link,
    database: DatabaseId,
    source: u16,
) -> Result<FollowState, FollowError> {
    let call = ShardCall::of(database, EngineCommand::FollowState, [&source.to_le_bytes()[..]].into_iter());
    state_in(&DatabaseHandle::new(router, database).on_shard(link, call).await?)
}

fn state_in(replies: &[Value]) -> Result<FollowState, FollowError> {
    let reply = replies.first().unwrap_or(&Value::Null);
    let state = if let Value::Bulk(bytes) = reply { FollowState::decode(bytes) } else { None };
    state.ok_or_else(|| refusal(reply))
}

fn integer(reply: &Value) -> Result<u64, FollowError> {
    reply.as_integer().and_then(|number| u64::try_from(number).ok()).ok_or_else(|| refusal(reply))
}

/// The error for a reply that is not the expected one.
fn refusal(reply: &Value) -> FollowError {
    let Value::Error(text) = reply else {
        return FollowError::Unavailable("a shard's reply is not understood".to_owned());
    };
    if text.as_bytes() == ReplyError::FENCED.line() {
        FollowError::Superseded
    } else if ReplyError::OUT_OF_MEMORY.is_for_any_limit(text.as_bytes()) {
        FollowError::MemoryFull
    } else if let Some(reason) = text.strip_prefix("ERR ") {
        FollowError::Rejected(reason.to_owned())
    } else {
        FollowError::Unavailable(text.clone())
    }
}
