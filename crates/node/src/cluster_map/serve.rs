//! Serves a stream of maps: first the whole map or the changes since the caller's, and then deltas, all in pages.

use std::{sync::Arc, time::Duration};

use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use meridian_proto::{
    admin::{WatchMapRequest, WatchMapResponse},
    convert::MapPages,
};
use meridian_rt::blocking;
use meridian_topology::Epoch;

use crate::cluster_map::current::CurrentMap;

/// How long a node that is behind the caller waits for the caller's epoch, before it sends its whole map instead.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// The messages for a caller. They end only with `current_map`.
pub(crate) fn messages(
    current_map: Arc<CurrentMap>,
    request: &WatchMapRequest,
) -> impl Stream<Item = WatchMapResponse> + use<> {
    let since = Epoch(request.since_epoch);
    let first = async move {
        let mut maps = current_map.watch();
        // Cannot fail: `current_map` owns the sender.
        drop(maps.wait_for(|map| map.epoch > Epoch(0)).await);
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, async {
            drop(maps.wait_for(|map| map.epoch >= since).await)
        })
        .await;
        let (map, changed) = current_map.changes_since(since);
        let first = match changed {
            Some(ids) => paged(MapPages::resuming(Arc::clone(&map), ids, current_map.digest(&map).await)),
            None => paged(MapPages::whole(Arc::clone(&map))),
        };
        let later = stream::unfold((maps, map), move |(mut maps, before)| async move {
            let map = Arc::clone(&*maps.wait_for(|map| !Arc::ptr_eq(map, &before)).await.ok()?);
            let pages = paged(MapPages::following(before, Arc::clone(&map)));
            Some((pages, (maps, map)))
        });
        first.chain(later.flatten())
    };
    stream::once(first).flatten()
}

/// Long pages are made on a blocking thread. Yielding between them would not do: the connection wakes this task again at once,
/// and the worker would not read its other sockets until the last page.
fn paged(pages: MapPages) -> BoxStream<'static, WatchMapResponse> {
    if !pages.is_long() {
        return stream::iter(pages).boxed();
    }
    stream::unfold(pages, |mut pages| blocking::offload(move || Some((pages.next()?, pages)))).boxed()
}
