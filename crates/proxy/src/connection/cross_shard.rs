//! Hands commands whose keys are on several shards to the router's coordinator, and keeps a pipeline in order over shards.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use meridian_command::{
    Command, EngineCommand, Flags, ProxyCommand, ReplyError, Route,
    wire::{self, Head, Records},
};
use meridian_router::{
    RoutingTable, home_link, needs_several_shards,
    plan::{Plan, plan},
};
use meridian_topology::{CrossShard, ReadLevel};

use super::{
    CommandStep, Connection, batch_builder::CommandContext, error_line, for_shards::ShardCommand, owned,
};
use crate::{
    DatabaseState,
    admission::gate::AdmittedCall,
    script_sync::ScriptCall,
    session::Session,
    tracking::{is_script, keys_read},
    transaction::ALL_SLOTS,
};

/// Stands for the links of commands that may run in parallel.
const ANY_LINK: usize = usize::MAX;

/// Whether a command with this plan runs as a transaction. Reads below `linearizable` that can be split do not need one.
pub(super) fn is_transaction(
    context: CommandContext,
    command: EngineCommand,
    planned: &Result<Plan, ReplyError>,
) -> bool {
    let is_strict = context.reads == ReadLevel::Linearizable;
    context.crosses
        && match planned {
            Ok(Plan::Split(_)) => is_strict || command.spec().is_write(),
            Ok(Plan::All) => is_strict && matches!(command, EngineCommand::Dbsize | EngineCommand::Keys),
            Ok(_) => false,
            Err(error) => needs_several_shards(error),
        }
}

/// Begins a command that does not block as a transaction.
pub(super) fn begin(
    session: &mut Session,
    db: &Arc<DatabaseState>,
    table: &Arc<RoutingTable>,
    context: CommandContext,
    call: ShardCommand<'_>,
) -> CommandStep {
    let ShardCommand { command, words, name, once } = call;
    let route = command.spec().route;
    let slots =
        (route == Route::Script).then(|| session.account().granted(route, ALL_SLOTS, context.monitored));
    let args: Vec<&[u8]> = slots.as_deref().into_iter().chain(words[name..].iter().copied()).collect();
    let mut record = Vec::new();
    wire::encode(
        &mut record,
        Head { command, protocol: context.protocol, db_index: context.db_index },
        args.into_iter(),
    );
    context.manner.note(&mut record);
    if let Some(once) = once {
        once.put(&mut record, 0);
    }
    if command.spec().is_write() {
        note_writes(session, table, db);
    }
    let by_sha = matches!(command, EngineCommand::Evalsha | EngineCommand::EvalshaRo);
    let scripts = words.get(name).filter(|_| by_sha).map(|sha| sha.to_vec()).into_iter().collect();
    let reads = if context.remembers { keys_read(command, words) } else { Vec::new() };
    let reply = transact(Arc::clone(db), Arc::clone(table), context.client, record, scripts);
    CommandStep::Pending { command: Command::Engine(command), reply, push: false, words: owned(words), reads }
}

/// Notes for `WAIT` that the next command may write to any shard.
pub(super) fn note_writes(session: &mut Session, table: &RoutingTable, db: &DatabaseState) {
    table.owners(db.id).for_each(|link| session.note_write(table.link(link).shard()));
}

/// Runs a record as a transaction, after copying the scripts with these SHA-1s to the shard that runs them.
pub(super) fn transact(
    db: Arc<DatabaseState>,
    table: Arc<RoutingTable>,
    client: u64,
    record: Vec<u8>,
    scripts: Vec<Vec<u8>>,
) -> BoxFuture<'static, Vec<u8>> {
    Box::pin(async move {
        let router = &db.process.router;
        let call = Records::new(&record).next().and_then(Result::ok).filter(|_| !scripts.is_empty());
        if let Some(link) = call.and_then(|call| home_link(&table, db.id, &call)) {
            for sha in &scripts {
                let by_sha = ScriptCall { table: &table, database: db.id, link, sha };
                if by_sha.may_be_on_other_shards()
                    && by_sha.sync_script(router, &db.known_scripts).await.is_err()
                {
                    return error_line(ReplyError::NOT_APPLIED_NO_LEADER.line());
                }
            }
        }
        router.transact((db.id, client), &record).await
    })
}

