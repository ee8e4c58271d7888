//! The operations of the management API on backup and restore jobs.

use std::cmp::Reverse;

use meridian_admin::{
    AdminError, ClusterClient,
    jobs::{JobDescription, NewBackup, NewRestore},
};
use meridian_topology::{Job, JobError, JobId};
use schemars::JsonSchema;
use serde::Serialize;

use super::operations::ManageRequest;

/// The jobs that run, and the last that have ended. The newest request comes first.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Jobs")]
pub(super) struct JobList(Vec<JobDescription>);

pub(super) async fn back_up(request: &ManageRequest) -> Result<JobDescription, AdminError> {
    let map = request.process.map();
    let work = NewBackup::parse(&request.body, &map, request.process.admin().has_backup_key(&map).await?)?;
    let job = request.process.admin().request_job(work).await?;
    Ok(JobDescription::of(&job, &request.process.map()))
}

pub(super) async fn restore(request: &ManageRequest, name: &str) -> Result<JobDescription, AdminError> {
    let work = NewRestore::parse(&request.body, name, &request.process.map())?;
    let job = request.process.admin().request_job(work).await?;
    Ok(JobDescription::of(&job, &request.process.map()))
}

pub(super) fn list(request: &ManageRequest) -> JobList {
    let map = request.process.map();
    let mut jobs: Vec<&Job> = map.jobs.iter().collect();
    jobs.sort_by_key(|job| Reverse(job.requested_ms));
    JobList(jobs.into_iter().map(|job| JobDescription::of(job, &map)).collect())
}

pub(super) async fn show(admin: &ClusterClient, id: &str) -> Result<JobDescription, AdminError> {
    let job = admin.job(parse_id(id)?).await?;
    Ok(JobDescription::of(&job, &*admin.any_map().await?))
}

pub(super) async fn cancel(admin: &ClusterClient, id: &str) -> Result<JobDescription, AdminError> {
    let job = admin.cancel_job(parse_id(id)?).await?;
    Ok(JobDescription::of(&job, &*admin.any_map().await?))
}

fn parse_id(text: &str) -> Result<JobId, AdminError> {
    text.parse().map_err(|error: JobError| AdminError::NotFound(error.to_string()))
}
