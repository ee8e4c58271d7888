//! Administration of a cluster, for the command line, the HTTP API and the proxy.
//!
//! [`Client`] talks to a cluster, [`NodeClient`] to one process. Both reach the meta leader through [`leader::call`], and
//! report failures as [`Error`]. The crate does not depend on `meta`, so a proxy builds without `raft`.

mod client;
mod databases;
mod error;
mod error_kind;
pub mod leader;
mod node_client;
mod propagation;
mod survey;
mod users;

pub use client::Client;
pub use error::Error;
pub use error_kind::ErrorKind;
pub use node_client::{AdminStub, NodeClient};
pub use survey::{NodeLiveness, Survey};
pub use users::UsersChanged;
