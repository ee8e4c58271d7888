//! Dispatches commands for the shards. Most join the current batch; some take several steps.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{
    Command, EngineCommand, Flags, ReplyError, Route,
    wire::{self, Head},
};
use meridian_router::{
    AllShardsCall, RoutingTable,
    plan::{Plan, plan},
};
use meridian_topology::ReadLevel;

use super::{
    CommandStep, all_shards,
    batch_builder::{BatchBuilder, CommandContext},
    blocking::{BlockingCall, PlannedShard},
    cross_shard, end_scripts, function_stats, owned, random_key, refuse, scan,
};
use crate::{
    DatabaseState,
    admission::{paused::declares_no_writes, redirect},
    idempotency::{self, IdempotencyEnvelope},
    script_sync::{self, ScriptCall},
    session::Session,
    stats::diagnostics::note_refused,
    tracking::keys_named,
    transaction::ALL_SLOTS,
};

/// An admitted command for the shards.
pub(super) struct ShardCommand<'a> {
    pub(super) command: EngineCommand,
    /// The whole call, name first.
    pub(super) words: &'a [&'a [u8]],
    /// The number of words in the name.
    pub(super) name: usize,
    /// The idempotency key, once [`take`] has looked it up.
    pub(super) once: Option<IdempotencyEnvelope>,
}

/// Describes an EVALSHA call, whose script may have to be copied to the shard first. `None` for other commands.
fn by_sha<'a>(
    command: EngineCommand,
    table: &'a RoutingTable,
    context: CommandContext,
    link: usize,
    words: &[&'a [u8]],
) -> Option<ScriptCall<'a>> {
    let is_one = matches!(command, EngineCommand::Evalsha | EngineCommand::EvalshaRo);
    is_one.then(|| ScriptCall {
        table,
        database: context.database,
        link,
        sha: words.get(1).copied().unwrap_or_default(),
    })
}

/// Begins a command that every shard executes.
fn on_all_shards(
    session: &mut Session,
    db: &DatabaseState,
    table: &RoutingTable,
    context: CommandContext,
    call: ShardCommand<'_>,
) -> CommandStep {
    let ShardCommand { command, words, name, once } = call;
    if command == EngineCommand::ScriptFlush {
        db.known_scripts.clear();
    }
    table.owners(context.database).for_each(|link| session.note_write(table.link(link).shard()));
    let head = Head { command, protocol: context.protocol, db_index: context.db_index };
    let mut record = Vec::new();
    wire::encode(&mut record, head, words[name..].iter().copied());
    if let Some(once) = once {
        once.put(&mut record, 0);
    }
    let client = session.id();
    let commands = Bytes::from(record);
    let call = AllShardsCall { database: context.database, everywhere: false, client, count: 1, commands };
    let reply = Box::pin(all_shards::call(Arc::clone(&db.process.router), head, call));
    let command = Command::Engine(command);
    let words = owned(words);
    CommandStep::Pending { command, reply, push: false, words, reads: Vec::new() }
}

/// Begins a call of a script that may have to be copied to the shard first.
fn script(
    session: &mut Session,
    db: &Arc<DatabaseState>,
    table: &Arc<RoutingTable>,
    context: CommandContext,
    call: ShardCommand<'_>,
    link: usize,
    slots: &str,
) -> CommandStep {
    let ShardCommand { command, words, name, once } = call;
    let head = Head { command, protocol: context.protocol, db_index: context.db_index };
    let mut record = Vec::new();
    let granted = session.account().granted(command.spec().route, slots, context.monitored);
    let args: Vec<&[u8]> = std::iter::once(&*granted).chain(words[name..].iter().copied()).collect();
    wire::encode(&mut record, head, args.into_iter());
    context.manner.note(&mut record);
    if let Some(once) = once {
        once.put(&mut record, 0);
    }
    // A caching client learns through the Raft log which keys the script has read.
    let logged = command.spec().is_write() || context.remembers || context.manner.is_trial;
    session.note_write(table.link(link).shard());
    if context.manner.is_trial {
        cross_shard::note_writes(session, table, db);
    }
    let db = Arc::clone(db);
    let table = Arc::clone(table);
    let sha = words[name].to_vec();
    let client = session.id();
    // The declared keys may be more than the script actually reads.
    let reads = if context.remembers { keys_named(command, words) } else { Vec::new() };
    let reply = Box::pin(async move {
        let by_sha = ScriptCall { table: &table, database: context.database, link, sha: &sha };
        let router = &db.process.router;
        let known = &db.known_scripts;
        script_sync::call_script(router, known, client, by_sha, logged, record).await
    });
    let command = Command::Engine(command);
    let words = owned(words);
    CommandStep::Pending { command, reply, push: false, words, reads }
}

