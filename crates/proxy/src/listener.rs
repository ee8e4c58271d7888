//! Describes the kinds of client listener, which determine the cluster topology that a client is shown.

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
        self.kind != ListenerKind::Proxy
    }

    /// The name under which the cluster map stores this listener's address.
    pub fn name_in_map(&self) -> String {
        if self.kind == ListenerKind::Replica { replica_listener(&self.name) } else { self.name.clone() }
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
    /// once.
    #[default]
    Single,
    /// The shard leaders with their slots.
    Leaders,
    /// The server reports that it is not a cluster.
    None,
}
