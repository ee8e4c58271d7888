//! The SLOWLOG subcommands.

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};

use super::{HandlerContext, HandlerResult};

/// Default number of entries that SLOWLOG GET returns.
const DEFAULT_COUNT: usize = 10;

pub(super) fn get(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let count = match args.as_slice() {
        [] => DEFAULT_COUNT,
        [count] => match parse_i64(count) {
            Some(-1) => usize::MAX,
            count => count
                .and_then(|count| usize::try_from(count).ok())
                .ok_or(ReplyError::new("ERR count should be greater than or equal to -1"))?,
        },
        _ => return Err(ReplyError::subcommand_syntax(b"GET", "SLOWLOG")),
    };
    let entries = context.db.diagnostics.slow_log.newest(count);
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.integer(entry.id as i64);
        reply.integer(entry.at as i64);
        reply.integer(entry.micros);
        reply.array(entry.words.len());
        entry.words.iter().for_each(|word| reply.bulk(word));
        reply.bulk(entry.address.as_bytes());
        reply.bulk(&entry.name);
    }
    Ok(())
}

pub(super) fn len(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.integer(context.db.diagnostics.slow_log.len() as i64);
    Ok(())
}

pub(super) fn reset(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    context.db.diagnostics.slow_log.clear();
    reply.ok();
    Ok(())
}
