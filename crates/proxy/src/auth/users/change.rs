//! Changes users with optimistic concurrency: an edit is computed from the local snapshot, and recomputed if the meta
//! group reports a conflicting change. A change of the requesting user is a conflict too, so its rights are checked again.

use std::{net::IpAddr, sync::Arc};

use meridian_admin::UsersChanged;
use meridian_command::{Command, ProxyCommand, ReplyError, acl::User};
use meridian_topology::{ReadLevel, Token, UserChange};

use super::{Accounts, Login, UserAccount};
use crate::{DatabaseState, session::Session};

/// A user's name with its new rules, or `None` to delete the user.
pub(crate) type UserEdit = (Vec<u8>, Option<User>);

const REVOKED: ReplyError =
    ReplyError::new("NOPERM the credential of this connection was revoked or has expired");
const OUTLIVES: ReplyError = ReplyError::new(
    "NOPERM a token with an expiry cannot create users or change passwords, because they would outlive it",
);

/// The map names a user's creator, and an empty name stands for none.
const NAMELESS: ReplyError = ReplyError::new("NOPERM a user with an empty name cannot create users");

/// The client that asks for a change of users, and its command.
pub(crate) struct Requester {
    login: Login,
    from: IpAddr,
    command: ProxyCommand,
}

impl Requester {
    /// `command` must be a subcommand.
    pub(crate) fn of(session: &Session, command: ProxyCommand) -> Requester {
        Requester { login: session.login().clone(), from: session.client().address.ip(), command }
    }

    /// The client's user in `accounts`, if it may still run the command.
    fn account(&self, accounts: &Accounts) -> Result<Arc<UserAccount>, ReplyError> {
        let login = accounts.renew(&self.login, self.from).ok_or(REVOKED)?;
        let account = login.account();
        let spec = self.command.spec();
        let words: Vec<&[u8]> = spec.name.split('|').map(str::as_bytes).collect();
        let checked = account.rules.check(Command::Proxy(self.command), &words, words.len());
        checked.map_err(|denial| denial.error(&account.name, spec))?;
        Ok(Arc::clone(account))
    }
}

/// Changes users for the whole cluster. `edit` computes the edits and the result from the current users; it is called
/// again after a conflict. On success, every reachable node knows of the change.
///
/// # Errors
/// Fails with the error of `edit`, if the requester may not make the change, if it is invalid, or if the meta group does not answer in time.
pub(crate) async fn change<T>(
    db: &Arc<DatabaseState>,
    requester: &Requester,
    edit: impl Fn(&Accounts) -> Result<(Vec<UserEdit>, T), ReplyError>,
) -> Result<T, ReplyError> {
    loop {
        let accounts = db.users.load();
        let (edits, answer) = edit(&accounts)?;
        if edits.is_empty() {
            return Ok(answer);
        }
        let account = requester.account(&accounts)?;
        if account.expires && edits.iter().any(|(_, user)| user.is_some()) {
            return Err(OUTLIVES);
        }
        if account.name.is_empty()
            && edits.iter().any(|(name, user)| user.is_some() && accounts.get(name).is_none())
        {
            return Err(NAMELESS);
        }
        edits.iter().try_for_each(|(_, user)| check_reads(user.as_ref()))?;
        let changes: Vec<UserChange> = edits
            .into_iter()
            .map(|(name, user)| UserChange {
                revision: accounts.get(&name).map_or(0, |account| account.revision),
                rules: user.map(|user| user.rules()),
                name,
                token: Token::default(),
            })
            .collect();
        // Validate here, so that invalid changes stay out of the meta group's log even while it runs an older format.
        db.process.router.map().check_users(db.id, &changes).map_err(refused)?;
        match db.cluster.change_users(changes.clone(), account.author(db.id)).await {
            UsersChanged::Made(epoch) => {
                let here = tokio::time::timeout_at(db.process.router.deadline(), db.users.reached(epoch));
                here.await.map_err(|_| ReplyError::USERS_NOT_HERE)?;
                db.cluster.spread(epoch).await;
                return Ok(answer);
            }
            UsersChanged::Conflict { again, epoch } => {
                let here = tokio::time::timeout_at(db.process.router.deadline(), db.users.reached(epoch));
                here.await.map_err(|_| ReplyError::USERS_NOT_CHANGED)?;
                if again && is_made(&db.users.load(), &changes) {
                    db.cluster.spread(epoch).await;
                    return Ok(answer);
                }
            }
            UsersChanged::Refused(reason) => return Err(refused(reason)),
            UsersChanged::Unreachable { sent: true } => return Err(ReplyError::USERS_UNKNOWN),
            UsersChanged::Unreachable { sent: false } => return Err(ReplyError::USERS_NOT_CHANGED),
        }
    }
}

fn refused(reason: impl std::fmt::Display) -> ReplyError {
    ReplyError::from_text(format!("ERR {reason}"))
}

/// Refuses an unknown read level.
fn check_reads(user: Option<&User>) -> Result<(), ReplyError> {
    let Some(level) = user.and_then(User::reads) else { return Ok(()) };
    let known = level.parse::<ReadLevel>().map(drop);
    known.map_err(|error| ReplyError::from_text(format!("ERR Error in ACL SETUSER modifier: {error}")))
}

/// Whether the users already match a change whose outcome is unknown.
fn is_made(accounts: &Accounts, changes: &[UserChange]) -> bool {
    changes
        .iter()
        .all(|change| accounts.get(&change.name).map(|account| account.rules.rules()) == change.rules)
}
