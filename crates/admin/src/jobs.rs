//! Requests, lists and cancels the backups and restores that the cluster runs as jobs, and records their workers' reports.

mod description;
mod request;

use meridian_rt::random;
use meridian_topology::{DatabaseChange, Job, JobAttempt, JobChange, JobError, JobId, JobRequest};

use crate::{AdminError, ClusterClient};
pub use description::JobDescription;
pub(crate) use request::without_credentials;
pub use request::{NewBackup, NewRestore};

impl ClusterClient {
    /// A client for the worker of a job. The meta group refuses its changes once the attempt is over, or another request has
    /// changed the job's database. Only for a client that follows the map.
    #[must_use]
    pub fn for_attempt(self, attempt: JobAttempt) -> ClusterClient {
        ClusterClient { attempt: Some(attempt), ..self }
    }

    /// Adds a job, and returns it.
    ///
    /// # Errors
    /// [`AdminError::Exists`] if another job is in the way, or as [`ClusterClient::change_database`].
    #[meridian_rt::boxed]
    pub async fn request_job(&self, request: JobRequest) -> Result<Job, AdminError> {
        let id = JobId(random::next_u64());
        self.change_database(DatabaseChange::Job(JobChange::Request(id, request))).await?;
        let late =
            |_| AdminError::Unknown(format!("the job {id} was added, but this process does not have it yet"));
        self.job(id).await.map_err(late)
    }

    /// The job with this id, as of this client's map.
    ///
    /// # Errors
    /// [`AdminError::NotFound`], or as [`ClusterClient::map`].
    #[meridian_rt::boxed]
    pub async fn job(&self, id: JobId) -> Result<Job, AdminError> {
        self.map().await?.job(id).cloned().ok_or_else(|| AdminError::NotFound(JobError::Unknown.to_string()))
    }

    /// Cancels a job, and returns it once its worker can no longer write beside the database's clients.
    ///
    /// # Errors
    /// [`AdminError::NotFound`], [`AdminError::Exists`] if it is too late, or as [`ClusterClient::change_database`].
    #[meridian_rt::boxed]
    pub async fn cancel_job(&self, id: JobId) -> Result<Job, AdminError> {
        self.change_database(DatabaseChange::Job(JobChange::Cancel(id))).await?;
        let job = self.job(id).await?;
        let map = self.map().await?;
        let target = job.target.filter(|target| job.has_claimed && target.fence.is_open());
        if let Some((id, database)) = target.and_then(|target| map.databases.get_key_value(&target.database))
        {
            match self.await_fence(&database.name, *id, database.fence).await {
                // A later fence, or the drop of the database, stops the worker too.
                Err(error) if error.is_refusal() => {}
                enforced => enforced?,
            }
        }
        Ok(job)
    }

    /// Records the report or the end of an attempt, without waiting for other processes.
    ///
    /// # Errors
    /// A refusal of a report if the attempt is over, or as [`ClusterClient::change_database`].
    #[meridian_rt::boxed]
    pub async fn record_attempt(&self, change: JobChange) -> Result<(), AdminError> {
        self.commit_change(DatabaseChange::Job(change), false).await.map(drop)
    }
}
