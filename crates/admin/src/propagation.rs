//! Waits until a committed change has reached every node and proxy.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{
    admin::{AwaitEpochRequest, AwaitEpochResponse},
    convert::bytes_of_u128,
};
use meridian_topology::ClusterMap;

use crate::{ClusterClient, ErrorKind};

/// How long a change waits for processes that do not confirm it.
pub(crate) const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for the answer of a node that has waited out the whole timeout.
const RESPONSE_MARGIN: Duration = Duration::from_millis(300);

impl ClusterClient {
    /// Waits until every reachable process has the map of that epoch, and logs the others.
    #[meridian_rt::boxed]
    pub async fn spread(&self, epoch: u64) {
        let map = match self.map().await {
            Ok(map) => map,
            Err(error) => return tracing::info!(%error, epoch, "no process has confirmed a change yet"),
        };
        for process in self.unconfirmed(&map, epoch, PROPAGATION_TIMEOUT).await {
            // The process gets the map when it is reachable again.
            tracing::info!(process, epoch, "a process has not confirmed a change yet");
        }
    }

    /// Waits up to `timeout` until all nodes of `map`, and all proxies without a node, have the map of an epoch. Names the
    /// processes that have not confirmed it. Nodes know the proxies that they have heard from in the last minute.
    #[meridian_rt::boxed]
    pub async fn unconfirmed(&self, map: &ClusterMap, epoch: u64, timeout: Duration) -> Vec<String> {
        let request = &AwaitEpochRequest {
            cluster: bytes_of_u128(map.cluster.0),
            epoch,
            timeout_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
            with_proxies: true,
            ..AwaitEpochRequest::default()
        };
        let nodes = map.nodes.keys().copied().filter(|node| !map.is_decommissioned(*node));
        let calls = nodes.map(|node| async move {
            match self.send(map, node, timeout + RESPONSE_MARGIN, request.clone()).await {
                // The change has revoked this client's credential, so the node has the change.
                Err(status) if ErrorKind::of(&status) == ErrorKind::Revoked => {
                    (node, AwaitEpochResponse { epoch, ..AwaitEpochResponse::default() })
                }
                answer => (node, answer.unwrap_or_default()),
            }
        });
        let mut names = Vec::new();
        let mut proxies = BTreeMap::new();
        for (node, answer) in join_all(calls).await {
            if answer.epoch < epoch {
                names.push(format!("node {node}"));
            }
            for proxy in answer.proxies {
                proxies.entry(proxy.process).or_insert((proxy.address, false)).1 |=
                    proxy.ended || proxy.epoch >= epoch;
            }
        }
        let behind = proxies.into_values().filter(|(_, has_confirmed)| !has_confirmed);
        names.extend(behind.map(|(address, _)| format!("the proxy at {address}")));
        names
    }
}
