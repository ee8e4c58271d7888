//! Routes commands from a proxy to the shards, and their replies back.
//!
//! [`plan`] and [`merge`] are pure. A [`Link`] guarantees ordering and exactly-once execution towards one shard: it
//! sends to the current leader, finds the new one after a failover, and resends unanswered commands. A peer
//! multiplexes the requests of all links to one node over one stream.
//!
//! Exactly once: every command that goes through a shard's log carries a (session, sequence) pair. A link has one
//! session with contiguous sequence numbers, and the shard answers a duplicate from its reply cache. So resending is
//! always safe.

mod all_shards;
mod call;
mod changes;
mod deadline;
mod export;
mod follower_read;
pub mod late_stops;
mod leader_search;
pub mod limits;
mod link;
pub mod local;
pub mod merge;
mod peer;
mod peer_table;
pub mod plan;
pub mod pubsub;
mod rate_shares;
mod rdb_stream;
mod redirect;
mod router;
mod scripts;
pub mod search;
mod settings;
pub mod shares;
mod stats;
mod table;
mod transaction;

pub use all_shards::AllShardsCall;
pub use call::{ShardCall, ShardReplies};
pub use changes::{ChangesError, LastChange, RecordedDatabase, ShardChanges};
pub use deadline::{DEADLINE_PASSED, with_deadline};
pub use export::{DatabaseExport, DatabaseExportError, DatabasePart, ExportOptions, ShardPosition};
pub use link::{BatchPart, BlockedReply, BlockedReplyFuture, ClientCaches, Link, PartWaiter, WaitFor};
pub use meridian_proto::{
    exec::{
        HotKey, HotKeysOrder, HotKeysReport, HotKeysRequest, HotKeysUse, HotKeysWanted, KeyspaceStatistics,
        ShardStatistics,
    },
    meta::{DatabaseLoad, DatabaseUsage},
};
pub use peer_table::{LEASE_DURATION, PeerTable};
pub use rate_shares::{LimitShare, RateLimited, RateShares};
pub use rdb_stream::RdbStream;
pub use router::{Router, RouterOptions};
pub use scripts::CachedScript;
pub use settings::SettingValues;
pub use stats::activity::ActivityOutbox;
pub use stats::load_report::{LoadReporter, ShardSizes};
pub use stats::usage::{ServedUsage, UsageMeter};
pub use stats::usage_relay::{RelayedUsage, push_usage};
pub use stats::warnings::CrossSlotWarnings;
pub use table::RoutingTable;
pub use transaction::{
    DatabaseCounts, FoundElements, TransactionCounts, Turn, host_link, is_export_lock, needs_several_shards,
};
