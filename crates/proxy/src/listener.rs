//! How a client has come in, and so what it is told of the cluster.

/// What a listener is to its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerKind {
    /// One server that takes all commands and forwards those for shards that others lead.
    #[default]
    Proxy,
    /// A node of a Redis Cluster: it sends clients to the leader of a slot by `MOVED`.
    Cluster,
    /// The second address of a cluster listener of the same name. A node that is a master there is a replica here, of another
    /// master whose shards it follows.
    Replica,
}

/// A listener as its clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listener {
    /// Its clients are told the addresses of the listeners of this name at the other nodes. Empty: the usual ones.
    pub name: String,
    /// What it is to them.
    pub kind: ListenerKind,
}

impl Listener {
    /// Whether its clients know the cluster.
    pub(crate) fn is_cluster(&self) -> bool {
        self.kind != ListenerKind::Proxy
    }

    /// The name under which the cluster map has its address.
    pub fn name_in_map(&self) -> String {
        if self.kind == ListenerKind::Replica { replica_listener(&self.name) } else { self.name.clone() }
    }
}

/// The name in the cluster map of the replica listener that belongs to a cluster listener. No setting can give such a name.
pub(crate) fn replica_listener(name: &str) -> String {
    format!("{name}/replica")
}

/// What clients of listeners that forward are answered when they ask for the nodes of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AdvertisedTopology {
    /// One node has all slots, and the others are its replicas. So whoever asks every master counts each key once.
    #[default]
    Single,
    /// The leaders with their slots.
    Leaders,
    /// There is no cluster.
    None,
}
