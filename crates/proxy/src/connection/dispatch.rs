//! Takes one command through admission, then queues it, executes it here, or adds it to the batch for the shards.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use meridian_command::{Args, Command, ProxyCommand, ReplyError, acl::Denial, wire::ExecutionMode};
use meridian_resp::RequestLimits;
use meridian_router::{pubsub::Message, with_deadline};
use meridian_rt::clock::Instant;
use smallvec::SmallVec;

use super::{
    CommandStep, Connection, Output,
    batch_builder::{BatchBuilder, CommandContext},
    exec,
    for_shards::{self, ShardCommand},
    order::Place,
    outbox::receivers,
    requests::{InputFill, Requests},
};
use crate::{
    DatabaseState,
    admission::{
        AdmissionAttempt, AdmissionDecision,
        gate::{AdmittedCall, GateRefusal},
    },
    auth::acl_log::{AclLogContext, AclLogKey, AclLogReason},
    clients::{BufferSizes, ClientFlags},
    commands::{self, HandlerOutcome},
    session::Session,
    stats::diagnostics::Diagnostics,
    transaction::queues,
};

/// Number of words of an asynchronous call that are kept for the slow log.
pub(super) const SLOW_WORDS: usize = 64;

impl Connection {
    /// Applies changes of the session's user. Returns whether access was revoked, so that the connection must close.
    fn is_revoked(&mut self) -> bool {
        let gone = !self.session.follow_users(&self.db.users);
        if gone {
            tracing::info!(client = self.session.id(), "closed: its user's access was revoked");
            self.session.client().set(ClientFlags::CLOSE_AFTER_REPLY, true);
        }
        gone
    }

    /// The size limits for parsing the next command.
    fn limits(&self) -> RequestLimits {
        RequestLimits {
            bulk: self.settings.bulk_limit(),
            authenticated: self.session.authenticated(),
            ..RequestLimits::default()
        }
    }

    /// The session state that applies to the next command.
    #[inline]
    pub(super) fn context(&self) -> CommandContext {
        let crosses = self.builder.cross_shard.has_transactions() && !self.session.listener().is_cluster();
        CommandContext {
            crosses,
            client: self.session.id(),
            database: self.db.id,
            db_index: self.session.db_index(),
            protocol: self.session.protocol(),
            manner: ExecutionMode { is_trial: crosses, ..self.session.manner() },
            remembers: self.session.remembers(),
            monitored: self.db.diagnostics.monitors.any(),
            reads: super::read_level(&self.session, &self.db),
            slot: None,
        }
    }

    /// Reads the next command, unless `attempt` resumes the current one, and handles it as far as it can without waiting.
    pub(super) fn step(&mut self, reader: &mut impl Requests, attempt: AdmissionAttempt) -> CommandStep {
        if self.is_revoked() {
            return CommandStep::Close;
        }
        let limits = self.limits();
        let mut context = self.context();
        if attempt.may_be_put_back() {
            reader.mark();
        }
        let Connection { session, db, builder, output, settings, .. } = self;
        match if attempt.reads_command() { reader.advance(&limits) } else { Ok(true) } {
            Ok(true) => {}
            Ok(false) => return CommandStep::Starved,
            Err(error) => {
                refuse(db, builder, context, &error);
                session.client().set(ClientFlags::CLOSE_AFTER_REPLY, true);
                return CommandStep::Close;
            }
        }
        let words: SmallVec<&[u8], 8> = reader.words().collect();
        if reader.is_turned_away(&words, settings.request_limit(), session, db) {
            return CommandStep::Close;
        }
        // Acknowledgements bypass admission, so that they are neither audited nor charged to a quota.
        if let Some(link) = session.replica() {
            return if link.take(&words) { CommandStep::Taken } else { CommandStep::Close };
        }
        if let Some(key) = reader.key() {
            session.set_key(key);
        }
        let is_settled = attempt.is_settled();
        let (command, step) = match attempt.decide(session, db, builder.table(), context.reads, &words) {
            AdmissionDecision::Wait(wait) => return CommandStep::Wait(wait),
            AdmissionDecision::Refuse(refusal) => {
                (refusal.command, answer_refusal(session, db, builder, context, refusal, &words))
            }
            AdmissionDecision::Admit(call, _)
                if output.has_timed_out() && fails_behind_timeout(call.command) =>
            {
                let refusal = GateRefusal::of(ReplyError::NOT_APPLIED_BEHIND_TIMEOUT, Some(call.command));
                (Some(call.command), answer_refusal(session, db, builder, context, refusal, &words))
            }
            AdmissionDecision::Admit(call, slot) => {
                if self.takes_place_behind_wait(&call, context) && !is_settled {
                    return CommandStep::Settle;
                }
                context.slot = slot;
                let step = self.execute(reader, context, &call, &words);
                let step = if self.last_place == Place::Query { self.start_query(step) } else { step };
                (Some(call.command), step)
            }
        };
        let Connection { session, builder, .. } = self;
        if command != Some(Command::Proxy(ProxyCommand::ClientIdempotency)) {
            // An idempotency key applies to one command only, even if that command did not use it.
            drop(session.take_key());
        }
        let later =
            matches!(step, CommandStep::Pending { .. } | CommandStep::Exec(_) | CommandStep::Block(_));
        if !later && !session.finish_command() {
            builder.silence();
        }
        // Such a transaction runs later and still needs the CLIENT CACHING state.
        if !matches!(step, CommandStep::Exec(_)) {
            session.end_caching(command);
        }
        add_own_messages(session, builder, context);
        step
    }

