//! Writes keys into a database, through the logs of its shards.
//!
//! Every key replaces the one of its name, or yields to it, so a batch with an unknown outcome can be retried. A large key is built piece by
//! piece under a staging name in its slot, and renamed when it is complete. Pieces are not idempotent, and are retried only if
//! they were not applied.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use meridian_admin::ClosedDatabase;
use meridian_command::{
    EngineCommand, Protocol, ReplyError,
    wire::{Head, Replies, encode, fenced},
};
use meridian_engine::RdbItem;
use meridian_router::{AllShardsCall, Link, Router, ShardCall};
use meridian_rt::{Backoff, Retry, random, retry::Expired};
use meridian_topology::{DatabaseId, ExistingKeys, ShardId, slot_of};
use meridian_transfer::name_in_slot;

use super::{RestoreTask, clock::ClusterClock};
use crate::BackupError;

/// A batch ends with the key that reaches this many bytes or keys.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_KEYS: usize = 500;
const BATCHES_IN_FLIGHT: usize = 8;
/// How long a call is retried while its shard is unavailable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const WRITE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_millis(250));
/// The restore runs as a client, so that shards defer its commands when it would delay other databases.
const CLIENT_ID: u64 = 1;
/// The number of databases that `SELECT` chooses from.
const DB_INDEX_COUNT: u8 = 16;

/// The tally of one database's restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreCounts {
    /// Keys that were written.
    pub keys: u64,
    /// Keys that were skipped because they had expired.
    pub expired: u64,
    /// Keys that were skipped because the database has keys of their names.
    pub kept: u64,
    /// Function libraries that were loaded.
    pub libraries: u64,
}

/// Writes the items of one RDB file.
pub(super) struct KeyWriter<'r> {
    router: &'r Arc<Router>,
    database: DatabaseId,
    /// Whether existing keys are replaced, or kept.
    replaces: bool,
    replaces_libraries: bool,
    /// The fencing token, if the database is closed to clients or a job writes it.
    pub(super) token: Option<u64>,
    clock: ClusterClock,
    db_index: u8,
    batches: BTreeMap<KeyRoute, KeyBatch>,
    /// Each batch returns its counts of written and kept keys.
    in_flight: FuturesUnordered<BoxFuture<'r, Result<(u64, u64), BackupError>>>,
    /// The large key that is being built.
    staged: Option<StagedKey>,
    pub(super) counts: RestoreCounts,
}

/// The shard of a key, and the slot version at which it was chosen. The shard needs the version to redirect keys whose slots
/// have moved since, so a batch never mixes versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyRoute {
    shard: ShardId,
    slot_version: u64,
}

/// RESTORE commands for one shard.
struct KeyBatch {
    link: Arc<Link>,
    call: ShardCall,
    /// The key of each command, for error messages.
    keys: Vec<Vec<u8>>,
    bytes: usize,
}

struct StagedKey {
    name: Vec<u8>,
    /// Its length in decimal, from the reply to the last piece. The next piece fails if the length differs.
    length: Vec<u8>,
}

impl StagedKey {
    fn for_key(key: &[u8]) -> StagedKey {
        let prefix = format!("meridian-restore:{:016x}:", random::next_u64());
        StagedKey { name: name_in_slot(prefix.as_bytes(), slot_of(key)), length: b"0".to_vec() }
    }
}

