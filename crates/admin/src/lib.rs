//! Administration of a cluster, for the command line, the HTTP API and the proxy.
//!
//! [`ClusterClient`] talks to a cluster, [`NodeClient`] to one process. Both reach the meta leader through [`leader::call`], and
//! report failures as [`AdminError`]. The crate does not depend on `meta`, so a proxy builds without `raft`. Functions that
//! need the planner take it as a [`Reviewer`].

pub mod activity;
pub mod administrators;
pub mod admission;
pub mod audit;
mod client;
pub mod consistency;
pub mod convergence;
pub mod credentials;
mod databases;
mod error;
mod error_kind;
pub mod events;
pub mod explain;
mod fence;
pub mod findings;
pub mod jobs;
pub mod json_body;
pub mod keys;
pub mod leader;
mod leader_view;
mod live_migration;
mod map_fetch;
pub mod mutes;
mod node_client;
mod nodes;
mod propagation;
pub mod recovery;
pub mod regions;
pub mod scaling;
pub mod schedule;
pub mod settings;
pub mod spec;
pub mod splits;
pub mod status;
pub mod stored;
pub mod time;
pub mod usage;
mod users;

pub use client::ClusterClient;
pub use databases::{AlterOutcome, ListedPage};
pub use error::AdminError;
pub use error_kind::{ErrorKind, is_connection_broken};
pub use fence::ClosedDatabase;
pub use leader_view::{LeaderView, NodeLiveness, Reviewer};
pub use live_migration::MigratedDatabase;
pub use node_client::{AdminStub, NodeClient};
pub use users::UsersChanged;
