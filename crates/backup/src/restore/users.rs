//! Restores the users of a database. A user that the cluster has is never changed, unless an unfinished restore has added it,
//! and one that the cluster has revoked is never added.

use meridian_admin::AdminError;
use meridian_topology::{ClusterMap, DEFAULT_USER, DatabaseChange, DatabaseId, UserChange};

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
    /// Users that were not created, because the database exists and keeps its own.
    pub withheld: Vec<String>,
    /// Users that the cluster has removed, or has changed before it dropped their database.
    pub revoked: Vec<String>,
}

impl RestoredUsers {
    /// Those of `left_out` that differ from the cluster's users of their names.
    pub fn conflicting(&self) -> Vec<String> {
        self.left_out.iter().filter(|name| !self.unchanged.contains(name)).cloned().collect()
    }
}

/// The saved users of a task, compared with a cluster.
#[derive(Default)]
struct SortedUsers {
    /// Without `added` and `withheld`.
    outcome: RestoredUsers,
    /// Those that can be created.
    free: Vec<UserChange>,
    /// Those whose names other users have.
    taken: Vec<String>,
    /// Those that were changed and never removed. Their saved state is revoked, and their last one is lost.
    outdated: Vec<String>,
}

impl SortedUsers {
    fn of(map: &ClusterMap, task: &RestoreTask) -> SortedUsers {
        let target = map.database_named(&task.name);
        let present = target.map(|(_, found)| SavedUser::of(found)).unwrap_or_default();
        let mut sorted = SortedUsers::default();
        for user in &task.saved.users {
            let change = user.change();
            let name = name_of(&change);
            let is_revoked =
                map.has_revoked(&change.name, change.rules.as_deref().unwrap_or_default(), &change.token);
            let owner = map.database_of_user(&change.name);
            let is_replaced =
                task.replaces_users && owner == target.map(|(id, _)| id) && change.name != DEFAULT_USER;
            if present.contains(user) {
                sorted.outcome.unchanged.push(name.clone());
                sorted.outcome.left_out.push(name);
            } else if owner.is_some() && !is_replaced {
                // The password of `default` belongs to the cluster, like the tokens of its administrators.
                sorted.taken.extend((!is_revoked && change.name != DEFAULT_USER).then(|| name.clone()));
                sorted.outcome.left_out.push(name);
            } else if is_revoked {
                if map.has_changed_user(&change.name, &change.token) {
                    sorted.outdated.push(name.clone());
                }
                sorted.outcome.revoked.push(name);
            } else {
                sorted.free.push(change);
            }
        }
        sorted
    }

    /// Checks that no user is left out that the task has to restore.
    fn check(&self, map: &ClusterMap, task: &RestoreTask) -> Result<(), BackupError> {
        let free = || self.free.iter().map(name_of).collect::<Vec<_>>().join(" ");
        let is_known = task.users_known_ms.is_none_or(|time_ms| map.knows_revocations_after(time_ms));
        let reason = match task.with_users {
            _ if (task.with_users || task.must_match) && !self.taken.is_empty() => {
                format!("other users have the names {}. Remove those first", self.taken.join(" "))
            }
            true if !self.outdated.is_empty() => format!(
                "the users {} were changed after that backup, which has only their revoked state. Restore the keys alone, \
                 under another name or into a database that you create",
                self.outdated.join(" ")
            ),
            _ if self.free.is_empty() => return Ok(()),
            true if !is_known => format!(
                "the cluster cannot tell whether it has revoked {} since that backup. Restore the keys alone, under another \
                 name or into a database that you create",
                free()
            ),
            false if task.must_match => {
                format!(
                    "it exists, and lacks the users {}. Add --users, or name it with --db to do without",
                    free()
                )
            }
            _ => return Ok(()),
        };
        Err(task.incomplete(reason))
    }
}

/// Checks, without writing, that the task can restore its users.
pub(super) fn check(map: &ClusterMap, task: &RestoreTask) -> Result<(), BackupError> {
    SortedUsers::of(map, task).check(map, task)
}

/// Creates the saved users, if the task asks for that.
///
/// # Errors
/// [`BackupError::Incomplete`] if one cannot be created.
pub(super) async fn restore(
    cluster: &BackupCluster,
    task: &RestoreTask,
    database: DatabaseId,
) -> Result<RestoredUsers, BackupError> {
    if task.replaces_users {
        remove_others(cluster, task, database).await?;
    }
    let map = cluster.admin.map().await?;
    let sorted = SortedUsers::of(&map, task);
    sorted.check(&map, task)?;
    let SortedUsers { mut outcome, free, .. } = sorted;
    let names: Vec<String> = free.iter().map(name_of).collect();
    if !task.with_users {
        outcome.withheld = names;
    } else if !free.is_empty() {
        match cluster.admin.change_database(DatabaseChange::Users { database, changes: free }).await {
            Ok(_) => outcome.added = names,
            Err(AdminError::Denied(reason)) => return Err(task.incomplete(format!("its users: {reason}"))),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(outcome)
}

/// Removes the users that differ from the task's. The others must stay, because a removal counts as a revocation.
async fn remove_others(
    cluster: &BackupCluster,
    task: &RestoreTask,
    database: DatabaseId,
) -> Result<(), BackupError> {
    let map = cluster.admin.map().await?;
    let found = map.databases.get(&database).ok_or(BackupError::DatabaseDropped)?;
    let others = found.users.iter().zip(SavedUser::of(found));
    let others = others.filter(|((name, _), user)| *name != DEFAULT_USER && !task.saved.users.contains(user));
    let changes: Vec<UserChange> = others.map(|((name, user), _)| UserChange::removal(name, user)).collect();
    if !changes.is_empty() {
        cluster.admin.change_database(DatabaseChange::Users { database, changes }).await?;
    }
    Ok(())
}

fn name_of(change: &UserChange) -> String {
    String::from_utf8_lossy(&change.name).into_owned()
}
