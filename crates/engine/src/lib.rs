//! The deterministic keyspace of one shard: log entries in, replies and effects out.
//!
//! The crate is pure and synchronous: it has no I/O, no clock and no randomness of its own. The state after entry *n*
//! is a function of entries 1 to *n*; time and randomness come from an entry's header. `value` implements the data
//! types, and `family` the commands' syntax and replies. `keyspace` sits between them, and keeps expiry, counters,
//! snapshots and effects consistent.

mod archive;
mod budget;
mod chain;
mod changes;
mod digest;
mod dispatch;
mod durability;
mod effect;
mod engine;
pub mod entry;
mod eviction;
mod family;
mod fence;
mod follow;
mod idempotency;
mod indexes;
mod key_watch;
mod keyspace;
mod lazy_free;
mod legacy;
mod local;
mod observer;
mod random;
mod rdb;
mod real_time;
mod running;
mod scripts;
mod search;
mod session;
mod settings;
mod slot_move;
mod snapshot;
mod spill;
mod stats;
mod trace;
mod transaction;
mod trial;
#[expect(clippy::disallowed_methods, reason = "values measure and trim their own buffers")]
mod value;
mod verdict;

pub use archive::{
    ArchiveOrder, ArchiveScope, ArchiveSink, ArchiveState, ArchiveTarget, Branch, ChangeRun, FenceMark,
    Lineage, SinkFuture,
};
pub use budget::Allowance;
pub use changes::{
    ChangeArgs, ChangeBatch, ChangeRecord, CorruptChanges, DataChange, FeedError, FeedMerger, FeedPosition,
    FeedWait, KeyChange, RedisFeed, Replay, ReplayBase, ReplayError, ReplayStep,
};
pub use digest::{Digest, DigestPart, RUN_SLOTS};
pub use durability::{DurabilityOrder, DurabilityState};
pub use effect::{Effect, EventClass, KeyAt};
pub use engine::{
    Applied, Engine, ExpectedCost, ExportChunk, ExportHandle, ExportLost, ImportState, KeySize, LateReply,
    Moment, ReadError, ReadMode, ReadOutcome, SectionResult, SizeCursor, SlotMoveStep, Waiting,
};
pub use entry::CorruptEntry;
pub use eviction::{Evictor, MemoryLimit, Victim};
pub use family::scripting::place::{in_place_of_reads, runs_on_leader_alone};
pub use fence::{encode_fence, library_needs_valkey};
pub use indexes::{
    DocumentPin, DocumentView, Fetched, IndexedDatabase, Marks, PinKind, PinLost, Projection, ScanCursor,
    Version, check_json_paths,
};
pub use key_watch::is_resent;
pub use keyspace::{CacheTerms, CacheUse, MovingBytes, Size, narrow_hashes};
pub use lazy_free::LazyFree;
pub use meridian_script::sha1_hex;
pub use observer::{Observed, Observer};
pub use rdb::{
    Corrupt as PayloadError, Dialect, Plain, PlainArray, PlainConsumer, PlainField, PlainGroup, PlainJson,
    PlainMember, PlainPending, PlainProducers, PlainStream, RdbError, RdbFile, RdbItem,
};
pub use real_time::RealTime;
pub use running::RunningScripts;
pub use slot_move::{CopyPosition, SlotAssignment, SlotCopyError, SlotMoveOrder, SlotMoveReply};
pub use snapshot::{CorruptSnapshot, Restorer};
pub use spill::{
    Checkpoint, CheckpointChunk, Commit, EmptyCache, Fetch, FetchedRows, MemoryTree, Overflow, ScratchCommit,
    SpilledRecords, StoredSizes, is_checkpoint,
};
pub use stats::{CallCount, DatabaseFigures, DatabaseStats, KeyspaceStats, ScriptStats, Stats};
pub use trace::{CallTrace, TracedKey};
pub use value::bloom::BloomFilter;
pub use verdict::Verdict;

/// The bits of `notify-keyspace-events`.
pub use meridian_command::settings::events;
