//! Stores a node's on-disk state: the write-ahead log that all its groups share, snapshot files, the trees of
//! spilled replicas, the archive's spool, the data directory, and the keys that encrypt them.
//!
//! The crate is independent of Raft: a group is a number, and an entry is bytes with a term and an index. Data read
//! from disk is trusted only after its checksum is verified, and a write is acknowledged only after it is durable.

mod chunk;
mod directory;
pub mod durable;
mod envelope;
mod error;
mod keyring;
mod log;
mod read_only;
mod record_file;
mod reencrypt;
mod snapshot;
mod spill;
mod spool;
mod start;
mod tree;

pub use directory::{
    DataDir, Identity, LOG_FOLDER, SNAPSHOTS_FOLDER, SPOOL_FOLDER, TREES_FOLDER, make_private,
};
pub use envelope::Envelope;
pub use error::OpenError;
pub use keyring::{KeyState, Keyring, PLAIN};
pub use log::{
    Completions, Cut, ENTRY_BYTES_MAX, GroupLog, GroupState, Log, LogEntry, LogOptions, LogPosition,
    LogStats, Mark, Runner, SyncCallback,
};
pub use record_file::RecordFile;
pub use reencrypt::{ReencryptError, reencrypt};
pub use snapshot::{SnapshotFile, SnapshotReader, SnapshotWriter, Snapshots};
pub use spill::{Spill, Upkeep};
pub use spool::Spool;
pub use start::{GroupFilter, Inspection, Storage, StorageOptions, Verified};
pub use tree::{BLOCK_CACHE_BYTES, ScratchTree};
