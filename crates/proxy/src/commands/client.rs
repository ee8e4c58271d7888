//! The CLIENT subcommands that inspect or configure the connection, list clients, or unblock one. KILL and TRACKING
//! have their own modules.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{Either, join_all, ready},
};
use meridian_command::{Args, Protocol, ReplyError, ReplyWriter, number::parse_i64};
use meridian_rt::clock::Instant;

use super::{HandlerContext, HandlerOutcome, HandlerResult, handshake::is_printable_word, on_or_off};
use crate::{
    clients::{ClientFilter, ClientKind, ConnectedClient, UnblockMode, listing, survey::spans_processes},
    cluster::departure::{self, MaintenanceSubscription},
    idempotency::key,
};

/// A longer list of CLIENT LIST ID shows each client once, since a line may have hundreds of kilobytes.
const REPEATED_IDS_MAX: usize = 16;

pub(super) fn id(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.integer(context.session.id() as i64);
    Ok(())
}

pub(super) fn info(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.verbatim("txt", &line(context.session.client()));
    Ok(())
}

/// CLIENT LIST. The `ID` filter finds clients of other processes for every user.
pub(super) fn list(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let registry = &context.db.clients;
    let clients = match args.as_slice() {
        [] if spans_processes(context.session) => return Ok(list_all(context, None, reply)),
        [] => registry.list(),
        [option, name] if option.eq_ignore_ascii_case(b"TYPE") => {
            let kind = ClientKind::named(name).ok_or_else(|| unknown_kind(name))?;
            if spans_processes(context.session) {
                return Ok(list_all(context, Some(name), reply));
            }
            let filter = ClientFilter { kind: Some(kind), ..ClientFilter::default() };
            registry.list().into_iter().filter(|client| filter.matches(client)).collect()
        }
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
            let ids = ids.iter().map(|id| parse_i64(id).ok_or(ReplyError::CLIENT_ID_INVALID));
            let ids = ids.collect::<Result<Vec<i64>, _>>()?;
            let mut ids: Vec<u64> = ids.into_iter().filter_map(|id| u64::try_from(id).ok()).collect();
            if ids.len() > REPEATED_IDS_MAX {
                let mut seen = BTreeSet::new();
                ids.retain(|id| seen.insert(*id));
            }
            if ids.iter().any(|id| !registry.has_given_out(*id)) {
                return Ok(list_by_id(context, &ids, reply));
            }
            ids.into_iter().filter_map(|id| registry.get(id)).collect()
        }
        _ => return Err(ReplyError::SYNTAX),
    };
    let lines: Vec<u8> = clients.iter().flat_map(|client| line(client)).collect();
    reply.verbatim("txt", &lines);
    Ok(HandlerOutcome::Done)
}

/// A client as CLIENT LIST shows it.
pub(super) fn line(client: &ConnectedClient) -> Vec<u8> {
    let mut line = Vec::new();
    client.describe(Instant::now(), &mut line);
    line.push(b'\n');
    line
}

fn list_all(context: &HandlerContext<'_>, kind: Option<&[u8]>, reply: &ReplyWriter<'_>) -> HandlerOutcome {
    later(listing::everywhere(Arc::clone(context.db), kind.map(<[u8]>::to_vec)), reply.protocol())
}

fn list_by_id(context: &HandlerContext<'_>, ids: &[u64], reply: &ReplyWriter<'_>) -> HandlerOutcome {
    let lines = ids.iter().map(|id| match context.db.clients.get(*id) {
        Some(client) => Either::Left(ready(Ok(Some(Bytes::from(line(&client)))))),
        None => Either::Right(context.db.remote_clients.inquire(*id, &[b"LIST", id.to_string().as_bytes()])),
    });
    let lines = join_all(lines).map(|lines| {
        let lines: Vec<Option<Bytes>> = lines.into_iter().collect::<Result<_, ReplyError>>()?;
        Ok(lines.into_iter().flatten().collect::<Vec<_>>().concat())
    });
    later(lines, reply.protocol())
}

/// Replies with the lines of CLIENT LIST once other processes have sent them.
fn later(
    lines: impl Future<Output = Result<Vec<u8>, ReplyError>> + Send + 'static,
    protocol: Protocol,
) -> HandlerOutcome {
    HandlerOutcome::Async(Box::pin(async move {
        let lines = lines.await;
        let mut bytes = Vec::new();
        let mut reply = ReplyWriter::new(&mut bytes, protocol);
        match lines {
            Ok(lines) => reply.verbatim("txt", &lines),
            Err(error) => reply.error(&error),
        }
        bytes
    }))
}

pub(super) fn unknown_kind(kind: &[u8]) -> ReplyError {
    ReplyError::from_bytes([b"ERR Unknown client type '", kind, b"'"].concat())
}

