//! One client's commands: gates and plans them, sends them to the shards, hands out replies in order.
//!
//! How the commands come is not known here ([`requests`]); clients that speak RESP are served by [`socket`], others by
//! way of a [`Caller`].
//! What has come at once travels together ([`building`]); the replies are put in order and written by whoever
//! completes them ([`output`]). The task itself reads on meanwhile, up to a bound. A command whose answer needs more
//! than one step (WAIT, INFO, FLUSHDB over shards) waits for all before it and holds up all behind it.

mod all_shards;
mod assembly;
mod backlog;
mod batch;
mod batch_builder;
mod blocking;
mod caller;
mod end_scripts;
mod exec;
mod follower_read;
mod for_shards;
mod output;
mod random_key;
mod requests;
mod scan;
mod script_report;
mod socket;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{Args, Command, ProxyCommand, ReplyError, acl::Denial};
use meridian_resp::Limits;
use meridian_rt::clock::Instant;
use meridian_topology::{Format, ReadLevel};
use smallvec::SmallVec;

use crate::{
    Settings, Shared,
    admission::{
        audit::{self, Record},
        gate::{self, Call, Refusal},
        paused::Paused,
        quota::Role,
    },
    auth::acl_log::{Place, Reason, Subject},
    clients::{Buffers, ClientFlags, Registration},
    commands::{self, Outcome},
    connection::output_limit::OutputGuard,
    session::{Move, Session},
    stats::diagnostics::Observed,
    transaction::{Prepared, queues, unwatch},
};
pub(crate) use assembly::split_reply;
use backlog::{Backlog, Verdict};
use batch_builder::{Building, Terms};
use blocking::Blocking;
pub use caller::{Caller, Calls, Login, Unanswered};
pub(crate) use output::Output;
use requests::Requests;
pub(crate) use socket::run;

/// Bytes that a read asks for, unless a large command is known to be coming.
const READ: usize = 16 << 10;
/// And at most.
const READ_MAX: usize = 1 << 20;
/// Commands are sent when so many bytes of them have gathered, although more are there.
const BATCH_BYTES: usize = 1 << 20;
/// Or so many commands, fewer if the replies are expected to weigh more than this together.
const BATCH_COMMANDS: usize = 256;
const BATCH_REPLY_BYTES: usize = 4 << 20;

/// Words of a call with a late reply that are kept for the log of slow calls.
const SLOW_WORDS: usize = 64;

/// What executes the commands of one client.
struct Connection {
    session: Session,
    shared: Arc<Shared>,
    settings: Arc<Settings>,
    building: Building,
    /// The router's version that `building` was made with.
    version: u64,
    output: Arc<Output>,
    guard: OutputGuard,
    backlog: Backlog,
    /// The next command need not wait for the end of a pause.
    passes: bool,
    /// The command at hand was held by a pause, and has counted for the limits of its database already.
    was_held: bool,
    /// All commands before the one at hand are answered.
    is_settled: bool,
    /// The command at hand is in the audit log, or refused because it cannot be.
    recorded: Option<Result<(), ReplyError>>,
    /// Until when commands wait for the users to be confirmed, if they are not.
    unconfirmed: Option<Instant>,
}

/// Tells when a connection has kept its thread for long enough.
#[derive(Default)]
struct TimeSlice {
    commands: u32,
    since: Option<Instant>,
}

impl TimeSlice {
    const LENGTH: Duration = Duration::from_millis(5);
    /// The clock is read once in so many commands.
    const STRIDE: u32 = 8;

    fn is_over(&mut self) -> bool {
        self.commands += 1;
        self.commands.is_multiple_of(Self::STRIDE)
            && self.since.get_or_insert_with(Instant::now).elapsed() > Self::LENGTH
    }
}

