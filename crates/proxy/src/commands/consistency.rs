//! The commands that choose a connection's read consistency level: CLIENT CONSISTENCY, READONLY and READWRITE.

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};
use meridian_topology::ReadLevel;

use super::{HandlerContext, HandlerOutcome, HandlerResult};
use crate::{clients::ClientFlags, follower_read::level::SharedPositions};

/// Staleness bound of READONLY on a cluster listener, in milliseconds. Session consistency is impossible there,
/// because this process does not know which writes the client has seen through other nodes.
const REPLICA_AGE_MS: u32 = 1000;

fn choose(context: &mut HandlerContext<'_>, level: ReadLevel) {
    context.session.reads_mut().choose(Some(level));
    let allows_follower_reads = level != ReadLevel::Linearizable;
    context.session.client().set(ClientFlags::READONLY, allows_follower_reads);
}

/// READONLY. Enables follower reads, at the user's or the database's read level if that allows them.
pub(super) fn read_only(context: &mut HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let default = context.db.read_level();
    let level = match context.session.account().reads.unwrap_or(default) {
        ReadLevel::Linearizable if context.session.listener().is_cluster() => {
            ReadLevel::Bounded { age_ms: REPLICA_AGE_MS }
        }
        ReadLevel::Linearizable => ReadLevel::Session,
        level => level,
    };
    choose(context, level);
    reply.ok();
    Ok(())
}

/// READWRITE. Reads go to the leaders and are linearizable.
pub(super) fn read_write(context: &mut HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    choose(context, ReadLevel::Linearizable);
    reply.ok();
    Ok(())
}

/// CLIENT CONSISTENCY.
pub(super) fn consistency(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let word = args.get(0).unwrap_or_default().to_ascii_lowercase();
    let level = match (&word[..], args.from(1).as_slice()) {
        (b"get", []) => return Ok(show(context, reply)),
        (b"linearizable", []) => ReadLevel::Linearizable,
        (b"eventual", []) => ReadLevel::Eventual,
        (b"session", []) => ReadLevel::Session,
        (b"session", [token]) => {
            let token = URL_SAFE_NO_PAD.decode(token);
            let token = token.map_err(|_| {
                ReplyError::new("ERR invalid session token: use one from CLIENT CONSISTENCY GET")
            })?;
            seen(context).lock().follow(context.db.scope(), &token);
            ReadLevel::Session
        }
        (b"bounded", [age]) => {
            let age_ms = parse_i64(age).and_then(|age| u32::try_from(age).ok());
            let age_ms = age_ms
                .ok_or(ReplyError::new("ERR the age must be a number of milliseconds below 4294967296"))?;
            ReadLevel::Bounded { age_ms }
        }
        _ => return Err(ReplyError::SYNTAX),
    };
    choose(context, level);
    reply.ok();
    Ok(HandlerOutcome::Done)
}

/// Returns the log positions that the client has seen. If they were not tracked so far, the client inherits this
/// process's positions, so it still sees its earlier writes.
fn seen(context: &mut HandlerContext<'_>) -> SharedPositions {
    if let Some(seen) = context.session.reads().seen() {
        return Arc::clone(seen);
    }
    let table = context.db.process.router.table();
    let seen = context.session.reads_mut().begin();
    seen.lock().note_all_replies(context.db, &table);
    Arc::clone(seen)
}

/// CLIENT CONSISTENCY GET. Runs after all earlier commands are answered, so that the session token covers them.
fn show(context: &mut HandlerContext<'_>, reply: &ReplyWriter<'_>) -> HandlerOutcome {
    let db = Arc::clone(context.db);
    let seen = seen(context);
    let client = context.session.id();
    let level = context.session.read_level(context.db.read_level());
    let protocol = reply.protocol();
    HandlerOutcome::Async(Box::pin(async move {
        let (age, token) = {
            let mut seen = seen.lock();
            (seen.age(), URL_SAFE_NO_PAD.encode(seen.issue_token(&db, client)))
        };
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        reply.map(3);
        reply.bulk(b"level");
        reply.bulk(level.to_string().as_bytes());
        reply.bulk(b"age-ms");
        reply.integer(whole_ms(age));
        reply.bulk(b"token");
        reply.bulk(token.as_bytes());
        bytes
    }))
}

/// Rounds up, so that the result is still an upper bound on staleness.
fn whole_ms(age: Duration) -> i64 {
    i64::try_from(age.as_micros().div_ceil(1000)).unwrap_or(i64::MAX)
}
