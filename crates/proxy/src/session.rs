//! Holds the state of one connection: login, protocol, selected database, transaction and subscriptions.
//!
//! Only the connection's task accesses the session. The fields that other connections can see (`CLIENT LIST`) are
//! mirrored in its [`ConnectedClient`], so they are always set through this module.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{
    Command, Protocol,
    wire::{Attempt, ExecutionMode},
};
use meridian_topology::{ReadLevel, ShardId};
use parking_lot::Mutex;

use crate::{
    DatabaseState,
    auth::users::{Accounts, Login, LoginProof, UserAccount, Users},
    clients::{ClientFlags, ClientRegistry, ConnectedClient, QueuedSize, Registration},
    cluster::{
        departure::MaintenanceSubscription,
        sentinel::{
            handshake::Handshake,
            role::{RefusedWrites, ReportedRole},
        },
    },
    commands::SyncOptions,
    follower_read::level::SessionReads,
    idempotency::ScopedIdempotencyKey,
    listener::{Listener, ListenerKind},
    pubsub::ClientSubscriptions,
    replicas::ReplicaSession,
    stats::monitor::MonitorGuard,
    tracking::{self, InFlightGuard, TrackedClient},
    transaction::{QueuedCommand, Transaction, Watches},
};

/// The number of logical databases that `SELECT` accepts.
pub(crate) const DB_COUNT: u8 = 16;

/// The state of a connection between commands.
#[derive(Debug)]
pub(crate) struct Session {
    client: Registration,
    login: Login,
    /// The version of the user table that `login` was checked against.
    users: u64,
    /// Set while `default` needs no password: as in Redis, an unauthenticated client has its permissions during that
    /// time.
    open: Option<LoginProof>,
    /// The connection was reset in another database. It has to log in even if `default` needs no password.
    must_log_in: bool,
    protocol: Protocol,
    db_index: u8,
    manner: ExecutionMode,
    silence: ReplyMode,
    /// The shards that the connection has sent writes to, sorted by id.
    written: Vec<ShardId>,
    /// Created by the first subscription.
    subscriptions: Option<Box<ClientSubscriptions>>,
    /// Set between MULTI and EXEC.
    transaction: Option<Box<Transaction>>,
    /// Set from the first WATCH on.
    watches: Option<Arc<Mutex<Watches>>>,
    /// EXEC is running the queued commands, none of which may block.
    executes: bool,
    monitoring: Option<MonitorGuard>,
    /// Created by the first CLIENT TRACKING ON.
    tracking: Option<Box<tracking::TrackingGuard>>,
    /// Set when the client has logged in as a user of another database, until the connection switches to it.
    moves: Option<DatabaseSwitch>,
    /// The idempotency key of the next command.
    key: Option<ScopedIdempotencyKey>,
    /// The read level and session positions.
    reads: SessionReads,
    /// The options set with REPLCONF.
    sync_options: SyncOptions,
    /// Set by PSYNC, for the rest of the connection.
    replica: Option<ReplicaSession>,
    /// The listener that accepted the connection.
    listener: Arc<Listener>,
    maintenance: MaintenanceSubscription,
    /// The role that the client has been shown for its database, on a listener whose role can change.
    pub(crate) role: Option<ReportedRole>,
    pub(crate) refused_writes: RefusedWrites,
    pub(crate) fieldsets: crate::commands::fieldsets::Fieldsets,
    /// The probes that the client has sent to a Sentinel listener.
    pub(crate) handshake: Handshake,
}

/// A pending switch of a connection to another database.
#[derive(Clone, Debug)]
pub(crate) struct DatabaseSwitch {
    pub(crate) to: Arc<DatabaseState>,
    pub(crate) login: Login,
}

/// The mode set by `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, Default)]
struct ReplyMode {
    off: bool,
    /// This command's reply is not sent.
    skip: bool,
    /// The next command's reply is not sent.
    skip_next: bool,
}

