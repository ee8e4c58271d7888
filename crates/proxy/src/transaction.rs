//! Implements transactions on a connection: queues commands after MULTI, watches keys, and builds the request that
//! EXEC sends.
//!
//! Commands are planned when they are queued, so that a transaction that may not span shards is rejected early, and again at
//! EXEC, because the cluster map may have changed. The shard's commands become one record. Local commands run after
//! the shard has answered, and their replies are interleaved with the shard's in command order.

mod guards;
mod watch;

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use meridian_command::{
    Command, EngineCommand, Protocol, ProxyCommand, ReplyError, Route, Steps, acl::Denial, lookup,
    number::parse_i64, wire,
};
use meridian_router::{RoutingTable, needs_several_shards, plan::plan};
use meridian_topology::{DatabaseId, ShardId, Slot};

use crate::{
    DatabaseState,
    auth::users::UserAccount,
    idempotency::{IdempotencyEnvelope, ScopedIdempotencyKey},
    session::DB_COUNT,
    state::buffer_pool::BufferLease,
    tracking::{TrackedClient, TrackingMode, is_script, keys_read},
};
use watch::WatchedKey;
pub(crate) use watch::{Watches, watch};

/// Maximum size of the queued commands in bytes, the same as for a single request.
const QUEUE_BYTES_MAX: usize = 512 << 20;

/// The slots of a script that runs over several shards.
pub(crate) const ALL_SLOTS: &str = "0-16383";

/// The reply to EXEC after a command was rejected that Redis would reject too.
const PREVIOUS_ERRORS: ReplyError =
    ReplyError::new("EXECABORT Transaction discarded because of previous errors.");

const TOO_COSTLY_TO_CHECK: ReplyError = ReplyError::new(
    "EXECABORT Transaction discarded because of: its user has changed, and it is too large to check again",
);

/// Whether a command is queued inside MULTI, instead of running at once.
pub(crate) fn queues(command: Command) -> bool {
    use ProxyCommand as C;
    !matches!(command, Command::Proxy(C::Exec | C::Discard | C::Multi | C::Watch | C::Quit | C::Reset))
}

/// A command between MULTI and EXEC.
#[derive(Debug)]
pub(crate) struct QueuedCommand {
    pub(crate) command: Command,
    /// The whole call, name first.
    pub(crate) words: Vec<Vec<u8>>,
    /// The number of words in the command name: two for a subcommand.
    pub(crate) name: usize,
    /// Set if the user has lost the permission since queueing. The command then returns an error and is not executed.
    pub(crate) denied: Option<Denial>,
}

impl QueuedCommand {
    /// The call as slices, the form that handlers take.
    pub(crate) fn words(&self) -> Vec<&[u8]> {
        self.words.iter().map(Vec::as_slice).collect()
    }
}

/// The state of a transaction between MULTI and EXEC.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    queued: Vec<QueuedCommand>,
    /// An `EXEC-IF` for each condition of EXEC. They run first, and have no replies.
    guards: Vec<QueuedCommand>,
    bytes: usize,
    /// The shard that the commands queued so far go to.
    shard: Option<ShardId>,
    /// The error that EXEC will return, set by the first rejected command.
    refusal: Option<ReplyError>,
    /// The idempotency key of the whole transaction.
    key: Option<ScopedIdempotencyKey>,
    /// For cluster clients: the slot of the first queued key, and whether any key has another slot.
    slot: Option<Slot>,
    crosses_slots: bool,
    /// The revision of the user whose rules the queued commands have been checked against.
    checked_for: Option<Arc<UserAccount>>,
    /// Charges the queue to the database's buffer pool. Created with the first command.
    lease: Option<BufferLease>,
}

