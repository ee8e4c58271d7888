//! Implements client-side caching: tracks the keys that clients may have cached, and sends them invalidation messages.
//!
//! A key is registered **before** its read is sent, so no change after the read can be missed. Shards report changes
//! separately from read replies, so an invalidation can overtake the reply to a read that was executed before the
//! change. Each batch of a client therefore counts as in flight ([`flight`]) until its replies are written. An
//! invalidation that arrives in that time is sent at once, and again after the replies. One caused by the client's own
//! write is sent only after the replies.
//!
//! When the stream from a shard's leader breaks, any key may have changed, so the tracking clients get a null
//! invalidation.
//!
//! Lock order: link locks, then one lock of this module at a time, then output locks, then a client's list of
//! in-flight batches. No other lock is taken while that last one is held.

mod flight;
mod keys;
mod redirected;
mod tracked;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering},
};

use bytes::Bytes;
use meridian_command::{Access, EngineCommand, Protocol, ReplyWriter, Steps};
use meridian_router::{
    ClientCaches, Router,
    local::TouchedKeys,
    pubsub::{spend, visit_prefixes},
};
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::{Mutex, RwLock};

use crate::{
    BufferLease, ProcessState,
    clients::{ClientFlags, ClientRegistry, ConnectedClient, RemoteClients},
    config::Config,
    connection::Output,
    state::databases::InvalidationFanout,
    stats::counters::DatabaseCounters,
};

pub(crate) use flight::InFlightGuard;
use flight::Invalidation;
use keys::TrackedKeys;
pub(crate) use tracked::{TrackedClient, TrackingGuard, TrackingMode};

/// The channel on which RESP2 clients receive invalidation messages.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// The steps that the invalidations of one log entry may take on the shard's task: about 100 ms. Beyond them, every client's
/// whole cache is invalidated.
const ENTRY_STEPS: u64 = 40_000_000;
/// The steps of a message to one client, which may take a system call.
const MESSAGE_STEPS: u64 = 1000;
/// The steps of a key in a message. Its bytes add one each.
const KEY_STEPS: u64 = 32;

/// Whether a command runs a script. The shard reports the keys that a script reads.
pub(crate) fn is_script(command: EngineCommand) -> bool {
    use EngineCommand as C;
    matches!(command, C::Eval | C::EvalRo | C::Evalsha | C::EvalshaRo | C::Fcall | C::FcallRo)
}

/// The keys that a read command reads; empty for writes and scripts. `words` is the whole call.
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

/// The client tracking state of one database in this process.
#[derive(Debug)]
pub(crate) struct Tracking {
    this: Weak<Tracking>,
    database: DatabaseId,
    caches: Arc<InvalidationFanout>,
    router: Arc<Router>,
    registry: ClientRegistry,
    remote_clients: Arc<RemoteClients>,
    config: Arc<Config>,
    stats: Arc<DatabaseCounters>,
    /// Serializes enabling and disabling tracking.
    switching: Mutex<()>,
    clients: RwLock<BTreeMap<u64, Arc<TrackedClient>>>,
    keys: Mutex<TrackedKeys>,
    prefixes: RwLock<BTreeMap<Bytes, BTreeSet<u64>>>,
    /// The shards that have reported the current flush, so that a FLUSHALL of several shards yields one message. A
    /// second report from the same shard starts a new flush.
    flushed: Mutex<BTreeSet<ShardId>>,
}

/// Tracking statistics for `INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrackingCounts {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// The number of (key, client) pairs.
    pub(crate) items: usize,
    pub(crate) prefixes: usize,
}