/// Plans a command for the shards, then batches or starts it.
#[inline]
pub(super) fn take(
    session: &mut Session,
    db: &Arc<DatabaseState>,
    builder: &mut BatchBuilder,
    context: CommandContext,
    call: ShardCommand<'_>,
) -> CommandStep {
    let ShardCommand { command, words, name, .. } = call;
    let spec = command.spec();
    // Most commands have one key and join the batch. The general case would cost them a tenth of their CPU time.
    if spec.route == Route::Keys
        && !spec.flags.contains(Flags::BLOCKING)
        && !session.has_key()
        && let Some(position) = spec.single_key()
        && let Some(link) = builder.table().owner_of_key(context.database, words[position])
        && (context.slot.is_some() || !session.listener().is_cluster())
    {
        note_seen(session, db, builder.table(), context.reads);
        builder.single_key(command, link, context, words, name);
        return CommandStep::Taken;
    }
    take_any(session, db, builder, context, call)
}

/// The general case of [`take`].
fn take_any(
    session: &mut Session,
    db: &Arc<DatabaseState>,
    builder: &mut BatchBuilder,
    context: CommandContext,
    call: ShardCommand<'_>,
) -> CommandStep {
    let ShardCommand { command, words, name, .. } = call;
    if command.spec().route == Route::Slot
        && redirect::is_foreign_slot(session, db, builder.table(), &words[name..])
    {
        builder.answer(Some(Command::Engine(command)), context, |reply| match command {
            EngineCommand::ClusterCountkeysinslot => reply.integer(0),
            _ => reply.array(0),
        });
        return CommandStep::Taken;
    }
    let part = match redirect::own_part(session, db, builder.table(), command, context.slot) {
        Ok(part) => part,
        Err(error) => return refused(db, builder, context, command, &error),
    };
    let reads =
        || command == EngineCommand::Eval && words.get(name).is_some_and(|text| declares_no_writes(text));
    let (once, planned) = match idempotency::take(session, db, command, words, reads) {
        Ok(once) => {
            let table = part.as_ref().unwrap_or_else(|| builder.table());
            (once, plan(command.spec(), words, name, table, context.database))
        }
        Err(error) => (None, Err(error)),
    };
    let planned = planned.map(|plan| match (plan, context.slot) {
        // On a cluster listener a script may access only its own slot, since other slots may move later.
        (Plan::Within { link, .. }, Some(slot)) => {
            Plan::Within { link, slots: format!("{0}-{0}", slot.number()) }
        }
        (plan, _) => plan,
    });
    note_seen(session, db, builder.table(), context.reads);
    let call = ShardCommand { once, ..call };
    if cross_shard::is_transaction(context, command, &planned) {
        return over_shards(session, db, builder, context, call);
    }
    execute(session, db, builder, context, call, planned, part)
}

/// Starts a command as a transaction over several shards.
fn over_shards(
    session: &mut Session,
    db: &Arc<DatabaseState>,
    builder: &mut BatchBuilder,
    context: CommandContext,
    call: ShardCommand<'_>,
) -> CommandStep {
    let ShardCommand { command, words, name, .. } = call;
    // A batch that spans shards has been sent unless this command was found to fit it.
    let joins = builder.spans_shards()
        || call.once.is_none() && cross_shard::script_may_join(db, builder.table(), context, command, words);
    if joins
        && command.spec().route == Route::Script
        && let Some(link) = cross_shard::home_of(builder.table(), context, command, words)
        && builder.span_shards()
    {
        cross_shard::note_writes(session, builder.table(), db);
        let plan = Plan::Within { link, slots: ALL_SLOTS.to_owned() };
        builder.engine(command, plan, context, words, name, session.account());
        return CommandStep::Taken;
    }
    if !command.spec().may_block(words) {
        return cross_shard::begin(session, db, builder.table(), context, call);
    }
    let head = Head { command, protocol: context.protocol, db_index: context.db_index };
    match BlockingCall::new(db, None, head, words, name, context.remembers) {
        Ok(blocking) => CommandStep::Block(Box::new(blocking)),
        Err(error) => refused(db, builder, context, command, &error),
    }
}

