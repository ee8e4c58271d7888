//! Client-side caching: which keys clients may have cached, and how they hear that those have changed.
//!
//! A key is remembered **before** the read is sent, so no change after the read can be missed. What a shard tells
//! arrives apart from the replies to reads: a change may be heard of while a read that was executed before it is still
//! on its way here. So every batch of a client is a *flight* ([`flight`]) until its replies are put out, and what
//! becomes invalid meanwhile is told at once and again behind the replies. What the client has changed itself is told
//! behind them only.
//!
//! When the way to a shard's leader is lost any key may have changed: all clients that track are told so (null).
//!
//! Order of locks: those of links, then one of this module at a time, then those of outputs, then that of a client's
//! flights: nobody who holds that one takes another.

mod flight;
mod keys;
mod redirected;
mod tracked;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering},
};

use bytes::Bytes;
use meridian_command::{Access, EngineCommand, Protocol, ReplyWriter};
use meridian_router::{ClientCaches, Router, local::TouchedKeys};
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::{Mutex, RwLock};

use crate::{
    ProcessState,
    clients::{Client, ClientFlags, ClientRegistry, RemoteClients},
    config::Config,
    connection::Output,
    state::databases::InvalidationFanout,
    stats::counters::Stats,
};

pub(crate) use flight::InFlightGuard;
use flight::Invalidation;
use keys::TrackedKeys;
pub(crate) use tracked::{TrackedClient, TrackingGuard, TrackingMode};

/// The channel on which clients that speak RESP2 hear of it.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// Whether a command runs a script: which keys that reads, the shard tells.
pub(crate) fn is_script(command: EngineCommand) -> bool {
    use EngineCommand as C;
    matches!(command, C::Eval | C::EvalRo | C::Evalsha | C::EvalshaRo | C::Fcall | C::FcallRo)
}

/// The keys that a call reads itself; `words` is the whole call.
pub(crate) fn keys_read(command: EngineCommand, words: &[&[u8]]) -> Vec<Bytes> {
    let spec = command.spec();
    if spec.access != Access::Read || is_script(command) {
        return Vec::new();
    }
    keys_named(command, words)
}

/// The keys that a call names.
pub(crate) fn keys_named(command: EngineCommand, words: &[&[u8]]) -> Vec<Bytes> {
    let positions = command.spec().key_positions(words).unwrap_or_default();
    positions.into_iter().map(|at| Bytes::copy_from_slice(words[at])).collect()
}

/// What the clients of this process may have cached.
#[derive(Debug)]
pub(crate) struct Tracking {
    this: Weak<Tracking>,
    database: DatabaseId,
    caches: Arc<InvalidationFanout>,
    router: Arc<Router>,
    registry: ClientRegistry,
    remote_clients: Arc<RemoteClients>,
    config: Arc<Config>,
    stats: Arc<Stats>,
    /// Held while a client begins or ends.
    switching: Mutex<()>,
    clients: RwLock<BTreeMap<u64, Arc<TrackedClient>>>,
    keys: Mutex<TrackedKeys>,
    prefixes: RwLock<BTreeMap<Bytes, BTreeSet<u64>>>,
    /// The shards of which a flush was told since the last one that was told to all: several of them are one FLUSHALL.
    flushed: Mutex<BTreeSet<ShardId>>,
}

/// For `INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrackingCounts {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// Pairs of a key and a client.
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

impl Tracking {
    /// For the clients of a database in this process, and those in others.
    pub(crate) fn new(
        process: &ProcessState,
        database: DatabaseId,
        registry: ClientRegistry,
        remote_clients: Arc<RemoteClients>,
        stats: Arc<Stats>,
    ) -> Arc<Tracking> {
        let (caches, router) = (Arc::clone(&process.caches), Arc::clone(&process.router));
        let config = Arc::clone(&process.config);
        Arc::new_cyclic(|this| Tracking {
            this: Weak::clone(this),
            database,
            caches,
            router,
            registry,
            remote_clients,
            config,
            stats,
            switching: Mutex::new(()),
            clients: RwLock::default(),
            keys: Mutex::default(),
            prefixes: RwLock::default(),
            flushed: Mutex::default(),
        })
    }

    /// The way to the shards.
    pub(crate) fn router(&self) -> &Arc<Router> {
        &self.router
    }

    pub(crate) fn counts(&self) -> TrackingCounts {
        let (keys, items) = {
            let keys = self.keys.lock();
            (keys.len(), keys.items())
        };
        TrackingCounts {
            clients: self.clients.read().len(),
            keys,
            items,
            prefixes: self.prefixes.read().len(),
        }
    }

