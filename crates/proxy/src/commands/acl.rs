//! The ACL commands: inspect users and their permissions, generate passwords and tokens, and show the ACL log.

mod users;

use std::sync::Arc;

use meridian_command::{
    Args, Categories, CommandSpec, ReplyError, ReplyWriter, acl::Selector, number::parse_i64, resolve, rows,
    token,
};
use meridian_rt::{clock::wall_micros, random};
use sha2::{Digest as _, Sha256};

use super::{HandlerContext, HandlerResult};
use crate::{
    admission::gate,
    auth::{throttle, users::UserAccount},
};

pub(super) use users::{delete_users, set_user};

const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
/// Default number of entries that ACL LOG returns.
const DEFAULT_LOG_COUNT: usize = 10;

pub(super) fn who_am_i(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    reply.bulk(&context.session.account().name);
    Ok(())
}

pub(super) fn users(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let accounts = context.db.users.load();
    reply.array(accounts.iter().len());
    accounts.iter().for_each(|account| reply.bulk(&account.name));
    Ok(())
}

pub(super) fn categories(args: &Args<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    match args.as_slice() {
        [] => {
            let names: Vec<&str> = Categories::all().names().collect();
            reply.array(names.len());
            for name in names.iter() {
                reply.bulk(name.as_bytes());
            }
        }
        [name] => {
            let unknown = || ReplyError::from_bytes([b"ERR Unknown category '", *name, b"'"].concat());
            let category = Categories::named(name).ok_or_else(unknown)?;
            let found: Vec<_> = rows().filter(|row| row.acl_categories().intersects(category)).collect();
            reply.array(found.len());
            for row in found.iter() {
                reply.bulk(row.name.to_ascii_lowercase().as_bytes());
            }
        }
        _ => return Err(ReplyError::subcommand_syntax(b"CAT", "ACL")),
    }
    Ok(())
}

/// The SHA-256 of `bytes`, in hexadecimal.
fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}

pub(super) fn list(context: &HandlerContext<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let accounts = context.db.users.load();
    reply.array(accounts.iter().len());
    for account in accounts.iter() {
        reply.bulk(&[b"user ", account.name.as_slice(), b" ", &account.rules.describe()].concat());
    }
    Ok(())
}

pub(super) fn get_user(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let accounts = context.db.users.load();
    let Some(account) = accounts.get(&args[0]) else {
        reply.null();
        return Ok(());
    };
    let user = &account.rules;
    reply.map(6);
    reply.bulk(b"flags");
    let flags = user.flags();
    reply.set(flags.len());
    for flag in flags.iter() {
        reply.bulk(flag.as_bytes());
    }
    reply.bulk(b"passwords");
    reply.array(user.passwords().len());
    user.passwords().iter().for_each(|hash| reply.bulk(hash.as_bytes()));
    write_selector(user.root(), reply);
    reply.bulk(b"selectors");
    reply.array(user.selectors().len());
    for selector in user.selectors() {
        reply.map(3);
        write_selector(selector, reply);
    }
    Ok(())
}

/// Writes a selector as three map entries: commands, keys and channels.
fn write_selector(selector: &Selector, reply: &mut ReplyWriter<'_>) {
    for (name, rules) in [
        ("commands", selector.commands_text().into_bytes()),
        ("keys", selector.keys_text()),
        ("channels", selector.channels_text()),
    ] {
        reply.bulk(name.as_bytes());
        reply.bulk(&rules);
    }
}

pub(super) fn dry_run(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let name = &args[0];
    let call = args.from(1);
    let account = context.db.users.load().get(name).map(Arc::clone);
    let account =
        account.ok_or_else(|| ReplyError::from_bytes([b"ERR User '", name, b"' not found"].concat()))?;
    let call = call.as_slice();
    let (command, words) = resolve(call).map_err(|error| {
        let name = call.first().copied().unwrap_or_default();
        let is_container =
            |row: &CommandSpec| row.is_container() && row.name.as_bytes().eq_ignore_ascii_case(name);
        let known = gate::intended_command(call).is_some() || call.len() == 1 && rows().any(is_container);
        let unknown = || ReplyError::from_bytes([b"ERR Command '", name, b"' not found"].concat());
        if known { error } else { unknown() }
    })?;
    match account.rules.check(command, call, words) {
        Ok(()) => reply.ok(),
        Err(denial) => reply.bulk(&denial.full_text(&account.name, command.spec(), call)),
    }
    Ok(())
}