/// Starts a planned command or adds it to the batch. `part` is the routing table if the command is restricted to some
/// shards.
fn execute(
    session: &mut Session,
    db: &Arc<DatabaseState>,
    builder: &mut BatchBuilder,
    context: CommandContext,
    call: ShardCommand<'_>,
    planned: Result<Plan, ReplyError>,
    part: Option<Arc<RoutingTable>>,
) -> CommandStep {
    let ShardCommand { command, words, name, .. } = call;
    let table = part.as_ref().unwrap_or_else(|| builder.table());
    match planned {
        Ok(Plan::Random) => {
            let head = Head { command, protocol: context.protocol, db_index: context.db_index };
            let router = Arc::clone(&db.process.router);
            let reply = Box::pin(random_key::draw(router, Arc::clone(table), context.database, head));
            let command = Command::Engine(command);
            let words = owned(words);
            CommandStep::Pending { command, reply, push: false, words, reads: Vec::new() }
        }
        Ok(_) if matches!(command, EngineCommand::ScriptKill | EngineCommand::FunctionKill) => {
            end_scripts::step(&db.process.router, context, command, words)
        }
        Ok(Plan::One(link)) if command == EngineCommand::FunctionStats => {
            let head = Head { command, protocol: context.protocol, db_index: context.db_index };
            let router = Arc::clone(&db.process.router);
            let reply =
                Box::pin(function_stats::reply(router, Arc::clone(table), link, context.database, head));
            let command = Command::Engine(command);
            CommandStep::Pending { command, reply, push: false, words: owned(words), reads: Vec::new() }
        }
        Ok(Plan::Cursor { .. })
            if table.is_part(context.database) || table.owners(context.database).len() > 1 =>
        {
            scan::begin(db, table, context, command, words)
        }
        Ok(Plan::All) if command.spec().is_write() => on_all_shards(session, db, table, context, call),
        Ok(Plan::One(link)) if command.spec().may_block(words) => {
            let head = Head { command, protocol: context.protocol, db_index: context.db_index };
            let link = Arc::clone(table.link(link));
            let slot_version = table.version_on(context.database, link.shard());
            match BlockingCall::new(
                db,
                Some(PlannedShard { link, slot_version }),
                head,
                words,
                name,
                context.remembers,
            ) {
                Ok(blocking) => CommandStep::Block(Box::new(blocking)),
                Err(error) => refused(db, builder, context, command, &error),
            }
        }
        Ok(Plan::Within { link, slots })
            if by_sha(command, builder.table(), context, link, words)
                // A call with an idempotency key is not retried automatically, so the script must be there first.
                .is_some_and(|by_sha| {
                    by_sha.may_need_copy(&db.known_scripts)
                        || call.once.is_some() && by_sha.may_be_on_other_shards()
                }) =>
        {
            script(session, db, builder.table(), context, call, link, &slots)
        }
        Ok(plan) => {
            let account = session.account();
            builder.engine_with(call.once, part, |builder| {
                builder.engine(command, plan, context, words, name, account);
            });
            CommandStep::Taken
        }
        Err(error) => refused(db, builder, context, command, &error),
    }
}

fn refused(
    db: &DatabaseState,
    builder: &mut BatchBuilder,
    context: CommandContext,
    command: EngineCommand,
    error: &ReplyError,
) -> CommandStep {
    db.stats.rejected(Some(Command::Engine(command)));
    note_refused(db, Command::Engine(command), error);
    refuse(db, builder, context, error);
    CommandStep::Taken
}

/// A connection that switches to follower reads inherits this process's log positions, so it still sees its earlier
/// writes.
#[inline]
pub(crate) fn note_seen(session: &mut Session, db: &DatabaseState, table: &RoutingTable, level: ReadLevel) {
    if level != ReadLevel::Linearizable && session.reads().seen().is_none() {
        session.reads_mut().begin().lock().note_all_replies(db, table);
    }
}
