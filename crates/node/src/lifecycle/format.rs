//! Follows upgrades of the cluster's format on this node: first marks the data directory as unreadable for older
//! versions, then starts to write the new format.

use std::{sync::Arc, time::Duration};

use meridian_rt::{Backoff, Retry, blocking};
use meridian_storage::DataDir;
use meridian_topology::{ClusterMap, Format, WrittenFormat};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Delay before retrying after a disk error.
const DISK_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));

/// The reason why this build cannot be a member of a cluster that writes `format`.
pub(crate) fn too_new(format: Format) -> String {
    format!("the cluster writes format {format}, and this version reads at most {}", Format::NEWEST)
}

/// Keeps raising `written` to the map's format. Returns only if the map has a format that this build cannot read, and
/// returns that format.
///
/// `directory` holds `None` once the process is stopping.
pub(crate) async fn follow(
    mut maps: watch::Receiver<Arc<ClusterMap>>,
    directory: Arc<Mutex<Option<DataDir>>>,
    written: WrittenFormat,
) -> Format {
    let mut retry = Retry::forever(DISK_BACKOFF);
    loop {
        let format = maps.borrow_and_update().format;
        if !Format::NEWEST.includes(format) {
            return format;
        }
        if !written.get().includes(format) {
            let directory = Arc::clone(&directory);
            let marked = blocking::offload(move || match &mut *directory.lock() {
                Some(directory) => directory.raise_format(format),
                None => Ok(false),
            });
            match marked.await {
                Ok(rose) => {
                    written.raise(format);
                    if rose {
                        tracing::info!(%format, "all nodes can read this format: writing it from now on");
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "the directory cannot be marked with the cluster's format");
                    retry.wait().await;
                    continue;
                }
            }
        }
        if maps.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
