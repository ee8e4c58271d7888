//! Handles transactions on a connection: queueing, WATCH and EXEC.
//!
//! A transaction with only shard commands and messages is batched like any other command. One that contains other
//! process-local commands (SELECT, PING) waits for all earlier commands, then for the shard's reply, and then runs the local
//! commands and inserts their replies in order. Search queries have run by then, at the moment of the shard's part.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_command::{Args, Command, EngineCommand, Flags, ProxyCommand, ReplyError, ReplyWriter, wire};
use meridian_resp::elements;
use meridian_router::{ShardCall, with_deadline};
use meridian_rt::clock::Instant;

use super::{
    CommandStep, Connection, Output, TimeSlice,
    batch_builder::{BatchBuilder, CommandContext},
    error_line,
    for_shards::{note_seen, note_writes},
    outbox::receivers,
    output::NOTABLE_BYTES,
    requests::Requests,
    script_report,
};
use crate::{
    DatabaseState,
    admission::{
        audit,
        gate::{AdmittedCall, GateRefusal},
    },
    auth::acl_log::{AclLogContext, AclLogKey, AclLogReason},
    commands::{
        self, HandlerOutcome, message_of,
        search::transaction::{QueryReplies, TransactionQueries},
    },
    session::Session,
    stats::{counters::Latency, diagnostics::note_refused},
    transaction::{PreparedTransaction, QueuedCommand, TransactionContext, watch},
};

const EXEC: Command = Command::Proxy(ProxyCommand::Exec);
const WATCH: Command = Command::Proxy(ProxyCommand::Watch);

/// Queues a command until EXEC.
pub(super) fn queue(
    session: &mut Session,
    db: &DatabaseState,
    builder: &mut BatchBuilder,
    context: CommandContext,
    call: &AdmittedCall<'_>,
    words: &[&[u8]],
) {
    let table = Arc::clone(builder.table());
    let name = words.len() - call.args.len();
    let words = words.iter().map(|word| word.to_vec()).collect();
    let queued = QueuedCommand { command: call.command, words, name, denied: None };
    let allowed = !call.command.spec().flags.contains(Flags::NO_MULTI);
    let Some(transaction) = session.transaction() else { return };
    let taken = if allowed {
        transaction.queue(queued, &table, db, context.crosses)
    } else {
        transaction.fail();
        Err(ReplyError::new("ERR Command not allowed inside a transaction"))
    };
    match taken {
        Ok(()) => builder.answer(None, context, |reply| reply.simple("QUEUED")),
        Err(error) => {
            db.stats.rejected(Some(call.command));
            note_refused(db, call.command, &error);
            super::refuse(db, builder, context, &error);
        }
    }
    session.show_transaction();
}

/// Applies a refusal to the transaction state. A refused queued command makes EXEC fail, and so does a WATCH refused
/// by a quota or behind a timeout. A refused EXEC ends the transaction.
pub(super) fn refused(session: &mut Session, db: &DatabaseState, refusal: &mut GateRefusal) {
    if refusal.command == Some(EXEC) {
        session.take_transaction();
        session.take_watches();
        // Cluster clients act on these errors, so they are passed on unchanged.
        if !matches!(refusal.error.code(), "EXECABORT" | "MOVED" | "CROSSSLOT" | "CLUSTERDOWN") {
            refusal.error = refusal.error.aborting_transaction();
        }
    } else if let Some(transaction) = session.transaction() {
        transaction.fail();
    } else if refusal.command == Some(WATCH)
        && (refusal.is_for_limit || refusal.error == ReplyError::NOT_APPLIED_BEHIND_TIMEOUT)
    {
        session.watches(db).lock().is_incomplete = true;
    }
}

/// WATCH. The keys are registered with their shards before any later command runs.
pub(super) fn begin_watch(
    session: &mut Session,
    db: &DatabaseState,
    builder: &mut BatchBuilder,
    context: CommandContext,
    call: &AdmittedCall<'_>,
) -> CommandStep {
    if session.transaction().is_some() {
        let error = ReplyError::new("ERR WATCH inside MULTI is not allowed");
        builder.answer(Some(WATCH), context, |reply| reply.error(&error));
        return CommandStep::Taken;
    }
    let watches = Arc::clone(session.watches(db));
    let begun = watch(Arc::clone(&watches), call.args.iter(), context.db_index, Arc::clone(builder.table()));
    session.client().set_watched(watches.lock().len());
    let reply = async { begun.await.map_or_else(|error| error_line(error.line()), |()| b"+OK\r\n".to_vec()) };
    CommandStep::Pending {
        command: WATCH,
        reply: Box::pin(reply),
        push: false,
        words: vec![b"watch".to_vec()],
    }
}

