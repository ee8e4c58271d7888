//! Begins and ends the watches of a connection at the shards of their keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use meridian_command::{EngineCommand, Protocol, ReplyError, number::parse_i64, wire};
use meridian_router::{BatchPart, Link, PartWaiter, Router, RoutingTable, ShardCall, WaitFor};
use meridian_topology::{DatabaseId, slot_of};
use parking_lot::Mutex;

use crate::{
    DatabaseState,
    state::buffer_pool::BufferLease,
    stats::held_keys::{HeldKey, HeldKeysGuard},
};

/// Bytes charged for a watched key in addition to its name.
const WATCH_BYTES: usize = 1024;
/// The most keys that one log entry begins to watch.
const CALL_KEYS_MAX: usize = 1000;

/// A watched key.
#[derive(Debug)]
pub(crate) struct WatchedKey {
    pub(crate) link: Arc<Link>,
    db_index: u8,
    pub(crate) key: Vec<u8>,
    /// The shard's marker for the start of the watch. Changes after it abort the transaction.
    moment: u64,
}

impl WatchedKey {
    /// Appends the condition under which EXEC runs. It never holds unless the key `stays` on the shard that watches it.
    pub(super) fn encode_condition(&self, stays: bool, conditions: &mut Vec<u8>) {
        let moment = if stays { self.moment } else { 0 };
        wire::WatchCondition { db_index: self.db_index, moment, key: &self.key }.put(conditions);
    }
}

/// The watches of a connection, which it shares with its calls of WATCH in flight. Dropping them ends them.
#[derive(Debug)]
pub(crate) struct Watches {
    router: Arc<Router>,
    database: DatabaseId,
    /// The keys of all calls, with their numbered databases.
    asked: BTreeSet<(u8, Vec<u8>)>,
    /// The keys whose watches have begun.
    pub(crate) begun: Vec<WatchedKey>,
    /// A WATCH was rejected or has failed, so the next transaction must not run.
    pub(crate) is_incomplete: bool,
    /// Counts the keys for `INFO`.
    held: HeldKeysGuard,
    lease: BufferLease,
}

impl Watches {
    pub(crate) fn new(db: &DatabaseState) -> Watches {
        Watches {
            router: Arc::clone(&db.process.router),
            database: db.id,
            asked: BTreeSet::new(),
            begun: Vec::new(),
            is_incomplete: false,
            held: db.watched_keys.hold(Vec::new()),
            lease: db.stats.pools.requests.lease(),
        }
    }

    /// The number of watched keys.
    pub(crate) fn len(&self) -> usize {
        self.asked.len()
    }

    /// Charges the keys that are not watched yet, and returns them by their links.
    fn add<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        db_index: u8,
        table: &RoutingTable,
    ) -> Result<BTreeMap<usize, Vec<Vec<u8>>>, ReplyError> {
        let mut by_owner: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in keys {
            let name = (db_index, key.to_vec());
            if self.asked.contains(&name) {
                continue;
            }
            let owner = table.owner(self.database, slot_of(key)).ok_or(ReplyError::NO_MAP)?;
            // A key is stored in this process, and in the log and the state of every replica.
            self.lease.grow(4 * key.len() + WATCH_BYTES)?;
            self.held.extend([HeldKey::new(db_index, key)]);
            self.asked.insert(name);
            by_owner.entry(owner).or_default().push(key.to_vec());
        }
        Ok(by_owner)
    }

    /// Sends one command about `keys` through a shard's log, without waiting for the reply.
    fn send<'k>(&self, link: &Link, head: wire::Head, keys: impl ExactSizeIterator<Item = &'k [u8]> + Clone) {
        let mut commands = Vec::new();
        wire::encode(&mut commands, head, keys);
        link.submit(BatchPart {
            database: self.database,
            logged: true,
            placed: false,
            count: 1,
            commands: Bytes::from(commands),
            slot_version: self.router.table().version_on(self.database, link.shard()),
            deadline: self.router.deadline(),
            client: 0,
            waiter: PartWaiter { target: Arc::new(DiscardReply), part: 0 },
        });
    }
}