    /// Notes the place of the next command, and returns whether it must wait for the replies to the earlier ones.
    #[inline]
    fn takes_place_behind_wait(&mut self, call: &AdmittedCall<'_>, context: CommandContext) -> bool {
        let is_queued = self.session.transaction().is_some() && queues(call.command);
        let place = if is_queued { Place::Command } else { Place::of(call.command, self.builder.is_spread) };
        let earlier = std::mem::replace(&mut self.last_place, place);
        let has_unanswered = || self.builder.has_unanswered() || self.output.unfinished() > 0;
        let repeats =
            place == Place::Query && self.cursors.repeats(call.command, &call.args, has_unanswered());
        (repeats || place.waits_for(earlier)) && has_unanswered()
            || self.would_miss_replies(call.command, context.reads)
    }

    /// Lets the future of a query run beside those of the next ones.
    fn start_query(&mut self, step: CommandStep) -> CommandStep {
        let CommandStep::Pending { command, reply, words, .. } = step else { return step };
        let db = Arc::clone(&self.db);
        let client = Arc::clone(self.session.client());
        let seen = self.session.reads().seen().cloned().map(|seen| (seen, Arc::clone(self.builder.table())));
        let reply = with_deadline(self.deadline(), reply);
        let query = async move {
            let started = Instant::now();
            let reply = tokio::select! {
                biased;
                reply = reply => reply,
                () = client.killed() => return Vec::new(),
            };
            if let (Command::Engine(_), Some((seen, table))) = (command, seen) {
                seen.lock().note_all_replies(&db, &table);
            }
            let settings = db.process.config.load();
            let took = started.elapsed();
            if Diagnostics::is_slow(&settings, took) {
                db.diagnostics.note_slow(&settings, &client, command, took, words.iter().map(Vec::as_slice));
            }
            reply
        };
        self.builder.later(command, Box::pin(query));
        CommandStep::Taken
    }

    /// Executes an admitted call, or queues it in the open transaction.
    fn execute(
        &mut self,
        reader: &impl Requests,
        context: CommandContext,
        call: &AdmittedCall<'_>,
        words: &[&[u8]],
    ) -> CommandStep {
        let Connection { session, db, builder, output, slice, .. } = self;
        let (fields, with_fields);
        let sent = if call.command == Command::Engine(meridian_command::EngineCommand::HimportSet) {
            fields = session.fieldsets.fields(words[3], session.queued());
            with_fields = [&words[..3], &[&fields[..]], &words[4..]].concat();
            &with_fields[..]
        } else {
            words
        };
        if session.transaction().is_some() && queues(call.command) {
            exec::queue(session, db, builder, context, call, sent);
            return CommandStep::Taken;
        }
        let step = match call.command {
            Command::Engine(command) => {
                let call =
                    ShardCommand { command, words: sent, name: words.len() - call.args.len(), once: None };
                for_shards::take(session, db, builder, context, call)
            }
            Command::Proxy(ProxyCommand::Exec) => {
                exec::begin(session, db, builder, context, output, call.args)
            }
            Command::Proxy(ProxyCommand::Watch) => exec::begin_watch(session, db, builder, context, call),
            Command::Proxy(command) => {
                slice.time_command();
                note_buffers(session, reader.buffered(), output, words);
                let handler = commands::HandlerContext { session, db, output, called: words[0], late: None };
                let step = local(handler, builder, context, command, &call.args, words);
                match step {
                    CommandStep::Taken => session.take_move().map_or(step, CommandStep::Move),
                    // A delayed reply is sent before the connection switches database.
                    _ => step,
                }
            }
        };
        // Shown after execution, as in Redis, so that SELECT appears with the database that it selected.
        if context.monitored && call.command.spec().is_monitored() {
            db.diagnostics.monitors.show(session.client(), session.db_index(), call.command, words);
        }
        step
    }
}

/// Whether a command is sent to shards, or may announce a write. The others may change the connection's mode, so they run even
/// behind a timeout.
fn fails_behind_timeout(command: Command) -> bool {
    command.is_for_shards()
        || matches!(
            command,
            Command::Proxy(
                ProxyCommand::Exec | ProxyCommand::Watch | ProxyCommand::Publish | ProxyCommand::Spublish
            )
        )
}

