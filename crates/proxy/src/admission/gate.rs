//! The first admission step: resolves a call and checks that the connection may run it.
//!
//! Resolving verifies that the command exists and has the right number of arguments. The [`CHECKS`] follow in a fixed
//! order.

use meridian_command::{
    Access, Args, Command, Flags, ProxyCommand, ReplyError, Route, acl::Denial, lookup, resolve,
};

use crate::{
    clients::ClientFlags,
    commands::{limits, search},
    session::Session,
};

/// A call that has passed the gate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdmittedCall<'a> {
    pub(crate) command: Command,
    /// The arguments after the name (and subcommand).
    pub(crate) args: Args<'a>,
    /// The whole call, including the command name.
    words: &'a [&'a [u8]],
}

/// The reason why a call was refused.
#[derive(Debug)]
pub(crate) struct GateRefusal {
    pub(crate) error: ReplyError,
    /// The intended command, if known. Its `rejected_calls` counter is incremented.
    pub(crate) command: Option<Command>,
    /// The ACL denial, if the user lacks a permission.
    pub(crate) denial: Option<Denial>,
    /// The call exceeded a quota of its database.
    pub(crate) is_for_limit: bool,
}

impl GateRefusal {
    /// Creates a refusal that is caused neither by ACL rules nor by a quota.
    pub(crate) fn of(error: ReplyError, command: Option<Command>) -> GateRefusal {
        GateRefusal { error, command, denial: None, is_for_limit: false }
    }
}

/// Why a check refuses a call.
struct GateError {
    error: ReplyError,
    denial: Option<Denial>,
}

impl From<ReplyError> for GateError {
    fn from(error: ReplyError) -> GateError {
        GateError { error, denial: None }
    }
}

type GateCheck = fn(&Session, &AdmittedCall<'_>) -> Result<(), GateError>;

/// The checks run in this order, and the first failure is reported.
const CHECKS: &[(&str, GateCheck)] = &[
    ("authenticated", authenticated),
    ("permitted", permitted),
    ("bounded", bounded),
    ("subscribed", subscribed),
    ("monitoring", monitoring),
];

/// Admits a call or returns the reason for refusing it. `words` is the whole call, name first.
pub(crate) fn admit<'a>(session: &Session, words: &'a [&'a [u8]]) -> Result<AdmittedCall<'a>, GateRefusal> {
    admit_by(CHECKS, session, words)
}

/// Like [`admit`], for a call that needs neither a login nor a permission.
pub(super) fn admit_anybody<'a>(
    session: &Session,
    words: &'a [&'a [u8]],
) -> Result<AdmittedCall<'a>, GateRefusal> {
    admit_by(&[("bounded", bounded), ("subscribed", subscribed)], session, words)
}

// Inlined, so that the checks of every command are direct calls.
#[inline(always)]
fn admit_by<'a>(
    checks: &[(&str, GateCheck)],
    session: &Session,
    words: &'a [&'a [u8]],
) -> Result<AdmittedCall<'a>, GateRefusal> {
    let (command, name) = resolve(words).map_err(|error| GateRefusal::of(error, intended_command(words)))?;
    let call = AdmittedCall { command, args: Args::new(words.get(name..).unwrap_or_default()), words };
    for (_, check) in checks {
        check(session, &call).map_err(|GateError { error, denial }| GateRefusal {
            denial,
            ..GateRefusal::of(error, Some(command))
        })?;
    }
    Ok(call)
}

/// Detects HTTP on a Redis port, which a browser can be tricked into sending. Such a connection is closed without a
/// reply, before the request body can be parsed as commands.
pub(crate) fn is_http(words: &[&[u8]]) -> bool {
    words
        .first()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:"))
}

fn authenticated(session: &Session, call: &AdmittedCall<'_>) -> Result<(), GateError> {
    if session.authenticated() || call.command.spec().flags.contains(Flags::NO_AUTH) {
        Ok(())
    } else {
        Err(ReplyError::NO_AUTH.into())
    }
}

/// Checks that the user's ACL rules allow the command, its keys and its channels.
fn permitted(session: &Session, call: &AdmittedCall<'_>) -> Result<(), GateError> {
    let account = session.account();
    if account.is_unrestricted() {
        return Ok(());
    }
    let command = call.command;
    let words = call.words;
    let name = words.len() - call.args.len();
    account.rules.check(command, words, name).map_err(|denial| GateError {
        error: denial.error(&account.name, command.spec()),
        denial: Some(denial),
    })?;
    match command.spec().pattern_option(words) {
        Some(option) if !account.rules.reads_all_keys(command, words, name) => {
            Err(ReplyError::pattern_denied(option).into())
        }
        _ => Ok(()),
    }
}