impl Drop for Watches {
    /// A watch that ends late is harmless.
    fn drop(&mut self) {
        let mut groups: BTreeMap<_, Vec<&WatchedKey>> = BTreeMap::new();
        for watched in &self.begun {
            groups.entry((watched.link.shard(), watched.db_index)).or_default().push(watched);
        }
        for ((_, db_index), group) in groups {
            let keys = group.iter().map(|watched| watched.key.as_slice());
            self.send(&group[0].link, head(EngineCommand::UnwatchKeys, db_index), keys);
        }
    }
}

fn head(command: EngineCommand, db_index: u8) -> wire::Head {
    wire::Head { command, protocol: Protocol::Resp2, db_index }
}

/// Adds keys to `watches`, and returns the future that asks their shards to watch them.
///
/// # Errors
/// The future fails if a shard does not answer or refuses a key, or the database's request buffers are full.
pub(crate) fn watch<'k>(
    watches: Arc<Mutex<Watches>>,
    keys: impl Iterator<Item = &'k [u8]>,
    db_index: u8,
    table: Arc<RoutingTable>,
) -> BoxFuture<'static, Result<(), ReplyError>> {
    let by_owner = watches.lock().add(keys, db_index, &table);
    Box::pin(async move {
        let ask = async {
            let by_owner = by_owner?;
            let at_shards = by_owner.iter().map(|(owner, keys)| async {
                for keys in keys.chunks(CALL_KEYS_MAX) {
                    watch_at(&watches, &table, table.link(*owner), keys, db_index).await?;
                }
                Ok(())
            });
            join_all(at_shards).await.into_iter().collect::<Result<(), ReplyError>>()
        };
        ask.await.inspect_err(|_| watches.lock().is_incomplete = true)
    })
}

/// Begins the watches of new keys of one shard: under the leader's lease if it records the database's changes, and otherwise
/// with a log entry, from which on it does.
async fn watch_at(
    watches: &Mutex<Watches>,
    table: &RoutingTable,
    link: &Arc<Link>,
    keys: &[Vec<u8>],
    db_index: u8,
) -> Result<(), ReplyError> {
    let (router, database) = {
        let watches = watches.lock();
        (Arc::clone(&watches.router), watches.database)
    };
    let ask = |command| {
        let mut call = ShardCall::new(database).planned_at(table.version_on(database, link.shard()));
        for key in keys.iter() {
            call.push(head(command, db_index), std::iter::once(key.as_slice()));
        }
        router.execute(link, call.logged(command == EngineCommand::WatchKeys))
    };
    let replies = ask(EngineCommand::WatchMoment).await?;
    let unlogged = Some(replies)
        .filter(|replies| replies.iter().all(|reply| moment_in(reply).is_ok_and(|moment| moment > 0)));
    let replies = match unlogged {
        Some(replies) => {
            // The shard remembers changes for seconds only, and the transaction may take longer.
            watches.lock().send(
                link,
                head(EngineCommand::WatchKeys, db_index),
                keys.iter().map(Vec::as_slice),
            );
            replies
        }
        None => ask(EngineCommand::WatchKeys).await?,
    };
    let mut replies = replies.iter();
    let mut outcome = Ok(());
    let begun = &mut watches.lock().begun;
    // Every watch that has begun is recorded, so that it is ended too.
    for key in keys {
        match moment_in(replies.next().unwrap_or_default()) {
            Ok(moment) => {
                begun.push(WatchedKey { link: Arc::clone(link), db_index, key: key.clone(), moment })
            }
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    outcome
}

fn moment_in(reply: &[u8]) -> Result<u64, ReplyError> {
    match reply.strip_suffix(b"\r\n").and_then(<[u8]>::split_first) {
        Some((b':', digits)) => parse_i64(digits)
            .and_then(|moment| u64::try_from(moment).ok())
            .ok_or(ReplyError::INTERNAL_MALFORMED),
        Some((b'-', line)) => Err(ReplyError::from_bytes(line.to_vec())),
        _ => Err(ReplyError::INTERNAL_MALFORMED),
    }
}

/// Discards the reply to a command that no client waits for, and only logs errors.
#[derive(Debug)]
struct DiscardReply;

impl WaitFor for DiscardReply {
    fn part_advanced(&self, _: usize, _: Bytes) {}

    fn part_done(self: Arc<Self>, _: usize, result: Result<Bytes, ReplyError>) {
        if let Err(error) = result {
            tracing::debug!(error = %error.text(), "a shard has not taken a change of watched keys");
        }
    }
}
