//! Applies the process's [`LoginThrottle`] to a login, and records a failed one in the audit log.

use futures_util::future::BoxFuture;
pub(crate) use meridian_admin::credentials::LoginThrottle;
use meridian_command::ReplyError;
use meridian_rt::clock::Instant;

use crate::{
    DatabaseState, ProcessState, Rejection, admission::audit::failed_login, clients::ConnectedClient,
};

/// The throttle's decision on a login.
#[must_use]
pub(crate) struct ThrottledLogin {
    /// The reply must wait for this: the audit record if the login has failed, then the turn of the client's address.
    pub(crate) late: Option<BoxFuture<'static, ()>>,
    /// An error is the reply, whether or not the password was correct.
    pub(crate) admitted: Result<(), ReplyError>,
}

/// Records a login attempt. `called` is the command name.
pub(crate) fn hold_back(
    db: &DatabaseState,
    client: &ConnectedClient,
    user: &[u8],
    password: &[u8],
    is_right: bool,
    called: &[u8],
) -> ThrottledLogin {
    let turn = db.process.login_throttle.note(client.address.ip(), user, password, is_right, Instant::now());
    let admitted = if turn.is_refused {
        Err(Rejection::FailedLogins.reply(format_args!("Try again later")))
    } else {
        Ok(())
    };
    let is_recorded = (!is_right || turn.is_refused) && db.process.audit.scope().is_some();
    if turn.delay.is_zero() && !is_recorded {
        return ThrottledLogin { late: None, admitted };
    }
    let events = if is_recorded { vec![failed_login(client, db, user, called)] } else { Vec::new() };
    let audit = db.process.audit.clone();
    let deadline = db.process.router.deadline();
    let late = async move {
        if !events.is_empty() {
            // The login is refused whether or not the record reaches the disk now. If it does not, it is written
            // later.
            let _ = tokio::time::timeout_at(deadline, audit.record(events)).await;
        }
        tokio::time::sleep(turn.delay).await;
    };
    ThrottledLogin { late: Some(Box::pin(late)), admitted }
}

impl ProcessState {
    /// The number of logins that have failed on the ports for Redis and HTTP clients since the process started.
    pub fn failed_logins(&self) -> u64 {
        self.login_throttle.failed()
    }
}
