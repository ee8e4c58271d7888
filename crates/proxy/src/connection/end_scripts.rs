//! SCRIPT KILL and FUNCTION KILL. They are sent to nodes rather than shards, because a running script may keep its
//! shard from answering.

use std::sync::Arc;

use meridian_command::{EngineCommand, ReplyError, ReplyWriter};
use meridian_router::Router;

use super::batch_builder::CommandContext;

const NO_ANSWER: ReplyError =
    ReplyError::new("CLUSTERDOWN No node has answered in time, nothing was applied");

/// Returns the reply to SCRIPT KILL or FUNCTION KILL.
pub(super) async fn call(router: Arc<Router>, context: CommandContext, command: EngineCommand) -> Vec<u8> {
    let ended = router.end_scripts(context.database, command == EngineCommand::FunctionKill).await;
    let mut reply = Vec::new();
    match ended {
        Some(true) => ReplyWriter::new(&mut reply, context.protocol).ok(),
        Some(false) => ReplyError::NOT_BUSY.write(&mut reply),
        None => NO_ANSWER.write(&mut reply),
    }
    reply
}