/// Limits the arguments of commands that the process answers itself. Those of `EXEC` are the queued commands.
fn bounded(session: &Session, call: &AdmittedCall<'_>) -> Result<(), GateError> {
    match call.command {
        Command::Proxy(ProxyCommand::Exec) => Ok(search::transaction::check(session.queued())?),
        Command::Proxy(command) => Ok(limits::check(command, &call.args, session.client().database())?),
        Command::Engine(_) => Ok(()),
    }
}

/// Restricts a subscribed RESP2 connection to the subscription commands, `PING`, `QUIT` and `RESET`.
fn subscribed(session: &Session, call: &AdmittedCall<'_>) -> Result<(), GateError> {
    use ProxyCommand as C;
    let permitted = matches!(
        call.command,
        Command::Proxy(
            C::Subscribe
                | C::Ssubscribe
                | C::Unsubscribe
                | C::Sunsubscribe
                | C::Psubscribe
                | C::Punsubscribe
                | C::Ping
                | C::Quit
                | C::Reset
        )
    );
    if permitted || !session.only_subscribes() {
        return Ok(());
    }
    Err(ReplyError::only_subscribes(call.command.spec()).into())
}

/// Denies keyspace access to a connection in `MONITOR` mode, which Redis treats like a replica.
fn monitoring(session: &Session, call: &AdmittedCall<'_>) -> Result<(), GateError> {
    let spec = call.command.spec();
    let uses_data = spec.access != Access::Neither
        || spec.route == Route::Script
        || spec.flags.contains(Flags::MAY_REPLICATE);
    if uses_data && session.client().flags().contains(ClientFlags::MONITOR) {
        return Err(ReplyError::new("ERR Replica can't interact with the keyspace").into());
    }
    Ok(())
}

/// Returns the command that a call names, even if the number of arguments is wrong.
pub(crate) fn intended_command(words: &[&[u8]]) -> Option<Command> {
    let name = words.first()?;
    // No command has a longer name, and the words of a refused request may be large.
    let is_short = |word: &[u8]| word.len() <= 64;
    let sub = words
        .get(1)
        .filter(|sub| is_short(name) && is_short(sub))
        .and_then(|sub| lookup(&[name, &b"|"[..], sub].concat()));
    sub.or_else(|| if !name.contains(&b'|') { lookup(name) } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{auth::users::Users, clients::ClientRegistry};

    fn session(authenticated: bool) -> Session {
        let address = "127.0.0.1:1".parse().expect("an address");
        let accounts = Users::new(if authenticated { "" } else { "secret" }).load();
        let account = std::sync::Arc::clone(accounts.default_account());
        Session::new(ClientRegistry::new().register(address, address, -1, account), &accounts)
    }

    #[test]
    fn the_checks_stand_in_this_order() {
        let names: Vec<&str> = CHECKS.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["authenticated", "permitted", "bounded", "subscribed", "monitoring"]);
    }

    #[test]
    fn existence_and_arity_come_before_authentication() {
        let session = session(false);
        let refused = |words: &[&[u8]]| {
            let refusal = admit(&session, words).expect_err("refused");
            (refusal.error.text().into_owned(), refusal.command.is_some())
        };
        assert_eq!(
            refused(&[b"nope"]),
            ("ERR unknown command 'nope', with args beginning with: ".to_owned(), false)
        );
        assert_eq!(refused(&[b"get"]), ("ERR wrong number of arguments for 'get' command".to_owned(), true));
        assert_eq!(
            refused(&[b"client", b"id", b"x"]),
            ("ERR wrong number of arguments for 'client|id' command".to_owned(), true)
        );
        assert_eq!(refused(&[b"get", b"k"]), ("NOAUTH Authentication required.".to_owned(), true));
        assert!(admit(&session, &[b"auth", b"x"]).is_ok());
        assert!(admit(&session, &[b"HELLO"]).is_ok());
    }

    #[test]
    fn a_subcommand_is_not_among_the_arguments() {
        let words: &[&[u8]] = &[b"client", b"setname", b"me"];
        let session = session(true);
        let call = admit(&session, words).expect("let through");
        assert_eq!(call.command, Command::Proxy(ProxyCommand::ClientSetname));
        assert_eq!(call.args.as_slice(), [b"me"]);
    }
}