impl<'r> KeyWriter<'r> {
    pub(super) fn new(
        router: &'r Arc<Router>,
        database: DatabaseId,
        task: &RestoreTask,
        clock: ClusterClock,
    ) -> KeyWriter<'r> {
        KeyWriter {
            router,
            database,
            replaces: task.existing != ExistingKeys::Keep,
            replaces_libraries: task.replaces_libraries,
            token: None,
            clock,
            db_index: 0,
            batches: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
            staged: None,
            counts: RestoreCounts::default(),
        }
    }

    /// Writes the next item of the file. It may stay buffered until [`KeyWriter::finish`].
    ///
    /// # Errors
    /// If a shard rejects a write, as when its memory is full, or is unavailable for [`RETRY_TIMEOUT`].
    pub(super) async fn write(&mut self, item: RdbItem) -> Result<(), BackupError> {
        match item {
            RdbItem::Database(number) => {
                let db_index = u8::try_from(number).ok().filter(|number| *number < DB_INDEX_COUNT);
                let unknown = || BackupError::Shard(format!("there is no numbered database {number}"));
                self.db_index = db_index.ok_or_else(unknown)?;
                Ok(())
            }
            RdbItem::Library(code) => self.load_library(&code).await,
            RdbItem::Piece { key, payload, expires_at, is_last } => {
                let mut staged = self.staged.take().unwrap_or_else(|| StagedKey::for_key(&key));
                let args: [&[u8]; 3] = [&staged.name, &payload, &staged.length];
                let reply = self.execute_once(&key, EngineCommand::RestorePiece, &args).await?;
                staged.length = reply.get(1..).unwrap_or_default().trim_ascii().to_vec();
                if is_last {
                    return self.rename_staged(&staged, &key, expires_at).await;
                }
                self.staged = Some(staged);
                Ok(())
            }
            RdbItem::Key { expires_at, .. } if self.clock.has_passed(expires_at) => {
                self.counts.expired += 1;
                Ok(())
            }
            RdbItem::Key { key, payload, expires_at } => {
                let (link, route) = self.route(&key)?;
                let call = self.call_on(route);
                let batch =
                    self.batches.entry(route).or_insert(KeyBatch { link, call, keys: Vec::new(), bytes: 0 });
                let time = expires_at.unwrap_or(0).to_string();
                let args: [&[u8]; 5] = [&key, time.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
                let args = &args[..args.len() - usize::from(!self.replaces)];
                batch.call.push(head(EngineCommand::Restore, self.db_index), args.iter().copied());
                batch.bytes += key.len() + payload.len();
                batch.keys.push(key);
                if batch.bytes >= BATCH_BYTES || batch.keys.len() >= BATCH_KEYS {
                    self.send(route).await?;
                }
                Ok(())
            }
        }
    }

    /// Sends the remaining batches, and waits until all are acknowledged.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub(super) async fn finish(&mut self) -> Result<(), BackupError> {
        while let Some(route) = self.batches.keys().next().copied() {
            self.send(route).await?;
        }
        self.wait_for_fewer_than(1).await
    }

    async fn wait_for_fewer_than(&mut self, batches: usize) -> Result<(), BackupError> {
        while self.in_flight.len() >= batches
            && let Some((written, kept)) = self.in_flight.next().await.transpose()?
        {
            self.counts.keys += written;
            self.counts.kept += kept;
        }
        Ok(())
    }

    /// Deletes all keys and function libraries.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub(super) async fn empty(&mut self) -> Result<(), BackupError> {
        for command in [EngineCommand::Flushall, EngineCommand::FunctionFlush] {
            if let Some(error) = self.call_all(command, &[b"ASYNC"]).await?.pop() {
                return Err(BackupError::Shard(format!("the database was not emptied: {error}")));
            }
        }
        Ok(())
    }

    /// Gives a complete staged key its name and its expiry, in one transaction.
    async fn rename_staged(
        &mut self,
        staged: &StagedKey,
        key: &[u8],
        expires_at: Option<u64>,
    ) -> Result<(), BackupError> {
        // The length is 0 if all fields of a hash have expired.
        if staged.length == b"0" || self.clock.has_passed(expires_at) {
            self.counts.expired += 1;
            return self.execute_once(key, EngineCommand::Unlink, &[&staged.name]).await.map(drop);
        }
        let expiry = match expires_at {
            Some(at) => {
                record(EngineCommand::Pexpireat, self.db_index, &[&staged.name, at.to_string().as_bytes()])
            }
            None => record(EngineCommand::Persist, self.db_index, &[&staged.name]),
        };
        let rename = if self.replaces { EngineCommand::Rename } else { EngineCommand::Renamenx };
        let rename = record(rename, self.db_index, &[&staged.name, key]);
        let all = [expiry, rename, record(EngineCommand::Unlink, self.db_index, &[&staged.name])].concat();
        let reply = self.execute_once(key, EngineCommand::ExecuteAll, &[b"", &all]).await?;
        if reply.ends_with(b"+OK\r\n:0\r\n") || reply.ends_with(b":1\r\n:0\r\n") {
            self.counts.keys += 1;
        } else if reply.ends_with(b":0\r\n:1\r\n") {
            self.counts.kept += 1;
        } else {
            return Err(key_failed(key, "its pieces were removed meanwhile"));
        }
        Ok(())
    }

    fn route(&self, key: &[u8]) -> Result<(Arc<Link>, KeyRoute), BackupError> {
        let table = self.router.table();
        let link = table.link(table.owner(self.database, slot_of(key)).ok_or(BackupError::DatabaseDropped)?);
        let slot_version = table.version_on(self.database, link.shard());
        Ok((Arc::clone(link), KeyRoute { shard: link.shard(), slot_version }))
    }

    fn call_on(&self, route: KeyRoute) -> ShardCall {
        ShardCall::new(self.database).for_client(CLIENT_ID).planned_at(route.slot_version)
    }

    fn with_token(&self, call: ShardCall) -> ShardCall {
        match self.token {
            Some(token) => call.fenced(token),
            None => call,
        }
    }

    /// Executes one command at most once, on the shard of `key`, and returns its reply.
    async fn execute_once(
        &self,
        key: &[u8],
        command: EngineCommand,
        args: &[&[u8]],
    ) -> Result<Vec<u8>, BackupError> {
        let mut retry = Retry::within(WRITE_BACKOFF, RETRY_TIMEOUT);
        loop {
            let (link, route) = self.route(key)?;
            let mut call = self.call_on(route);
            call.push(head(command, self.db_index), args.iter().copied());
            match self.router.execute(&link, self.with_token(call.logged(true))).await {
                Ok(replies) => {
                    let reply = replies.first().map_err(|error| key_failed(key, &error.text()))?;
                    return error_text(reply)
                        .map_or_else(|| Ok(reply.to_vec()), |error| Err(key_failed(key, &error)));
                }
                Err(error) if error.is_not_applied() => {
                    retry.wait().await.map_err(|Expired| unavailable(&error))?
                }
                Err(error) => return Err(key_failed(key, &error.text())),
            }
        }
    }

    async fn send(&mut self, route: KeyRoute) -> Result<(), BackupError> {
        let Some(batch) = self.batches.remove(&route) else { return Ok(()) };
        self.wait_for_fewer_than(BATCHES_IN_FLIGHT).await?;
        self.in_flight.push(Box::pin(write_batch(
            self.router,
            KeyBatch { call: self.with_token(batch.call), ..batch },
        )));
        Ok(())
    }

    /// Loads a function library on all shards.
    async fn load_library(&mut self, code: &[u8]) -> Result<(), BackupError> {
        let replaces = self.replaces_libraries;
        let args = [b"REPLACE", code];
        let errors = self.call_all(EngineCommand::FunctionLoad, &args[usize::from(!replaces)..]).await?;
        if let Some(error) = errors.iter().find(|error| replaces || !error.ends_with(" already exists")) {
            return Err(BackupError::Library(error.clone()));
        }
        self.counts.libraries += u64::from(errors.is_empty());
        Ok(())
    }

    /// Executes an idempotent command on all shards, and returns the errors among their replies.
    async fn call_all(&self, command: EngineCommand, args: &[&[u8]]) -> Result<Vec<String>, BackupError> {
        let record = record(command, 0, args);
        let record = Bytes::from(self.token.map(|token| fenced(token, &record)).unwrap_or(record));
        let mut retry = Retry::within(WRITE_BACKOFF, RETRY_TIMEOUT);
        let frames = loop {
            let database = self.database;
            let commands = record.clone();
            let call = AllShardsCall { database, everywhere: false, client: 0, count: 1, commands };
            match Arc::clone(self.router).call_all(call).await {
                Ok(frames) => break frames,
                Err(error) => retry.wait().await.map_err(|Expired| unavailable(&error))?,
            }
        };
        Ok(frames.iter().flat_map(|frames| Replies::new(frames)).filter_map(error_text).collect())
    }
}

