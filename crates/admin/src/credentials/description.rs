//! Credentials as JSON, for the HTTP API and `meridian db token list`.
//!
//! The doc comments of the types and their fields become descriptions in the OpenAPI document.

use std::time::Duration;

use meridian_rt::clock::rfc3339;
use meridian_topology::{DatabaseId, ListedDatabase, Token};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Credential, TokenAccess, TokenRights, token_details};
use crate::{AdminError, json_body};

/// How far the clocks of a proxy and the meta leader may differ, in milliseconds.
const CLOCK_SKEW_MS: u64 = 60_000;

/// A credential without its secret.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Token")]
pub struct TokenDescription {
    /// The name of the user.
    pub id: String,
    /// Whether the credential may write.
    pub access: TokenAccess,
    /// Whether the credential administers the whole cluster.
    pub admin: bool,
    /// Whether the credential may query indexes.
    pub search: bool,
    /// The purpose of the credential.
    pub label: String,
    /// When the credential was created.
    #[schemars(extend("format" = "date-time"))]
    pub created: Option<String>,
    /// When the credential was last used.
    #[schemars(extend("format" = "date-time"))]
    pub last_used: Option<String>,
    /// When the credential expires.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
}

impl TokenDescription {
    /// Describes all credentials of a database.
    pub fn all(listed: &ListedDatabase) -> Vec<TokenDescription> {
        let tokens = listed.database.users.iter().map(|(name, user)| {
            let Token { label, created_ms, expires_ms, .. } = &user.token;
            let access = TokenAccess::of(&user.rules);
            // A use before the creation belongs to an earlier user of the same name.
            let is_own = |used_ms: &u64| used_ms.saturating_add(CLOCK_SKEW_MS) >= created_ms.unwrap_or(0);
            TokenDescription {
                id: String::from_utf8_lossy(name).into_owned(),
                access,
                admin: listed.id == DatabaseId::DEFAULT && access == TokenAccess::Full,
                search: access != TokenAccess::ReadOnly,
                label: label.clone(),
                created: created_ms.map(format_time),
                last_used: listed.last_used_ms.get(name).copied().filter(is_own).map(format_time),
                expires: expires_ms.map(format_time),
            }
        });
        tokens.collect()
    }
}

/// A new credential with its secret, which is shown only once.
#[derive(Serialize, JsonSchema)]
pub struct CreatedToken {
    id: String,
    access: TokenAccess,
    token: String,
    /// When the credential expires.
    #[schemars(extend("format" = "date-time"))]
    expires: Option<String>,
}

impl From<&Credential> for CreatedToken {
    fn from(credential: &Credential) -> CreatedToken {
        CreatedToken {
            id: credential.name.clone(),
            access: credential.access,
            token: credential.token(),
            expires: credential.details.expires_ms.map(format_time),
        }
    }
}

/// The options of a new credential.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NewToken {
    #[serde(deserialize_with = "json_body::or_default")]
    read_only: bool,
    /// A read-only credential may query indexes, which show it their documents.
    #[serde(deserialize_with = "json_body::or_default")]
    search: bool,
    /// A credential of `default` administers the whole cluster.
    #[serde(deserialize_with = "json_body::or_default")]
    admin: bool,
    /// Denies the administrative commands of its own database too, such as `ACL SETUSER`.
    #[serde(deserialize_with = "json_body::or_default")]
    no_admin: bool,
    #[serde(deserialize_with = "json_body::or_default")]
    label: String,
    #[schemars(with = "u64")]
    expires_in_seconds: Option<u64>,
    /// The credential is revoked together with the one that creates it, and expires no later. Without it, that holds only
    /// for one that a token of `default` creates for `default`.
    #[serde(deserialize_with = "json_body::or_default")]
    pub ends_with_creator: bool,
}

impl NewToken {
    /// Generates a credential with these options.
    ///
    /// # Errors
    /// As [`token_details`], and if the options contradict each other.
    pub fn generate(&self, database: &str) -> Result<Credential, AdminError> {
        let details = token_details(&self.label, self.expires_in_seconds.map(Duration::from_secs))?;
        if self.admin && (self.no_admin || self.read_only) {
            return Err(AdminError::invalid("`admin` cannot be combined with `no_admin` or `read_only`"));
        }
        let admin = (self.admin || self.no_admin).then_some(self.admin);
        let access = TokenRights { admin, search: self.search }.access(database, self.read_only);
        Ok(Credential { details, ..Credential::generate(database, access) })
    }
}

/// Formats a Unix time in milliseconds as RFC 3339, to the second.
pub fn format_time(ms: u64) -> String {
    format!("{}Z", rfc3339(ms.saturating_mul(1000)).split('.').next().unwrap_or_default())
}
