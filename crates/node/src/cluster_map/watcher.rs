//! Keeps the cluster map up to date in a process without replicas, such as a standalone proxy.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use meridian_proto::admin::ProxyState;
use meridian_rt::{Backoff, Retry, blocking, clock::Instant, disk::Disk, net::Dialer, random};
use meridian_storage::Keyring;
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
const SAVE_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(5));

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
        MapWatcher::start_with_keys(disk, data, Keyring::default(), seeds, dialer)
    }

    /// Like [`MapWatcher::start`], and keeps the saved map encrypted with the current master key of `keys`.
    ///
    /// # Errors
    /// If the directory cannot be used, or its map needs another key.
    pub fn start_with_keys(
        disk: Arc<dyn Disk>,
        data: &Path,
        keys: Keyring,
        seeds: Vec<String>,
        dialer: Dialer,
    ) -> BoxFuture<'_, Result<MapWatcher, StartError>> {
        async move {
            let cache = MapFile::new(Arc::clone(&disk), data.to_owned(), keys.clone());
            let opened = cache.clone();
            let directory = data.to_owned();
            let map = blocking::offload(move || {
                let map = opened.load()?;
                disk.create_dir_all(&directory)?;
                meridian_storage::make_private(&*disk, &directory);
                Ok(map)
            });
            let current_map = CurrentMap::new(map.await.map_err(StartError::Disk)?);
            Ok(MapWatcher::spawn(current_map, Some((keys, cache)), seeds, dialer))
        }
        .boxed()
    }

    /// Follows the map from `seeds` without saving it, for a command that ends soon. Must be called in a runtime.
    pub fn in_memory(seeds: Vec<String>, dialer: Dialer) -> MapWatcher {
        MapWatcher::spawn(CurrentMap::new(Default::default()), None, seeds, dialer)
    }

    fn spawn(
        current_map: CurrentMap,
        cache: Option<(Keyring, MapFile)>,
        seeds: Vec<String>,
        dialer: Dialer,
    ) -> MapWatcher {
        let current_map = Arc::new(current_map);
        let peers = Arc::new(PeerClients::new(Arc::clone(&current_map), dialer));
        let (asker, askers) = watch::channel(MapPoller::Other);
        let nodes = Arc::clone(&peers);
        let stop = CancellationToken::new();
        let following = Arc::clone(&current_map);
        let saving = current_map.watch();
        let keep_saved = async move {
            if let Some((keys, cache)) = cache {
                tokio::join!(rewrap(&keys, cache.clone()), save(saving, cache));
            }
        };
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            tokio::join!(
                follow(&following, &nodes, None, &seeds),
                ask_all(&following, &nodes, askers),
                keep_saved
            );
        }));
        MapWatcher { current_map, peers, asker, _stop: stop.drop_guard() }
    }

    /// Registers this process with the nodes as a proxy that serves clients at `address`. From then on, a revocation
    /// waits for its acknowledgement.
    pub fn serves_at(&self, address: SocketAddr) {
        let proxy = ProxyState {
            process: random::next_u64(),
            address: address.to_string(),
            format: meridian_topology::Format::NEWEST.number(),
            ..ProxyState::default()
        };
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

/// Rewrites the saved map with the current master key, at the start and whenever that changes.
async fn rewrap(keys: &Keyring, cache: MapFile) {
    let mut changes = keys.watch();
    let mut retry = Retry::forever(SAVE_BACKOFF);
    while keys.has_master() {
        let cache = cache.clone();
        match blocking::offload(move || cache.rewrap()).await {
            // Cannot fail: `keys` keeps the sender alive.
            Ok(()) => changes.changed().await.unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "the cluster map cannot be rewritten with the current key");
                retry.wait().await;
            }
        }
    }
}

/// Saves urgent changes of the map at once, and batches the others into one save per [`SAVE_DELAY_MAX`].
async fn save(mut maps: watch::Receiver<Arc<ClusterMap>>, cache: MapFile) {
    let mut saved = Arc::new(ClusterMap::default());
    let mut next_batch = Instant::now();
    let mut retry = Retry::forever(SAVE_BACKOFF);
    loop {
        let map = Arc::clone(&maps.borrow_and_update());
        let urgency = SaveUrgency::of(&saved, &map);
        let is_deferred = urgency == SaveUrgency::Soon && Instant::now() < next_batch;
        if urgency != SaveUrgency::Nothing && !is_deferred {
            let cache = cache.clone();
            let next = Arc::clone(&map);
            if let Err(error) = blocking::offload(move || cache.save(&next)).await {
                tracing::warn!(%error, "the cluster map cannot be saved");
                retry.wait().await;
                continue;
            }
            saved = map;
            next_batch = Instant::now() + SAVE_DELAY_MAX;
        }
        tokio::select! {
            biased;
            changed = maps.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(next_batch), if is_deferred => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_rt::disk::SimDisk;
    use meridian_topology::{Database, DatabaseId, ShardId, SlotMap};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn urgent_changes_are_saved_at_once_and_others_in_batches() {
        let disk = SimDisk::new(1);
        let directory = Path::new("/data");
        disk.mount().create_dir_all(directory).unwrap();
        let (sender, maps) = watch::channel(Arc::new(ClusterMap::default()));
        tokio::spawn(save(maps, MapFile::new(disk.mount(), directory.to_owned(), Keyring::default())));
        let is_saved_at_once = async |map: &ClusterMap| {
            let before = disk.syncs();
            sender.send_replace(Arc::new(map.clone()));
            tokio::time::sleep(SAVE_DELAY_MAX / 10).await;
            disk.syncs() > before
        };
        let database = |name| Database::new(name, SlotMap::spread(&[ShardId(1)])).into();

        let mut map = ClusterMap::default();
        map.databases.insert(DatabaseId(1), database("one"));
        assert!(is_saved_at_once(&map).await, "the first change starts a batch");
        map.databases.remove(&DatabaseId(1));
        assert!(is_saved_at_once(&map).await, "dropping a database revokes its users");
        map.databases.insert(DatabaseId(2), database("two"));
        assert!(!is_saved_at_once(&map).await, "a new database can wait");

        let before = disk.syncs();
        tokio::time::sleep(SAVE_DELAY_MAX).await;
        assert!(disk.syncs() > before, "the batch is saved without a further change");
    }
}