pub(super) fn draw_password(args: &Args<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let bits = match args.as_slice() {
        [] => PASSWORD_BITS,
        [bits] => parse_i64(bits).ok_or(ReplyError::NOT_AN_INTEGER)?,
        _ => return Err(ReplyError::subcommand_syntax(b"GENPASS", "ACL")),
    };
    let digits = if (1..=PASSWORD_BITS_MAX).contains(&bits) { usize::try_from(bits).ok() } else { None };
    let digits = digits.map(|bits| bits.div_ceil(4)).ok_or(ReplyError::new(
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
    ))?;
    let mut text = String::new();
    while text.len() < digits {
        // Hashing keeps the output from revealing the state of the process's random generator.
        text += &hex(&random::next_u128().to_be_bytes());
    }
    reply.bulk(&text.as_bytes()[..digits]);
    Ok(())
}

/// ACL RESTTOKEN. Password guesses are throttled as for AUTH.
pub(super) fn rest_token(
    context: &mut HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let user = &args[0];
    let password = &args[1];
    // A user without a password has no token.
    let has_token =
        |account: &Arc<UserAccount>| !account.rules.takes_any_password() && account.rules.admits(password);
    let is_right = context.db.users.load().get(user).is_some_and(has_token);
    let client = Arc::clone(context.session.client());
    let throttled = throttle::hold_back(context.db, &client, user, password, is_right, context.called);
    context.late = throttled.late;
    throttled.admitted?;
    if !is_right {
        let name = String::from_utf8_lossy(user);
        return Err(ReplyError::from_text(format!("ERR Wrong password or user \"{name}\" does not exist")));
    }
    reply.bulk(token::encode(user, password).as_bytes());
    Ok(())
}

/// ACL GENTOKEN.
pub(super) fn draw_token(args: &Args<'_>, reply: &mut ReplyWriter<'_>) -> HandlerResult {
    let drawn = hex(&random::next_u128().to_be_bytes());
    let password = match args.as_slice() {
        [_] => drawn.as_bytes(),
        [_, password] => *password,
        _ => return Err(ReplyError::subcommand_syntax(b"GENTOKEN", "ACL")),
    };
    reply.bulk(token::encode(&args[0], password).as_bytes());
    Ok(())
}

/// ACL SAVE and LOAD. Users are stored in the cluster map, so both return the error of a Redis without an ACL file.
pub(super) fn file() -> HandlerResult {
    Err(ReplyError::new(
        "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL \
         SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order \
         to store users in the Redis configuration.",
    ))
}

pub(super) fn log(
    context: &HandlerContext<'_>,
    args: &Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> HandlerResult {
    let refusals = &context.db.acl_log;
    let count = match args.as_slice() {
        [] => DEFAULT_LOG_COUNT,
        [word] if word.eq_ignore_ascii_case(b"reset") => {
            refusals.clear();
            reply.ok();
            return Ok(());
        }
        [count] => {
            let count = parse_i64(count).ok_or(ReplyError::NOT_AN_INTEGER)?;
            usize::try_from(count).unwrap_or(0)
        }
        _ => return Err(ReplyError::subcommand_syntax(b"LOG", "ACL")),
    };
    let now = wall_micros() / 1000;
    let entries = refusals.newest(count);
    reply.array(entries.len());
    for entry in entries {
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(entry.count as i64);
        for (name, value) in [
            ("reason", entry.subject.reason.name().as_bytes()),
            ("context", entry.subject.place.into_str().as_bytes()),
            ("object", &entry.subject.object),
            ("username", &entry.subject.user),
        ] {
            reply.bulk(name.as_bytes());
            reply.bulk(value);
        }
        let age = now.saturating_sub(entry.updated_ms);
        reply.bulk(b"age-seconds");
        reply.double_text(&format!("{}.{:03}", age / 1000, age % 1000));
        reply.bulk(b"client-info");
        reply.bulk(&entry.client);
        for (name, value) in [
            ("entry-id", entry.id),
            ("timestamp-created", entry.created_ms),
            ("timestamp-last-updated", entry.updated_ms),
        ] {
            reply.bulk(name.as_bytes());
            reply.integer(value as i64);
        }
    }
    Ok(())
}
