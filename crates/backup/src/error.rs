//! The errors of backups.

use meridian_router::DatabaseExportError;
use meridian_topology::NodeId;
use tokio_util::sync::CancellationToken;

use crate::format_time;

/// Why an operation on a backup failed. The text is the complete message for the user.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The destination, an `AWS_*` variable or the name of a database cannot be used. Nothing was written.
    #[error("{0}")]
    Invalid(String),
    /// A request to the folder or bucket failed.
    #[error("{path}: {reason}")]
    Store { path: String, reason: String },
    /// The store has no such backup, or no complete one.
    #[error("{path}: {reason}")]
    NoBackup { path: String, reason: &'static str },
    /// The destination has no archive. `of` is empty, or names the database that lacks one.
    #[error(
        "{path}: there is no archive{of}. It begins with the first backup after `meridian backup schedule --archive`"
    )]
    NoArchive { path: String, of: String },
    /// A backup into the schedule's destination needs the schedule's master key, which has this id.
    #[error("the schedule encrypts this destination, and the key file lacks its backup key {0}")]
    LacksKey(String),
    /// The manifest of the newest backup cannot be read. An older backup is never taken instead.
    #[error("{0}; this is the newest backup. To use an older one, add its name from `meridian backup list`")]
    NewestUnreadable(Box<BackupError>),
    /// Another backup began in the same second.
    #[error("the backup {0} was begun a moment ago: try again")]
    NameTaken(String),
    /// A file differs from its entry in the manifest, or is not a valid RDB file.
    #[error("{file} of the backup {backup} is damaged: {reason}")]
    Damaged { backup: String, file: String, reason: String },
    /// A segment of the archive is damaged, or cannot be encoded. `path` is relative to the destination.
    #[error("{path}: {cause}")]
    Segment { path: String, cause: crate::SegmentError },
    /// The archive does not lead to this time. All times are Unix milliseconds; the other two are the nearest that work.
    #[error(
        "the database \"{database}\" cannot be restored to {}: {reason}; {}",
        format_time(*time_ms),
        nearest(*earlier_ms, *later_ms)
    )]
    Unrestorable {
        database: String,
        time_ms: u64,
        reason: String,
        earlier_ms: Option<u64>,
        later_ms: Option<u64>,
    },
    /// The archive's changes do not fit the backup or each other.
    #[error("the archive cannot be replayed: {0}")]
    Replay(#[from] meridian_engine::ReplayError),
    /// Encryption has failed.
    #[error(transparent)]
    Cipher(#[from] meridian_cipher::Error),
    /// A scheduled backup was completed without databases that could not be copied.
    #[error(
        "the backup {backup} lacks these databases, which could not be copied: {}. `meridian backup status` names the last \
         good backup of each; select the others with --db",
        databases.join(", ")
    )]
    Partial { backup: String, databases: Vec<String> },
    /// The file that a backup is exported to cannot be written.
    #[error("the export cannot be written: {0}")]
    Output(std::io::Error),
    /// The thread that parses a file has panicked.
    #[error(transparent)]
    Parser(#[from] tokio::task::JoinError),
    /// The saved settings of a database are invalid, or need a later version.
    #[error("the settings of the database \"{database}\" cannot be restored: {reason}")]
    Settings { database: String, reason: String },
    /// A user or a setting of a database cannot be restored.
    #[error("the database \"{database}\" cannot be restored whole: {reason}")]
    Incomplete { database: String, reason: String },
    /// The database to restore into has keys, and replacing them was not allowed.
    #[error(
        "the database \"{database}\" has {keys} keys: restore it under another name with --as, add only absent keys with \
         --missing, overwrite keys of the same names with --replace, or empty it first with --rewind"
    )]
    NotEmpty { database: String, keys: u64 },
    /// Some shards of the database to restore into are abandoned and others are not, and replacing keys was not allowed.
    #[error(
        "the database \"{database}\" has lost only some of its shards: restore it under another name with --as, or let keys \
         of the backup replace those of the same names with --replace"
    )]
    PartlyLost { database: String },
    /// The database to restore into is closed, because a restore is running or was interrupted.
    #[error(
        "the database \"{database}\" is closed by a restore that has not finished, and may have keys of clients: repeat that restore, or add --rewind"
    )]
    Closed { database: String },
    /// The restored keys would exceed the quota of an existing database. Both sizes are in bytes.
    #[error(
        "with these keys a shard of the database \"{database}\" needs about {needed} bytes, but it is limited to {limit}: raise \
         its quota with `meridian db alter {database}`"
    )]
    TooLarge { database: String, needed: u64, limit: u64 },
    /// The database was closed or opened between the checks and the restore.
    #[error(
        "another restore or migration has begun on the database \"{database}\" since the checks; nothing was restored"
    )]
    Overtaken { database: String },
    /// The restored keys would leave a node too little of its memory. Both sizes are in bytes.
    #[error(
        "with the keys of \"{database}\" node {node} needs about {needed} bytes, but its memory, `maxdata` or `maxmemory` is {limit}, of which \
         a restore leaves a twentieth free: raise `maxdata` or `maxmemory` with CONFIG SET, or add nodes"
    )]
    NodeTooSmall { database: String, node: NodeId, needed: u64, limit: u64 },
    /// An administrative call failed.
    #[error(transparent)]
    Admin(#[from] meridian_admin::AdminError),
    /// Every attempt to copy a database failed.
    #[error("{label}: {cause}")]
    Export { label: String, cause: DatabaseExportError },
    /// A shard stays unavailable, or sends an unexpected reply.
    #[error("{0}")]
    Shard(String),
    /// A key was not written, or the outcome of its write is unknown.
    #[error("the key \"{}\" was not restored: {reason}", key.escape_ascii())]
    Key { key: Vec<u8>, reason: String },
    /// A shard rejected a function library.
    #[error("a function library was not restored: {0}")]
    Library(String),
    /// The database was dropped during the restore.
    #[error("the database was dropped meanwhile")]
    DatabaseDropped,
    /// The caller cancelled the operation.
    #[error("interrupted")]
    Interrupted,
    /// Creating a backup failed, and so did removing its files.
    #[error("{cause}; the partial backup could not be removed: {cleanup}")]
    NotRemoved { cause: Box<BackupError>, cleanup: Box<BackupError> },
    /// The checks before a restore have found damage, or too little memory.
    #[error("{0}; nothing was restored")]
    NothingRestored(Box<BackupError>),
    /// The restore of a database failed after it had begun.
    #[error("{database}: {cause}; {remedy}")]
    PartlyRestored { database: String, cause: Box<BackupError>, remedy: &'static str },
}

impl BackupError {
    /// Whether the checks before a restore have found its source damaged, so that an older one may still work.
    pub fn is_damage(&self) -> bool {
        let BackupError::NothingRestored(cause) = self else { return false };
        matches!(**cause, BackupError::Damaged { .. } | BackupError::Segment { .. } | BackupError::Replay(_))
    }
}

fn nearest(earlier_ms: Option<u64>, later_ms: Option<u64>) -> String {
    match [earlier_ms, later_ms].map(|time_ms| time_ms.map(format_time)) {
        [Some(earlier), Some(later)] => format!("the nearest times that work are {earlier} and {later}"),
        [Some(time), None] | [None, Some(time)] => format!("the nearest time that works is {time}"),
        [None, None] => "no other time works yet, only a restore of a backup".to_owned(),
    }
}

/// Runs `work`, or fails with [`BackupError::Interrupted`] once `stop` is cancelled.
pub(crate) async fn interruptible<T>(
    stop: &CancellationToken,
    work: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, BackupError> {
    stop.run_until_cancelled(work).await.unwrap_or(Err(BackupError::Interrupted))
}
