//! PSYNC for Redis replicas, SYNC for programs that fetch a snapshot file, such as `redis-cli --rdb`, and REPLCONF for both.

use std::sync::Arc;

use meridian_command::{Args, ReplyError, ReplyWriter};
use meridian_feed::{FullSync, ReplicaConfig, ReplicationPoint};
use meridian_router::DatabasePart;

use super::{HandlerContext, HandlerOutcome, HandlerResult};
use crate::replicas::{NOT_NOW, OutputSink};

/// The options that a client has set before it requests a snapshot file.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncOptions {
    config: ReplicaConfig,
    /// The shards that CLUSTER NODES advertised for this node, if the client fetches one file from each master.
    /// Leaders may have changed since.
    part: Option<Box<DatabasePart>>,
}

impl SyncOptions {
    /// The client has asked a cluster listener for CLUSTER NODES. `redis-cli --cluster backup` does that before SYNC, and
    /// understands the end mark without saying so.
    pub(super) fn note_cluster_tool(&mut self, part: DatabasePart) {
        self.config.takes_mark = true;
        self.part = Some(Box::new(part));
    }
}

/// REPLCONF. Records the client's options for a later SYNC or PSYNC. A replica's acknowledgements do not come here.
pub(super) fn configure(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    if context.session.sync_options().config.apply(args.as_slice())?.is_some() {
        return Err(ReplyError::new("ERR REPLCONF ACK requires PSYNC first"));
    }
    reply.ok();
    Ok(())
}

/// SYNC. Sends a snapshot file and closes the connection. A cluster tool gets only this node's slots; any other client
/// gets the whole database, since it would mistake a part for the whole.
pub(super) fn sync(context: &mut HandlerContext<'_>) -> Result<HandlerOutcome, ReplyError> {
    let SyncOptions { config, part } = context.session.sync_options().clone();
    if config.port != 0 {
        return Err(ReplyError::new("ERR SYNC only fetches a snapshot: a replica needs PSYNC"));
    }
    if !config.takes_mark {
        return Err(ReplyError::new(
            "ERR SYNC requires REPLCONF capa eof first, which redis-cli sends since 6.2",
        ));
    }
    let db = Arc::clone(context.db);
    let output = Arc::clone(context.output);
    let client = Arc::clone(context.session.client());
    let place = db.snapshots.claim()?;
    // The snapshot data must not overtake the replies to earlier commands.
    output.hold();
    Ok(HandlerOutcome::Push(Box::pin(async move {
        let mut snapshot = match FullSync::without_changes(&db.process.router, db.id, part.as_deref()).await {
            Ok(snapshot) => snapshot,
            Err(error) => return format!("-ERR {error}\r\n").into_bytes(),
        };
        if config.wants_only_functions {
            snapshot.omit_keys();
        }
        let lease = db.stats.pools.exports.charge(snapshot.buffer_bytes());
        let head = snapshot.head();
        tokio::spawn(async move {
            match snapshot.send(&mut OutputSink(output)).await {
                Ok(keys) => tracing::info!(keys, database = %db.id, "snapshot sent to a client"),
                Err(error) => {
                    tracing::warn!(%error, client = client.id, "snapshot transfer to a client failed")
                }
            }
            drop((place, lease));
            // The client can tell from the end mark whether the file is complete.
            client.kill();
        });
        head.into_bytes()
    })))
}

/// PSYNC. Makes the connection the link of a replica of the whole database.
pub(super) fn psync(context: &mut HandlerContext<'_>, args: &Args<'_>) -> Result<HandlerOutcome, ReplyError> {
    let point = ReplicationPoint::of_psync(args.as_slice())?;
    let config = context.session.sync_options().config.clone();
    if !config.takes_mark {
        return Err(ReplyError::new("ERR PSYNC requires REPLCONF capa eof first"));
    }
    let db = Arc::clone(context.db);
    let output = Arc::clone(context.output);
    let (claim, link) =
        db.process.replicas.claim(db.id, context.session.client(), &config, point.as_ref())?;
    context.session.become_replica(link);
    // The stream must not overtake the reply.
    output.hold();
    Ok(HandlerOutcome::Push(Box::pin(async move {
        let reply = claim.serve(db, output, config.dialect(), point).await;
        reply.unwrap_or_else(|error| format!("-{NOT_NOW} {error}\r\n")).into_bytes()
    })))
}
