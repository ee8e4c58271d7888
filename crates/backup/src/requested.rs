//! Runs one attempt of a backup or restore that was requested as a [job](meridian_topology::Job).
//!
//! An attempt may end at any moment. Before each step that its successor must know of, it records a report in the cluster
//! map ([`record`]).

pub(crate) mod record;
mod restore;

use std::time::Duration;

use meridian_command::ReplyError;
use meridian_rt::{Backoff, Retry};
use meridian_topology::{AttemptEnd, Job, JobResult, JobWork};
use tokio_util::sync::CancellationToken;

use crate::{
    BackupCluster, BackupError, BackupStore, ByteThrottle, StoredBackup, create::create_for,
    error::interruptible, select_databases,
};
use record::JobRecord;

/// A backup is named after its second, which the previous one may have taken.
const NAME_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(600));
const NAME_RETRIES: u32 = 5;

/// Runs the current attempt of `job` against its destination, which is `store`. The cluster's clients must follow the map.
/// Once `stop` is cancelled, a backup removes its files.
#[meridian_rt::boxed(?Send)]
pub async fn run_attempt(
    mut store: BackupStore,
    cluster: &BackupCluster,
    job: &Job,
    stop: &CancellationToken,
) -> AttemptEnd {
    let record = JobRecord::new(job, cluster.admin.clone());
    store.reporter = record.reporter();
    let cluster =
        BackupCluster { admin: cluster.admin.clone().for_attempt(job.attempt()), ..cluster.clone() };
    let attempt = Attempt { store: &store, cluster: &cluster, job, record: &record, stop };
    let work = async {
        match &job.request.work {
            JobWork::Backup { databases, encrypt } => Box::pin(attempt.back_up(databases, *encrypt)).await,
            JobWork::Restore(request) => Box::pin(attempt.restore(request)).await,
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = work => outcome,
        never = record.keep_publishing() => match never {},
    };
    let Err(error) = outcome else { return AttemptEnd::Done };
    record.publish_if_possible().await;
    let text = without_keys(&error);
    // A file system that is no longer mounted lacks the files of every backup.
    if may_pass(&error) || store.check_marker().await.is_err() {
        AttemptEnd::Retry(text)
    } else {
        AttemptEnd::Failed(text)
    }
}

/// Whether an error may be that of one node or one moment.
fn may_pass(error: &BackupError) -> bool {
    match error {
        BackupError::NotRemoved { cause, .. }
        | BackupError::NothingRestored(cause)
        | BackupError::PartlyRestored { cause, .. } => may_pass(cause),
        BackupError::Admin(error) => !error.is_refusal(),
        BackupError::Key { reason, .. } => !reason.starts_with("OOM") && *reason != ReplyError::FENCED.text(),
        BackupError::Store { .. }
        | BackupError::LacksKey(_)
        | BackupError::Export { .. }
        | BackupError::Shard(_)
        | BackupError::Interrupted => true,
        _ => false,
    }
}

/// The text of an error for the cluster map, which the role `view` reads.
fn without_keys(error: &BackupError) -> String {
    match error {
        BackupError::Key { reason, .. } => format!("a key was not restored: {reason}"),
        BackupError::PartlyRestored { database, cause, remedy } => {
            format!("{database}: {}; {remedy}", without_keys(cause))
        }
        BackupError::NotEmpty { database, keys } => format!(
            "the database \"{database}\" has {keys} keys: restore it under another name with `as`, or set `mode` to missing, \
             replace or rewind"
        ),
        _ => error.to_string(),
    }
}

struct Attempt<'a> {
    store: &'a BackupStore,
    /// Its changes are refused once the attempt is over.
    cluster: &'a BackupCluster,
    /// The job as of the start of the attempt.
    job: &'a Job,
    record: &'a JobRecord,
    stop: &'a CancellationToken,
}

impl Attempt<'_> {
    fn throttle(&self) -> ByteThrottle {
        ByteThrottle::new(self.job.request.rate)
    }

    async fn back_up(&self, names: &[String], encrypt: bool) -> Result<(), BackupError> {
        let Attempt { store, cluster, job, record, stop } = *self;
        if job.report.result.is_some() {
            return Ok(());
        }
        // A complete backup is not taken over: its worker may be removing it, because it has lost the job.
        if let Some(earlier) = &job.report.backup
            && store.manifest(earlier).await == Ok(None)
            && let Err(error) = store.remove(earlier).await
        {
            store.reporter.note(&format!("the files of an earlier attempt could not be removed: {error}"));
        }
        let listed = interruptible(stop, async { Ok(cluster.admin.list_databases(None).await?) }).await?;
        let databases = select_databases(listed, names, |listed| &listed.database.name)?;
        record.expect_keys(databases.iter().map(|listed| listed.estimated_size().keys).sum());
        let mut retry = Retry::times(NAME_BACKOFF, NAME_RETRIES);
        let StoredBackup { manifest, .. } = loop {
            let create = create_for(
                store,
                &cluster.router,
                &databases,
                Some(encrypt),
                self.throttle(),
                stop,
                Some(record),
            );
            match Box::pin(create).await {
                Err(BackupError::NameTaken(_)) if retry.wait().await.is_ok() => {}
                created => break created?,
            }
        };
        let result = JobResult { keys: manifest.keys(), bytes: manifest.bytes(), ..JobResult::default() };
        record.commit(|report| report.result = Some(result)).await
    }
}
