//! SCRIPT KILL and FUNCTION KILL. They are sent to nodes rather than shards, because a running script may keep its
//! shard from answering.

use std::sync::Arc;

use meridian_command::{Command, EngineCommand, ReplyError, ReplyWriter};
use meridian_router::Router;

use super::{CommandStep, batch_builder::CommandContext, owned};

/// Starts a SCRIPT KILL or FUNCTION KILL.
pub(super) fn step(
    router: &Arc<Router>,
    context: CommandContext,
    command: EngineCommand,
    words: &[&[u8]],
) -> CommandStep {
    let reply = Box::pin(call(Arc::clone(router), context, command));
    let command = Command::Engine(command);
    let words = owned(words);
    CommandStep::Pending { command, reply, push: false, words, reads: Vec::new() }
}

/// Kills the running read-only scripts or functions and returns the reply.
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
