//! A process without replicas that follows the cluster map: what a proxy on its own needs.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use meridian_proto::admin::ProxyState;
use meridian_rt::{blocking, disk::Disk, net::Dialer, random};
use meridian_topology::{ClusterMap, Epoch};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    cluster_map::{
        current::{CurrentMap, FRESH_MAP_TIMEOUT},
        file::{MapFile, SAVE_DELAY_MAX, SaveUrgency},
        poll::{self, MapPoller},
        watch::follow,
    },
    grpc::peers::PeerClients,
    node::StartError,
};

/// Pause before a map that the disk has refused is saved again.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Follows the map until it is dropped.
pub struct MapWatcher {
    current_map: Arc<CurrentMap>,
    peers: Arc<PeerClients>,
    asker: watch::Sender<MapPoller>,
    _stop: DropGuard,
}

impl MapWatcher {
    /// Starts with the map that `data` holds, and follows it through the nodes in it and through `seeds`.
    ///
    /// # Errors
    /// If the directory cannot be used.
    pub fn start(
        disk: Arc<dyn Disk>,
        data: &Path,
        seeds: Vec<String>,
        dialer: Dialer,
    ) -> BoxFuture<'_, Result<MapWatcher, StartError>> {
        async move {
            let cache = MapFile::new(Arc::clone(&disk), data.to_owned());
            let (opened, directory) = (cache.clone(), data.to_owned());
            let map = blocking::offload(move || {
                disk.create_dir_all(&directory)?;
                meridian_storage::make_private(&*disk, &directory);
                opened.load()
            });
            let current_map = Arc::new(CurrentMap::new(map.await.map_err(StartError::Disk)?));
            let peers = Arc::new(PeerClients::new(Arc::clone(&current_map), dialer));
            let (asker, askers) = watch::channel(MapPoller::Other);
            let nodes = Arc::clone(&peers);
            let stop = CancellationToken::new();
            let (following, saving) = (Arc::clone(&current_map), current_map.watch());
            let stopped = stop.clone();
            tokio::spawn(async move {
                stopped
                    .run_until_cancelled(async {
                        tokio::join!(
                            follow(&following, &nodes, None, &seeds),
                            ask_all(&following, &nodes, askers),
                            save(saving, cache)
                        );
                    })
                    .await
            });
            Ok(MapWatcher { current_map, peers, asker, _stop: stop.drop_guard() })
        }
        .boxed()
    }

    /// Tells the nodes that this process serves clients at an address: a revocation waits for it from now on.
    pub fn serves_at(&self, address: SocketAddr) {
        let proxy =
            ProxyState { process: random::next_u64(), address: address.to_string(), ..ProxyState::default() };
        self.asker.send_replace(MapPoller::Proxy(proxy));
    }

    /// Tells them that it does no more.
    pub async fn leave(&self) {
        if let MapPoller::Proxy(proxy) = self.asker.send_replace(MapPoller::Other) {
            poll::leave(&self.current_map, &self.peers, proxy).await;
        }
    }

    /// The map and its changes.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.current_map.watch()
    }

    /// Returns when there is a map: one that a node has sent since the start, unless none does within a moment.
    pub async fn ready(&self) {
        let mut map = self.current_map.watch();
        // The sender lives as long as this does.
        let _ = map.wait_for(|map| map.epoch > Epoch(0)).await;
        self.current_map.fresh(FRESH_MAP_TIMEOUT).await;
    }
}

async fn ask_all(current_map: &CurrentMap, peers: &PeerClients, mut askers: watch::Receiver<MapPoller>) {
    loop {
        let asker = askers.borrow_and_update().clone();
        tokio::select! {
            biased;
            changed = askers.changed() => if changed.is_err() { return },
            () = poll::follow(current_map, peers, asker) => {}
        }
    }
}

async fn save(mut maps: watch::Receiver<Arc<ClusterMap>>, cache: MapFile) {
    let mut saved = Arc::new(ClusterMap::default());
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        if SaveUrgency::of(&saved, &map) != SaveUrgency::Nothing {
            let (cache, next) = (cache.clone(), Arc::clone(&map));
            match blocking::offload(move || cache.save(&next)).await {
                // The next ones may wait for each other.
                Ok(()) => {
                    saved = map;
                    tokio::time::sleep(SAVE_DELAY_MAX).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "the cluster map cannot be saved");
                    tokio::time::sleep(SAVE_RETRY_DELAY).await;
                    continue;
                }
            }
        }
        if maps.changed().await.is_err() {
            return;
        }
    }
}
