//! Defines the backups and restores that the cluster runs on request, and their state in the cluster map.
//!
//! A job runs in numbered *attempts*, each on one node. A node that has lost its attempt may not know it. Its changes of the
//! map name the attempt and are refused ([`ClusterMap::check_attempt`]), and its writes carry a fencing token that the next
//! attempt replaces. All times are Unix milliseconds.

mod request;

use std::{str::FromStr, time::Duration};

use crate::{BackupChangeError, ChangeDatabaseError, ClusterMap, DatabaseId, Fence, NodeId, backups::cut};
pub use request::{ExistingKeys, JobRequest, JobWork, RequestedPoint, RestoreRequest};

/// A job fails with the end of this attempt, in case the job itself ends the nodes that get it.
const ATTEMPTS_MAX: u32 = 5;
/// The most jobs that have not ended, and the most that the map keeps after their end.
const ACTIVE_MAX: usize = 4;
const ENDED_MAX: usize = 16;
/// The map keeps at most this many notes of a job, and this many characters of a note or a name, and of an error.
const NOTES_MAX: usize = 20;
const NOTE_CHARS_MAX: usize = 400;
const ERROR_CHARS_MAX: usize = 2000;

/// Identifies a job. It is random, because a recovery takes counters back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{_0:016x}")]
pub struct JobId(pub u64);

impl FromStr for JobId {
    type Err = JobError;

    fn from_str(text: &str) -> Result<JobId, JobError> {
        u64::from_str_radix(text, 16).map(JobId).map_err(|_| JobError::Unknown)
    }
}

/// Why a change of a job was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// The options contradict each other, or exceed a limit.
    #[error("{0}")]
    Invalid(&'static str),
    /// The destination is invalid.
    #[error(transparent)]
    Destination(#[from] BackupChangeError),
    /// The name of a database is invalid.
    #[error(transparent)]
    Name(#[from] ChangeDatabaseError),
    /// The map has no job with this id.
    #[error("there is no such job: the cluster keeps the last {ENDED_MAX} that have ended")]
    Unknown,
    /// Another job makes a backup, or writes the same database.
    #[error("the job {0} is doing the same, and has not ended")]
    Busy(JobId),
    /// The limit of concurrent jobs is reached.
    #[error("{ACTIVE_MAX} jobs have not ended: wait for one of them")]
    TooMany,
    /// The job has ended, or has done all its work.
    #[error("the job can no longer be cancelled")]
    Ended,
    /// The attempt is not the job's current one.
    #[error("the job has ended, or runs on another node")]
    Superseded,
    /// Another request has changed the database that the job writes.
    #[error(
        "the database \"{0}\" was created, dropped, opened or closed by another request since the job was requested"
    )]
    TakenOver(String),
}

/// One attempt of one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobAttempt {
    /// The job.
    pub job: JobId,
    /// Counts from 1.
    pub number: u32,
}

impl JobAttempt {
    /// The time between the failure of this attempt and the next. It doubles, and none follows the last.
    pub fn backoff(self) -> Duration {
        let seconds = if self.number < ATTEMPTS_MAX { 1 << self.number.saturating_sub(1) } else { 0 };
        Duration::from_secs(seconds)
    }
}

/// The process that runs an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobWorker {
    /// Its node.
    pub node: NodeId,
    /// The [generation](crate::NodeInfo::generation) of that node. A restarted node never resumes an attempt.
    pub generation: u64,
}

/// The database that a restore writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobTarget {
    /// Its id.
    pub database: DatabaseId,
    /// Its fence.
    pub fence: Fence,
}

/// The step that an attempt is at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JobPhase {
    /// It lists the destination or the databases.
    #[default]
    Preparing,
    /// It copies keys to the destination.
    Copying,
    /// It reads the keys of a backup, and writes nothing.
    Verifying,
    /// It replays the archive, slot by slot.
    Replaying,
    /// It writes keys into the database.
    Restoring,
}

/// How far an attempt has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobProgress {
    /// Its step.
    pub phase: JobPhase,
    /// The name of the database that it works on.
    pub database: String,
    /// The keys or bytes that the step has done.
    pub done: u64,
    /// An estimate of all of them.
    pub total: u64,
}

/// The tally of a job that has done all its work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobResult {
    /// The keys that were copied or written.
    pub keys: u64,
    /// The keys that a restore has skipped because they had expired.
    pub expired: u64,
    /// The keys that a restore has skipped because the database has their names.
    pub kept: u64,
    /// The size of the backup's files.
    pub bytes: u64,
}

