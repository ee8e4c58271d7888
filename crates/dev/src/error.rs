//! The errors of a development cluster. Their messages name the flags of `meridian dev`.

use std::{io, path::PathBuf};

use meridian_node::{InitError, StartError};
use meridian_server::sockets::ListenError;
use meridian_topology::NodeId;

/// Why the cluster could not start, or has stopped.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error("--data: {}: {source}", path.display())]
    DataUnreadable { path: PathBuf, source: io::Error },
    #[error("--data: {} contains other files, not data of `meridian dev`; use an empty or new directory", .0.display())]
    DataForeign(PathBuf),
    #[error("--data: {} holds a cluster of {nodes} nodes, add --nodes {nodes}", path.display())]
    DataLarger { path: PathBuf, nodes: u64 },
    #[error("node {0} belongs to another cluster, not to that of node 1")]
    OtherCluster(NodeId),
    /// The port that `flag` gives cannot be bound.
    #[error("{source}; choose another port with {flag}")]
    Port { source: ListenError, flag: &'static str },
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Init(InitError),
    #[error("a node could not join the cluster; run it with --log info to see why")]
    JoinTimeout,
    #[error("the cluster was not ready in time; run it with --log info to see why")]
    ReadyTimeout,
    /// The proxy has refused the rules of an HTTP user.
    #[error("{0}")]
    User(&'static str),
    /// A temporary directory has failed, so a restart would lose the data.
    #[error("the disk of {} is full or has failed", .0.display())]
    Disk(PathBuf),
    #[error(transparent)]
    Io(io::Error),
}