/// What came of one command.
enum Step {
    Taken,
    /// The reply comes later, from something that is neither one shard's answer nor a merge of several.
    Pending {
        command: Command,
        reply: BoxFuture<'static, Vec<u8>>,
        /// It goes out even if the client wants no replies.
        push: bool,
        /// The first words of the call.
        words: Vec<Vec<u8>>,
        /// Keys that the client may cache once it has the reply.
        reads: Vec<Bytes>,
    },
    /// Keys are to be watched before anything else is executed.
    Watch(Vec<Vec<u8>>),
    /// A transaction in which commands of this process stand between those of a shard.
    Exec(Box<Prepared>),
    /// A command that may have to wait for another client's.
    Block(Box<Blocking>),
    /// The command at hand may have to wait for the end of a pause; it will be taken again.
    Held(Paused),
    /// The client has become a user of another database.
    Move(Move),
    /// The command at hand has to be in the audit log first; it will be looked at again.
    Record(Record),
    /// The command at hand has to wait for the replies to all before it; it will be looked at again.
    Settle,
    /// The command at hand has to wait until the users are confirmed, at the latest until then.
    Confirm(Instant),
    /// There is no complete command.
    Starved,
    /// Send what is written, then close.
    Close,
}

impl Connection {
    fn new(registration: Registration, output: Arc<Output>, shared: Arc<Shared>) -> Connection {
        let mut session = Session::new(registration, &shared.users.load());
        session.client().set_output(&output);
        if shared.read_level() != ReadLevel::Linearizable {
            session.reads_mut().begin();
        }
        Connection {
            session,
            building: Building::new(shared.router.table()),
            version: shared.router.version(),
            output,
            settings: shared.config.load(),
            shared,
            guard: OutputGuard::default(),
            backlog: Backlog::new(),
            passes: false,
            was_held: false,
            is_settled: false,
            recorded: None,
            unconfirmed: None,
        }
    }

    /// Lets go of what others keep for the client.
    fn close(&mut self) {
        // Replies under way hold the output, but no longer the socket.
        self.output.give_up();
        unwatch(self.session.take_watched(), &self.shared);
    }

    /// Waits until nothing is under way.
    async fn settle(&mut self) {
        self.wait_for_batches(0).await;
    }

    /// Waits until at most so many batches are under way, and sends replies meanwhile: the rest may wait for room.
    async fn wait_for_batches(&mut self, most: usize) {
        while self.output.unfinished() > most && !self.output.is_broken() && !self.exceeds_limit() {
            let output = &self.output;
            tokio::select! {
                biased;
                _ = output.flush(), if output.waiting_bytes() > 0 => {}
                () = output.changed() => {}
            }
        }
    }

    /// Goes on in another database. Nothing may be under way.
    fn enter(&mut self, Move { to, login }: Move) {
        unwatch(self.session.take_watched(), &self.shared);
        self.session.enter(&to.clients, login);
        if to.read_level() != ReadLevel::Linearizable {
            self.session.reads_mut().begin();
        }
        self.output.counts_for(&to.stats);
        self.version = to.router.version();
        self.building = Building::new(to.router.table());
        self.settings = to.config.load();
        self.shared = to;
    }

    fn received(&mut self, length: usize) {
        let totals = &self.shared.stats.totals;
        totals.reads.fetch_add(1, Ordering::Relaxed);
        totals.input_bytes.fetch_add(length as u64, Ordering::Relaxed);
        self.session.client().touch(Instant::now());
        self.session.note_use();
        self.settings = self.shared.config.load();
    }

    fn exceeds_limit(&mut self) -> bool {
        let limits = self.settings.output_limits;
        let limit = match self.session.client().flags().contains(ClientFlags::PUBSUB) {
            true => limits.pubsub,
            false => limits.normal,
        };
        let exceeded = self.guard.exceeded(limit, self.output.waiting_bytes(), Instant::now());
        if exceeded {
            self.shared.stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(client = self.session.id(), "closed: output buffer limit");
            self.output.give_up();
        }
        exceeded
    }

