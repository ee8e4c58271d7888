//! The client registry: lists connections and their state, and lets other tasks unblock or kill them.
//!
//! A [`ConnectedClient`] is the part of a connection that other tasks can see. The connection's task updates it with relaxed
//! stores, so a line of `CLIENT LIST` may mix values that are a few microseconds apart. Killing sets a flag and wakes
//! the task, which closes the connection itself.

mod filter;
mod ids;
mod line;
pub(crate) mod listing;
mod registry;
mod remote;
pub(crate) mod survey;

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bitflags::bitflags;
use meridian_command::{Command, EngineCommand, Protocol, ProxyCommand, ReplyError};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::auth::users::UserAccount;

use crate::connection::Output;
use crate::state::buffer_pool::{BufferLease, BufferPool};
pub(crate) use filter::{ClientFilter, ClientKind};
pub(crate) use ids::ProcessName;
pub(crate) use registry::{ClientRegistry, Registration};
pub(crate) use remote::{OF_DATABASE, RemoteClients, words_of};

bitflags! {
    /// Connection state flags. Most appear as letters of `flags=` in `CLIENT LIST`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct ClientFlags: u32 {
        const PUBSUB = 1 << 0;
        const MULTI = 1 << 1;
        const BLOCKED = 1 << 2;
        const CLOSE_AFTER_REPLY = 1 << 3;
        const CLOSE_ASAP = 1 << 4;
        const READONLY = 1 << 5;
        const NO_EVICT = 1 << 6;
        const NO_TOUCH = 1 << 7;
        const MONITOR = 1 << 8;
        const TRACKING = 1 << 9;
        const BROKEN_REDIRECT = 1 << 10;
        const BCAST = 1 << 11;
        /// The client is changing users. If the change revokes its own access, it gets the reply before it is closed.
        const CHANGES_USERS = 1 << 12;
        /// The connection is encrypted.
        const TLS = 1 << 13;
        /// The client is authenticated.
        const PROVEN = 1 << 14;
        /// The client has subscribed to maintenance notifications at a cluster listener, not at its replica listener.
        const MAINT_NOTIFICATIONS = 1 << 15;
        /// The client is a Redis replica.
        const REPLICA = 1 << 16;
    }
}

/// Sizes of a connection's buffers, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BufferSizes {
    /// Input that has been read but not yet executed.
    pub(crate) query: usize,
    /// Free space in the request buffer.
    pub(crate) query_free: usize,
    /// Arguments of the command in progress.
    pub(crate) argv: usize,
    /// Capacity of the reply buffer.
    pub(crate) reply_capacity: usize,
    /// Replies not yet sent.
    pub(crate) unsent: usize,
}

/// The number and the total bytes of the commands in an open transaction.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QueuedSize {
    pub(crate) commands: usize,
    pub(crate) bytes: usize,
}

#[derive(Debug, Default)]
struct AtomicBufferSizes {
    query: AtomicUsize,
    query_free: AtomicUsize,
    argv: AtomicUsize,
    reply_capacity: AtomicUsize,
    reply_peak: AtomicUsize,
    unsent: AtomicUsize,
}

/// Names set by `CLIENT SETNAME` and `CLIENT SETINFO`.
#[derive(Clone, Debug, Default)]
struct ClientLabels {
    name: Vec<u8>,
    library: Vec<u8>,
    library_version: Vec<u8>,
    /// The charge for long labels.
    lease: Option<Arc<BufferLease>>,
}

/// A shorter label, in bytes, is part of the fixed cost of a connection.
const CHARGED_LABEL_BYTES_MIN: usize = 1024;

/// The state of a connection that is visible to other tasks.
#[derive(Debug)]
pub(crate) struct ConnectedClient {
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    pub(crate) local_address: SocketAddr,
    /// The database of the client's user.
    database: AtomicU32,
    /// Counts this connection towards that database's connection limit.
    place: Mutex<Option<registry::ConnectionPermit>>,
    descriptor: i32,
    created: Instant,
    /// When the client last sent something, in milliseconds after `created`.
    touched_ms: AtomicU64,
    is_served: AtomicBool,
    db_index: AtomicU8,
    protocol: AtomicU8,
    flags: AtomicU32,
    /// Number of commands queued since MULTI; -1 outside a transaction.
    queued: AtomicI64,
    queued_bytes: AtomicUsize,
    watched: AtomicUsize,
    command: AtomicU32,
    buffers: AtomicBufferSizes,
    /// Number of subscribed channels, patterns and shard channels.
    subscriptions: [AtomicU32; 3],
    labels: Mutex<ClientLabels>,
    account: Mutex<Arc<UserAccount>>,
    wake: Notify,
    waiting: Mutex<BlockState>,
    unblocked: Notify,
    /// The id of the client that receives this client's invalidation messages: 0 for itself, -1 if tracking is off.
    redirect: AtomicI64,
    /// The connection's output.
    output: OnceLock<Weak<Output>>,
}

