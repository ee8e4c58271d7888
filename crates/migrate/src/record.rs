//! The migration's record in the cluster map, as the process that holds the folder's lock changes it.

use std::{sync::Arc, time::Duration};

use meridian_admin::{AdminError, MigratedDatabase};
use meridian_client::ServerAddress;
use meridian_rt::{Backoff, Retry, retry::Expired};
use meridian_topology::{DatabaseId, LiveMigration, LiveProgress, LiveStep};
use parking_lot::Mutex;

use crate::{
    TargetCluster,
    error::{MigrateError, Result},
    freeze::CutoverPlan,
};

/// The names of the record's details: the [id](crate::folder::FolderState::id), the runner's machine and folder, the
/// process that the source's URL led to, and the [`CutoverPlan`].
pub(crate) const ID: &str = "id";
pub(crate) const HOST: &str = "host";
pub(crate) const FOLDER: &str = "folder";
pub(crate) const RUN_ID: &str = "run-id";
const PLAN: &str = "cutover";
/// How long a change is retried while the meta group is unavailable.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const CHANGE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));

/// The record as this process has last read or changed it. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct MigrationRecord {
    pub(crate) cluster: TargetCluster,
    seen: Arc<Mutex<MigratedDatabase>>,
}

impl MigrationRecord {
    pub(crate) fn new(cluster: &TargetCluster, seen: MigratedDatabase) -> MigrationRecord {
        MigrationRecord { cluster: cluster.clone(), seen: Arc::new(Mutex::new(seen)) }
    }

    /// The migration of a database according to the meta leader, after an election if need be.
    pub(crate) fn read(cluster: &TargetCluster, name: &str) -> Result<Option<MigratedDatabase>> {
        let mut retry = Retry::within(CHANGE_BACKOFF, CHANGE_TIMEOUT);
        loop {
            match cluster.runtime.block_on(Box::pin(cluster.admin.live_migration(name))) {
                Err(error) if !error.is_refusal() => retry.wait_blocking().map_err(|Expired| error)?,
                read => return Ok(read?),
            }
        }
    }

    pub(crate) fn seen(&self) -> MigratedDatabase {
        self.seen.lock().clone()
    }

    pub(crate) fn step(&self) -> LiveStep {
        self.seen.lock().migration.step
    }

    pub(crate) fn database(&self) -> DatabaseId {
        self.seen.lock().id
    }

    pub(crate) fn name(&self) -> String {
        self.seen.lock().name.clone()
    }

    /// The token with which this process writes while the database follows.
    pub(crate) fn token(&self) -> u64 {
        self.seen.lock().fence.token
    }

    /// The plan of the cutover that is under way or done.
    pub(crate) fn plan(&self) -> Result<CutoverPlan> {
        let plan = plan_of(&self.seen.lock().migration);
        plan.ok_or_else(|| MigrateError::failed("the record of the migration has no plan of a cutover"))
    }

    /// Reads the record again. Returns whether the migration still exists.
    ///
    /// # Errors
    /// If another runner has taken over, or the meta group is unavailable.
    pub(crate) fn refresh(&self) -> Result<bool> {
        self.adopt(None)
    }

    /// As [`MigrationRecord::refresh`], but the runner may also be that of `next`, a change whose outcome is unknown.
    fn adopt(&self, next: Option<&LiveMigration>) -> Result<bool> {
        let own = self.seen().migration;
        let Some(now) = MigrationRecord::read(&self.cluster, &self.name())? else { return Ok(false) };
        if ![Some(&own), next].into_iter().flatten().any(|known| known.runner == now.migration.runner) {
            return Err(MigrateError::failed(
                "another `meridian migrate start` has taken over the migration",
            ));
        }
        *self.seen.lock() = now;
        Ok(true)
    }