/// EXEC.
pub(super) fn begin(
    session: &mut Session,
    db: &DatabaseState,
    builder: &mut BatchBuilder,
    context: CommandContext,
    output: &Output,
    conditions: Args<'_>,
) -> CommandStep {
    let Some(mut transaction) = session.take_transaction() else {
        let error = ReplyError::new("ERR EXEC without MULTI");
        builder.answer(Some(EXEC), context, |reply| reply.error(&error));
        return CommandStep::Taken;
    };
    let watches = session.take_watches();
    let mut watches = watches.as_ref().map(|watches| watches.lock());
    if watches.as_ref().is_some_and(|watches| watches.is_incomplete) {
        transaction.fail();
    }
    let setting = setting(context);
    let account = Arc::clone(session.account());
    transaction.require(conditions, &account, builder.table().format());
    let audited = audit::accepted(db, transaction.queued());
    let watched = watches.as_ref().map_or(&[][..], |watches| &watches.begun);
    match transaction.prepare_once(watched, builder.table(), setting, &account, db) {
        Err(error) => {
            note_refused(db, EXEC, &error);
            audit::aborted(db, session.client(), audited, &[b"-", error.line()].concat());
            builder.answer(Some(EXEC), context, |reply| reply.error(&error));
        }
        Ok(mut prepared) => {
            // A tracking client learns through the Raft log which keys its scripts have read.
            prepared.only_reads &= session.tracked().is_none();
            if prepared
                .queued
                .iter()
                .any(|queued| queued.command == Command::Engine(EngineCommand::ScriptFlush))
            {
                db.process.router.forget_scripts(db.id);
            }
            note_denied(session, db, &prepared);
            show(session, db, setting, &prepared.queued);
            // The shard releases the watches when it executes the transaction.
            for watches in watches.iter_mut() {
                watches.begun.clear();
            }
            if prepared.has_local() {
                if prepared.crosses || prepared.manner(context.manner).is_trial {
                    note_writes(session, builder.table(), db);
                }
                return CommandStep::Exec(Box::new(prepared));
            }
            let messages = prepared.queued.iter().filter_map(|queued| match queued.command {
                Command::Proxy(command) => Some(message_of(db, command, &Args::new(&queued.words()[1..]))),
                Command::Engine(_) => None,
            });
            note_seen(session, db, builder.table(), context.reads);
            builder.exec(&prepared, messages.collect(), context, output);
        }
    }
    CommandStep::Taken
}

/// Records in the ACL log the commands that were allowed when queued but are denied now.
fn note_denied(session: &Session, db: &DatabaseState, prepared: &PreparedTransaction) {
    for queued in &prepared.queued {
        let Some(denial) = queued.denied else { continue };
        let object = denial.object(queued.command.spec(), &queued.words());
        let reason = AclLogReason::Denied(denial.reason);
        let user = session.account().name.clone();
        let subject = AclLogKey { reason, place: AclLogContext::Multi, object, user };
        db.acl_log.add(&db.process.config.load(), session.client(), subject, 1);
    }
}

/// Shows the commands of a transaction to `MONITOR` clients.
fn show(session: &Session, db: &DatabaseState, mut setting: TransactionContext, queued: &[QueuedCommand]) {
    let monitors = &db.diagnostics.monitors;
    if !monitors.any() {
        return;
    }
    for queued in queued {
        let words = queued.words();
        if let Command::Proxy(command) = queued.command {
            setting.anticipate_local_command(command, &words);
        }
        if queued.command.spec().is_monitored() {
            monitors.show(session.client(), setting.db_index, queued.command, &words);
        }
    }
}

fn setting(context: CommandContext) -> TransactionContext {
    let CommandContext { database, db_index, protocol, manner, monitored, crosses, .. } = context;
    TransactionContext { database, db_index, protocol, manner, monitored, crosses }
}

