//! Dispatches commands for the shards. Most join the current batch; some take several steps.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use meridian_command::{
    Command, EngineCommand, Flags, ReplyError, Route,
    wire::{self, Head},
};
use meridian_router::{
    AllShardsCall, RoutingTable, needs_several_shards,
    plan::{Plan, plan},
};
use meridian_topology::ReadLevel;

use super::{
    CommandStep, all_shards,
    batch_builder::{BatchBuilder, CommandContext},
    blocking::{BlockingCall, PlannedShard},
    end_scripts, function_stats, owned, random_key, refuse, scan,
};
use crate::{
    DatabaseState,
    admission::{paused::declares_no_writes, redirect},
    idempotency::{self, IdempotencyEnvelope},
    session::Session,
    stats::diagnostics::note_refused,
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

/// Begins a command that every shard executes.
fn on_all_shards(
    session: &mut Session,
    db: &DatabaseState,
    table: &RoutingTable,
    context: CommandContext,
    call: ShardCommand<'_>,
) -> BoxFuture<'static, Vec<u8>> {
    let ShardCommand { command, words, name, once } = call;
    if command == EngineCommand::ScriptFlush {
        db.process.router.forget_scripts(db.id);
    }
    note_writes(session, table, db);
    let head = Head { command, protocol: context.protocol, db_index: context.db_index };
    let mut record = Vec::new();
    wire::encode(&mut record, head, words[name..].iter().copied());
    if let Some(once) = once {
        once.put(&mut record, 0);
    }
    let client = session.id();
    let commands = Bytes::from(record);
    let call = AllShardsCall { database: context.database, everywhere: false, client, count: 1, commands };
    Box::pin(all_shards::call(Arc::clone(&db.process.router), head, call))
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
    note_seen(session, db, builder.table(), context.reads);
    let mut plan = match planned {
        planned if is_transaction(context, command, &planned) => None,
        Ok(plan) => Some(plan),
        Err(error) => return refused(db, builder, context, command, &error),
    };
    // On a cluster listener a script may access only its own slot, since other slots may move later.
    if let (Some(Plan::Within { slots, .. }), Some(slot)) = (&mut plan, context.slot) {
        *slots = format!("{0}-{0}", slot.number());
    }
    execute(session, db, builder, context, ShardCommand { once, ..call }, plan, part)
}

/// Whether a command with this plan runs as a transaction. Reads below `linearizable` that can be split do not need one.
fn is_transaction(
    context: CommandContext,
    command: EngineCommand,
    planned: &Result<Plan, ReplyError>,
) -> bool {
    let is_strict = context.reads == ReadLevel::Linearizable;
    context.crosses
        && match planned {
            Ok(plan) if plan.link().is_some() => false,
            Ok(Plan::Split(_)) => is_strict || command.spec().is_write(),
            Ok(_) => is_strict && matches!(command, EngineCommand::Dbsize | EngineCommand::Keys),
            Err(error) => needs_several_shards(error),
        }
}

/// Starts a command or adds it to the batch. Without a plan, it runs as a transaction over shards. `part` is the routing table
/// if the command is restricted to some shards.
fn execute(
    session: &mut Session,
    db: &Arc<DatabaseState>,
    builder: &mut BatchBuilder,
    context: CommandContext,
    call: ShardCommand<'_>,
    plan: Option<Plan>,
    part: Option<Arc<RoutingTable>>,
) -> CommandStep {
    let ShardCommand { command, words, name, .. } = call;
    let spec = command.spec();
    let table = part.as_ref().unwrap_or_else(|| builder.table());
    let router = || Arc::clone(&db.process.router);
    let head = Head { command, protocol: context.protocol, db_index: context.db_index };
    let link = plan.as_ref().and_then(Plan::link);
    let reply: BoxFuture<'static, Vec<u8>> = match (spec.route, link) {
        _ if matches!(command, EngineCommand::ScriptKill | EngineCommand::FunctionKill) => {
            Box::pin(end_scripts::call(router(), context, command))
        }
        (_, Some(link)) if command == EngineCommand::FunctionStats => {
            Box::pin(function_stats::reply(router(), Arc::clone(table), link, context.database, head))
        }
        (Route::RandomShard, None) => {
            Box::pin(random_key::draw(router(), Arc::clone(table), context.database, head))
        }
        (Route::Cursor, _) if table.is_part(context.database) || table.owners(context.database).len() > 1 => {
            scan::begin(db, table, context, head, words)
        }
        (Route::AllShards, None) if spec.is_write() => on_all_shards(session, db, table, context, call),
        _ if spec.may_block(words) => {
            let shard = link.map(|link| table.link(link)).map(|link| PlannedShard {
                link: Arc::clone(link),
                slot_version: table.version_on(context.database, link.shard()),
            });
            return match BlockingCall::new(db, shard, head, words, name, context.remembers) {
                Ok(blocking) => CommandStep::Block(Box::new(blocking)),
                Err(error) => refused(db, builder, context, command, &error),
            };
        }
        _ => {
            let account = session.account();
            builder.engine_with(call.once, part, |builder| {
                builder.engine(command, plan, context, words, name, account);
            });
            return CommandStep::Taken;
        }
    };
    CommandStep::Pending { command: Command::Engine(command), reply, push: false, words: owned(words) }
}

/// Notes for `WAIT` that the next command may write to any shard.
pub(super) fn note_writes(session: &mut Session, table: &RoutingTable, db: &DatabaseState) {
    table.owners(db.id).for_each(|link| session.note_write(table.link(link).shard()));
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
