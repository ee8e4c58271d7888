//! Runs commands on one database through a router, without a Redis password.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_command::{
    Command, EngineCommand, Protocol, ReplyError, resolve,
    wire::{Head, Replies, encode, fenced},
};
use meridian_resp::{Value, decode};
use meridian_router::{
    AllShardsCall, Link, Router, ShardCall,
    plan::{Plan, plan},
};
use meridian_rt::{Backoff, Retry, retry::Expired};
use meridian_topology::DatabaseId;

/// The number of databases that `SELECT` chooses from.
pub const DB_INDEX_COUNT: u8 = 16;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// Why commands have no replies. An error reply is a reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseError {
    /// A shard is unavailable, and has applied nothing. Any call may be repeated.
    #[error("{0}")]
    NotApplied(String),
    /// A shard has not answered, so the outcome is unknown.
    #[error("{0}")]
    Unavailable(String),
    /// The database was dropped, or a command is not one of a single shard.
    #[error("the database is gone")]
    Gone,
}

impl From<ReplyError> for DatabaseError {
    fn from(error: ReplyError) -> DatabaseError {
        let text = error.text().into_owned();
        if error.is_not_applied() {
            DatabaseError::NotApplied(text)
        } else {
            DatabaseError::Unavailable(text)
        }
    }
}

/// One database, as one client reads and writes it.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseHandle<'r> {
    router: &'r Router,
    database: DatabaseId,
    client: Option<u64>,
    token: Option<u64>,
    sees_due: bool,
}

impl<'r> DatabaseHandle<'r> {
    /// A handle without a fencing token, whose commands the shards never defer.
    pub fn new(router: &'r Router, database: DatabaseId) -> DatabaseHandle<'r> {
        DatabaseHandle { router, database, client: None, token: None, sees_due: false }
    }

    /// Runs as a client, so that shards defer its commands when they would delay other databases.
    #[must_use]
    pub fn for_client(self, client: u64) -> DatabaseHandle<'r> {
        DatabaseHandle { client: Some(client), ..self }
    }