    /// Executes what has come; whether the connection stays open.
    async fn execute_all(&mut self, reader: &mut impl Requests) -> bool {
        if self.version != self.shared.router.version() {
            self.settle().await;
            self.version = self.shared.router.version();
            self.building = Building::new(self.shared.router.table());
        }
        self.unconfirmed = (!unconfirmed::is_confirmed(&self.shared)).then(|| self.shared.router.deadline());
        let mut slice = TimeSlice::default();
        let open = loop {
            if slice.is_over() {
                self.send().await;
                tokio::task::yield_now().await;
                slice = TimeSlice::default();
            }
            match self.step(reader) {
                Step::Taken if self.building.is_barrier => self.pass_barrier().await,
                Step::Taken if !self.is_batch_full() => {}
                Step::Taken => {
                    self.send().await;
                    self.keep_up().await;
                }
                Step::Pending { command, reply, push, words, reads } => {
                    self.wait_for_reader().await;
                    if !self.answer_later(reader, command, reply, push, &words, reads).await {
                        break false;
                    }
                    if let Some(next) = self.session.take_move() {
                        self.settle().await;
                        self.enter(next);
                    }
                }
                Step::Held(held) => {
                    if !self.hold_back(reader, held).await {
                        break false;
                    }
                }
                Step::Confirm(deadline) => self.confirm(reader, deadline).await,
                Step::Move(next) => {
                    self.send().await;
                    self.settle().await;
                    self.enter(next);
                }
                Step::Record(record) => {
                    self.send().await;
                    self.recorded = Some(audit::write(&self.shared, record).await);
                }
                Step::Settle => {
                    self.pass_barrier().await;
                    (self.recorded, self.is_settled) = (Some(Ok(())), true);
                }
                Step::Watch(keys) => self.watch(reader, keys).await,
                Step::Block(blocking) => {
                    if !self.block(reader, *blocking).await {
                        break false;
                    }
                }
                Step::Exec(prepared) => {
                    self.wait_for_reader().await;
                    if !self.exec(reader, *prepared).await {
                        break false;
                    }
                }
                Step::Starved => break true,
                Step::Close => break false,
            }
        };
        self.send().await;
        reader.forget();
        open
    }

    /// Waits for all replies. A command about all keys must overtake nothing, and nothing may overtake it.
    async fn pass_barrier(&mut self) {
        self.building.is_barrier = false;
        self.send().await;
        self.settle().await;
        self.wait_for_reader().await;
    }

    /// Puts the command at hand back until a pause is over; whether the connection stays open.
    async fn hold_back(&mut self, reader: &mut impl Requests, held: Paused) -> bool {
        reader.back();
        self.was_held = true;
        self.send().await;
        self.wait_for_pause(reader, held).await.map(|passes| self.passes = passes).is_some()
    }

    /// Holds a call for as long as it must wait; whether it need not, though there is a pause. `None` if the client has gone
    /// away meanwhile: nobody wants the call any more.
    async fn wait_for_pause(&mut self, reader: &mut impl Requests, held: Paused) -> Option<bool> {
        if held.only_reads(&self.shared).await {
            return Some(true);
        }
        let client = Arc::clone(self.session.client());
        client.set(ClientFlags::BLOCKED, true);
        let shared = Arc::clone(&self.shared);
        let over = async move { shared.observed.pause.over(held.command).await };
        let waited = self.unless_gone(reader, Box::pin(over)).await;
        client.set(ClientFlags::BLOCKED, false);
        waited.map(|()| false)
    }

    /// Has the command at hand checked again once the users are confirmed, or refused.
    async fn confirm(&mut self, reader: &mut impl Requests, deadline: Instant) {
        self.send().await;
        match unconfirmed::wait(&self.shared, deadline).await {
            Ok(()) => {
                reader.back();
                (self.was_held, self.unconfirmed) = (true, None);
            }
            Err(error) => self.recorded = Some(Err(error)),
        }
    }

    fn is_batch_full(&self) -> bool {
        let light = (BATCH_REPLY_BYTES / self.output.reply_bytes().max(1)).clamp(1, BATCH_COMMANDS);
        self.building.bytes() >= BATCH_BYTES || self.building.commands() >= light
    }

    /// Waits until the batches before the newest are answered and the client takes its replies: a long pipeline of small
    /// commands may ask for much.
    async fn keep_up(&mut self) {
        self.wait_for_batches(1).await;
        self.wait_for_reader().await;
    }

