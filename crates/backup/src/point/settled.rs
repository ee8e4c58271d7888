//! Finds the point for a restore into a running cluster, which may still be uploading the end of a dropped database.

use std::time::Duration;

use meridian_admin::ClusterClient;
use meridian_rt::{Backoff, Retry};

use crate::{BackupError, BackupIndex, BackupStore, PointInTime, RestorePoint, format_time};

/// How long the last changes of a dropped database are awaited, and how often they are looked for.
const DROP_TIMEOUT: Duration = Duration::from_secs(60);
const DROP_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));

impl RestorePoint {
    /// As [`RestorePoint::find`]. Without `backup`, `cluster` chooses among several by the start of its id. With `admin`,
    /// the latest point of a database that this cluster has dropped is awaited.
    ///
    /// # Errors
    /// As [`RestorePoint::find`], and if the cluster does not answer or does not upload those changes in time.
    #[meridian_rt::boxed(?Send)]
    pub async fn find_settled(
        store: &BackupStore,
        database: &str,
        wanted: PointInTime,
        backup: Option<&str>,
        cluster: Option<&str>,
        admin: Option<&ClusterClient>,
    ) -> Result<RestorePoint, BackupError> {
        let mut base = backup.map(str::to_owned);
        if base.is_none() && cluster.is_some() {
            base = Some(BackupIndex::read(store, cluster).await?.copies_of(database)?.remove(0).name);
        }
        let mut retry = Retry::within(DROP_POLL_BACKOFF, DROP_TIMEOUT);
        loop {
            // The map is read first: a dropped database leaves it only once the archive has its last changes.
            let map = match admin.filter(|_| wanted == PointInTime::Latest) {
                Some(admin) => Some(admin.map().await?),
                None => None,
            };
            let point = RestorePoint::find(store, database, wanted, base.as_deref()).await?;
            if !map.is_some_and(|map| point.awaits_drop(&map)) {
                return Ok(point);
            }
            if retry.next_poll().await.is_err() {
                return Err(BackupError::Shard(format!(
                    "the last changes of the dropped database are not archived yet: see `meridian backup status`, or do \
                     without them with --at {}",
                    format_time(point.time_ms())
                )));
            }
        }
    }
}
