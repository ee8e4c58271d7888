//! Executes commands that write on every shard: FLUSHDB, SWAPDB, FUNCTION LOAD.

use std::sync::Arc;

use meridian_command::wire::{Head, Replies};
use meridian_router::{
    AllShardsCall, Router,
    merge::{ShareReply, merge},
};

/// Runs one command on all shards and returns the merged reply.
pub(super) async fn call(router: Arc<Router>, head: Head, call: AllShardsCall) -> Vec<u8> {
    let mut reply = Vec::new();
    match router.call_all(call).await {
        Ok(replies) => {
            let only = |replies| Replies::new(replies).next().unwrap_or_default();
            let answers: Vec<ShareReply<'_>> = replies.iter().map(|replies| Ok(only(replies))).collect();
            merge(head.command.spec().merge, true, head.protocol, &answers, &[], &mut reply);
        }
        Err(error) => error.write(&mut reply),
    }
    reply
}
