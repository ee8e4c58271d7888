//! The operations of the management API on the backup schedule and its destination.
//!
//! The doc comments of the response types become descriptions in the OpenAPI document.

use meridian_admin::{
    AdminError, ClusterClient, json_body,
    schedule::SchedulePatch,
    status::ScheduleSummary,
    stored::{ListingScope, StoredBackup, StoredFlush},
};
use meridian_rt::clock::wall_ms;
use meridian_topology::{AdminRole, BackupChange, DatabaseChange};
use schemars::JsonSchema;
use serde::Serialize;

use super::operations::ManageRequest;

/// The default of the parameter `since_seconds`.
const FLUSHES_SECONDS: u64 = 7 * 86_400;

/// A schedule after a change.
#[derive(Serialize, JsonSchema)]
pub(super) struct ChangedSchedule {
    schedule: ScheduleSummary,
    /// The backups or the protection that the change gives up.
    losses: Vec<String>,
    warnings: Vec<String>,
    /// `false` after a dry run.
    applied: bool,
}

/// Backups, newest first.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoredBackups")]
pub(super) struct BackupList(Vec<StoredBackup>);

/// Flushes, swaps and drops, newest first.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoredFlushes")]
pub(super) struct FlushList(Vec<StoredFlush>);

pub(super) async fn set(admin: &ClusterClient, body: &[u8]) -> Result<ChangedSchedule, AdminError> {
    let patch: SchedulePatch = json_body::parse(body)?;
    let map = admin.map().await?;
    let mut plan = admin.plan_schedule(&map, &patch.change()?).await?;
    let applied = patch.dry_run != Some(true);
    if applied && !plan.losses.is_empty() && patch.accept_losses != Some(true) {
        return Err(AdminError::Exists(format!("{}: confirm with `accept_losses`", plan.losses.join("; "))));
    }
    if applied {
        admin.probe_schedule(&map, &mut plan).await?;
        admin.record_schedule(&map, &plan).await?;
    }
    Ok(ChangedSchedule {
        schedule: (&plan.schedule).into(),
        losses: plan.losses,
        warnings: plan.warnings,
        applied,
    })
}

pub(super) fn removal() -> DatabaseChange {
    DatabaseChange::Backups(BackupChange::Schedule(None))
}

fn scope(request: &ManageRequest) -> Result<ListingScope, AdminError> {
    let destination = request.option("destination")?;
    // The node sees this process as its caller, and reads with its own rights.
    if destination.is_some() && request.principal.role != Some(AdminRole::Admin) {
        return Err(AdminError::Denied("naming a destination needs the role admin".to_owned()));
    }
    Ok(ListingScope { destination, database: request.option("database")? })
}

pub(super) async fn backups(request: &ManageRequest) -> Result<BackupList, AdminError> {
    request.process.admin().stored_backups(request.process.node(), scope(request)?).await.map(BackupList)
}

pub(super) async fn flushes(request: &ManageRequest) -> Result<FlushList, AdminError> {
    let seconds = request.option("since_seconds")?.unwrap_or(FLUSHES_SECONDS);
    let since_ms = wall_ms().saturating_sub(seconds.saturating_mul(1000));
    request
        .process
        .admin()
        .stored_flushes(request.process.node(), scope(request)?, since_ms)
        .await
        .map(FlushList)
}
