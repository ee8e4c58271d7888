//! The checks before a restore. They cover all databases, and write nothing.

use meridian_topology::{DEFAULT_USER, DatabaseId};

use super::{Restore, write::count_keys};
use crate::{BackupError, SavedDatabase, verify};

/// The options of a restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Restores the backup's only database under this name, and without its users.
    pub rename_to: Option<String>,
    /// Allows databases that have keys. Keys of the backup replace those of the same names.
    pub replace: bool,
    /// Adds the saved users to databases that exist, although they may have been revoked since.
    pub users: bool,
    /// Skips the verification of the files.
    pub unchecked: bool,
}

impl RestoreOptions {
    /// The name that a saved database gets in the cluster.
    pub fn name_of<'n>(&'n self, saved: &'n SavedDatabase) -> &'n str {
        self.rename_to.as_deref().unwrap_or(&saved.name)
    }
}

/// One database that has passed the checks.
#[derive(Clone, Debug)]
pub struct RestoreTask {
    pub(super) saved: SavedDatabase,
    /// Its name in the cluster.
    pub(super) name: String,
    pub(super) with_users: bool,
}

impl Restore<'_> {
    /// Checks that every database can be restored, and returns a task for each.
    ///
    /// # Errors
    /// If settings or a name are invalid, a database has keys that may not be replaced, or a file is damaged.
    pub async fn plan(&mut self, options: &RestoreOptions) -> Result<Vec<RestoreTask>, BackupError> {
        let backup = self.backup;
        if options.rename_to.is_some() && backup.manifest.databases.len() != 1 {
            return Err(BackupError::Invalid("only one database can be renamed".to_owned()));
        }
        let mut tasks = Vec::new();
        for saved in &backup.manifest.databases {
            saved.settings.validate()?;
            let name = options.name_of(saved);
            let is_new = self.check_target(name, options.replace).await?;
            let with_users = options.rename_to.is_none() && (options.users || is_new);
            tasks.push(RestoreTask { saved: saved.clone(), name: name.to_owned(), with_users });
        }
        if !options.unchecked {
            let damage = verify(self.store, backup, &mut self.throttle).await?;
            let mut files = backup.manifest.databases.iter().zip(damage);
            if let Some(damaged) =
                files.find_map(|(saved, reason)| Some(saved.damaged(&backup.name, reason?)))
            {
                return Err(BackupError::NothingRestored(Box::new(damaged)));
            }
        }
        Ok(tasks)
    }

    /// Checks that the database `name` may be written. Returns whether it is new to the cluster, so that none of its saved
    /// users can have been revoked here.
    async fn check_target(&self, name: &str, replace: bool) -> Result<bool, BackupError> {
        let map = self.cluster.router.map();
        let Some((id, database)) = map.database_named(name) else {
            let checked = map.check_new_database(name, std::iter::empty());
            return checked.map(|()| true).map_err(|error| BackupError::Invalid(error.to_string()));
        };
        let (lost, kept): (Vec<_>, Vec<_>) =
            database.slots.shards().into_iter().partition(|shard| map.is_abandoned(*shard));
        if !lost.is_empty() {
            if !kept.is_empty() && !replace {
                return Err(BackupError::PartlyLost { database: name.to_owned() });
            }
            return Ok(false);
        }
        let keys = count_keys(&self.cluster.router, id).await?;
        if keys > 0 && !replace {
            return Err(BackupError::NotEmpty { database: name.to_owned(), keys });
        }
        // Every cluster has `default`. In another cluster it counts as new until it gets keys or users.
        let is_unused = keys == 0 && database.users.keys().all(|user| user == DEFAULT_USER);
        let is_other_cluster = self.backup.manifest.cluster != map.cluster.to_string();
        Ok(id == DatabaseId::DEFAULT && is_unused && is_other_cluster)
    }
}
