//! The way of a command from a proxy to the shards and of the replies back.
//!
//! [`plan`] and [`merge`] are pure. A [`Link`] keeps the order and the exactly-once promise towards one shard: it sends
//! to whichever node leads, finds the leader again when that changes, and resends what has no answer. A peer carries the
//! requests of all links to one node over one stream.
//!
//! Exactly once: what goes through a shard's log carries (session, sequence); a link has one session, its
//! sequences are contiguous, and the shard answers a repeated one from memory. So resending is always safe.

mod all_shards;
mod call;
mod contact;
mod copies;
mod cross_slot;
mod databases;
mod detours;
pub mod limits;
mod link;
pub mod local;
pub mod merge;
mod near;
mod peer;
pub mod plan;
mod process_reports;
pub mod pubsub;
mod rates;
mod replan;
mod router;
mod served;
mod survey;
mod table;
mod told;
mod users;
mod view;

pub use meridian_proto::{
    exec::{
        HotKey, HotKeysOrder, HotKeysReport, HotKeysRequest, HotKeysUse, HotKeysWanted, KeyspaceStatistics,
        ShardStatistics,
    },
    meta::{DatabaseLoad, DatabaseUsage},
};
/// The statistics that a leader reports of its shard.
pub use rates::{Limited, Rates, Share};
pub use users::unconfirmed;

pub use all_shards::ForAll;
pub use call::{ShardCall, ShardReplies};
pub use copies::{CopyError, DatabaseCopy, DatabasePart};
pub use cross_slot::CrossSlot;
pub use databases::{ManageError, TOO_EARLY};
pub use link::{Awaited, Caches, Late, Link, Part, WaitFor, Waiter};
pub use router::{Router, RouterOptions};
pub use served::{Meter, Served};
pub use table::Table;
pub use users::UsersChanged;
