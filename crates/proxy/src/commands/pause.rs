//! CLIENT PAUSE and UNPAUSE, which affect only the clients of this process.

use std::time::Duration;

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};
use meridian_rt::clock::{Instant, wall_ms};

use super::{HandlerContext, HandlerResult};

/// Upper bound for the length of a pause.
const PAUSE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

pub(super) fn pause(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let all = match args.from(1).as_slice() {
        [] => true,
        [mode] if mode.eq_ignore_ascii_case(b"all") => true,
        [mode] if mode.eq_ignore_ascii_case(b"write") => false,
        [_] => return Err(ReplyError::new("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(ReplyError::subcommand_syntax(b"PAUSE", "CLIENT")),
    };
    let millis = parse_i64(&args[0]).ok_or(ReplyError::TIMEOUT_NOT_AN_INTEGER)?;
    let millis = u64::try_from(millis).map_err(|_| ReplyError::TIMEOUT_NEGATIVE)?;
    if wall_ms().checked_add(millis).is_none_or(|end| end > i64::MAX as u64) {
        return Err(ReplyError::TIMEOUT_OUT_OF_RANGE);
    }
    let length = Duration::from_millis(millis).min(PAUSE_MAX);
    context.db.pause.begin(Instant::now() + length, all);
    reply.ok();
    Ok(())
}

pub(super) fn unpause(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    context.db.pause.end();
    reply.ok();
    Ok(())
}
