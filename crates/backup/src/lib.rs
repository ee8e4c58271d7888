//! Backups of databases, in a folder or in S3.
//!
//! A backup has one RDB file per database and a [`Manifest`]. The manifest is written last, so a backup without one is
//! incomplete. Data moves through a router of the cluster ([`BackupCluster`]), so no Redis client or password is needed.
//! Nothing here prints: progress and notes go to the [`BackupReporter`] of the [`BackupStore`].

mod cluster;
mod create;
mod error;
mod manifest;
mod progress;
mod read;
mod restore;
mod store;
mod throttle;
mod verify;

pub use cluster::{BackupCluster, select_databases};
pub use create::create;
pub use error::BackupError;
pub use manifest::{Manifest, ManifestError, SavedDatabase, SavedSettings, SavedUser};
pub use progress::{BackupEvent, BackupReporter};
pub use restore::{Restore, RestoreCounts, RestoreOptions, RestoreTask, RestoredDatabase, RestoredUsers};
pub use store::{BackupState, BackupStore, ListedBackup, RETRY_TIMEOUT_MAX, StoredBackup};
pub use throttle::ByteThrottle;
pub use verify::verify;
