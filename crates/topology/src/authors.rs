//! Defines the credentials on whose behalf the map is changed, and the tokens and jobs that end with them.
//!
//! The process that admits a request may have an old map, and the request may be slow. So a change names its *authors*, and
//! the meta group checks them in the same log entry that makes the change.

use crate::{ClusterMap, Database, DatabaseId, JobChange, JobId, Token, UserTable};

/// A credential that has asked for a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Author {
    /// An administrator token.
    Administrator {
        /// Its name.
        name: String,
        /// The hash of its secret, which distinguishes it from a later token of the same name.
        hash: String,
    },
    /// An administrator's certificate, by the SHA-256 of its public key.
    Certificate(String),
    /// A user of a database.
    User {
        /// Its database.
        database: DatabaseId,
        /// Its name.
        name: Vec<u8>,
        /// The revision whose password and rules have admitted the request; 0 for a user that is not in the map.
        revision: u64,
    },
}

/// A part of the map that lasts only while its authors are valid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dependent {
    /// A job that has not ended. It is cancelled.
    Job(JobId),
    /// A user, by database and name. It is removed.
    User(DatabaseId, Vec<u8>),
}

/// Why an author may not make a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthorError {
    /// The credential is no longer valid.
    #[error("the credential of this request was revoked or has expired")]
    Revoked,
    /// The user may still have the right, but only a proxy can interpret its new rules.
    #[error("the user of this request was changed or revoked")]
    UserChanged,
    /// The change would give access beyond the author's expiry.
    #[error(
        "the credential of this request expires in {seconds} s, so it cannot create or change one that outlives it: set an \
         earlier expiry, or use a credential that does not expire"
    )]
    Outlives {
        /// The author's remaining lifetime.
        seconds: u64,
    },
}

impl ClusterMap {
    /// The expiry of an author in Unix milliseconds; `None` if it has none.
    ///
    /// # Errors
    /// If the author was revoked or changed.
    pub fn expiry_of(&self, author: &Author) -> Result<Option<u64>, AuthorError> {
        match author {
            Author::Administrator { name, hash } => {
                let known = self.administrators.tokens.get(name).filter(|known| known.hash == *hash);
                known.map(|known| known.token.expires_ms).ok_or(AuthorError::Revoked)
            }
            Author::Certificate(key) if self.administrators.revoked.contains_key(key) => {
                Err(AuthorError::Revoked)
            }
            Author::Certificate(_) => Ok(None),
            Author::User { database, name, revision } => {
                let database = self.databases.get(database).filter(|database| !database.dropped);
                let user = database.ok_or(AuthorError::Revoked)?.users.get(name);
                if user.map_or(0, |user| user.revision) != *revision {
                    return Err(AuthorError::UserChanged);
                }
                Ok(user.and_then(|user| user.token.expires_ms))
            }
        }
    }

    /// Checks that an author is valid at `now_ms`, and returns its expiry.
    ///
    /// # Errors
    /// If the author was revoked or changed, or has expired.
    pub fn check_author(&self, author: &Author, now_ms: u64) -> Result<Option<u64>, AuthorError> {
        match self.expiry_of(author)? {
            Some(expires_ms) if expires_ms <= now_ms => Err(AuthorError::Revoked),
            expiry => Ok(expiry),
        }
    }

    /// Whether a credential that is valid beyond `limit_ms` was created, changed or reinstated since `before`. The maps are
    /// compared, so that the answer holds for every kind of change.
    pub fn grants_beyond(&self, before: &ClusterMap, limit_ms: u64) -> bool {
        let lasts = |token: &Token| !token.has_expired(limit_ms);
        let old = &before.administrators;
        let new = &self.administrators;
        let grants_user = self.databases.changed_since(&before.databases).iter().any(|id| {
            let old = |name: &[u8]| before.databases.get(id).and_then(|database| database.users.get(name));
            let mut users = self.databases.get(id).into_iter().flat_map(|database| database.users.iter());
            users.any(|(name, user)| lasts(&user.token) && old(name) != Some(user))
        });
        grants_user
            || new.tokens.iter().any(|(name, one)| lasts(&one.token) && old.tokens.get(name) != Some(one))
            || old.revoked.keys().any(|key| !new.revoked.contains_key(key))
    }

    /// The users of a database without its dependents and those that they have created. A restore would free them from
    /// their authors, so no copy has them.
    pub fn lasting_users(&self, id: DatabaseId, database: &Database) -> UserTable {
        let mut users = database.users.clone();
        for dependent in self.dependents.keys() {
            if let Dependent::User(own, name) = dependent
                && *own == id
            {
                let created = database.users_created_by(name);
                users.retain(|other, _| other != name && !created.contains(other));
            }
        }
        users
    }

    /// Ends the dependents of revoked authors, and forgets the dependents that have ended otherwise. An author's expiry ends
    /// nothing here, because a wrong clock must not cancel a job. `time_ms` is recorded as the end of a cancelled job.
    pub fn end_dependents(&mut self, time_ms: u64) {
        // A removed user may be the author of further dependents.
        while let Some(ended) = self.next_ended_dependent() {
            self.dependents.remove(&ended);
            match ended {
                // A job that has ended, or has done all its work, stays as it is.
                Dependent::Job(id) => drop(self.change_job(JobChange::Cancel(id), time_ms)),
                Dependent::User(database, name) => {
                    let epoch = self.epoch.0 + 1;
                    self.databases.update(database, |database| {
                        database.users.remove(&name);
                        database.end_created_users(&name, None, epoch);
                    });
                }
            }
        }
    }

    fn next_ended_dependent(&self) -> Option<Dependent> {
        let exists = |dependent: &Dependent| match dependent {
            Dependent::Job(id) => self.job(*id).is_some_and(|job| job.is_active()),
            Dependent::User(database, name) => {
                self.databases.get(database).is_some_and(|database| database.users.contains_key(name))
            }
        };
        let ended = self.dependents.iter().find(|(dependent, authors)| {
            !exists(dependent) || authors.iter().any(|author| self.expiry_of(author).is_err())
        });
        ended.map(|(dependent, _)| dependent.clone())
    }
}