/// A transaction ready to be sent.
#[derive(Debug)]
pub(crate) struct PreparedTransaction {
    /// The index of the link to the target shard. `None` if no shard is involved.
    pub(crate) link: Option<usize>,
    /// The encoded watched keys, which the shard checks first.
    pub(crate) conditions: Vec<u8>,
    /// The records for the shard.
    pub(crate) records: Vec<u8>,
    /// The commands, in order.
    pub(crate) queued: Vec<QueuedCommand>,
    /// Set if the transaction runs under an idempotency key.
    pub(crate) once: Option<IdempotencyEnvelope>,
    /// The transaction neither writes nor watches keys, so it bypasses the Raft log.
    pub(crate) only_reads: bool,
    /// It needs other shards besides that of `link`.
    pub(crate) crosses: bool,
    _lease: Option<BufferLease>,
}

impl PreparedTransaction {
    /// The mode of its record, from that of the connection. Only a script needs a trial.
    pub(crate) fn manner(&self, manner: wire::ExecutionMode) -> wire::ExecutionMode {
        let has_script = || wire::commands(&self.records).any(is_script);
        wire::ExecutionMode { is_trial: manner.is_trial && has_script(), ..manner }
    }

    /// Whether this process answers any command other than a PUBLISH: a local or a denied one.
    pub(crate) fn has_local(&self) -> bool {
        let is_local = |queued: &QueuedCommand| match queued.command {
            Command::Proxy(ProxyCommand::Publish | ProxyCommand::Spublish) | Command::Engine(_) => {
                queued.denied.is_some()
            }
            Command::Proxy(_) => true,
        };
        self.queued.iter().any(is_local)
    }

    /// Whether any command writes.
    fn writes(&self) -> bool {
        let writes = |queued: &QueuedCommand| matches!(queued.command, Command::Engine(command) if command.spec().is_write());
        self.queued.iter().any(writes)
    }

    /// Whether any command is one that shards execute.
    pub(crate) fn has_engine(&self) -> bool {
        self.queued.iter().any(|queued| matches!(queued.command, Command::Engine(_)))
    }

    /// The keys that the client may cache, and whether scripts may read more. A queued CLIENT CACHING applies to all
    /// commands after it. `tracked` is the client's tracking state; with `None` all reads count.
    pub(crate) fn reads(&self, tracked: Option<&TrackedClient>) -> (Vec<Bytes>, bool) {
        let mode = tracked.map_or(TrackingMode::ON, |tracked| tracked.mode());
        let mut remembers = tracked.is_none_or(TrackedClient::remembers);
        let mut reads = Vec::new();
        let mut scripts = false;
        for queued in &self.queued {
            match queued.command {
                Command::Proxy(ProxyCommand::ClientCaching) => {
                    let yes = queued.words.last().is_some_and(|word| word.eq_ignore_ascii_case(b"yes"));
                    remembers = if yes {
                        remembers || mode.contains(TrackingMode::OPTIN)
                    } else {
                        remembers && !mode.contains(TrackingMode::OPTOUT)
                    };
                }
                Command::Engine(command) if remembers => {
                    reads.extend(keys_read(command, &queued.words()));
                    scripts |= is_script(command);
                }
                _ => {}
            }
        }
        (reads, scripts)
    }
}

/// The session settings with which a transaction's commands are encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TransactionContext {
    pub(crate) database: DatabaseId,
    pub(crate) db_index: u8,
    pub(crate) protocol: Protocol,
    pub(crate) manner: wire::ExecutionMode,
    /// A MONITOR client may be connected to this process.
    pub(crate) monitored: bool,
    /// The transaction may span shards.
    pub(crate) crosses: bool,
}

impl Transaction {
    /// Creates an empty transaction with an optional idempotency key.
    pub(crate) fn under(key: Option<ScopedIdempotencyKey>, account: &Arc<UserAccount>) -> Transaction {
        Transaction { key, checked_for: Some(Arc::clone(account)), ..Transaction::default() }
    }

