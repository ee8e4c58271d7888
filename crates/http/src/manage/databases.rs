//! Describes databases for the management API, with their state. Without a meta leader, it uses the process's own map.
//!
//! The doc comments of the response types become descriptions in the OpenAPI document.

use std::time::Duration;

use meridian_admin::{
    AdminError,
    doctor::{DatabaseHealth, Diagnosis},
    regions::EndpointsDescription,
    spec::DatabaseDescription,
};
use meridian_topology::{ClusterMap, Database};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use super::acting::ActingProcess;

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

/// All databases.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Databases")]
pub(super) struct DatabaseList(Vec<ReachableDatabase>);

pub(super) async fn list(process: &ActingProcess) -> Result<DatabaseList, AdminError> {
    describe(process, None).await.map(DatabaseList)
}

pub(super) async fn show(process: &ActingProcess, name: &str) -> Result<ReachableDatabase, AdminError> {
    let found = describe(process, Some(name)).await?.pop().filter(|_| !name.is_empty());
    found.ok_or_else(|| AdminError::no_database(name))
}

async fn describe(process: &ActingProcess, name: Option<&str>) -> Result<Vec<ReachableDatabase>, AdminError> {
    let diagnosis = process.diagnosis().await?;
    let admin = process.admin();
    let listed = match diagnosis.has_meta_leader() {
        true => Some(admin.list_databases(name).await?),
        false => timeout(LEADER_TIMEOUT, admin.list_databases(name)).await.ok().and_then(Result::ok),
    };
    let map = process.map();
    let Some(listed) = listed else {
        let wanted =
            map.databases.values().filter(|one| !one.dropped && name.is_none_or(|name| name == one.name));
        return Ok(wanted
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
    let endpoints = EndpointsDescription::of(map, map.client_region(database));
    ReachableDatabase {
        database: description.checked_by(diagnosis),
        state: diagnosis.state_of(database),
        endpoints,
    }
}
