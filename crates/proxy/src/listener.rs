//! Describes the kinds of client listener, which determine the cluster topology that a client is shown.

use std::{net::SocketAddr, sync::Arc};

use crate::{DatabaseState, clients::ConnectedClient};

/// The role that a listener presents to its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerKind {
    /// A single server that accepts all commands and forwards them to the shard leaders.
    #[default]
    Proxy,
    /// A Redis Cluster node: it redirects clients to a slot's leader with `MOVED`.
    Cluster,
    /// The second address of the cluster listener of the same name. A node that is a master there appears here as a
    /// replica of another master, whose shards it follows.
    Replica,
    /// A Redis Sentinel. It names the monitored listeners of the same name, or else the proxy listeners.
    Sentinel,
    /// A single server as Sentinels monitor it: the master of a database at one process, and a replica at the others.
    Monitored,
}

/// A listener as its clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listener {
    /// Clients are given the addresses of the other nodes' listeners of this name. Empty for the default listener.
    pub name: String,
    /// The role that the listener presents to its clients.
    pub kind: ListenerKind,
}

impl Listener {
    /// Whether the listener's clients are cluster-aware.
    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self.kind, ListenerKind::Cluster | ListenerKind::Replica)
    }

    /// Whether the listener is a Sentinel in every reply.
    pub(crate) fn is_sentinel(&self) -> bool {
        self.kind == ListenerKind::Sentinel
    }

    /// The listener of the same name and another kind.
    pub(crate) fn with_kind(&self, kind: ListenerKind) -> Listener {
        Listener { name: self.name.clone(), kind }
    }

    /// The name under which the cluster map stores this listener's address.
    pub fn name_in_map(&self) -> String {
        match self.kind {
            ListenerKind::Proxy | ListenerKind::Cluster => self.name.clone(),
            ListenerKind::Replica => replica_listener(&self.name),
            ListenerKind::Sentinel => format!("{}/sentinel", self.name),
            ListenerKind::Monitored => format!("{}/monitored", self.name),
        }
    }
}

/// One socket of a listener of this process.
#[derive(Clone, Debug)]
pub(crate) struct BoundListener {
    pub(crate) listener: Arc<Listener>,
    pub(crate) address: SocketAddr,
    pub(crate) tls: bool,
}

impl BoundListener {
    /// Whether the client has connected to this socket.
    pub(crate) fn has_accepted(&self, client: &ConnectedClient) -> bool {
        let ip = self.address.ip();
        self.address.port() == client.local_address.port()
            && (ip.is_unspecified() || ip == client.local_address.ip())
    }
}

/// The name in the cluster map of a cluster listener's replica listener. It cannot collide with a configured name.
pub(crate) fn replica_listener(name: &str) -> String {
    format!("{name}/replica")
}

/// The topology that proxy listeners report when a client asks for the cluster's nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AdvertisedTopology {
    /// One node owns all slots and the others are its replicas, so a client that queries every master counts each key
    /// once. `CLUSTER NODES` shows this process alone, because clients of a single server connect to every node in it.
    #[default]
    Single,
    /// The shard leaders with their slots.
    Leaders,
    /// The server reports that it is not a cluster.
    None,
}

impl AdvertisedTopology {
    /// The topology for a client of a listener that is no cluster listener.
    pub(crate) fn for_client(
        db: &DatabaseState,
        listener: &Listener,
        client: &ConnectedClient,
    ) -> AdvertisedTopology {
        // StackExchange.Redis takes every listed address for another server, even the one that it has reached under a host
        // name or through a load balancer, and spreads its commands over them. So no list at all keeps its order.
        let spreads_commands =
            client.library_contains(b"SE.Redis") || client.library_contains(b"NRedisStack");
        if spreads_commands || listener.kind != ListenerKind::Proxy {
            return AdvertisedTopology::None;
        }
        db.process.config.load().advertised_topology
    }
}
