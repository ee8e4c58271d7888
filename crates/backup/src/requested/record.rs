//! Keeps the report of a job's attempt, and publishes it in the cluster map.

use std::{convert::Infallible, sync::Arc, time::Duration};

use meridian_admin::{AdminError, ClusterClient};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{Job, JobAttempt, JobChange, JobPhase, JobProgress, JobReport, JobResult};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{BackupError, BackupEvent, BackupReporter, RestoredDatabase};

/// Every report changes the map of every process, so progress is published no more often than this.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a report that the next step depends on is retried.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
const COMMIT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

#[derive(Default)]
struct Draft {
    report: JobReport,
    /// The last report that was recorded.
    published: JobReport,
    /// The keys of all databases of a backup, and of those that are copied.
    expected_keys: u64,
    copied_keys: u64,
}

impl Draft {
    fn observe(&mut self, event: BackupEvent<'_>) {
        let (phase, database, done, total) = match event {
            BackupEvent::Note(note) => return self.report.note(note),
            BackupEvent::Copied { label, keys, .. } => {
                let database = label.split(' ').next().unwrap_or_default();
                if database != self.report.progress.database {
                    self.copied_keys = self.report.progress.done;
                }
                (JobPhase::Copying, database, self.copied_keys + keys, self.expected_keys)
            }
            BackupEvent::Verified { database, keys, total } => (JobPhase::Verifying, database, keys, total),
            BackupEvent::Replayed { database, bytes, total } => (JobPhase::Replaying, database, bytes, total),
            BackupEvent::Restored { database, keys, total } => (JobPhase::Restoring, database, keys, total),
        };
        self.report.progress = JobProgress { phase, database: database.to_owned(), done, total };
    }
}

/// The report of one attempt.
pub(crate) struct JobRecord {
    attempt: JobAttempt,
    admin: ClusterClient,
    draft: Arc<Mutex<Draft>>,
}

impl JobRecord {
    pub(super) fn new(job: &Job, admin: ClusterClient) -> JobRecord {
        let mut draft =
            Draft { report: job.report.clone(), published: job.report.clone(), ..Draft::default() };
        if let Some(error) = &job.error {
            draft.report.note(&format!("attempt {} has failed: {error}", job.attempts - 1));
        }
        JobRecord { attempt: job.attempt(), admin, draft: Arc::new(Mutex::new(draft)) }
    }

    /// Puts progress and notes into the report.
    pub(super) fn reporter(&self) -> BackupReporter {
        let draft = Arc::clone(&self.draft);
        BackupReporter::new(move |event| draft.lock().observe(event))
    }

    pub(super) fn expect_keys(&self, keys: u64) {
        self.draft.lock().expected_keys = keys;
    }

    async fn publish(&self) -> Result<(), AdminError> {
        let report = {
            let mut draft = self.draft.lock();
            if draft.report == draft.published {
                return Ok(());
            }
            draft.report.revision += 1;
            draft.report.clone()
        };
        self.admin.record_attempt(JobChange::Report(self.attempt, Box::new(report.clone()))).await?;
        let mut draft = self.draft.lock();
        if report.revision > draft.published.revision {
            draft.published = report;
        }
        Ok(())
    }

    /// Publishes progress and notes, on which nothing depends.
    pub(super) async fn publish_if_possible(&self) {
        if let Err(error) = self.publish().await {
            tracing::debug!(job = %self.attempt.job, %error, "the progress of a job is not recorded");
        }
    }

    pub(super) async fn keep_publishing(&self) -> Infallible {
        loop {
            sleep(PUBLISH_INTERVAL).await;
            self.publish_if_possible().await;
        }
    }

    /// Changes the report, and returns once the map has it.
    ///
    /// # Errors
    /// If the attempt is over, or the meta group stays unavailable.
    pub(crate) async fn commit(&self, change: impl FnOnce(&mut JobReport)) -> Result<(), BackupError> {
        change(&mut self.draft.lock().report);
        let retry = Retry::within(COMMIT_BACKOFF, COMMIT_TIMEOUT);
        Ok(retry.run(|| self.publish(), |error| !error.is_refusal()).await?)
    }

    /// Records that a database has all its keys, from a file of this size.
    ///
    /// # Errors
    /// As [`JobRecord::commit`].
    pub(crate) async fn commit_restored(
        &self,
        restored: &RestoredDatabase,
        bytes: u64,
    ) -> Result<(), BackupError> {
        let RestoredDatabase { counts, users, settings, .. } = restored;
        let taken = users.conflicting();
        let lists = [
            ("settings", &settings.applied),
            ("settings not restored", &settings.left_out),
            ("users", &users.added),
            ("users not restored, because the database keeps its own", &users.withheld),
            ("users not restored, because they were revoked or changed", &users.revoked),
            ("users whose names are taken", &taken),
        ];
        let result = JobResult {
            keys: counts.keys + counts.earlier,
            expired: counts.expired,
            kept: counts.kept,
            bytes,
        };
        let change = |report: &mut JobReport| {
            report.result = Some(result);
            for (subject, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
                report.note(&format!("{subject}: {}", list.join(", ")));
            }
        };
        self.commit(change).await
    }
}