    /// Whether the router's map shows a change that this process has not made.
    pub(crate) fn is_outdated(&self) -> bool {
        let map = self.cluster.router.map();
        let seen = self.seen.lock();
        match map
            .databases
            .get(&seen.id)
            .filter(|database| !database.dropped)
            .and_then(|one| one.live.as_ref())
        {
            Some(live) => live.revision > seen.migration.revision,
            None => map.epoch.0 >= seen.migration.revision,
        }
    }

    /// Applies an idempotent change, and returns once the shards enforce the mode of its step.
    ///
    /// # Errors
    /// If the change is refused, or the cluster stays unavailable. It may then still take effect, until the next change.
    pub(crate) fn change(&self, change: impl Fn(&mut LiveMigration)) -> Result<()> {
        let mut retry = Retry::within(CHANGE_BACKOFF, CHANGE_TIMEOUT);
        let TargetCluster { admin, runtime, .. } = &self.cluster;
        let mut is_retry = false;
        loop {
            let seen = self.seen();
            match runtime.block_on(Box::pin(admin.change_live_migration(&seen, &change))) {
                Ok(changed) => {
                    *self.seen.lock() = changed;
                    // An earlier attempt may have changed the mode, and this one has then not waited for it.
                    return if is_retry { self.await_mode() } else { Ok(()) };
                }
                Err(error) if error.is_refusal() && !matches!(error, AdminError::Conflict) => {
                    return Err(error.into());
                }
                Err(error) => retry.wait_blocking().map_err(|Expired| error)?,
            }
            let mut next = seen.migration;
            change(&mut next);
            if !self.adopt(Some(&next))? {
                return Err(MigrateError::failed("the migration has been ended"));
            }
            is_retry = true;
        }
    }

    pub(crate) fn set_step(&self, step: LiveStep) -> Result<()> {
        self.change(|migration| migration.step = step)
    }

    /// Sets the step together with the plan.
    pub(crate) fn set_plan(&self, step: LiveStep, plan: &CutoverPlan) -> Result<()> {
        let text = serde_json::to_string(plan).map_err(MigrateError::failed)?;
        self.change(|migration| {
            migration.step = step;
            migration.details.insert(PLAN.to_owned(), text.clone());
        })
    }

    /// Returns once the shards enforce the mode of the current step.
    pub(crate) fn await_mode(&self) -> Result<()> {
        Ok(self.cluster.runtime.block_on(Box::pin(self.cluster.admin.await_mode(&self.seen())))?)
    }

    /// Publishes the progress.
    pub(crate) fn report(&self, progress: LiveProgress) -> Result<()> {
        let seen = self.seen();
        Ok(self
            .cluster
            .runtime
            .block_on(Box::pin(self.cluster.admin.report_live_migration(&seen, progress)))?)
    }

    /// Removes the record.
    pub(crate) fn end(&self) -> Result<()> {
        self.cluster.runtime.block_on(Box::pin(self.cluster.admin.end_live_migration(&self.seen())))?;
        Ok(())
    }
}

fn plan_of(migration: &LiveMigration) -> Option<CutoverPlan> {
    serde_json::from_str(migration.details.get(PLAN)?).ok()
}

/// The servers that a migration has followed or frozen.
pub(crate) fn known_servers(migration: &LiveMigration) -> Vec<ServerAddress> {
    let streams = migration.streams.iter().filter(|stream| !stream.slots.is_empty());
    let followed = streams.filter_map(|stream| ServerAddress::parse(&stream.address, 0));
    followed.chain(plan_of(migration).iter().flat_map(|plan| plan.freeze.addresses())).collect()
}

/// The ids of the source's processes that a migration has met.
pub(crate) fn known_run_ids(migration: &LiveMigration) -> Vec<String> {
    let frozen = plan_of(migration).map(|plan| plan.freeze.run_ids()).unwrap_or_default();
    frozen.into_iter().chain(migration.details.get(RUN_ID).cloned()).filter(|id| !id.is_empty()).collect()
}
