//! Defines the requests with which administrators manage databases, and the listings that they get back.

use std::collections::BTreeMap;

use crate::{
    AdministratorChange, BackupChange, Database, DatabaseId, Feature, Fence, Format, Limits, LiveChange,
    Measured, MuteChange, Placement, ReadLevel, Region, RegionEndpoints, UserChange,
};

/// A change that the meta group applies or rejects atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseChange {
    /// Creates a database with its initial users.
    Create {
        /// The name of the database.
        name: String,
        /// The quotas of the database.
        limits: Limits,
        /// The initial users. Their revisions are ignored.
        users: Vec<UserChange>,
        /// Where the database's replicas should be.
        placement: Placement,
        /// The number of exclusive shards; 0: the database shares a shard.
        spread: u32,
        /// The default read level.
        reads: ReadLevel,
        /// The database begins closed, for a restore.
        closed: bool,
        /// Its total memory limit [is divided by size](Database::divides_quota_by_size) without an automatic spread.
        quota_by_size: bool,
        /// The restore that fills it. Only with `closed`.
        restore: Option<Box<crate::RestoreIntent>>,
    },
    /// Changes the fields that are set, unless the database's revision has changed since it was read.
    Alter {
        /// The name of the database.
        name: String,
        /// The id and [revision](Database::revision) that the change is based on.
        seen: (DatabaseId, u64),
        /// Replaces all limits.
        limits: Option<Limits>,
        /// The new default read level.
        reads: Option<ReadLevel>,
        /// The new placement and number of exclusive shards.
        placement: Option<(Placement, u32)>,
    },
    /// Accepts data loss: reassigns the database's slots on abandoned shards to empty shards.
    AcceptLoss {
        /// The name of the database.
        name: String,
    },
    /// Changes the placement of a database.
    SetPlacement {
        /// The name of the database.
        name: String,
        /// Replaces the whole placement.
        placement: Placement,
        /// The number of exclusive shards; 0: the database shares a shard.
        spread: u32,
    },
    /// Replaces the limits of a database.
    SetLimits {
        /// The name of the database.
        name: String,
        /// The complete new limits.
        limits: Limits,
    },
    /// Changes the mode of a database, unless that has changed since it was read.
    SetFence {
        /// The database.
        database: DatabaseId,
        /// The token of the fence that the change is based on.
        seen: u64,
        /// The new fence, with a higher token.
        fence: Fence,
        /// The restore that sets it.
        restore: Option<crate::RestoreMark>,
    },
    /// Records that the command with this [request](crate::RestoreMark::request) has restored all its databases.
    EndRestore(u64),
    /// Changes the live migration of a database, unless that has changed since it was read.
    Live {
        /// The database.
        database: DatabaseId,
        /// The revision of the migration that the change is based on; 0 if there is none.
        seen: u64,
        /// The change.
        change: LiveChange,
    },
    /// Drops a database permanently.
    Drop {
        /// The name of the database.
        name: String,
    },
    /// Begins or extends the [recording](crate::Recording) of a database.
    Record {
        /// The database.
        database: DatabaseId,
        /// The recording lasts at least this long from now.
        seconds: u32,
    },
    /// Creates, changes and removes users.
    Users {
        /// The database that the users belong to.
        database: DatabaseId,
        /// The changes, which are applied atomically.
        changes: Vec<UserChange>,
    },
    /// Creates users that are removed when an [author](crate::Author) of this change is revoked.
    DependentUsers {
        /// The database that the users belong to.
        database: DatabaseId,
        /// The new users.
        changes: Vec<UserChange>,
    },
    /// Changes the cluster's administrator tokens or revoked certificates.
    Administrators(AdministratorChange),
    /// Changes the backup schedule, or ends one of its jobs.
    Backups(BackupChange),
    /// Requests a backup or a restore, or changes its state.
    Job(crate::JobChange),
    /// Names the cluster; an empty name removes it.
    ClusterName(String),
    /// Changes one of the [`ClusterSettings`](crate::ClusterSettings).
    Setting {
        /// The name of the setting.
        name: String,
        /// `None` removes it.
        value: Option<String>,
    },
    /// Mutes a check, or ends that.
    Mute(MuteChange),
    /// Sets the scaling mode.
    Scaling(crate::ScalingMode),
    /// Replaces or removes the price list.
    Prices(Option<crate::Prices>),
    /// Replaces the public endpoints of a region.
    Endpoints {
        /// The region.
        region: Region,
        /// The new endpoints. Without any, those of the region are removed.
        endpoints: RegionEndpoints,
    },
}

impl DatabaseChange {
    /// Maximum number of attempts for a change that conflicts with concurrent ones. In each round one of them
    /// succeeds.
    pub const ATTEMPTS: usize = 32;

    /// The first format in which every node stores all of this change. An older node would reject the change, or silently
    /// drop a part of it.
    pub fn format(&self) -> Format {
        match self {
            DatabaseChange::Backups(BackupChange::HandOver(_) | BackupChange::Release(_)) => {
                Feature::ArchiveHandovers.format()
            }
            DatabaseChange::Backups(BackupChange::Schedule(Some(schedule))) if schedule.declines_key => {
                Feature::DeclinedEncryption.format()
            }
            // A move with a lost shard holds an older format back until the loss is accepted.
            DatabaseChange::AcceptLoss { .. } => Feature::LossRecovery.format(),
            _ => Format::PREVIOUS,
        }
    }
}

/// The traffic of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The number of commands.
    pub commands: u64,
    /// Bytes of commands.
    pub input_bytes: u64,
    /// Bytes of replies.
    pub output_bytes: u64,
}

/// The size of one replica of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataSize {
    /// The number of keys.
    pub keys: u64,
    /// Bytes of memory that the data takes, or would take if none of it were cold.
    pub memory_bytes: u64,
    /// The part of that which the leaders have in memory.
    pub resident_bytes: u64,
    /// The keys that the leaders have read from disk since their replicas were opened.
    pub disk_reads: u64,
    /// Bytes on disk: the database's keys in the latest snapshots, and its commands in the logs after them.
    pub storage_bytes: u64,
}

/// A database with its usage, summed over all processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedDatabase {
    /// The id of the database.
    pub id: DatabaseId,
    /// The database's entry in the cluster map.
    pub database: Database,
    /// Currently open connections.
    pub connections: u64,
    /// Commands in the last second.
    pub rate: u64,
    /// Its size, as the leaders of its shards have reported it.
    pub size: Measured<DataSize>,
    /// Traffic since the database was created.
    pub total: Traffic,
    /// Traffic since midnight UTC.
    pub today: Traffic,
    /// When each user was last active, in Unix milliseconds, accurate to a minute.
    pub last_used_ms: BTreeMap<Vec<u8>, u64>,
}

impl ListedDatabase {
    /// A size for buffers and progress displays, to which 0 means that there is no estimate. Not for reports.
    pub fn estimated_size(&self) -> DataSize {
        self.size.value().unwrap_or_default()
    }
}
