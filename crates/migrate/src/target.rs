//! The database that a migration fills, for blocking threads.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use meridian_admin::ClusterClient;
use meridian_client::{RoutedRequest, TimedReply, Words};
use meridian_command::{Command, Protocol, resolve, wire::Head};
use meridian_engine::RdbItem;
use meridian_resp::{RequestLimits, RequestParser, Value, decode};
use meridian_router::{
    Router, RoutingTable, ShardCall,
    plan::{Plan, plan},
};
use meridian_rt::{Backoff, Retry, clock::wall_ms, retry::Expired};
use meridian_topology::{DatabaseId, LiveMigration, all_slots};
use meridian_transfer::{
    DumpedKey, FollowError, FollowTarget, FollowWriter, TransferError,
    server::{KeyServer, ValueReader},
};
use tokio::runtime::Handle;

use crate::{
    error::{MigrateError, Result},
    source::PATIENCE,
    worker::Problem,
};

/// The number of databases that `SELECT` chooses from.
pub(crate) const DB_INDEX_COUNT: u64 = 16;
/// The index of the stream that corrections are written as. No server gets it.
pub(crate) const CORRECTIONS: u16 = LiveMigration::STREAMS_MAX as u16 - 1;
/// A comparison reads as a client, so that shards defer its commands when they would delay other databases.
const CLIENT_ID: u64 = 1;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// How long a commit runs before its thread checks whether it should stop.
const COMMIT_SLICE: Duration = Duration::from_millis(250);

/// The clients of the cluster that gets the data.
#[derive(Clone, Debug)]
pub struct TargetCluster {
    /// Reads and writes keys.
    pub router: Arc<Router>,
    /// Changes the migration's record.
    pub admin: ClusterClient,
    /// The multi-threaded runtime that drives both.
    pub runtime: Handle,
}

impl TargetCluster {
    /// Runs a future for at most `limit`.
    pub(crate) fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        self.runtime.block_on(async { tokio::time::timeout(limit, Box::pin(work)).await.ok() })
    }

    /// Commits a writer's buffer, and retries transient failures for as long as `check` allows.
    pub(crate) fn commit(
        &self,
        writer: &mut FollowWriter,
        problem: &Problem,
        check: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let mut retry = Retry::forever(RETRY_BACKOFF);
        let mut commit = Box::pin(writer.commit());
        loop {
            match self.within(COMMIT_SLICE, &mut commit) {
                Some(Ok(())) => {
                    problem.clear();
                    return Ok(());
                }
                Some(Err(error)) if error.is_transient() => {
                    problem.set(&error);
                    retry.wait_with(std::thread::sleep);
                    drop(commit);
                    commit = Box::pin(writer.commit());
                }
                Some(Err(error)) => return Err(error.into()),
                None => {}
            }
            check()?;
        }
    }

    /// Runs a call to the shards that may be repeated, for at most [`PATIENCE`].
    pub(crate) fn call<T>(
        &self,
        call: impl Future<Output = std::result::Result<T, FollowError>>,
    ) -> Result<T> {
        let silent = || FollowError::Unavailable("it does not answer".to_owned());
        Ok(self.within(PATIENCE, call).ok_or_else(silent)??)
    }
}

/// A write that is not part of a source's stream.
#[derive(Debug)]
pub(crate) enum Correction {
    Command(Words),
    Item(RdbItem),
}

/// The items that replace a key. A large one has several.
pub(crate) fn restore_key(DumpedKey { name, payload, expires_at, .. }: DumpedKey) -> Result<Vec<RdbItem>> {
    let mut items = Vec::new();
    match (RdbItem::Key { key: name.clone(), payload, expires_at }).split_into(&mut items) {
        Ok(()) => Ok(items),
        Err(error) => {
            Err(MigrateError::failed(format!("the source's key \"{}\": {error}", name.escape_ascii())))
        }
    }
}

/// Reads the keys of the database, and corrects them.
#[derive(Clone, Debug)]
pub(crate) struct TargetKeys {
    cluster: TargetCluster,
    database: DatabaseId,
    /// How long the shards may be unavailable.
    pub(crate) patience: Duration,
}

impl TargetKeys {
    /// How the database's keys are read.
    pub(crate) const READER: ValueReader =
        ValueReader { has_dump: true, has_exact_expiry: true, has_field_expiry: true, clock_offset_ms: 0 };

    pub(crate) fn new(cluster: &TargetCluster, database: DatabaseId) -> TargetKeys {
        TargetKeys { cluster: cluster.clone(), database, patience: 3 * PATIENCE }
    }

