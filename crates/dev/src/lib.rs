//! The cluster of `meridian dev`: emulated machines in one process, with real Raft groups, logs and connections.

mod cluster;
mod data;
mod error;
mod machine;
mod ports;
mod rest;
mod secret;
mod settle;

use std::path::PathBuf;

pub use cluster::DevCluster;
pub use data::DataDirectory;
pub use error::DevError;
pub use machine::DevMachine;

/// The shape of a cluster. A port of 0 means any free port.
#[derive(Clone, Debug)]
pub struct DevOptions {
    /// The directory that keeps the data; `None` for a temporary one.
    pub data: Option<PathBuf>,
    /// The number of nodes, at least 1.
    pub nodes: u64,
    /// The regions over which the nodes are spread, at least one.
    pub regions: Vec<String>,
    /// The number of shards of a new cluster.
    pub shards: u32,
    /// The memory for the data of all nodes together; `None` for the default.
    pub cache_bytes: Option<u64>,
    /// The first region's HTTP port; `None` for the default one, if that is free.
    pub http_port: Option<u16>,
    /// The first node's port for Redis Cluster clients; `None` for the default one, if that is free.
    pub cluster_port: Option<u16>,
    /// The first node's port for Sentinel clients; `None` for no Sentinels.
    pub sentinel_port: Option<u16>,
}
