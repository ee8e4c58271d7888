//! Begins, changes and ends the record of a database's live migration.
//!
//! These calls do not wait for other processes to learn of a change, because the shards enforce the mode. A stopped
//! proxy therefore does not lengthen the pause of a cutover.

use meridian_topology::{
    DatabaseChange, DatabaseId, Fence, LiveChange, LiveMigration, LiveMigrationError, LiveProgress,
};

use crate::{AdminError, ClusterClient};

/// A database with its migration, as it was read or last changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigratedDatabase {
    /// The name of the database.
    pub name: String,
    /// The id of the database.
    pub id: DatabaseId,
    /// The database's fence. While its mode is `following`, the runner writes with its token.
    pub fence: Fence,
    /// The record.
    pub migration: LiveMigration,
}

impl ClusterClient {
    /// The migration of a database according to the meta leader; `None` if it has none.
    ///
    /// # Errors
    /// [`AdminError::NotFound`] if there is no such database, or the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn live_migration(&self, name: &str) -> Result<Option<MigratedDatabase>, AdminError> {
        let listed = self.database(name).await?;
        let name = name.to_owned();
        let id = listed.id;
        let fence = listed.database.fence;
        Ok(listed.database.live.map(|live| MigratedDatabase { name, id, fence, migration: *live }))
    }

    /// Begins a migration, and returns once all shards of the database enforce the mode `following`. Clients can write
    /// until then, so check afterwards that the database is empty.
    ///
    /// # Errors
    /// A refusal if the database has a migration, is being restored, or has slots that are moving. After
    /// [`AdminError::Unknown`], the migration may have begun.
    #[meridian_rt::boxed]
    pub async fn begin_live_migration(
        &self,
        name: &str,
        migration: LiveMigration,
    ) -> Result<MigratedDatabase, AdminError> {
        let listed = self.database(name).await?;
        listed.database.check_no_live_migration().map_err(AdminError::invalid)?;
        match self.set_live_migration(name, listed.id, listed.database.fence, None, migration).await {
            Err(AdminError::Conflict) => {
                Err(AdminError::invalid(LiveMigrationError::InProgress(name.to_owned())))
            }
            begun => begun,
        }
    }

    /// Applies `change` to the record, unless that has changed since `seen`. If the new step has another mode, or a
    /// new runner gets its token, the call returns once all shards enforce that.
    ///
    /// # Errors
    /// [`AdminError::Conflict`] if the record has changed, and a refusal if the new step cannot follow the old one.
    /// After [`AdminError::Unknown`], read the record again, and call [`ClusterClient::await_mode`] if it has the change.
    pub async fn change_live_migration(
        &self,
        seen: &MigratedDatabase,
        change: impl FnOnce(&mut LiveMigration),
    ) -> Result<MigratedDatabase, AdminError> {
        let mut next = seen.migration.clone();
        change(&mut next);
        self.set_live_migration(&seen.name, seen.id, seen.fence, Some(&seen.migration), next).await
    }

    /// Returns once all shards enforce the fence of `seen`. A process that continues a step which another has recorded
    /// must call this before it relies on the mode.
    ///
    /// # Errors
    /// A refusal if the fence was replaced, or [`AdminError::Unknown`] if a shard is unavailable for 30 seconds.
    #[meridian_rt::boxed]
    pub async fn await_mode(&self, seen: &MigratedDatabase) -> Result<(), AdminError> {
        self.await_fence(&seen.name, seen.id, seen.fence).await
    }

    /// Publishes the progress for `status` and the metrics, about every [`LiveProgress::INTERVAL_MS`]. `seen` stays valid.
    ///
    /// # Errors
    /// [`AdminError::Conflict`] if the record has changed since `seen`, or the meta leader is unavailable.
    #[meridian_rt::boxed]
    pub async fn report_live_migration(
        &self,
        seen: &MigratedDatabase,
        progress: LiveProgress,
    ) -> Result<(), AdminError> {
        self.commit_live(seen.id, seen.migration.revision, LiveChange::Report(progress)).await
    }

    /// Removes the record. After a cutover, the database is open and refuses no command any more. Otherwise it becomes
    /// `read-only`, until [`ClusterClient::force_open_database`]. Returns once all shards enforce that.
    ///
    /// # Errors
    /// [`AdminError::Conflict`] if the record has changed since `seen`, and a refusal during a cutover or rollback.
    #[meridian_rt::boxed]
    pub async fn end_live_migration(&self, seen: &MigratedDatabase) -> Result<Fence, AdminError> {
        let token = self.next_token(seen.fence.token.max(seen.migration.revision)).await?;
        self.commit_live(seen.id, seen.migration.revision, LiveChange::End(token)).await?;
        let fence = seen.migration.final_fence(token);
        self.await_fence(&seen.name, seen.id, fence).await.map(|()| fence)
    }

    async fn set_live_migration(
        &self,
        name: &str,
        id: DatabaseId,
        earlier: Fence,
        before: Option<&LiveMigration>,
        mut migration: LiveMigration,
    ) -> Result<MigratedDatabase, AdminError> {
        let seen = before.map_or(0, |before| before.revision);
        migration.revision = self.next_token(earlier.token.max(seen)).await?;
        let fence = migration.fence_after(before, earlier);
        self.commit_live(id, seen, LiveChange::Set(Box::new(migration.clone()))).await?;
        if fence != earlier {
            self.await_fence(name, id, fence).await?;
        }
        Ok(MigratedDatabase { name: name.to_owned(), id, fence, migration })
    }

    async fn commit_live(
        &self,
        database: DatabaseId,
        seen: u64,
        change: LiveChange,
    ) -> Result<(), AdminError> {
        self.commit_change(DatabaseChange::Live { database, seen, change }, false).await.map(drop)
    }
}