impl Tracking {
    /// Creates the tracking state of a database. `remote_clients` reaches redirect targets in other processes.
    pub(crate) fn new(
        process: &ProcessState,
        database: DatabaseId,
        registry: ClientRegistry,
        remote_clients: Arc<RemoteClients>,
        stats: Arc<DatabaseCounters>,
    ) -> Arc<Tracking> {
        let caches = Arc::clone(&process.caches);
        let router = Arc::clone(&process.router);
        let config = Arc::clone(&process.config);
        Arc::new_cyclic(|this| Tracking {
            this: Weak::clone(this),
            database,
            caches,
            router,
            registry,
            remote_clients,
            config,
            keys: Mutex::new(TrackedKeys::new(stats.pools.caches.lease())),
            stats,
            switching: Mutex::new(()),
            clients: RwLock::default(),
            prefixes: RwLock::default(),
            flushed: Mutex::default(),
        })
    }

    /// The router to the shards.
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

    /// Turns tracking on for a client in the given `mode`. With BCAST, `prefixes` are added to the client's existing
    /// ones. The client misses no change once the router confirms its subscription to the shards.
    pub(crate) fn enable(
        &self,
        tracked: &Arc<TrackedClient>,
        mode: TrackingMode,
        redirect: u64,
        prefixes: Vec<(Bytes, BufferLease)>,
    ) {
        let _switching = self.switching.lock();
        let id = tracked.client().id;
        tracked.set(mode, redirect);
        if mode.contains(TrackingMode::BCAST) {
            let mut all = self.prefixes.write();
            for (prefix, lease) in prefixes {
                all.entry(prefix.clone()).or_default().insert(id);
                tracked.add_prefix(prefix, lease);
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

    /// Turns tracking off for a client.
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
            // Without a tracking client, changes are no longer reported, so the table is useless.
            self.keys.lock().clear();
        }
    }

    /// Registers a batch that is about to be sent as in flight. It reads the keys `reads` and, if `scripts` is set,
    /// any keys that its scripts read. Returns `None` if tracking is off.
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
        let number = tracked.begin_flight(reads.clone(), scripts, self.stats.pools.replies.lease());
        // Only after the batch is registered: a thread that marks the client clean after this also sees the batch.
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

    /// Evicts keys until at most `tracking-table-max-keys` remain, and they fit into their pool. Their readers get an
    /// invalidation, as if the keys had changed.
    pub(crate) fn limit(&self) {
        let most =
            Some(self.config.load().tracking_table_max_keys).filter(|most| *most > 0).unwrap_or(u64::MAX);
        loop {
            let Some((key, clients)) = self.keys.lock().evict(most) else { return };
            self.invalidate(&key, &clients, 0);
        }
    }

    /// Tells a client to invalidate its whole cache.
    pub(crate) fn invalidate_all(&self, tracked: &Arc<TrackedClient>) {
        self.send(tracked, &Invalidation::All, false);
    }

    fn client(&self, id: u64) -> Option<Arc<TrackedClient>> {
        self.clients.read().get(&id).cloned()
    }

    /// Sends an invalidation of `key` to the clients that have read it. `by` is the client that changed it.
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
            } else if tracked.is_reading(key) || self.router.has_transactions(self.database) {
                // The client knows of its own change, but an in-flight reply may hold a newer value, and a transaction over
                // shards may yet be aborted. So keep tracking the key.
                self.keys.lock().add(key, *id);
            }
        }
    }

    /// Handles a flush that a shard has reported. `by` is the client that caused it.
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

    /// Registers the keys that a client's script has read.
    fn read_by_script(&self, client: u64, keys: &[Bytes]) {
        let Some(tracked) = self.client(client) else { return };
        if tracked.add_reads(keys) && !tracked.mode().contains(TrackingMode::BCAST) {
            self.remember(client, keys);
        }
    }

    /// Sends an invalidation at once, and again after each in-flight batch whose replies may be stale. One caused by
    /// the client itself (`own`) is sent only after its in-flight replies.
    fn send(&self, tracked: &Arc<TrackedClient>, invalid: &Invalidation, own: bool) {
        if own && tracked.defer_invalidation(invalid) {
            return;
        }
        tracked.repeat_invalidation(invalid);
        self.deliver(tracked, invalid);
    }

    /// Writes an invalidation message to the client or to its redirect target.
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

    /// Flags that the client's redirect target is gone, and sends `tracking-redir-broken` to a RESP3 client.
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

    fn put_out(&self, client: &ConnectedClient, output: &Output, message: &[u8]) {
        let waiting = output.send_message(message);
        let limits = self.config.load().output_limits;
        let is_subscriber = client.flags().contains(ClientFlags::PUBSUB);
        let limit = if is_subscriber { limits.pubsub } else { limits.normal };
        if limit.hard > 0 && waiting >= limit.hard && !client.is_killed() {
            self.stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(
                client = client.id,
                "closed: a client that does not read its invalidation messages"
            );
            client.kill();
        }
    }

    /// Invalidates the caches of all clients that may have one.
    fn invalidate_everything(&self) {
        self.keys.lock().clear();
        for tracked in self.all() {
            if !tracked.set_clean(true) {
                self.send(&tracked, &Invalidation::All, false);
            }
        }
    }

    /// Sends the keys that a log entry changed to the BCAST clients, one message per matching prefix. Sends nothing if that
    /// would exhaust `steps`.
    fn broadcast(&self, clients: &[u64], touched: &[TouchedKeys], steps: &mut Steps) {
        let matching: Vec<(BTreeSet<u64>, BTreeMap<Bytes, u64>)> = {
            let prefixes = self.prefixes.read();
            let mut found = BTreeMap::new();
            let all = clients.iter().zip(touched);
            for (key, by) in all.flat_map(|(by, one)| one.changed.iter().map(move |key| (key, *by))) {
                visit_prefixes(&prefixes, key, steps, |prefix, ids, steps| {
                    let (_, keys) = found.entry(prefix).or_insert_with(|| {
                        spend(steps, ids.len() as u64 * MESSAGE_STEPS);
                        (ids.clone(), BTreeMap::new())
                    });
                    keys.insert(key.clone(), by);
                    spend(steps, ids.len() as u64 * (KEY_STEPS + key.len() as u64));
                    !steps.is_exhausted()
                });
                if steps.is_exhausted() {
                    return;
                }
            }
            found.into_values().collect()
        };
        for (ids, keys) in matching {
            for tracked in ids.into_iter().filter_map(|id| self.client(id)) {
                let id = tracked.client().id;
                let quiet = tracked.mode().contains(TrackingMode::NOLOOP);
                let invalidated =
                    keys.iter().filter(|(_, by)| !quiet || **by != id).map(|(key, _)| key.clone());
                let invalidated: Vec<Bytes> = invalidated.collect();
                if !invalidated.is_empty() {
                    let own = !quiet && keys.values().any(|by| *by == id);
                    self.send(&tracked, &Invalidation::Keys(invalidated), own);
                }
            }
        }
    }
}

