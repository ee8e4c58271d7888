//! The checks before a restore. They cover all databases, and write nothing.

use meridian_topology::{DEFAULT_USER, DatabaseId, DatabaseMode, Feature};
use meridian_transfer::count_keys;

use super::Restore;
use crate::{BackupError, SavedDatabase, restore_test::test_restore, verify};

/// The treatment of the keys that a database has before its restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExistingKeys {
    /// The database must be empty.
    #[default]
    Refuse,
    /// Restored keys replace those of the same names.
    Replace,
    /// Only keys whose names are free are restored.
    Keep,
    /// The database is closed to clients, emptied, filled, and then opened.
    Rewind,
}

impl ExistingKeys {
    /// The advice after a restore that has failed half way.
    pub(super) fn remedy(self) -> &'static str {
        match self {
            ExistingKeys::Refuse | ExistingKeys::Replace => {
                "the database may be partly restored: repeat the command with --replace"
            }
            ExistingKeys::Keep => "the database may be partly restored: repeat the command",
            ExistingKeys::Rewind => "the database may answer LOADING until you repeat the command",
        }
    }
}

/// The options of a restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Restores the backup's only database under this name, and without its users.
    pub rename_to: Option<String>,
    /// How the keys of an existing database are treated.
    pub existing: ExistingKeys,
    /// Restores only the keys that match this pattern of `SCAN`. Not for [`ExistingKeys::Rewind`].
    pub pattern: Option<Vec<u8>>,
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
    pub(super) existing: ExistingKeys,
    pub(super) pattern: Option<Vec<u8>>,
}

