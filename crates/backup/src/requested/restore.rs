//! The attempt of a restore. It goes on from the last report of its predecessor:
//!
//! | the map shows | the attempt |
//! |---|---|
//! | no claim of the database | chooses the backup, and checks everything anew |
//! | a claim | runs the recorded request, which has a fixed backup and time, under a new fencing token, and continues its run |
//! | a result | only opens the database: its clients may have written already |

use meridian_admin::ClosedDatabase;
use meridian_topology::{DatabaseMode, JobTarget, RequestedPoint, RestoreRequest};

use super::Attempt;
use crate::{
    BackupError, NodeBytes, PointFinder, PointInTime, Reservations, Restore, RestoreOptions, RestorePoint,
    StoredBackup, Wanted, error::interruptible, request_hash, restore::has_lost_shard, while_protected,
};

impl Attempt<'_> {
    pub(super) async fn restore(&self, asked: &RestoreRequest) -> Result<(), BackupError> {
        let Attempt { store, job, stop, .. } = *self;
        let name = asked.target_name();
        if let Some(target) = job.target
            && job.report.result.is_some()
        {
            return interruptible(stop, self.open(name, target)).await;
        }
        if let Some(target) = job.target
            && job.attempts > 1
        {
            interruptible(stop, self.check_fence(name, target)).await?;
        }
        let request = if job.has_claimed { job.report.finish.as_deref().unwrap_or(asked) } else { asked };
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
        // A later restore of the same keys must not take the run for an unfinished one.
        let enforced = match fence.run {
            0 => admin.await_fence(name, id, fence).await,
            _ => admin.set_in_map(id, fence.token, DatabaseMode::Open, None).await.map(drop),
        };
        match enforced {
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
        let point = match &request.point {
            None => None,
            Some(RequestedPoint::At(time_ms)) => Some(PointInTime::At(*time_ms)),
            Some(RequestedPoint::Latest) => Some(PointInTime::Latest),
            Some(RequestedPoint::Before(event)) => Some(PointInTime::Before(event.parse()?)),
        };
        let wanted = Wanted {
            database: &request.database,
            point,
            backup: request.backup.as_deref(),
            cluster: request.cluster.as_deref(),
        };
        let (backup, mut point) = wanted.find(self.store, Some(&self.cluster.admin)).await?;
        for point in point.iter_mut() {
            point.limit_memory(crate::point::node_memory_bytes());
        }
        Ok((backup, point))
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
        let is_latest = matches!(request.point, None | Some(RequestedPoint::Latest));
        let fixed = if is_latest { time_ms.map(RequestedPoint::At) } else { request.point.clone() };
        let options = RestoreOptions {
            rename_to: request.rename_to.clone(),
            existing: request.existing,
            pattern: request.pattern.clone().map(String::into_bytes),
            users: request.users,
            // The job that finishes this one has the same.
            request: request_hash([&b"job"[..], request.database.as_bytes(), &[request.existing as u8]]),
            source_ms: time_ms.unwrap_or_else(|| backup.manifest.databases[0].log_time_ms()),
            is_latest: is_latest && request.backup.is_none(),
            ..RestoreOptions::default()
        };
        let finder = &PointFinder::new(store, interruptible(stop, store.list()).await?);
        let mut restore = Restore {
            store,
            backup,
            point,
            finder,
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
