//! Takes a newer map from any node that has one.
//!
//! The usual source of a process, one node or its own replica of meta, may be cut off from the others and not know it. So every
//! process keeps a question open at every node, which that answers when its map is newer.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use meridian_proto::{
    admin::{AwaitEpochRequest, ProxyState},
    convert::bytes_of_u128,
};
use meridian_topology::{ClusterMap, Epoch, NodeId};
use tonic::Status;

use crate::{
    follow,
    known::Known,
    peers::{Peers, within},
};

/// How long a question stays open.
pub(crate) const POLL: Duration = Duration::from_secs(5);
/// How long an answer may take besides.
const ANSWER: Duration = Duration::from_secs(1);
/// A newer map has so long to come in the usual way, before it is fetched.
const GRACE: Duration = Duration::from_millis(100);
/// Pause after a node has not answered.
const RETRY: Duration = Duration::from_millis(250);

/// The process that asks.
#[derive(Clone, Debug)]
pub(crate) enum Asker {
    Node(NodeId),
    /// A proxy without a node. Its questions confirm which map it has.
    Proxy(ProxyState),
    /// A process that serves no clients.
    Other,
}

/// Follows the newest map of all nodes. Does not return.
pub(crate) async fn follow(known: &Known, peers: &Peers, asker: Asker) {
    let mut maps = known.watch();
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        if let Some(tls) = peers.dialer().tls() {
            tls.set_revoked(map.administrators.revoked.keys().cloned().collect());
        }
        let addresses = sources(&map, &asker);
        let is_other = |next: &Arc<ClusterMap>| {
            next.administrators != map.administrators || sources(next, &asker) != addresses
        };
        let polls = join_all(addresses.iter().map(|address| poll(known, peers, &asker, address)));
        // The sender lives in `known`.
        let changed = async { drop(maps.wait_for(is_other).await) };
        tokio::select! {
            biased;
            () = changed => {}
            _ = polls, if !addresses.is_empty() => {}
        }
    }
}

/// Tells all nodes that a proxy serves no clients any more.
pub(crate) async fn leave(known: &Known, peers: &Peers, proxy: ProxyState) {
    let map = known.map();
    let proxy = Some(ProxyState { ended: true, ..proxy });
    let request =
        AwaitEpochRequest { cluster: bytes_of_u128(map.cluster.0), proxy, ..AwaitEpochRequest::default() };
    let request = &request;
    let told = sources(&map, &Asker::Other)
        .into_iter()
        .map(|address| async move { within(ANSWER, peers.at(&address)?.await_epoch(request.clone())).await });
    for status in join_all(told).await.into_iter().filter_map(Result::err) {
        tracing::debug!(status = status.message(), "a node was not told that this proxy ends");
    }
}

fn sources(map: &ClusterMap, asker: &Asker) -> Vec<String> {
    let is_other = |id: NodeId| !matches!(asker, Asker::Node(this) if *this == id) && !map.has_dismissed(id);
    map.nodes.values().filter(|node| is_other(node.id)).map(|node| node.address.clone()).collect()
}

async fn poll(known: &Known, peers: &Peers, asker: &Asker, address: &str) {
    loop {
        if let Err(status) = ask(known, peers, asker, address).await {
            tracing::trace!(address, status = status.message(), "cannot ask for a newer map here");
            tokio::time::sleep(RETRY).await;
        }
    }
}

async fn ask(known: &Known, peers: &Peers, asker: &Asker, address: &str) -> Result<(), Status> {
    let (mut maps, map) = (known.watch(), known.map());
    let request = AwaitEpochRequest {
        cluster: bytes_of_u128(map.cluster.0),
        epoch: map.epoch.0 + 1,
        timeout_ms: u64::try_from(POLL.as_millis()).unwrap_or(u64::MAX),
        proxy: match asker {
            Asker::Proxy(proxy) => Some(ProxyState { epoch: map.epoch.0, ..proxy.clone() }),
            Asker::Node(_) | Asker::Other => None,
        },
        with_proxies: false,
    };
    drop(map);
    let theirs = Epoch(within(POLL + ANSWER, peers.at(address)?.await_epoch(request)).await?.epoch);
    let has_come = tokio::time::timeout(GRACE, maps.wait_for(|map| map.epoch >= theirs)).await.is_ok();
    if has_come { Ok(()) } else { follow::begin(known, peers, address).await.map(drop) }
}
