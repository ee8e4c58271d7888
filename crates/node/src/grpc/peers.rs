//! Connections to the admin services of other nodes.

use std::{sync::Arc, time::Duration};

use meridian_proto::{
    admin::admin_service_client::AdminServiceClient, consistency::consistency_client::ConsistencyClient,
    slots::slots_client::SlotsClient,
};
use meridian_router::limits::MESSAGE_BYTES as LARGE_MESSAGE_BYTES;
use meridian_rt::net::{Channel, Dialer, Pool};
use meridian_topology::NodeId;
use tonic::Status;

use crate::cluster_map::current::CurrentMap;

/// A map with thousands of shards fits.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// One channel for every node, and for addresses of which no node is known yet.
#[derive(Debug)]
pub(crate) struct PeerClients {
    current_map: Arc<CurrentMap>,
    pool: Pool,
}

pub(crate) type AdminClient = AdminServiceClient<Channel>;

impl PeerClients {
    pub(crate) fn new(current_map: Arc<CurrentMap>, dialer: Dialer) -> PeerClients {
        PeerClients { current_map, pool: Pool::new(dialer) }
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        self.pool.dialer()
    }

    /// The admin service of a node.
    pub(crate) fn node(&self, node: NodeId) -> Result<AdminClient, Status> {
        let map = self.current_map.map();
        let node = map
            .nodes
            .get(&node)
            .ok_or_else(|| Status::not_found(format!("node {node} is not known here")))?;
        self.at(&node.address)
    }

    /// The admin service at `host:port`, over a new connection: an old one tells nothing of a firewall that refuses new ones.
    pub(crate) fn new_connection(&self, address: &str) -> Result<AdminClient, Status> {
        let channel = self.dialer().channel(address).map_err(|error| invalid_address(address, &error))?;
        Ok(AdminServiceClient::new(channel))
    }

    /// Where a node is, as far as is known.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.current_map.map().nodes.get(&node).map(|node| node.address.clone())
    }

    /// What a node answers to other shards that take databases over.
    pub(crate) fn slots(&self, node: NodeId) -> Result<SlotsClient<Channel>, Status> {
        let address =
            self.address(node).ok_or_else(|| Status::not_found(format!("node {node} is not known here")))?;
        Ok(SlotsClient::new(self.channel(&address)?)
            .max_decoding_message_size(LARGE_MESSAGE_BYTES)
            .max_encoding_message_size(LARGE_MESSAGE_BYTES))
    }

    /// The service by which the leaders of shards compare replicas.
    pub(crate) fn consistency(&self, node: NodeId) -> Result<ConsistencyClient<Channel>, Status> {
        let address =
            self.address(node).ok_or_else(|| Status::not_found(format!("node {node} is not known here")))?;
        Ok(ConsistencyClient::new(self.channel(&address)?).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// The admin service at `host:port`.
    pub(crate) fn at(&self, address: &str) -> Result<AdminClient, Status> {
        Ok(AdminServiceClient::new(self.channel(address)?).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    fn channel(&self, address: &str) -> Result<Channel, Status> {
        self.pool.channel(address).map_err(|error| invalid_address(address, &error))
    }
}

fn invalid_address(address: &str, error: &tonic::transport::Error) -> Status {
    Status::invalid_argument(format!("address {address:?}: {error}"))
}

/// Waits for the answer to a call, but not for ever.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("no answer within {limit:?}"))),
    }
}
