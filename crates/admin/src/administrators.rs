//! Creates and lists the tokens of administrators.
//!
//! The doc comments of the JSON types become descriptions in the OpenAPI document.

use std::time::Duration;

use meridian_rt::net::sha256;
use meridian_topology::{AdminRole, Administrator, AdministratorChange, ClusterMap, DatabaseChange};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    AdminError,
    credentials::{format_time, generate_password, token_details},
    json_fields::{JsonFields, invalid},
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
#[derive(Debug, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct NewAdministrator {
    /// The name of its holder: letters, digits and `-_.@`.
    pub name: String,
    /// Its role.
    #[schemars(with = "String", extend("enum" = ["view", "backup", "admin"]))]
    pub role: AdminRole,
    /// Its lifetime. Without one, it does not expire.
    #[schemars(with = "Option<u64>", rename = "expires_in_seconds")]
    pub lifetime: Option<Duration>,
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
    /// Parses the body of a request.
    ///
    /// # Errors
    /// [`AdminError::Invalid`] if a field is missing, unknown or has a wrong value.
    pub fn parse(body: &[u8]) -> Result<NewAdministrator, AdminError> {
        let mut fields = JsonFields::parse(body)?;
        let name = fields.take("name")?.ok_or_else(|| invalid("missing field `name`"))?;
        let role: String = fields.take("role")?.ok_or_else(|| invalid("missing field `role`"))?;
        let role = role.parse().map_err(|error| invalid(format!("`role`: {error}")))?;
        let lifetime = fields.count("expires_in_seconds")?.map(Duration::from_secs);
        fields.finish().map(|()| NewAdministrator { name, role, lifetime })
    }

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
