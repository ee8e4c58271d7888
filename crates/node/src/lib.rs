//! Implements a node: the replicas that it hosts, and the services through which proxies and other nodes reach them.
//!
//! [`shard`] turns commands into log entries and replies, and [`exec`] exposes it over gRPC. [`Node`] takes a process
//! from an empty directory into a cluster, and shuts it down. A [`Member`] follows the cluster map, opens and closes
//! replicas accordingly, announces its address and sends heartbeats. A [`MapWatcher`] only follows the map.

mod activity;
mod archiver;
mod cluster_map;
mod consistency;
mod drills;
mod encryption;
mod grpc;
mod health;
mod hot_keys;
mod lifecycle;
mod member;
mod node;
mod profile;
pub mod shard;
mod slot_move;
mod storage;
mod tasks;

pub use archiver::ARCHIVE_INTERVAL;
pub use cluster_map::{file::peek_data, watcher::MapWatcher};
pub use consistency::Checker;
pub use drills::{FaultHooks, StopOrder};
pub use grpc::access::Secrets;
pub use grpc::exec;
pub use health::clock::{ClockStanding, NodeClock};
pub use health::monitor::SettingTest;
pub use health::status::NodeObserver;
pub use member::{BackupBrowser, BackupProbe, BackupRunner, ClientListeners, JobRunner, Member, SpoolUsage};
pub use meridian_storage::Keyring;
pub use node::{InitError, LogLimits, Node, NodeOptions, PreparedNode, StartError};
pub use shard::CacheSize;
pub use shard::{Shard, Shards, WriteStage, backlog::NodeBacklogs};

/// The version of the program.
const VERSION: &str = env!("CARGO_PKG_VERSION");
pub use shard::search::IndexState;
