//! Sends the changes of a database to a Redis or Valkey.
//!
//! A [`Feed`] reads a database's change records from the nodes, and merges them into one stream of commands. A
//! [`ReplicaStream`] sends a [`FullSync`] and then that stream to a replica, as the proxy does for PSYNC. [`WayBack`] keeps the
//! former source of a migration up to date, as its master or as its client.

mod feed;
mod full_sync;
mod link;
mod stream;
mod way_back;

pub use feed::{Feed, FeedFailure, FeedHead};
pub use full_sync::FullSync;
pub use link::{Acks, LinkError, ReplicaConfig, ReplicaSink, ReplicationPoint};
pub use meridian_engine::Dialect;
pub use stream::{ReplicaStream, StreamMemory};
pub use way_back::{
    ClientOptions, Connect, MasterOptions, ServerKind, WayBack, WayBackError, WayBackOptions, WayBackStatus,
    is_bookkeeping_key,
};
