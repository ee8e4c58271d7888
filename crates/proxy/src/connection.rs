//! Executes one client's commands: admits and plans them, sends them to the shards, and returns the replies in order.
//!
//! This module is independent of the transport ([`requests`]): [`socket`] serves RESP clients, and other clients use a
//! [`Caller`]. Commands that arrive together form a batch ([`batch_builder`]). The task that completes a batch orders
//! and writes its replies ([`output`]), while the connection's own task keeps reading, up to its [`window`]. [`order`] says
//! which earlier commands a command waits for. Only one that blocks, or changes what later ones depend on (SUBSCRIBE, CONFIG SET,
//! FLUSHDB across shards), delays all later ones.

mod all_shards;
mod arrival;
mod assembly;
mod backlog;
mod batch;
mod batch_builder;
mod blocking;
mod caller;
mod dispatch;
mod end_scripts;
mod exec;
mod follower_read;
mod for_shards;
mod function_stats;
mod inherited;
mod order;
mod outbox;
mod output;
mod output_limit;
mod random_key;
mod requests;
mod scan;
mod script_report;
mod socket;
mod time_slice;
mod window;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::future::{BoxFuture, poll_immediate};
use meridian_command::{Command, ProxyCommand, ReplyError};
use meridian_router::with_deadline;
use meridian_rt::clock::Instant;
use meridian_topology::ReadLevel;
use tokio::sync::watch;

use crate::{
    BufferLease, DatabaseState, ListenerKind, ProcessSettings,
    admission::{Admission, AdmissionStage, AdmissionWait, audit, paused::PausedCall, revocation},
    clients::{BufferSizes, ClientFlags, Registration},
    cluster::sentinel::role,
    session::{DatabaseSwitch, Session},
    stats::{counters::Latency, diagnostics::Diagnostics},
    transaction::PreparedTransaction,
};
use arrival::Arrivals;
use backlog::{Backlog, BacklogVerdict};
use batch_builder::BatchBuilder;
use blocking::BlockingCall;
pub use caller::{CallError, Caller, Calls, LoginOutcome, MessagesEnd};
use dispatch::{SLOW_WORDS, note_denial, owned, refuse};
pub(crate) use follower_read::read_level;
pub(crate) use for_shards::note_seen;
use order::{CursorsInFlight, Place, Reach};
pub(crate) use output::Output;
use output_limit::OutputGuard;
use requests::{InputFill, Requests};
pub(crate) use socket::{error_line, run};
use time_slice::TimeSlice;

/// Size of a socket read in bytes, unless a large command is known to be arriving.
const READ_BYTES: usize = 16 << 10;
/// Maximum size of a socket read, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;
/// A batch is sent once it has this many bytes of commands and local replies, even if more input is available.
const BATCH_BYTES: usize = 1 << 20;
/// A batch that later commands would have to wait for gives them this part of a write's time to arrive, each and together.
const GATHER_DIVISOR: u32 = 64;
const GATHER_TOTAL_DIVISOR: u32 = 16;
/// The resolution of the runtime's timers.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// The most unread bytes that a client which has not logged in may add to. No database's pool bounds them.
const GUEST_REPLY_BYTES_MAX: usize = 512 << 10;

/// Executes the commands of one client.
struct Connection {
    session: Session,
    db: Arc<DatabaseState>,
    settings: Arc<ProcessSettings>,
    builder: BatchBuilder,
    /// The place of the latest command.
    last_place: Place,
    cursors: CursorsInFlight,
    /// The router version for which `builder` was created.
    version: u64,
    output: Arc<Output>,
    guard: OutputGuard,
    backlog: Backlog,
    arrivals: Arrivals,
    slice: TimeSlice,
    /// Counts large buffered input against the buffers of the database.
    input_lease: Option<BufferLease>,
    /// Signals leader changes to a blocked client of a socket, whose role may change with them.
    leaders: Option<watch::Receiver<()>>,
}

