//! Waits for the machines of a profile, and removes the dead nodes that they replace.

use std::{collections::BTreeSet, time::Duration};

use meridian_admin::{NodeClient, status::StatusPoll};
use meridian_meta::plan;
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterMap, NodeId, NodeInfo};

use crate::{
    cluster::{node, profile::InitSettings, target::RPC_TIMEOUT},
    consent::Consent,
    failure::Failure,
    output,
};

const JOIN_BACKOFF: Backoff = Backoff::fixed(Duration::from_millis(250));

/// A cluster, and those of its nodes that are up.
pub(super) struct Members {
    pub(super) map: ClusterMap,
    up: BTreeSet<NodeId>,
}

impl Members {
    /// Waits up to `wait` until a node is up at each address of the profile.
    pub(super) async fn await_all(
        seed: &NodeClient,
        settings: &InitSettings,
        wait: Duration,
    ) -> Result<Members, Failure> {
        let mut retry = Retry::within(JOIN_BACKOFF, wait);
        loop {
            let view = seed.leader_view(RPC_TIMEOUT).await?;
            let mut up = view.present();
            let map = view.map;
            // The meta leader counts a node as present for some seconds after it has stopped.
            let answers = StatusPoll::of(map.without_databases(), seed.pool()).await.statuses;
            up.retain(|node| answers.get(node).is_some_and(Option::is_some) && !map.is_decommissioned(*node));
            let members = Members { map, up };
            if members.absent(settings).is_empty() || retry.wait().await.is_err() {
                return Ok(members);
            }
        }
    }

    fn at(&self, address: &str) -> Option<&NodeInfo> {
        self.map.nodes.values().find(|node| node.address == address && self.up.contains(&node.id))
    }

    /// The addresses of the profile at which no node is up.
    pub(super) fn absent<'s>(&self, settings: &'s InitSettings) -> Vec<&'s str> {
        settings.nodes.iter().map(String::as_str).filter(|address| self.at(address).is_none()).collect()
    }

    /// Removes the dead nodes that `setup` was told to forget, or whose address a later node has. Returns the map after that.
    pub(super) async fn remove_replaced(
        &self,
        seed: &NodeClient,
        settings: &InitSettings,
        consent: Consent,
    ) -> Result<ClusterMap, Failure> {
        let mut replaced = Vec::new();
        for NodeInfo { id, address, .. } in self.map.nodes.values() {
            let is_forgotten = settings.forgotten_nodes.contains(address);
            if self.up.contains(id) {
                if is_forgotten {
                    output::note(&format!(
                        "node {id} at {address} still runs; `meridian node remove {id}` removes it"
                    ));
                }
            } else if is_forgotten || self.at(address).is_some_and(|successor| successor.id > *id) {
                output::note(&format!("node {id} at {address} is dead"));
                replaced.push(id.0);
            }
        }
        if replaced.is_empty() {
            return Ok(self.map.clone());
        }
        if let Some(loss) = plan::loss_by_drain(&self.map, &replaced) {
            return Err(Failure::blocked(format!("{loss}. Add a machine, or use `meridian node remove`")));
        }
        consent.confirm("the dead nodes are removed for good")?;
        node::remove(seed, &replaced).await?;
        Ok(seed.leader_view(RPC_TIMEOUT).await?.map)
    }
}
