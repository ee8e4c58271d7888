//! Writes keys into a database, through the logs of its shards.
//!
//! Every key replaces the one of its name, or yields to it, so a batch with an unknown outcome can be retried. A large key is built piece by
//! piece under a staging name in its slot, and renamed when it is complete. Pieces are not idempotent, and are retried only if
//! they were not applied.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use meridian_admin::ClosedDatabase;
use meridian_command::{
    EngineCommand, Protocol, ReplyError,
    staging::RESTORE_PREFIX,
    wire::{Head, encode},
};
use meridian_engine::RdbItem;
use meridian_router::{Link, Router, ShardCall};
use meridian_rt::{Backoff, Retry, random, retry::Expired};
use meridian_topology::{DatabaseId, ExistingKeys, ShardId, slot_of};
use meridian_transfer::{DB_INDEX_COUNT, DatabaseError, DatabaseHandle, DatabaseReply, name_in_slot};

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
    /// Whether existing keys, libraries and indexes are replaced, or kept.
    replaces: bool,
    /// The fencing token, if the database is closed to clients or a job writes it.
    token: Option<u64>,
    clock: ClusterClock,
    db_index: u8,
    batches: BTreeMap<KeyRoute, KeyBatch>,
    /// Each batch returns its counts of written and kept keys.
    in_flight: FuturesUnordered<BoxFuture<'r, Result<(u64, u64), BackupError>>>,
    /// The large key that is being built.
    staged: Option<StagedKey>,
    /// The encoded catalog of search indexes, until the keys are written.
    catalog: Option<Vec<u8>>,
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

#[derive(Clone)]
struct StagedKey {
    name: Vec<u8>,
    /// Its length, from the reply to the last piece. The next piece fails if the length differs.
    length: i64,
}

impl StagedKey {
    fn for_key(key: &[u8]) -> StagedKey {
        let prefix = format!("{RESTORE_PREFIX}{:016x}:", random::next_u64());
        StagedKey { name: name_in_slot(prefix.as_bytes(), slot_of(key)), length: 0 }
    }
}

