//! WAIT and WAITAOF, which block until enough replicas have this connection's writes.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_command::{Args, ReplyError, ReplyWriter, Wait};

use meridian_topology::{Durability, ShardId};

use super::{HandlerContext, HandlerOutcome};
use crate::clients::{ConnectedClient, Interruption, UnblockMode, UnblockRequest};

pub(super) fn wait(context: &HandlerContext<'_>, args: &Args<'_>) -> Result<HandlerOutcome, ReplyError> {
    Ok(until_replicated(context, Wait::of(args)?, |replicas, reply| reply.integer(replicas)))
}

/// WAITAOF. The local count is always 1, because an acknowledged write is already on the disks of a quorum.
pub(super) fn wait_on_disk(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let wait = Wait::on_disk(args)?;
    let map = context.db.process.router.map();
    if map
        .databases
        .get(&context.db.id)
        .is_some_and(|one| map.guaranteed_durability(one) == Durability::Memory)
    {
        return Err(ReplyError::new("ERR WAITAOF cannot be used in a database with the durability memory"));
    }
    Ok(until_replicated(context, wait, |replicas, reply| {
        reply.array(2);
        reply.integer(1);
        reply.integer(replicas);
    }))
}

/// Waits until the requested number of followers have the connection's writes.
fn until_replicated(
    context: &HandlerContext<'_>,
    wait: Wait,
    write: fn(i64, &mut ReplyWriter<'_>),
) -> HandlerOutcome {
    // A request for zero replicas returns the current count at once.
    let (wanted, timeout) = match u64::try_from(wait.replicas) {
        // WAIT never blocks inside a transaction.
        Ok(wanted) if wanted > 0 && !context.session.executes() => {
            // A timeout of 0 means forever.
            (wanted, (wait.timeout_ms > 0).then(|| Duration::from_millis(wait.timeout_ms)))
        }
        _ => (0, Some(Duration::ZERO)),
    };
    let cluster = Arc::clone(&context.db.cluster);
    let written = written(context);
    let protocol = context.session.protocol();
    let client = Arc::clone(context.session.client());
    client.set_blocked();
    HandlerOutcome::Async(Box::pin(async move {
        let awaited = cluster.replicas(written.clone(), wanted, timeout);
        let (have, reported) = match or_unblocked(awaited, &client).await {
            ReplicaWaitEnd::Counted(have) => (Ok(have), None),
            ReplicaWaitEnd::Unblocked(UnblockRequest { how: UnblockMode::TimeOut, reported }) => {
                (Ok(cluster.replicas(written, 0, Some(Duration::ZERO)).await), Some(reported))
            }
            ReplicaWaitEnd::Unblocked(UnblockRequest {
                how: UnblockMode::Error | UnblockMode::Kill,
                reported,
            }) => (Err(ReplyError::UNBLOCKED), Some(reported)),
        };
        client.end_waiting();
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        match have {
            Ok(have) => write(i64::try_from(have).unwrap_or(i64::MAX), &mut reply),
            Err(error) => reply.error(&error),
        }
        if let Some(reported) = reported {
            // The client that sent CLIENT UNBLOCK may be gone, which is harmless.
            let _ = reported.send(true);
        }
        bytes
    }))
}

/// The shards that hold the connection's writes. If the database has moved since, its current shards are included.
fn written(context: &HandlerContext<'_>) -> Vec<ShardId> {
    let mut written = context.session.written();
    let table = context.db.process.router.table();
    let owners = || table.owners(context.db.id).map(|link| table.link(link).shard());
    if !written.iter().all(|shard| owners().any(|owner| owner == *shard)) {
        written.extend(owners());
        written.sort_unstable();
        written.dedup();
    }
    written
}

/// The reason why the wait ended.
enum ReplicaWaitEnd {
    /// Enough replicas have the writes, or the timeout has passed. Holds the replica count.
    Counted(u64),
    Unblocked(UnblockRequest),
}

/// Waits for the replicas or for CLIENT UNBLOCK, whichever comes first.
async fn or_unblocked(mut replicas: BoxFuture<'static, u64>, client: &ConnectedClient) -> ReplicaWaitEnd {
    loop {
        tokio::select! {
            biased;
            have = &mut replicas => return ReplicaWaitEnd::Counted(have),
            interruption = client.interrupted() => match interruption {
                Interruption::Unblock(unblocking) => return ReplicaWaitEnd::Unblocked(unblocking),
                // WAIT reads no keys, so there is no permission to recheck.
                Interruption::UsersChanged => {}
            },
        }
    }
}
