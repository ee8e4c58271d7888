//! Creates and lists the tokens of administrators.
//!
//! The doc comments of the JSON types become descriptions in the OpenAPI document.

use std::time::Duration;

use meridian_rt::net::sha256;
use meridian_topology::{AdminRole, Administrator, AdministratorChange, ClusterMap, DatabaseChange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    AdminError,
    credentials::{format_time, generate_password, token_details},
    json_body,
};

/// The token of an administrator, without its secret.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Administrator")]
pub struct AdministratorDescription {
    /// The name of its holder.
    pub name: String,
    /// Its role.
    #[schemars(extend("enum" = ["view", "backup", "admin"]))]
    pub role: String,
    /// When it was created, in RFC 3339.
    pub created: Option<String>,
    /// When it expires.
    pub expires: Option<String>,
}

impl AdministratorDescription {
    /// Describes all tokens.
    pub fn all(map: &ClusterMap) -> Vec<AdministratorDescription> {
        let tokens = map.administrators.tokens.iter().map(|(name, Administrator { role, token, .. })| {
            AdministratorDescription {
                name: name.clone(),
                role: role.to_string(),
                created: token.created_ms.map(format_time),
                expires: token.expires_ms.map(format_time),
            }
        });
        tokens.collect()
    }
}

/// The token of a new administrator.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAdministrator {
    /// The name of its holder: letters, digits and `-_.@`.
    pub name: String,
    /// Its role.
    #[serde(deserialize_with = "json_body::from_text")]
    #[schemars(with = "String", extend("enum" = ["view", "backup", "admin"]))]
    pub role: AdminRole,
    /// Its lifetime. Without one, it does not expire.
    #[serde(rename = "expires_in_seconds", default, deserialize_with = "seconds")]
    #[schemars(with = "Option<u64>", !default)]
    pub lifetime: Option<Duration>,
}

fn seconds<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    Ok(Option::deserialize(from)?.map(Duration::from_secs))
}

/// A new token of an administrator, which is shown only once.
#[derive(Serialize, JsonSchema)]
pub struct CreatedAdministrator {
    /// The name of its holder.
    id: String,
    role: String,
    /// The bearer token.
    pub token: String,
    expires: Option<String>,
}

impl NewAdministrator {
    /// Generates the token, and the change that makes it valid.
    ///
    /// # Errors
    /// As [`token_details`].
    pub fn generate(self) -> Result<(CreatedAdministrator, DatabaseChange), AdminError> {
        let NewAdministrator { name, role, lifetime } = self;
        let token = token_details("", lifetime)?;
        let secret = generate_password();
        let created = CreatedAdministrator {
            id: name.clone(),
            role: role.to_string(),
            token: format!("{name}.{secret}"),
            expires: token.expires_ms.map(format_time),
        };
        let administrator = Administrator { role, hash: sha256(secret.as_bytes()), token };
        Ok((created, DatabaseChange::Administrators(AdministratorChange::Create(name, administrator))))
    }
}
