//! Follows the cluster's format on this node: first the directory is closed to earlier versions, then the node writes it.

use std::{sync::Arc, time::Duration};

use meridian_rt::blocking;
use meridian_storage::DataDir;
use meridian_topology::{ClusterMap, Format, WrittenFormat};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Pause before a disk that has refused is asked again.
const DISK_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Raises `written` with the map's format, for ever, or until that is one which this build cannot read: returns it then.
///
/// The directory is missing once the process stops.
pub(crate) async fn follow(
    mut maps: watch::Receiver<Arc<ClusterMap>>,
    directory: Arc<Mutex<Option<DataDir>>>,
    written: WrittenFormat,
) -> Format {
    loop {
        let format = maps.borrow_and_update().format;
        if format > Format::NEWEST {
            return format;
        }
        if format > written.get() {
            let directory = Arc::clone(&directory);
            let marked = blocking::offload(move || match &mut *directory.lock() {
                Some(directory) => directory.raise_format(format.0),
                None => Ok(false),
            });
            match marked.await {
                Ok(rose) => {
                    written.raise(format);
                    if rose {
                        tracing::info!(%format, "every node reads this format: from now on it is written");
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "the directory cannot be marked with the cluster's format");
                    tokio::time::sleep(DISK_RETRY_DELAY).await;
                    continue;
                }
            }
        }
        if maps.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
