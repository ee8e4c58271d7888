//! One client's commands: gates and plans them, sends them to the shards, hands out replies in order.
//!
//! How the commands come is not known here ([`requests`]); clients that speak RESP are served by [`socket`], others by
//! way of a [`Caller`].
//! What has come at once travels together ([`batch_builder`]); the replies are put in order and written by whoever
//! completes them ([`output`]). The task itself reads on meanwhile, up to a bound. A command whose answer needs more
//! than one step (WAIT, INFO, FLUSHDB over shards) waits for all before it and holds up all behind it.

mod all_shards;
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
mod output;
mod output_limit;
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
use meridian_command::{Command, ProxyCommand};
use meridian_rt::clock::Instant;
use meridian_topology::ReadLevel;

use crate::{
    DatabaseState, Settings,
    admission::{Admission, AdmissionStage, AdmissionWait, audit, paused::PausedCall, revocation},
    clients::{BufferSizes, ClientFlags, Registration},
    session::{DatabaseSwitch, Session},
    stats::diagnostics::Diagnostics,
    transaction::{PreparedTransaction, unwatch},
};
use backlog::{Backlog, BacklogVerdict};
use batch_builder::BatchBuilder;
use blocking::BlockingCall;
pub use caller::{CallError, Caller, Calls, LoginOutcome};
use dispatch::{SLOW_WORDS, note_denial, owned, refuse};
pub(crate) use output::Output;
use output_limit::OutputGuard;
use requests::{InputFill, Requests};
pub(crate) use socket::run;

/// Bytes that a read asks for, unless a large command is known to be coming.
const READ_BYTES: usize = 16 << 10;
/// And at most.
const READ_BYTES_MAX: usize = 1 << 20;
/// Commands are sent when so many bytes of them have gathered, although more are there.
const BATCH_BYTES: usize = 1 << 20;
/// Or so many commands, fewer if the replies are expected to weigh more than this together.
const BATCH_COMMANDS: usize = 256;
const BATCH_REPLY_BYTES: usize = 4 << 20;

