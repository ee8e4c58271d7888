//! Carries out the operations of the management API with an [`meridian_admin::ClusterClient`].
//!
//! The doc comments of the response types become descriptions in the OpenAPI document.

use bytes::Bytes;
use http::StatusCode;
use meridian_admin::{
    AdminError, ClusterClient,
    credentials::{
        ClientAddresses, ClientEnvironment, CreatedToken, Credential, NewToken, TokenDescription, TokenRights,
    },
    json_body,
    mutes::{NewMute, unmute},
    regions::{EndpointsDescription, RegionDescription},
    settings::NewSetting,
    spec::NewDatabase,
    usage::PriceList,
};
use meridian_topology::{Database, DatabaseChange, NodeState, RegionEndpoints, UserChange};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    access::Principal,
    acting::ActingProcess,
    cluster,
    databases::{self, ReachableDatabase},
    jobs, openapi, reports,
    routes::{ManageOperation, RouteMatch},
    schedule,
};

/// An authorized request.
pub(super) struct ManageRequest {
    pub(super) process: ActingProcess,
    pub(super) principal: Principal,
    pub(super) matched: RouteMatch,
    pub(super) query: String,
    pub(super) body: Bytes,
}

/// The body of a successful response.
pub(super) enum ManageOutput {
    /// `null` stands for no body.
    Json(Value),
    Csv(String),
}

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
            AdminError::Invalid(_) => StatusCode::BAD_REQUEST,
            AdminError::Denied(_) => StatusCode::FORBIDDEN,
            AdminError::Tls(_) | AdminError::NoLeader(_) | AdminError::NotApplied(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            AdminError::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
        };
        ManageFailure::new(status, error)
    }
}

/// All regions.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Regions")]
pub(super) struct RegionList(Vec<RegionDescription>);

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
    /// The lines of a `.env` file with these credentials; null if no address for clients is known.
    dotenv: Option<String>,
}

/// The connection settings for an application.
#[derive(Serialize, JsonSchema)]
pub(super) struct Environment {
    /// The lines of a `.env` file.
    dotenv: String,
}

