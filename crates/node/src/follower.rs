//! A process without replicas that follows the cluster map: what a proxy on its own needs.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use meridian_proto::admin::ProxyState;
use meridian_rt::{blocking, disk::Disk, net::Dialer, random};
use meridian_topology::{ClusterMap, Epoch};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    cache::{MapCache, SAVED_WITHIN, Worth},
    follow::follow,
    known::{Known, MAP_WITHIN},
    newest::{self, Asker},
    node::StartError,
    peers::Peers,
};

/// Pause before a map that the disk has refused is saved again.
const RETRY: Duration = Duration::from_secs(5);

/// Follows the map until it is dropped.
pub struct Follower {
    known: Arc<Known>,
    peers: Arc<Peers>,
    asker: watch::Sender<Asker>,
    _stop: DropGuard,
}

impl Follower {
    /// Starts with the map that `data` holds, and follows it through the nodes in it and through `seeds`.
    ///
    /// # Errors
    /// If the directory cannot be used.
    pub fn start(
        disk: Arc<dyn Disk>,
        data: &Path,
        seeds: Vec<String>,
        dialer: Dialer,
    ) -> BoxFuture<'_, Result<Follower, StartError>> {
        async move {
            let cache = MapCache::new(Arc::clone(&disk), data.to_owned());
            let (opened, directory) = (cache.clone(), data.to_owned());
            let map = blocking::offload(move || {
                disk.create_dir_all(&directory)?;
                meridian_storage::make_private(&*disk, &directory);
                opened.load()
            });
            let known = Arc::new(Known::new(map.await.map_err(StartError::Disk)?));
            let peers = Arc::new(Peers::new(Arc::clone(&known), dialer));
            let (asker, askers) = watch::channel(Asker::Other);
            let nodes = Arc::clone(&peers);
            let stop = CancellationToken::new();
            let (following, saving) = (Arc::clone(&known), known.watch());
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
            Ok(Follower { known, peers, asker, _stop: stop.drop_guard() })
        }
        .boxed()
    }

    /// Tells the nodes that this process serves clients at an address: a revocation waits for it from now on.
    pub fn serves_at(&self, address: SocketAddr) {
        let proxy =
            ProxyState { process: random::next_u64(), address: address.to_string(), ..ProxyState::default() };
        self.asker.send_replace(Asker::Proxy(proxy));
    }

    /// Tells them that it does no more.
    pub async fn leave(&self) {
        if let Asker::Proxy(proxy) = self.asker.send_replace(Asker::Other) {
            newest::leave(&self.known, &self.peers, proxy).await;
        }
    }

    /// The map and its changes.
    pub fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.known.watch()
    }

    /// Returns when there is a map: one that a node has sent since the start, unless none does within a moment.
    pub async fn ready(&self) {
        let mut map = self.known.watch();
        // The sender lives as long as this does.
        let _ = map.wait_for(|map| map.epoch > Epoch(0)).await;
        self.known.fresh(MAP_WITHIN).await;
    }
}

async fn ask_all(known: &Known, peers: &Peers, mut askers: watch::Receiver<Asker>) {
    loop {
        let asker = askers.borrow_and_update().clone();
        tokio::select! {
            biased;
            changed = askers.changed() => if changed.is_err() { return },
            () = newest::follow(known, peers, asker) => {}
        }
    }
}

async fn save(mut maps: watch::Receiver<Arc<ClusterMap>>, cache: MapCache) {
    let mut saved = Arc::new(ClusterMap::default());
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        if Worth::of(&saved, &map) != Worth::Nothing {
            let (cache, next) = (cache.clone(), Arc::clone(&map));
            match blocking::offload(move || cache.save(&next)).await {
                // The next ones may wait for each other.
                Ok(()) => {
                    saved = map;
                    tokio::time::sleep(SAVED_WITHIN).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "the cluster map cannot be saved");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            }
        }
        if maps.changed().await.is_err() {
            return;
        }
    }
}