impl Session {
    /// Creates the session of a new connection.
    pub(crate) fn new(client: Registration, accounts: &Accounts) -> Session {
        let login = accounts.newcomer(client.client().address.ip());
        show(client.client(), &login);
        Session {
            client,
            login,
            users: accounts.version(),
            open: None,
            must_log_in: false,
            protocol: Protocol::Resp2,
            db_index: 0,
            manner: ExecutionMode::default(),
            silence: ReplyMode::default(),
            written: Vec::new(),
            subscriptions: None,
            transaction: None,
            watches: None,
            executes: false,
            monitoring: None,
            tracking: None,
            moves: None,
            key: None,
            reads: SessionReads::default(),
            sync_options: SyncOptions::default(),
            replica: None,
            listener: Arc::default(),
            maintenance: MaintenanceSubscription::Off,
            fieldsets: crate::commands::fieldsets::Fieldsets::default(),
            role: None,
            refused_writes: RefusedWrites::None,
            handshake: Handshake::default(),
        }
    }

    /// Records that a listener other than the default one accepted the connection.
    pub(crate) fn set_listener(&mut self, listener: Arc<Listener>) {
        self.listener = listener;
    }

    /// The listener that accepted the connection.
    pub(crate) fn listener(&self) -> &Arc<Listener> {
        &self.listener
    }

    /// The subscription made with `CLIENT MAINT_NOTIFICATIONS`.
    pub(crate) fn maintenance(&self) -> MaintenanceSubscription {
        self.maintenance
    }

    pub(crate) fn set_maintenance(&mut self, subscription: MaintenanceSubscription) {
        self.maintenance = subscription;
        let is_on = subscription != MaintenanceSubscription::Off;
        self.client()
            .set(ClientFlags::MAINT_NOTIFICATIONS, is_on && self.listener.kind == ListenerKind::Cluster);
    }

    /// Sets the idempotency key of the next command.
    pub(crate) fn set_key(&mut self, key: ScopedIdempotencyKey) {
        self.key = Some(key);
    }

    /// Takes the idempotency key of the next command.
    pub(crate) fn take_key(&mut self) -> Option<ScopedIdempotencyKey> {
        self.key.take()
    }

    /// Whether the client has set an idempotency key for its next command.
    pub(crate) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Makes the connection the link of a Redis replica.
    pub(crate) fn become_replica(&mut self, link: ReplicaSession) {
        self.client().set(ClientFlags::REPLICA, true);
        self.replica = Some(link);
    }

    /// The link, if the client is a Redis replica.
    #[inline]
    pub(crate) fn replica(&self) -> Option<&ReplicaSession> {
        self.replica.as_ref()
    }

    /// The options that the client has set with REPLCONF.
    pub(crate) fn sync_options(&mut self) -> &mut SyncOptions {
        &mut self.sync_options
    }

    /// The client's read level and session positions.
    pub(crate) fn reads(&self) -> &SessionReads {
        &self.reads
    }

    /// The effective read level: the connection's, else the user's, else `default`, which is the database's.
    pub(crate) fn read_level(&self, default: ReadLevel) -> ReadLevel {
        self.reads.level(self.configured_read_level(default))
    }

    /// The read level without the connection's choice: the user's, else `default`.
    pub(crate) fn configured_read_level(&self, default: ReadLevel) -> ReadLevel {
        self.account().reads.unwrap_or(default)
    }

    /// Mutable access to the client's read level and session positions.
    pub(crate) fn reads_mut(&mut self) -> &mut SessionReads {
        &mut self.reads
    }

    /// The part of the connection's state that other connections can see.
    pub(crate) fn client(&self) -> &Arc<ConnectedClient> {
        self.client.client()
    }

    /// The id of the connection, unique in the cluster.
    pub(crate) fn id(&self) -> u64 {
        self.client().id
    }

    /// Whether the connection has the permissions of its user.
    pub(crate) fn authenticated(&self) -> bool {
        self.login.is_proven() || self.open.is_some()
    }

    pub(crate) fn login(&self) -> &Login {
        &self.login
    }

    /// The connection's current user.
    pub(crate) fn account(&self) -> &Arc<UserAccount> {
        self.login.account()
    }

    /// Records client activity as a use of its user, if the connection is authenticated.
    pub(crate) fn note_use(&self) {
        if self.authenticated() {
            self.account().note_use();
        }
    }

