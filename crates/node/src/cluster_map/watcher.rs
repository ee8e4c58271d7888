//! Keeps the cluster map up to date in a process without replicas, such as a standalone proxy.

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

/// Delay before retrying a failed save of the map.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Keeps the map up to date and saved, in a background task that ends when this is dropped.
pub struct MapWatcher {
    current_map: Arc<CurrentMap>,
    peers: Arc<PeerClients>,
    asker: watch::Sender<MapPoller>,
    _stop: DropGuard,
}

impl MapWatcher {
    /// Loads the map saved in `data`, and follows updates from the nodes in that map and from `seeds`.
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

    /// Registers this process with the nodes as a proxy that serves clients at `address`. From then on, a revocation
    /// waits for its acknowledgement.
    pub fn serves_at(&self, address: SocketAddr) {
        let proxy =
            ProxyState { process: random::next_u64(), address: address.to_string(), ..ProxyState::default() };
        self.asker.send_replace(MapPoller::Proxy(proxy));
    }

    /// Notifies the nodes that this process no longer serves clients.
    pub async fn leave(&self) {
        if let MapPoller::Proxy(proxy) = self.asker.send_replace(MapPoller::Other) {
            poll::leave(&self.current_map, &self.peers, proxy).await;
        }
    }

    /// Subscribes to the map.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.current_map.watch()
    }

    /// Waits until there is a map, then up to `FRESH_MAP_TIMEOUT` for a node to send a current one.
    pub async fn ready(&self) {
        let mut map = self.current_map.watch();
        // Cannot fail: `self` keeps the sender alive.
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
                // The sleep batches the changes that follow into one save.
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