impl Connection {
    /// Executes a transaction that has process-local commands. Returns whether the
    /// connection stays open.
    pub(super) async fn exec(&mut self, reader: &mut impl Requests, prepared: PreparedTransaction) -> bool {
        let answered = self.session.finish_command();
        self.send().await;
        self.settle().await;
        let queued = self.queued();
        let started = Instant::now();
        let (reads, scripts) =
            self.session.tracked().map_or_else(Default::default, |tracked| prepared.reads(Some(&**tracked)));
        let flight = self.session.begin_flight(reads, scripts);
        let setting = setting(self.context());
        let deadline = self.deadline();
        let executed = match TransactionQueries::of(&prepared, setting, &mut self.session, &self.db, deadline)
        {
            Some(queries) => Box::pin(self.read_at_one_moment(reader, &prepared, queries)).await,
            None => self.executed_by_shard(reader, &prepared).await.map(|reply| (reply, QueryReplies::new())),
        };
        let Some((executed, by_index)) = executed else { return true };
        self.note_timeout(&executed, started.elapsed());
        self.session.set_executes(true);
        let composed = self.compose(reader, &prepared, executed, by_index, started.elapsed()).await;
        self.session.set_executes(false);
        self.session.begin_skip();
        let Some((reply, open)) = composed else { return true };
        let failed = self.db.stats.reply(Some(EXEC), &reply);
        self.db.stats.executed(EXEC, 1, Latency::from(started.elapsed()).after(queued), u64::from(failed));
        if !self.output.is_broken() {
            let own = self.session.take_messages();
            self.output.write(flight, |out| {
                if answered {
                    out.extend_from_slice(&reply);
                }
                out.extend_from_slice(&own);
            });
        }
        // Send the push messages that were held back meanwhile.
        self.output.release();
        self.session.end_caching(Some(EXEC));
        self.invalidate_untracked_reads(&prepared);
        open
    }

    /// Invalidates the client's whole cache if the transaction contains CLIENT TRACKING. The shard runs its commands
    /// first, so reads queued after that command were not tracked.
    fn invalidate_untracked_reads(&self, prepared: &PreparedTransaction) {
        let turns = |queued: &QueuedCommand| queued.command == Command::Proxy(ProxyCommand::ClientTracking);
        if let Some(tracked) = self.session.tracked()
            && prepared.queued.iter().any(turns)
            && prepared.has_engine()
        {
            self.db.tracking.invalidate_all(tracked);
        }
    }

    /// Repeats the shard's part of a transaction that only reads, and its queries, until they are of one moment.
    async fn read_at_one_moment(
        &mut self,
        reader: &mut impl Requests,
        prepared: &PreparedTransaction,
        mut queries: TransactionQueries,
    ) -> Option<(Vec<u8>, QueryReplies)> {
        let reply = loop {
            queries = self.unless_disconnected(reader, Box::pin(queries.watch())).await?;
            let executed = self.executed_by_shard(reader, prepared).await?;
            if elements(&executed).is_none() {
                break executed;
            }
            match self.unless_disconnected(reader, Box::pin(queries.answer())).await? {
                ControlFlow::Break(Ok(replies)) => return Some((executed, replies)),
                ControlFlow::Break(Err(error)) => break error_line(error.line()),
                ControlFlow::Continue(again) if prepared.conditions.is_empty() => queries = again,
                // The shard has released the watched keys, so only the client can repeat it.
                ControlFlow::Continue(_) => {
                    let mut nil = Vec::new();
                    ReplyWriter::new(&mut nil, self.session.protocol()).null_array();
                    break nil;
                }
            }
        };
        Some((reply, QueryReplies::new()))
    }

    /// Runs the shard's part of the transaction and returns its reply, or an empty array if there is no such part.
    async fn executed_by_shard(
        &mut self,
        reader: &mut impl Requests,
        prepared: &PreparedTransaction,
    ) -> Option<Vec<u8>> {
        let Some(index) = prepared.link else { return Some(b"*0\r\n".to_vec()) };
        if let Some(refusal) = self.refusal_behind_timeout() {
            return Some(refusal);
        }
        let table = Arc::clone(self.builder.table());
        let router = Arc::clone(&self.db.process.router);
        let record = self.record_of(prepared);
        let from @ (database, client) = (self.db.id, self.session.id());
        if prepared.crosses {
            return self
                .await_exec(reader, Box::pin(async move { router.transact(from, &record).await }))
                .await;
        }
        let logged = !prepared.only_reads;
        if logged {
            self.session.note_write(table.link(index).shard());
        }
        let execute = async move {
            router.provide_scripts(&table, database, &[(index, &record)]).await?;
            let link = table.link(index);
            let call = ShardCall::encoded(database, logged, 1, record).for_client(client);
            let replies =
                router.execute(link, call.planned_at(table.version_on(database, link.shard()))).await?;
            replies.first().map(<[u8]>::to_vec)
        };
        let call = Box::pin(async move { execute.await.unwrap_or_else(|error| error_line(error.line())) });
        self.await_exec(reader, call).await
    }

    /// The `EXECUTE-ALL` of a transaction.
    fn record_of(&self, prepared: &PreparedTransaction) -> Vec<u8> {
        let CommandContext { protocol, db_index, manner, .. } = self.context();
        let mut record = Vec::new();
        let head = wire::Head { command: EngineCommand::ExecuteAll, protocol, db_index };
        wire::encode(&mut record, head, [&prepared.conditions[..], &prepared.records].into_iter());
        prepared.manner(manner).finish(&mut record, 0);
        if let Some(once) = &prepared.once {
            once.put(&mut record, 0);
        }
        record
    }

