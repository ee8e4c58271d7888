//! The attempt of a restore. It goes on from the last report of its predecessor:
//!
//! | the map shows | the attempt |
//! |---|---|
//! | no claim of the database | chooses the backup, and checks everything anew |
//! | a claim | runs the recorded request, which has a fixed backup and time, under a new fencing token |
//! | a result | only opens the database: its clients may have written already |

use meridian_admin::ClosedDatabase;
use meridian_topology::{JobTarget, RequestedPoint, RestoreRequest};

use super::Attempt;
use crate::{
    BackupError, NodeBytes, PointFinder, PointInTime, Reservations, Restore, RestoreOptions, RestorePoint,
    StoredBackup, choose_backups, error::interruptible, format_time, request_hash, restore::has_lost_shard,
    while_protected,
};

/// The limit for the keys of one pass of a replay. The node's memory is needed for its replicas.
const REPLAY_BYTES_MAX: u64 = 256 << 20;

impl Attempt<'_> {
    pub(super) async fn restore(&self, asked: &RestoreRequest) -> Result<(), BackupError> {
        let Attempt { store, job, stop, .. } = *self;
        let name = asked.target_name();
        if let Some(target) = job.target.filter(|_| job.report.result.is_some()) {
            return interruptible(stop, self.open(name, target)).await;
        }
        if let Some(target) = job.target.filter(|_| job.attempts > 1) {
            interruptible(stop, self.check_fence(name, target)).await?;
        }
        let request = job.report.finish.as_deref().filter(|_| job.has_claimed).unwrap_or(asked);
        let (backup, point) = interruptible(stop, Box::pin(self.choose(request))).await?;
        while_protected(store, &backup, Box::pin(self.write(request, &backup, point))).await?
    }

    async fn open(
        &self,
        name: &str,
        JobTarget { database: id, fence }: JobTarget,
    ) -> Result<(), BackupError> {
        let admin = &self.cluster.admin;
        if fence.is_closed() {
            let closed = ClosedDatabase { name: name.to_owned(), id, token: fence.token };
            return Ok(admin.open_database(&closed, None).await?);
        }
        match admin.await_fence(name, id, fence).await {
            // The database was dropped or closed after the job had opened it.
            Err(error) if error.is_refusal() => Ok(()),
            enforced => Ok(enforced?),
        }
    }

    /// After a recovery of the meta group, the shards may know that the job has ended while the map does not.
    async fn check_fence(&self, name: &str, target: JobTarget) -> Result<(), BackupError> {
        let map = self.cluster.router.map();
        if map.databases.get(&target.database).is_some_and(|found| has_lost_shard(&map, found)) {
            return Ok(());
        }
        Ok(self.cluster.admin.await_fence(name, target.database, target.fence).await?)
    }

    async fn choose(
        &self,
        request: &RestoreRequest,
    ) -> Result<(StoredBackup, Option<RestorePoint>), BackupError> {
        let backup = request.backup.as_deref();
        let cluster = request.cluster.as_deref();
        let wanted = match &request.point {
            None => {
                let names = std::slice::from_ref(&request.database);
                let mut chosen = choose_backups(self.store, backup, cluster, names).await?;
                for later in PointFinder::new(self.store, Vec::new()).later_writes(&chosen).await {
                    let until = format_time(later.until_ms);
                    self.store.reporter.note(&format!(
                        "warning: the archive has later writes, up to {until}, which this restore lacks: set `at` to get them"
                    ));
                }
                return Ok((chosen.remove(0), None));
            }
            Some(RequestedPoint::At(time_ms)) => PointInTime::At(*time_ms),
            Some(RequestedPoint::Latest) => PointInTime::Latest,
            Some(RequestedPoint::Before(event)) => PointInTime::Before(event.parse()?),
        };
        let admin = Some(&self.cluster.admin);
        let mut point =
            RestorePoint::find_settled(self.store, &request.database, wanted, backup, cluster, admin).await?;
        point.limit_memory(REPLAY_BYTES_MAX);
        Ok((point.base().clone(), Some(point)))
    }

    async fn write(
        &self,
        request: &RestoreRequest,
        backup: &StoredBackup,
        point: Option<RestorePoint>,
    ) -> Result<(), BackupError> {
        let Attempt { store, cluster, job, record, stop } = *self;
        if let Some(point) = &point {
            interruptible(stop, point.check_not_pruned(store)).await?;
        }
        let time_ms = point.as_ref().map(RestorePoint::time_ms);
        let fixed = match &request.point {
            Some(RequestedPoint::Latest) => {
                point.as_ref().and_then(RestorePoint::replayed_until_ms).map(RequestedPoint::At)
            }
            fixed => fixed.clone(),
        };
        let options = RestoreOptions {
            rename_to: request.rename_to.clone(),
            existing: request.existing,
            pattern: request.pattern.clone().map(String::into_bytes),
            users: request.users,
            // The job that finishes this one has the same.
            request: request_hash([&b"job"[..], request.database.as_bytes(), &[request.existing as u8]]),
            ..RestoreOptions::default()
        };
        let mut restore = Restore {
            store,
            backup,
            point,
            users: None,
            cluster,
            audit_node: cluster.admin.node_client(job.worker.map(|worker| worker.node))?,
            throttle: self.throttle(),
            reservations: &Reservations::default(),
        };
        let task = interruptible(stop, restore.plan(&options, &mut NodeBytes::new())).await?.remove(0);
        let name = Some(backup.name.clone());
        let finish = RestoreRequest { backup: name.clone(), cluster: None, point: fixed, ..request.clone() };
        let commit = record.commit(|report| {
            report.backup = name;
            report.time_ms = time_ms;
            report.finish = Some(Box::new(finish));
        });
        interruptible(stop, commit).await?;
        Box::pin(restore.run_for(&task, stop, Some(record))).await.map(drop)
    }
}