impl<'r> KeyWriter<'r> {
    pub(super) fn new(
        router: &'r Arc<Router>,
        database: DatabaseId,
        task: &RestoreTask,
        token: Option<u64>,
        clock: ClusterClock,
    ) -> KeyWriter<'r> {
        KeyWriter {
            router,
            database,
            replaces: task.options.existing != ExistingKeys::Keep,
            token,
            clock,
            db_index: 0,
            batches: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
            staged: None,
            catalog: None,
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
            RdbItem::Catalog(encoded) => {
                self.catalog = Some(encoded);
                Ok(())
            }
            RdbItem::Library(code) => self.load_library(&code).await,
            RdbItem::Piece { key, payload, expires_at, is_last } => {
                let mut staged = self.staged.get_or_insert_with(|| StagedKey::for_key(&key)).clone();
                let length = staged.length.to_string();
                let args: [&[u8]; 3] = [&staged.name, &payload, length.as_bytes()];
                let reply = self.execute_once(&key, EngineCommand::RestorePiece, &args).await?;
                staged.length = reply.as_integer().ok_or_else(|| malformed(&key))?;
                if is_last {
                    self.rename_staged(&staged, &key, expires_at).await?;
                }
                self.staged = (!is_last).then_some(staged);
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

    /// Defines the file's search indexes. Existing ones of the same names are treated like libraries.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub(super) async fn restore_catalog(&mut self) -> Result<(), BackupError> {
        let Some(encoded) = self.catalog.take() else { return Ok(()) };
        let policy: &[u8] = if self.replaces { b"REPLACE" } else { b"KEEP" };
        match self.call_all(EngineCommand::RestoreCatalog, &[&encoded, policy]).await?.pop() {
            Some(error) => Err(BackupError::Shard(format!("the search indexes were not restored: {error}"))),
            None => Ok(()),
        }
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

    /// Gives up the batches that are buffered or in flight.
    pub(super) fn abandon(&mut self) {
        self.batches.clear();
        self.in_flight.clear();
    }

    /// Deletes the pieces of a large key that is not complete.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub(super) async fn discard_staged(&self) -> Result<(), BackupError> {
        let Some(StagedKey { name, .. }) = &self.staged else { return Ok(()) };
        self.execute_once(name, EngineCommand::Unlink, &[name]).await.map(drop)
    }

    /// Deletes all keys and search indexes, and with `libraries` the function libraries.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub(super) async fn empty(&self, libraries: bool) -> Result<(), BackupError> {
        for command in
            [EngineCommand::Flushall].into_iter().chain(libraries.then_some(EngineCommand::FunctionFlush))
        {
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
        if staged.length == 0 || self.clock.has_passed(expires_at) {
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
        match reply.as_array().unwrap_or_default() {
            [.., DatabaseReply::Simple(_) | DatabaseReply::Integer(1), DatabaseReply::Integer(0)] => {
                self.counts.keys += 1
            }
            [.., DatabaseReply::Integer(0), DatabaseReply::Integer(1)] => self.counts.kept += 1,
            _ => return Err(key_failed(key, "its pieces were removed meanwhile")),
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
        ShardCall::new(self.database).planned_at(route.slot_version)
    }

    fn handle(&self) -> DatabaseHandle<'r> {
        let handle = DatabaseHandle::new(self.router, self.database).for_client(CLIENT_ID);
        self.token.map_or(handle, |token| handle.fenced(token))
    }

    /// Executes one command at most once, on the shard of `key`, and returns its reply.
    async fn execute_once(
        &self,
        key: &[u8],
        command: EngineCommand,
        args: &[&[u8]],
    ) -> Result<DatabaseReply, BackupError> {
        let mut retry = Retry::within(WRITE_BACKOFF, RETRY_TIMEOUT);
        loop {
            let (link, route) = self.route(key)?;
            let mut call = self.call_on(route);
            call.push(head(command, self.db_index), args.iter().copied());
            match self.handle().on_shard(&link, call.logged(true)).await {
                Ok(replies) => {
                    return match replies.into_iter().next().ok_or_else(|| malformed(key))? {
                        DatabaseReply::Error(error) => Err(key_failed(key, &error)),
                        reply => Ok(reply),
                    };
                }
                Err(error @ DatabaseError::NotApplied(_)) => {
                    retry.wait().await.map_err(|Expired| unavailable(&error))?
                }
                Err(error) => return Err(key_failed(key, &error.to_string())),
            }
        }
    }

    async fn send(&mut self, route: KeyRoute) -> Result<(), BackupError> {
        let Some(batch) = self.batches.remove(&route) else { return Ok(()) };
        self.wait_for_fewer_than(BATCHES_IN_FLIGHT).await?;
        self.in_flight.push(Box::pin(write_batch(self.handle(), batch)));
        Ok(())
    }

    /// Loads a function library on all shards.
    async fn load_library(&mut self, code: &[u8]) -> Result<(), BackupError> {
        let replaces = self.replaces;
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
        let mut retry = Retry::within(WRITE_BACKOFF, RETRY_TIMEOUT);
        let replies = loop {
            match self.handle().on_all_shards(Arc::clone(self.router), command, args).await {
                Ok(replies) => break replies,
                Err(error) => retry.wait().await.map_err(|Expired| unavailable(&error))?,
            }
        };
        Ok(replies.into_iter().filter_map(error_text).collect())
    }
}

/// Retries a batch until its shard replies. Returns the numbers of keys that were written, and that existed.
async fn write_batch(handle: DatabaseHandle<'_>, batch: KeyBatch) -> Result<(u64, u64), BackupError> {
    let mut retry = Retry::within(WRITE_BACKOFF, RETRY_TIMEOUT);
    let replies = loop {
        match handle.on_shard(&batch.link, batch.call.clone()).await {
            Ok(replies) => break replies,
            Err(error) => retry.wait().await.map_err(|Expired| unavailable(&error))?,
        }
    };
    let mut written = 0;
    let mut kept = 0;
    for (key, reply) in batch.keys.iter().zip(replies) {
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
fn error_text(reply: DatabaseReply) -> Option<String> {
    if let DatabaseReply::Error(text) = reply { Some(text) } else { None }
}

fn malformed(key: &[u8]) -> BackupError {
    key_failed(key, &ReplyError::INTERNAL_MALFORMED.text())
}

fn key_failed(key: &[u8], reason: &str) -> BackupError {
    BackupError::Key { key: key.to_vec(), reason: reason.to_owned() }
}

fn unavailable(error: &DatabaseError) -> BackupError {
    BackupError::Shard(error.to_string())
}

/// The number of keys that a closed database has.
///
/// # Errors
/// If a shard is unavailable, or the database has another fence.
pub(super) async fn count_closed(router: &Router, closed: &ClosedDatabase) -> Result<u64, BackupError> {
    let counts = DatabaseHandle::new(router, closed.id).fenced(closed.token).key_counts().await;
    Ok(counts.map_err(|error| unavailable(&error))?.iter().sum())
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
