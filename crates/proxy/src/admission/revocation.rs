//! Delays commands while this process may have missed a revocation of credentials.

use std::time::Duration;

use meridian_command::{Access, Command, ProxyCommand, ReplyError};
use meridian_rt::clock::Instant;
use meridian_topology::{DEFAULT_USER, DatabaseId, ReadLevel};

use crate::{
    auth::users::LoginProof, clients::ConnectedClient, session::Session, state::database::DatabaseState,
};

/// Interval between two checks of the lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Whether this process's user list is confirmed to be as recent as the cluster's.
pub(crate) fn is_confirmed(db: &DatabaseState) -> bool {
    db.process.router.confirmed_epoch().is_some_and(|epoch| db.users.has_reached(epoch.0))
}

/// Whether a command at the level `reads` must wait for the user list to be confirmed. Reads do not if the operator's level
/// lets them be stale anyway. That is the level of the database, or of a user of `default`: a tenant can change its own users.
pub(crate) fn must_wait(
    session: &mut Session,
    db: &DatabaseState,
    command: Command,
    reads: ReadLevel,
) -> bool {
    let operators_level = if db.id == DatabaseId::DEFAULT {
        session.configured_read_level(db.read_level())
    } else {
        db.read_level()
    };
    let may_be_old = match operators_level {
        ReadLevel::Linearizable => false,
        bounded @ ReadLevel::Bounded { .. } => {
            reads.max_age().is_some_and(|age| Some(age) <= bounded.max_age())
        }
        ReadLevel::Session | ReadLevel::Eventual => reads != ReadLevel::Linearizable,
    };
    let passes = |command: Command| may_be_old && command.spec().access == Access::Read;
    let reaches_others = match command {
        _ if command.is_for_shards() => !passes(command),
        Command::Proxy(ProxyCommand::Exec) => !session
            .transaction()
            .is_some_and(|open| open.queued().iter().all(|queued| passes(queued.command))),
        Command::Proxy(ProxyCommand::Publish | ProxyCommand::Spublish) => true,
        _ => command.spec().is_administration(),
    };
    reaches_others && (is_revocable(session) && command.spec().is_administration() || !is_default(session))
}

fn is_default(session: &Session) -> bool {
    session.account().name[..] == *DEFAULT_USER
}

/// Whether a change of users can end this login. `default` cannot be removed, so an administrator with a lasting
/// connection can still work on a process that reaches no other.
pub(crate) fn is_revocable(session: &Session) -> bool {
    !is_default(session) || session.login().is_provisional()
}

/// Makes a login provisional if its password may have been replaced already. An HTTP client presents its password with each
/// request, so its login never outlasts the password.
pub(crate) fn qualify(
    db: &DatabaseState,
    client: &ConnectedClient,
    proof: LoginProof,
    password: &[u8],
) -> LoginProof {
    let confirmed_epoch = if client.has_socket() { db.process.router.confirmed_epoch() } else { None };
    match confirmed_epoch {
        Some(epoch) if db.users.has_reached(epoch.0) => proof,
        epoch => proof.provisional(password, epoch.map_or(u64::MAX, |epoch| epoch.0)),
    }
}

/// Waits until the user list is confirmed to be up to date.
///
/// # Errors
/// Fails if it is not confirmed by `deadline`.
pub(crate) async fn wait(db: &DatabaseState, deadline: Instant) -> Result<(), ReplyError> {
    while !is_confirmed(db) {
        if Instant::now() >= deadline {
            return Err(meridian_router::DEADLINE_PASSED);
        }
        tokio::time::sleep(LEASE_POLL_INTERVAL).await;
    }
    Ok(())
}
