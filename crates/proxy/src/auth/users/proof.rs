//! The only ways to an authenticated connection.

use std::{net::IpAddr, sync::Arc};

use meridian_command::ReplyError;

use super::{Account, Accounts, DEFAULT_USER};

/// A successful check of credentials. Only this module makes one, and a session has rights only while it holds one.
#[derive(Clone, Debug)]
pub(crate) struct LoginProof(Arc<Account>);

/// Who a connection is.
#[derive(Clone, Debug)]
pub(crate) enum Login {
    /// An unauthenticated connection. It is shown as the user `default`, and has none of its rights.
    Guest(Arc<Account>),
    Proven(LoginProof),
}

/// Why credentials were not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginError {
    /// There is no such user, the password is wrong, or the token has expired.
    Credentials,
    /// They are right, but the database does not serve the client's address.
    Address,
}

impl LoginError {
    pub(crate) const ADDRESS: ReplyError =
        ReplyError::new("NOPERM the address of this client is not in the allow-list of the database");
}

impl Login {
    pub(crate) fn account(&self) -> &Arc<Account> {
        match self {
            Login::Guest(account) | Login::Proven(LoginProof(account)) => account,
        }
    }

    pub(crate) fn is_proven(&self) -> bool {
        matches!(self, Login::Proven(_))
    }
}

impl Accounts {
    /// Checks a password. A user without one takes any.
    ///
    /// # Errors
    /// If the client is not let in.
    pub(crate) fn verify(
        &self,
        user: &[u8],
        password: &[u8],
        from: IpAddr,
    ) -> Result<LoginProof, LoginError> {
        let account = self.get(user).filter(|account| account.rules.admits(password) && !account.has_expired);
        let account = account.ok_or(LoginError::Credentials)?;
        if self.allows(from) { Ok(LoginProof(Arc::clone(account))) } else { Err(LoginError::Address) }
    }

    /// Checks that `default` needs no password. Only the first database has that user.
    pub(crate) fn verify_open(&self, from: IpAddr) -> Option<LoginProof> {
        let account = self.get(DEFAULT_USER).filter(|account| account.rules.needs_no_password());
        account.filter(|_| self.allows(from)).cloned().map(LoginProof)
    }

    /// Who a new connection is, and one after RESET.
    pub(crate) fn newcomer(&self, from: IpAddr) -> Login {
        self.verify_open(from).map_or_else(|| Login::Guest(Arc::clone(self.default_account())), Login::Proven)
    }

    /// The same login with the present rules of its user. `None` if the connection must not stay.
    pub(crate) fn renew(&self, login: &Login, from: IpAddr) -> Option<Login> {
        let before = login.account();
        let account = Arc::clone(self.get(&before.name).filter(|next| next.is_still(before))?);
        match login {
            Login::Guest(_) => Some(Login::Guest(account)),
            Login::Proven(_) => self.allows(from).then_some(Login::Proven(LoginProof(account))),
        }
    }
}