/// Returns the body of the response. `expires_ms` is the caller's expiry. A route that has no option for the expiry of its
/// new credentials gives them that one.
pub(super) async fn execute(
    request: &ManageRequest,
    expires_ms: Option<u64>,
) -> Result<ManageOutput, ManageFailure> {
    request.check_options()?;
    let ManageRequest { process, matched, body, .. } = request;
    let admin = &process.admin();
    let parameter = |at: usize| matched.parameters.get(at).map_or("", String::as_str);
    let name = parameter(0);
    Ok(ManageOutput::Json(match matched.route.operation {
        ManageOperation::Session => json!(request.principal),
        ManageOperation::Cluster => json!(reports::cluster(request).await?),
        ManageOperation::Load => json!(admin.load(request.databases_max()?).await?),
        ManageOperation::Findings | ManageOperation::DatabaseFindings => {
            json!(reports::findings(request).await?)
        }
        ManageOperation::Activity | ManageOperation::DatabaseActivity => {
            json!(reports::activity(request).await?)
        }
        ManageOperation::Backups => json!(reports::all_backups(request).await?),
        ManageOperation::DatabaseBackups => json!(reports::backups(request, name).await?),
        ManageOperation::Usage | ManageOperation::DatabaseUsage => return reports::usage(request).await,
        ManageOperation::Explain => json!(reports::explain(request, name).await?),
        ManageOperation::ExplainChange => json!(reports::explain_change(admin, body).await?),
        ManageOperation::CreateEnvironment => json!(create_environment(request, name, expires_ms).await?),
        ManageOperation::ShowPrices => json!(reports::prices(admin).await?),
        ManageOperation::SetPrices => json!(set_prices(admin, body).await?),
        ManageOperation::RemovePrices => change(admin, DatabaseChange::Prices(None)).await?,
        ManageOperation::List => json!(databases::list(request).await?),
        ManageOperation::Create => json!(create_database(request, expires_ms).await?),
        ManageOperation::Show => json!(databases::show(&request.process, name).await?),
        ManageOperation::Alter => json!(databases::alter(request, name).await?),
        ManageOperation::ShowEndpoints => json!(show_endpoints(request, name).await?),
        ManageOperation::Drop => change(admin, DatabaseChange::Drop { name: name.to_owned() }).await?,
        ManageOperation::ListTokens => json!(TokenList(TokenDescription::all(&admin.database(name).await?))),
        ManageOperation::CreateToken => json!(create_token(admin, name, body, expires_ms).await?),
        ManageOperation::RevokeToken => json!(revoke_token(admin, name, parameter(1)).await?),
        ManageOperation::BackUp => json!(jobs::back_up(request).await?),
        ManageOperation::Restore => json!(jobs::restore(request, name).await?),
        ManageOperation::ListJobs => json!(jobs::list(request)),
        ManageOperation::ShowJob => json!(jobs::show(admin, parameter(0)).await?),
        ManageOperation::CancelJob => json!(jobs::cancel(admin, parameter(0)).await?),
        ManageOperation::ListRegions => json!(RegionList(admin.regions().await?)),
        ManageOperation::NameCluster => change(admin, cluster::naming(body)?).await?,
        ManageOperation::ListSettings => json!(cluster::SettingList(admin.settings().await?)),
        ManageOperation::SetSetting => {
            json!(process.set(name, Some(&json_body::parse::<NewSetting>(body)?.value)).await?)
        }
        ManageOperation::ResetSetting => json!(process.set(name, None).await?),
        ManageOperation::DrainNode => json!(cluster::retire(request, name, NodeState::Drained).await?),
        ManageOperation::RemoveNode => json!(cluster::retire(request, name, NodeState::Leaving).await?),
        ManageOperation::RestoreNode => json!(cluster::reactivate(request, name).await?),
        ManageOperation::SetEndpoints => change(admin, cluster::endpoints(name, body)?).await?,
        ManageOperation::ListAdministrators => json!(cluster::administrators(request)),
        ManageOperation::CreateAdministrator => json!(cluster::create_administrator(admin, body).await?),
        ManageOperation::RevokeAdministrator => change(admin, cluster::revocation(request, name)?).await?,
        ManageOperation::ListMutes => json!(cluster::mutes(request)),
        ManageOperation::Mute => change(admin, json_body::parse::<NewMute>(body)?.change()?).await?,
        ManageOperation::Unmute => change(admin, unmute(name, request.option("database")?)).await?,
        ManageOperation::Events => json!(cluster::events(request).await?),
        ManageOperation::Scaling => json!(cluster::scaling(request).await?),
        ManageOperation::SetScaling => change(admin, cluster::scaling_mode(body)?).await?,
        ManageOperation::Audit => json!(cluster::audit(request).await?),
        ManageOperation::SetSchedule => json!(schedule::set(admin, body).await?),
        ManageOperation::RemoveSchedule => change(admin, schedule::removal()).await?,
        ManageOperation::ListBackups => json!(schedule::backups(request).await?),
        ManageOperation::ListFlushes => json!(schedule::flushes(request).await?),
        ManageOperation::Document => openapi::document(),
    }))
}

/// Makes a change whose response has no body.
async fn change(admin: &ClusterClient, change: DatabaseChange) -> Result<Value, AdminError> {
    admin.change_database(change).await.map(|_| Value::Null)
}

async fn set_prices(admin: &ClusterClient, body: &[u8]) -> Result<PriceList, AdminError> {
    let prices = PriceList::parse(body)?;
    admin.change_database(DatabaseChange::Prices(Some(prices.clone()))).await?;
    Ok(PriceList::from(&prices))
}

async fn create_token(
    admin: &ClusterClient,
    name: &str,
    body: &[u8],
    expires_ms: Option<u64>,
) -> Result<CreatedToken, ManageFailure> {
    let options: NewToken = json_body::parse(body)?;
    let credential =
        options.generate(name)?.expiring_by(if options.ends_with_creator { expires_ms } else { None });
    let database = admin.database(name).await?.id;
    let changes = vec![new_user(&credential)?];
    let change = if options.ends_with_creator {
        DatabaseChange::DependentUsers { database, changes }
    } else {
        DatabaseChange::Users { database, changes }
    };
    admin.change_database(change).await?;
    Ok(CreatedToken::from(&credential))
}

