//! The progress callback of backups.

use std::sync::Arc;

/// The progress of an operation on a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupEvent<'a> {
    /// A line for the operator, such as a retry or a skipped backup.
    Note(&'a str),
    /// A database is being backed up. `label` is its name and position, as in `shop (2 of 3)`; `total` is an estimate.
    Copied { label: &'a str, keys: u64, total: u64, bytes: u64 },
    /// The file of a database is being verified. The counts span all databases.
    Verified { database: &'a str, keys: u64, total: u64 },
    /// The archive of a database is being replayed. The counts are of the bytes of its backup and its segments.
    Replayed { database: &'a str, bytes: u64, total: u64 },
    /// A database is being restored.
    Restored { database: &'a str, keys: u64, total: u64 },
}

/// Receives [`BackupEvent`]s. The callback is called for every batch of keys, and must not block.
#[derive(Clone, derive_more::Debug)]
#[debug("BackupReporter")]
pub struct BackupReporter(Arc<dyn Fn(BackupEvent<'_>) + Send + Sync>);

impl BackupReporter {
    /// Wraps a callback.
    pub fn new(callback: impl Fn(BackupEvent<'_>) + Send + Sync + 'static) -> BackupReporter {
        BackupReporter(Arc::new(callback))
    }

    pub(crate) fn report(&self, event: BackupEvent<'_>) {
        (self.0)(event);
    }

    pub(crate) fn note(&self, line: &str) {
        self.report(BackupEvent::Note(line));
    }
}
