//! Restores the users of a database. A user that the cluster has is never changed, unless an unfinished restore has added it.

use meridian_topology::{DEFAULT_USER, DatabaseChange, DatabaseId, UserChange};

use super::RestoreTask;
use crate::{BackupCluster, BackupError, SavedUser};

/// The names of the saved users, by outcome.
#[derive(Clone, Debug, Default)]
pub struct RestoredUsers {
    /// Users that were created.
    pub added: Vec<String>,
    /// Users whose names are taken in the cluster.
    pub left_out: Vec<String>,
    /// Those of `left_out` that the cluster has with the same rules and token.
    pub unchanged: Vec<String>,
    /// Users that the cluster lacks, but that were not created: they may have been revoked, or would outlive the
    /// credential that has asked for the restore.
    pub withheld: Vec<String>,
}

impl RestoredUsers {
    /// Those of `left_out` that differ from the cluster's users of their names.
    pub fn conflicting(&self) -> Vec<String> {
        self.left_out.iter().filter(|name| !self.unchanged.contains(name)).cloned().collect()
    }
}

/// Creates the saved users whose names are free, if the task allows that.
pub(super) async fn restore(
    cluster: &BackupCluster,
    task: &RestoreTask,
    database: DatabaseId,
) -> Result<RestoredUsers, BackupError> {
    if task.replaces_users {
        remove_all(cluster, database).await?;
    }
    let map = cluster.router.map();
    let saved = &task.saved;
    let present = map.database_named(&saved.name).map(|(_, found)| SavedUser::of(found)).unwrap_or_default();
    let unchanged: Vec<_> =
        saved.users.iter().filter(|user| present.contains(user)).map(SavedUser::change).collect();
    let (free, taken): (Vec<_>, Vec<_>) = saved.users.iter().map(SavedUser::change).partition(|change| {
        map.database_of_user(&change.name).is_none()
            && (database == DatabaseId::DEFAULT || change.name != DEFAULT_USER)
    });
    let mut users =
        RestoredUsers { left_out: names(&taken), unchanged: names(&unchanged), ..RestoredUsers::default() };
    if !task.with_users {
        users.withheld = names(&free);
    } else if !free.is_empty() {
        let names = names(&free);
        match cluster.admin.change_database(DatabaseChange::Users { database, changes: free }).await {
            Ok(_) => users.added = names,
            // The report names them, and the keys are restored all the same.
            Err(meridian_admin::AdminError::Denied(reason)) => {
                tracing::warn!(database = saved.name, reason, "the users are not restored");
                users.withheld = names;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(users)
}

async fn remove_all(cluster: &BackupCluster, database: DatabaseId) -> Result<(), BackupError> {
    let map = cluster.admin.map().await?;
    let users = &map.databases.get(&database).ok_or(BackupError::DatabaseDropped)?.users;
    let changes: Vec<UserChange> = users.iter().map(|(name, user)| UserChange::removal(name, user)).collect();
    if !changes.is_empty() {
        cluster.admin.change_database(DatabaseChange::Users { database, changes }).await?;
    }
    cluster.router.follows(cluster.admin.map().await?.epoch).await;
    Ok(())
}

fn names(changes: &[UserChange]) -> Vec<String> {
    changes.iter().map(|change| String::from_utf8_lossy(&change.name).into_owned()).collect()
}