    /// The client is told from now on, as `mode` says; with BCAST of keys that begin like one of `prefixes` (which join
    /// those it has). It misses nothing once the router says that it tracks.
    pub(crate) fn enable(
        &self,
        tracked: &Arc<TrackedClient>,
        mode: TrackingMode,
        redirect: u64,
        prefixes: &[Bytes],
    ) {
        let _switching = self.switching.lock();
        let id = tracked.client().id;
        tracked.set(mode, redirect);
        if mode.contains(TrackingMode::BCAST) {
            let mut all = self.prefixes.write();
            for prefix in prefixes {
                all.entry(prefix.clone()).or_default().insert(id);
                tracked.add_prefix(prefix.clone());
            }
        }
        let first = {
            let mut clients = self.clients.write();
            clients.insert(id, Arc::clone(tracked));
            clients.len() == 1
        };
        if first {
            self.caches.track(self.database, self.this.upgrade());
        }
    }

    /// The client is told no more.
    pub(crate) fn disable(&self, tracked: &TrackedClient) {
        if !tracked.is_on() {
            return;
        }
        let _switching = self.switching.lock();
        let id = tracked.client().id;
        let mut prefixes = self.prefixes.write();
        for prefix in tracked.clear() {
            if let Some(clients) = prefixes.get_mut(&prefix) {
                clients.remove(&id);
                if clients.is_empty() {
                    prefixes.remove(&prefix);
                }
            }
        }
        drop(prefixes);
        let none = {
            let mut clients = self.clients.write();
            clients.remove(&id);
            clients.is_empty()
        };
        if none {
            self.caches.track(self.database, None);
            // Nobody hears of their changes any more.
            self.keys.lock().clear();
        }
    }

    /// Commands of the client are about to be sent: they read these keys, and those that their scripts do.
    pub(crate) fn begin(
        self: &Arc<Tracking>,
        tracked: &Arc<TrackedClient>,
        reads: Vec<Bytes>,
        scripts: bool,
    ) -> Option<InFlightGuard> {
        if !tracked.is_on() {
            return None;
        }
        let keeps = !reads.is_empty() || scripts;
        let number = tracked.begin_flight(reads.clone(), scripts);
        // Only now: whoever takes the client for clean has seen the flight.
        if keeps {
            tracked.set_clean(false);
        }
        if !tracked.mode().contains(TrackingMode::BCAST) {
            self.remember(tracked.client().id, &reads);
        }
        Some(InFlightGuard::new(Arc::clone(self), Arc::clone(tracked), number))
    }

    fn remember(&self, client: u64, keys: &[Bytes]) {
        if keys.is_empty() {
            return;
        }
        {
            let mut table = self.keys.lock();
            for key in keys {
                table.add(key, client);
            }
        }
        self.limit();
    }

    /// Forgets keys until there are no more than `tracking-table-max-keys`; who has cached them is told as if they had
    /// changed.
    pub(crate) fn limit(&self) {
        let most = self.config.load().tracking_table_max_keys;
        if most == 0 {
            return;
        }
        loop {
            let Some((key, clients)) = self.keys.lock().evict(most) else { return };
            self.invalidate(&key, &clients, 0);
        }
    }

    /// Has a client forget all that it may have cached.
    pub(crate) fn invalidate_all(&self, tracked: &Arc<TrackedClient>) {
        self.send(tracked, &Invalidation::All, false);
    }

    fn client(&self, id: u64) -> Option<Arc<TrackedClient>> {
        self.clients.read().get(&id).cloned()
    }

    /// Tells the clients that have read a key that it has changed; `by` is the client that has changed it.
    fn invalidate(&self, key: &Bytes, clients: &[u64], by: u64) {
        for id in clients {
            let Some(tracked) =
                self.client(*id).filter(|tracked| !tracked.mode().contains(TrackingMode::BCAST))
            else {
                continue;
            };
            let own = *id == by;
            if !own || !tracked.mode().contains(TrackingMode::NOLOOP) {
                self.send(&tracked, &Invalidation::Keys(vec![key.clone()]), own);
            } else if tracked.is_reading(key) {
                // It knows its own change, but the reply under way may be newer.
                self.keys.lock().add(key, *id);
            }
        }
    }

    /// A flush was told by a shard.
    fn flush(&self, shard: ShardId, by: u64) {
        let is_new = {
            let mut flushed = self.flushed.lock();
            if !flushed.insert(shard) {
                flushed.clear();
                flushed.insert(shard);
            }
            flushed.len() == 1
        };
        self.keys.lock().clear();
        for tracked in self.all() {
            let clean = tracked.set_clean(true);
            if is_new || !clean {
                self.send(&tracked, &Invalidation::All, tracked.client().id == by);
            }
        }
    }

    fn all(&self) -> Vec<Arc<TrackedClient>> {
        self.clients.read().values().cloned().collect()
    }

    /// The keys of a script that a client has called.
    fn read_by_script(&self, client: u64, keys: &[Bytes]) {
        let Some(tracked) = self.client(client) else { return };
        if tracked.add_reads(keys) && !tracked.mode().contains(TrackingMode::BCAST) {
            self.remember(client, keys);
        }
    }

    /// Tells a client, at once and behind those replies under way that may be older; what it has changed itself only
    /// behind them.
    fn send(&self, tracked: &Arc<TrackedClient>, invalid: &Invalidation, own: bool) {
        if own && tracked.defer_invalidation(invalid) {
            return;
        }
        tracked.repeat_invalidation(invalid);
        self.deliver(tracked, invalid);
    }

