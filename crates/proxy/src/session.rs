//! What one connection has chosen and been granted.
//!
//! The session belongs to the connection's task alone. What others may see of it (`CLIENT LIST`) is mirrored in its
//! [`Client`], so everything that both know is set here.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{Command, Protocol, wire::ExecutionMode};
use meridian_topology::{ReadLevel, ShardId};

use crate::{
    DatabaseState,
    auth::users::{Account, Accounts, Login, LoginProof, Users},
    clients::{Client, ClientFlags, ClientRegistry, Registration},
    commands::SyncOptions,
    follower_read::level::SessionReads,
    idempotency::IdempotencyKey,
    listener::Listener,
    pubsub::ClientSubscriptions,
    stats::{held_keys::HeldKeysGuard, monitor::MonitorGuard},
    tracking::{self, InFlightGuard, TrackedClient},
    transaction::{Transaction, WatchedKey},
};

/// How many numbered databases `SELECT` knows.
pub(crate) const DB_COUNT: u8 = 16;

/// The state of a connection between commands.
#[derive(Debug)]
pub(crate) struct Session {
    client: Registration,
    login: Login,
    /// The version of the users that `login` is from.
    users: u64,
    /// There while `default` needs no password: as in Redis, a guest has its rights for that time.
    open: Option<LoginProof>,
    /// It was reset in another database. It has to log in even if `default` needs no password.
    must_log_in: bool,
    protocol: Protocol,
    db_index: u8,
    manner: ExecutionMode,
    silence: ReplyMode,
    /// The shards that the connection has sent writes to, in order.
    written: Vec<ShardId>,
    /// There since the first subscription.
    subscriptions: Option<Box<ClientSubscriptions>>,
    /// There between MULTI and EXEC.
    transaction: Option<Box<Transaction>>,
    watched: Vec<WatchedKey>,
    /// There while something is watched.
    held: Option<HeldKeysGuard>,
    /// A WATCH was refused or has failed: the next transaction must not run without it.
    has_missed_watch: bool,
    /// The commands of a transaction are being executed: none of them may wait.
    executes: bool,
    monitoring: Option<MonitorGuard>,
    /// There since the first CLIENT TRACKING ON.
    tracking: Option<Box<tracking::TrackingGuard>>,
    /// It has become a user of another database, and goes there next.
    moves: Option<DatabaseSwitch>,
    /// The idempotency key of the next command.
    key: Option<IdempotencyKey>,
    /// How it reads, and what it has seen.
    reads: SessionReads,
    /// What it has said with REPLCONF.
    wish: SyncOptions,
    /// The listener that it has come in by.
    listener: Arc<Listener>,
}

/// The way to another database.
#[derive(Clone, Debug)]
pub(crate) struct DatabaseSwitch {
    pub(crate) to: Arc<DatabaseState>,
    pub(crate) login: Login,
}

/// What `CLIENT REPLY` asked for.
#[derive(Clone, Copy, Debug, Default)]
struct ReplyMode {
    off: bool,
    /// This command's reply is not sent.
    skip: bool,
    /// The next command's reply is not sent.
    skip_next: bool,
}

