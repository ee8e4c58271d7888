//! Backups of databases, in a folder or in S3.
//!
//! A backup has one RDB file per database and a [`Manifest`]. The manifest is written last, so a backup without one is
//! incomplete. Data moves through a router of the cluster ([`BackupCluster`]), so no Redis client or password is needed.
//! [`run_job`] makes one backup of the schedule: it also tests every copy, and prunes. [`run_attempt`] runs a requested job.
//! A [`RestorePoint`] combines a backup with the archive of changes.
//! Nothing here prints: progress and notes go to the [`BackupReporter`] of the [`BackupStore`].

mod archive;
mod choose;
mod cluster;
mod config;
mod contents;
mod create;
mod divergence;
mod encryption;
mod error;
mod job;
mod keys;
mod manifest;
mod name;
mod pace;
mod point;
mod probe;
mod progress;
mod prune;
mod read;
mod requested;
mod restore;
mod restore_test;
mod store;
mod throttle;
mod verify;
mod watch;

pub use archive::{
    ARCHIVE_FOLDER, ArchiveChange, ArchiveEvent, ArchiveObject, ArchiveWriter, ArchivedFence, Block,
    DatabaseBlocks, DescribedDatabase, ListedObject, SegmentError, SegmentIndex,
};
pub use choose::{BackupIndex, by_backup, choose_backups, is_backup_name};
pub use cluster::{BackupCluster, SavedCluster, select_databases};
pub use contents::{ClusterContents, KnownDatabase};
pub use create::create;
pub use error::BackupError;
pub use job::run_job;
pub use keys::{KeyRotation, rotate_keys};
pub use manifest::{
    Manifest, ManifestError, SavedDatabase, SavedEncryption, SavedSettings, SavedShard, SavedUser,
};
pub use meridian_admin::time::{format_time, parse_time};
pub use meridian_topology::ExistingKeys;
pub use name::creation_name;
pub use point::{
    DatabaseEvent, EventId, EventKind, PointFinder, PointInTime, RestorePoint, Wanted, keys_at, list_events,
};
pub use probe::probe;
pub use progress::{BackupEvent, BackupReporter};
pub use prune::{Pruned, Surveyor, check_destination, prune, while_protected};
pub use requested::run_attempt;
pub use restore::{
    KeySource, NodeBytes, Reservations, Restore, RestoreCounts, RestoreOptions, RestoreTask,
    RestoredDatabase, RestoredSettings, RestoredUsers, admit_keys, end_restore, outdated_run_ms,
    request_hash, restored_earlier, write_credit,
};
pub use store::{BackupState, BackupStore, Damage, ListedBackup, RETRY_TIMEOUT_MAX, StoredBackup};
pub use throttle::ByteThrottle;
pub use verify::{export, verify};
pub use watch::watch_destination;