    /// Replaces the login, which may be an unauthenticated one.
    pub(crate) fn log_in(&mut self, login: Login) {
        show(self.client(), &login);
        (self.login, self.open) = (login, None);
        self.note_use();
    }

    /// Schedules a switch to another database after the current command. The current login applies until then.
    pub(crate) fn move_to(&mut self, to: Arc<DatabaseState>, login: Login) {
        self.moves = Some(DatabaseSwitch { to, login });
    }

    /// The database that the connection is about to switch to.
    pub(crate) fn destination(&self) -> Option<&Arc<DatabaseState>> {
        self.moves.as_ref().map(|switch| &switch.to)
    }

    /// Takes the pending database switch, if any.
    pub(crate) fn take_move(&mut self) -> Option<DatabaseSwitch> {
        self.moves.take()
    }

    /// Drops the state that belongs to the old database, and logs in to another one.
    pub(crate) fn enter(&mut self, clients: &ClientRegistry, login: Login) {
        self.subscriptions = None;
        self.tracking = None;
        self.monitoring = None;
        self.client().set(ClientFlags::MONITOR, false);
        self.take_transaction();
        self.role = None;
        self.written.clear();
        self.key = None;
        self.reads.forget();
        self.client().set(ClientFlags::READONLY, false);
        self.must_log_in = !login.is_proven();
        self.log_in(login);
        clients.take_over(self.client());
        // The user may have changed in the meantime, so force a check before the next command.
        self.users = u64::MAX;
    }

    /// Applies changes to the connection's user. Returns false if the connection must be closed as a result.
    pub(crate) fn follow_users(&mut self, users: &Users) -> bool {
        if self.users == users.version() {
            return true;
        }
        let accounts = users.load();
        self.users = accounts.version();
        let from = self.client().address.ip();
        let Some(login) = accounts.renew(&self.login, from) else { return false };
        show(self.client(), &login);
        self.open = if !login.is_proven() && !self.must_log_in { accounts.verify_open(from) } else { None };
        self.login = login;
        !self.client().is_leaving()
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client().set_protocol(protocol);
        // A RESP2 client would take a push for a reply.
        if protocol == Protocol::Resp2 {
            self.set_maintenance(MaintenanceSubscription::Off);
        }
    }

    /// The logical database chosen with `SELECT`.
    pub(crate) fn db_index(&self) -> u8 {
        self.db_index
    }

    pub(crate) fn select(&mut self, db_index: u8) {
        debug_assert!(db_index < DB_COUNT);
        self.db_index = db_index;
        self.client().set_db_index(db_index);
    }

    /// The connection's subscriptions, created by `make` on first use.
    pub(crate) fn subscriptions(
        &mut self,
        make: impl FnOnce(Arc<ConnectedClient>) -> ClientSubscriptions,
    ) -> &mut ClientSubscriptions {
        let client = Arc::clone(self.client());
        self.subscriptions.get_or_insert_with(|| Box::new(make(client)))
    }

    /// The connection's subscriptions, if a leader change may affect them.
    pub(crate) fn subscriptions_by_leader(&mut self) -> Option<&mut ClientSubscriptions> {
        self.subscriptions.as_deref_mut().filter(|own| own.follows_leaders())
    }

    /// Puts the connection into MONITOR mode.
    pub(crate) fn monitor(&mut self, monitoring: MonitorGuard) {
        self.monitoring = Some(monitoring);
        self.client().set(ClientFlags::MONITOR, true);
    }

    /// The connection's client tracking state, created by `make` on first use.
    pub(crate) fn begin_tracking(
        &mut self,
        make: impl FnOnce(Arc<ConnectedClient>) -> tracking::TrackingGuard,
    ) -> &Arc<TrackedClient> {
        let client = Arc::clone(self.client());
        self.tracking.get_or_insert_with(|| Box::new(make(client))).tracked()
    }

    /// The connection's client tracking state, if tracking is on.
    pub(crate) fn tracked(&self) -> Option<&Arc<TrackedClient>> {
        self.tracking.as_ref().map(|own| own.tracked()).filter(|tracked| tracked.is_on())
    }

