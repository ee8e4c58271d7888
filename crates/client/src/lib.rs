//! The client for a Redis outside the cluster.
//!
//! A [`RespClient`] is one connection without retries, and [`ServerLogin`] opens one with the credentials and the TLS
//! settings of a [`RedisUrl`]. A [`ServerClient`] blocks. It finds the master through a sentinel, routes in a Redis
//! Cluster, and retries the errors that [`ErrorClass`] calls temporary.

mod connection;
mod error;
mod request;
mod resp;
mod server;
mod tls;
mod url;

pub use connection::{ServerConnection, ServerLogin};
pub use error::ServerError;
pub use request::{ErrorClass, RoutedRequest, TimedReply, Words, reply_bytes};
pub use resp::{ClientError, ClientTls, RespClient};
pub use server::{CommandFilter, MastersBySlots, ServerClient, bytes_of, field_of, info_field};
pub use tls::ServerTls;
pub use url::{RedisUrl, ServerAddress};
