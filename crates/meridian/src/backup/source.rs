//! The destination that a command reads backups from, which defaults to that of the cluster's schedule.

use std::{path::Path, time::Duration};

use meridian_admin::ClusterClient;
use meridian_backup::{BackupReporter, BackupStore, is_backup_name};

use super::{KeyArguments, RETRY_TIMEOUT, retry_timeout, secrets};
use crate::{cluster::target::ClusterTarget, failure::Failure, output};

#[derive(Debug, clap::Args)]
pub(super) struct SourceArguments {
    /// Backup location: a directory, or s3://BUCKET/PREFIX. S3 takes its credentials from AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, its region from AWS_REGION and, for providers other than Amazon, its endpoint from
    /// AWS_ENDPOINT_URL [default: that of the cluster's backup schedule, or else of a profile from `meridian setup`]
    #[arg(value_parser = crate::config::expanded)]
    destination: Option<String>,
    /// How long to retry an S3 request that fails or hangs, at most 14min [default: 10min; 20s for `list`]
    #[arg(long, value_name = "DURATION", value_parser = retry_timeout)]
    pub(super) retry_timeout: Option<Duration>,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

/// An open destination, and the backup that was named in it.
pub(super) struct Source {
    pub(super) store: BackupStore,
    pub(super) backup: Option<String>,
}

impl SourceArguments {
    /// The destination that was given, or else the schedule's.
    ///
    /// # Errors
    /// As [`SourceArguments::open`].
    pub(super) async fn destination(&self) -> Result<String, Failure> {
        match &self.destination {
            Some(destination) => Ok(destination.clone()),
            None => Box::pin(self.scheduled()).await,
        }
    }

    /// Opens the destination with the master keys, if a file is named. `backup` is the argument after the destination. A
    /// single argument that is the name of a backup, and of no folder, takes its place.
    ///
    /// # Errors
    /// If no destination is given and the cluster tells none, or it cannot be opened.
    pub(super) async fn open(
        &self,
        backup: Option<&str>,
        key: &KeyArguments,
        reporter: BackupReporter,
    ) -> Result<Source, Failure> {
        let keys = secrets::master_keys(key, &self.target)?;
        let is_backup = |word: &&str| backup.is_none() && is_backup_name(word) && !Path::new(word).exists();
        let (destination, backup) = match self.destination.as_deref().filter(is_backup) {
            Some(backup) => (Box::pin(self.scheduled()).await?, Some(backup)),
            None => (self.destination().await?, backup),
        };
        let store = BackupStore::open_with(
            &destination,
            secrets::variables(&destination, &self.target)?,
            self.retry_timeout.unwrap_or(RETRY_TIMEOUT),
            reporter,
        )?;
        Ok(Source { store: store.with_keys(keys), backup: backup.map(str::to_owned) })
    }

    async fn scheduled(&self) -> Result<String, Failure> {
        let map = self.target.run(async |seed| Ok(ClusterClient::from(seed.clone()).map().await?)).await;
        // The cluster that replaces a lost one has no schedule yet.
        if map.as_ref().ok().is_none_or(|map| map.backups.schedule.is_none())
            && let Some(destination) = secrets::destination(&self.target)?
        {
            output::note(&format!("reading {destination}, the destination of the profile"));
            return Ok(destination.to_owned());
        }
        let map = map.map_err(|failure| {
            Failure::usage(format!("name the destination, because the cluster does not tell it: {failure}"))
        })?;
        let schedule = map.backups.schedule.as_ref();
        let schedule = schedule
            .ok_or_else(|| Failure::usage("name the destination: the cluster has no backup schedule"))?;
        output::note(&format!("reading {}, the destination of the schedule", schedule.destination));
        Ok(schedule.destination.clone())
    }
}