impl Session {
    /// A session that has not spoken yet.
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
            watched: Vec::new(),
            held: None,
            has_missed_watch: false,
            executes: false,
            monitoring: None,
            tracking: None,
            moves: None,
            key: None,
            reads: SessionReads::default(),
            wish: SyncOptions::default(),
            listener: Arc::default(),
        }
    }

    /// It has come in by another listener than the usual one.
    pub(crate) fn set_listener(&mut self, listener: Arc<Listener>) {
        self.listener = listener;
    }

    /// The listener that it has come in by.
    pub(crate) fn listener(&self) -> &Arc<Listener> {
        &self.listener
    }

    /// The next command is executed under this idempotency key.
    pub(crate) fn set_key(&mut self, key: IdempotencyKey) {
        self.key = Some(key);
    }

    /// Takes the idempotency key of the next command.
    pub(crate) fn take_key(&mut self) -> Option<IdempotencyKey> {
        self.key.take()
    }

    /// What the client has said with REPLCONF.
    pub(crate) fn wish(&mut self) -> &mut SyncOptions {
        &mut self.wish
    }

    /// How the client reads, and what it has seen.
    pub(crate) fn reads(&self) -> &SessionReads {
        &self.reads
    }

    /// The level at which the client reads, where its database says `default`.
    pub(crate) fn read_level(&self, default: ReadLevel) -> ReadLevel {
        self.reads.level(self.account().reads.unwrap_or(default))
    }

    /// The same, to be changed.
    pub(crate) fn reads_mut(&mut self) -> &mut SessionReads {
        &mut self.reads
    }

    /// What others see of the connection.
    pub(crate) fn client(&self) -> &Arc<Client> {
        self.client.client()
    }

    /// The id of the connection, unique in the cluster.
    pub(crate) fn id(&self) -> u64 {
        self.client().id
    }

    /// Whether it may do what its user may.
    pub(crate) fn authenticated(&self) -> bool {
        self.login.is_proven() || self.open.is_some()
    }

    /// The user that it is.
    pub(crate) fn account(&self) -> &Arc<Account> {
        self.login.account()
    }

    /// The client has sent something.
    pub(crate) fn note_use(&self) {
        if self.authenticated() {
            self.account().note_use();
        }
    }

    /// Becomes a user, or a guest.
    pub(crate) fn log_in(&mut self, login: Login) {
        show(self.client(), &login);
        (self.login, self.open) = (login, None);
        self.note_use();
    }

    /// Goes to another database once the command is over. Until then it stays who it is.
    pub(crate) fn move_to(&mut self, to: Arc<DatabaseState>, login: Login) {
        self.moves = Some(DatabaseSwitch { to, login });
    }

    /// Where it goes, if it does.
    pub(crate) fn take_move(&mut self) -> Option<DatabaseSwitch> {
        self.moves.take()
    }

    /// Leaves everything behind that belongs to its database, and becomes a user of another.
    pub(crate) fn enter(&mut self, clients: &ClientRegistry, login: Login) {
        self.subscriptions = None;
        self.tracking = None;
        self.monitoring = None;
        self.client().set(ClientFlags::MONITOR, false);
        self.take_transaction();
        self.written.clear();
        self.key = None;
        self.reads.forget();
        self.client().set(ClientFlags::READONLY, false);
        self.must_log_in = !login.is_proven();
        self.log_in(login);
        clients.take_over(self.client());
        // Its user may have changed meanwhile: it is looked at before the next command.
        self.users = u64::MAX;
    }

    /// Takes over what has become of its user. False if the connection must not stay for it.
    pub(crate) fn follow_users(&mut self, users: &Users) -> bool {
        if self.users == users.version() {
            return true;
        }
        let accounts = users.load();
        self.users = accounts.version();
        let from = self.client().address.ip();
        let Some(login) = accounts.renew(&self.login, from) else { return false };
        show(self.client(), &login);
        self.open = accounts.verify_open(from).filter(|_| !login.is_proven() && !self.must_log_in);
        self.login = login;
        !self.client().is_leaving()
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.client().set_protocol(protocol);
    }

    /// The numbered database that commands go to.
    pub(crate) fn db_index(&self) -> u8 {
        self.db_index
    }

    pub(crate) fn select(&mut self, db_index: u8) {
        debug_assert!(db_index < DB_COUNT);
        self.db_index = db_index;
        self.client().set_db_index(db_index);
    }

    /// What the connection subscribes to; made by `make` the first time.
    pub(crate) fn subscriptions(
        &mut self,
        make: impl FnOnce(Arc<Client>) -> ClientSubscriptions,
    ) -> &mut ClientSubscriptions {
        let client = Arc::clone(self.client());
        self.subscriptions.get_or_insert_with(|| Box::new(make(client)))
    }

    /// Its subscriptions, if a change of leaders may end one of them.
    pub(crate) fn subscriptions_by_leader(&mut self) -> Option<&mut ClientSubscriptions> {
        self.subscriptions.as_deref_mut().filter(|own| own.follows_leaders())
    }

    /// The connection sees every command from now on.
    pub(crate) fn monitor(&mut self, monitoring: MonitorGuard) {
        self.monitoring = Some(monitoring);
        self.client().set(ClientFlags::MONITOR, true);
    }

    /// How the connection is told of changed keys; made by `make` the first time.
    pub(crate) fn begin_tracking(
        &mut self,
        make: impl FnOnce(Arc<Client>) -> tracking::TrackingGuard,
    ) -> &Arc<TrackedClient> {
        let client = Arc::clone(self.client());
        self.tracking.get_or_insert_with(|| Box::new(make(client))).tracked()
    }

    /// How the connection is told of changed keys, if it is.
    pub(crate) fn tracked(&self) -> Option<&Arc<TrackedClient>> {
        self.tracking.as_ref().map(|own| own.tracked()).filter(|tracked| tracked.is_on())
    }

    /// Whether the client may cache what the next command reads.
    pub(crate) fn remembers(&self) -> bool {
        self.tracking.as_ref().is_some_and(|own| own.tracked().remembers())
    }

    /// Commands are about to be sent: they read these keys, and those that their scripts do.
    pub(crate) fn begin_flight(&self, reads: Vec<Bytes>, scripts: bool) -> Option<InFlightGuard> {
        self.tracking.as_ref()?.begin(reads, scripts)
    }

    /// A command is over: what CLIENT CACHING has said, if it was said before it. It holds until EXEC.
    pub(crate) fn end_caching(&self, command: Option<Command>) {
        let is_client = command.is_some_and(|command| command.spec().parent() == Some("CLIENT"));
        if let Some(tracked) = self.tracked()
            && !is_client
            && self.transaction.is_none()
        {
            tracked.set_caching(false);
        }
    }

    /// Whether messages may come that answer no command.
    pub(crate) fn receives_pushes(&self) -> bool {
        self.subscriptions.is_some() || self.tracking.is_some()
    }

    /// Whether the connection may only subscribe and unsubscribe: in RESP2 messages could be taken for replies.
    pub(crate) fn only_subscribes(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.as_ref().is_some_and(|own| own.len() > 0)
    }

    /// Messages that the connection has sent to itself: they follow the reply.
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

    /// MULTI. False if there was one already.
    pub(crate) fn begin_transaction(&mut self) -> bool {
        let begins = self.transaction.is_none();
        if begins {
            // It is that of the whole transaction.
            self.transaction = Some(Box::new(Transaction::under(self.key.take())));
            self.client().set(ClientFlags::MULTI, true);
            self.client().set_queued(Some((0, 0)));
        }
        begins
    }

    /// What came since MULTI.
    pub(crate) fn transaction(&mut self) -> Option<&mut Transaction> {
        self.transaction.as_deref_mut()
    }

    /// Has others see how much is queued.
    pub(crate) fn show_transaction(&self) {
        let size = self.transaction.as_ref().map(|transaction| (transaction.len(), transaction.bytes()));
        self.client().set_queued(size);
    }

    /// Ends MULTI.
    pub(crate) fn take_transaction(&mut self) -> Option<Transaction> {
        self.client().set(ClientFlags::MULTI, false);
        self.client().set_queued(None);
        self.transaction.take().map(|transaction| *transaction)
    }

    /// The keys that EXEC depends on.
    pub(crate) fn watched(&self) -> &[WatchedKey] {
        &self.watched
    }

    /// Takes over what is watched from now on.
    pub(crate) fn set_watched(&mut self, watched: Vec<WatchedKey>, held: HeldKeysGuard) {
        self.held = Some(held);
        self.watched = watched;
    }

    /// Nothing is watched any more.
    pub(crate) fn take_watched(&mut self) -> Vec<WatchedKey> {
        self.client().set_watched(0);
        (self.held, self.has_missed_watch) = (None, false);
        std::mem::take(&mut self.watched)
    }

    /// A WATCH was refused or has failed. Counts until the keys are watched no more.
    pub(crate) fn miss_watch(&mut self) {
        self.has_missed_watch = true;
    }

    pub(crate) fn has_missed_watch(&self) -> bool {
        self.has_missed_watch
    }

    /// Whether the commands of a transaction are being executed.
    pub(crate) fn executes(&self) -> bool {
        self.executes
    }

    pub(crate) fn set_executes(&mut self, executes: bool) {
        self.executes = executes;
    }

    /// How its commands are executed.
    pub(crate) fn manner(&self) -> ExecutionMode {
        self.manner
    }

    /// Has calls answered that Redis refuses and Upstash does not.
    pub(crate) fn be_lenient(&mut self) {
        self.manner.lenient = true;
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

    /// Ends a command (after a local one has run, when any other is sent off) and says whether its reply is sent.
    pub(crate) fn finish_command(&mut self) -> bool {
        let silent = self.silence.off || self.silence.skip;
        self.begin_skip();
        !silent
    }

    /// What `CLIENT REPLY SKIP` has silenced begins now.
    pub(crate) fn begin_skip(&mut self) {
        self.silence.skip = std::mem::take(&mut self.silence.skip_next);
    }

    /// Makes the session as it was when the connection was opened, but for its login.
    pub(crate) fn reset(&mut self) {
        self.select(0);
        self.set_no_touch(false);
        self.set_no_evict(false);
        // That of the command at hand is still left out.
        self.silence = ReplyMode { skip: self.silence.skip, ..ReplyMode::default() };
        self.subscriptions = None;
        self.tracking = None;
        self.key = None;
        self.reads.choose(None);
        self.client().set(ClientFlags::READONLY, false);
        // Nobody sends messages in it any more.
        self.set_protocol(Protocol::Resp2);
        self.take_transaction();
        self.monitoring = None;
        self.client().set(ClientFlags::MONITOR, false);
        self.client().set_name(&[]);
    }
}

/// Lets others see who a client is.
fn show(client: &Client, login: &Login) {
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