/// Appends the messages that the client has published to itself, after the reply.
#[inline]
fn add_own_messages(session: &Session, builder: &mut BatchBuilder, context: CommandContext) {
    let own = session.take_messages();
    if !own.is_empty() {
        builder.answer(None, context, |writer| writer.raw(&own));
    }
}

/// Replies with an error. It counts in the error statistics, but not as a call of any command.
pub(super) fn refuse(
    db: &DatabaseState,
    builder: &mut BatchBuilder,
    context: CommandContext,
    error: &ReplyError,
) {
    let mut reply = Vec::new();
    error.write(&mut reply);
    db.stats.reply(None, &reply);
    builder.answer(None, context, |writer| writer.raw(&reply));
}

/// Replies to a call that admission has refused.
fn answer_refusal(
    session: &mut Session,
    db: &DatabaseState,
    builder: &mut BatchBuilder,
    context: CommandContext,
    mut refusal: GateRefusal,
    words: &[&[u8]],
) -> CommandStep {
    if let (Some(denial), Some(command)) = (refusal.denial, refusal.command) {
        note_denial(session, db, denial, command, words);
    }
    exec::refused(session, db, &mut refusal);
    db.stats.rejected(refusal.command);
    refuse(db, builder, context, &refusal.error);
    CommandStep::Taken
}

/// Records a denial in the ACL log.
pub(super) fn note_denial(
    session: &mut Session,
    db: &DatabaseState,
    denial: Denial,
    command: Command,
    words: &[&[u8]],
) {
    let place = if session.transaction().is_some() { AclLogContext::Multi } else { AclLogContext::TopLevel };
    let object = denial.object(command.spec(), words);
    let user = session.account().name.clone();
    let subject = AclLogKey { reason: AclLogReason::Denied(denial.reason), place, object, user };
    db.acl_log.add(&db.process.config.load(), session.client(), subject, 1);
}

/// Executes a process-local command.
fn local(
    mut handler: commands::HandlerContext<'_>,
    builder: &mut BatchBuilder,
    context: CommandContext,
    command: ProxyCommand,
    args: &Args<'_>,
    words: &[&[u8]],
) -> CommandStep {
    let mut outcome = HandlerOutcome::Done;
    let started = Instant::now();
    let called = Command::Proxy(command);
    builder.answer(Some(called), context, |reply| {
        outcome = commands::execute(&mut handler, command, args, reply);
    });
    let late = handler.late.take();
    let (reply, push) = match outcome {
        HandlerOutcome::Async(reply) => (Some(reply), false),
        HandlerOutcome::Push(reply) => (Some(reply), true),
        HandlerOutcome::Publish(message) => {
            builder.take_back();
            publish(&handler, builder, context, called, message);
            return CommandStep::Taken;
        }
        HandlerOutcome::Done if late.is_some() => (None, false),
        HandlerOutcome::Done | HandlerOutcome::Close => {
            let took = started.elapsed();
            let settings = handler.db.process.config.load();
            if Diagnostics::is_slow(&settings, took) {
                let diagnostics = &handler.db.diagnostics;
                let client = handler.session.client();
                diagnostics.note_slow(&settings, client, called, took, words.iter().copied());
            }
            if matches!(outcome, HandlerOutcome::Close) {
                handler.session.client().set(ClientFlags::CLOSE_AFTER_REPLY, true);
                return CommandStep::Close;
            }
            return CommandStep::Taken;
        }
    };
    let written = builder.take_back();
    let reply = match (reply, late) {
        (Some(reply), None) => reply,
        (reply, late) => behind(late, reply, written),
    };
    CommandStep::Pending { command: called, reply, push, words: owned(words) }
}

/// Publishes a message at once if no earlier command is unanswered, and otherwise hands it to the outbox.
fn publish(
    handler: &commands::HandlerContext<'_>,
    builder: &mut BatchBuilder,
    context: CommandContext,
    command: Command,
    message: Message,
) {
    let hub_client = &handler.db.pubsub.hub_client;
    if builder.has_unanswered() || handler.output.unfinished() > 0 || !hub_client.has_hub() {
        return builder.publish(command, message, handler.output);
    }
    let count = hub_client.publish(message, context.client);
    match count.now() {
        Some(count) => builder.answer(Some(command), context, |reply| reply.integer(count as i64)),
        None => builder.later(command, Box::pin(receivers(count))),
    }
}

/// Delays a reply until `late` completes. The reply is the output of `reply` if there is one, otherwise `written`.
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

/// Copies the first words of a call, for the slow log.
pub(super) fn owned(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().take(SLOW_WORDS).map(|word| word.to_vec()).collect()
}

/// Updates the client's buffer sizes before a command that may report them.
fn note_buffers(session: &Session, buffered: InputFill, output: &Output, words: &[&[u8]]) {
    session.client().set_buffers(BufferSizes {
        query: buffered.bytes,
        query_free: buffered.free,
        argv: words.iter().map(|word| word.len()).sum(),
        reply_capacity: output.waiting_bytes(),
        unsent: output.waiting_bytes(),
    });
}
