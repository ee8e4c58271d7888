//! Serves Redis clients: listeners, connections, and the commands that are answered without a shard.
//!
//! Each connection is one task ([`connection`]). It reads from the socket, parses all complete commands, runs the
//! admission checks on each ([`admission`]), and either answers it locally ([`commands`]) or routes it to the shards.
//! Shared state lives in [`ProcessState`] (settings, the router) and in one [`DatabaseState`] per database (users,
//! clients, channels, counters).

mod acceptor;
mod admission;
mod attempts;
mod auth;
mod clients;
mod cluster;
mod commands;
mod config;
mod connection;
mod follower_read;
mod idempotency;
mod listener;
mod pubsub;
mod replicas;
mod saving;
mod server;
mod session;
mod socket_options;
mod state;
mod stats;
mod tracking;
mod transaction;
mod trusted_proxies;

pub use acceptor::{ClientAcceptor, ErrorEncoder, IncomingClient, without_proxy_header};
pub use admission::quota::QuotaAllowance;
pub use admission::rejection::Rejection;
pub use cluster::router_view::{REPLICA_TIMEOUT, RouterView};
pub use cluster::view::{
    AdvertisedNode, AdvertisedRange, ClusterSummary, ClusterView, HoldingNode, KeyspaceContents,
    KeyspaceTotals, LeaderCounters, ListedReplica, ListedReplicaState, MemoryUse, Replication, ScriptTotals,
    ShardView, Topology,
};
pub use commands::ProcessStats;
pub use config::{OutputLimit, OutputLimits, ProcessSettings, StoredSettings, settings_page};
pub use connection::{CallError, Caller, Calls, LoginOutcome, MessagesEnd};
pub use follower_read::counters::FollowerReadStats;
pub use follower_read::session_token::{SessionToken, TOKEN_BYTES};
pub use listener::{AdvertisedTopology, Listener, ListenerKind};
pub use meridian_proto::samples::LATENCY_LIMITS;
pub use server::{BindError, RespServer, ServerOptions, listen};
pub use socket_options::prepare;
pub use state::buffer_pool::{BufferLease, PoolUsage};
pub use state::database::DatabaseState;
pub use state::process::{ProcessIdentity, ProcessState};
pub use state::readiness::ReadinessLevel;
pub use stats::metrics::{CommandMetrics, DatabaseMetrics, OTHER_DATABASES};
pub use trusted_proxies::{InvalidForwardedFor, TrustedProxies};
