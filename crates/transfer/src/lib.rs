//! Moves data between meridian and other servers or programs.
//!
//! [`Import`] copies a file or a running server to a server and verifies the copy. [`ExportOutput`] writes a
//! database as an RDB file or as JSON Lines. [`VerifiedSnapshot`] reads these formats and append-only files, from disk or from
//! memory. [`FollowWriter`] applies the replication stream of a Redis. Nothing here prints: progress and notes go to a [`TransferReporter`].

mod bare_engine;
mod database;
mod equality;
mod error;
mod export;
mod file;
mod follow;
mod footprint;
mod import;
mod omissions;
mod scratch;
mod staging;

use std::sync::Arc;

pub use bare_engine::{BareCall, BareEngine, BareError};
pub use database::{DB_INDEX_COUNT, DatabaseError, DatabaseHandle};
pub use equality::{Difference, Tolerance, normalized};
pub use error::TransferError;
pub use export::{ExportFormat, ExportOutput, ExportReport, RdbConsumer};
pub use file::{
    DumpedKey,
    aof::{ReplaySetting, parse_aof_manifest},
    snapshot::{Inventory, VerifiedSnapshot},
};
pub use follow::{
    Crossings, EffectLog, FollowError, FollowPosition, FollowTarget, FollowWriter, FollowedKeys,
    changes_nothing, count_keys, followed_position,
};
pub use footprint::{FootprintMeter, Sampling, key_weight};
pub use import::building_commands;
pub use import::indexes::SearchIndexes;
pub use import::{Import, ImportCounts, ImportOptions, ImportReport, ImportSource};
pub use meridian_resp::Value as DatabaseReply;
pub use omissions::Omissions;
pub use scratch::{overflow_in, replay_memory_bytes};
pub use staging::name_in_slot;

/// Reads and writes the keys of running servers. Live migration shares this with import.
pub mod server {
    pub use crate::import::{
        guard::check_slots_at_rest,
        scan::{Fetched, KeyCount, KeyServer, PageScan, command_calls, contents, key_counts, libraries},
        values::{ReadKey, ValueReader},
        write::replace_keys,
    };
}

/// The progress of an import or export. Counts are keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferEvent {
    /// A line for the operator: the source, the target, a retry, or a key that was left out.
    Note(String),
    /// Keys that were read from the source.
    Copied { done: u64, total: u64 },
    /// Keys that were found equal in the target.
    Compared { done: u64, total: u64 },
}

/// The progress callback. It is called for every batch of keys, and must not block.
pub type TransferReporter = Arc<dyn Fn(TransferEvent) + Send + Sync>;
