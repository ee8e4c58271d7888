//! Holds the commands of tokens back while this process may have missed a revocation.

use std::time::Duration;

use meridian_command::{Access, Command, ProxyCommand, ReplyError};
use meridian_rt::clock::Instant;
use meridian_topology::{DEFAULT_USER, ReadLevel};

use crate::{session::Session, state::database::DatabaseState};

/// Pause between two looks at the lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Whether the users of this process are known to be those of the cluster.
pub(crate) fn is_confirmed(db: &DatabaseState) -> bool {
    db.process.router.confirmed_epoch().is_some_and(|epoch| db.users.has_reached(epoch.0))
}

/// Whether a command has to wait for that. Reads that may be old anyway do not.
pub(crate) fn must_wait(session: &Session, command: Command, reads: ReadLevel) -> bool {
    let may_be_old = matches!(reads, ReadLevel::Eventual | ReadLevel::Session);
    let reaches_others = match command {
        Command::Engine(command) => command.spec().access != Access::Read || !may_be_old,
        Command::Proxy(ProxyCommand::Exec | ProxyCommand::Publish | ProxyCommand::Spublish) => true,
        Command::Proxy(command) => command.spec().is_administration(),
    };
    reaches_others && session.account().name[..] != *DEFAULT_USER
}

/// Waits until the users are confirmed.
///
/// # Errors
/// If they are not by `deadline`.
pub(crate) async fn wait(db: &DatabaseState, deadline: Instant) -> Result<(), ReplyError> {
    while !is_confirmed(db) {
        if Instant::now() >= deadline {
            return Err(ReplyError::NOT_APPLIED_NO_LEADER);
        }
        tokio::time::sleep(LEASE_POLL_INTERVAL).await;
    }
    Ok(())
}
