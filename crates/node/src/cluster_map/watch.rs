//! Streams the cluster map from any reachable node, for processes without a replica of the meta group.

use std::{collections::BTreeSet, time::Duration};

use meridian_proto::{
    admin::{WatchMapRequest, WatchMapResponse},
    convert::bytes_of_u128,
};
use meridian_rt::{Backoff, Retry};
use meridian_topology::{ClusterId, ClusterMap, NodeId, ShardId};
use tonic::{Code, Status, Streaming};

use crate::{
    cluster_map::current::CurrentMap,
    grpc::peers::{PeerClients, within},
};

/// Backoff after all sources have been tried: initial and maximum delay.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// How long a node may take to send its map.
const FIRST_MAP_TIMEOUT: Duration = Duration::from_secs(2);

/// Streams the map from one node at a time, moving to the next when the stream ends. Never returns.
///
/// `seeds` are tried after the nodes of the map.
pub(crate) async fn follow(
    current_map: &CurrentMap,
    peers: &PeerClients,
    this: Option<NodeId>,
    seeds: &[String],
) {
    let mut retry = Retry::forever(RECONNECT_BACKOFF);
    let mut has_warned = false;
    loop {
        for source in sources(&current_map.map(), this, seeds) {
            match watch(current_map, peers, this, &source).await {
                Ok(()) => retry.reset(),
                Err(status) if status.code() == Code::Unauthenticated && !has_warned => {
                    has_warned = true;
                    tracing::warn!(
                        source,
                        reason = status.message(),
                        "this process is refused: see cluster_secret and node_cert"
                    );
                }
                Err(status) => {
                    tracing::debug!(
                        source,
                        status = status.message(),
                        "cannot stream the map from this source"
                    )
                }
            }
        }
        retry.wait().await;
    }
}

/// The addresses to try, in order: voters of the meta group, the other nodes, the seeds.
fn sources(map: &ClusterMap, this: Option<NodeId>, seeds: &[String]) -> Vec<String> {
    let first: BTreeSet<NodeId> =
        map.shards.get(&ShardId::META).iter().flat_map(|meta| meta.voters()).collect();
    let mut nodes: Vec<_> =
        map.nodes.values().filter(|node| Some(node.id) != this && !map.is_decommissioned(node.id)).collect();
    // Sorting by distance from this node's id spreads nodes over the sources and gives the same order on every retry.
    let own = this.map_or(0, |node| node.0);
    nodes.sort_by_key(|node| (!first.contains(&node.id), node.id.0.wrapping_sub(own)));
    let mut sources: Vec<String> = nodes.into_iter().map(|node| node.address.clone()).collect();
    sources.extend(seeds.iter().filter(|seed| !sources.contains(seed)).cloned().collect::<Vec<_>>());
    sources
}

/// Opens a map stream from `source` and offers its first map to `current_map`. Returns the stream of later maps,
/// and that first one.
pub(crate) async fn begin(
    current_map: &CurrentMap,
    peers: &PeerClients,
    source: &str,
) -> Result<(Streaming<WatchMapResponse>, ClusterMap), Status> {
    let cluster = current_map.map().cluster;
    let cluster =
        if cluster == ClusterId::default() { bytes::Bytes::new() } else { bytes_of_u128(cluster.0) };
    let mut client = peers.at(source)?;
    let mut maps =
        within(FIRST_MAP_TIMEOUT, client.watch_map(WatchMapRequest { cluster, takes_deltas: true })).await?;
    let first = tokio::time::timeout(FIRST_MAP_TIMEOUT, maps.message());
    let first = first.await.map_err(|_| Status::deadline_exceeded("the cluster map stream timed out"))??;
    let first = take(current_map, first.unwrap_or_default(), None)?;
    Ok((maps, first))
}

/// Streams maps from one source until the stream ends. Fails if the source sends no first map, or an unusable one.
async fn watch(
    current_map: &CurrentMap,
    peers: &PeerClients,
    this: Option<NodeId>,
    source: &str,
) -> Result<(), Status> {
    // A delta applies to the previous map of its own stream. `current_map` may have another from another source.
    let (mut maps, mut previous) = begin(current_map, peers, source).await?;
    if this.is_none() {
        current_map.note_fresh();
    }
    tracing::debug!(source, "watching the cluster map");
    loop {
        let next = match maps.message().await {
            Ok(Some(next)) => next,
            Ok(None) => return Ok(()),
            Err(status) => {
                tracing::debug!(source, status = status.message(), "the cluster map stream broke");
                return Ok(());
            }
        };
        previous = take(current_map, next, Some(&previous))?;
    }
}

/// Offers the map of a message to `current_map`, and returns it.
fn take(
    current_map: &CurrentMap,
    message: WatchMapResponse,
    previous: Option<&ClusterMap>,
) -> Result<ClusterMap, Status> {
    let map = match (message.map, message.delta.zip(previous)) {
        (Some(map), _) => ClusterMap::try_from(map),
        (None, Some((delta, previous))) => delta.apply(previous),
        (None, None) => return Err(Status::unavailable("no cluster map yet")),
    };
    let map = map.map_err(|error| Status::internal(error.to_string()))?;
    let cluster = current_map.map().cluster;
    if cluster != ClusterId::default() && map.cluster != cluster {
        return Err(Status::failed_precondition(format!("it belongs to the cluster {}", map.cluster)));
    }
    current_map.offer(&map);
    Ok(map)
}
