//! SCRIPT KILL and FUNCTION KILL. They are sent to nodes rather than shards, because a running script may keep its
//! shard from answering.

use std::sync::Arc;

use meridian_command::{EngineCommand, ReplyError, ReplyWriter};
use meridian_router::Router;

use super::batch_builder::CommandContext;

const NO_ANSWER: ReplyError =
    ReplyError::new("CLUSTERDOWN No node has answered in time, nothing was applied");
const UNKILLABLE: ReplyError = ReplyError::new(
    "UNKILLABLE The script runs on every replica, so it cannot be killed. It stops by itself at its limit of work",
);

/// Returns the reply to SCRIPT KILL or FUNCTION KILL.
pub(super) async fn call(router: Arc<Router>, context: CommandContext, command: EngineCommand) -> Vec<u8> {
    let ended = router.end_scripts(context.database, command == EngineCommand::FunctionKill).await;
    let mut reply = Vec::new();
    match ended {
        Some(found) if found.ended => ReplyWriter::new(&mut reply, context.protocol).ok(),
        Some(found) if found.has_unkillable => UNKILLABLE.write(&mut reply),
        Some(_) => ReplyError::NOT_BUSY.write(&mut reply),
        None => NO_ANSWER.write(&mut reply),
    }
    reply
}