/// The facts that a worker records for its successor and for the administrator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobReport {
    /// Grows with every report of the job, so that a late one replaces no newer one.
    pub revision: u64,
    /// The name of the backup that is written or read.
    pub backup: Option<String>,
    /// The time to which the database is restored.
    pub time_ms: Option<u64>,
    /// The request that finishes the restore with the same result. It is recorded before the first write.
    pub finish: Option<Box<RestoreRequest>>,
    /// The progress of the last attempt.
    pub progress: JobProgress,
    /// Recorded before a restored database is opened. No attempt writes to it afterwards.
    pub result: Option<JobResult>,
    /// Warnings, and the settings and users that were restored or left out.
    pub notes: Vec<String>,
}

/// The end of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// It has succeeded.
    Done,
    /// It has failed, with [`Job::error`].
    Failed,
    /// An administrator has cancelled it.
    Cancelled,
}

/// A requested backup or restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// Its id.
    pub id: JobId,
    /// Its work.
    pub request: JobRequest,
    /// When it was requested.
    pub requested_ms: u64,
    /// The number of attempts that were assigned.
    pub attempts: u32,
    /// The process that runs the last attempt, until that ends.
    pub worker: Option<JobWorker>,
    /// The database that has the target's name, as of the request or of the job's last change.
    pub target: Option<JobTarget>,
    /// The job has created the database, or has changed its fence. It does so before its first write.
    pub has_claimed: bool,
    /// The job has created the database.
    pub has_created: bool,
    /// The last report of a worker.
    pub report: JobReport,
    /// Why the last attempt that has ended has failed.
    pub error: Option<String>,
    /// How and when the job has ended.
    pub end: Option<(JobOutcome, u64)>,
}

impl Job {
    /// Its last attempt.
    pub fn attempt(&self) -> JobAttempt {
        JobAttempt { job: self.id, number: self.attempts }
    }

    /// Whether it has not ended.
    pub fn is_active(&self) -> bool {
        self.end.is_none()
    }
}

/// The end of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptEnd {
    /// The job has succeeded.
    Done,
    /// The job has failed for this reason, which another attempt would meet too.
    Failed(String),
    /// The attempt has failed for this reason, and the next node gets the job.
    Retry(String),
}

/// A change of the jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobChange {
    /// Adds a job.
    Request(JobId, JobRequest),
    /// Begins the next attempt of a job that has no worker.
    Assign(JobAttempt, JobWorker),
    /// Records the report of the current attempt.
    Report(JobAttempt, Box<JobReport>),
    /// Ends the current attempt. Ignored for any other.
    End(JobAttempt, AttemptEnd),
    /// Ends a job. A database that it has closed stays closed.
    Cancel(JobId),
}

impl JobReport {
    /// Adds a note, unless it is there already or there are too many.
    pub fn note(&mut self, text: &str) {
        let text = cut(text, NOTE_CHARS_MAX);
        if self.notes.len() < NOTES_MAX && !self.notes.contains(&text) {
            self.notes.push(text);
        }
    }

    fn bounded(mut self) -> Result<JobReport, JobError> {
        self.finish.iter().try_for_each(|finish| finish.check())?;
        for note in std::mem::take(&mut self.notes).iter() {
            self.note(note);
        }
        self.backup = self.backup.map(|name| cut(&name, NOTE_CHARS_MAX));
        self.progress.database = cut(&self.progress.database, NOTE_CHARS_MAX);
        Ok(self)
    }
}

impl ClusterMap {
    /// The job with this id.
    pub fn job(&self, id: JobId) -> Option<&Job> {
        self.jobs.iter().find(|job| job.id == id)
    }

    fn job_position(&self, id: JobId) -> Result<usize, JobError> {
        self.jobs.iter().position(|job| job.id == id).ok_or(JobError::Unknown)
    }

    /// The position of the job whose running attempt this is.
    fn attempt_position(&self, attempt: JobAttempt) -> Result<usize, JobError> {
        let is_running = |job: &Job| job.attempt() == attempt && job.worker.is_some();
        self.jobs.iter().position(is_running).ok_or(JobError::Superseded)
    }

    fn target_of(&self, request: &JobRequest) -> Option<JobTarget> {
        let (database, found) = self.database_named(request.target_name()?)?;
        Some(JobTarget { database, fence: found.fence })
    }