/// The outcome of handling one command, which tells the connection how to continue.
enum CommandStep {
    Taken,
    /// The reply comes from a future, rather than from one shard's answer or a merge of several.
    Pending {
        command: Command,
        reply: BoxFuture<'static, Vec<u8>>,
        /// The reply is sent even if the client has turned replies off.
        push: bool,
        /// The first words of the call, for the slow log.
        words: Vec<Vec<u8>>,
    },
    /// A transaction that mixes process-local commands with commands for a shard.
    Exec(Box<PreparedTransaction>),
    /// A command that may block, such as BLPOP.
    Block(Box<BlockingCall>),
    /// Admission needs the connection to wait, and then checks the same command again.
    Wait(AdmissionWait),
    /// The client has logged in as a user of another database.
    Move(DatabaseSwitch),
    /// The current command must wait for the replies to all earlier ones, and is then checked again.
    Settle,
    /// The input holds no complete command.
    Starved,
    /// Send the pending replies, then close the connection.
    Close,
}

impl Connection {
    fn new(registration: Registration, output: Arc<Output>, db: Arc<DatabaseState>) -> Connection {
        let mut session = Session::new(registration, &db.users.load());
        session.client().set_output(&output);
        if db.read_level() != ReadLevel::Linearizable {
            session.reads_mut().begin();
        }
        Connection {
            session,
            builder: BatchBuilder::new(db.process.router.table(), db.id),
            last_place: Place::Command,
            cursors: CursorsInFlight::default(),
            version: db.process.router.version(),
            output,
            settings: db.process.config.load(),
            db,
            guard: OutputGuard::default(),
            backlog: Backlog::new(),
            arrivals: Arrivals::new(),
            slice: TimeSlice::default(),
            input_lease: None,
            leaders: None,
        }
    }

    /// Releases the resources that other tasks and shards hold for the client.
    fn close(&mut self) {
        // In-flight batches keep the output alive, but must not keep the socket open.
        self.output.give_up();
        self.session.take_watches();
    }

    /// Waits until no batch is in flight.
    async fn settle(&mut self) {
        self.wait_for_batches(|output| output.unfinished() == 0).await;
    }

    /// Waits until the batches in flight are few enough. Flushes replies meanwhile, because the remaining commands may
    /// be waiting for output space.
    async fn wait_for_batches(&mut self, are_few: fn(&Output) -> bool) {
        while !are_few(&self.output) {
            let is_gone = self.output.is_broken() || self.exceeds_limit();
            // The remaining commands of a client that is gone still run, and over shards only this wait keeps them in order.
            if is_gone && !self.db.process.router.has_transactions(self.db.id) {
                return;
            }
            let output = &self.output;
            tokio::select! {
                biased;
                _ = output.flush(), if !is_gone && output.waiting_bytes() > 0 => {}
                () = output.changed() => {}
            }
        }
    }

