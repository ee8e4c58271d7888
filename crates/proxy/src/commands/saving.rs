//! SAVE, BGSAVE and LASTSAVE, and SYNC for programs that fetch a snapshot file, such as `redis-cli --rdb`.

use std::sync::Arc;

use meridian_command::{Args, ProxyCommand, ReplyError, ReplyWriter};
use meridian_router::{DatabasePart, ExportOptions, RdbStream};
use meridian_rt::random;

use super::{HandlerContext, HandlerOutcome, HandlerResult, administration};
use crate::{DatabaseState, connection::Output, saving::FILE};

/// Backpressure threshold: bytes of a snapshot that may be buffered for the client.
const WAITING_BYTES: usize = 4 << 20;

const SAVE_IN_PROGRESS: ReplyError = ReplyError::new("ERR Background save already in progress");
const ENCRYPTED: ReplyError = ReplyError::new(
    "ERR the data directory is encrypted, and dump.rdb would not be: use `meridian backup` or `meridian export`",
);

/// The options that a client has set with REPLCONF before it requests a snapshot file.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncOptions {
    /// The client accepts a file that ends with an EOF mark instead of starting with its length.
    until_mark: bool,
    /// The client wants only functions, no keys.
    functions_only: bool,
    /// The client is a Redis server that wants to become a replica.
    replicates: bool,
    /// The shards that CLUSTER NODES advertised for this node, if the client fetches one file from each master.
    /// Leaders may have changed since.
    part: Option<Box<DatabasePart>>,
}

impl SyncOptions {
    /// The client has asked a cluster listener for CLUSTER NODES. `redis-cli --cluster backup` does that before SYNC, and
    /// understands the end mark without saying so.
    pub(super) fn note_cluster_tool(&mut self, part: DatabasePart) {
        self.until_mark = true;
        self.part = Some(Box::new(part));
    }
}

/// SAVE. Replies after the file is written.
pub(super) fn save(context: &HandlerContext<'_>) -> Result<HandlerOutcome, ReplyError> {
    check(context)?;
    let db = Arc::clone(context.db);
    let save = db.process.saving.begin().ok_or(SAVE_IN_PROGRESS)?;
    Ok(HandlerOutcome::Async(Box::pin(async move {
        match save.write(&db.process.router, &db.process.config.load().directory).await {
            Ok(()) => b"+OK\r\n".to_vec(),
            Err(error) => format!("-ERR {FILE} was not written: {error}\r\n").into_bytes(),
        }
    })))
}

pub(super) fn save_in_background(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    if !matches!(args.as_slice(), [] | [_]) || !args.iter().all(|word| word.eq_ignore_ascii_case(b"schedule"))
    {
        return Err(ReplyError::SYNTAX);
    }
    check(context)?;
    let db = Arc::clone(context.db);
    let save = db.process.saving.begin().ok_or(SAVE_IN_PROGRESS)?;
    // The outcome is reported in the log and in INFO.
    tokio::spawn(async move { save.write(&db.process.router, &db.process.config.load().directory).await });
    reply.simple("Background saving started");
    Ok(())
}

/// Allows only users of the first database to save, because the file takes up the cluster's disk space.
fn check(context: &HandlerContext<'_>) -> Result<(), ReplyError> {
    if context.db.process.config.load().is_encrypted {
        return Err(ENCRYPTED);
    }
    if context.db.is_first() {
        return Ok(());
    }
    Err(ReplyError::new(
        "NOPERM snapshot files are written for users of the database default; 'redis-cli --rdb FILE' fetches one of yours",
    ))
}

pub(super) fn last_save(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.integer(context.db.process.saving.saved().at_s.cast_signed());
    Ok(())
}

/// REPLCONF. Records the client's options for a later SYNC.
pub(super) fn configure(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let words = args.as_slice();
    if !words.len().is_multiple_of(2) {
        return Err(ReplyError::SYNTAX);
    }
    let sync_options = context.session.sync_options();
    for pair in words.chunks_exact(2) {
        match (pair[0].to_ascii_lowercase().as_slice(), pair[1]) {
            (b"capa", b"eof") => sync_options.until_mark = true,
            // Other capabilities matter only to replicas.
            (b"capa", _) | (b"rdb-only", _) => {}
            (b"rdb-filter-only", what) => sync_options.functions_only = what == b"functions",
            _ => {
                sync_options.replicates = true;
                return Err(administration::unsupported(ProxyCommand::Replconf));
            }
        }
    }
    reply.ok();
    Ok(())
}

/// SYNC. Sends a snapshot file and closes the connection. A cluster tool gets only this node's slots; any other client
/// gets the whole database, since it would mistake a part for the whole.
pub(super) fn sync(context: &mut HandlerContext<'_>) -> Result<HandlerOutcome, ReplyError> {
    let sync_options = context.session.sync_options().clone();
    if sync_options.replicates {
        return Err(administration::unsupported(ProxyCommand::Sync));
    }
    if !sync_options.until_mark {
        return Err(ReplyError::new(
            "ERR SYNC requires REPLCONF capa eof first, which redis-cli sends since 6.2",
        ));
    }
    let (db, output) = (Arc::clone(context.db), Arc::clone(context.output));
    let client = Arc::clone(context.session.client());
    // The snapshot data must not overtake the reply.
    output.hold();
    Ok(HandlerOutcome::Push(Box::pin(async move {
        let options = ExportOptions { only: sync_options.part.as_deref(), ..ExportOptions::default() };
        match RdbStream::with_options(&db.process.router, db.id, options).await {
            Err(error) => format!("-ERR {error}\r\n").into_bytes(),
            Ok(snapshot) => {
                let mark = format!("{:032x}{:08x}", random::next_u128(), random::next_u64() as u32);
                let head = format!("$EOF:{mark}\r\n").into_bytes();
                tokio::spawn(async move {
                    if let Err(error) = send(snapshot, sync_options, &mark, &output, &db).await {
                        tracing::warn!(%error, client = client.id, "snapshot transfer to a client failed");
                    }
                    // The client can tell from the EOF mark whether the file is complete.
                    client.kill();
                });
                head
            }
        }
    })))
}

async fn send(
    mut snapshot: RdbStream,
    sync_options: SyncOptions,
    mark: &str,
    output: &Output,
    db: &DatabaseState,
) -> Result<(), meridian_router::DatabaseExportError> {
    if sync_options.functions_only {
        snapshot.omit_keys();
    }
    while let Some(piece) = snapshot.next().await? {
        if output.send_message(&piece) > WAITING_BYTES && !output.drained().await || output.is_broken() {
            return Ok(());
        }
    }
    output.send_message(mark.as_bytes());
    if output.drained().await {
        tracing::info!(keys = snapshot.keys, database = %db.id, "snapshot sent to a client");
    }
    Ok(())
}
