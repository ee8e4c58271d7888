//! Describes and alters databases for the management API. Without a meta leader, it uses the process's own map.
//!
//! The doc comments of the response types become descriptions in the OpenAPI document.

use std::time::Duration;

use meridian_admin::{
    AdminError,
    regions::EndpointsDescription,
    spec::{DatabaseDescription, DatabasePatch},
};
use meridian_doctor::{DatabaseHealth, Diagnosis};
use meridian_topology::{AllowList, ClusterMap, Database, DatabaseId, DatabasePage};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use super::{acting::ActingProcess, operations::ManageRequest};

/// How long the meta leader may take after the checks have found none. Their result may be a second old.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// A database with its settings and its usage.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Database")]
pub(super) struct ReachableDatabase {
    #[serde(flatten)]
    database: DatabaseDescription,
    state: DatabaseHealth,
    /// The public endpoints of its home region. Without a home, those of the first region that has any.
    endpoints: EndpointsDescription,
}

/// All databases, or a page of them.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Databases")]
pub(super) struct DatabaseList(Vec<ReachableDatabase>);

/// The page that a request's query selects.
pub(super) fn page(request: &ManageRequest) -> Result<DatabasePage, AdminError> {
    Ok(DatabasePage {
        search: request.option("search")?.unwrap_or_default(),
        after: request.option("after")?.unwrap_or_default(),
        limit: request.option::<std::num::NonZeroU32>("limit")?.map_or(0, Into::into),
    })
}

pub(super) async fn list(request: &ManageRequest) -> Result<DatabaseList, AdminError> {
    describe(&request.process, None, &page(request)?).await.map(DatabaseList)
}

pub(super) async fn show(process: &ActingProcess, name: &str) -> Result<ReachableDatabase, AdminError> {
    let last = describe(process, Some(name), &DatabasePage::default()).await?.pop();
    let found = if name.is_empty() { None } else { last };
    found.ok_or_else(|| AdminError::no_database(name))
}

pub(super) async fn alter(request: &ManageRequest, name: &str) -> Result<ReachableDatabase, AdminError> {
    let ManageRequest { process, principal, body, .. } = request;
    let patch = DatabasePatch::parse(body)?;
    // The allow-list of the default database guards this API, so the caller could not undo the change.
    if let Some(networks) = &patch.limits.allowed_ips
        && process.map().database_named(name).is_some_and(|(id, _)| id == DatabaseId::DEFAULT)
        && AllowList::parse(networks).is_ok_and(|allowed| !allowed.allows(principal.address))
    {
        return Err(AdminError::Exists(format!(
            "these networks would lock you out of the console and the management API: add your address {}, or use \
             `meridian db alter`",
            principal.address.to_canonical()
        )));
    }
    process.admin().alter_database(name, &patch).await?;
    show(process, name).await
}

/// The database of this name, or else a page.
async fn describe(
    process: &ActingProcess,
    name: Option<&str>,
    page: &DatabasePage,
) -> Result<Vec<ReachableDatabase>, AdminError> {
    let diagnosis = process.diagnosis().await?;
    let admin = process.admin();
    let list = async {
        match name {
            Some(_) => admin.list_databases(name).await,
            None => admin.page_of_databases(page).await.map(|page| page.databases),
        }
    };
    let listed = if diagnosis.has_meta_leader() {
        Some(list.await?)
    } else {
        timeout(LEADER_TIMEOUT, list).await.ok().and_then(Result::ok)
    };
    let map = process.map();
    let Some(listed) = listed else {
        let wanted = match name {
            Some(name) => Vec::from_iter(map.database_named(name).map(|(id, _)| id)),
            None => map.page(page).0,
        };
        return Ok(wanted
            .iter()
            .map(|id| &*map.databases[id])
            .map(|one| reachable(&map, &diagnosis, one, DatabaseDescription::without_usage(one)))
            .collect());
    };
    Ok(listed
        .iter()
        .map(|one| reachable(&map, &diagnosis, &one.database, DatabaseDescription::of(one)))
        .collect())
}

fn reachable(
    map: &ClusterMap,
    diagnosis: &Diagnosis,
    database: &Database,
    description: DatabaseDescription,
) -> ReachableDatabase {
    let description = description.placed_in(map, database);
    let endpoints = EndpointsDescription::of(map, map.client_region(database));
    ReachableDatabase {
        database: description.checked_by(diagnosis.has_meta_leader()),
        state: diagnosis.state_of(database),
        endpoints,
    }
}