    /// Waits while the client has so many replies before it that no more are to be made. Closes it if it takes none.
    async fn wait_for_reader(&mut self) {
        while !self.backlog.allows(self.output.waiting_bytes()) {
            if self.output.is_broken() || self.exceeds_limit() {
                return;
            }
            let output = &self.output;
            let Verdict::WaitUntil(then) = self.backlog.look(output, &self.shared) else { return };
            tokio::select! {
                biased;
                _ = output.flush() => {}
                () = tokio::time::sleep_until(then) => {}
            }
        }
    }

    /// Sends what has gathered; waits for room first where a shard is behind.
    async fn send(&mut self) {
        if let Some(link) = self.building.full_link() {
            // When there is none in time, the commands are answered by the link as out of time.
            let waited = tokio::time::timeout_at(self.shared.router.deadline(), link.room()).await;
            if waited.is_err() {
                tracing::debug!(shard = %link.shard(), "no room in time");
            }
        }
        self.read_near().await;
        self.building.send(&mut self.session, &self.output, &self.shared);
    }

    /// Sends what has gathered, waits until all of it is answered, then for this reply. False if the client has gone away.
    async fn answer_later(
        &mut self,
        reader: &mut impl Requests,
        command: Command,
        reply: BoxFuture<'static, Vec<u8>>,
        push: bool,
        words: &[Vec<u8>],
        reads: Vec<Bytes>,
    ) -> bool {
        let answered = self.session.finish_command() | push;
        self.send().await;
        self.settle().await;
        let started = Instant::now();
        let flight = self.session.begin_flight(reads, false);
        let Some(mut reply) = self.unless_gone(reader, reply).await else { return false };
        script_report::hear(&mut reply, 0, &self.shared, self.session.client());
        self.shared.observed.monitors.show_scripts();
        let failed = self.shared.stats.reply(&reply);
        audit::outcome(&self.shared, self.session.client(), command, &reply);
        // The client has asked to wait for replicas: as with BLPOP, that time is no latency.
        let waits = matches!(command, Command::Proxy(ProxyCommand::Wait | ProxyCommand::Waitaof));
        let took = if waits { Duration::ZERO } else { started.elapsed() };
        self.shared.stats.executed(command, 1, took, u64::from(failed));
        self.note_slow(command, took, words.iter().map(Vec::as_slice));
        if !self.output.is_broken() {
            let own = self.session.take_messages();
            self.output.write(flight, |out| {
                if answered {
                    out.extend_from_slice(&reply);
                }
                out.extend_from_slice(&own);
            });
        }
        self.output.release();
        // CLIENT KILL may have ended itself too.
        !self.session.client().flags().contains(ClientFlags::CLOSE_AFTER_REPLY)
    }