/// The state of a blocking command, shared so that CLIENT UNBLOCK and CLIENT KILL can end it.
#[derive(Debug, Default)]
struct BlockState {
    /// The client has sent a command that may block.
    may_wait: bool,
    waits: bool,
    /// Pending requests to end the command.
    wanted: VecDeque<UnblockRequest>,
    /// The client's permissions may no longer cover the blocked command.
    users_changed: bool,
}

impl BlockState {
    fn interruption(&mut self) -> Option<Interruption> {
        if let Some(unblocking) = self.wanted.pop_front() {
            return Some(Interruption::Unblock(unblocking));
        }
        std::mem::take(&mut self.users_changed).then_some(Interruption::UsersChanged)
    }
}

/// An event that may end a blocking command early.
#[derive(Debug)]
pub(crate) enum Interruption {
    Unblock(UnblockRequest),
    /// Users have changed, so the client's permissions must be checked again.
    UsersChanged,
}

/// A CLIENT UNBLOCK or CLIENT KILL in progress.
#[derive(Debug)]
pub(crate) struct UnblockRequest {
    pub(crate) how: UnblockMode,
    /// Receives whether this request ended the command. Dropped if the command ended for another reason.
    pub(crate) reported: oneshot::Sender<bool>,
}

/// The way in which a blocked command is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnblockMode {
    /// As if it had timed out.
    TimeOut,
    /// With an error.
    Error,
    /// Without a reply, and the connection is closed.
    Kill,
}

/// Marks the ids of engine commands in [`ConnectedClient::command`]; 0 is no command.
const ENGINE_COMMAND: u32 = 1 << 16;
const PROXY_COMMAND: u32 = 2 << 16;

impl ConnectedClient {
    /// The database of the client's user.
    pub(crate) fn database(&self) -> DatabaseId {
        DatabaseId(self.database.load(Ordering::Relaxed))
    }