/// Retries a batch until its shard replies. Returns the numbers of keys that were written, and that existed.
async fn write_batch(router: &Router, batch: KeyBatch) -> Result<(u64, u64), BackupError> {
    let mut retry = Retry::within(WRITE_BACKOFF, RETRY_TIMEOUT);
    let replies = loop {
        match router.execute(&batch.link, batch.call.clone()).await {
            Ok(replies) => break replies,
            Err(error) => retry.wait().await.map_err(|Expired| unavailable(&error))?,
        }
    };
    let mut written = 0;
    let mut kept = 0;
    for (key, reply) in batch.keys.iter().zip(replies.iter()) {
        match error_text(reply) {
            None => written += 1,
            Some(error) if error == ReplyError::BUSY_KEY.text() => kept += 1,
            Some(error) => return Err(key_failed(key, &error)),
        }
    }
    Ok((written, kept))
}

fn head(command: EngineCommand, db_index: u8) -> Head {
    Head { command, protocol: Protocol::Resp2, db_index }
}

fn record(command: EngineCommand, db_index: u8, args: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::new();
    encode(&mut record, head(command, db_index), args.iter().copied());
    record
}

/// The text of a reply, if it is an error.
fn error_text(reply: &[u8]) -> Option<String> {
    Some(String::from_utf8_lossy(reply.strip_prefix(b"-")?).trim_end().to_owned())
}

fn key_failed(key: &[u8], reason: &str) -> BackupError {
    BackupError::Key { key: key.to_vec(), reason: reason.to_owned() }
}

fn unavailable(error: &ReplyError) -> BackupError {
    BackupError::Shard(error.text().into_owned())
}

/// The number of keys that a closed database has.
///
/// # Errors
/// If a shard is unavailable, or the database has another fence.
pub(super) async fn count_closed(router: &Router, closed: &ClosedDatabase) -> Result<u64, BackupError> {
    let table = router.table();
    let mut keys = 0;
    for link in table.owners(closed.id) {
        let mut call = ShardCall::new(closed.id);
        (0..DB_INDEX_COUNT)
            .for_each(|index| call.push(head(EngineCommand::Dbsize, index), std::iter::empty()));
        let replies = router.execute(table.link(link), call.fenced(closed.token)).await;
        for reply in replies.map_err(|error| unavailable(&error))?.iter() {
            let text = String::from_utf8_lossy(reply);
            let count = text.trim_end().strip_prefix(':').and_then(|count| count.parse::<u64>().ok());
            keys +=
                count.ok_or_else(|| BackupError::Shard(text.trim_matches(['-', '\r', '\n']).to_owned()))?;
        }
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staged_key_is_in_the_slot_of_its_key() {
        for key in ["", "app:1", "{user}:1", "a{}b"].map(str::as_bytes) {
            assert_eq!(slot_of(&StagedKey::for_key(key).name), slot_of(key), "{}", key.escape_ascii());
        }
    }
}
