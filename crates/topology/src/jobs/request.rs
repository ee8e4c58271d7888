//! Defines the work that an administrator asks of a [job](super::Job).

use super::JobError;
use crate::{Database, backups::is_destination};

/// The most databases that a backup may name, and the longest text of a restore, in bytes.
const DATABASES_MAX: usize = 100;
const TEXT_BYTES_MAX: usize = 256;

/// The treatment of the keys that a database has before its restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExistingKeys {
    /// The database must be empty.
    #[default]
    Refuse,
    /// Restored keys replace those of the same names.
    Replace,
    /// Only keys whose names are free are restored.
    Keep,
    /// The database is closed to clients, emptied, filled, and then opened.
    Rewind,
}

/// A point in a database's archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestedPoint {
    /// A Unix time in milliseconds.
    At(u64),
    /// The newest data.
    Latest,
    /// Just before the event with this id.
    Before(String),
}

/// The restore of one database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreRequest {
    /// The name of the database in the backup.
    pub database: String,
    /// Its name in the cluster, if that is another.
    pub rename_to: Option<String>,
    /// The name of the backup to use.
    pub backup: Option<String>,
    /// The start of the id of the cluster whose backups are used.
    pub cluster: Option<String>,
    /// `None`: the backup alone is restored.
    pub point: Option<RequestedPoint>,
    /// How the keys of an existing database are treated.
    pub existing: ExistingKeys,
    /// Only the keys that match this pattern of `SCAN` are restored.
    pub pattern: Option<String>,
    /// The saved users are added to an existing database.
    pub users: bool,
}

impl RestoreRequest {
    /// The name of the database that is written.
    pub fn target_name(&self) -> &str {
        self.rename_to.as_deref().unwrap_or(&self.database)
    }

    pub(super) fn check(&self) -> Result<(), JobError> {
        [&self.database]
            .into_iter()
            .chain(&self.rename_to)
            .try_for_each(|name| Database::check_name(name))?;
        let event = match &self.point {
            Some(RequestedPoint::Before(event)) => Some(event),
            _ => None,
        };
        let mut texts = self.backup.iter().chain(&self.cluster).chain(&self.pattern).chain(event);
        let rewinds = self.existing == ExistingKeys::Rewind;
        let is_latest = self.point == Some(RequestedPoint::Latest);
        let faults = [
            (
                texts.any(|text| text.is_empty() || text.len() > TEXT_BYTES_MAX),
                "`backup`, `cluster`, `before` and `match` have 1 to 256 bytes",
            ),
            (rewinds && self.pattern.is_some(), "a rewind restores all keys: leave out `match`"),
            (rewinds && is_latest, "a rewind needs a fixed point: give `at` a time, or use `before`"),
            (self.users && self.rename_to.is_some(), "a database with another name gets no users"),
            (
                self.cluster.is_some() && (self.backup.is_some() || self.point.is_some() && !is_latest),
                "`cluster` excludes `backup`, `before` and a time: choose the cluster by `backup` alone",
            ),
        ];
        faults
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Ok(()), |(_, why)| Err(JobError::Invalid(why)))
    }
}

/// The kind of a job, with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobWork {
    /// A manual backup.
    Backup {
        /// The names of the databases; empty for all.
        databases: Vec<String>,
        /// Whether the node's master key encrypts it.
        encrypt: bool,
    },
    /// A restore.
    Restore(Box<RestoreRequest>),
}

/// Everything that a node needs to run a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRequest {
    /// An absolute path that all nodes share, or `s3://BUCKET/PREFIX`.
    pub destination: String,
    /// The limit in bytes per second; 0 for none.
    pub rate: u64,
    /// The work.
    pub work: JobWork,
}

impl JobRequest {
    /// The name of the database that the job writes; `None` for a backup.
    pub fn target_name(&self) -> Option<&str> {
        match &self.work {
            JobWork::Backup { .. } => None,
            JobWork::Restore(restore) => Some(restore.target_name()),
        }
    }

    pub(super) fn check(&self) -> Result<(), JobError> {
        if !is_destination(&self.destination) {
            return Err(crate::BackupChangeError::Destination.into());
        }
        match &self.work {
            JobWork::Backup { databases, .. } if databases.len() > DATABASES_MAX => {
                Err(JobError::Invalid("name at most 100 databases, or none for all"))
            }
            JobWork::Backup { databases, .. } => {
                Ok(databases.iter().try_for_each(|name| Database::check_name(name))?)
            }
            JobWork::Restore(restore) => restore.check(),
        }
    }
}