    /// Builds the request that EXEC sends. The idempotency key, if any, is attached only if the transaction writes.
    ///
    /// # Errors
    /// Fails like [`Transaction::prepare`], and if the cluster format is too old for idempotency keys.
    pub(crate) fn prepare_once(
        mut self,
        watched: &[WatchedKey],
        table: &RoutingTable,
        setting: TransactionContext,
        account: &Arc<UserAccount>,
        db: &DatabaseState,
    ) -> Result<PreparedTransaction, ReplyError> {
        self.check(account);
        let key = self.key.take();
        let mut prepared = self.prepare(watched, table, setting, account)?;
        if let Some(key) = key
            && prepared.writes()
        {
            prepared.once = Some(IdempotencyEnvelope::new(key, db));
        }
        let reads = |command: EngineCommand| !command.spec().is_write();
        // Outside the log, it could not claim a lock, and a script in it could not stray.
        prepared.only_reads = prepared.conditions.is_empty()
            && !setting.crosses
            && wire::commands(&prepared.records).all(reads);
        Ok(prepared)
    }

    /// Records the slot of a command that is about to be queued.
    pub(crate) fn note_slot(&mut self, slot: Option<Slot>) {
        let Some(slot) = slot else { return };
        self.crosses_slots |= *self.slot.get_or_insert(slot) != slot;
    }

    /// The common slot of the queued commands, or `None` if none has keys.
    ///
    /// # Errors
    /// Fails with `CROSSSLOT` if they use several slots.
    pub(crate) fn slot(&self) -> Result<Option<Slot>, ReplyError> {
        if self.crosses_slots { Err(ReplyError::CROSS_SLOT) } else { Ok(self.slot) }
    }

    /// The queued commands.
    pub(crate) fn queued(&self) -> &[QueuedCommand] {
        &self.queued
    }

    /// How many commands are queued.
    pub(crate) fn len(&self) -> usize {
        self.queued.len()
    }

    /// The size of the queued commands in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a command was rejected, so that EXEC will abort.
    pub(crate) fn has_failed(&self) -> bool {
        self.refusal.is_some()
    }

    /// Marks the transaction as failed, so that EXEC returns Redis's generic `EXECABORT` error.
    pub(crate) fn fail(&mut self) {
        self.refusal.get_or_insert(PREVIOUS_ERRORS);
    }

    /// Queues a command. If it is rejected for a reason that Redis does not have, EXEC repeats the reason, because
    /// many client libraries show their users only the reply to EXEC.
    ///
    /// # Errors
    /// Fails if the transaction would span shards without `crosses`, or exceeds a size or memory limit. EXEC will then abort.
    pub(crate) fn queue(
        &mut self,
        queued: QueuedCommand,
        table: &RoutingTable,
        db: &DatabaseState,
        crosses: bool,
    ) -> Result<(), ReplyError> {
        let taken = self.try_queue(queued, table, db, crosses);
        match &taken {
            Ok(()) => {}
            Err(error) if *error == ReplyError::OUT_OF_MEMORY => self.fail(),
            Err(error) => {
                self.refusal.get_or_insert_with(|| error.aborting_transaction());
            }
        }
        taken
    }

    fn try_queue(
        &mut self,
        queued: QueuedCommand,
        table: &RoutingTable,
        db: &DatabaseState,
        crosses: bool,
    ) -> Result<(), ReplyError> {
        let database = db.id;
        let unless_crossing =
            |error| if crosses && needs_several_shards(&error) { Ok(None) } else { Err(error) };
        if let Command::Engine(command) = queued.command
            && let Some((link, _)) = link_of(command, &queued, table, database).or_else(unless_crossing)?
        {
            let shard = table.link(link).shard();
            // Like Redis, reject any command when out of memory, because the queue itself takes memory.
            if table.link(link).is_memory_full() {
                db.stats.maxmemory_refusals.fetch_add(1, Ordering::Relaxed);
                return Err(ReplyError::OUT_OF_MEMORY);
            }
            if !crosses
                && *self.shard.get_or_insert(shard) != shard
                && !self.has_moved_to(shard, table, database)
            {
                return Err(ReplyError::TRANSACTION_OVER_SHARDS);
            }
        }
        let bytes = queued.words.iter().map(|word| word.len() + size_of::<Vec<u8>>()).sum::<usize>();
        self.bytes += bytes;
        if self.bytes > QUEUE_BYTES_MAX {
            return Err(ReplyError::from_text(format!(
                "ERR the transaction is too large: the limit of queued commands is {QUEUE_BYTES_MAX} bytes"
            )));
        }
        let lease = self.lease.get_or_insert_with(|| db.stats.pools.requests.lease());
        lease.grow(bytes + size_of::<QueuedCommand>())?;
        self.queued.push(queued);
        Ok(())
    }

