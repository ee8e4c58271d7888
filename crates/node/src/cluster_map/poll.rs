//! Long-polls all nodes for a newer cluster map.
//!
//! A process's usual source, one node or its own meta replica, may be partitioned from the others without noticing. So
//! every process keeps a request open at every node, which the node answers as soon as it has a newer map.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{
    admin::{AwaitEpochRequest, ProxyState},
    convert::bytes_of_u128,
};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterMap, Epoch, NodeId};
use tokio::sync::{Mutex, MutexGuard};
use tonic::Status;

use crate::{
    cluster_map::{current::CurrentMap, watch::MapStream},
    grpc::peers::{PeerClients, within},
};

/// How long a node holds a long poll open.
pub(crate) const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a node. Only the polls of proxies are a sign of life.
const NODE_POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// Added to the long-poll time to give the RPC timeout.
const RPC_TIMEOUT_MARGIN: Duration = Duration::from_secs(1);
/// How long to wait for a newer map to arrive from the usual source before fetching it from the polled node.
const FETCH_DELAY: Duration = Duration::from_millis(100);
/// How long a fetch waits for the one from another node.
const FETCH_TURN_TIMEOUT: Duration = Duration::from_millis(500);
/// Delays before retrying a failed poll.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(250));

/// The kind of process that polls.
#[derive(Clone, Debug)]
pub(crate) enum MapPoller {
    Node(NodeId),
    /// A standalone proxy. Each of its polls acknowledges the epoch of the map that it has.
    Proxy(ProxyState),
    /// A process that serves no clients.
    Other,
}

/// Limits the fetches of a process. Every node answers at about the same time, and one fetch serves them all. A second keeps a
/// slow node from holding up the others. Each may hold a whole map.
#[derive(Debug, Default)]
struct FetchTurns {
    first: Mutex<()>,
    second: Mutex<()>,
}

impl FetchTurns {
    async fn take(&self) -> MutexGuard<'_, ()> {
        let second = async {
            tokio::time::sleep(FETCH_TURN_TIMEOUT).await;
            self.second.lock().await
        };
        tokio::select! {
            biased;
            turn = self.first.lock() => turn,
            turn = second => turn,
        }
    }
}

/// Polls all other nodes and adopts any newer map. Never returns.
pub(crate) async fn follow(current_map: &CurrentMap, peers: &PeerClients, asker: MapPoller) {
    let mut maps = current_map.watch();
    let fetching = FetchTurns::default();
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        if let Some(tls) = peers.dialer().tls() {
            tls.set_revoked(map.administrators.revoked.keys().cloned().collect());
        }
        let addresses = sources(&map, &asker);
        let is_other = |next: &Arc<ClusterMap>| {
            next.administrators != map.administrators || sources(next, &asker) != addresses
        };
        let polls =
            join_all(addresses.iter().map(|address| poll(current_map, peers, &asker, address, &fetching)));
        // Cannot fail: `current_map` owns the sender.
        let changed = async { drop(maps.wait_for(is_other).await) };
        tokio::select! {
            biased;
            () = changed => {}
            _ = polls, if !addresses.is_empty() => {}
        }
    }
}

/// Notifies all nodes that a standalone proxy has stopped serving clients.
pub(crate) async fn leave(current_map: &CurrentMap, peers: &PeerClients, proxy: ProxyState) {
    let map = current_map.map();
    let proxy = Some(ProxyState { ended: true, ..proxy });
    let request =
        AwaitEpochRequest { cluster: bytes_of_u128(map.cluster.0), proxy, ..AwaitEpochRequest::default() };
    let request = &request;
    let reported = sources(&map, &MapPoller::Other).into_iter().map(|address| async move {
        within(RPC_TIMEOUT_MARGIN, peers.at(&address)?.await_epoch(request.clone())).await
    });
    for status in join_all(reported).await.into_iter().filter_map(Result::err) {
        tracing::debug!(status = status.message(), "could not notify a node of this proxy's shutdown");
    }
}

/// Fetches the map of a polling node that is ahead, and that this node does not know. All nodes that it knows may be gone.
pub(crate) async fn learn_from(current_map: &CurrentMap, peers: &PeerClients, poll: &AwaitEpochRequest) {
    let address = &poll.node_address;
    let is_ahead = || {
        let map = current_map.map();
        poll.epoch > map.epoch.0 + 1
            && !address.is_empty()
            && !map.nodes.values().any(|node| node.address == *address)
    };
    if is_ahead() {
        tokio::time::sleep(FETCH_TURN_TIMEOUT).await;
    }
    if is_ahead()
        && let Err(status) = Box::pin(MapStream::open(current_map, peers, address)).await
    {
        tracing::debug!(address, status = status.message(), "fetching the map of an unknown node failed");
    }
}

fn sources(map: &ClusterMap, asker: &MapPoller) -> Vec<String> {
    let is_other =
        |id: NodeId| !matches!(asker, MapPoller::Node(this) if *this == id) && !map.is_decommissioned(id);
    map.nodes.values().filter(|node| is_other(node.id)).map(|node| node.address.clone()).collect()
}

async fn poll(
    current_map: &CurrentMap,
    peers: &PeerClients,
    asker: &MapPoller,
    address: &str,
    fetching: &FetchTurns,
) {
    let mut retry = Retry::forever(POLL_BACKOFF);
    loop {
        if let Err(status) = ask(current_map, peers, asker, address, fetching).await {
            tracing::trace!(address, status = status.message(), "polling this node for a newer map failed");
            retry.wait().await;
        } else {
            retry.reset();
        }
    }
}

async fn ask(
    current_map: &CurrentMap,
    peers: &PeerClients,
    asker: &MapPoller,
    address: &str,
    fetching: &FetchTurns,
) -> Result<(), Status> {
    let mut maps = current_map.watch();
    let map = current_map.map();
    let timeout = if matches!(asker, MapPoller::Node(_)) { NODE_POLL_TIMEOUT } else { LONG_POLL_TIMEOUT };
    let request = AwaitEpochRequest {
        cluster: bytes_of_u128(map.cluster.0),
        epoch: map.epoch.0 + 1,
        timeout_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        proxy: match asker {
            MapPoller::Proxy(proxy) => Some(ProxyState { epoch: map.epoch.0, ..proxy.clone() }),
            MapPoller::Node(_) | MapPoller::Other => None,
        },
        with_proxies: false,
        node_address: match asker {
            MapPoller::Node(id) => map.nodes.get(id).map(|node| node.address.clone()).unwrap_or_default(),
            MapPoller::Proxy(_) | MapPoller::Other => String::new(),
        },
    };
    drop(map);
    let theirs =
        Epoch(within(timeout + RPC_TIMEOUT_MARGIN, peers.at(address)?.await_epoch(request)).await?.epoch);
    let has_come = async { drop(maps.wait_for(|map| map.epoch >= theirs).await) };
    let fetch = async {
        tokio::time::sleep(FETCH_DELAY).await;
        let _turn = fetching.take().await;
        MapStream::open(current_map, peers, address).await.map(drop)
    };
    tokio::select! {
        biased;
        () = has_come => Ok(()),
        fetched = fetch => fetched,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_fetch_is_joined_by_one_other_at_most() {
        let turns = FetchTurns::default();
        let begun = Instant::now();
        let first = turns.take().await;
        let _second = turns.take().await;
        assert_eq!(begun.elapsed(), FETCH_TURN_TIMEOUT);
        assert!(timeout(LONG_POLL_TIMEOUT, turns.take()).await.is_err());
        drop(first);
        assert!(timeout(Duration::ZERO, turns.take()).await.is_ok());
    }
}
