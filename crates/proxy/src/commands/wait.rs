//! WAIT and WAITAOF: until enough replicas have what this connection wrote.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_command::{Args, ReplyError, ReplyWriter, Wait};

use meridian_topology::ShardId;

use super::{Context, Outcome};
use crate::clients::{Client, Interruption, Unblock, Unblocking};

pub(super) fn wait(context: &Context<'_>, args: &Args<'_>) -> Result<Outcome, ReplyError> {
    Ok(until_replicated(context, Wait::of(args)?, |replicas, reply| reply.integer(replicas)))
}

/// WAITAOF. What is acknowledged is on the disks of a majority, so on one at least where it was executed.
pub(super) fn wait_on_disk(context: &Context<'_>, args: &Args<'_>) -> Result<Outcome, ReplyError> {
    Ok(until_replicated(context, Wait::on_disk(args)?, |replicas, reply| {
        reply.array(2);
        reply.integer(1);
        reply.integer(replicas);
    }))
}

/// Waits until so many replicas besides the leader have what the connection wrote.
fn until_replicated(context: &Context<'_>, wait: Wait, write: fn(i64, &mut ReplyWriter<'_>)) -> Outcome {
    // Whoever wants none is told at once how many have it.
    let (wanted, timeout) = match u64::try_from(wait.replicas) {
        // Inside a transaction nobody waits.
        Ok(wanted) if wanted > 0 && !context.session.executes() => {
            // No time-out: for ever.
            (wanted, (wait.timeout_ms > 0).then(|| Duration::from_millis(wait.timeout_ms)))
        }
        _ => (0, Some(Duration::ZERO)),
    };
    let (cluster, written) = (Arc::clone(&context.shared.cluster), written(context));
    let protocol = context.session.protocol();
    let client = Arc::clone(context.session.client());
    client.set_blocked();
    Outcome::Async(Box::pin(async move {
        let awaited = cluster.replicas(written.clone(), wanted, timeout);
        let (have, told) = match or_unblocked(awaited, &client).await {
            Ended::Counted(have) => (Ok(have), None),
            Ended::Unblocked(Unblocking { how: Unblock::TimeOut, told }) => {
                (Ok(cluster.replicas(written, 0, Some(Duration::ZERO)).await), Some(told))
            }
            Ended::Unblocked(Unblocking { how: Unblock::Error | Unblock::Kill, told }) => {
                (Err(ReplyError::UNBLOCKED), Some(told))
            }
        };
        client.end_waiting();
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        match have {
            Ok(have) => write(i64::try_from(have).unwrap_or(i64::MAX), &mut reply),
            Err(error) => reply.error(&error),
        }
        if let Some(told) = told {
            // Nothing is missing if the client has gone that wanted the end.
            let _ = told.send(true);
        }
        bytes
    }))
}

/// The shards that have what the connection wrote. If its database has moved since, the shard that it is on has it too.
fn written(context: &Context<'_>) -> Vec<ShardId> {
    let mut written = context.session.written();
    let table = context.shared.process.router.table();
    let owners = || table.owners(context.shared.id).map(|link| table.link(link).shard());
    if !written.iter().all(|shard| owners().any(|owner| owner == *shard)) {
        written.extend(owners());
        written.sort_unstable();
        written.dedup();
    }
    written
}

/// How the waiting ended.
enum Ended {
    /// Enough replicas have it, or the time is over: so many have.
    Counted(u64),
    Unblocked(Unblocking),
}

/// Waits for the replicas, but no longer than until CLIENT UNBLOCK.
async fn or_unblocked(mut replicas: BoxFuture<'static, u64>, client: &Client) -> Ended {
    loop {
        tokio::select! {
            biased;
            have = &mut replicas => return Ended::Counted(have),
            interruption = client.interrupted() => match interruption {
                Interruption::Unblock(unblocking) => return Ended::Unblocked(unblocking),
                // It reads no key that could be denied.
                Interruption::UsersChanged => {}
            },
        }
    }
}