/// What executes the commands of one client.
struct Connection {
    session: Session,
    db: Arc<DatabaseState>,
    settings: Arc<Settings>,
    builder: BatchBuilder,
    /// The router's version that `builder` was made with.
    version: u64,
    output: Arc<Output>,
    guard: OutputGuard,
    backlog: Backlog,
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
    Exec(Box<PreparedTransaction>),
    /// A command that may have to wait for another client's.
    Block(Box<BlockingCall>),
    /// Admission needs the connection to wait, and then checks the same command again.
    Wait(AdmissionWait),
    /// The client has become a user of another database.
    Move(DatabaseSwitch),
    /// The command at hand has to wait for the replies to all before it; it will be looked at again.
    Settle,
    /// There is no complete command.
    Starved,
    /// Send what is written, then close.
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
            builder: BatchBuilder::new(db.process.router.table()),
            version: db.process.router.version(),
            output,
            settings: db.process.config.load(),
            db,
            guard: OutputGuard::default(),
            backlog: Backlog::new(),
        }
    }

    /// Lets go of what others keep for the client.
    fn close(&mut self) {
        // Replies under way hold the output, but no longer the socket.
        self.output.give_up();
        unwatch(self.session.take_watched(), &self.db);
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
    fn enter(&mut self, DatabaseSwitch { to, login }: DatabaseSwitch) {
        unwatch(self.session.take_watched(), &self.db);
        self.session.enter(&to.clients, login);
        if to.read_level() != ReadLevel::Linearizable {
            self.session.reads_mut().begin();
        }
        self.output.counts_for(&to.stats);
        self.version = to.process.router.version();
        self.builder = BatchBuilder::new(to.process.router.table());
        self.settings = to.process.config.load();
        self.db = to;
    }

    fn received(&mut self, length: usize) {
        let totals = &self.db.stats.totals;
        totals.reads.fetch_add(1, Ordering::Relaxed);
        totals.input_bytes.fetch_add(length as u64, Ordering::Relaxed);
        self.session.client().touch(Instant::now());
        self.session.note_use();
        self.settings = self.db.process.config.load();
    }

    fn exceeds_limit(&mut self) -> bool {
        let limits = self.settings.output_limits;
        let limit = match self.session.client().flags().contains(ClientFlags::PUBSUB) {
            true => limits.pubsub,
            false => limits.normal,
        };
        let exceeded = self.guard.exceeded(limit, self.output.waiting_bytes(), Instant::now());
        if exceeded {
            self.db.stats.totals.output_limit_closed.fetch_add(1, Ordering::Relaxed);
            tracing::info!(client = self.session.id(), "closed: output buffer limit");
            self.output.give_up();
        }
        exceeded
    }

    /// Executes what has come; whether the connection stays open.
    async fn execute_all(&mut self, reader: &mut impl Requests) -> bool {
        if self.version != self.db.process.router.version() {
            self.settle().await;
            self.version = self.db.process.router.version();
            self.builder = BatchBuilder::new(self.db.process.router.table());
        }
        let mut admission = Admission::new(&self.db);
        let mut slice = TimeSlice::default();
        let open = loop {
            if slice.is_over() {
                self.send().await;
                tokio::task::yield_now().await;
                slice = TimeSlice::default();
            }
            match self.step(reader, admission.next_attempt(&self.db)) {
                Step::Taken if self.builder.is_barrier => self.pass_barrier().await,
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
                Step::Wait(wait) => {
                    if !self.wait_for_admission(reader, &mut admission, wait).await {
                        break false;
                    }
                }
                Step::Move(next) => {
                    self.send().await;
                    self.settle().await;
                    self.enter(next);
                }
                Step::Settle => {
                    self.pass_barrier().await;
                    admission.resume(AdmissionStage::Settled);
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
            AdmissionWait::Revocation(deadline) => match revocation::wait(&self.db, deadline).await {
                Ok(()) => {
                    reader.back();
                    admission.confirm_users();
                }
                Err(error) => admission.refuse(error),
            },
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

    /// Holds a call for as long as it must wait; whether it need not, though there is a pause. `None` if the client has gone
    /// away meanwhile: nobody wants the call any more.
    async fn wait_for_pause(&mut self, reader: &mut impl Requests, held: PausedCall) -> Option<bool> {
        if held.only_reads(&self.db).await {
            return Some(true);
        }
        let client = Arc::clone(self.session.client());
        client.set(ClientFlags::BLOCKED, true);
        let db = Arc::clone(&self.db);
        let over = async move { db.pause.over(held.command).await };
        let waited = self.unless_gone(reader, Box::pin(over)).await;
        client.set(ClientFlags::BLOCKED, false);
        waited.map(|()| false)
    }

    fn is_batch_full(&self) -> bool {
        let light = (BATCH_REPLY_BYTES / self.output.reply_bytes().max(1)).clamp(1, BATCH_COMMANDS);
        self.builder.bytes() >= BATCH_BYTES || self.builder.commands() >= light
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
            let BacklogVerdict::WaitUntil(then) = self.backlog.check(output, &self.db) else { return };
            tokio::select! {
                biased;
                _ = output.flush() => {}
                () = tokio::time::sleep_until(then) => {}
            }
        }
    }

    /// Sends what has gathered; waits for room first where a shard is behind.
    async fn send(&mut self) {
        if let Some(link) = self.builder.full_link() {
            // When there is none in time, the commands are answered by the link as out of time.
            let waited = tokio::time::timeout_at(self.db.process.router.deadline(), link.room()).await;
            if waited.is_err() {
                tracing::debug!(shard = %link.shard(), "no room in time");
            }
        }
        self.read_from_followers().await;
        self.builder.send(&mut self.session, &self.output, &self.db);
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
        script_report::extract(&mut reply, 0, &self.db, self.session.client());
        self.db.diagnostics.monitors.show_scripts();
        let failed = self.db.stats.reply(&reply);
        audit::outcome(&self.db, self.session.client(), command, &reply);
        // The client has asked to wait for replicas: as with BLPOP, that time is no latency.
        let waits = matches!(command, Command::Proxy(ProxyCommand::Wait | ProxyCommand::Waitaof));
        let took = if waits { Duration::ZERO } else { started.elapsed() };
        self.db.stats.executed(command, 1, took, u64::from(failed));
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
        let settings = self.db.process.config.load();
        if Diagnostics::is_slow(&settings, took) {
            self.db.diagnostics.note_slow(&settings, self.session.client(), command, took, words);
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
            let reads = !ended && reader.buffered().bytes < READ_BYTES_MAX;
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
