//! The default addresses and names that `meridian start` and `meridian dev` share.

/// The default listen address of a node.
pub const DEFAULT_ADDRESS: &str = "127.0.0.1:7400";

/// The default port of `cluster_listen`, also used by `dev` for Redis Cluster clients.
pub const CLUSTER_PORT: u16 = 7000;

/// The default port of `http_listen`, also used by `dev` for HTTP clients.
pub const HTTP_PORT: u16 = 8079;

/// The name of the listener that `cluster_listen` defines.
pub const CLUSTER: &str = "cluster";

/// The default port of `sentinel_listen`.
pub const SENTINEL_PORT: u16 = 26379;
