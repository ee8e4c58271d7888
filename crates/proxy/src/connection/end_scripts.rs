//! SCRIPT KILL and FUNCTION KILL: they ask nodes, not shards, as a script may keep its shard from answering.

use std::sync::Arc;

use meridian_command::{Command, EngineCommand, ReplyError, ReplyWriter};
use meridian_router::Router;
use meridian_topology::Format;

use super::{Step, batch_builder::CommandContext, owned};

/// From this format of the cluster on all nodes can be asked. Until then the leaders of the shards are.
const ASKS_NODES: Format = Format(2);

/// Whether it is such a command, and all nodes can be asked.
pub(super) fn is_one(command: EngineCommand, router: &Router) -> bool {
    matches!(command, EngineCommand::ScriptKill | EngineCommand::FunctionKill)
        && router.map().format >= ASKS_NODES
}

/// Takes such a command.
pub(super) fn step(
    router: &Arc<Router>,
    context: CommandContext,
    command: EngineCommand,
    words: &[&[u8]],
) -> Step {
    let reply = Box::pin(call(Arc::clone(router), context, command));
    let (command, words) = (Command::Engine(command), owned(words));
    Step::Pending { command, reply, push: false, words, reads: Vec::new() }
}

/// Ends what runs without writing; the reply.
async fn call(router: Arc<Router>, context: CommandContext, command: EngineCommand) -> Vec<u8> {
    let ended = router.end_scripts(context.database, command == EngineCommand::FunctionKill).await;
    let mut reply = Vec::new();
    match ended {
        Some(true) => ReplyWriter::new(&mut reply, context.protocol).ok(),
        Some(false) => ReplyError::NOT_BUSY.write(&mut reply),
        None => ReplyError::NOT_APPLIED_NO_LEADER.write(&mut reply),
    }
    reply
}
