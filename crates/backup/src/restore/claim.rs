//! Creates or closes the database of a restore, and gives a new one its settings and users.
//!
//! Each step is recorded in the database's [mark](meridian_topology::RestoreMark) before the next one relies on it, so another
//! process can go on from any of them.

use meridian_admin::{AdminError, ClosedDatabase};
use meridian_topology::{
    DatabaseChange, DatabaseId, DatabaseMode, ExistingKeys, Fence, RestoreIntent, RestoreMark, RestoreStage,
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
        let intent = task.mark(&map, RestoreStage::Counting).map(|mark| RestoreIntent {
            mark,
            memory_bytes: task.footprint.bytes(),
            capacities: reading.new_capacities(&map),
        });
        self.create(task, intent, &mut restored.settings).await?;
        let map = self.cluster.router.map();
        let (id, database) = map.database_named(&task.name).ok_or(BackupError::DatabaseDropped)?;
        // Another run may have taken the database over, or even opened it, before this one has seen it.
        if database.restore != task.mark(&map, RestoreStage::Counting) || !database.never_opened {
            return Err(BackupError::Overtaken { database: task.name.clone() });
        }
        self.await_closed(task, id, database.fence).await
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
        let mark = |stage| task.mark(&map, stage).map(|mark| RestoreMark { request, ..mark });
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
            Some(fence) => self.await_closed(task, id, fence).await.map(Some),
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
        self.cluster.admin.set_in_map(id, seen, DatabaseMode::Loading, mark).await.map_err(
            |error| match error {
                AdminError::Conflict => BackupError::Overtaken { database: task.name.clone() },
                error => error.into(),
            },
        )
    }

    async fn await_closed(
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
        let keys = match is_counting {
            true => write::count_closed(&self.cluster.router, &closed).await?,
            false => 0,
        };
        if keys > 0 && task.options.existing == ExistingKeys::Refuse {
            self.cluster.admin.open_database(&closed, None).await?;
            return Err(BackupError::NotEmpty { database: task.name.clone(), keys });
        }
        self.apply_settings(task, closed.id, &mut restored.settings).await?;
        restored.users = users::restore(self.cluster, task, closed.id).await?;
        if let Some(job) = job.filter(|_| task.options.users) {
            // Adding them again would revive those that are revoked meanwhile.
            job.commit(|report| report.finish.iter_mut().for_each(|finish| finish.users = false)).await?;
        }
        if is_counting || task.replaces_users {
            let stage = if keys == 0 { RestoreStage::Filling } else { RestoreStage::Overwriting };
            let mark = task.mark(&self.cluster.router.map(), stage);
            let fence = self.close_in_map(task, closed.id, closed.token, mark).await?;
            closed = self.await_closed(task, closed.id, fence).await?;
        }
        Ok((closed, task.flushes() || is_counting && keys == 0))
    }

    /// Records the stage of a database that stays open, and returns its token. Any change of its fence since `seen` wins.
    pub(super) async fn mark_open(
        &self,
        task: &RestoreTask,
        id: DatabaseId,
        seen: u64,
        stage: RestoreStage,
    ) -> Result<u64, BackupError> {
        let mark = task.mark(&self.cluster.router.map(), stage);
        if mark.is_none() || !task.options.marks_open {
            return Ok(seen);
        }
        match self.cluster.admin.set_in_map(id, seen, DatabaseMode::Open, mark).await {
            Ok(fence) => Ok(fence.token),
            Err(AdminError::Conflict) => Ok(seen),
            Err(error) => Err(error.into()),
        }
    }
}