    fn note_slow<'a>(
        &self,
        command: Command,
        took: Duration,
        words: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        let settings = self.shared.config.load();
        if Observed::is_slow(&settings, took) {
            self.shared.observed.note_slow(&settings, self.session.client(), command, took, words);
        }
    }

    /// Waits for a reply and reads a little on meanwhile, to notice when the client goes away: nobody would end a
    /// blocked command for it. A client that only says it has nothing more to send still gets other replies.
    async fn unless_gone<T>(
        &mut self,
        reader: &mut impl Requests,
        mut reply: BoxFuture<'static, T>,
    ) -> Option<T> {
        let mut ended = false;
        let _serving = self.session.client().serve();
        loop {
            let reads = !ended && reader.buffered().0 < READ_MAX;
            tokio::select! {
                biased;
                reply = &mut reply => return Some(reply),
                _ = self.output.flush(), if self.output.waiting_bytes() > 0 => {}
                read = reader.more(), if reads => match read {
                    length @ 1.. => self.received(length),
                    _ if self.session.client().flags().contains(ClientFlags::BLOCKED) => {
                        self.output.give_up();
                        return None;
                    }
                    _ => ended = true,
                },
            }
        }
    }

    /// Takes over what has become of the user; whether the connection is to be closed for it.
    fn is_revoked(&mut self) -> bool {
        let gone = !self.session.follow_users(&self.shared.users);
        if gone {
            tracing::info!(client = self.session.id(), "closed: its user may not stay");
            self.session.client().set(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
        gone
    }

    /// How large the next command may be.
    fn limits(&self) -> Limits {
        Limits {
            bulk: self.settings.bulk_limit(),
            authenticated: self.session.authenticated(),
            ..Limits::default()
        }
    }

    /// What the session says about the next command.
    fn terms(&self) -> Terms {
        Terms {
            client: self.session.id(),
            database: self.shared.database,
            numbered: self.session.numbered(),
            protocol: self.session.protocol(),
            manner: self.session.manner(),
            remembers: self.session.remembers(),
            monitored: self.shared.observed.monitors.any(),
            reads: self.read_level(),
            slot: None,
        }
    }

    fn step(&mut self, reader: &mut impl Requests) -> Step {
        if self.is_revoked() {
            return Step::Close;
        }
        let (limits, mut terms) = (self.limits(), self.terms());
        // With records the command is at hand already, and has waited for the end of a pause.
        let recorded = self.recorded.take();
        let (is_new, is_settled) = (recorded.is_none(), std::mem::take(&mut self.is_settled));
        let counts = is_new && !std::mem::take(&mut self.was_held);
        let is_paused = is_new && self.shared.observed.pause.is_on() && !std::mem::take(&mut self.passes);
        let unconfirmed = self.unconfirmed.filter(|_| is_new);
        if is_paused || unconfirmed.is_some() {
            reader.mark();
        }
        let Connection { session, shared, building, output, .. } = self;
        match if is_new { reader.advance(&limits) } else { Ok(true) } {
            Ok(true) => {}
            Ok(false) => return Step::Starved,
            Err(error) => {
                refuse(shared, building, terms, &error);
                session.client().set(ClientFlags::CLOSE_AFTER_REPLY, true);
                return Step::Close;
            }
        }
        let words: SmallVec<[&[u8]; 8]> = reader.words().collect();
        if reader.is_turned_away(&words, session, shared) {
            return Step::Close;
        }
        if let Some(key) = reader.key() {
            session.set_key(key);
        }
        let admitted = match recorded {
            Some(Err(error)) => Err(Refusal::of(error, gate::meant(&words))),
            _ => admit(session, shared, counts, &words).and_then(|call| {
                let taken = redirect::check(session, shared, building.table(), &call, &words);
                let refuse = |error| Refusal::of(error, Some(call.command));
                terms.slot = taken.map_err(refuse)?;
                Ok(call)
            }),
        };
        let command = match &admitted {
            Ok(call) => Some(call.command),
            Err(refusal) => refusal.command,
        };
        command.iter().for_each(|command| session.client().set_command(*command));
        if is_new
            && let Some(first) =
                first(session, shared, (is_paused, unconfirmed, terms.reads), &admitted, &words)
        {
            return first;
        }
        let step = match admitted {
            Ok(call) if !is_settled && must_settle(session, building, output, &call) => return Step::Settle,
            Ok(call) if session.transaction().is_some() && queues(call.command) => {
                exec::queue(session, shared, building, terms, &call, &words);
                Step::Taken
            }
            Ok(call) => execute(session, shared, building, (terms, output, reader.buffered()), &call, &words),
            Err(refusal) => turn_down(session, shared, building, terms, refusal, &words),
        };
        if command != Some(Command::Proxy(ProxyCommand::ClientIdempotency)) {
            // It was for this command, whether or not that had a use for it.
            drop(session.take_key());
        }
        let later = matches!(step, Step::Pending { .. } | Step::Watch(_) | Step::Exec(_) | Step::Block(_));
        if !later && !session.finish_command() {
            building.silence();
        }
        // What a transaction reads is looked at later.
        if !matches!(step, Step::Exec(_)) {
            session.end_caching(command);
        }
        add_own_messages(session, building, terms);
        step
    }

    fn report_buffers(&self, reader: &impl Requests) {
        let (query, query_free) = reader.buffered();
        self.session.client().set_buffers(Buffers {
            query,
            query_free,
            argv: 0,
            reply_capacity: self.output.waiting_bytes(),
            unsent: self.output.waiting_bytes(),
        });
    }
}

/// Messages that the client has sent to itself follow the reply.
fn add_own_messages(session: &Session, building: &mut Building, terms: Terms) {
    let own = session.take_messages();
    if !own.is_empty() {
        building.answer(None, terms, |writer| writer.raw(&own));
    }
}

/// Lets a command through the gates, if all nodes know it. Once only it counts for the limits of the database.
fn admit<'a>(
    session: &mut Session,
    shared: &Shared,
    counts: bool,
    words: &'a [&'a [u8]],
) -> Result<Call<'a>, Refusal> {
    let call = gate::admit(session, words)?;
    let refuse = |error| Refusal::of(error, Some(call.command));
    let spec = call.command.spec();
    // Most are as old as the first format.
    if spec.format > 1 && shared.router.map().format < Format(spec.format.into()) {
        return Err(refuse(ReplyError::command_too_early(spec)));
    }
    if counts && shared.limiter.is_on() && session.authenticated() {
        let role = Role::of(call.command, session.transaction().map(|transaction| &*transaction));
        shared.limiter.admit(words, role).map_err(|error| Refusal { is_for_limit: true, ..refuse(error) })?;
    }
    Ok(call)
}

