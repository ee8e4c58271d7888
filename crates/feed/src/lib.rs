//! Sends the changes of a database to a Redis or Valkey.
//!
//! A [`Feed`] reads a database's change records from the nodes, and merges them into one stream of commands. A
//! [`ReplicaStream`] sends a [`FullSync`] and then that stream to a replica, as the proxy does for PSYNC.

mod feed;
mod full_sync;
pub mod link;
mod memory;
mod stream;

pub use feed::{Feed, FeedFailure, FeedHead};
pub use full_sync::FullSync;
pub use link::{Acks, LinkError, ReplicaConfig, ReplicaSink, ReplicationPoint};
pub use memory::StreamMemory;
pub use meridian_engine::Dialect;
pub use stream::ReplicaStream;
