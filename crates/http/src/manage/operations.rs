//! Carries out the operations of the management API with an [`meridian_admin::ClusterClient`].
//!
//! The doc comments of the response types become descriptions in the OpenAPI document.

use http::StatusCode;
use meridian_admin::{
    AdminError, ClusterClient,
    credentials::{CreatedToken, Credential, NewToken, TokenAccess, TokenDescription},
    regions::{EndpointsDescription, RegionDescription},
    spec::{DatabaseDescription, DatabasePatch, NewDatabase},
};
use meridian_topology::{ClusterMap, DatabaseChange, ListedDatabase, UserChange};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    openapi,
    routes::{ManageOperation, RouteMatch},
};

/// The status and the error line of a failed request.
#[derive(Debug)]
pub(super) struct ManageFailure {
    pub(super) status: StatusCode,
    pub(super) line: String,
}

impl ManageFailure {
    pub(super) fn new(status: StatusCode, reason: impl std::fmt::Display) -> ManageFailure {
        ManageFailure { status, line: format!("ERR {reason}") }
    }
}

impl From<AdminError> for ManageFailure {
    fn from(error: AdminError) -> ManageFailure {
        let status = match error {
            AdminError::NotFound(_) => StatusCode::NOT_FOUND,
            AdminError::Exists(_) | AdminError::Conflict => StatusCode::CONFLICT,
            // `Denied` concerns the credential of this process, not the caller's token.
            AdminError::Invalid(_) | AdminError::Denied(_) => StatusCode::BAD_REQUEST,
            AdminError::Tls(_) | AdminError::NoLeader(_) | AdminError::NotApplied(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            AdminError::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
        };
        ManageFailure::new(status, error)
    }
}

/// A database with its settings and its usage.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Database")]
pub(super) struct ReachableDatabase {
    #[serde(flatten)]
    database: DatabaseDescription,
    /// The public endpoints of its home region. Without a home, those of the first region that has any.
    endpoints: EndpointsDescription,
}

impl ReachableDatabase {
    fn of(map: &ClusterMap, listed: &ListedDatabase) -> ReachableDatabase {
        let endpoints = EndpointsDescription::of(map, map.client_region(&listed.database));
        ReachableDatabase { database: DatabaseDescription::of(listed), endpoints }
    }

    async fn named(admin: &ClusterClient, name: &str) -> Result<ReachableDatabase, AdminError> {
        let listed = admin.database(name).await?;
        Ok(ReachableDatabase::of(&*admin.map().await?, &listed))
    }
}

/// All regions.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Regions")]
pub(super) struct RegionList(Vec<RegionDescription>);

/// All databases.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Databases")]
pub(super) struct DatabaseList(Vec<ReachableDatabase>);

/// All credentials of a database.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Tokens")]
pub(super) struct TokenList(Vec<TokenDescription>);

/// A new database, with one credential for full access and one for reads.
#[derive(Serialize, JsonSchema)]
pub(super) struct CreatedDatabase {
    #[serde(flatten)]
    database: ReachableDatabase,
    tokens: Vec<CreatedToken>,
}

/// Returns the body of the response, or `null` if it has none.
pub(super) async fn execute(
    admin: &ClusterClient,
    matched: &RouteMatch,
    body: &[u8],
) -> Result<Value, ManageFailure> {
    let parameter = |at: usize| matched.parameters.get(at).map_or("", String::as_str);
    let (name, token_id) = (parameter(0), parameter(1));
    Ok(match matched.route.operation {
        ManageOperation::List => {
            let (listed, map) = (admin.list_databases(None).await?, admin.map().await?);
            json!(DatabaseList(listed.iter().map(|listed| ReachableDatabase::of(&map, listed)).collect()))
        }
        ManageOperation::Create => {
            let created = create_database(admin, NewDatabase::parse(body)?).await?;
            json!(created)
        }
        ManageOperation::Show => json!(ReachableDatabase::named(admin, name).await?),
        ManageOperation::Alter => {
            admin.alter_database(name, &DatabasePatch::parse(body)?).await?;
            json!(ReachableDatabase::named(admin, name).await?)
        }
        ManageOperation::Drop => {
            admin.change_database(DatabaseChange::Drop { name: name.to_owned() }).await?;
            Value::Null
        }
        ManageOperation::ListTokens => {
            let listed = admin.database(name).await?;
            json!(TokenList(TokenDescription::all(&listed)))
        }
        ManageOperation::CreateToken => {
            let credential = NewToken::parse(body)?.generate(name)?;
            let (database, changes) = (admin.database(name).await?.id, vec![new_user(&credential)?]);
            admin.change_database(DatabaseChange::Users { database, changes }).await?;
            json!(CreatedToken::from(&credential))
        }
        ManageOperation::RevokeToken => {
            let listed = admin.database(name).await?;
            let user = listed.database.users.get(token_id.as_bytes());
            let user =
                user.ok_or_else(|| AdminError::NotFound(format!("there is no token \"{token_id}\"")))?;
            let changes = vec![UserChange::removal(token_id.as_bytes(), user)];
            admin.change_database(DatabaseChange::Users { database: listed.id, changes }).await?;
            Value::Null
        }
        ManageOperation::ListRegions => json!(RegionList(admin.regions().await?)),
        ManageOperation::Document => openapi::document(),
    })
}

async fn create_database(admin: &ClusterClient, new: NewDatabase) -> Result<CreatedDatabase, ManageFailure> {
    let credentials =
        [TokenAccess::Full, TokenAccess::ReadOnly].map(|access| Credential::generate(&new.name, access));
    let users = credentials.iter().map(new_user).collect::<Result<_, _>>()?;
    admin.create_database(&new.name, &new.patch, users).await?;
    let database = ReachableDatabase::named(admin, &new.name).await?;
    Ok(CreatedDatabase { database, tokens: credentials.iter().map(CreatedToken::from).collect() })
}

fn new_user(credential: &Credential) -> Result<UserChange, ManageFailure> {
    credential.change().map_err(|error| ManageFailure::new(StatusCode::INTERNAL_SERVER_ERROR, error.text()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_follows_the_kind_of_the_error_and_not_its_text() {
        let text = || "there is no node in the region \"sin\", only in fra".to_owned();
        let errors = [
            AdminError::NotFound(text()),
            AdminError::Exists(text()),
            AdminError::Invalid(text()),
            AdminError::NotApplied(text()),
            AdminError::Unknown(text()),
        ];
        assert_eq!(errors.map(|error| ManageFailure::from(error).status.as_u16()), [404, 409, 400, 503, 504]);
    }
}