/// The step that comes before the command at hand is executed or refused: the confirmation of the users, the end of a pause, or
/// its record in the audit log.
fn first(
    session: &mut Session,
    shared: &Shared,
    (is_paused, unconfirmed, reads): (bool, Option<Instant>, ReadLevel),
    admitted: &Result<Call<'_>, Refusal>,
    words: &[&[u8]],
) -> Option<Step> {
    match admitted {
        // It waits for EXEC.
        Ok(call) if session.transaction().is_some() && queues(call.command) => None,
        Ok(call) if unconfirmed.is_some() && unconfirmed::must_wait(session, call.command, reads) => {
            unconfirmed.map(Step::Confirm)
        }
        Ok(call) => {
            let pause = &shared.observed.pause;
            let held = is_paused.then(|| Paused::of(session, pause, call)).flatten();
            held.map(Step::Held)
                .or_else(|| audit::before_call(session, shared, call, words).map(Step::Record))
        }
        Err(refusal) => audit::before_refusal(session, shared, refusal, words).map(Step::Record),
    }
}

/// Whether a command about all keys has others before it that may yet be sent to another shard.
fn must_settle(session: &mut Session, building: &Building, output: &Output, call: &Call<'_>) -> bool {
    matches!(call.command, Command::Engine(command) if command.spec().route.is_about_all())
        && session.transaction().is_none()
        && building.commands() + output.unfinished() > 0
}

/// Executes a call that was let through.
fn execute(
    session: &mut Session,
    shared: &Arc<Shared>,
    building: &mut Building,
    (terms, output, buffered): (Terms, &Arc<Output>, (usize, usize)),
    call: &Call<'_>,
    words: &[&[u8]],
) -> Step {
    let name = words.len() - call.args.len();
    let step = match call.command {
        Command::Engine(one) => for_shards::take(session, shared, building, terms, (one, name), words),
        Command::Proxy(ProxyCommand::Exec) => exec::begin(session, shared, building, terms),
        Command::Proxy(ProxyCommand::Watch) => exec::begin_watch(session, building, terms, call),
        Command::Proxy(command) => {
            note_buffers(session, buffered, output, words);
            let called = words[0];
            let context = commands::Context { session, shared, output, called, late: None };
            let step = local(context, building, terms, (command, &call.args), words);
            match step {
                Step::Taken => session.take_move().map_or(step, Step::Move),
                // A reply that is held back comes first.
                _ => step,
            }
        }
    };
    // Behind it, as in Redis: SELECT is shown with the database that it has chosen.
    if terms.monitored && call.command.spec().is_monitored() {
        shared.observed.monitors.show(session.client(), session.numbered(), call.command, words);
    }
    step
}

