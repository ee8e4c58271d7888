//! Converts [`Job`] and its changes to and from their messages.

use meridian_topology::{
    AttemptEnd, DatabaseId, ExistingKeys, Job, JobAttempt, JobChange, JobId, JobOutcome, JobPhase,
    JobProgress, JobReport, JobRequest, JobResult, JobTarget, JobWork, JobWorker, NodeId, RequestedPoint,
    RestoreRequest,
};

use super::InvalidField;
use crate::meta::{self, change_job::Change, restore_request::Point};

impl From<Job> for meta::Job {
    fn from(job: Job) -> Self {
        let (outcome, ended_ms) = match job.end {
            None => (meta::JobOutcome::Unspecified, 0),
            Some((JobOutcome::Done, time_ms)) => (meta::JobOutcome::Done, time_ms),
            Some((JobOutcome::Failed, time_ms)) => (meta::JobOutcome::Failed, time_ms),
            Some((JobOutcome::Cancelled, time_ms)) => (meta::JobOutcome::Cancelled, time_ms),
        };
        let target = |JobTarget { database, fence }: JobTarget| meta::JobTarget {
            database: database.0,
            fence: Some(fence.into()),
        };
        meta::Job {
            id: job.id.0,
            request: Some(job.request.into()),
            requested_ms: job.requested_ms,
            attempts: job.attempts,
            worker: job.worker.map(Into::into),
            target: job.target.map(target),
            has_claimed: job.has_claimed,
            has_created: job.has_created,
            report: Some(job.report.into()),
            error: job.error,
            outcome: outcome.into(),
            ended_ms,
        }
    }
}

impl TryFrom<meta::Job> for Job {
    type Error = InvalidField;

    fn try_from(job: meta::Job) -> Result<Self, InvalidField> {
        let outcome = match job.outcome.try_into().map_err(|_| InvalidField::at("Job.outcome"))? {
            meta::JobOutcome::Unspecified => None,
            meta::JobOutcome::Done => Some(JobOutcome::Done),
            meta::JobOutcome::Failed => Some(JobOutcome::Failed),
            meta::JobOutcome::Cancelled => Some(JobOutcome::Cancelled),
        };
        let target = |target: meta::JobTarget| -> Result<JobTarget, InvalidField> {
            let fence = target.fence.unwrap_or_default().try_into()?;
            Ok(JobTarget { database: DatabaseId(target.database), fence })
        };
        Ok(Job {
            id: JobId(job.id),
            request: job.request.ok_or(InvalidField::at("Job.request"))?.try_into()?,
            requested_ms: job.requested_ms,
            attempts: job.attempts,
            worker: job.worker.map(Into::into),
            target: job.target.map(target).transpose()?,
            has_claimed: job.has_claimed,
            has_created: job.has_created,
            report: job.report.unwrap_or_default().try_into()?,
            error: job.error,
            end: outcome.map(|outcome| (outcome, job.ended_ms)),
        })
    }
}

impl From<JobRequest> for meta::JobRequest {
    fn from(JobRequest { destination, rate, work }: JobRequest) -> Self {
        let request = meta::JobRequest { destination, rate, ..meta::JobRequest::default() };
        match work {
            JobWork::Backup { databases, encrypt } => meta::JobRequest { databases, encrypt, ..request },
            JobWork::Restore(restore) => meta::JobRequest { restore: Some((*restore).into()), ..request },
        }
    }
}

impl TryFrom<meta::JobRequest> for JobRequest {
    type Error = InvalidField;

    fn try_from(request: meta::JobRequest) -> Result<Self, InvalidField> {
        let meta::JobRequest { destination, rate, restore, databases, encrypt } = request;
        let work = match restore {
            Some(restore) => JobWork::Restore(Box::new(restore.try_into()?)),
            None => JobWork::Backup { databases, encrypt },
        };
        Ok(JobRequest { destination, rate, work })
    }
}

impl From<RestoreRequest> for meta::RestoreRequest {
    fn from(request: RestoreRequest) -> Self {
        let RestoreRequest { database, rename_to, backup, cluster, point, existing, pattern, users } =
            request;
        let point = point.map(|point| match point {
            RequestedPoint::At(time_ms) => Point::AtMs(time_ms),
            RequestedPoint::Latest => Point::Latest(true),
            RequestedPoint::Before(event) => Point::Before(event),
        });
        let existing = i32::from(match existing {
            ExistingKeys::Refuse => meta::ExistingKeys::Unspecified,
            ExistingKeys::Replace => meta::ExistingKeys::Replace,
            ExistingKeys::Keep => meta::ExistingKeys::Keep,
            ExistingKeys::Rewind => meta::ExistingKeys::Rewind,
        });
        meta::RestoreRequest { database, rename_to, backup, cluster, point, existing, pattern, users }
    }
}

impl TryFrom<meta::RestoreRequest> for RestoreRequest {
    type Error = InvalidField;

