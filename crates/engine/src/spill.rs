//! Encodes the keys of a *spilled* replica as the rows of an ordered tree, and reads them back.
//!
//! The tree is behind [`Rows`](meridian_topology::Rows), so the engine still does no I/O of its own. Where a key lies is a local
//! fact: `keyspace` hides it from commands. A *checkpoint* is a snapshot that writes the changed keys into the tree, and only the
//! rest of the state into its file. A *space* is one life of a numbered database in the tree; its number is never used again.
//!
//! A failed read is never an absent key. It unwinds to [`unless_unreadable`], and the engine answers nothing from then on.

mod checkpoint;
mod empty_cache;
mod fetch;
mod head;
mod read_ahead;
mod records;
pub(crate) mod row;
mod scratch;
mod sizes;
mod view;

pub(crate) use checkpoint::{ChangedKeys, write_rows};
pub use checkpoint::{Checkpoint, CheckpointChunk, Commit};
pub use empty_cache::{EmptyCache, MemoryTree};
pub use fetch::{Fetch, FetchedRows};
pub(crate) use head::SpaceHead;
pub use head::is_checkpoint;
pub(crate) use read_ahead::ReadAhead;
pub use records::SpilledRecords;
pub use scratch::{Overflow, ScratchCommit};
pub use sizes::StoredSizes;
pub(crate) use view::{FoundRow, Loan, Outline, View, unless_unreadable};