/// Whether a command that has one shard may be in a pipeline's transaction. `words` is the whole call.
pub(super) fn is_plain(command: EngineCommand, words: &[&[u8]]) -> bool {
    let spec = command.spec();
    matches!(spec.route, Route::Keys | Route::SplitKeys)
        && !spec.flags.contains(Flags::BLOCKING)
        && spec.pattern_positions(words).is_empty()
        && (spec.single_key().is_some() || spec.key_positions(words).is_ok_and(|keys| !keys.is_empty()))
}

/// The link to the shard that runs a script over shards. `words` is the whole call.
pub(super) fn home_of(
    table: &RoutingTable,
    context: CommandContext,
    command: EngineCommand,
    words: &[&[u8]],
) -> Option<usize> {
    let positions = command.spec().key_positions(words).ok()?;
    let first = positions.iter().map(|at| words[*at]).find(|key| !key.is_empty())?;
    table.owner_of_key(context.database, first)
}

/// Whether a command over shards is a script that may be in a pipeline's transaction.
pub(super) fn script_may_join(
    db: &DatabaseState,
    table: &RoutingTable,
    context: CommandContext,
    command: EngineCommand,
    words: &[&[u8]],
) -> bool {
    let is_there = |link| {
        !matches!(command, EngineCommand::Evalsha | EngineCommand::EvalshaRo)
            || !ScriptCall { table, database: db.id, link, sha: words[1] }.may_need_copy(&db.known_scripts)
    };
    command.spec().route == Route::Script
        && table.cross_shard(db.id) == CrossShard::Atomic
        && context.reads == ReadLevel::Linearizable
        && !context.remembers
        && !context.monitored
        && home_of(table, context, command, words).is_some_and(is_there)
}

impl Connection {
    /// Whether a command must wait for the replies to earlier ones, because they may go to another shard and must take effect
    /// first. Without [`CrossShard::Atomic`] that holds only for scripts, which may turn out to use the keys of any shard.
    ///
    /// A [plain](is_plain) command or a script over shards joins a batch of such instead, which the router then keeps in order.
    pub(super) fn changes_shard(
        &mut self,
        call: &AdmittedCall<'_>,
        words: &[&[u8]],
        context: CommandContext,
    ) -> bool {
        let is_ordered = self.builder.cross_shard == CrossShard::Atomic;
        let is_script_call = |command: Command| command.spec().route == Route::Script;
        let mut crosses = false;
        let link = match (call.command, self.session.transaction()) {
            (Command::Engine(command), None) if !is_ordered && !is_script(command) => Some(ANY_LINK),
            (Command::Proxy(ProxyCommand::Exec), Some(transaction))
                if !is_ordered
                    && !transaction.queued().iter().any(|queued| is_script_call(queued.command)) =>
            {
                Some(ANY_LINK)
            }
            (Command::Engine(command), None) => {
                match plan(
                    command.spec(),
                    words,
                    words.len() - call.args.len(),
                    self.builder.table(),
                    self.db.id,
                ) {
                    Ok(Plan::One(link) | Plan::Within { link, .. }) => Some(link),
                    planned => {
                        crosses = is_transaction(context, command, &planned);
                        None
                    }
                }
            }
            (Command::Proxy(ProxyCommand::Exec), Some(_)) => None,
            _ => return false,
        };
        let earlier = std::mem::replace(&mut self.builder.ordered_link, link);
        if link.is_some() && link == earlier || !self.builder.has_parts() && self.output.unfinished() == 0 {
            return false;
        }
        let joins = is_ordered
            && context.reads == ReadLevel::Linearizable
            && self.output.unfinished() == 0
            && !self.session.has_key()
            && match (call.command, link) {
                (Command::Engine(command), Some(_)) => is_plain(command, words),
                (Command::Engine(command), None) => {
                    crosses && script_may_join(&self.db, self.builder.table(), context, command, words)
                }
                (Command::Proxy(_), _) => false,
            }
            && self.builder.span_shards();
        !joins
    }
}
