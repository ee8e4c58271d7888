//! A node: the replicas it hosts and the services by which proxies and other nodes reach them.
//!
//! [`shard`] turns commands into log entries and replies, [`exec`] is the gRPC face of it. Around them: [`Node`] takes a
//! process from an empty directory into a cluster and down again; a [`Member`] follows the map, opens and closes replicas
//! as it says, announces where it is and reports what it leads. A [`Follower`] only follows the map.

mod access;
mod admin;
mod cache;
mod clock;
mod cluster_id;
mod conditions;
mod consistency;
mod copies;
mod dismissal;
mod drills;
mod durable;
pub mod exec;
mod follow;
mod follower;
mod format;
mod founding;
mod gate;
mod guard;
mod hosting;
mod hot_keys;
mod known;
mod losses;
mod member;
mod moves;
mod newest;
mod node;
mod notify;
mod peers;
mod proxies;
mod pubsub;
mod regroup;
mod report;
mod revival;
pub mod shard;
mod status;
mod tasks;

pub use access::Secrets;
pub use clock::{NodeClock, Standing};
pub use consistency::Checker;
pub use drills::{Breakable, StopOrder};
pub use follower::Follower;
pub use member::{ClientListeners, Member};
pub use meridian_storage::Latency;
pub use node::{InitError, LogLimits, Node, NodeOptions, REBALANCE_AFTER, REPLACE_AFTER, StartError};
pub use shard::{Shard, Shards, WritePart};
pub use status::Observer;

/// The version of the program.
const VERSION: &str = env!("CARGO_PKG_VERSION");