async fn revoke_token(admin: &ClusterClient, database: &str, token_id: &str) -> Result<(), AdminError> {
    let listed = admin.database(database).await?;
    let user = listed.database.users.get(token_id.as_bytes());
    let user = user.ok_or_else(|| AdminError::NotFound(format!("there is no token \"{token_id}\"")))?;
    let changes = vec![UserChange::removal(token_id.as_bytes(), user)];
    admin.change_database(DatabaseChange::Users { database: listed.id, changes }).await.map(drop)
}

/// Creates a full and a read-only credential, as `meridian db env` does.
async fn create_environment(
    request: &ManageRequest,
    name: &str,
    expires_ms: Option<u64>,
) -> Result<Environment, ManageFailure> {
    let admin = request.process.admin();
    let listed = admin.database(name).await?;
    let endpoints = client_endpoints(request, &listed.database).await?;
    if endpoints.iter().next().is_none() {
        let reason = "no address for clients is known: name one with `meridian endpoint set`";
        return Err(ManageFailure::new(StatusCode::CONFLICT, reason));
    }
    let [full, read_only] = default_credentials(name, expires_ms);
    let changes = vec![new_user(&full)?, new_user(&read_only)?];
    admin.change_database(DatabaseChange::Users { database: listed.id, changes }).await?;
    Ok(Environment { dotenv: dotenv(endpoints, &[full, read_only]) })
}

/// A credential that may write, and a read-only one.
fn default_credentials(database: &str, expires_ms: Option<u64>) -> [Credential; 2] {
    let accesses = [false, true].map(|is_read_only| TokenRights::default().access(database, is_read_only));
    accesses.map(|access| Credential::generate(database, access).expiring_by(expires_ms))
}

async fn show_endpoints(request: &ManageRequest, name: &str) -> Result<EndpointsDescription, AdminError> {
    let map = request.process.map();
    let (_, database) = map.database_named(name).ok_or_else(|| AdminError::no_database(name))?;
    let RegionEndpoints { redis, http } = client_endpoints(request, database).await?;
    Ok(EndpointsDescription {
        region: map.client_region(database).map(ToString::to_string),
        redis: redis.as_ref().map(Into::into),
        http: http.as_ref().map(Into::into),
    })
}

/// The addresses at which an application reaches a database.
async fn client_endpoints(
    request: &ManageRequest,
    database: &Database,
) -> Result<RegionEndpoints, AdminError> {
    let map = request.process.map();
    let seed = request.process.admin().node_client(request.process.node())?;
    let endpoints = ClientAddresses::of(&seed, &map, map.client_region(database)).await?.endpoints;
    if endpoints.iter().next().is_some() {
        return Ok(endpoints);
    }
    // The nodes of the home region may serve no clients.
    Ok(ClientAddresses::of(&seed, &map, None).await?.endpoints)
}

fn dotenv(endpoints: RegionEndpoints, [full, read_only]: &[Credential; 2]) -> String {
    let redis_url = endpoints.redis.map(|redis| redis.url(&full.userinfo()));
    let rest_url = endpoints.http.map(|http| http.to_string());
    let tokens = [full.token(), read_only.token()];
    let environment = ClientEnvironment {
        redis_url: redis_url.as_deref(),
        rest_url: rest_url.as_deref(),
        token: Some(&tokens[0]),
        read_only_token: Some(&tokens[1]),
    };
    environment.to_dotenv()
}

async fn create_database(
    request: &ManageRequest,
    expires_ms: Option<u64>,
) -> Result<CreatedDatabase, ManageFailure> {
    let new = NewDatabase::parse(&request.body)?;
    let admin = request.process.admin();
    let credentials = default_credentials(&new.name, expires_ms);
    let users = credentials.iter().map(new_user).collect::<Result<_, _>>()?;
    admin.create_database(&new.name, &new.patch, users).await?;
    let database = databases::show(&request.process, &new.name).await?;
    // The credentials are shown only once, so an unknown address must not fail the request.
    let endpoints = match request.process.map().database_named(&new.name) {
        Some((_, created)) => client_endpoints(request, created).await.ok(),
        None => None,
    };
    let dotenv = endpoints
        .filter(|endpoints| endpoints.iter().next().is_some())
        .map(|endpoints| dotenv(endpoints, &credentials));
    Ok(CreatedDatabase { database, tokens: credentials.iter().map(CreatedToken::from).collect(), dotenv })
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
