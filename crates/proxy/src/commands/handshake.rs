//! Connection setup commands: HELLO, AUTH, SELECT, RESET, PING, ECHO and QUIT.

use std::sync::Arc;

use meridian_command::{Args, Protocol, REDIS_VERSION, ReplyError, ReplyWriter, number::parse_i64};

use super::{HandlerContext, HandlerOutcome, HandlerResult, administration::modules};
use crate::{
    DatabaseState,
    admission::revocation,
    auth::{
        acl_log::{AclLogContext, AclLogKey, AclLogReason},
        credentials::Credentials,
        throttle,
        users::{DEFAULT_USER, Login, LoginError},
    },
    clients::ConnectedClient,
    cluster::{nodes::ClusterNodes, sentinel::may_discover},
    session::DB_COUNT,
};

pub(super) fn ping(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    match args.as_slice() {
        [] | [_] if context.session.only_subscribes() => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(args.get(0).unwrap_or_default());
        }
        [] => reply.simple("PONG"),
        [message] => reply.bulk(message),
        _ => return Err(ReplyError::wrong_arity(meridian_command::ProxyCommand::Ping.spec())),
    }
    Ok(())
}

pub(super) fn echo(args: &Args<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.bulk(&args[0]);
    Ok(())
}

pub(super) fn select(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let number = parse_i64(&args[0]).ok_or(ReplyError::NOT_AN_INTEGER)?;
    if i32::try_from(number).is_err() {
        return Err(ReplyError::new(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    if number != 0 && context.session.listener().is_cluster() {
        return Err(ReplyError::new("ERR SELECT is not allowed in cluster mode"));
    }
    let db_index = u8::try_from(number).ok().filter(|db_index| *db_index < DB_COUNT);
    context.session.select(db_index.ok_or(ReplyError::DB_OUT_OF_RANGE)?);
    reply.ok();
    Ok(())
}

pub(super) fn quit(reply: &mut ReplyWriter<'_>) -> HandlerOutcome {
    reply.ok();
    HandlerOutcome::Close
}

pub(super) fn reset(context: &mut HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let first = context.db.process.databases.first().ok_or(ReplyError::NO_MAP)?;
    let accounts = first.users.load();
    context.session.reset();
    context.session.client().charge_labels(None);
    context.session.take_watches();
    if context.db.is_first() {
        context.session.log_in(accounts.newcomer(context.session.client().address.ip()))
    } else {
        // The connection becomes unauthenticated even if `default` needs no password, so that a pool that resets its
        // connections does not write to the first database by mistake.
        context.session.move_to(Arc::clone(&first), Login::Guest(Arc::clone(accounts.default_account())))
    }
    reply.simple("RESET");
    Ok(())
}

pub(super) fn auth(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    match args.as_slice() {
        [secret] if is_needless(context, secret) => return Err(ReplyError::NO_PASSWORD_SET),
        [password] => authenticate(context, DEFAULT_USER, password)?,
        [user, password] => authenticate(context, user, password)?,
        _ => return Err(ReplyError::SYNTAX),
    }
    reply.ok();
    Ok(())
}

/// Whether `secret` is no token, and the user `default` needs no password.
fn is_needless(context: &HandlerContext<'_>, secret: &[u8]) -> bool {
    let credentials = Credentials::resolve(&context.db.process.databases, DEFAULT_USER, secret);
    credentials.is_passwordless && !credentials.is_token
}

/// Logs the connection in as `user` if the password is correct. A `nopass` user accepts any password. If the user
/// belongs to another database, the connection moves to that database. `secret` may be a token.
fn authenticate(context: &mut HandlerContext<'_>, user: &[u8], secret: &[u8]) -> HandlerResult {
    let credentials = Credentials::resolve(&context.db.process.databases, user, secret);
    let user = &*credentials.user;
    let password = &*credentials.password;
    let client = Arc::clone(context.session.client());
    let is_here = context.db.users.load().get(user).is_some();
    let home =
        if is_here { Some(Arc::clone(context.db)) } else { context.db.process.databases.of_user(user) };
    let verify = |home: Arc<DatabaseState>| {
        let proof = home.users.load().verify(user, password, client.address.ip())?;
        Ok((revocation::qualify(&home, &client, proof, password), home))
    };
    let home = if credentials.is_void() { None } else { home };
    let verified = home.ok_or(LoginError::Credentials).and_then(verify);
    let throttled =
        throttle::hold_back(context.db, &client, user, password, verified.is_ok(), context.called);
    context.late = throttled.late;
    throttled.admitted?;
    let error = match verified {
        Ok((proof, _)) if is_here => {
            context.session.log_in(Login::Proven(proof));
            return Ok(());
        }
        Ok((proof, home)) => {
            if context.session.executes() {
                return Err(ReplyError::new("ERR a transaction cannot switch to another database"));
            }
            home.limiter.connect(home.clients.count())?;
            context.session.move_to(home, Login::Proven(proof));
            return Ok(());
        }
        Err(LoginError::Credentials) => ReplyError::WRONG_PASS,
        Err(LoginError::Address) => LoginError::ADDRESS,
    };
    tracing::info!(client = context.session.id(), address = %client.address, "authentication failed");
    let place = if context.session.executes() { AclLogContext::Multi } else { AclLogContext::TopLevel };
    let object = context.called.to_vec();
    let user = user.to_vec();
    let subject = AclLogKey { reason: AclLogReason::Auth, place, object, user };
    let settings = context.db.process.config.load();
    context.db.acl_log.add(&settings, context.session.client(), subject, 1);
    Err(error)
}

/// Whether a text is safe to include in a line of `CLIENT LIST`.
pub(super) fn is_printable_word(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

pub(super) fn hello(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<HandlerOutcome, ReplyError> {
    let protocol = match args.get(0).map(parse_i64) {
        None => None,
        Some(None) => return Err(ReplyError::PROTO_NOT_AN_INTEGER),
        Some(Some(2)) => Some(Protocol::Resp2),
        Some(Some(3)) => Some(Protocol::Resp3),
        Some(Some(_)) => return Err(ReplyError::NO_PROTO),
    };
    let mut rest = args.from(1).as_slice();
    let mut credentials = None;
    let mut name = None;
    loop {
        rest = match rest {
            [] => break,
            [option, user, password, tail @ ..] if option.eq_ignore_ascii_case(b"AUTH") => {
                credentials = Some((*user, *password));
                tail
            }
            [option, given, tail @ ..] if option.eq_ignore_ascii_case(b"SETNAME") => {
                if !is_printable_word(given) {
                    return Err(ReplyError::CLIENT_NAME);
                }
                name = Some(*given);
                tail
            }
            [option, ..] => {
                let line = [b"ERR Syntax error in HELLO option '", *option, b"'"].concat();
                return Err(ReplyError::from_bytes(line));
            }
        };
    }
    if let Some((user, password)) = credentials {
        authenticate(context, user, password)?;
    }
    let is_public = context.session.listener().is_sentinel() && may_discover(context.db, context.session);
    if credentials.is_none() && !context.session.authenticated() && !is_public {
        return Err(ReplyError::HELLO_NO_AUTH);
    }
    if let Some(name) = name {
        let db = context.session.destination().unwrap_or(context.db);
        context.session.client().relabel(&db.stats.pools.requests, name, ConnectedClient::set_name)?;
    }
    let before = context.session.protocol();
    let protocol = protocol.unwrap_or(before);
    if protocol == before || !context.session.receives_pushes() {
        context.session.set_protocol(protocol);
        greet(context, reply);
        return Ok(HandlerOutcome::Done);
    }
    // Hold back push messages: earlier replies are still pending, and messages between them would already use the new
    // protocol.
    context.output.hold();
    context.session.set_protocol(protocol);
    let mut bytes = Vec::new();
    greet(context, &mut ReplyWriter::new(&mut bytes, protocol));
    Ok(HandlerOutcome::Async(Box::pin(std::future::ready(bytes))))
}

/// Writes the reply to HELLO, in the newly chosen protocol.
fn greet(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) {
    let protocol = context.session.protocol();
    let mut bytes = Vec::with_capacity(160);
    let mut writer = ReplyWriter::new(&mut bytes, protocol);
    let listener = context.session.listener();
    writer.map(if listener.is_sentinel() { 6 } else { 7 });
    writer.bulk(b"server");
    writer.bulk(b"redis");
    writer.bulk(b"version");
    writer.bulk(REDIS_VERSION.as_bytes());
    writer.bulk(b"proto");
    writer.integer(if protocol == Protocol::Resp3 { 3 } else { 2 });
    writer.bulk(b"id");
    writer.integer(context.session.id() as i64);
    writer.bulk(b"mode");
    if listener.is_sentinel() {
        writer.bulk(b"sentinel");
        writer.bulk(b"modules");
        writer.array(0);
    } else {
        writer.bulk(if listener.is_cluster() { b"cluster".as_slice() } else { b"standalone" });
        // The role is that for the database which this call may have logged in to.
        let db = context.session.destination().unwrap_or(context.db);
        let nodes = ClusterNodes::with_roles(db, context.session);
        let is_replica = nodes.is_some_and(|nodes| nodes.own_master().is_some());
        writer.bulk(b"role");
        writer.bulk(if is_replica { b"replica".as_slice() } else { b"master" });
        writer.bulk(b"modules");
        modules(db, &mut writer);
    }
    reply.raw(&bytes);
}
