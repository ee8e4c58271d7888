//! Serves a stream of maps: first the whole map or the changes since the caller's, and then deltas, all in pages.

use std::{sync::Arc, time::Duration};

use futures_util::{Stream, StreamExt, stream};
use meridian_proto::{
    admin::{WatchMapRequest, WatchMapResponse},
    convert::MapPages,
};
use meridian_topology::{ClusterMap, Epoch};

use crate::cluster_map::current::CurrentMap;

/// How long a node that is behind the caller waits for the caller's epoch, before it sends its whole map instead.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// The messages that carry one map.
type Pages = Box<dyn Iterator<Item = WatchMapResponse> + Send>;

/// The messages for a caller. They end only with `current_map`.
pub(crate) fn messages(
    current_map: Arc<CurrentMap>,
    request: &WatchMapRequest,
) -> impl Stream<Item = WatchMapResponse> + use<> {
    let takes_deltas = request.takes_deltas;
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
        let first: Pages = match changed {
            _ if !takes_deltas => whole(&map),
            Some(ids) => Box::new(MapPages::resuming(Arc::clone(&map), ids, current_map.digest(&map).await)),
            None => Box::new(MapPages::whole(Arc::clone(&map))),
        };
        let later = stream::unfold((maps, map), move |(mut maps, before)| async move {
            let map = Arc::clone(&*maps.wait_for(|map| !Arc::ptr_eq(map, &before)).await.ok()?);
            let pages: Pages = match takes_deltas {
                true => Box::new(MapPages::following(before, Arc::clone(&map))),
                false => whole(&map),
            };
            Some((pages, (maps, map)))
        });
        stream::iter([first]).chain(later).flat_map(stream::iter)
    };
    stream::once(first).flatten().then(|page| async move {
        if page.has_more {
            // Heartbeats may share this thread.
            tokio::task::yield_now().await;
        }
        page
    })
}

fn whole(map: &ClusterMap) -> Pages {
    Box::new(std::iter::once(WatchMapResponse { map: Some(map.into()), ..WatchMapResponse::default() }))
}
