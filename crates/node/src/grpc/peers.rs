//! Provides gRPC clients for the admin, slots, spools and consistency services of other nodes.

use std::{sync::Arc, time::Duration};

use meridian_proto::{MessageLimits, admin, consistency, slots, spools};
use meridian_router::limits::MESSAGE_BYTES as LARGE_MESSAGE_BYTES;
use meridian_rt::net::{Channel, Dialer, Pool};
use meridian_topology::NodeId;
use tonic::Status;

use crate::cluster_map::current::CurrentMap;

/// Large enough for a map with thousands of shards, and for the outcome of a backup of all databases.
pub(crate) const MESSAGE_LIMITS: MessageLimits = MessageLimits::receiving(64 << 20);

/// A pool with one channel per address, including addresses that are not in the map yet.
#[derive(Debug)]
pub(crate) struct PeerClients {
    current_map: Arc<CurrentMap>,
    pool: Pool,
    /// For keys and log entries, which would delay heartbeats and probes on a slow link.
    bulk: Pool,
}

pub(crate) type AdminClient = admin::Client;

impl PeerClients {
    pub(crate) fn new(current_map: Arc<CurrentMap>, dialer: Dialer) -> PeerClients {
        PeerClients { current_map, pool: Pool::new(dialer.clone()), bulk: Pool::new(dialer) }
    }

    pub(crate) fn pool(&self) -> &Pool {
        &self.pool
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        self.pool.dialer()
    }

    /// An admin client for `node`.
    pub(crate) fn node(&self, node: NodeId) -> Result<AdminClient, Status> {
        Ok(AdminClient::new(self.channel_to(node, &self.pool)?, MESSAGE_LIMITS))
    }

    /// An admin client for `host:port` over a new connection. A pooled one would not reveal a firewall that refuses
    /// new connections.
    pub(crate) fn new_connection(&self, address: &str) -> Result<AdminClient, Status> {
        let channel = self.dialer().channel(address).map_err(|error| invalid_address(address, &error))?;
        Ok(AdminClient::new(channel, MESSAGE_LIMITS))
    }

    /// The address of `node` in the current map.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.current_map.map().nodes.get(&node).map(|node| node.address.clone())
    }

    /// A client for the service `Slots` of `node`.
    pub(crate) fn slots(&self, node: NodeId) -> Result<slots::Client, Status> {
        Ok(slots::Client::new(self.channel_to(node, &self.bulk)?, MessageLimits::both(LARGE_MESSAGE_BYTES)))
    }

    /// A client for the service `Spools` of `node`.
    pub(crate) fn spools(&self, node: NodeId) -> Result<spools::Client, Status> {
        Ok(spools::Client::new(
            self.channel_to(node, &self.bulk)?,
            MessageLimits::receiving(LARGE_MESSAGE_BYTES),
        ))
    }

    /// A client for the consistency service of `node`.
    pub(crate) fn consistency(&self, node: NodeId) -> Result<consistency::Client, Status> {
        Ok(consistency::Client::new(self.channel_to(node, &self.pool)?, MESSAGE_LIMITS))
    }

    /// An admin client for `host:port`.
    pub(crate) fn at(&self, address: &str) -> Result<AdminClient, Status> {
        Ok(AdminClient::new(channel(&self.pool, address)?, MESSAGE_LIMITS))
    }

    fn channel_to(&self, node: NodeId, pool: &Pool) -> Result<Channel, Status> {
        let address = self
            .address(node)
            .ok_or_else(|| Status::not_found(format!("node {node} is not in this node's cluster map")))?;
        channel(pool, &address)
    }
}

fn channel(pool: &Pool, address: &str) -> Result<Channel, Status> {
    pool.channel(address).map_err(|error| invalid_address(address, &error))
}

fn invalid_address(address: &str, error: &tonic::transport::Error) -> Status {
    Status::invalid_argument(format!("address {address:?}: {error}"))
}

/// Awaits an RPC, and fails with `DEADLINE_EXCEEDED` after `limit`.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("timed out after {limit:?}"))),
    }
}
