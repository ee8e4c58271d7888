//! A node: the replicas it hosts and the services by which proxies and other nodes reach them.
//!
//! [`shard`] turns commands into log entries and replies, [`exec`] is the gRPC face of it. Around them: [`Node`] takes a
//! process from an empty directory into a cluster and down again; a [`Member`] follows the map, opens and closes replicas
//! as it says, announces where it is and reports what it leads. A [`MapWatcher`] only follows the map.

mod cluster_map;
mod consistency;
mod drills;
mod durable;
mod grpc;
mod health;
mod hot_keys;
mod lifecycle;
mod member;
mod migration;
mod node;
pub mod shard;
mod tasks;

pub use cluster_map::watcher::MapWatcher;
pub use consistency::Checker;
pub use drills::{Breakable, StopOrder};
pub use grpc::access::Secrets;
pub use grpc::exec;
pub use health::clock::{NodeClock, ClockStanding};
pub use health::status::Observer;
pub use member::{ClientListeners, Member};
pub use meridian_storage::Latency;
pub use node::{InitError, LogLimits, Node, NodeOptions, REBALANCE_AFTER, REPLACE_AFTER, StartError};
pub use shard::{Shard, Shards, WritePart};

/// The version of the program.
const VERSION: &str = env!("CARGO_PKG_VERSION");