    async fn await_exec(
        &mut self,
        reader: &mut impl Requests,
        call: BoxFuture<'static, Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let call = Box::pin(with_deadline(self.deadline(), call));
        let mut reply = self.unless_disconnected(reader, call).await?;
        self.note_unbatched_reply();
        script_report::extract(&mut reply, 0, &self.db, self.session.client());
        self.db.diagnostics.monitors.show_scripts();
        Some(reply)
    }

    /// Runs the process-local commands and merges their replies with the shard's, in command order. Also returns
    /// whether the connection stays open. If the shard's reply is not an array (nil or an error), it is returned as is
    /// and no local command runs.
    async fn compose(
        &mut self,
        reader: &mut impl Requests,
        prepared: &PreparedTransaction,
        executed: Vec<u8>,
        mut by_index: QueryReplies,
        took: Duration,
    ) -> Option<(Vec<u8>, bool)> {
        let Some(mut by_shard) = elements(&executed) else {
            let audited = audit::accepted(&self.db, &prepared.queued);
            audit::aborted(&self.db, self.session.client(), audited, &executed);
            return Some((executed, true));
        };
        let engine =
            |queued: &&QueuedCommand| matches!((queued.command, queued.denied), (Command::Engine(_), None));
        let by_engine = prepared.queued.iter().filter(engine).count();
        let share = Latency::of_batch(took, by_engine + by_index.len());
        let mut out = Vec::new();
        ReplyWriter::new(&mut out, self.session.protocol()).array(prepared.queued.len());
        let mut open = true;
        let mut lease = self.db.stats.pools.replies.lease();
        let mut slice = TimeSlice::default();
        for (position, queued) in prepared.queued.iter().enumerate() {
            lease.set(out.len());
            // The shard has bounded its own replies.
            let local = out.len().saturating_sub(executed.len());
            if local > self.db.stats.pools.replies.bound() || local > NOTABLE_BYTES && lease.overflows() {
                self.output.cut_off("the replies of a transaction exceed the client buffers of its database");
                return Some((Vec::new(), false));
            }
            if slice.is_over() {
                tokio::task::yield_now().await;
                slice = TimeSlice::default();
            }
            let start = out.len();
            let started = Instant::now();
            let found = by_index.remove(&position);
            match (queued.denied, queued.command) {
                _ if let Some(reply) = &found => out.extend_from_slice(reply),
                (Some(denial), _) => denial.exec_error().write(&mut out),
                (None, Command::Engine(_)) => match by_shard.next() {
                    Some(reply) => out.extend_from_slice(reply),
                    None => ReplyError::INTERNAL_MALFORMED.write(&mut out),
                },
                (None, Command::Proxy(command)) => {
                    slice.time_command();
                    open &= self.execute_local(reader, command, queued, &mut out).await?;
                }
            }
            let failed = self.db.stats.reply(Some(queued.command), &out[start..]);
            audit::outcome(&self.db, self.session.client(), queued.command, &out[start..]);
            // Only the total time of the shard's commands and the queries is known, so it is divided evenly.
            let took = match queued.command {
                Command::Proxy(_) if found.is_none() => started.elapsed().into(),
                _ => share,
            };
            self.db.stats.executed(queued.command, 1, took, u64::from(failed));
            self.note_slow(queued.command, took, queued.words.iter().map(Vec::as_slice));
        }
        Some((out, open))
    }

    /// Executes a process-local command and appends its reply. Returns whether the connection stays open.
    async fn execute_local(
        &mut self,
        reader: &mut impl Requests,
        command: ProxyCommand,
        queued: &QueuedCommand,
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        let words = queued.words();
        let args = Args::new(&words[queued.name..]);
        let (outcome, late) = {
            let mut reply = ReplyWriter::new(out, self.session.protocol());
            let mut handler = commands::HandlerContext {
                session: &mut self.session,
                db: &self.db,
                output: &self.output,
                called: words[0],
                late: None,
            };
            let outcome = commands::execute(&mut handler, command, &args, &mut reply);
            (outcome, handler.late)
        };
        if let Some(late) = late {
            self.unless_disconnected(reader, late).await?;
        }
        match outcome {
            HandlerOutcome::Done => Some(true),
            HandlerOutcome::Close => Some(false),
            HandlerOutcome::Async(reply) | HandlerOutcome::Push(reply) => {
                out.extend_from_slice(&self.unless_disconnected(reader, reply).await?);
                Some(true)
            }
            HandlerOutcome::Publish(message) => {
                let count = self.db.pubsub.hub_client.publish(message, self.session.id());
                out.extend_from_slice(&self.unless_disconnected(reader, Box::pin(receivers(count))).await?);
                Some(true)
            }
        }
    }
}