    /// Notes that the client has sent something, at `now`.
    pub(crate) fn touch(&self, now: Instant) {
        let since = now.saturating_duration_since(self.created).as_millis();
        self.touched_ms.store(u64::try_from(since).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Whether the client speaks RESP over its own socket, as opposed to HTTP.
    pub(crate) fn has_socket(&self) -> bool {
        self.descriptor >= 0
    }

    /// Time since the client connected.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.created)
    }

    /// Time since the client last sent a request or consumed output.
    pub(crate) fn idle(&self, now: Instant) -> Duration {
        let touched = self.created + Duration::from_millis(self.touched_ms.load(Ordering::Relaxed));
        let taken = self.output().and_then(|output| output.last_taken());
        now.saturating_duration_since(taken.map_or(touched, |taken| taken.max(touched)))
    }

    /// Whether a reply is still being produced. A client that waits for a slow reply is not idle.
    fn awaits_reply(&self) -> bool {
        self.is_served.load(Ordering::Relaxed) || self.output().is_some_and(|output| output.unfinished() > 0)
    }

    /// Marks that a reply is being produced outside the output's batches. The client is not idle until the guard is
    /// dropped.
    pub(crate) fn serve(self: &Arc<ConnectedClient>) -> ServingGuard {
        self.is_served.store(true, Ordering::Relaxed);
        ServingGuard(Arc::clone(self))
    }

    pub(crate) fn set_command(&self, command: Command) {
        let number = match command {
            Command::Engine(command) => ENGINE_COMMAND | u32::from(command.id()),
            Command::Proxy(command) => PROXY_COMMAND | u32::from(command.id()),
        };
        self.command.store(number, Ordering::Relaxed);
    }

    /// The last command that the client has sent; `None` before its first.
    pub(crate) fn command(&self) -> Option<Command> {
        let number = self.command.load(Ordering::Relaxed);
        let id = number as u16;
        match number & !u32::from(u16::MAX) {
            ENGINE_COMMAND => EngineCommand::from_id(id).map(Command::Engine),
            PROXY_COMMAND => ProxyCommand::from_id(id).map(Command::Proxy),
            _ => None,
        }
    }

    pub(crate) fn set_db_index(&self, db_index: u8) {
        self.db_index.store(db_index, Ordering::Relaxed);
    }

    pub(crate) fn set_protocol(&self, protocol: Protocol) {
        self.protocol.store(if protocol == Protocol::Resp3 { 3 } else { 2 }, Ordering::Relaxed);
    }

    pub(crate) fn protocol(&self) -> Protocol {
        match self.protocol.load(Ordering::Relaxed) {
            3 => Protocol::Resp3,
            _ => Protocol::Resp2,
        }
    }

    pub(crate) fn set_subscriptions(&self, counts: [usize; 3]) {
        for (own, count) in self.subscriptions.iter().zip(counts) {
            own.store(u32::try_from(count).unwrap_or(u32::MAX), Ordering::Relaxed);
        }
    }

    pub(crate) fn set(&self, what: ClientFlags, on: bool) {
        if on {
            self.flags.fetch_or(what.bits(), Ordering::AcqRel);
        } else {
            self.flags.fetch_and(!what.bits(), Ordering::AcqRel);
        }
    }

    /// Sets the size of the commands queued since MULTI; `None` outside a transaction.
    pub(crate) fn set_queued(&self, queued: Option<QueuedSize>) {
        let (count, bytes) = queued.map_or((-1, 0), |size| (size.commands as i64, size.bytes));
        self.queued.store(count, Ordering::Relaxed);
        self.queued_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether the client watches any keys.
    pub(crate) fn watches(&self) -> bool {
        self.watched.load(Ordering::Relaxed) > 0
    }

    /// Sets the number of watched keys.
    pub(crate) fn set_watched(&self, count: usize) {
        self.watched.store(count, Ordering::Relaxed);
    }

    pub(crate) fn flags(&self) -> ClientFlags {
        ClientFlags::from_bits_truncate(self.flags.load(Ordering::Acquire))
    }

    pub(crate) fn set_buffers(&self, buffers: BufferSizes) {
        let own = &self.buffers;
        own.query.store(buffers.query, Ordering::Relaxed);
        own.query_free.store(buffers.query_free, Ordering::Relaxed);
        own.argv.store(buffers.argv, Ordering::Relaxed);
        own.reply_capacity.store(buffers.reply_capacity, Ordering::Relaxed);
        own.unsent.store(buffers.unsent, Ordering::Relaxed);
        own.reply_peak.fetch_max(buffers.unsent, Ordering::Relaxed);
    }

    /// Returns the bytes of unsent replies and the capacity of the request buffer.
    pub(crate) fn memory(&self) -> (usize, usize) {
        let query =
            self.buffers.query.load(Ordering::Relaxed) + self.buffers.query_free.load(Ordering::Relaxed);
        (self.buffers.unsent.load(Ordering::Relaxed), query)
    }

    pub(crate) fn name(&self) -> Vec<u8> {
        self.labels.lock().name.clone()
    }

    /// Changes a label with `set`, and charges the labels to `pool`.
    ///
    /// # Errors
    /// Fails if the label is long and the pool has no room for it.
    pub(crate) fn relabel(
        &self,
        pool: &Arc<BufferPool>,
        label: &[u8],
        set: fn(&ConnectedClient, &[u8]),
    ) -> Result<(), ReplyError> {
        if label.len() >= CHARGED_LABEL_BYTES_MIN {
            drop(pool.reserve(label.len())?);
        }
        set(self, label);
        self.charge_labels(Some(pool));
        Ok(())
    }

    /// Charges the long labels to `pool`. Without one they are removed, since no database would own them.
    pub(crate) fn charge_labels(&self, pool: Option<&Arc<BufferPool>>) {
        let ClientLabels { name, library, library_version, lease } = &mut *self.labels.lock();
        let long = [name, library, library_version]
            .into_iter()
            .filter(|label| label.len() >= CHARGED_LABEL_BYTES_MIN);
        let Some(pool) = pool else {
            long.for_each(|label| *label = Vec::new());
            *lease = None;
            return;
        };
        let bytes: usize = long.map(|label| label.len()).sum();
        *lease = (bytes > 0).then(|| Arc::new(pool.charge(bytes)));
    }

    pub(crate) fn set_name(&self, name: &[u8]) {
        self.labels.lock().name = name.to_vec();
    }

    /// Whether the library name that the client has set contains `part`.
    pub(crate) fn library_contains(&self, part: &[u8]) -> bool {
        self.labels.lock().library.windows(part.len()).any(|window| window == part)
    }

    pub(crate) fn set_library(&self, library: &[u8]) {
        self.labels.lock().library = library.to_vec();
    }

    pub(crate) fn set_library_version(&self, version: &[u8]) {
        self.labels.lock().library_version = version.to_vec();
    }

    /// The account of the client's user.
    pub(crate) fn account(&self) -> Arc<UserAccount> {
        Arc::clone(&self.account.lock())
    }

    pub(crate) fn set_account(&self, account: Arc<UserAccount>) {
        *self.account.lock() = account;
    }

    /// Notes that the client is sending a command that may block.
    pub(crate) fn begin_waiting(&self) {
        self.waiting.lock().may_wait = true;
    }

    /// Notes that the command has actually blocked.
    pub(crate) fn set_blocked(&self) {
        self.set(ClientFlags::BLOCKED, true);
        self.waiting.lock().waits = true;
    }

    /// Notes that the blocking command has finished.
    pub(crate) fn end_waiting(&self) {
        self.touch(Instant::now());
        self.set(ClientFlags::BLOCKED, false);
        *self.waiting.lock() = BlockState::default();
    }

    /// Asks to end the blocking command. Resolves once the command has finished, to whether this request ended it.
    pub(crate) fn unblock(&self, how: UnblockMode) -> impl Future<Output = bool> + use<> {
        let (reported, ended) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if waiting.waits || how == UnblockMode::Kill && waiting.may_wait {
            waiting.wanted.push_back(UnblockRequest { how, reported });
            self.unblocked.notify_one();
        }
        async { ended.await.unwrap_or(false) }
    }

    /// Makes a blocked client recheck its permissions.
    pub(crate) fn users_changed(&self) {
        let mut waiting = self.waiting.lock();
        if waiting.waits {
            waiting.users_changed = true;
            self.unblocked.notify_one();
        }
    }

    /// Resolves when the blocking command may have to end. Only the connection's own task may await this.
    pub(crate) async fn interrupted(&self) -> Interruption {
        loop {
            if let Some(interruption) = self.waiting.lock().interruption() {
                return interruption;
            }
            self.unblocked.notified().await;
        }
    }

    /// The id of the client that receives this client's invalidation messages: 0 for itself, -1 if tracking is off.
    pub(crate) fn redirect(&self) -> i64 {
        self.redirect.load(Ordering::Acquire)
    }

    pub(crate) fn set_redirect(&self, id: i64) {
        self.redirect.store(id, Ordering::Release);
    }

    /// The connection's output, while the client is connected.
    pub(crate) fn output(&self) -> Option<Arc<Output>> {
        self.output.get()?.upgrade()
    }

    pub(crate) fn set_output(&self, output: &Arc<Output>) {
        // Set only once per connection.
        drop(self.output.set(Arc::downgrade(output)));
    }

    /// Whether the connection is about to be closed.
    pub(crate) fn is_leaving(&self) -> bool {
        self.flags().intersects(ClientFlags::CLOSE_AFTER_REPLY | ClientFlags::CLOSE_ASAP)
    }

    /// Whether the client has sent a command that may block. The command must be cancelled on the shard before the
    /// client is killed, or an element pushed afterwards would be handed to the dead client and lost.
    pub(crate) fn may_wait(&self) -> bool {
        self.waiting.lock().may_wait
    }

    /// Signals the connection's task to close the connection.
    pub(crate) fn kill(&self) {
        self.set(ClientFlags::CLOSE_ASAP, true);
        self.wake.notify_waiters();
    }

    /// Whether the connection is to be closed.
    pub(crate) fn is_killed(&self) -> bool {
        self.flags().contains(ClientFlags::CLOSE_ASAP)
    }

    /// Resolves when the connection is to be closed. Only the connection's own task may await this.
    pub(crate) async fn killed(&self) {
        loop {
            let woken = self.wake.notified();
            if self.is_killed() {
                return;
            }
            woken.await;
        }
    }
}

/// Keeps a client from counting as idle while it lives. Returned by [`ConnectedClient::serve`].
#[derive(Debug)]
pub(crate) struct ServingGuard(Arc<ConnectedClient>);

impl Drop for ServingGuard {
    fn drop(&mut self) {
        // Idle time starts now, not when the command was sent.
        self.0.touch(Instant::now());
        self.0.is_served.store(false, Ordering::Relaxed);
    }
}