    /// Whether all queued commands now go to `shard`, which then becomes the transaction's shard. Slots may have
    /// moved since the first command was queued.
    fn has_moved_to(&mut self, shard: ShardId, table: &RoutingTable, database: DatabaseId) -> bool {
        let goes_there = |queued: &QueuedCommand| match queued.command {
            Command::Engine(command) => link_of(command, queued, table, database)
                .is_ok_and(|planned| planned.is_none_or(|(link, _)| table.link(link).shard() == shard)),
            Command::Proxy(_) => true,
        };
        let has_moved = self.queued.iter().all(goes_there);
        if has_moved {
            self.shard = Some(shard);
        }
        has_moved
    }

    /// Marks the queued commands that the user is no longer permitted to run. The check cannot yield, so the transaction
    /// fails if it takes too many steps.
    pub(crate) fn check(&mut self, account: &Arc<UserAccount>) {
        if self.checked_for.replace(Arc::clone(account)).is_some_and(|before| Arc::ptr_eq(&before, account)) {
            return;
        }
        let mut steps = Steps::for_patterns(self.queued.iter().map(|queued| queued.words.len()).sum());
        for queued in &mut self.queued {
            let words = queued.words();
            // A replica runs a script in its read-only form, but the rules are about the command that was sent.
            let sent = if queued.command.spec().route == Route::Script { lookup(words[0]) } else { None };
            queued.denied = if account.is_unrestricted() {
                None
            } else {
                account.rules.recheck(sent.unwrap_or(queued.command), &words, queued.name, &mut steps).err()
            };
            if steps.is_exhausted() {
                self.refusal.get_or_insert(TOO_COSTLY_TO_CHECK);
                return;
            }
        }
    }

    /// Builds the request that EXEC sends.
    ///
    /// # Errors
    /// Fails with `EXECABORT` if a command was rejected, or with another error if no single shard can execute the
    /// transaction.
    fn prepare(
        mut self,
        watched: &[WatchedKey],
        table: &RoutingTable,
        mut setting: TransactionContext,
        account: &UserAccount,
    ) -> Result<PreparedTransaction, ReplyError> {
        if let Some(refusal) = self.refusal {
            return Err(refusal);
        }
        let mut shards = TransactionShards { link: None, may_cross: setting.crosses, crosses: false };
        let mut conditions = Vec::new();
        for watched in watched {
            let index = table.owner(setting.database, meridian_topology::slot_of(&watched.key));
            let index = index.ok_or(ReplyError::NO_MAP)?;
            // If the key has moved, its new shard has not watched it. Marker 0 matches no watch, so EXEC returns
            // nil, wherever the other keys are.
            let stays = table.link(index).shard() == watched.link.shard();
            if stays {
                shards.add(index)?;
            }
            watched.encode_condition(stays, &mut conditions);
        }
        let mut records = Vec::new();
        let mut anywhere = false;
        for queued in self.guards.iter().chain(&self.queued).filter(|queued| queued.denied.is_none()) {
            let command = match queued.command {
                Command::Engine(command) => command,
                Command::Proxy(command) => {
                    setting.anticipate_local_command(command, &queued.words());
                    continue;
                }
            };
            let planned = shards.plan(command, queued, table, setting.database)?;
            let words = queued.words();
            let mut args = words[queued.name..].to_vec();
            let added;
            match &planned {
                Some((index, first)) => {
                    shards.add(*index)?;
                    if let Some(first) = first {
                        added = account.granted(command.spec().route, first, setting.monitored);
                        // Each script carries a copy of its user's rules.
                        if let Some(lease) = &mut self.lease {
                            lease.grow(added.len()).map_err(|error| error.aborting_transaction())?;
                        }
                        args.insert(0, &added);
                    }
                }
                None => anywhere = true,
            }
            let head = wire::Head { command, protocol: setting.protocol, db_index: setting.db_index };
            let start = records.len();
            wire::encode(&mut records, head, args.into_iter());
            setting.manner.finish(&mut records, start);
        }
        let TransactionShards { mut link, crosses, .. } = shards;
        if link.is_none() && (anywhere || !conditions.is_empty()) {
            link = Some(table.owners(setting.database).next().ok_or(ReplyError::NO_MAP)?);
        }
        Ok(PreparedTransaction {
            link,
            conditions,
            records,
            queued: self.queued,
            once: None,
            only_reads: false,
            crosses,
            _lease: self.lease,
        })
    }
}

