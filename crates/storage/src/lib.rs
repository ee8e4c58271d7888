//! Stores a node's on-disk state: the write-ahead log that all its groups share, snapshot files, and the data
//! directory.
//!
//! The crate is independent of Raft: a group is a number, and an entry is bytes with a term and an index. Data read
//! from disk is trusted only after its checksum is verified, and a write is acknowledged only after it is durable.

mod directory;
mod error;
mod log;
mod snapshot;

pub use directory::{DataDir, Identity, make_private};
pub use error::OpenError;
pub use log::{
    Completions, ENTRY_BYTES_MAX, GroupLog, GroupState, Latency, Log, LogEntry, LogOptions, LogPosition,
    LogStats, Mark, Runner, SyncCallback, Times,
};
pub use snapshot::{SnapshotFile, SnapshotReader, SnapshotWriter, Snapshots};
