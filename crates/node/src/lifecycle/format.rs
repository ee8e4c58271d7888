//! Follows upgrades of the cluster's format on this node: first marks the data directory as unreadable for older
//! versions, then starts to write the new format, and replaces the entries of older ones by snapshots.

use std::{sync::Arc, time::Duration};

use meridian_raft::Group;
use meridian_rt::{Backoff, Retry, blocking};
use meridian_storage::DataDir;
use meridian_topology::{ClusterMap, Format, ShardId, WrittenFormat};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Delay before retrying after a disk error.
const DISK_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));

/// How often the logs are checked for old entries, and how long one snapshot may hold up that of the next group.
const OLD_ENTRIES_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));
const SNAPSHOT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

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

/// Keeps replacing the entries of older formats by snapshots, so that no start depends on their rules. One group at a time
/// writes, which bounds the room on the disk. A replay finds the entries again, so a restart resumes this.
pub(crate) async fn drop_old_entries(groups: impl Fn() -> Vec<Group>, written: WrittenFormat) {
    let mut poll = Retry::forever(OLD_ENTRIES_BACKOFF);
    loop {
        poll.wait().await;
        let has_old =
            |group: &Group| group.oldest_format().is_some_and(|oldest| !oldest.includes(written.get()));
        let old: Vec<ShardId> = groups().into_iter().filter(has_old).map(|group| group.shard()).collect();
        for shard in old {
            // A handle that is kept would keep a removed replica in memory.
            let find = || groups().into_iter().find(|group| group.shard() == shard);
            let Some(applied) = find().inspect(Group::shorten_log).map(|group| group.status().applied) else {
                continue;
            };
            tracing::info!(%shard, "replacing the entries of an older format by a snapshot");
            let mut retry = Retry::within(SNAPSHOT_BACKOFF, SNAPSHOT_TIMEOUT);
            while find().is_some_and(|group| group.status().snapshot < applied) && retry.wait().await.is_ok()
            {
            }
        }
    }
}
