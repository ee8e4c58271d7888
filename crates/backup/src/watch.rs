//! Checks and surveys the destination of backups on the meta leader, and records the findings in the cluster map.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use meridian_admin::ClusterClient;
use meridian_rt::random;
use meridian_topology::{BackupChange, BackupSchedule, ClusterMap, DatabaseChange, DestinationCheck, NodeId};
use tokio::{
    sync::{OnceCell, watch::Receiver},
    time::{sleep, timeout},
};

use crate::{BackupError, BackupStore, Surveyor, check_destination};

/// Together, these must stay well below the minute within which a lost destination is reported.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

type OpenStore = Box<dyn Fn() -> BoxFuture<'static, Result<BackupStore, BackupError>>>;

/// Watches the schedule's destination, which `open` opens, until the future is dropped.
#[meridian_rt::boxed(?Send)]
pub async fn watch_destination(
    node: NodeId,
    schedule: BackupSchedule,
    maps: Receiver<Arc<ClusterMap>>,
    admin: ClusterClient,
    open: OpenStore,
) {
    let watcher = Watcher { node, schedule, maps, admin, open, store: OnceCell::new() };
    // A survey may take minutes, and must not delay the checks.
    tokio::join!(Box::pin(watcher.keep_checking()), Box::pin(watcher.keep_surveying()));
}

struct Watcher {
    node: NodeId,
    schedule: BackupSchedule,
    maps: Receiver<Arc<ClusterMap>>,
    admin: ClusterClient,
    open: OpenStore,
    /// Set by the first check that can open the destination.
    store: OnceCell<BackupStore>,
}

impl Watcher {
    fn map(&self) -> Arc<ClusterMap> {
        Arc::clone(&self.maps.borrow())
    }

    /// Returns whether the change is recorded.
    async fn record(&self, change: BackupChange) -> bool {
        let changed = self.admin.change_database(DatabaseChange::Backups(change)).await;
        changed
            .inspect_err(
                |error| tracing::warn!(%error, "the state of the backups' destination is not recorded yet"),
            )
            .is_ok()
    }

    async fn keep_checking(&self) {
        let BackupSchedule { destination, marker, .. } = &self.schedule;
        let new_marker = random::next_u64();
        loop {
            let map = self.map();
            let late = |_| {
                Err(BackupError::Store { path: destination.clone(), reason: "it does not answer".to_owned() })
            };
            let checked = timeout(CHECK_TIMEOUT, self.check(&map, new_marker)).await.unwrap_or_else(late);
            let check = checked.unwrap_or_else(|error| DestinationCheck {
                destination: destination.clone(),
                marker: *marker,
                error: Some(
                    format!("node {}: {error}", self.node).split_whitespace().collect::<Vec<_>>().join(" "),
                ),
            });
            let was_lost = map.backups.destination_error.is_some();
            match &check.error {
                Some(error) if !was_lost => tracing::warn!(error, "the destination of backups is lost"),
                None if was_lost => tracing::info!("the destination of backups is back"),
                _ => {}
            }
            if check.error.is_some() != was_lost || check.marker != *marker {
                self.record(BackupChange::Check(check)).await;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn check(&self, map: &ClusterMap, new_marker: u64) -> Result<DestinationCheck, BackupError> {
        let open = async || (self.open)().await.map(|store| store.expecting(self.schedule.marker));
        check_destination(self.store.get_or_try_init(open).await?, &map.backups, new_marker).await
    }

    async fn keep_surveying(&self) {
        let mut surveyor = Surveyor::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.schedule.marker.is_none() {
                continue;
            }
            let Some(store) = self.store.get() else { continue };
            match surveyor.step(store, &self.map()).await {
                Ok(None) => {}
                Ok(Some(survey)) => {
                    for (database, reason) in &survey.lost {
                        tracing::warn!(%database, reason, "a backup was lost at the destination");
                    }
                    if !self.record(BackupChange::Survey(survey)).await {
                        surveyor = Surveyor::default();
                    }
                }
                Err(error) => tracing::warn!(%error, "the destination of backups could not be surveyed"),
            }
        }
    }
}