    /// Switches the connection to another database. No batch may be in flight.
    fn enter(&mut self, DatabaseSwitch { to, login }: DatabaseSwitch) {
        self.session.take_watches();
        let had_positions = self.session.reads().seen().is_some();
        self.session.enter(&to.clients, login);
        if had_positions {
            // The client may return to a database that it has written, as after `RESET`.
            self.session.reads_mut().begin().lock().note_all_replies(&to, &to.process.router.table());
        } else if to.read_level() != ReadLevel::Linearizable {
            self.session.reads_mut().begin();
        }
        if self.db.is_first() {
            let lower = |arrivals: u64| arrivals.checked_sub(1);
            if self.db.stats.totals.arrivals.try_update(Ordering::Relaxed, Ordering::Relaxed, lower).is_ok() {
                to.stats.totals.arrivals.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.output.counts_for(&to.stats);
        self.session.client().charge_labels(Some(&to.stats.pools.requests));
        self.input_lease = None;
        self.settings = to.process.config.load();
        self.db = to;
        self.take_routes();
        if self.session.listener().kind == ListenerKind::Monitored {
            role::note(&mut self.session, &self.db);
        }
    }

    /// Plans later commands with the router's current table. No batch may be in flight.
    fn take_routes(&mut self) {
        self.version = self.db.process.router.version();
        self.builder = BatchBuilder::new(self.db.process.router.table(), self.db.id);
    }

    /// Ends a wait since `began` that the client or an administrator has asked for. It counts towards no deadline.
    fn skip_wait(&mut self, began: Instant) {
        let arrival = |read_at| self.db.process.router.arrival(self.output.counts_from(read_at));
        self.arrivals.skip(began, Instant::now(), arrival);
    }

    /// The time after which the current command must not be applied.
    fn deadline(&self) -> Instant {
        self.db.process.router.write_deadline(self.output.counts_from(self.arrivals.current()))
    }

    /// For how long the current command has waited to start.
    fn queued(&self) -> Duration {
        self.output.counts_from(self.arrivals.current()).elapsed()
    }

    /// Counts input, and returns the time of its arrival.
    fn received(&mut self, length: usize) -> Instant {
        let now = Instant::now();
        let totals = &self.db.stats.totals;
        if !self.session.authenticated() {
            self.db.stats.logins.input_bytes.fetch_add(length as u64, Ordering::Relaxed);
        }
        totals.reads.fetch_add(1, Ordering::Relaxed);
        totals.input_bytes.fetch_add(length as u64, Ordering::Relaxed);
        self.session.client().touch(now);
        self.session.note_use();
        self.settings = self.db.process.config.load();
        now
    }

    /// Charges `bytes` of buffered input to the database. Returns false if its request buffers have no room for them.
    #[inline]
    fn charge_input(&mut self, bytes: usize) -> bool {
        if bytes <= READ_BYTES {
            self.input_lease = None;
            return true;
        }
        self.input_lease.get_or_insert_with(|| self.db.stats.pools.requests.lease()).arrived(bytes).is_ok()
    }

    fn exceeds_limit(&mut self) -> bool {
        let limits = self.settings.output_limits;
        let limit = if self.session.client().flags().contains(ClientFlags::PUBSUB) {
            limits.pubsub
        } else {
            limits.normal
        };
        let exceeded = self.guard.exceeded(limit, self.output.waiting_bytes(), Instant::now);
        if exceeded {
            self.db.stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(client = self.session.id(), "closed: the client exceeded the output buffer limit");
            self.output.give_up();
        }
        exceeded
    }

    /// Executes all commands that have arrived. Returns whether the connection stays open.
    async fn execute_all(&mut self, reader: &mut impl Requests) -> bool {
        if self.version != self.db.process.router.version() {
            self.settle().await;
            self.take_routes();
        }
        let mut admission = Admission::new(&self.db);
        self.slice = TimeSlice::default();
        // The futures of rare steps are boxed. Otherwise this one would be as large as the largest of them, and each HTTP
        // request would allocate and copy it.
        let open = loop {
            if self.slice.is_over() {
                // The rest would have to wait for a batch that is ordered over shards.
                if !self.builder.reach.is_ordered {
                    self.send().await;
                }
                tokio::task::yield_now().await;
                self.slice = TimeSlice::default();
            }
            if self.session.account().has_patterns {
                self.slice.time_command();
            }
            match self.step(reader, admission.next_attempt(&self.db)) {
                CommandStep::Taken if self.builder.is_barrier => self.pass_barrier().await,
                CommandStep::Taken if !self.is_batch_full() => {}
                CommandStep::Taken => {
                    self.keep_up().await;
                    self.arrivals.advance(|| reader.position());
                }
                CommandStep::Pending { command, reply, push, words } => {
                    if !Box::pin(self.answer_later(reader, command, reply, push, &words)).await {
                        break false;
                    }
                    if let Some(next) = self.session.take_move() {
                        self.settle().await;
                        self.enter(next);
                    }
                }
                CommandStep::Wait(wait) => {
                    if !Box::pin(self.wait_for_admission(reader, &mut admission, wait)).await {
                        break false;
                    }
                }
                CommandStep::Move(next) => {
                    self.send().await;
                    self.settle().await;
                    self.enter(next);
                }
                CommandStep::Settle => {
                    self.pass_barrier().await;
                    admission.resume(AdmissionStage::Settled);
                }
                CommandStep::Block(blocking) => {
                    if !Box::pin(self.block(reader, *blocking)).await {
                        break false;
                    }
                }
                CommandStep::Exec(prepared) => {
                    self.wait_for_reader().await;
                    if !Box::pin(self.exec(reader, *prepared)).await {
                        break false;
                    }
                    self.arrivals.advance(|| reader.position());
                }
                CommandStep::Starved if self.may_gather(reader) && Box::pin(self.gather(reader)).await => {}
                CommandStep::Starved => break true,
                CommandStep::Close => break false,
            }
        };
        self.send().await;
        reader.forget();
        open
    }

    /// Whether the batch had better wait for more input, because the next one would have to wait for its replies.
    #[inline]
    fn may_gather(&self, reader: &impl Requests) -> bool {
        self.builder.reach != Reach::default()
            && reader.is_stream()
            && reader.buffered().bytes < READ_BYTES_MAX
    }

    /// Waits until the batch may be sent, and reads the input that has arrived by then. Returns whether there was any.
    async fn gather(&mut self, reader: &mut impl Requests) -> bool {
        if self.builder.must_wait(&self.output, &self.db) {
            self.wait_for_batches(Output::have_shards_answered).await;
        } else if !self.builder.reach.is_ordered {
            return false;
        }
        if self.output.has_timed_out() {
            return false;
        }
        let write_time = self.builder.table().write_time(self.db.id);
        let pause = write_time / GATHER_DIVISOR;
        // Clients that share a connection write a burst of requests one by one.
        let waits = pause >= TIMER_RESOLUTION
            && self.builder.writes()
            && self.arrivals.current().elapsed() < write_time / GATHER_TOTAL_DIVISOR;
        let length = if waits {
            tokio::time::timeout(pause, reader.more()).await.ok()
        } else {
            poll_immediate(reader.more()).await
        };
        let Some(length @ 1..) = length else { return false };
        let now = self.received(length);
        self.arrivals.read_ahead(reader.buffered().bytes - length, now);
        self.charge_input(reader.buffered().bytes);
        true
    }

    /// Waits for all replies. A whole-keyspace command must neither overtake other commands nor be overtaken.
    async fn pass_barrier(&mut self) {
        self.builder.is_barrier = false;
        self.send().await;
        self.settle().await;
        self.wait_for_reader().await;
    }

    /// Waits as admission demands, and notes where it resumes. Returns false if the client has gone away.
    async fn wait_for_admission(
        &mut self,
        reader: &mut impl Requests,
        admission: &mut Admission,
        wait: AdmissionWait,
    ) -> bool {
        self.send().await;
        match wait {
            AdmissionWait::Revocation(_) if self.output.has_timed_out() => {
                admission.refuse(ReplyError::NOT_APPLIED_BEHIND_TIMEOUT);
            }
            AdmissionWait::Revocation(deadline) => {
                match revocation::wait(&self.db, deadline.min(self.deadline())).await {
                    Ok(()) => {
                        reader.back();
                        admission.confirm_users();
                    }
                    Err(error) => {
                        self.output.set_timed_out(true);
                        admission.refuse(error);
                    }
                }
            }
            AdmissionWait::Pause(held) => {
                reader.back();
                let Some(is_exempt) = self.wait_for_pause(reader, held).await else { return false };
                admission.resume(if is_exempt {
                    AdmissionStage::PauseExempt
                } else {
                    AdmissionStage::Charged
                });
            }
            AdmissionWait::Audit(record) => match audit::write(&self.db, record).await {
                Ok(()) => admission.resume(AdmissionStage::Audited),
                Err(error) => admission.refuse(error),
            },
        }
        true
    }

    /// Suspends a call until the pause ends. Returns `Some(true)` at once if the call is exempt, `Some(false)` after
    /// the pause, and `None` if the client has disconnected.
    async fn wait_for_pause(&mut self, reader: &mut impl Requests, held: PausedCall) -> Option<bool> {
        if held.only_reads(&self.db).await {
            return Some(true);
        }
        let client = Arc::clone(self.session.client());
        client.set(ClientFlags::BLOCKED, true);
        let db = Arc::clone(&self.db);
        let over = async move { db.pause.over(held.command).await };
        let began = Instant::now();
        let waited = self.unless_disconnected(reader, Box::pin(over)).await;
        client.set(ClientFlags::BLOCKED, false);
        self.skip_wait(began);
        waited.map(|()| false)
    }

    #[inline]
    fn is_batch_full(&self) -> bool {
        self.builder.window_bytes(&self.output) >= window::WINDOW_BYTES / 2
            || self.builder.bytes() >= BATCH_BYTES
    }

    /// Backpressure: sends the batch, and waits until the window has room and the client is reading its replies. A long pipeline
    /// of small commands can request a lot of data.
    async fn keep_up(&mut self) {
        self.send().await;
        self.builder.unchecked_reply_bytes = 0;
        self.wait_for_batches(Output::has_window).await;
        self.wait_for_reader().await;
    }

    /// Waits while the client has too many unread replies for more to be produced. Closes a client that reads none.
    async fn wait_for_reader(&mut self) {
        while !self.backlog.allows(self.output.waiting_bytes()) {
            if !self.session.authenticated() && self.output.leased_bytes() > GUEST_REPLY_BYTES_MAX {
                self.output.cut_off("it has not logged in, and does not read its replies");
            }
            if self.output.is_broken() || self.exceeds_limit() {
                return;
            }
            let output = &self.output;
            let BacklogVerdict::WaitUntil(then) = self.backlog.check(output, &self.db) else { return };
            let taken = output.taken();
            tokio::select! {
                biased;
                _ = output.flush() => {}
                () = tokio::time::sleep_until(then) => {}
            }
            output.note_waited(taken);
        }
    }

    /// Waits for the batches that the current one must not overtake, and gives its shards their scripts.
    ///
    /// # Errors
    /// Fails if an earlier command has timed out, or a script cannot be fetched.
    async fn clear_way(&mut self) -> Result<(), ReplyError> {
        if self.builder.must_wait(&self.output, &self.db) {
            self.wait_for_batches(Output::have_shards_answered).await;
        }
        if self.output.has_timed_out() {
            return Err(ReplyError::NOT_APPLIED_BEHIND_TIMEOUT);
        }
        if !self.builder.may_lack_scripts(&self.db) {
            return Ok(());
        }
        let calls = self.builder.calls();
        let provided = self.db.process.router.provide_scripts(self.builder.table(), self.db.id, &calls);
        let provided = with_deadline(self.deadline(), provided).await;
        provided.inspect_err(|_| self.output.set_timed_out(true))
    }

    /// Sends the current batch, first waiting for its turn, and for capacity if a shard's link is full.
    async fn send(&mut self) {
        let has_calls = self.builder.is_spread && self.builder.has_unanswered();
        if has_calls && self.output.begin_sending() {
            Box::pin(self.wait_for_batches(Output::have_shards_answered)).await;
        }
        let mut way = Ok(());
        if self.builder.may_have_to_wait() {
            way = Box::pin(self.clear_way()).await;
            if self.builder.reach.spans_shards() {
                self.builder.join_parts();
            }
        }
        if let Some(link) = self.builder.full_link() {
            // If the link stays full, send anyway: it answers the commands with a timeout error.
            let waited = Box::pin(tokio::time::timeout_at(self.deadline(), link.room())).await;
            if waited.is_err() {
                tracing::debug!(shard = %link.shard(), "timed out waiting for capacity on the link");
            }
        }
        match way {
            Ok(()) => self.read_from_followers().await,
            Err(error) => self.builder.refuse_parts(&error),
        }
        self.builder.send(&mut self.session, &self.output, &self.db, self.arrivals.current());
        if has_calls {
            self.output.end_sending();
        }
    }

    /// Sends the current batch, waits for all earlier replies, then awaits and writes this one. Returns false if the
    /// connection must close.
    async fn answer_later(
        &mut self,
        reader: &mut impl Requests,
        command: Command,
        reply: BoxFuture<'static, Vec<u8>>,
        push: bool,
        words: &[Vec<u8>],
    ) -> bool {
        self.wait_for_reader().await;
        let answered = self.session.finish_command() | push;
        self.send().await;
        self.settle().await;
        let queued = self.queued();
        let started = Instant::now();
        let flight = self.session.begin_flight(Vec::new(), false);
        let is_for_shards = command.is_for_shards();
        let refusal = if is_for_shards { self.refusal_behind_timeout() } else { None };
        let reply = match refusal {
            None if is_for_shards => {
                let reply = Box::pin(with_deadline(self.deadline(), reply));
                self.unless_disconnected(reader, reply).await
            }
            None => self.unless_disconnected(reader, reply).await,
            refusal => refusal,
        };
        let Some(reply) = reply else { return false };
        if matches!(command, Command::Engine(_)) {
            self.note_unbatched_reply();
        }
        let failed = self.db.stats.reply(Some(command), &reply);
        audit::outcome(&self.db, self.session.client(), command, &reply);
        // As with BLPOP, time that the client has asked to wait does not count as latency.
        let waits = matches!(command, Command::Proxy(ProxyCommand::Wait | ProxyCommand::Waitaof));
        let took = if waits { Duration::ZERO } else { started.elapsed() };
        self.note_timeout(&reply, took);
        if waits {
            self.skip_wait(started);
        }
        self.arrivals.advance(|| reader.position());
        self.db.stats.executed(command, 1, Latency::from(took).after(queued), u64::from(failed));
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
        // A CLIENT KILL may have included its own connection.
        !self.session.client().flags().contains(ClientFlags::CLOSE_AFTER_REPLY)
    }

    /// Notes if a command outside a batch has timed out. `took` excludes the time that the client asked to wait.
    fn note_timeout(&self, reply: &[u8], took: Duration) {
        // The wait for earlier commands counts towards the deadline too.
        let is_late = (reply.starts_with(b"-TIMEOUT") || reply.starts_with(b"-CLUSTERDOWN"))
            && self.deadline() <= Instant::now();
        if is_late || reply.starts_with(b"-") && took >= self.db.process.router.timeout() {
            self.output.set_timed_out(true);
        }
    }

    /// The error reply for a command that has waited for earlier ones, if one of those has timed out.
    fn refusal_behind_timeout(&self) -> Option<Vec<u8>> {
        self.output.has_timed_out().then(|| error_line(ReplyError::NOT_APPLIED_BEHIND_TIMEOUT.line()))
    }

    fn note_slow<'a>(
        &self,
        command: Command,
        took: impl Into<Latency> + Copy,
        words: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        let settings = self.db.process.config.load();
        if Diagnostics::is_slow(&settings, took) {
            self.db.diagnostics.note_slow(&settings, self.session.client(), command, took, words);
        }
    }

    /// Awaits a reply while reading a bounded amount of input, in order to detect a disconnect, since nothing else
    /// would end a blocked command. Returns `None` in that case. A client that half-closes its connection while not
    /// blocked still gets its reply.
    async fn unless_disconnected<T>(
        &mut self,
        reader: &mut impl Requests,
        reply: BoxFuture<'static, T>,
    ) -> Option<T> {
        self.unless_disconnected_noting(reader, reply, None).await
    }

    /// Like [`Connection::unless_disconnected`]. With `noted`, it reads as far as for a blocked client, and always waits for
    /// the reply. At the end of the input it sets `noted`, and polls `reply` again at once.
    async fn unless_disconnected_noting<T>(
        &mut self,
        reader: &mut impl Requests,
        mut reply: BoxFuture<'static, T>,
        noted: Option<&AtomicBool>,
    ) -> Option<T> {
        let mut has_ended = false;
        let _serving = self.session.client().serve();
        loop {
            // Reading starts the deadlines of the commands, unless they wait behind a blocked one.
            let is_blocked = self.session.client().flags().contains(ClientFlags::BLOCKED);
            let has_room = match noted {
                Some(_) => self.reads_while_blocked(reader),
                None => reader.buffered().bytes < if is_blocked { READ_BYTES_MAX } else { READ_BYTES },
            };
            tokio::select! {
                biased;
                reply = &mut reply => return Some(reply),
                _ = self.output.flush(), if self.output.waiting_bytes() > 0 => {}
                read = reader.more(), if has_room && !has_ended => match read {
                    length @ 1.. => {
                        let now = self.received(length);
                        self.arrivals.read_ahead(reader.buffered().bytes - length, now);
                        if noted.is_some() {
                            self.charge_blocked_input(reader);
                        } else {
                            // This input is small enough to be refused only when it is executed.
                            self.charge_input(reader.buffered().bytes);
                        }
                    }
                    _ if noted.is_none() && self.session.client().flags().contains(ClientFlags::BLOCKED) => {
                        self.output.give_up();
                        return None;
                    }
                    _ => {
                        has_ended = true;
                        for noted in noted.iter() { noted.store(true, Ordering::Relaxed); }
                    }
                },
            }
        }
    }

    fn report_buffers(&self, reader: &impl Requests) {
        let InputFill { bytes: query, free: query_free } = reader.buffered();
        self.session.client().set_buffers(BufferSizes {
            query,
            query_free,
            argv: 0,
            reply_capacity: self.output.waiting_bytes(),
            unsent: self.output.waiting_bytes(),
        });
    }
}
