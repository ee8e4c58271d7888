//! Holds the newest cluster map known to this process, with the newest known address of every node.
//!
//! The map comes from the meta group, and its epoch only increases. Addresses come both from the map and directly from
//! nodes, so that nodes that restart at new addresses can find each other before the meta group has a leader. Of two
//! addresses for a node, the one with the higher generation (the later process start) wins.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use meridian_proto::convert::MapDigest;
use meridian_raft::AddressBook;
use meridian_rt::blocking;
use meridian_topology::{ClusterMap, DatabaseId, Epoch, NodeId, NodeInfo};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::change_log::ChangeLog;
use crate::lifecycle::decommission;

/// How long a starting process waits for an up-to-date map before it serves clients. Users may have changed while it
/// was down. Without a quorum of the meta group that cannot be known, so the process then serves with the map that it
/// has.
pub(crate) const FRESH_MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// The newest known cluster map, published through watch channels.
#[derive(Debug)]
pub(crate) struct CurrentMap {
    map: watch::Sender<Arc<ClusterMap>>,
    /// Incremented when a node is added or decommissioned, or its address changes.
    addresses: watch::Sender<u64>,
    /// Whether this process has received the cluster's current map since it started.
    is_fresh: watch::Sender<bool>,
    /// The first epoch that the meta leader has named since this process started.
    fresh_epoch: OnceLock<Epoch>,
    /// Held while a newer map is adopted. Readers of the map do not wait for that.
    changes: Mutex<ChangeLog>,
    digest: Arc<Mutex<MapDigest>>,
}

impl CurrentMap {
    /// Starts from `map`, normally the one saved before the last shutdown.
    pub(crate) fn new(map: ClusterMap) -> CurrentMap {
        CurrentMap {
            changes: Mutex::new(ChangeLog::new(map.epoch)),
            digest: Arc::default(),
            map: watch::Sender::new(Arc::new(map)),
            addresses: watch::Sender::new(0),
            is_fresh: watch::Sender::new(false),
            fresh_epoch: OnceLock::new(),
        }
    }

    /// Subscribes to the map.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }

    /// The current map.
    pub(crate) fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.map.borrow())
    }

    /// The current map, and the databases in which it differs from the map of `epoch`, if those are known.
    pub(crate) fn changes_since(&self, epoch: Epoch) -> (Arc<ClusterMap>, Option<Vec<DatabaseId>>) {
        let changes = self.changes.lock();
        let map = self.map();
        let changed = if epoch <= map.epoch { changes.since(epoch) } else { None };
        (map, changed)
    }

    /// The [digest](MapDigest) of a map that is close to the current one. The first call reads all its databases.
    pub(crate) async fn digest(&self, map: &Arc<ClusterMap>) -> u64 {
        let digest = Arc::clone(&self.digest);
        let map = Arc::clone(map);
        blocking::offload(move || digest.lock().of(&map)).await
    }

    /// Records that the cluster's current map has been received since the process started, so the local copy is at
    /// least as new.
    pub(crate) fn note_fresh(&self) {
        self.is_fresh.send_if_modified(|is_fresh| !std::mem::replace(is_fresh, true));
    }

    /// Records the epoch of the meta leader's map. The local map is fresh once it has reached the first such epoch.
    pub(crate) fn note_current(&self, epoch: Epoch) {
        self.fresh_epoch.get_or_init(|| epoch);
        self.check_fresh();
    }

    fn check_fresh(&self) {
        if self.fresh_epoch.get().is_some_and(|epoch| self.map().epoch >= *epoch) {
            self.note_fresh();
        }
    }

    /// Waits until `note_fresh` has been called.
    pub(crate) async fn until_fresh(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.is_fresh.subscribe().wait_for(|is_fresh| *is_fresh).await;
    }

    /// Like `until_fresh`, but logs a warning and returns after `timeout`.
    pub(crate) async fn fresh(&self, timeout: Duration) {
        if tokio::time::timeout(timeout, self.until_fresh()).await.is_err() {
            tracing::warn!("no current cluster map received: continuing with the saved one");
        }
    }

    /// Adopts `map` if its epoch is higher. Node details already known from a later generation are kept.
    pub(crate) fn offer(&self, map: &ClusterMap) {
        let mut changes = self.changes.lock();
        // It also keeps the previous map from being freed while readers wait.
        let before = self.map();
        if map.epoch > before.epoch {
            changes.note(&before, map);
        }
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
        self.check_fresh();
    }

    /// Adopts the address and other details of a node that is in the map, if their generation is higher than the known
    /// one.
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
                }) || known
                    .nodes
                    .keys()
                    .any(|node| !known.is_decommissioned(*node) && next.is_decommissioned(*node));
            *known = Arc::new(next);
            true
        });
        if moved {
            self.addresses.send_modify(|version| *version += 1);
        }
    }
}

/// Resolves node addresses for the Raft groups from the current map.
#[derive(Clone, Debug)]
pub(crate) struct MapAddressBook(pub(crate) Arc<CurrentMap>);

impl AddressBook for MapAddressBook {
    fn address(&self, node: NodeId) -> Option<String> {
        let map = self.0.map.borrow();
        // A decommissioned node has no address, so that no Raft messages are sent to it.
        if map.is_decommissioned(node) { None } else { map.nodes.get(&node).map(|node| node.address.clone()) }
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.0.addresses.subscribe()
    }

    fn distance(&self, from: NodeId, to: NodeId) -> meridian_raft::Distance {
        let map = self.0.map.borrow();
        match (map.nodes.get(&from), map.nodes.get(&to)) {
            (Some(from), Some(to)) if from.region != to.region => meridian_raft::Distance::Abroad,
            _ => meridian_raft::Distance::Near,
        }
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
        // A newer map that does not reflect the node's restart yet.
        current_map.offer(&map(6, node("a:1", 2)));
        assert_eq!((address(&current_map).as_str(), current_map.map().epoch), ("b:1", Epoch(6)));
        current_map.learn(&node("late:1", 2));
        assert_eq!(address(&current_map), "b:1");
        assert_eq!(*current_map.addresses.borrow(), 1);
    }

    #[test]
    fn a_map_is_fresh_once_it_has_the_first_epoch_that_the_meta_leader_named() {
        let current_map = CurrentMap::new(map(5, node("a:1", 2)));
        for epoch in [7, 9] {
            current_map.note_current(Epoch(epoch));
        }
        for (epoch, is_fresh) in [(6, false), (7, true)] {
            current_map.offer(&map(epoch, node("a:1", 2)));
            assert_eq!(*current_map.is_fresh.borrow(), is_fresh);
        }
    }

    #[test]
    fn a_stranger_is_not_taken_in() {
        let current_map = CurrentMap::new(map(5, node("a:1", 2)));
        current_map.learn(&NodeInfo { id: NodeId(9), ..node("z:1", 9) });
        assert_eq!(current_map.map().nodes.len(), 1);
    }
}
