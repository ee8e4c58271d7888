//! Defines the administrator tokens and revoked certificates that the cluster map stores.

use std::{collections::BTreeMap, str::FromStr};

use crate::{Author, Token, units::variant_named};

/// Maximum number of tokens, and separately of revoked certificates.
const ENTRIES_MAX: usize = 1024;

/// The permissions of an administrator. Each role includes those of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display, strum::VariantArray)]
#[display(rename_all = "lowercase")]
pub enum AdminRole {
    /// May view nodes, shards and databases, but not data.
    View,
    /// May copy all data.
    Backup,
    /// May change the cluster and its data.
    Admin,
}

impl FromStr for AdminRole {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<AdminRole, Self::Err> {
        variant_named(text).ok_or("write view, backup or admin")
    }
}

/// The token of an administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Administrator {
    /// The permissions that the token grants.
    pub role: AdminRole,
    /// The SHA-256 of the token's secret, in hexadecimal.
    pub hash: String,
    /// The token's creation and expiry times.
    pub token: Token,
}

/// Administrator tokens and revoked certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Administrators {
    /// The tokens, by name.
    pub tokens: BTreeMap<String, Administrator>,
    /// The names of revoked certificates, by the SHA-256 of their public keys: a renewed certificate stays revoked.
    pub revoked: BTreeMap<String, String>,
}

/// A change of [`Administrators`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdministratorChange {
    /// Adds a token of that name.
    Create(String, Administrator),
    /// Removes the token of that name.
    Revoke(String),
    /// Revokes the certificates with a public key.
    RevokeKey {
        /// The SHA-256 of the public key, as in [`Administrators::revoked`].
        key: String,
        /// The name in the certificate.
        name: String,
    },
    /// Lifts the revocation of a public key.
    AcceptKey(String),
}

/// Why a change of administrators was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdministratorError {
    /// The name is taken.
    #[error("the token \"{0}\" already exists")]
    Exists(String),
    /// There is no such token.
    #[error("there is no token {0:?}")]
    Unknown(String),
    /// The token name is invalid.
    #[error("{0:?} is not a valid token name: use 1 to 63 letters, digits and - _ . @")]
    Name(String),
    /// The certificate is not revoked.
    #[error("the certificate is not revoked")]
    NotRevoked,
    /// The limit on tokens or revoked certificates is reached.
    #[error(
        "a cluster has at most {ENTRIES_MAX} administrator tokens and {ENTRIES_MAX} revoked certificates"
    )]
    TooMany,
}

impl Administrators {
    /// The name and the role of a valid token, which is written `NAME.SECRET`. `hash` is SHA-256 in hexadecimal.
    pub fn authenticate<'t>(
        &self,
        token: &'t str,
        hash: impl FnOnce(&[u8]) -> String,
        now_ms: u64,
    ) -> Option<(&'t str, AdminRole)> {
        let (name, secret) = token.rsplit_once('.')?;
        let known = self.tokens.get(name)?;
        (known.hash == hash(secret.as_bytes()) && !known.token.has_expired(now_ms))
            .then_some((name, known.role))
    }

    /// The token of that name, as the author of a change.
    pub fn author(&self, name: &str) -> Option<Author> {
        self.tokens
            .get(name)
            .map(|known| Author::Administrator { name: name.to_owned(), hash: known.hash.clone() })
    }

    /// Applies a change.
    ///
    /// # Errors
    /// Fails if the change is rejected. The state is then unchanged.
    pub fn change(&mut self, change: AdministratorChange) -> Result<(), AdministratorError> {
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
        match change {
            AdministratorChange::Create(name, _)
                if !(1..=63).contains(&name.len()) || !name.bytes().all(fits) =>
            {
                return Err(AdministratorError::Name(name));
            }
            AdministratorChange::Create(name, _) if self.tokens.contains_key(&name) => {
                return Err(AdministratorError::Exists(name));
            }
            AdministratorChange::Create(..) if self.tokens.len() >= ENTRIES_MAX => {
                return Err(AdministratorError::TooMany);
            }
            AdministratorChange::RevokeKey { .. } if self.revoked.len() >= ENTRIES_MAX => {
                return Err(AdministratorError::TooMany);
            }
            AdministratorChange::Create(name, administrator) => drop(self.tokens.insert(name, administrator)),
            AdministratorChange::Revoke(name) => {
                drop(self.tokens.remove(&name).ok_or(AdministratorError::Unknown(name))?)
            }
            AdministratorChange::RevokeKey { key, name } => drop(self.revoked.insert(key, name)),
            AdministratorChange::AcceptKey(key) => {
                drop(self.revoked.remove(&key).ok_or(AdministratorError::NotRevoked)?)
            }
        }
        Ok(())
    }
}