    fn try_from(request: meta::RestoreRequest) -> Result<Self, InvalidField> {
        let meta::RestoreRequest { database, rename_to, backup, cluster, point, existing, pattern, users } =
            request;
        let point = point.map(|point| match point {
            Point::AtMs(time_ms) => RequestedPoint::At(time_ms),
            Point::Latest(_) => RequestedPoint::Latest,
            Point::Before(event) => RequestedPoint::Before(event),
        });
        let existing = match existing.try_into().map_err(|_| InvalidField::at("RestoreRequest.existing"))? {
            meta::ExistingKeys::Unspecified => ExistingKeys::Refuse,
            meta::ExistingKeys::Replace => ExistingKeys::Replace,
            meta::ExistingKeys::Keep => ExistingKeys::Keep,
            meta::ExistingKeys::Rewind => ExistingKeys::Rewind,
        };
        Ok(RestoreRequest { database, rename_to, backup, cluster, point, existing, pattern, users })
    }
}

impl From<JobReport> for meta::JobReport {
    fn from(JobReport { revision, backup, time_ms, finish, progress, result, notes }: JobReport) -> Self {
        let JobProgress { phase, database, done, total } = progress;
        let phase = i32::from(match phase {
            JobPhase::Preparing => meta::JobPhase::Unspecified,
            JobPhase::Copying => meta::JobPhase::Copying,
            JobPhase::Verifying => meta::JobPhase::Verifying,
            JobPhase::Replaying => meta::JobPhase::Replaying,
            JobPhase::Restoring => meta::JobPhase::Restoring,
        });
        let finish = finish.map(|finish| (*finish).into());
        let result = result.map(|JobResult { keys, expired, kept, bytes }| meta::JobResult {
            keys,
            expired,
            kept,
            bytes,
        });
        meta::JobReport { revision, backup, time_ms, finish, phase, database, done, total, result, notes }
    }
}

impl TryFrom<meta::JobReport> for JobReport {
    type Error = InvalidField;

    fn try_from(report: meta::JobReport) -> Result<Self, InvalidField> {
        let meta::JobReport {
            revision,
            backup,
            time_ms,
            finish,
            phase,
            database,
            done,
            total,
            result,
            notes,
        } = report;
        let phase = match phase.try_into().map_err(|_| InvalidField::at("JobReport.phase"))? {
            meta::JobPhase::Unspecified => JobPhase::Preparing,
            meta::JobPhase::Copying => JobPhase::Copying,
            meta::JobPhase::Verifying => JobPhase::Verifying,
            meta::JobPhase::Replaying => JobPhase::Replaying,
            meta::JobPhase::Restoring => JobPhase::Restoring,
        };
        let progress = JobProgress { phase, database, done, total };
        let finish = finish.map(TryInto::try_into).transpose()?.map(Box::new);
        let result = result.map(|meta::JobResult { keys, expired, kept, bytes }| JobResult {
            keys,
            expired,
            kept,
            bytes,
        });
        Ok(JobReport { revision, backup, time_ms, finish, progress, result, notes })
    }
}

impl From<JobAttempt> for meta::JobAttempt {
    fn from(JobAttempt { job, number }: JobAttempt) -> Self {
        meta::JobAttempt { job: job.0, number }
    }
}

impl From<meta::JobAttempt> for JobAttempt {
    fn from(meta::JobAttempt { job, number }: meta::JobAttempt) -> Self {
        JobAttempt { job: JobId(job), number }
    }
}

impl From<JobWorker> for meta::JobWorker {
    fn from(JobWorker { node, generation }: JobWorker) -> Self {
        meta::JobWorker { node: node.0, generation }
    }
}

impl From<meta::JobWorker> for JobWorker {
    fn from(meta::JobWorker { node, generation }: meta::JobWorker) -> Self {
        JobWorker { node: NodeId(node), generation }
    }
}

impl From<JobChange> for meta::ChangeJob {
    fn from(change: JobChange) -> Self {
        let (attempt, change) = match change {
            JobChange::Request(job, request) => {
                (JobAttempt { job, number: 0 }, Change::Request(request.into()))
            }
            JobChange::Assign(attempt, worker) => (attempt, Change::Assign(worker.into())),
            JobChange::Report(attempt, report) => (attempt, Change::Report((*report).into())),
            JobChange::End(attempt, AttemptEnd::Done) => (attempt, Change::Done(true)),
            JobChange::End(attempt, AttemptEnd::Failed(error)) => (attempt, Change::Failed(error)),
            JobChange::End(attempt, AttemptEnd::Retry(error)) => (attempt, Change::Retry(error)),
            JobChange::Cancel(job) => (JobAttempt { job, number: 0 }, Change::Cancel(true)),
        };
        meta::ChangeJob { attempt: Some(attempt.into()), change: Some(change) }
    }
}

impl TryFrom<meta::ChangeJob> for JobChange {
    type Error = InvalidField;

    fn try_from(command: meta::ChangeJob) -> Result<Self, InvalidField> {
        let attempt = JobAttempt::from(command.attempt.ok_or(InvalidField::at("ChangeJob.attempt"))?);
        Ok(match command.change.ok_or(InvalidField::at("ChangeJob.change"))? {
            Change::Request(request) => JobChange::Request(attempt.job, request.try_into()?),
            Change::Assign(worker) => JobChange::Assign(attempt, worker.into()),
            Change::Report(report) => JobChange::Report(attempt, Box::new(report.try_into()?)),
            Change::Done(_) => JobChange::End(attempt, AttemptEnd::Done),
            Change::Failed(error) => JobChange::End(attempt, AttemptEnd::Failed(error)),
            Change::Retry(error) => JobChange::End(attempt, AttemptEnd::Retry(error)),
            Change::Cancel(_) => JobChange::Cancel(attempt.job),
        })
    }
}