    /// Whether the client may cache the keys that the next command reads.
    pub(crate) fn remembers(&self) -> bool {
        self.tracking.as_ref().is_some_and(|own| own.tracked().remembers())
    }

    /// Registers commands that are about to be sent as in flight, for client tracking. They read the keys `reads` and,
    /// if `scripts` is set, any keys that their scripts read.
    pub(crate) fn begin_flight(&self, reads: Vec<Bytes>, scripts: bool) -> Option<InFlightGuard> {
        self.tracking.as_ref()?.begin(reads, scripts)
    }

    /// Clears the CLIENT CACHING flag after the command that it applied to. The flag survives CLIENT subcommands, and
    /// in a transaction it lasts until EXEC.
    pub(crate) fn end_caching(&self, command: Option<Command>) {
        let is_client = || command.is_some_and(|command| command.spec().parent() == Some("CLIENT"));
        if let Some(tracked) = self.tracked()
            && !is_client()
            && self.transaction.is_none()
        {
            tracked.set_caching(false);
        }
    }

    /// Whether the connection may receive push messages.
    pub(crate) fn receives_pushes(&self) -> bool {
        self.subscriptions.is_some() || self.tracking.is_some()
    }

    /// Whether the connection is restricted to subscription commands: in RESP2, messages could be mistaken for
    /// replies.
    pub(crate) fn only_subscribes(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.as_ref().is_some_and(|own| own.len() > 0)
    }

    /// Takes the messages that the connection has published to itself. They are sent after the reply.
    pub(crate) fn take_messages(&self) -> Vec<u8> {
        self.subscriptions.as_ref().map(|own| own.take_messages()).unwrap_or_default()
    }

    /// The shards that the connection has sent writes to.
    pub(crate) fn written(&self) -> Vec<ShardId> {
        self.written.clone()
    }

    pub(crate) fn note_write(&mut self, shard: ShardId) {
        if let Err(position) = self.written.binary_search(&shard) {
            self.written.insert(position, shard);
        }
    }

    /// Starts a transaction (MULTI). Returns false if one is already open.
    pub(crate) fn begin_transaction(&mut self) -> bool {
        let begins = self.transaction.is_none();
        if begins {
            // A pending idempotency key applies to the whole transaction.
            self.transaction = Some(Box::new(Transaction::under(self.key.take(), self.account())));
            self.client().set(ClientFlags::MULTI, true);
            self.client().set_queued(Some(QueuedSize::default()));
        }
        begins
    }

    /// The commands of the open transaction.
    pub(crate) fn queued(&self) -> &[QueuedCommand] {
        self.transaction.as_deref().map_or(&[], Transaction::queued)
    }

    /// The open transaction, if any.
    pub(crate) fn transaction(&mut self) -> Option<&mut Transaction> {
        self.transaction.as_deref_mut()
    }

    /// Publishes the size of the transaction's queue for `CLIENT LIST`.
    pub(crate) fn show_transaction(&self) {
        let size = self
            .transaction
            .as_ref()
            .map(|transaction| QueuedSize { commands: transaction.len(), bytes: transaction.bytes() });
        self.client().set_queued(size);
    }

    /// Leaves MULTI and returns the transaction.
    pub(crate) fn take_transaction(&mut self) -> Option<Transaction> {
        self.client().set(ClientFlags::MULTI, false);
        self.client().set_queued(None);
        self.transaction.take().map(|transaction| *transaction)
    }

    /// Whether the next EXEC depends on watched keys.
    pub(crate) fn is_watching(&self) -> bool {
        self.watches.is_some()
    }

    /// The watches that the next EXEC depends on.
    pub(crate) fn watches(&mut self, db: &DatabaseState) -> &Arc<Mutex<Watches>> {
        self.watches.get_or_insert_with(|| Arc::new(Mutex::new(Watches::new(db))))
    }

    /// Takes the watches, which end when they are dropped.
    pub(crate) fn take_watches(&mut self) -> Option<Arc<Mutex<Watches>>> {
        self.watches.take().inspect(|_| self.client().set_watched(0))
    }

