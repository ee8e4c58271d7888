//! A job as JSON. The doc comments become descriptions in the OpenAPI document.

use meridian_topology::{ClusterMap, Job, JobOutcome, JobPhase, JobResult, JobWork};
use schemars::JsonSchema;
use serde::Serialize;

use super::{NewBackup, NewRestore};
use crate::time::format_time;

/// A backup or a restore that the cluster runs.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Job")]
pub struct JobDescription {
    id: String,
    /// `backup` or `restore`.
    kind: &'static str,
    /// `queued`, `running`, `done`, `failed` or `cancelled`.
    state: &'static str,
    /// The name in the backup of the database that is restored.
    database: Option<String>,
    /// The body of the request, with its defaults.
    request: JobBody,
    /// When the job was requested.
    requested: String,
    /// When it has ended.
    ended: Option<String>,
    /// The node that runs it now.
    node: Option<u64>,
    /// How often it was given to a node.
    attempts: u32,
    /// Set while it runs.
    progress: Option<JobProgress>,
    /// The name of the backup that it writes or reads.
    backup: Option<String>,
    /// The time to which the archive is replayed.
    restored_to: Option<String>,
    /// Set once it is done.
    result: Option<JobTally>,
    /// Warnings, and the settings and users that were restored or left out.
    notes: Vec<String>,
    /// Why the job, or its last attempt, has failed.
    error: Option<String>,
    /// For a restore that has ended half way: the body of the request that finishes it with the same result.
    finish: Option<NewRestore>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
enum JobBody {
    Backup(NewBackup),
    Restore(Box<NewRestore>),
}

#[derive(Debug, Serialize, JsonSchema)]
struct JobProgress {
    /// `preparing`, `copying`, `verifying`, `replaying` or `restoring`.
    phase: &'static str,
    /// The database that the job works on.
    database: Option<String>,
    /// The keys that this phase has done; bytes while it is `replaying`.
    done: u64,
    /// An estimate of all of them, if there is one.
    total: Option<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct JobTally {
    /// The keys that were copied, or that the last attempt has written.
    keys: u64,
    /// The keys that a restore has skipped because they had expired.
    expired: u64,
    /// The keys that a restore has skipped because the database has their names.
    kept: u64,
    /// The size of the backup's files.
    bytes: u64,
}

impl JobDescription {
    /// Describes a job of the cluster with this map.
    pub fn of(job: &Job, map: &ClusterMap) -> JobDescription {
        let Job { request, report, .. } = job;
        let outcome = job.end.map(|(outcome, _)| outcome);
        let is_done = outcome == Some(JobOutcome::Done);
        let (kind, database, body) = match &request.work {
            JobWork::Backup { databases, encrypt } => {
                ("backup", None, JobBody::Backup(NewBackup::of(request, databases, *encrypt)))
            }
            JobWork::Restore(restore) => {
                let body = JobBody::Restore(Box::new(NewRestore::of(request, restore)));
                ("restore", Some(restore.database.clone()), body)
            }
        };
        let tally =
            |JobResult { keys, expired, kept, bytes }: JobResult| JobTally { keys, expired, kept, bytes };
        let finish = if map.awaits_finish(job) { report.finish.as_ref() } else { None };
        JobDescription {
            id: job.id.to_string(),
            kind,
            state: match outcome {
                None if job.worker.is_none() => "queued",
                None => "running",
                Some(JobOutcome::Done) => "done",
                Some(JobOutcome::Failed) => "failed",
                Some(JobOutcome::Cancelled) => "cancelled",
            },
            database,
            request: body,
            requested: format_time(job.requested_ms),
            ended: job.end.map(|(_, time_ms)| format_time(time_ms)),
            node: job.worker.map(|worker| worker.node.0),
            attempts: job.attempts,
            progress: job.worker.map(|_| JobProgress::of(job)),
            backup: report.backup.clone(),
            restored_to: report.time_ms.map(format_time),
            result: if is_done { report.result.map(tally) } else { None },
            notes: report.notes.clone(),
            error: job.error.clone(),
            finish: finish.map(|finish| NewRestore::of(request, finish)),
        }
    }
}

impl JobProgress {
    fn of(job: &Job) -> JobProgress {
        let progress = &job.report.progress;
        JobProgress {
            phase: match progress.phase {
                JobPhase::Preparing => "preparing",
                JobPhase::Copying => "copying",
                JobPhase::Verifying => "verifying",
                JobPhase::Replaying => "replaying",
                JobPhase::Restoring => "restoring",
            },
            database: Some(progress.database.clone()).filter(|name| !name.is_empty()),
            done: progress.done,
            total: (progress.total > 0).then(|| progress.total.max(progress.done)),
        }
    }
}