impl Restore<'_> {
    /// Checks that every database can be restored, and returns a task for each.
    ///
    /// # Errors
    /// If settings or a name are invalid, a database has keys that may not be replaced, or a file or the archive is damaged.
    #[meridian_rt::boxed(?Send)]
    pub async fn plan(&mut self, options: &RestoreOptions) -> Result<Vec<RestoreTask>, BackupError> {
        let backup = self.backup;
        if options.rename_to.is_some() && backup.manifest.databases.len() != 1 {
            return Err(BackupError::Invalid("only one database can be renamed".to_owned()));
        }
        if options.existing == ExistingKeys::Rewind && (options.pattern.is_some() || options.unchecked) {
            return Err(BackupError::Invalid("a rewind restores all keys, and checks them first".to_owned()));
        }
        if options.existing == ExistingKeys::Rewind && !self.cluster.router.map().format.has(Feature::Archive)
        {
            return Err(BackupError::Invalid("a rewind needs all nodes to run this version".to_owned()));
        }
        let mut tasks = Vec::new();
        let mut replayed_bytes = None;
        for saved in &backup.manifest.databases {
            let name = options.name_of(saved);
            if options.users && self.point.is_some() && self.has_database(saved) {
                return Err(BackupError::Invalid(format!(
                    "the cluster has the database \"{name}\", whose users are newer than the archive's: leave out --users"
                )));
            }
            let is_new = self.check_target(name, options.existing).await?;
            let with_users = options.rename_to.is_none() && (options.users || is_new);
            let saved = match &self.point {
                Some(point) => point.described(self.store).await?,
                None => {
                    SavedDatabase { users: self.store.users(&backup.name, saved).await?, ..saved.clone() }
                }
            };
            saved.settings.validate()?;
            let existing = options.existing;
            let pattern = options.pattern.clone();
            tasks.push(RestoreTask { saved, name: name.to_owned(), with_users, existing, pattern });
        }
        if let Some(point) = self.point.as_mut().filter(|_| !options.unchecked) {
            let checked = Box::pin(point.check(self.store, &mut self.throttle)).await;
            replayed_bytes = Some(checked.map_err(|error| BackupError::NothingRestored(Box::new(error)))?);
        } else if !options.unchecked {
            let damage = verify(self.store, backup, &mut self.throttle).await?;
            let mut files = backup.manifest.databases.iter().zip(damage);
            if let Some(damaged) =
                files.find_map(|(saved, reason)| Some(saved.damaged(&backup.name, reason?)))
            {
                return Err(BackupError::NothingRestored(Box::new(damaged)));
            }
        }
        for task in tasks.iter().filter(|_| !options.unchecked) {
            Box::pin(self.check_memory(task, replayed_bytes)).await?;
        }
        Ok(tasks)
    }

    /// Refuses a rewind that would empty a database and then fail at its memory limit, and warns of evictions.
    async fn check_memory(&self, task: &RestoreTask, replayed_bytes: Option<u64>) -> Result<(), BackupError> {
        let map = self.cluster.router.map();
        let name = &task.name;
        let Some((_, database)) = map.database_named(name) else { return Ok(()) };
        let limit = database.limits.memory_bytes;
        let evicts = !["", "noeviction"].contains(&database.limits.eviction.as_str());
        let kept_bytes = match task.existing {
            ExistingKeys::Rewind if limit > 0 => 0,
            ExistingKeys::Keep if limit > 0 && evicts => {
                self.cluster.admin.database(name).await?.memory_bytes
            }
            _ => return Ok(()),
        };
        let needed = match replayed_bytes {
            Some(bytes) => bytes,
            None => test_restore(self.store, &self.backup.name, &task.saved).await?,
        };
        if needed.saturating_add(kept_bytes) <= limit {
            return Ok(());
        }
        if !evicts {
            return Err(BackupError::TooLarge { database: name.clone(), needed, limit });
        }
        self.store.reporter.note(&format!(
            "warning: the keys may exceed the memory limit of {name}, which then evicts keys, newer ones too"
        ));
        Ok(())
    }

    /// Whether the cluster has the very database that was saved, and not only one of its name.
    fn has_database(&self, saved: &SavedDatabase) -> bool {
        let map = self.cluster.router.map();
        self.backup.manifest.cluster == map.cluster.to_string()
            && map.database_named(&saved.name).is_some_and(|(id, _)| Some(id.0) == saved.id)
    }

    /// Checks that the database `name` may be written. Returns whether it is new to the cluster, so that none of its saved
    /// users can have been revoked here.
    async fn check_target(&self, name: &str, existing: ExistingKeys) -> Result<bool, BackupError> {
        let map = self.cluster.router.map();
        let may_have_keys = existing != ExistingKeys::Refuse;
        let Some((id, database)) = map.database_named(name) else {
            let checked = map.check_new_database(name, std::iter::empty());
            return checked.map(|()| true).map_err(|error| BackupError::Invalid(error.to_string()));
        };
        database.check_no_live_migration().map_err(|error| BackupError::Invalid(error.to_string()))?;
        if database.fence.mode == DatabaseMode::ReadOnly && existing != ExistingKeys::Rewind {
            return Err(BackupError::Invalid(format!(
                "the database \"{name}\" is read-only: run `meridian db open {name}` first"
            )));
        }
        if !database.fence.is_open() {
            return match existing {
                ExistingKeys::Rewind => Ok(false),
                _ => Err(BackupError::Closed { database: name.to_owned() }),
            };
        }
        let (lost, kept): (Vec<_>, Vec<_>) =
            database.slots.shards().into_iter().partition(|shard| map.is_abandoned(*shard));
        if !lost.is_empty() {
            if !kept.is_empty() && !may_have_keys {
                return Err(BackupError::PartlyLost { database: name.to_owned() });
            }
            return Ok(false);
        }
        let keys = count_keys(&self.cluster.router, id)
            .await
            .map_err(|error| BackupError::Shard(error.to_string()))?;
        if keys > 0 && !may_have_keys {
            return Err(BackupError::NotEmpty { database: name.to_owned(), keys });
        }
        // Every cluster has `default`. In another cluster it counts as new until it gets keys or users.
        let is_unused = keys == 0 && database.users.keys().all(|user| user == DEFAULT_USER);
        let is_other_cluster = self.backup.manifest.cluster != map.cluster.to_string();
        Ok(id == DatabaseId::DEFAULT && is_unused && is_other_cluster)
    }
}
