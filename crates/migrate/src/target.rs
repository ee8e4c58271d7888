//! The database that a migration fills, for blocking threads.

use std::{sync::Arc, time::Duration};

use meridian_admin::ClusterClient;
use meridian_backup::BackupCluster;
use meridian_client::{RoutedRequest, TimedReply, Words};
use meridian_engine::RdbItem;
use meridian_resp::{RequestLimits, RequestParser, Value};
use meridian_router::Router;
use meridian_rt::{Backoff, Retry, clock::wall_ms};
use meridian_topology::{DatabaseId, LiveMigration, all_slots};
use meridian_transfer::{
    DatabaseError, DatabaseHandle, DumpedKey, FollowError, FollowTarget, FollowWriter, FollowedKeys,
    TransferError, server::KeyServer,
};
use tokio::runtime::Handle;

use crate::{
    error::{MigrateError, Result},
    source::PATIENCE,
    worker::Problem,
};

/// The number of databases that `SELECT` chooses from.
pub(crate) const DB_INDEX_COUNT: u64 = meridian_transfer::DB_INDEX_COUNT as u64;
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
    /// The same clients, for the admission of a restore.
    pub(crate) fn backup_clients(&self) -> BackupCluster {
        BackupCluster { router: Arc::clone(&self.router), admin: self.admin.clone() }
    }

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
    /// The token with which reads see the data whose time is over.
    due_token: Option<u64>,
}

impl TargetKeys {
    pub(crate) fn new(cluster: &TargetCluster, database: DatabaseId) -> TargetKeys {
        TargetKeys { cluster: cluster.clone(), database, patience: 3 * PATIENCE, due_token: None }
    }

    /// Reads the keys as the source's stream has left them, whether their time is over or not.
    pub(crate) fn followed(cluster: &TargetCluster, target: &FollowTarget) -> TargetKeys {
        TargetKeys {
            patience: PATIENCE,
            due_token: Some(target.token),
            ..TargetKeys::new(cluster, target.database)
        }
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

    fn handle(&self) -> DatabaseHandle<'_> {
        let handle = DatabaseHandle::new(&self.cluster.router, self.database).for_client(CLIENT_ID);
        self.due_token.map_or(handle, |token| handle.seeing_due(token))
    }

    /// The reply to a command without keys.
    pub(crate) fn call(&self, db: u64, words: &[&[u8]]) -> Result<Value> {
        match self.wait(self.handle().run(db_index(db)?, &[words.to_vec()], self.patience))?.remove(0) {
            Value::Error(refusal) => Err(unavailable(&refusal).into()),
            reply => Ok(reply),
        }
    }

    /// The estimated memory of each key, in bytes.
    pub(crate) fn sizes(&self, db: u64, names: &[&[u8]]) -> std::result::Result<Vec<usize>, TransferError> {
        self.wait(self.handle().sizes(db_index(db)?, names, self.patience))
    }

    /// The number of keys in each numbered database.
    pub(crate) fn key_counts(&self) -> Result<Vec<u64>> {
        self.cluster.call(async { Ok(self.handle().key_counts().await?.to_vec()) })
    }

    fn wait<T>(
        &self,
        call: impl Future<Output = std::result::Result<T, DatabaseError>>,
    ) -> std::result::Result<T, TransferError> {
        self.cluster.runtime.block_on(Box::pin(call)).map_err(|error| unavailable(&error))
    }
}

impl KeyServer for TargetKeys {
    fn run(
        &mut self,
        db: u64,
        requests: &[RoutedRequest],
        _: usize,
    ) -> std::result::Result<Vec<TimedReply>, TransferError> {
        let mut parsers: Vec<RequestParser> = requests.iter().map(|_| RequestParser::new()).collect();
        let mut commands = Vec::new();
        for (parser, request) in parsers.iter_mut().zip(requests) {
            let bytes = request.bytes();
            let limits = RequestLimits { bulk: bytes.len(), ..RequestLimits::default() };
            parser.parse(bytes, &limits).map_err(|error| unavailable(&error))?;
            commands.push(parser.args(bytes).collect());
        }
        let values = self.wait(self.handle().run(db_index(db)?, &commands, self.patience))?;
        let at_ms = wall_ms();
        Ok(values.into_iter().map(|value| TimedReply { value, at_ms }).collect())
    }

    fn fitting(
        &mut self,
        db: u64,
        names: &[&[u8]],
        bytes_max: usize,
    ) -> std::result::Result<usize, TransferError> {
        let mut bytes = 0;
        let fitting = self.sizes(db, names)?.into_iter().take_while(|size| {
            bytes += size;
            bytes - size < bytes_max
        });
        Ok(fitting.count())
    }
}

impl FollowedKeys for TargetKeys {
    fn used_databases(&mut self) -> std::result::Result<Vec<u8>, TransferError> {
        let counts = TargetKeys::new(&self.cluster, self.database)
            .key_counts()
            .map_err(|error| unavailable(&error))?;
        Ok((0..).zip(counts).filter(|(_, keys)| *keys > 0).map(|(db_index, _)| db_index).collect())
    }
}

fn db_index(db: u64) -> std::result::Result<u8, TransferError> {
    u8::try_from(db).map_err(|error| unavailable(&error))
}

fn unavailable(reason: &impl ToString) -> TransferError {
    TransferError::Server { address: "meridian".to_owned(), reason: reason.to_string() }
}