    /// Checks that a worker may change the map. Call [`ClusterMap::note_change_by`] after its change.
    ///
    /// # Errors
    /// If the attempt is over, or the job's database is not as the job has left it.
    pub fn check_attempt(&self, attempt: JobAttempt) -> Result<(), JobError> {
        let job = &self.jobs[self.attempt_position(attempt)?];
        match job.request.target_name() {
            Some(name) if self.target_of(&job.request) != job.target => {
                Err(JobError::TakenOver(name.to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Whether a restore has ended half way, and its database is still as it has left it. Otherwise the request that would
    /// finish it could destroy newer writes.
    pub fn awaits_finish(&self, job: &Job) -> bool {
        let has_stopped = job.has_claimed && job.end.is_some_and(|(outcome, _)| outcome != JobOutcome::Done);
        if !has_stopped {
            return false;
        }
        let Some(JobTarget { database, fence }) = job.target else { return false };
        let takes_over = |other: &Job| {
            other.requested_ms > job.requested_ms
                && other.has_claimed
                && other.target.is_some_and(|target| target.database == database)
        };
        let now = self.databases.get(&database).filter(|now| !now.dropped);
        // The end of a job changes the token of an open database.
        now.is_some_and(|now| now.fence == fence || fence.is_open() && !self.jobs.iter().any(takes_over))
    }

    /// Notes the state in which a worker's change has left the job's database.
    pub fn note_change_by(&mut self, attempt: JobAttempt) {
        let Ok(at) = self.attempt_position(attempt) else { return };
        let target = self.target_of(&self.jobs[at].request);
        if target != self.jobs[at].target {
            let job = &mut self.jobs[at];
            job.has_claimed = true;
            job.has_created |= std::mem::replace(&mut job.target, target).is_none();
        }
    }

    /// Applies a change that was proposed at `time_ms`.
    ///
    /// # Errors
    /// If a request is invalid or conflicts with another job, or the change is out of date. Nothing has changed then.
    pub fn change_job(&mut self, change: JobChange, time_ms: u64) -> Result<(), JobError> {
        match change {
            JobChange::Request(id, request) => self.add_job(id, request, time_ms)?,
            JobChange::Assign(attempt, worker) => {
                let at = self.job_position(attempt.job)?;
                let job = &mut self.jobs[at];
                if !job.is_active() || job.worker.is_some() || attempt.number != job.attempts + 1 {
                    return Err(JobError::Superseded);
                }
                job.attempts = attempt.number;
                job.worker = Some(worker);
                job.report.progress = JobProgress::default();
            }
            JobChange::Report(attempt, report) => {
                let at = self.attempt_position(attempt)?;
                if report.revision > self.jobs[at].report.revision {
                    self.jobs[at].report = report.bounded()?;
                }
            }
            JobChange::End(attempt, end) => self.end_attempt(attempt, end, time_ms),
            JobChange::Cancel(id) => {
                let at = self.job_position(id)?;
                if !self.jobs[at].is_active() || self.jobs[at].report.result.is_some() {
                    return Err(JobError::Ended);
                }
                self.end_job(at, JobOutcome::Cancelled, time_ms);
            }
        }
        Ok(())
    }

    fn add_job(&mut self, id: JobId, request: JobRequest, time_ms: u64) -> Result<(), JobError> {
        request.check()?;
        let is_rival = |job: &&Job| {
            job.id == id || job.is_active() && job.request.target_name() == request.target_name()
        };
        if let Some(rival) = self.jobs.iter().find(is_rival) {
            return Err(JobError::Busy(rival.id));
        }
        if self.jobs.iter().filter(|job| job.is_active()).count() >= ACTIVE_MAX {
            return Err(JobError::TooMany);
        }
        let target = self.target_of(&request);
        self.jobs.push(Job {
            id,
            request,
            requested_ms: time_ms,
            attempts: 0,
            worker: None,
            target,
            has_claimed: false,
            has_created: false,
            report: JobReport::default(),
            error: None,
            end: None,
        });
        Ok(())
    }

    fn end_attempt(&mut self, attempt: JobAttempt, end: AttemptEnd, time_ms: u64) {
        let Ok(at) = self.attempt_position(attempt) else { return };
        let job = &mut self.jobs[at];
        job.worker = None;
        let (outcome, error) = match end {
            AttemptEnd::Done => (Some(JobOutcome::Done), None),
            AttemptEnd::Retry(error) if job.attempts < ATTEMPTS_MAX => (None, Some(error)),
            AttemptEnd::Retry(error) | AttemptEnd::Failed(error) => (Some(JobOutcome::Failed), Some(error)),
        };
        job.error = error.map(|error| cut(&error, ERROR_CHARS_MAX));
        if let Some(outcome) = outcome {
            self.end_job(at, outcome, time_ms);
        }
    }

    /// The jobs that have ended stay in the order of their ends, so that a long one is not forgotten at once.
    fn end_job(&mut self, at: usize, outcome: JobOutcome, time_ms: u64) {
        let mut job = self.jobs.remove(at);
        job.worker = None;
        job.end = Some((outcome, time_ms));
        // The worker may still be writing beside the clients.
        if let Some(JobTarget { database, fence }) = job.target
            && outcome != JobOutcome::Done
            && job.has_claimed
            && fence.is_open()
            && self.target_of(&job.request) == job.target
        {
            let token = self.epoch.0.max(fence.token).saturating_add(1);
            self.databases.update(database, |database| database.fence.token = token);
        }
        self.jobs.push(job);
        if self.jobs.iter().filter(|job| !job.is_active()).count() > ENDED_MAX
            && let Some(oldest) = self.jobs.iter().position(|job| !job.is_active())
        {
            self.jobs.remove(oldest);
        }
    }
}

#[cfg(test)]
mod tests;