/// Appends the invalidation message for `target`. Appends nothing in RESP2, unless the target is a subscribed redirect
/// target.
fn message(target: &ConnectedClient, redirected: bool, invalid: &Invalidation, buffer: &mut Vec<u8>) {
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
        let mut steps = Steps(ENTRY_STEPS);
        for (by, one) in clients.iter().zip(touched) {
            if *by != 0 && !one.read.is_empty() {
                self.read_by_script(*by, &one.read);
            }
            for key in &one.changed {
                let readers = self.keys.lock().remove(key);
                let Some(readers) = readers else { continue };
                spend(&mut steps, readers.len() as u64 * (MESSAGE_STEPS + key.len() as u64));
                if steps.is_exhausted() {
                    return self.invalidate_everything();
                }
                self.invalidate(key, &readers, *by);
            }
            if one.flushed {
                spend(&mut steps, self.clients.read().len() as u64 * MESSAGE_STEPS);
                if steps.is_exhausted() {
                    return self.invalidate_everything();
                }
                self.flush(shard, *by);
            }
        }
        self.broadcast(clients, touched, &mut steps);
        if steps.is_exhausted() {
            self.invalidate_everything();
        }
    }

    fn lost(&self, shard: ShardId) {
        tracing::debug!(%shard, "invalidations from the shard may have been lost");
        self.invalidate_everything();
    }
}
