//! Streams the cluster map from any reachable node, for processes without a replica of the meta group.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use meridian_proto::{
    admin::{WatchMapRequest, WatchMapResponse},
    convert::{MapAssembler, bytes_of_u128},
};
use meridian_rt::{Backoff, Retry, blocking};
use meridian_topology::{ClusterId, ClusterMap, Epoch, NodeId, ShardId, TooOld};
use tonic::{Code, Status, Streaming};

use crate::{
    cluster_map::current::CurrentMap,
    grpc::peers::{PeerClients, within},
};

/// Backoff after all sources have been tried: initial and maximum delay.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// How long a node may take to send a page of its map.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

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
                Err(status) if status.code() == Code::Unimplemented && !has_warned => {
                    has_warned = true;
                    tracing::warn!(
                        source,
                        reason = status.message(),
                        "this process cannot follow the cluster map"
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

/// The maps that one node sends. A delta applies to the previous map of its own stream, whatever other sources have sent.
pub(crate) struct MapStream {
    messages: Streaming<WatchMapResponse>,
    assembler: MapAssembler,
}

impl MapStream {
    /// Opens a stream from `source`, and offers its first map to `current_map`. Only the changes are fetched, if the source
    /// knows them.
    pub(crate) async fn open(
        current_map: &CurrentMap,
        peers: &PeerClients,
        source: &str,
    ) -> Result<MapStream, Status> {
        let known = current_map.map();
        let mut since = known.epoch;
        loop {
            let cluster = if known.cluster == ClusterId::default() {
                bytes::Bytes::new()
            } else {
                bytes_of_u128(known.cluster.0)
            };
            let request =
                WatchMapRequest { cluster, takes_deltas: true, since_epoch: since.0, omits_users: false };
            let messages = within(PAGE_TIMEOUT, peers.at(source)?.watch_map(request)).await?;
            let mut stream = MapStream { messages, assembler: MapAssembler::new(Arc::clone(&known)) };
            let (first, digest) = stream.first().await?;
            match digest {
                Some(digest) if digest != current_map.digest(&first).await => {
                    if std::mem::take(&mut since) == Epoch(0) {
                        return Err(Status::internal("the whole cluster map has a digest"));
                    }
                    tracing::debug!(
                        source,
                        "the changes of the cluster map do not fit this process's: fetching all of it"
                    );
                }
                _ => return offer(current_map, &first).map(|()| stream),
            }
        }
    }

    /// The first map, and the digest that it must have.
    async fn first(&mut self) -> Result<(Arc<ClusterMap>, Option<u64>), Status> {
        loop {
            let page = tokio::time::timeout(PAGE_TIMEOUT, self.messages.message()).await;
            let page = page.map_err(|_| Status::deadline_exceeded("the cluster map stream timed out"))??;
            let page = page.ok_or_else(|| Status::unavailable("no cluster map yet"))?;
            let digest = page.digest;
            if let Some(map) = self.take(page).await? {
                return Ok((map, digest));
            }
        }
    }

    /// Returns the map that a page completes.
    async fn take(&mut self, page: WatchMapResponse) -> Result<Option<Arc<ClusterMap>>, Status> {
        if page.delta.is_none() {
            return Err(Status::unimplemented(TooOld("the node").to_string()));
        }
        let taken = if page.has_more {
            // The pages of a large map arrive without a pause, and heartbeats share the worker.
            let mut assembler = self.assembler.clone();
            let taken;
            (taken, self.assembler) = blocking::offload(move || (assembler.take(page), assembler)).await;
            taken
        } else {
            self.assembler.take(page)
        };
        taken.map_err(|error| Status::internal(error.to_string()))
    }

    /// Takes the next page, and offers the map that it completes to `current_map`. Returns whether the stream goes on.
    ///
    /// # Errors
    /// If the source sends an unusable map.
    pub(crate) async fn advance(&mut self, current_map: &CurrentMap) -> Result<bool, Status> {
        let message = self.messages.message().await.unwrap_or_else(|status| {
            tracing::debug!(status = status.message(), "the cluster map stream broke");
            None
        });
        let Some(message) = message else { return Ok(false) };
        if let Some(map) = self.take(message).await? {
            offer(current_map, &map)?;
        }
        Ok(true)
    }
}

/// Streams maps from one source until the stream ends. Fails if the source sends no first map, or an unusable one.
async fn watch(
    current_map: &CurrentMap,
    peers: &PeerClients,
    this: Option<NodeId>,
    source: &str,
) -> Result<(), Status> {
    let mut stream = MapStream::open(current_map, peers, source).await?;
    if this.is_none() {
        current_map.note_fresh();
    }
    tracing::debug!(source, "watching the cluster map");
    while stream.advance(current_map).await? {}
    Ok(())
}

fn offer(current_map: &CurrentMap, map: &ClusterMap) -> Result<(), Status> {
    let cluster = current_map.map().cluster;
    if cluster != ClusterId::default() && map.cluster != cluster {
        return Err(Status::failed_precondition(format!("it belongs to the cluster {}", map.cluster)));
    }
    current_map.offer(map);
    Ok(())
}

/// Fetches a map from `source` that is as new as `partial`, which lacks its databases.
pub(crate) async fn whole_map(
    peers: &PeerClients,
    source: &str,
    partial: &ClusterMap,
) -> Result<Arc<ClusterMap>, Status> {
    let fetched = CurrentMap::new(ClusterMap { cluster: partial.cluster, ..ClusterMap::default() });
    let mut stream = MapStream::open(&fetched, peers, source).await?;
    while fetched.map().epoch < partial.epoch {
        let goes_on = tokio::time::timeout(PAGE_TIMEOUT, stream.advance(&fetched)).await;
        if !goes_on.unwrap_or(Ok(false))? {
            return Err(Status::unavailable("its cluster map does not have this node yet"));
        }
    }
    Ok(fetched.map())
}
