//! SAVE, BGSAVE and LASTSAVE.

use std::sync::Arc;

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::{HandlerContext, HandlerOutcome, HandlerResult};
use crate::saving::FILE;

const SAVE_IN_PROGRESS: ReplyError = ReplyError::new("ERR Background save already in progress");
const ENCRYPTED: ReplyError = ReplyError::new(
    "ERR the data directory is encrypted, and dump.rdb would not be: use `meridian backup` or `meridian export`",
);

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