    /// Writes with the token of the database's fence.
    #[must_use]
    pub fn fenced(self, token: u64) -> DatabaseHandle<'r> {
        DatabaseHandle { token: Some(token), ..self }
    }

    /// Makes the reads of [`DatabaseHandle::run`] see the keys and fields whose time is over, in a database that follows with
    /// `token`. They go through the log, and need format 8.
    #[must_use]
    pub fn seeing_due(self, token: u64) -> DatabaseHandle<'r> {
        DatabaseHandle { sees_due: true, ..self.fenced(token) }
    }

    /// Sends a call to one shard, once.
    ///
    /// # Errors
    /// [`DatabaseError::NotApplied`], or [`DatabaseError::Unavailable`] if the call may have been applied.
    pub async fn on_shard(&self, link: &Link, mut call: ShardCall) -> Result<Vec<Value>, DatabaseError> {
        if let Some(client) = self.client {
            call = call.for_client(client);
        }
        if let Some(token) = self.token {
            call = call.fenced(token);
        }
        self.router.execute(link, call).await?.iter().map(value_of).collect()
    }

    /// Sends a command to all shards of the database, once and never deferred. `router` is the handle's own, of which the
    /// call needs a share.
    ///
    /// # Errors
    /// As [`DatabaseHandle::on_shard`].
    pub async fn on_all_shards(
        &self,
        router: Arc<Router>,
        command: EngineCommand,
        args: &[&[u8]],
    ) -> Result<Vec<Value>, DatabaseError> {
        let mut record = Vec::new();
        encode(&mut record, head(command, 0), args.iter().copied());
        let commands = Bytes::from(self.token.map(|token| fenced(token, &record)).unwrap_or(record));
        let call =
            AllShardsCall { database: self.database, everywhere: false, client: 0, count: 1, commands };
        let frames = router.call_all(call).await?;
        frames.iter().flat_map(|frames| Replies::new(frames)).map(value_of).collect()
    }

    /// Routes idempotent commands, each with its name first, and retries them for `patience`. Returns their replies.
    ///
    /// # Errors
    /// If a shard stays unavailable, or the database is gone.
    #[meridian_rt::boxed]
    pub async fn run(
        &self,
        db_index: u8,
        commands: &[Vec<&[u8]>],
        patience: Duration,
    ) -> Result<Vec<Value>, DatabaseError> {
        let mut retry = Retry::within(RETRY_BACKOFF, patience);
        loop {
            match tokio::time::timeout(retry.remaining(), self.attempt(db_index, commands)).await {
                Ok(Err(error @ (DatabaseError::NotApplied(_) | DatabaseError::Unavailable(_)))) => {
                    retry.wait().await.map_err(|Expired| error)?
                }
                Ok(outcome) => return outcome,
                Err(_) => return Err(DatabaseError::Unavailable("a shard does not answer".to_owned())),
            }
        }
    }

    async fn attempt(&self, db_index: u8, commands: &[Vec<&[u8]>]) -> Result<Vec<Value>, DatabaseError> {
        let table = self.router.table();
        let mut calls: BTreeMap<usize, (ShardCall, Vec<usize>)> = BTreeMap::new();
        for (index, words) in commands.iter().enumerate() {
            let Ok((Command::Engine(command), name)) = resolve(words) else {
                return Err(DatabaseError::Gone);
            };
            let (link, last_slot) = match plan(command.spec(), words, name, &table, self.database) {
                Ok(Plan::One(link)) => (link, None),
                Ok(Plan::Cursor { link, last_slot }) => (link, Some(last_slot.number().to_string())),
                _ => return Err(DatabaseError::Gone),
            };
            let args: Vec<&[u8]> =
                last_slot.iter().map(String::as_bytes).chain(words[name..].iter().copied()).collect();
            let (call, indexes) = calls.entry(link).or_insert_with(|| {
                let version = table.version_on(self.database, table.link(link).shard());
                (ShardCall::new(self.database).planned_at(version), Vec::new())
            });
            if self.sees_due {
                let mut read = Vec::new();
                encode(&mut read, head(command, db_index), args.into_iter());
                call.push(head(EngineCommand::Follow, 0), [&b""[..], b"", &read].into_iter());
            } else {
                call.push(head(command, db_index), args.into_iter());
            }
            indexes.push(index);
        }
        let sent = calls.iter().map(|(link, (call, _))| self.on_shard(table.link(*link), call.clone()));
        let mut values = BTreeMap::new();
        for (replies, (_, indexes)) in join_all(sent).await.into_iter().zip(calls.values()) {
            values.extend(indexes.iter().zip(replies?));
        }
        let is_whole = values.len() == commands.len();
        is_whole.then(|| values.into_values().collect()).ok_or_else(not_understood)
    }

    /// The estimated memory of each key in bytes, so that callers can page by bytes. 0 for a key that does not exist.
    ///
    /// # Errors
    /// As [`DatabaseHandle::run`].
    pub async fn sizes(
        &self,
        db_index: u8,
        names: &[&[u8]],
        patience: Duration,
    ) -> Result<Vec<usize>, DatabaseError> {
        let commands: Vec<Vec<&[u8]>> =
            names.iter().map(|name| vec![&b"MEMORY"[..], b"USAGE", name]).collect();
        let size =
            |reply| if reply == Value::Null { Ok(0) } else { count_in(reply).map(|bytes| bytes as usize) };
        self.run(db_index, &commands, patience).await?.into_iter().map(size).collect()
    }

    /// The number of keys in each numbered database, including those that have expired and are not yet removed.
    ///
    /// # Errors
    /// If a shard is unavailable.
    pub async fn key_counts(&self) -> Result<[u64; DB_INDEX_COUNT as usize], DatabaseError> {
        let table = self.router.table();
        let mut counts = [0; DB_INDEX_COUNT as usize];
        for link in table.owners(self.database) {
            let mut call = ShardCall::new(self.database);
            (0..DB_INDEX_COUNT)
                .for_each(|index| call.push(head(EngineCommand::Dbsize, index), std::iter::empty()));
            for (count, reply) in counts.iter_mut().zip(self.on_shard(table.link(link), call).await?) {
                *count += count_in(reply)?;
            }
        }
        Ok(counts)
    }
}

pub(crate) fn head(command: EngineCommand, db_index: u8) -> Head {
    Head { command, protocol: Protocol::Resp2, db_index }
}

pub(crate) fn value_of(reply: &[u8]) -> Result<Value, DatabaseError> {
    // An error may quote a key that is not UTF-8.
    if let Some(line) = reply.strip_prefix(b"-") {
        return Ok(Value::Error(String::from_utf8_lossy(line.trim_ascii_end()).into_owned()));
    }
    decode(&Bytes::copy_from_slice(reply)).ok().flatten().map(|(value, _)| value).ok_or_else(not_understood)
}

fn count_in(reply: Value) -> Result<u64, DatabaseError> {
    match reply {
        Value::Error(refusal) => Err(DatabaseError::Unavailable(refusal)),
        other => other.as_integer().and_then(|count| u64::try_from(count).ok()).ok_or_else(not_understood),
    }
}

fn not_understood() -> DatabaseError {
    DatabaseError::Unavailable("a shard's reply is not understood".to_owned())
}
