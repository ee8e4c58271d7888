//! Converts [`Job`] and its changes to and from their messages.

use std::convert::Infallible;

use meridian_topology::{
    AttemptEnd, ExistingKeys, Job, JobAttempt, JobChange, JobOutcome, JobPhase, JobProgress, JobReport,
    JobRequest, JobResult, JobTarget, JobWork, JobWorker, RequestedPoint, RestoreRequest,
};

use super::{InvalidField, field::Field};
use crate::meta::{self, change_job::Change, restore_request::Point};

twins! { JobAttempt = meta::JobAttempt { job, number } }
twins! { JobWorker = meta::JobWorker { node, generation } }
twins! { JobResult = meta::JobResult { keys, expired, kept, bytes } }
twins! { checked JobTarget = meta::JobTarget { database, fence } }
enum_twins! { checked ExistingKeys = meta::ExistingKeys { Refuse = Unspecified, Replace, Keep, Rewind } }
enum_twins! { checked JobPhase = meta::JobPhase { Preparing = Unspecified, Copying, Verifying, Replaying, Restoring } }
twins! {
    checked Job = meta::Job { id, requested_ms, attempts, worker, target, has_claimed, has_created, report, error }
    encodes |job| {
        request: job.request.encode(),
        outcome: i32::from(match job.end {
            None => meta::JobOutcome::Unspecified,
            Some((JobOutcome::Done, _)) => meta::JobOutcome::Done,
            Some((JobOutcome::Failed, _)) => meta::JobOutcome::Failed,
            Some((JobOutcome::Cancelled, _)) => meta::JobOutcome::Cancelled,
        }),
        ended_ms: job.end.map_or(0, |(_, time_ms)| time_ms),
    }
    decodes |message| {
        request: message.request.ok_or(InvalidField::at("Job.request"))?.try_into()?,
        end: match message.outcome.try_into().map_err(|_| InvalidField::at("Job.outcome"))? {
            meta::JobOutcome::Unspecified => None,
            meta::JobOutcome::Done => Some((JobOutcome::Done, message.ended_ms)),
            meta::JobOutcome::Failed => Some((JobOutcome::Failed, message.ended_ms)),
            meta::JobOutcome::Cancelled => Some((JobOutcome::Cancelled, message.ended_ms)),
        },
    }
}
twins! {
    checked JobRequest = meta::JobRequest { destination, rate }
    encodes |request| {
        ..match &request.work {
            JobWork::Backup { databases, encrypt } => {
                meta::JobRequest { databases: databases.clone(), encrypt: *encrypt, ..Default::default() }
            }
            JobWork::Restore(restore) => meta::JobRequest { restore: restore.encode(), ..Default::default() },
        }
    }
    decodes |message| {
        work: match message.restore {
            Some(restore) => JobWork::Restore(Field::decode(restore)?),
            None => JobWork::Backup { databases: message.databases, encrypt: message.encrypt },
        },
    }
}
twins! {
    checked RestoreRequest = meta::RestoreRequest { database, rename_to, backup, cluster, point, existing, pattern, users }
}
field!(
    RequestedPoint = Point,
    Infallible,
    |point| match point {
        RequestedPoint::At(time_ms) => Point::AtMs(*time_ms),
        RequestedPoint::Latest => Point::Latest(true),
        RequestedPoint::Before(event) => Point::Before(event.clone()),
    },
    |point| Ok(match point {
        Point::AtMs(time_ms) => RequestedPoint::At(time_ms),
        Point::Latest(_) => RequestedPoint::Latest,
        Point::Before(event) => RequestedPoint::Before(event),
    })
);
twins! {
    checked JobReport = meta::JobReport { revision, backup, time_ms, finish, result, notes }
    encodes |JobReport { progress, .. }| {
        phase: progress.phase.encode(), database: progress.database.clone(), done: progress.done, total: progress.total
    }
    decodes |meta::JobReport { phase, database, done, total, .. }| {
        progress: JobProgress { phase: Field::decode(phase)?, database, done, total }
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
