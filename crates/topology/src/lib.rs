//! Defines the types that all crates share: identifiers, slots and the cluster map.
//!
//! Pure data, no I/O. Each concept is defined once here: [`Slot`], [`ShardId`], [`NodeId`], [`Region`], [`Zone`],
//! [`Epoch`], [`DatabaseId`].

mod administrators;
mod allow_list;
mod authors;
mod auto_spread;
mod backups;
mod billing;
mod copy_on_write;
mod cross_shard;
mod database;
mod database_table;
mod durability;
mod endpoint;
mod fence;
mod format;
mod id;
mod id_map;
mod jobs;
mod live_migration;
mod manage;
mod map;
mod measured;
mod memory_limit;
mod month;
mod mutes;
mod owned_bytes;
mod page;
mod placement;
mod reads;
mod recording;
mod restore_mark;
mod revocations;
mod rows;
mod runs;
mod scaling;
mod settings;
mod slot;
mod slot_map;
mod slot_move;
mod slot_sizes;
pub mod units;
mod user_table;
mod users;

pub use administrators::{AdminRole, Administrator, AdministratorChange, AdministratorError, Administrators};
pub use allow_list::{AllowList, AllowListError};
pub use authors::{Author, AuthorError, Dependent};
pub use auto_spread::{AutoSpread, ClientLatency, DatabaseScaling, Probation, SlotTarget};
pub use backups::{
    BackupChange, BackupChangeError, BackupJob, BackupOutcome, BackupRecord, BackupResult, BackupSchedule,
    Backups, Creation, DestinationCheck, DestinationSurvey, FormerDestination, RestorableRange, Retention,
    TestedBackup,
};
pub use billing::{Consumption, GB, InvalidMoney, Money, Prices, is_label};
pub use copy_on_write::CopyOnWrite;
pub use cross_shard::CrossShard;
pub use database::{ChangeDatabaseError, Database, Limits};
pub use database_table::{DATABASES_MAX, DatabaseTable, LABELLED_DATABASES_MAX};
pub use durability::{Durability, ShardDurability, WriteLoss};
pub use endpoint::{Endpoint, EndpointError, EndpointProtocol, RegionEndpoints, UrlHost};
pub use fence::{DatabaseMode, Fence, ServerVersion};
pub use format::{Feature, Format, TooOld, UpgradeIncomplete, WrittenFormat};
pub use id::{ClusterId, DatabaseId, Epoch, NodeId, ParseClusterIdError, Region, ShardId, Zone};
pub use id_map::{IdMap, NumericId};
pub use jobs::{
    AttemptEnd, ExistingKeys, Job, JobAttempt, JobChange, JobError, JobId, JobOutcome, JobPhase, JobProgress,
    JobReport, JobRequest, JobResult, JobTarget, JobWork, JobWorker, RequestedPoint, RestoreRequest,
};
pub use live_migration::{
    LiveChange, LiveMethod, LiveMigration, LiveMigrationError, LiveProgress, LiveRunner, LiveStep, LiveStream,
};
pub use manage::{DataSize, DatabaseChange, ListedDatabase, Traffic};
pub use map::{ClusterMap, NODES_MAX, NodeInfo, NodeState, ReplicaRole, ShardInfo};
pub use measured::Measured;
pub use memory_limit::WHOLE_QUOTA;
pub use month::{HOUR_MS, InvalidMonth, Month};
pub use mutes::{Mute, MuteChange, MuteError};
pub use owned_bytes::OwnedBytes;
pub use page::DatabasePage;
pub use placement::{Placement, PlacementError, SHARED_DATABASES_MAX, Survive};
pub use reads::{ParseReadLevelError, ReadLevel};
pub use recording::Recording;
pub use restore_mark::{RestoreIntent, RestoreMark, RestoreStage};
pub use revocations::Revocations;
pub use rows::{RowChange, RowIter, RowKey, RowRange, Rows};
pub use runs::{SlotRuns, are_all_slots, are_valid_ranges, have_slot, other_slots, slot_count};
pub use scaling::{
    BUSY_PERMILLE_MAX, NODE_MEMORY_PERMILLE_MAX, NodeCapacity, ParseScalingModeError, Relocation,
    SHARD_MEMORY_PERMILLE_MAX, Scaling, ScalingMode, ShardScaling, Weight, permille,
};
pub use settings::{
    ClusterSetting, ClusterSettings, InvalidSetting, REBALANCE_AFTER, REPLACE_AFTER, TRACE_ONE_IN,
};
pub use slot::{SLOT_COUNT, Slot, hash_tag, slot_of};
pub use slot_map::{SlotMap, SlotRange};
pub use slot_move::{SlotMove, SlotMoveError, SlotOwner, all_slots};
pub use slot_sizes::{SIZED_SLOTS, bytes_in, sized_runs};
pub use user_table::UserTable;
pub use users::{ChangeUsersError, DEFAULT_USER, Token, User, UserChange};