impl TransactionContext {
    /// Anticipates the effect of a queued local command (SELECT, HELLO) on the commands after it.
    pub(crate) fn anticipate_local_command(&mut self, command: ProxyCommand, words: &[&[u8]]) {
        let first = words.get(1).copied().and_then(parse_i64);
        match (command, first) {
            (ProxyCommand::Select, Some(number)) => {
                let db_index = u8::try_from(number).ok().filter(|db_index| *db_index < DB_COUNT);
                self.db_index = db_index.unwrap_or(self.db_index);
            }
            (ProxyCommand::Hello, Some(2)) => self.protocol = Protocol::Resp2,
            (ProxyCommand::Hello, Some(3)) => self.protocol = Protocol::Resp3,
            _ => {}
        }
    }
}

/// The shards that the commands and the watched keys of a transaction need.
struct TransactionShards {
    /// The link to the first.
    link: Option<usize>,
    may_cross: bool,
    /// There are others.
    crosses: bool,
}

impl TransactionShards {
    fn add(&mut self, link: usize) -> Result<(), ReplyError> {
        self.crosses |= *self.link.get_or_insert(link) != link;
        if self.crosses && !self.may_cross { Err(ReplyError::TRANSACTION_OVER_SHARDS) } else { Ok(()) }
    }

    /// Like [`link_of`]. A command that needs several shards and may have them gets the first.
    fn plan(
        &mut self,
        command: EngineCommand,
        queued: &QueuedCommand,
        table: &RoutingTable,
        database: DatabaseId,
    ) -> Result<Option<(usize, Option<String>)>, ReplyError> {
        match link_of(command, queued, table, database) {
            Err(error) if self.may_cross && needs_several_shards(&error) => {
                self.crosses = true;
                let link = table.owners(database).next().ok_or(ReplyError::NO_MAP)?;
                Ok(Some((link, is_script(command).then(|| ALL_SLOTS.to_owned()))))
            }
            planned => planned,
        }
    }
}

/// Plans a command. Returns its link and the extra first argument for the shard, if any: the last slot of the range
/// for a scan, the shard's slots for a script. `None`: the command has no keys, so any shard can run it.
fn link_of(
    command: EngineCommand,
    queued: &QueuedCommand,
    table: &RoutingTable,
    database: DatabaseId,
) -> Result<Option<(usize, Option<String>)>, ReplyError> {
    let words = queued.words();
    let spec = command.spec();
    let planned = plan(spec, &words, queued.name, table, database)?;
    let link = planned.link().ok_or(ReplyError::TRANSACTION_OVER_SHARDS)?;
    let argument = planned.into_argument();
    let is_keyless = || !spec.keys.is_empty() && spec.key_positions(&words).is_ok_and(|keys| keys.is_empty());
    Ok(if argument.is_none() && is_keyless() { None } else { Some((link, argument)) })
}