/// Answers with an error; it is counted as such, but as a call of no command.
fn refuse(shared: &Shared, building: &mut Building, terms: Terms, error: &ReplyError) {
    let mut reply = Vec::new();
    error.write(&mut reply);
    shared.stats.reply(&reply);
    building.answer(None, terms, |writer| writer.raw(&reply));
}

/// Answers a call that was not let through.
fn turn_down(
    session: &mut Session,
    shared: &Shared,
    building: &mut Building,
    terms: Terms,
    mut refusal: Refusal,
    words: &[&[u8]],
) -> Step {
    if let (Some(denial), Some(command)) = (refusal.denial, refusal.command) {
        note_denial(session, shared, (denial, command), words);
    }
    exec::refused(session, shared, &mut refusal);
    shared.stats.rejected(refusal.command);
    refuse(shared, building, terms, &refusal.error);
    Step::Taken
}

/// Notes what a user may not do, for ACL LOG.
fn note_denial(
    session: &mut Session,
    shared: &Shared,
    (denial, command): (Denial, Command),
    words: &[&[u8]],
) {
    let place = if session.transaction().is_some() { Place::Multi } else { Place::TopLevel };
    let object = denial.object(command.spec(), words);
    let user = session.account().name.clone();
    let subject = Subject { reason: Reason::Denied(denial.reason), place, object, user };
    shared.observed.refusals.add(&shared.config.load(), session.client(), subject, 1);
}

/// Executes a command of this process.
fn local(
    mut context: commands::Context<'_>,
    building: &mut Building,
    terms: Terms,
    (command, args): (ProxyCommand, &Args<'_>),
    words: &[&[u8]],
) -> Step {
    let mut outcome = Outcome::Done;
    let started = Instant::now();
    let called = Command::Proxy(command);
    building.answer(Some(called), terms, |reply| {
        outcome = commands::execute(&mut context, command, args, reply);
    });
    let late = context.late.take();
    let (reply, push) = match outcome {
        Outcome::Async(reply) => (Some(reply), false),
        Outcome::Push(reply) => (Some(reply), true),
        Outcome::Done if late.is_some() => (None, false),
        Outcome::Done | Outcome::Close => {
            let (took, settings) = (started.elapsed(), context.shared.config.load());
            if Observed::is_slow(&settings, took) {
                let (observed, client) = (&context.shared.observed, context.session.client());
                observed.note_slow(&settings, client, called, took, words.iter().copied());
            }
            if matches!(outcome, Outcome::Close) {
                context.session.client().set(ClientFlags::CLOSE_AFTER_REPLY, true);
                return Step::Close;
            }
            return Step::Taken;
        }
    };
    let written = building.take_back();
    let reply = match (reply, late) {
        (Some(reply), None) => reply,
        (reply, late) => behind(late, reply, written),
    };
    Step::Pending { command: called, reply, push, words: owned(words), reads: Vec::new() }
}

/// A reply that is held back: one that is still to be made, or one that is written.
fn behind(
    late: Option<BoxFuture<'static, ()>>,
    reply: Option<BoxFuture<'static, Vec<u8>>>,
    written: Vec<u8>,
) -> BoxFuture<'static, Vec<u8>> {
    Box::pin(async move {
        if let Some(late) = late {
            late.await;
        }
        match reply {
            Some(reply) => reply.await,
            None => written,
        }
    })
}

/// The first words of a call, for the log of slow calls.
fn owned(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().take(SLOW_WORDS).map(|word| word.to_vec()).collect()
}

/// Notes what a connection keeps before a command that may tell it.
fn note_buffers(session: &Session, (query, query_free): (usize, usize), output: &Output, words: &[&[u8]]) {
    session.client().set_buffers(Buffers {
        query,
        query_free,
        argv: words.iter().map(|word| word.len()).sum(),
        reply_capacity: output.waiting_bytes(),
        unsent: output.waiting_bytes(),
    });
}
