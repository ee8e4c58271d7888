//! Writes and stores snapshots, and sends them to replicas that are too far behind to catch up from the log.
//!
//! A file holds the state machine's chunks, each prefixed with its length, split into blocks of equal size. An
//! interrupted transfer resumes at the next block.

mod build;
mod expanded;
mod frames;
mod receive;
mod send;
mod store;

pub(crate) use build::SnapshotBuilder;
pub(crate) use receive::{offered, receive};
pub(crate) use send::send;
pub(crate) use store::{SnapshotHandle, SnapshotStore};

/// The length that the offer of a checkpoint states, because nobody knows it before the end.
const UNKNOWN_LENGTH: u64 = u64::MAX;

/// A file's data is in blocks of this size; one block is one message.
const BLOCK_BYTES: usize = 256 << 10;
