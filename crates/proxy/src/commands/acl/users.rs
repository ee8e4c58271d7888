//! ACL SETUSER and DELUSER.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use meridian_command::{
    Args, ProxyCommand, ReplyError, ReplyWriter,
    acl::{User, is_word},
};

use super::HandlerContext;
use crate::{
    auth::users::{
        DEFAULT_USER,
        change::{Requester, change},
    },
    clients::ClientFlags,
    commands::{HandlerOutcome, limits},
};

pub(crate) fn set_user(context: &HandlerContext<'_>, args: &Args<'_>) -> Result<HandlerOutcome, ReplyError> {
    let name = args[0].to_vec();
    if !is_word(&name) {
        return Err(ReplyError::new("ERR Usernames can't contain spaces or null characters"));
    }
    let rules: Vec<Vec<u8>> = args.from(1).iter().map(<[u8]>::to_vec).collect();
    let all_channels = context.db.process.config.load().new_users_have_channels;
    let db = Arc::clone(context.db);
    let requester = Requester::of(context.session, ProxyCommand::AclSetuser);
    Ok(answered(context, async move {
        let rules: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
        change(&db, &requester, |accounts| {
            let known = accounts.get(&name).map(|account| account.rules.clone());
            let before = known.clone();
            let mut user = known.unwrap_or_else(|| User::new(all_channels));
            user.set_all(&rules, all_channels)
                .map_err(|error| ReplyError::from_bytes([b"ERR ", error.as_slice()].concat()))?;
            if !db.is_first() {
                limits::check_user(&user, before.as_ref())?;
            }
            let edits =
                if before.as_ref() == Some(&user) { vec![] } else { vec![(name.clone(), Some(user))] };
            Ok((edits, ()))
        })
        .await?;
        Ok(b"+OK\r\n".to_vec())
    }))
}

pub(crate) fn delete_users(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let mut names: Vec<Vec<u8>> = args.iter().map(<[u8]>::to_vec).collect();
    names.sort_unstable();
    names.dedup();
    if names.iter().any(|name| name == DEFAULT_USER) {
        return Err(ReplyError::new("ERR The 'default' user cannot be removed"));
    }
    let db = Arc::clone(context.db);
    let requester = Requester::of(context.session, ProxyCommand::AclDeluser);
    Ok(answered(context, async move {
        let removed = change(&db, &requester, |accounts| {
            let there = names.iter().filter(|name| accounts.get(name).is_some());
            let edits: Vec<_> = there.map(|name| (name.clone(), None)).collect();
            let count = edits.len();
            Ok((edits, count))
        });
        Ok(format!(":{}\r\n", removed.await?).into_bytes())
    }))
}

/// Awaits a change of users and turns its result into a reply. Meanwhile the client is flagged, so that revoking its
/// own access does not cut off the reply.
fn answered(
    context: &HandlerContext<'_>,
    reply: impl Future<Output = Result<Vec<u8>, ReplyError>> + Send + 'static,
) -> HandlerOutcome {
    let protocol = context.session.protocol();
    let client = Arc::clone(context.session.client());
    client.set(ClientFlags::CHANGES_USERS, true);
    let reply: BoxFuture<'static, Vec<u8>> = Box::pin(async move {
        let reply = reply.await;
        client.set(ClientFlags::CHANGES_USERS, false);
        reply.unwrap_or_else(|error| {
            let mut bytes = Vec::new();
            ReplyWriter::new(&mut bytes, protocol).error(&error);
            bytes
        })
    });
    HandlerOutcome::Async(reply)
}
