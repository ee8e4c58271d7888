//! Begins and ends the watches of a connection at the shards of their keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use meridian_command::{EngineCommand, Protocol, ReplyError, number::parse_i64, wire};
use meridian_router::{BatchPart, Link, PartWaiter, RoutingTable, ShardCall};

use super::{DiscardReply, TransactionContext};
use crate::{
    DatabaseState,
    clients::ConnectedClient,
    state::buffer_pool::BufferLease,
    stats::held_keys::{HeldKey, HeldKeys, HeldKeysGuard},
};

/// Bytes charged for a watched key in addition to its name.
const WATCH_BYTES: usize = 1024;
/// The most keys that one log entry begins to watch.
const CALL_KEYS_MAX: usize = 1000;

/// A watched key.
#[derive(Debug)]
pub(crate) struct WatchedKey {
    pub(crate) link: Arc<Link>,
    pub(crate) db_index: u8,
    pub(crate) key: Vec<u8>,
    /// The shard's marker for the start of the watch. Changes after it abort the transaction.
    pub(crate) moment: u64,
    _lease: BufferLease,
}

impl WatchedKey {
    /// Appends the condition under which EXEC runs. It never holds unless the key `stays` on the shard that watches it.
    pub(super) fn encode_condition(&self, stays: bool, conditions: &mut Vec<u8>) {
        let moment = if stays { self.moment } else { 0 };
        wire::WatchCondition { db_index: self.db_index, moment, key: &self.key }.put(conditions);
    }
}

/// Tells the shards to stop watching these keys, without waiting for the reply: a watch that ends late is harmless.
pub(crate) fn unwatch(watched: Vec<WatchedKey>, db: &DatabaseState) {
    let mut rest = watched;
    while let Some(first) = rest.first() {
        let shard = first.link.shard();
        let db_index = first.db_index;
        let same = |one: &WatchedKey| one.link.shard() == shard && one.db_index == db_index;
        let (group, others): (Vec<_>, Vec<_>) = rest.into_iter().partition(same);
        rest = others;
        let mut commands = Vec::new();
        let head = wire::Head { command: EngineCommand::UnwatchKeys, protocol: Protocol::Resp2, db_index };
        wire::encode(&mut commands, head, group.iter().map(|watched| watched.key.as_slice()));
        group[0].link.submit(BatchPart {
            database: db.id,
            logged: true,
            placed: false,
            count: 1,
            commands: Bytes::from(commands),
            slot_version: db.process.router.table().version_on(db.id, shard),
            deadline: db.process.router.deadline(),
            client: 0,
            waiter: PartWaiter { target: Arc::new(DiscardReply), part: 0 },
        });
    }
}

/// Counts a client's watched keys for `INFO` until the returned guard is dropped, and updates its count for `CLIENT
/// LIST`. `held` has all keys but the `added` ones.
pub(crate) fn hold_watched(
    held: Option<HeldKeysGuard>,
    added: &[WatchedKey],
    keys: &Arc<HeldKeys>,
    client: &ConnectedClient,
) -> HeldKeysGuard {
    let mut held = held.unwrap_or_else(|| keys.hold(Vec::new()));
    held.extend(added.iter().map(|watched| HeldKey::new(watched.db_index, &watched.key)));
    client.set_watched(held.len());
    held
}

/// Asks the shards to watch these keys for changes, and appends them to `watched`.
///
/// # Errors
/// Fails if a shard does not answer or refuses a key, or the database's request buffers are full.
pub(crate) async fn watch(
    keys: Vec<Vec<u8>>,
    setting: TransactionContext,
    db: &DatabaseState,
    table: &RoutingTable,
    watched: &mut Vec<WatchedKey>,
) -> Result<(), ReplyError> {
    let mut new: BTreeSet<Vec<u8>> = keys.into_iter().collect();
    for known in watched.iter().filter(|known| known.db_index == setting.db_index) {
        new.remove(&known.key);
    }
    let mut by_owner: BTreeMap<_, Vec<Vec<u8>>> = BTreeMap::new();
    for key in new {
        let owner = table.owner(setting.database, meridian_topology::slot_of(&key));
        by_owner.entry(owner.ok_or(ReplyError::NO_MAP)?).or_default().push(key);
    }
    for (owner, keys) in by_owner {
        for keys in keys.chunks(CALL_KEYS_MAX) {
            watch_at(table, table.link(owner), keys, setting, db, watched).await?;
        }
    }
    Ok(())
}

/// As [`watch`], for new keys of one shard.
async fn watch_at(
    table: &RoutingTable,
    link: &Arc<Link>,
    keys: &[Vec<u8>],
    TransactionContext { database, db_index, .. }: TransactionContext,
    db: &DatabaseState,
    watched: &mut Vec<WatchedKey>,
) -> Result<(), ReplyError> {
    // A key is stored in this process, and in the log and the state of every replica.
    let leases = keys.iter().map(|key| db.stats.pools.requests.reserve(4 * key.len() + WATCH_BYTES));
    let leases = leases.collect::<Result<Vec<_>, _>>()?;
    let head = wire::Head { command: EngineCommand::WatchKeys, protocol: Protocol::Resp2, db_index };
    let mut call = ShardCall::new(database).planned_at(table.version_on(database, link.shard()));
    keys.iter().for_each(|key| call.push(head, std::iter::once(key.as_slice())));
    let replies = db.process.router.execute(link, call.logged(true)).await?;
    let mut replies = replies.iter();
    let mut outcome = Ok(());
    // Every watch that has begun is recorded, so that it is ended too.
    for (key, lease) in keys.iter().zip(leases) {
        match moment_in(replies.next().unwrap_or_default()) {
            Ok(moment) => {
                watched.push(WatchedKey {
                    link: Arc::clone(link),
                    db_index,
                    key: key.clone(),
                    moment,
                    _lease: lease,
                });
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
