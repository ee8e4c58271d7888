//! Converts [`Token`], [`Author`] and administrator credentials to and from their messages.

use meridian_topology::{
    AdminRole, Administrator, AdministratorChange, Author, DatabaseId, Dependent, JobId, Token,
};

use super::{InvalidField, field::Field};
use crate::meta::{self, author::Credential, change_administrators::Change};

twins! { Token = meta::Token { label, created_ms, expires_ms, creator, has_explicit_rights } }
enum_twins! { AdminRole = meta::AdminRole { View = Unspecified, Backup, Admin } }
entries! { RevokedKey { key: String, name: String } }
twins! {
    Administrator = meta::Administrator { role, hash } omits { token }
    encodes |_| { name: String::new() }
    decodes |_| {}
}

impl meta::Administrator {
    /// Builds the message for a named administrator token.
    pub fn of(name: &str, administrator: &Administrator) -> meta::Administrator {
        meta::Administrator { name: name.to_owned(), ..administrator.into() }
    }

    pub(super) fn named(self) -> (String, Administrator) {
        (self.name.clone(), self.into())
    }
}

impl From<AdministratorChange> for Change {
    fn from(change: AdministratorChange) -> Change {
        match change {
            AdministratorChange::Create(name, token) => {
                Change::Create(meta::Administrator::of(&name, &token))
            }
            AdministratorChange::Revoke(name) => Change::Revoke(name),
            AdministratorChange::RevokeKey { key, name } => Change::RevokeKey(meta::RevokedKey { key, name }),
            AdministratorChange::AcceptKey(key) => Change::AcceptKey(key),
        }
    }
}

impl From<Change> for AdministratorChange {
    fn from(change: Change) -> AdministratorChange {
        match change {
            Change::Create(administrator) => {
                let (name, token) = administrator.named();
                AdministratorChange::Create(name, token)
            }
            Change::Revoke(name) => AdministratorChange::Revoke(name),
            Change::RevokeKey(meta::RevokedKey { key, name }) => AdministratorChange::RevokeKey { key, name },
            Change::AcceptKey(key) => AdministratorChange::AcceptKey(key),
        }
    }
}

impl From<Author> for meta::Author {
    fn from(author: Author) -> meta::Author {
        let credential = match author {
            Author::Administrator { name, hash } => {
                Credential::Administrator(meta::AdministratorAuthor { name, hash })
            }
            Author::Certificate(key) => Credential::Certificate(key),
            Author::User { database, name, revision } => {
                Credential::User(meta::UserAuthor { database: database.0, name: name.into(), revision })
            }
        };
        meta::Author { credential: Some(credential) }
    }
}

impl TryFrom<meta::Author> for Author {
    type Error = InvalidField;

    fn try_from(author: meta::Author) -> Result<Author, InvalidField> {
        Ok(match author.credential.ok_or(InvalidField::at("Author.credential"))? {
            Credential::Administrator(meta::AdministratorAuthor { name, hash }) => {
                Author::Administrator { name, hash }
            }
            Credential::Certificate(key) => Author::Certificate(key),
            Credential::User(meta::UserAuthor { database, name, revision }) => {
                Author::User { database: DatabaseId(database), name: name.to_vec(), revision }
            }
        })
    }
}

impl meta::Dependent {
    pub(super) fn of(dependent: &Dependent, authors: &[Author]) -> meta::Dependent {
        let authors = authors.iter().cloned().map(Into::into).collect();
        match dependent {
            Dependent::Job(id) => meta::Dependent { job: Some(id.0), authors, ..meta::Dependent::default() },
            Dependent::User(database, name) => {
                meta::Dependent { job: None, database: database.0, user: name.clone().into(), authors }
            }
        }
    }

    pub(super) fn parsed(self) -> Result<(Dependent, Vec<Author>), InvalidField> {
        let dependent = match self.job {
            Some(id) => Dependent::Job(JobId(id)),
            None => Dependent::User(DatabaseId(self.database), self.user.to_vec()),
        };
        Ok((dependent, self.authors.into_iter().map(Author::try_from).collect::<Result<_, _>>()?))
    }
}
