//! Creates or closes the database of a restore, and gives a new one its settings and users.
//!
//! Each step is recorded in the database's [mark](meridian_topology::RestoreMark) before the next one relies on it, so another
//! process can go on from any of them.

use meridian_admin::{AdminError, ClosedDatabase};
use meridian_topology::{
    DatabaseChange, DatabaseId, DatabaseMode, ExistingKeys, Feature, Fence, RestoreIntent, RestoreMark,
    RestoreStage,
};

use super::{Restore, RestoreTask, RestoredDatabase, has_lost_shard, users, write};
use crate::{BackupError, requested::record::JobRecord};

impl Restore<'_> {
    /// Creates the task's database, closed, on shards that have room for its keys.
    pub(super) async fn create_closed(
        &self,
        task: &RestoreTask,
        restored: &mut RestoredDatabase,
    ) -> Result<ClosedDatabase, BackupError> {
        let reading = self.probe().read(None).await;
        let map = self.cluster.router.map();
        task.check_target(&map)?;
        let intent = Some(RestoreIntent {
            mark: task.mark(&map, RestoreStage::Counting),
            memory_bytes: task.footprint.bytes(),
            capacities: reading.new_capacities(&map),
        });
        self.create(task, intent, &mut restored.settings).await?;
        let map = self.cluster.router.map();
        let (id, database) = map.database_named(&task.name).ok_or(BackupError::DatabaseDropped)?;
        // Another run may have taken the database over, or even opened it, before this one has seen it.
        if database.restore != Some(task.mark(&map, RestoreStage::Counting)) || !database.never_opened {
            return Err(BackupError::Overtaken { database: task.name.clone() });
        }
        self.await_enforced(task, id, database.fence).await
    }

    /// Drops a database that was just created and has no room where it is, so that the next run places it anew. One that
    /// another run has taken over meanwhile stays.
    pub(super) async fn drop_unused(&self, closed: &ClosedDatabase) -> Result<(), BackupError> {
        let listed = self.cluster.admin.database(&closed.name).await?;
        if (listed.id, listed.database.fence.token) == (closed.id, closed.token) {
            self.cluster.admin.change_database(DatabaseChange::Drop { name: closed.name.clone() }).await?;
        }
        Ok(())
    }

    /// Closes a database that exists, unless it stays open, and replaces its lost shards.
    pub(super) async fn take_over(
        &self,
        task: &RestoreTask,
        id: DatabaseId,
    ) -> Result<Option<ClosedDatabase>, BackupError> {
        let admin = &self.cluster.admin;
        let map = admin.map().await?;
        task.check_target(&map)?;
        // The keys of another restore must not pass for a client's. A rewind deletes both.
        let seen = if task.empties().is_some() { map.databases[&id].fence.token } else { task.token };
        // Until its users are replaced, the database belongs to no command.
        let request = if task.replaces_users { 0 } else { task.options.request };
        let mark = |stage| Some(RestoreMark { request, ..task.mark(&map, stage) });
        let fence = match task.stage {
            Some(stage) => Some(self.close_in_map(task, id, seen, mark(stage)).await?),
            None => None,
        };
        // After the fence, so that clients do not find the new shards open.
        let map = admin.map().await?;
        if map.databases.get(&id).is_some_and(|found| has_lost_shard(&map, found)) {
            admin.change_database(DatabaseChange::AcceptLoss { name: task.name.clone() }).await?;
            self.cluster.router.follows(admin.map().await?.epoch).await;
        }
        match fence {
            Some(fence) => self.await_enforced(task, id, fence).await.map(Some),
            None => Ok(None),
        }
    }

    async fn close_in_map(
        &self,
        task: &RestoreTask,
        id: DatabaseId,
        seen: u64,
        mark: Option<RestoreMark>,
    ) -> Result<Fence, BackupError> {
        let set = self.cluster.admin.set_in_map(id, seen, DatabaseMode::Loading, mark).await;
        set.map_err(|error| overtaken(task, error))
    }

    async fn await_enforced(
        &self,
        task: &RestoreTask,
        id: DatabaseId,
        fence: Fence,
    ) -> Result<ClosedDatabase, BackupError> {
        let admin = &self.cluster.admin;
        admin.await_fence(&task.name, id, fence).await.map_err(|error| match error {
            AdminError::Invalid(_) => BackupError::Overtaken { database: task.name.clone() },
            error => error.into(),
        })?;
        self.cluster.router.follows(admin.map().await?.epoch).await;
        Ok(ClosedDatabase { name: task.name.clone(), id, token: fence.token })
    }

    /// Makes a closed database ready for its keys. Returns it with its next token, and whether it will have no other keys.
    ///
    /// # Errors
    /// [`BackupError::NotEmpty`] if it has to be empty, and a client has written to it since the checks. It is open again then.
    pub(super) async fn prepare(
        &self,
        task: &RestoreTask,
        mut closed: ClosedDatabase,
        restored: &mut RestoredDatabase,
        job: Option<&JobRecord>,
    ) -> Result<(ClosedDatabase, bool), BackupError> {
        let is_counting = task.stage == Some(RestoreStage::Counting);
        let keys = if is_counting { write::count_closed(&self.cluster.router, &closed).await? } else { 0 };
        if keys > 0 && task.options.existing == ExistingKeys::Refuse {
            self.cluster.admin.open_database(&closed, None).await?;
            return Err(BackupError::NotEmpty { database: task.name.clone(), keys });
        }
        self.apply_settings(task, closed.id, &mut restored.settings).await?;
        restored.users = users::restore(self.cluster, task, closed.id).await?;
        if let Some(job) = job
            && task.options.users
        {
            // Adding them again would revive those that are revoked meanwhile.
            job.commit(|report| report.finish.iter_mut().for_each(|finish| finish.users = false)).await?;
        }
        if is_counting || task.replaces_users {
            let stage = if keys == 0 { RestoreStage::Filling } else { RestoreStage::Overwriting };
            let mark = Some(task.mark(&self.cluster.router.map(), stage));
            let fence = self.close_in_map(task, closed.id, closed.token, mark).await?;
            closed = self.await_enforced(task, closed.id, fence).await?;
        }
        Ok((closed, task.flushes() || is_counting && keys == 0))
    }

    /// Undoes the closing of a database that cannot get its users or settings, unless that would show a part of its keys.
    pub(super) async fn give_back(
        &self,
        task: &RestoreTask,
        closed: &ClosedDatabase,
    ) -> Result<(), BackupError> {
        let is_new =
            self.cluster.router.map().databases.get(&closed.id).is_some_and(|found| found.never_opened);
        match task.stage {
            Some(RestoreStage::Counting) if is_new => self.drop_unused(closed).await,
            Some(RestoreStage::Counting) => Ok(self.cluster.admin.open_database(closed, None).await?),
            _ => Ok(()),
        }
    }

    /// Takes over a database that stays open, and returns its fence. That continues the run of an unfinished restore of the
    /// same keys.
    pub(super) async fn claim_open(&self, task: &RestoreTask, id: DatabaseId) -> Result<Fence, BackupError> {
        let admin = &self.cluster.admin;
        let map = admin.map().await?;
        let database = map.databases.get(&id).ok_or(BackupError::DatabaseDropped)?;
        let is_same = database.restore.is_some_and(|mark| mark.keys_hash == task.keys_hash);
        let run = Some(database.fence.run).filter(|run| is_same && *run != 0);
        let mark = Some(task.mark(&map, RestoreStage::Overwriting));
        let set = if map.format.has(Feature::RestoreProgress) {
            admin.set_run_in_map(id, task.token, run, mark).await
        } else {
            admin.set_in_map(id, task.token, DatabaseMode::Open, mark).await
        };
        let fence = set.map_err(|error| overtaken(task, error))?;
        self.await_enforced(task, id, fence).await.map(|_| fence)
    }

    /// Ends the run in a database that has stayed open. Any change of its fence since has ended it already.
    pub(super) async fn release_open(
        &self,
        task: &RestoreTask,
        id: DatabaseId,
        token: u64,
    ) -> Result<(), BackupError> {
        let mark = Some(task.mark(&self.cluster.router.map(), RestoreStage::Done));
        match self.cluster.admin.set_in_map(id, token, DatabaseMode::Open, mark).await {
            Ok(_) | Err(AdminError::Conflict) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn overtaken(task: &RestoreTask, error: AdminError) -> BackupError {
    match error {
        AdminError::Conflict => BackupError::Overtaken { database: task.name.clone() },
        error => error.into(),
    }
}
