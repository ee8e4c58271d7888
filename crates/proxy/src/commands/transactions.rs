//! MULTI, DISCARD and UNWATCH. EXEC and WATCH involve shards, so the connection handles them.

use meridian_command::{ReplyError, ReplyWriter};

use super::{HandlerContext, HandlerResult};

pub(super) fn multi(context: &mut HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    if !context.session.begin_transaction() {
        return Err(ReplyError::new("ERR MULTI calls can not be nested"));
    }
    reply.ok();
    Ok(())
}

pub(super) fn discard(context: &mut HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    if context.session.take_transaction().is_none() {
        return Err(ReplyError::new("ERR DISCARD without MULTI"));
    }
    context.session.take_watches();
    reply.ok();
    Ok(())
}

pub(super) fn forget_watched(context: &mut HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    context.session.take_watches();
    reply.ok();
    Ok(())
}
