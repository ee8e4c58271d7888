//! Writes keys into a database, through the logs of its shards.
//!
//! Every key replaces the one of its name, or yields to it, so a batch with an unknown outcome can be retried. In an open database
//! the keys also have numbers, by which a shard writes each of them once. A large key is built piece by piece under a staging name
//! in its slot, and renamed when it is complete. Pieces are not idempotent, and are retried only if they were not applied.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use meridian_admin::ClosedDatabase;
use meridian_command::{
    EngineCommand, Protocol, ReplyError,
    staging::RESTORE_PREFIX,
    wire::{FencePass, Head, KeyNumber, encode},
};
use meridian_engine::RdbItem;
use meridian_router::{Link, Router, ShardCall};
use meridian_rt::{Backoff, Retry, random, retry::Expired};
use meridian_topology::{DatabaseId, ExistingKeys, Fence, ShardId, slot_of};
use meridian_transfer::{DB_INDEX_COUNT, DatabaseError, DatabaseHandle, DatabaseReply, name_in_slot};

use super::{RestoreTask, clock::ClusterClock, numbering::Numbering};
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
    /// Keys that were skipped because an earlier run or attempt has written or kept them.
    pub earlier: u64,
    /// Function libraries that were loaded.
    pub libraries: u64,
}

/// Writes the items of one RDB file.
pub(super) struct KeyWriter<'r> {
    router: &'r Arc<Router>,
    database: DatabaseId,
    /// Whether existing keys, libraries and indexes are replaced, or kept.
    replaces: bool,
    /// The fencing token.
    token: u64,
    /// Set if the fence has a run.
    numbering: Option<Numbering>,
    clock: ClusterClock,
    db_index: u8,
    batches: BTreeMap<KeyRoute, KeyBatch>,
    in_flight: FuturesUnordered<BoxFuture<'r, Result<RestoreCounts, BackupError>>>,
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
    /// Each has its pass.
    records: Vec<u8>,
    /// The key of each command, for error messages.
    keys: Vec<Vec<u8>>,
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
        fence: Fence,
        clock: ClusterClock,
    ) -> KeyWriter<'r> {
        KeyWriter {
            router,
            database,
            replaces: task.options.existing != ExistingKeys::Keep,
            token: fence.token,
            numbering: (fence.run != 0).then(Numbering::new),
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
                let reply = self.execute_once(&key, None, EngineCommand::RestorePiece, &args).await?;
                staged.length = reply.as_integer().ok_or_else(|| malformed(&key))?;
                if is_last {
                    self.rename_staged(&staged, &key, expires_at).await?;
                }
                self.staged = (!is_last).then_some(staged);
                Ok(())
            }
            RdbItem::Key { key, expires_at, .. } if self.clock.has_passed(expires_at) => {
                self.skip_expired(&key);
                Ok(())
            }
            RdbItem::Key { key, payload, expires_at } => self.write_key(key, &payload, expires_at).await,
        }
    }

    async fn write_key(
        &mut self,
        key: Vec<u8>,
        payload: &[u8],
        expires_at: Option<u64>,
    ) -> Result<(), BackupError> {
        let (link, route) = self.route(&key)?;
        if self.numbering.is_some() && !self.batches.contains_key(&route) {
            // After a slot move, an earlier key of the slot may be buffered under another route.
            let table = self.router.table();
            let is_stale = |old: &KeyRoute| old.slot_version != table.version_on(self.database, old.shard);
            for old in self.batches.keys().copied().filter(is_stale).collect::<Vec<_>>() {
                self.send(old).await?;
            }
        }
        let time = expires_at.unwrap_or(0).to_string();
        let args: [&[u8]; 5] = [&key, time.as_bytes(), payload, b"ABSTTL", b"REPLACE"];
        let restore =
            record(EngineCommand::Restore, self.db_index, &args[..args.len() - usize::from(!self.replaces)]);
        let pass = FencePass { token: self.token, key: self.number(&key) };
        let batch =
            self.batches.entry(route).or_insert(KeyBatch { link, records: Vec::new(), keys: Vec::new() });
        batch.records.extend(pass.wrap(&restore));
        batch.keys.push(key);
        if batch.records.len() >= BATCH_BYTES || batch.keys.len() >= BATCH_KEYS {
            self.send(route).await?;
        }
        Ok(())
    }

    fn number(&mut self, key: &[u8]) -> Option<KeyNumber> {
        self.numbering.as_mut().map(|numbering| numbering.number(key))
    }

    fn skip_expired(&mut self, key: &[u8]) {
        self.counts.expired += 1;
        self.numbering.iter_mut().for_each(|numbering| numbering.skip(key));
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
            && let Some(counts) = self.in_flight.next().await.transpose()?
        {
            self.counts.keys += counts.keys;
            self.counts.kept += counts.kept;
            self.counts.earlier += counts.earlier;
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
        self.execute_once(name, None, EngineCommand::Unlink, &[name]).await.map(drop)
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
            self.skip_expired(key);
            return self.execute_once(key, None, EngineCommand::Unlink, &[&staged.name]).await.map(drop);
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
        let number = self.number(key);
        if number.is_some_and(|number| number.previous > 0) {
            self.finish().await?;
        }
        let reply = match self.execute_once(key, number, EngineCommand::ExecuteAll, &[b"", &all]).await {
            Err(BackupError::Key { reason, .. }) if reason == ReplyError::RESTORED_BEFORE.text() => {
                self.counts.earlier += 1;
                return self.execute_once(key, None, EngineCommand::Unlink, &[&staged.name]).await.map(drop);
            }
            replied => replied?,
        };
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

    /// A call of this many records, which have their passes.
    fn call_on(&self, route: KeyRoute, count: usize, records: Vec<u8>) -> ShardCall {
        let count = u32::try_from(count).expect("a batch is small");
        ShardCall::encoded(self.database, true, count, records).planned_at(route.slot_version)
    }

    fn handle(&self) -> DatabaseHandle<'r> {
        DatabaseHandle::new(self.router, self.database).for_client(CLIENT_ID)
    }

    /// Executes one command at most once, on the shard of `key`, and returns its reply.
    async fn execute_once(
        &self,
        key: &[u8],
        number: Option<KeyNumber>,
        command: EngineCommand,
        args: &[&[u8]],
    ) -> Result<DatabaseReply, BackupError> {
        let mut retry = Retry::within(WRITE_BACKOFF, RETRY_TIMEOUT);
        loop {
            let (link, route) = self.route(key)?;
            let records =
                FencePass { token: self.token, key: number }.wrap(&record(command, self.db_index, args));
            match self.handle().on_shard(&link, self.call_on(route, 1, records)).await {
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
        let Some(KeyBatch { link, records, keys }) = self.batches.remove(&route) else { return Ok(()) };
        self.wait_for_fewer_than(BATCHES_IN_FLIGHT).await?;
        let call = self.call_on(route, keys.len(), records);
        self.in_flight.push(Box::pin(write_batch(self.handle(), link, call, keys)));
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
            match self.handle().fenced(self.token).on_all_shards(Arc::clone(self.router), command, args).await
            {
                Ok(replies) => break replies,
                Err(error) => retry.wait().await.map_err(|Expired| unavailable(&error))?,
            }
        };
        Ok(replies.into_iter().filter_map(error_text).collect())
    }
}

/// Retries a batch until its shard has taken all of its `keys`.
async fn write_batch(
    handle: DatabaseHandle<'_>,
    link: Arc<Link>,
    call: ShardCall,
    keys: Vec<Vec<u8>>,
) -> Result<RestoreCounts, BackupError> {
    let mut retry = Retry::within(WRITE_BACKOFF, RETRY_TIMEOUT);
    let mut counts = RestoreCounts::default();
    let mut is_counted = vec![false; keys.len()];
    loop {
        let replies = match handle.on_shard(&link, call.clone()).await {
            Ok(replies) => replies,
            Err(error) => {
                retry.wait().await.map_err(|Expired| unavailable(&error))?;
                continue;
            }
        };
        for ((key, reply), is_counted) in keys.iter().zip(replies).zip(&mut is_counted) {
            let count = match error_text(reply) {
                None => &mut counts.keys,
                Some(error) if error == ReplyError::BUSY_KEY.text() => &mut counts.kept,
                Some(error) if error == ReplyError::RESTORED_BEFORE.text() => &mut counts.earlier,
                // An earlier batch is being retried.
                Some(error) if error == ReplyError::RESTORE_OVERTAKES.text() => continue,
                Some(error) => return Err(key_failed(key, &error)),
            };
            *count += u64::from(!std::mem::replace(is_counted, true));
        }
        if !is_counted.contains(&false) {
            return Ok(counts);
        }
        retry
            .wait()
            .await
            .map_err(|Expired| BackupError::Shard(ReplyError::RESTORE_OVERTAKES.text().into_owned()))?;
    }
}

fn record(command: EngineCommand, db_index: u8, args: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::new();
    encode(&mut record, Head { command, protocol: Protocol::Resp2, db_index }, args.iter().copied());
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
