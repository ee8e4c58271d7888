//! Converts [`Token`] and administrator credentials to and from their messages.

use meridian_topology::{AdminRole, Administrator, AdministratorChange, Token};

use crate::meta::{self, change_administrators::Change};

impl meta::Token {
    /// Builds the message for a token, or returns `None` if the token has neither a label nor a timestamp.
    pub fn of(token: &Token) -> Option<meta::Token> {
        let Token { label, created_ms, expires_ms } = token.clone();
        (*token != Token::default()).then_some(meta::Token { label, created_ms, expires_ms })
    }
}

impl From<meta::Token> for Token {
    fn from(meta::Token { label, created_ms, expires_ms }: meta::Token) -> Token {
        Token { label, created_ms, expires_ms }
    }
}

impl meta::Administrator {
    /// Builds the message for a named administrator token.
    pub fn of(name: &str, administrator: &Administrator) -> meta::Administrator {
        let role = match administrator.role {
            AdminRole::View => meta::AdminRole::Unspecified,
            AdminRole::Backup => meta::AdminRole::Backup,
            AdminRole::Admin => meta::AdminRole::Admin,
        };
        let hash = administrator.hash.clone();
        let token = meta::Token::of(&administrator.token);
        meta::Administrator { name: name.to_owned(), role: role.into(), hash, token }
    }

    pub(super) fn named(self) -> (String, Administrator) {
        let role = match self.role() {
            meta::AdminRole::Unspecified => AdminRole::View,
            meta::AdminRole::Backup => AdminRole::Backup,
            meta::AdminRole::Admin => AdminRole::Admin,
        };
        (self.name, Administrator { role, hash: self.hash, token: self.token.unwrap_or_default().into() })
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