    /// Changes keys of a database that follows with `token`.
    pub(crate) fn correct(&self, token: u64, db: u64, corrections: Vec<Correction>) -> Result<()> {
        if corrections.is_empty() {
            return Ok(());
        }
        let target =
            FollowTarget { database: self.database, token, source: CORRECTIONS, slots: vec![all_slots()] };
        let mut writer = self.cluster.call(FollowWriter::open(&self.cluster.router, target))?;
        writer.begin_without_copy();
        writer.push(&[b"SELECT", db.to_string().as_bytes()], 0)?;
        writer.restore(&RdbItem::Database(db))?;
        for correction in corrections {
            match correction {
                Correction::Command(words) => {
                    writer.push(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), 0)?
                }
                Correction::Item(item) => writer.restore(&item)?,
            }
        }
        self.cluster.call(writer.commit())
    }

    /// The reply to a command without keys.
    pub(crate) fn call(&mut self, db: u64, words: &[&[u8]]) -> Result<Value> {
        match self.run(db, &[RoutedRequest::for_key(b"", words)])?.remove(0).value {
            Value::Error(refusal) => Err(unavailable(refusal).into()),
            reply => Ok(reply),
        }
    }

    /// Adds a request to the call of its shard. `None` if the database is gone, or the request is no command on one shard.
    fn add(
        &self,
        calls: &mut BTreeMap<usize, (ShardCall, Vec<usize>)>,
        table: &RoutingTable,
        db_index: u8,
        (index, request): (usize, &RoutedRequest),
    ) -> Option<()> {
        let mut parser = RequestParser::new();
        let bytes = request.bytes();
        parser.parse(bytes, &RequestLimits { bulk: bytes.len(), ..RequestLimits::default() }).ok()?;
        let words: Vec<&[u8]> = parser.args(bytes).collect();
        let (Command::Engine(command), name) = resolve(&words).ok()? else { return None };
        let (link, last_slot) = match plan(command.spec(), &words, name, table, self.database).ok()? {
            Plan::One(link) => (link, None),
            Plan::Cursor { link, last_slot } => (link, Some(last_slot.number().to_string())),
            _ => return None,
        };
        let args: Vec<&[u8]> =
            last_slot.iter().map(String::as_bytes).chain(words[name..].iter().copied()).collect();
        let (call, indexes) = calls.entry(link).or_insert_with(|| {
            let version = table.version_on(self.database, table.link(link).shard());
            (ShardCall::new(self.database).for_client(CLIENT_ID).planned_at(version), Vec::new())
        });
        call.push(Head { command, protocol: Protocol::Resp2, db_index }, args.into_iter());
        indexes.push(index);
        Some(())
    }

    async fn attempt(&self, db: u64, requests: &[RoutedRequest]) -> std::result::Result<Vec<Value>, String> {
        let router = &self.cluster.router;
        let mut calls = BTreeMap::new();
        let table = router.table();
        let db_index = u8::try_from(db).map_err(|error| error.to_string())?;
        for request in requests.iter().enumerate() {
            self.add(&mut calls, &table, db_index, request).ok_or("the database is gone")?;
        }
        let sent = calls.iter().map(|(link, (call, _))| router.execute(table.link(*link), call.clone()));
        let mut values = vec![None; requests.len()];
        for (replies, (_, indexes)) in join_all(sent).await.into_iter().zip(calls.values()) {
            let replies = replies.map_err(|error| error.text().into_owned())?;
            for (reply, index) in replies.iter().zip(indexes) {
                values[*index] =
                    decode(&Bytes::copy_from_slice(reply)).ok().flatten().map(|(value, _)| value);
            }
        }
        values.into_iter().collect::<Option<_>>().ok_or_else(|| "a reply is missing".to_owned())
    }
}

impl KeyServer for TargetKeys {
    fn run(
        &mut self,
        db: u64,
        requests: &[RoutedRequest],
    ) -> std::result::Result<Vec<TimedReply>, TransferError> {
        let mut retry = Retry::within(RETRY_BACKOFF, self.patience);
        loop {
            match self.cluster.within(retry.remaining(), self.attempt(db, requests)) {
                Some(Ok(values)) => {
                    let at_ms = wall_ms();
                    return Ok(values.into_iter().map(|value| TimedReply { value, at_ms }).collect());
                }
                Some(Err(reason)) => retry.wait_blocking().map_err(|Expired| unavailable(reason))?,
                None => return Err(unavailable("a shard does not answer".to_owned())),
            }
        }
    }
}

fn unavailable(reason: String) -> TransferError {
    TransferError::Server { address: "meridian".to_owned(), reason }
}
