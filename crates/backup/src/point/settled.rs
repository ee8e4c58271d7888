//! Finds the data for a restore into a running cluster, which may still be uploading the end of a dropped database.

use std::time::Duration;

use meridian_admin::ClusterClient;
use meridian_rt::{Backoff, Retry};

use crate::{
    BackupError, BackupIndex, BackupStore, PointFinder, PointInTime, RestorePoint, StoredBackup,
    choose_backups, format_time,
};

/// How long the last changes of a dropped database are awaited, and how often they are looked for.
const DROP_TIMEOUT: Duration = Duration::from_secs(60);
const DROP_POLL_BACKOFF: Backoff = Backoff::fixed(Duration::from_secs(1));

/// The data of one database that a restore is asked for.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'w> {
    /// The name of the database.
    pub database: &'w str,
    /// `None`: the named backup alone, or without one the latest point.
    pub point: Option<PointInTime>,
    /// The name of the backup to start from.
    pub backup: Option<&'w str>,
    /// Without `backup`, it chooses among several clusters by the start of an id.
    pub cluster: Option<&'w str>,
}

impl Wanted<'_> {
    /// The backup, whose manifest has only this database, and the point to which the archive continues it. With `admin`, the
    /// latest point of a database that this cluster has dropped is awaited.
    ///
    /// # Errors
    /// As [`RestorePoint::find`] and [`choose_backups`], and if the cluster does not answer or does not upload those changes in
    /// time.
    #[meridian_rt::boxed(?Send)]
    pub async fn find(
        &self,
        store: &BackupStore,
        admin: Option<&ClusterClient>,
    ) -> Result<(StoredBackup, Option<RestorePoint>), BackupError> {
        let Wanted { database, point, backup, cluster } = *self;
        let asked = point.unwrap_or(PointInTime::Latest);
        let is_newest = asked == PointInTime::Latest && backup.is_none();
        let needs_archive = if is_newest {
            PointFinder::new(store, store.list().await?).has_archive(cluster)
        } else {
            point.is_some()
        };
        if needs_archive {
            match Box::pin(RestorePoint::find_settled(store, database, asked, backup, cluster, admin)).await {
                // The archive has ended, so a newer backup must not be passed over because it is unreadable.
                Ok(found) if is_newest && !found.base().manifest.databases[0].is_archived() => {}
                Ok(found) if asked == PointInTime::Latest => {
                    return Ok((found.base().clone(), found.beyond_base()));
                }
                Ok(found) => return Ok((found.base().clone(), Some(found))),
                Err(BackupError::NoArchive { .. }) if is_newest => {}
                Err(error) => return Err(error),
            }
        }
        Ok((choose_backups(store, backup, cluster, &[database.to_owned()]).await?.remove(0), None))
    }
}

impl RestorePoint {
    async fn find_settled(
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
            let admin = if wanted == PointInTime::Latest { admin } else { None };
            let map = match admin {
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