    /// Puts a message out, to the client or where it has it redirected.
    fn deliver(&self, tracked: &Arc<TrackedClient>, invalid: &Invalidation) {
        let client = tracked.client();
        let redirect = client.redirect();
        let redirected = redirect > 0;
        let (target, output) = if redirected {
            if !self.registry.has_given_out(redirect.unsigned_abs()) {
                return self.deliver_remote(tracked, invalid);
            }
            let target = self.registry.get(redirect.unsigned_abs()).filter(|target| !target.is_leaving());
            match target.and_then(|target| target.output().map(|output| (target, output))) {
                Some(found) => found,
                None => return self.report_broken_redirect(tracked, redirect),
            }
        } else {
            (Arc::clone(client), Arc::clone(tracked.output()))
        };
        let mut bytes = Vec::new();
        message(&target, redirected, invalid, &mut bytes);
        if !bytes.is_empty() {
            self.put_out(&target, &output, &bytes);
        }
    }

    /// Nobody is left where the messages go.
    fn report_broken_redirect(&self, tracked: &TrackedClient, redirect: i64) {
        let client = tracked.client();
        client.set(ClientFlags::BROKEN_REDIRECT, true);
        if client.protocol() == Protocol::Resp3 {
            let mut bytes = Vec::new();
            let mut message = ReplyWriter::new(&mut bytes, Protocol::Resp3);
            message.push(2);
            message.bulk(b"tracking-redir-broken");
            message.integer(redirect);
            self.put_out(client, tracked.output(), &bytes);
        }
    }

    fn put_out(&self, client: &Client, output: &Output, message: &[u8]) {
        let waiting = output.send_message(message);
        let limits = self.config.load().output_limits;
        let is_subscriber = client.flags().contains(ClientFlags::PUBSUB);
        let limit = if is_subscriber { limits.pubsub } else { limits.normal };
        if limit.hard > 0 && waiting >= limit.hard && !client.is_killed() {
            self.stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(client = client.id, "closed: a client that does not read what has changed");
            client.kill();
        }
    }

    /// Tells the clients that follow prefixes of the keys that an entry has changed, prefix by prefix.
    fn broadcast(&self, clients: &[u64], touched: &[TouchedKeys]) {
        let matching: Vec<(BTreeSet<u64>, BTreeMap<Bytes, u64>)> = {
            let prefixes = self.prefixes.read();
            let keys = |prefix: &Bytes| {
                let all = clients.iter().zip(touched);
                let keys = all.flat_map(|(by, one)| one.changed.iter().map(move |key| (key.clone(), *by)));
                keys.filter(|(key, _)| key.starts_with(prefix)).collect::<BTreeMap<_, _>>()
            };
            let found = prefixes.iter().map(|(prefix, ids)| (ids.clone(), keys(prefix)));
            found.filter(|(_, keys)| !keys.is_empty()).collect()
        };
        for (ids, keys) in matching {
            for tracked in ids.into_iter().filter_map(|id| self.client(id)) {
                let id = tracked.client().id;
                let quiet = tracked.mode().contains(TrackingMode::NOLOOP);
                let told = keys.iter().filter(|(_, by)| !quiet || **by != id).map(|(key, _)| key.clone());
                let told: Vec<Bytes> = told.collect();
                if !told.is_empty() {
                    let own = !quiet && keys.values().any(|by| *by == id);
                    self.send(&tracked, &Invalidation::Keys(told), own);
                }
            }
        }
    }
}

/// Appends the message that a client gets; nothing if it cannot get any.
fn message(target: &Client, redirected: bool, invalid: &Invalidation, buffer: &mut Vec<u8>) {
    let protocol = target.protocol();
    let mut message = ReplyWriter::new(buffer, protocol);
    if protocol == Protocol::Resp3 {
        message.push(2);
        message.bulk(b"invalidate");
    } else if redirected && target.flags().contains(ClientFlags::PUBSUB) {
        message.push(3);
        message.bulk(b"message");
        message.bulk(CHANNEL);
    } else {
        return;
    }
    invalid.write(&mut message);
}

impl ClientCaches for Tracking {
    fn touched(&self, shard: ShardId, clients: &[u64], touched: &[TouchedKeys]) {
        for (by, one) in clients.iter().zip(touched) {
            if *by != 0 && !one.read.is_empty() {
                self.read_by_script(*by, &one.read);
            }
            for key in &one.changed {
                let readers = self.keys.lock().remove(key);
                if let Some(readers) = readers {
                    self.invalidate(key, &readers, *by);
                }
            }
            if one.flushed {
                self.flush(shard, *by);
            }
        }
        self.broadcast(clients, touched);
    }

    fn lost(&self, shard: ShardId) {
        tracing::debug!(%shard, "keys may have changed unseen");
        self.keys.lock().clear();
        for tracked in self.all() {
            if !tracked.set_clean(true) {
                self.send(&tracked, &Invalidation::All, false);
            }
        }
    }
}
