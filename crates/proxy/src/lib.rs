//! What Redis clients speak to: the listener, the connections, and the commands answered without asking a shard.
//!
//! A connection is one task ([`connection`]): it reads, parses all complete commands, lets each through the gates
//! ([`gate`]), and either answers it here ([`local`]) or hands it to the shards. What all connections share is in
//! [`Shared`]: settings, the registry of clients, counters, and the view of the cluster.

mod audit;
mod clients;
mod cluster_view;
mod config;
mod connection;
mod databases;
mod entrance;
mod gate;
mod healing;
mod held_keys;
mod idempotency;
mod limiter;
mod local;
mod logins;
mod metrics;
mod observe;
mod output_limit;
mod pool;
mod positions;
mod pubsub;
mod readiness;
mod reads;
mod saving;
mod server;
mod session;
mod shared;
mod stats;
mod told;
mod tracking;
mod transaction;
mod users;
mod uses;
mod view;

pub use cluster_view::{
    ClusterView, Contents, Counted, FollowerState, FollowerView, KeyspaceStats, KnownScripts, Member,
    MemoryUse, Replication, ShardView, Summary, Topology,
};
pub use config::{OutputLimit, OutputLimits, Settings, StoredSettings, settings_page};
pub use connection::{Caller, Calls, Login, Unanswered};
pub use entrance::{Entrance, ListenerKind, ToldTopology};
pub use limiter::Allowance;
pub use meridian_router::ManageError;
pub use metrics::{CommandMetrics, DatabaseMetrics, LATENCY_LIMITS, ProcessMetrics};
pub use pool::Lease;
pub use positions::{SessionToken, TOKEN_BYTES};
pub use reads::NearReads;
pub use saving::Snapshot;
pub use server::{BindError, Server, ServerOptions, accept_any, listen, prepare};
pub use shared::{Identity, Shared};
pub use view::{GONE_AFTER, RouterView};
