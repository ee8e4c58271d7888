//! Queries the encryption of the nodes' data directories, and rotates their data keys. It needs no meta leader.

use std::time::Duration;

use futures_util::future::join_all;
use meridian_proto::{
    admin::{KeyStatusRequest, KeyStatusResponse, RotateKeyRequest},
    convert::bytes_of_u128,
};
use meridian_rt::{Backoff, Retry};
use meridian_topology::NodeId;

use crate::{AdminError, NodeClient, status::StatusPoll};

/// The timeout of a call, which reads or writes a few small files.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may be unreachable, or unable to rewrite its files, before a rotation stops waiting for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Backoff between polls of a rotation: initial and maximum delay.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// The keys of one node.
#[derive(Clone, Debug)]
pub struct NodeKeys {
    /// The node's id.
    pub node: NodeId,
    cluster: u128,
    client: NodeClient,
}

/// All nodes of the cluster that are not decommissioned, in order, each with its status.
///
/// # Errors
/// If `seed` does not answer.
#[meridian_rt::boxed]
pub async fn gather(
    seed: &NodeClient,
) -> Result<Vec<(NodeKeys, Result<KeyStatusResponse, AdminError>)>, AdminError> {
    let map = StatusPoll::run(seed, &[]).await?.map;
    let mut nodes = Vec::new();
    for node in map.nodes.values().filter(|node| !map.is_decommissioned(node.id)) {
        nodes.push(NodeKeys { node: node.id, cluster: map.cluster.0, client: seed.to(&node.address)? });
    }
    let statuses = join_all(nodes.iter().map(NodeKeys::status)).await;
    Ok(nodes.into_iter().zip(statuses).collect())
}

impl NodeKeys {
    async fn status(&self) -> Result<KeyStatusResponse, AdminError> {
        let request = KeyStatusRequest { cluster: bytes_of_u128(self.cluster), node: self.node.0 };
        self.client.call(CALL_TIMEOUT, request).await
    }

    /// Gives the node a new data key, or none if `plain`, and waits until it has rewritten its log and snapshots.
    /// Returns its status then. `progress` is called while it waits.
    ///
    /// # Errors
    /// If the node refuses, stalls, or changes its key again meanwhile. After a stall it continues by itself.
    pub async fn rotate(&self, plain: bool, progress: impl Fn()) -> Result<KeyStatusResponse, AdminError> {
        let request = RotateKeyRequest { cluster: bytes_of_u128(self.cluster), node: self.node.0, plain };
        let rotated = self.client.call(CALL_TIMEOUT, request);
        let data_key = rotated.await?.data_key;
        let mut retry = Retry::within(POLL_BACKOFF, STALL_TIMEOUT);
        loop {
            let stall = match self.status().await {
                Ok(status) if status.data_key != data_key => {
                    let reason = "a restart or another rotation has changed its data key meanwhile";
                    return Err(AdminError::invalid(reason));
                }
                Ok(status) if !status.is_rewriting => return Ok(status),
                Ok(status) => Some(status.error).filter(|error| !error.is_empty()),
                Err(error) => Some(error.to_string()),
            };
            if stall.is_none() {
                retry.renew(STALL_TIMEOUT);
            }
            progress();
            if retry.next_poll().await.is_err()
                && let Some(reason) = stall
            {
                return Err(AdminError::Unknown(format!("its files are not rewritten yet: {reason}")));
            }
        }
    }
}