    /// Whether the commands of a transaction are being executed.
    pub(crate) fn executes(&self) -> bool {
        self.executes
    }

    pub(crate) fn set_executes(&mut self, executes: bool) {
        self.executes = executes;
    }

    /// The flags that the connection's commands are executed with.
    pub(crate) fn manner(&self) -> ExecutionMode {
        ExecutionMode { counts_receivers: true, ..self.manner }
    }

    /// Accepts calls that Redis rejects but Upstash allows.
    pub(crate) fn be_lenient(&mut self) {
        self.manner.lenient = true;
    }

    /// Sets the attempt that the next commands belong to.
    pub(crate) fn set_attempt(&mut self, attempt: Option<Attempt>) {
        self.manner.attempt = attempt;
    }

    pub(crate) fn set_no_touch(&mut self, on: bool) {
        self.manner.untouched = on;
        self.client().set(ClientFlags::NO_TOUCH, on);
    }

    pub(crate) fn set_no_evict(&mut self, on: bool) {
        self.client().set(ClientFlags::NO_EVICT, on);
    }

    /// `CLIENT REPLY ON` and `OFF`.
    pub(crate) fn set_replies(&mut self, on: bool) {
        self.silence.off = !on;
        if on {
            self.silence.skip = false;
        }
    }

    /// `CLIENT REPLY SKIP`.
    pub(crate) fn skip_next_reply(&mut self) {
        self.silence.skip_next = !self.silence.off;
    }

    /// Ends a command and returns whether its reply is sent. Called after a local command has run, or when any other
    /// is dispatched.
    pub(crate) fn finish_command(&mut self) -> bool {
        let silent = self.silence.off || self.silence.skip;
        self.begin_skip();
        !silent
    }

    /// Makes a pending `CLIENT REPLY SKIP` take effect.
    pub(crate) fn begin_skip(&mut self) {
        self.silence.skip = std::mem::take(&mut self.silence.skip_next);
    }

    /// Resets the session to that of a new connection, except for its login.
    pub(crate) fn reset(&mut self) {
        self.select(0);
        self.set_no_touch(false);
        self.set_no_evict(false);
        drop(std::mem::take(&mut self.fieldsets));
        // A skip of the current command's reply still applies.
        self.silence = ReplyMode { skip: self.silence.skip, ..ReplyMode::default() };
        self.subscriptions = None;
        self.tracking = None;
        self.key = None;
        self.reads.choose(None);
        self.client().set(ClientFlags::READONLY, false);
        // The protocol can change now, because no more push messages are encoded in the old one.
        self.set_protocol(Protocol::Resp2);
        self.take_transaction();
        self.monitoring = None;
        self.client().set(ClientFlags::MONITOR, false);
        self.client().set_name(&[]);
    }

    /// Whether the client is logged in, and the rules of its user allow a command, given with its arguments.
    pub(crate) fn may_call(&self, call: &[&[u8]]) -> bool {
        let is_allowed = |(command, name)| self.account().rules.check(command, call, name).is_ok();
        self.authenticated() && meridian_command::resolve(call).is_ok_and(is_allowed)
    }
}

/// Mirrors the login in the `ConnectedClient`, where other connections can see it.
fn show(client: &ConnectedClient, login: &Login) {
    client.set_account(Arc::clone(login.account()));
    client.set(ClientFlags::PROVEN, login.is_proven());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skip_silences_the_next_reply_only_and_off_all_until_on() {
        let registry = ClientRegistry::new();
        let address = "127.0.0.1:1".parse().expect("an address");
        let accounts = Users::new("").load();
        let account = Arc::clone(accounts.default_account());
        let mut session = Session::new(registry.register(address, address, -1, account), &accounts);
        assert!(session.finish_command());
        session.skip_next_reply();
        assert!(session.finish_command(), "CLIENT REPLY SKIP itself writes nothing");
        assert!(!session.finish_command());
        assert!(session.finish_command());
        session.set_replies(false);
        session.skip_next_reply();
        assert!(!session.finish_command());
        assert!(!session.finish_command());
        session.set_replies(true);
        assert!(session.finish_command());
        assert!(session.finish_command());
    }
}
