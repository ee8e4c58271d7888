//! The gate of a Sentinel listener: it has only the commands of a Redis Sentinel, and discovery needs no permission.

use meridian_command::{Command, ProxyCommand, ReplyError};

use super::gate::{self, AdmittedCall, GateRefusal};
use crate::{
    DatabaseState,
    cluster::sentinel::{is_sentinel_command, may_discover},
    session::Session,
};

/// The reply to a `HELLO` that opens a connection: Lettuce asks the next Sentinel only after a failed handshake. `PING` and
/// a `HELLO` after `AUTH` still succeed, because StackExchange.Redis would wait out its connect timeout.
const CUT_OFF: ReplyError = ReplyError::new("LOADING this Sentinel reaches no quorum, ask another");
const NO_PUBLISH: ReplyError = ReplyError::new("ERR Only HELLO messages are accepted by Sentinel instances.");

/// Admits a call or returns the reason for refusing it. `words` is the whole call, name first.
#[cold]
pub(super) fn admit<'a>(
    session: &Session,
    db: &DatabaseState,
    words: &'a [&'a [u8]],
) -> Result<AdmittedCall<'a>, GateRefusal> {
    if !words.first().is_some_and(|name| is_sentinel_command(name)) {
        return Err(GateRefusal::of(ReplyError::unknown_command(words), None));
    }
    let command = gate::intended_command(words);
    match command {
        Some(Command::Proxy(ProxyCommand::Publish)) => Err(GateRefusal::of(NO_PUBLISH, command)),
        Some(Command::Proxy(ProxyCommand::Hello))
            if session.client().command().is_none() && db.process.quorum.is_cut_off() =>
        {
            Err(GateRefusal::of(CUT_OFF, command))
        }
        Some(Command::Proxy(command)) if is_discovery(command) && may_discover(db, session) => {
            gate::admit_anybody(session, words)
        }
        _ => gate::admit(session, words),
    }
}

/// Whether a command concerns only the connection itself and the masters that it may see.
pub(super) fn is_discovery(command: ProxyCommand) -> bool {
    use ProxyCommand as C;
    matches!(command.spec().parent(), Some("SENTINEL" | "COMMAND"))
        || matches!(
            command,
            C::Ping
                | C::Info
                | C::Role
                | C::Command
                | C::Subscribe
                | C::Unsubscribe
                | C::Psubscribe
                | C::Punsubscribe
                | C::ClientId
                | C::ClientGetname
                | C::ClientSetname
                | C::ClientSetinfo
                | C::ClientMaintNotifications
        )
}
