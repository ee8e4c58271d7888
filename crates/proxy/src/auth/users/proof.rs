//! Credential checks: the only ways to obtain an authenticated connection.

use std::{net::IpAddr, sync::Arc};

use meridian_command::ReplyError;

use super::{Accounts, DEFAULT_USER, UserAccount};
use crate::Rejection;

/// Proof of a successful credential check. Only this module can create one, and a session has permissions only while
/// it holds one.
#[derive(Clone, Debug)]
pub(crate) struct LoginProof {
    account: Arc<UserAccount>,
    condition: Option<Arc<PasswordCondition>>,
}

/// A login lasts only if the revisions of its user up to an epoch accept its password too.
#[derive(derive_more::Debug)]
#[debug("PasswordCondition(until {until_epoch:?})")]
struct PasswordCondition {
    password: Vec<u8>,
    until_epoch: u64,
}

impl LoginProof {
    fn of(account: Arc<UserAccount>) -> LoginProof {
        LoginProof { account, condition: None }
    }

    /// Makes the login end if its password is replaced in an epoch up to `until_epoch`. Otherwise a connection outlasts its
    /// password, as in Redis.
    pub(crate) fn provisional(self, password: &[u8], until_epoch: u64) -> LoginProof {
        LoginProof {
            condition: Some(Arc::new(PasswordCondition { password: password.to_vec(), until_epoch })),
            ..self
        }
    }
}

/// The authentication state of a connection.
#[derive(Clone, Debug)]
pub(crate) enum Login {
    /// An unauthenticated connection. It is displayed as the user `default` but has none of that user's permissions.
    Guest(Arc<UserAccount>),
    Proven(LoginProof),
}

/// Why credentials were not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginError {
    /// There is no such user, the password is wrong, or the token has expired.
    Credentials,
    /// The credentials are correct, but the client's address is not in the database's allow-list.
    Address,
}

impl LoginError {
    pub(crate) const ADDRESS: ReplyError = ReplyError::new(Rejection::Address.prefix());
}

impl Login {
    pub(crate) fn account(&self) -> &Arc<UserAccount> {
        match self {
            Login::Guest(account) | Login::Proven(LoginProof { account, .. }) => account,
        }
    }

    pub(crate) fn is_proven(&self) -> bool {
        matches!(self, Login::Proven(_))
    }

    /// See [`LoginProof::provisional`].
    pub(crate) fn is_provisional(&self) -> bool {
        matches!(self, Login::Proven(LoginProof { condition: Some(_), .. }))
    }
}

impl Accounts {
    /// Checks a user's password. A `nopass` user accepts any password.
    ///
    /// # Errors
    /// Fails if the credentials are invalid or the address is not allowed.
    pub(crate) fn verify(
        &self,
        user: &[u8],
        password: &[u8],
        from: IpAddr,
    ) -> Result<LoginProof, LoginError> {
        let account = self.get(user).filter(|account| account.rules.admits(password) && !account.has_expired);
        let account = account.ok_or(LoginError::Credentials)?;
        if self.allows(from) { Ok(LoginProof::of(Arc::clone(account))) } else { Err(LoginError::Address) }
    }

    /// Authenticates as `default` if that user needs no password and the address is allowed. Only the first database
    /// has that user.
    pub(crate) fn verify_open(&self, from: IpAddr) -> Option<LoginProof> {
        let account = self.get(DEFAULT_USER).filter(|account| account.rules.needs_no_password());
        if self.allows(from) { account.cloned().map(LoginProof::of) } else { None }
    }

    /// The login of a new connection, or of one after RESET.
    pub(crate) fn newcomer(&self, from: IpAddr) -> Login {
        self.verify_open(from).map_or_else(|| Login::Guest(Arc::clone(self.default_account())), Login::Proven)
    }

    /// Returns the same login with the user's current rules, or `None` if the connection must be closed.
    pub(crate) fn renew(&self, login: &Login, from: IpAddr) -> Option<Login> {
        let before = login.account();
        let account = Arc::clone(self.get(&before.name).filter(|next| next.is_still(before))?);
        match login {
            Login::Guest(_) => Some(Login::Guest(account)),
            Login::Proven(LoginProof { condition, .. }) => {
                let condition =
                    condition.clone().filter(|condition| account.revision <= condition.until_epoch);
                let holds =
                    condition.as_ref().is_none_or(|condition| account.rules.admits(&condition.password));
                (holds && self.allows(from)).then_some(Login::Proven(LoginProof { account, condition }))
            }
        }
    }
}
