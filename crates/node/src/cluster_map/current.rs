//! What this process knows of the cluster: the newest map, with the newest address of every node.
//!
//! The map comes from the meta group and only ever moves to a higher epoch. Addresses come from the map and from nodes
//! themselves, so that a cluster that restarts with other addresses finds itself before it has a meta leader; of two
//! addresses the one of the later start (the higher generation) counts.

use std::{sync::Arc, time::Duration};

use meridian_raft::AddressBook;
use meridian_topology::{ClusterMap, NodeId, NodeInfo};
use tokio::sync::watch;

use crate::lifecycle::decommission;

/// How long a process that starts waits for the newest map before it serves clients. Users may have changed while it was away;
/// but without a majority of the meta group nobody can tell, and what can be served is served.
pub(crate) const FRESH_MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// The newest map, and everybody who follows it.
#[derive(Debug)]
pub(crate) struct CurrentMap {
    map: watch::Sender<Arc<ClusterMap>>,
    /// Grows when an address has changed.
    addresses: watch::Sender<u64>,
    /// The cluster has told this process its map since it started.
    is_fresh: watch::Sender<bool>,
}

impl CurrentMap {
    /// Starts with what was known before the process started.
    pub(crate) fn new(map: ClusterMap) -> CurrentMap {
        CurrentMap {
            map: watch::Sender::new(Arc::new(map)),
            addresses: watch::Sender::new(0),
            is_fresh: watch::Sender::new(false),
        }
    }

    /// The map and its changes.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }

    /// The map now.
    pub(crate) fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.borrow())
    }

    /// Notes that the cluster has told its map since the process started: the one here is at least as new.
    pub(crate) fn note_fresh(&self) {
        self.is_fresh.send_if_modified(|is_fresh| !std::mem::replace(is_fresh, true));
    }

    /// Returns once that is so.
    pub(crate) async fn until_fresh(&self) {
        // The sender lives as long as this.
        let _ = self.is_fresh.subscribe().wait_for(|is_fresh| *is_fresh).await;
    }

    /// The same, or after `patience`.
    pub(crate) async fn fresh(&self, timeout: Duration) {
        if tokio::time::timeout(timeout, self.until_fresh()).await.is_err() {
            tracing::warn!("the cluster does not tell its map: going on with the one that was saved here");
        }
    }

    /// Takes a map over if it is newer.
    pub(crate) fn offer(&self, map: &ClusterMap) {
        self.change(|known| {
            if map.epoch <= known.epoch {
                return None;
            }
            let mut next = map.clone();
            for (id, node) in &mut next.nodes {
                if let Some(later) = known.nodes.get(id).filter(|later| later.generation > node.generation) {
                    *node = NodeInfo { state: node.state, ..later.clone() };
                }
            }
            Some(next)
        });
    }

    /// Takes over where a node of the cluster is, if it says so of a later start than what is known.
    pub(crate) fn learn(&self, node: &NodeInfo) {
        self.change(|known| {
            let before = known.nodes.get(&node.id)?;
            if before.generation >= node.generation {
                return None;
            }
            let mut next = known.clone();
            next.nodes.insert(node.id, NodeInfo { state: before.state, ..node.clone() });
            Some(next)
        });
    }

    fn change(&self, change: impl FnOnce(&ClusterMap) -> Option<ClusterMap>) {
        let mut moved = false;
        self.map.send_if_modified(|known| {
            let Some(next) = change(known) else { return false };
            moved =
                next.nodes.iter().any(|(id, node)| {
                    known.nodes.get(id).is_none_or(|before| before.address != node.address)
                }) || known.nodes.keys().any(|node| !known.is_decommissioned(*node) && next.is_decommissioned(*node));
            *known = Arc::new(next);
            true
        });
        if moved {
            self.addresses.send_modify(|version| *version += 1);
        }
    }
}

/// The address book of the Raft groups.
#[derive(Clone, Debug)]
pub(crate) struct MapAddressBook(pub(crate) Arc<CurrentMap>);

impl AddressBook for MapAddressBook {
    fn address(&self, node: NodeId) -> Option<String> {
        let map = self.0.map.borrow();
        // Nobody speaks with who was declared lost.
        map.nodes.get(&node).filter(|_| !map.is_decommissioned(node)).map(|node| node.address.clone())
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.0.addresses.subscribe()
    }

    fn refuses(&self, node: NodeId) -> Option<String> {
        decommission::reason(&self.0.map.borrow(), node)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_topology::{Epoch, Format, NodeState, Region, Zone};

    use super::*;

    fn node(address: &str, generation: u64) -> NodeInfo {
        NodeInfo {
            id: NodeId(1),
            address: address.into(),
            region: Region("r".into()),
            zone: Zone("z".into()),
            client_address: String::new(),
            version: String::new(),
            generation,
            format: Format::FIRST,
            state: NodeState::Active,
            secret: 0,
            listeners: BTreeMap::new(),
        }
    }

    fn map(epoch: u64, node: NodeInfo) -> ClusterMap {
        ClusterMap { epoch: Epoch(epoch), nodes: [(node.id, node)].into(), ..ClusterMap::default() }
    }

    fn address(current_map: &CurrentMap) -> String {
        current_map.map().nodes[&NodeId(1)].address.clone()
    }

    #[test]
    fn an_older_map_changes_nothing() {
        let current_map = CurrentMap::new(map(5, node("new:1", 2)));
        current_map.offer(&map(4, node("old:1", 3)));
        assert_eq!(address(&current_map), "new:1");
    }

    #[test]
    fn the_address_of_the_later_start_counts() {
        let current_map = CurrentMap::new(map(5, node("a:1", 2)));
        current_map.learn(&node("b:1", 3));
        assert_eq!(address(&current_map), "b:1");
        // A newer map that has not heard of the start yet.
        current_map.offer(&map(6, node("a:1", 2)));
        assert_eq!((address(&current_map).as_str(), current_map.map().epoch), ("b:1", Epoch(6)));
        current_map.learn(&node("late:1", 2));
        assert_eq!(address(&current_map), "b:1");
        assert_eq!(*current_map.addresses.borrow(), 1);
    }

    #[test]
    fn a_stranger_is_not_taken_in() {
        let current_map = CurrentMap::new(map(5, node("a:1", 2)));
        current_map.learn(&NodeInfo { id: NodeId(9), ..node("z:1", 9) });
        assert_eq!(current_map.map().nodes.len(), 1);
    }
}