pub(super) fn set_name(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    if !is_printable_word(&args[0]) {
        return Err(ReplyError::CLIENT_NAME);
    }
    context.session.client().relabel(
        &context.db.stats.pools.requests,
        &args[0],
        ConnectedClient::set_name,
    )?;
    reply.ok();
    Ok(())
}

pub(super) fn get_name(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let name = context.session.client().name();
    reply.bulk_or_null((!name.is_empty()).then_some(&name));
    Ok(())
}

pub(super) fn set_info(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let attribute = &args[0];
    let value = &args[1];
    let (label, library) = if attribute.eq_ignore_ascii_case(b"lib-name") {
        ("lib-name", true)
    } else if attribute.eq_ignore_ascii_case(b"lib-ver") {
        ("lib-ver", false)
    } else {
        return Err(ReplyError::from_bytes([b"ERR Unrecognized option '", attribute, b"'"].concat()));
    };
    if !is_printable_word(value) {
        let text = format!("ERR {label} cannot contain spaces, newlines or special characters.");
        return Err(ReplyError::from_text(text));
    }
    let set = if library { ConnectedClient::set_library } else { ConnectedClient::set_library_version };
    context.session.client().relabel(&context.db.stats.pools.requests, value, set)?;
    reply.ok();
    Ok(())
}

pub(super) fn replies(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let mode = &args[0];
    if mode.eq_ignore_ascii_case(b"skip") {
        context.session.skip_next_reply();
        return Ok(());
    }
    let on = on_or_off(mode)?;
    context.session.set_replies(on);
    if on {
        reply.ok();
    }
    Ok(())
}

/// CLIENT IDEMPOTENCY.
pub(super) fn idempotency(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    context.session.set_key(key(&args[0], 0)?);
    reply.ok();
    Ok(())
}

/// CLIENT MAINT_NOTIFICATIONS. The endpoint type is only validated: it concerns the push `MOVING`, which is never sent.
pub(super) fn maintenance_notifications(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    const ENDPOINT_TYPES: [&[u8]; 5] =
        [b"internal-ip", b"internal-fqdn", b"external-ip", b"external-fqdn", b"none"];
    let on = on_or_off(&args[0])?;
    match &args.as_slice()[1..] {
        [] => {}
        [option, kind]
            if option.eq_ignore_ascii_case(b"moving-endpoint-type")
                && ENDPOINT_TYPES.iter().any(|known| kind.eq_ignore_ascii_case(known)) => {}
        _ => return Err(ReplyError::SYNTAX),
    }
    let session = &mut *context.session;
    if !on {
        session.set_maintenance(MaintenanceSubscription::Off);
    } else if session.listener().is_cluster() && session.protocol() == Protocol::Resp3 {
        departure::subscribe(session, context.db);
    } else {
        return Err(ReplyError::new("ERR maintenance notifications need RESP3 and a cluster listener"));
    }
    reply.ok();
    Ok(())
}

pub(super) fn no_evict(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    context.session.set_no_evict(on_or_off(&args[0])?);
    reply.ok();
    Ok(())
}

pub(super) fn no_touch(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    context.session.set_no_touch(on_or_off(&args[0])?);
    reply.ok();
    Ok(())
}

/// CLIENT UNBLOCK. As in Redis, it replies only after the blocked command has finished and been counted.
pub(super) fn unblock(context: &HandlerContext<'_>, args: &Args<'_>) -> Result<HandlerOutcome, ReplyError> {
    let how = match args.as_slice() {
        [_] => UnblockMode::TimeOut,
        [_, word] if word.eq_ignore_ascii_case(b"timeout") => UnblockMode::TimeOut,
        [_, word] if word.eq_ignore_ascii_case(b"error") => UnblockMode::Error,
        [_, _] => {
            return Err(ReplyError::new("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
        _ => return Err(ReplyError::wrong_arity(meridian_command::ProxyCommand::ClientUnblock.spec())),
    };
    let id = parse_i64(&args[0]).ok_or(ReplyError::NOT_AN_INTEGER)?;
    let Ok(id) = u64::try_from(id) else {
        return Ok(HandlerOutcome::Async(Box::pin(ready(b":0\r\n".to_vec()))));
    };
    let ended = match context.db.clients.get(id) {
        Some(client) => Either::Left(client.unblock(how).map(Ok)),
        None => {
            let reason: &[u8] = if how == UnblockMode::Error { b"ERROR" } else { b"TIMEOUT" };
            let ended =
                context.db.remote_clients.inquire(id, &[b"UNBLOCK", id.to_string().as_bytes(), reason]);
            Either::Right(ended.map(|ended| ended.map(|ended| ended.is_some_and(|ended| ended == "1"))))
        }
    };
    Ok(HandlerOutcome::Async(Box::pin(ended.map(|ended| match ended {
        Ok(ended) => format!(":{}\r\n", u8::from(ended)).into_bytes(),
        Err(error) => {
            let mut reply = Vec::new();
            error.write(&mut reply);
            reply
        }
    }))))
}
