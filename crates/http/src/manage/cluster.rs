//! The operations of the management API on the cluster: its name, settings, nodes, endpoints, administrators, mutes, events and audit log.
//!
//! The doc comments of the response types become descriptions in the OpenAPI document.

use meridian_admin::{
    AdminError, ClusterClient,
    administrators::{AdministratorDescription, CreatedAdministrator, NewAdministrator},
    audit::{AuditQuery, AuditRecords},
    events::{EventDescription, EventQuery},
    json_body,
    mutes::MuteDescription,
    regions::NewEndpoints,
    scaling::{ScalingPatch, ScalingReport},
    settings::SettingDescription,
    status::ClusterPatch,
};
use meridian_topology::{AdministratorChange, DatabaseChange, NodeId, NodeState, Region};
use schemars::JsonSchema;
use serde::Serialize;

use super::operations::ManageRequest;

/// The default and the maximum of the parameter `limit`.
const LIMIT: u32 = 100;
const LIMIT_MAX: u32 = 1000;

/// The consequences of draining or removing a node.
#[derive(Serialize, JsonSchema)]
pub(super) struct DrainWarnings {
    /// The redundancy that shards lose.
    warnings: Vec<String>,
}

/// The tokens of all administrators.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Administrators")]
pub(super) struct AdministratorList(Vec<AdministratorDescription>);

/// The mutes in force.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Mutes")]
pub(super) struct MuteList(Vec<MuteDescription>);

/// The settings of the cluster.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Settings")]
pub(super) struct SettingList(pub(super) Vec<SettingDescription>);

/// Events, newest first.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Events")]
pub(super) struct EventList(Vec<EventDescription>);

pub(super) fn naming(body: &[u8]) -> Result<DatabaseChange, AdminError> {
    Ok(DatabaseChange::ClusterName(json_body::parse::<ClusterPatch>(body)?.name.trim().to_owned()))
}

pub(super) fn scaling_mode(body: &[u8]) -> Result<DatabaseChange, AdminError> {
    Ok(DatabaseChange::Scaling(json_body::parse::<ScalingPatch>(body)?.mode))
}

pub(super) async fn scaling(request: &ManageRequest) -> Result<ScalingReport, AdminError> {
    request
        .process
        .admin()
        .scaling(
            limit(request)?,
            request.option("before")?,
            request.option("database")?,
            request.principal.sees_keys,
        )
        .await
}

fn node(request: &ManageRequest, id: &str) -> Result<u64, AdminError> {
    let known = id.parse().ok().filter(|id| request.process.map().nodes.contains_key(&NodeId(*id)));
    known.ok_or_else(|| AdminError::NotFound(format!("there is no node {id}")))
}

/// Begins to drain or to remove a node.
pub(super) async fn retire(
    request: &ManageRequest,
    id: &str,
    state: NodeState,
) -> Result<DrainWarnings, AdminError> {
    let nodes = [node(request, id)?];
    let is_dry_run = request.option("dry_run")?.unwrap_or(false);
    let admin = request.process.admin();
    let warnings = admin.predict_drain(request.process.node(), &nodes).await?;
    if !is_dry_run {
        admin.set_node_state(&nodes, state).await?;
    }
    Ok(DrainWarnings { warnings })
}

pub(super) async fn reactivate(request: &ManageRequest, id: &str) -> Result<(), AdminError> {
    request.process.admin().set_node_state(&[node(request, id)?], NodeState::Active).await.map(drop)
}

pub(super) fn endpoints(region: &str, body: &[u8]) -> Result<DatabaseChange, AdminError> {
    Ok(DatabaseChange::Endpoints { region: Region(region.into()), endpoints: NewEndpoints::parse(body)? })
}

pub(super) fn administrators(request: &ManageRequest) -> AdministratorList {
    AdministratorList(AdministratorDescription::all(&request.process.map()))
}

pub(super) async fn create_administrator(
    admin: &ClusterClient,
    body: &[u8],
) -> Result<CreatedAdministrator, AdminError> {
    let (created, change) = json_body::parse::<NewAdministrator>(body)?.generate()?;
    admin.change_database(change).await.map(|_| created)
}

pub(super) fn revocation(request: &ManageRequest, name: &str) -> Result<DatabaseChange, AdminError> {
    if !request.process.map().administrators.tokens.contains_key(name) {
        return Err(AdminError::NotFound(format!("there is no administrator \"{name}\"")));
    }
    Ok(DatabaseChange::Administrators(AdministratorChange::Revoke(name.to_owned())))
}

pub(super) fn mutes(request: &ManageRequest) -> MuteList {
    MuteList(MuteDescription::all(&request.process.map()))
}

fn limit(request: &ManageRequest) -> Result<u32, AdminError> {
    Ok(request.option("limit")?.unwrap_or(LIMIT).min(LIMIT_MAX))
}

pub(super) async fn events(request: &ManageRequest) -> Result<EventList, AdminError> {
    let query = EventQuery {
        limit: limit(request)?,
        before: request.option("before")?,
        database: request.option("database")?,
        node: request.option("node")?,
    };
    request.process.admin().events(query).await.map(EventList)
}

pub(super) async fn audit(request: &ManageRequest) -> Result<AuditRecords, AdminError> {
    let query = AuditQuery {
        limit: limit(request)?,
        before: request.option("before")?,
        node: request.option("node")?,
        database: request.option("database")?,
        user: request.option("user")?,
    };
    request.process.admin().audit_records(query).await
}
