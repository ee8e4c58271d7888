//! The way of a command from a proxy to the shards and of the replies back.
//!
//! [`plan`] and [`merge`] are pure. A [`Link`] keeps the order and the exactly-once promise towards one shard: it sends
//! to whichever node leads, finds the leader again when that changes, and resends what has no answer. A peer carries the
//! requests of all links to one node over one stream.
//!
//! Exactly once: what goes through a shard's log carries (session, sequence); a link has one session, its
//! sequences are contiguous, and the shard answers a repeated one from memory. So resending is always safe.

mod all_shards;
mod auth_lease;
mod call;
mod databases;
mod export;
mod follower_read;
pub mod limits;
mod link;
pub mod local;
pub mod merge;
mod peer;
pub mod plan;
pub mod pubsub;
mod rate_shares;
mod redirect;
mod router;
mod stats;
mod table;
mod users;

pub use meridian_proto::{
    exec::{
        HotKey, HotKeysOrder, HotKeysReport, HotKeysRequest, HotKeysUse, HotKeysWanted, KeyspaceStatistics,
        ShardStatistics,
    },
    meta::{DatabaseLoad, DatabaseUsage},
};
/// The statistics that a leader reports of its shard.
pub use rate_shares::{RateLimited, RateShares, LimitShare};
pub use users::unconfirmed;

pub use all_shards::AllShardsCall;
pub use call::{ShardCall, ShardReplies};
pub use databases::{ManageError, TOO_EARLY};
pub use export::{DatabaseExportError, DatabaseExport, DatabasePart};
pub use link::{BlockedReplyFuture, ClientCaches, BlockedReply, Link, Part, WaitFor, Waiter};
pub use router::{Router, RouterOptions};
pub use stats::usage::{UsageMeter, ServedUsage};
pub use stats::warnings::CrossSlotWarnings;
pub use table::Table;
pub use users::UsersChanged;
