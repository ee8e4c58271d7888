//! The checks before a restore. They cover all databases, and write nothing.

use std::cell::Cell;

use meridian_admin::AdminError;
use meridian_topology::{
    ClusterMap, DEFAULT_USER, Database, DatabaseId, DatabaseMode, ExistingKeys, Feature, JobTarget, Limits,
    Placement, ReadLevel,
};
use meridian_transfer::count_keys;

use super::{Restore, settings::SettingsScope};
use crate::{BackupError, SavedDatabase, verify};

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

/// How far the count of a database's keys has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyCount {
    NotBegun,
    /// The database may be closed.
    Begun,
    /// It was empty when it was closed, so all its keys are the restore's.
    Done,
}

/// One database that has passed the checks.
#[derive(Clone, Debug)]
pub struct RestoreTask {
    pub(super) saved: SavedDatabase,
    /// Its name in the cluster.
    pub(super) name: String,
    /// The database that had this name during the checks.
    pub(super) target: Option<DatabaseId>,
    /// The revision of its settings then.
    pub(super) revision: u64,
    /// Its fencing token then.
    pub(super) token: u64,
    pub(super) scope: SettingsScope,
    /// Whether the database is closed while it is filled, so that neither a client nor a backup sees a part of its keys.
    pub(super) closes: bool,
    /// Whether the database has to be empty, which a client may change until it is closed.
    pub(super) counts_keys: bool,
    pub(super) count: Cell<KeyCount>,
    pub(super) with_users: bool,
    /// The users are added. Adding them again would revive those that were revoked since.
    pub(super) has_users: Cell<bool>,
    pub(super) existing: ExistingKeys,
    pub(super) replaces_libraries: bool,
    pub(super) pattern: Option<Vec<u8>>,
}

impl RestoreTask {
    /// The name of the database in the backup.
    pub fn saved_name(&self) -> &str {
        &self.saved.name
    }

    /// The name of the database in the cluster, if it exists and the restore deletes its keys.
    pub fn empties(&self) -> Option<&str> {
        (self.existing == ExistingKeys::Rewind && self.target.is_some()).then_some(&self.name)
    }

    /// Checks that the name still belongs to the database that has passed the checks.
    pub(super) fn check_target(&self, map: &ClusterMap) -> Result<(), BackupError> {
        if map.database_named(&self.name).map(|(id, _)| id) == self.target {
            return Ok(());
        }
        Err(BackupError::Shard(format!(
            "the database \"{}\" was created or dropped after the checks",
            self.name
        )))
    }

    /// Notes that an earlier attempt of the same job has created the database, and may have ended before its `CONFIG SET`.
    pub(crate) fn resume_creation(&mut self) {
        self.scope = SettingsScope::Config;
    }

    /// The name of the database in the cluster, if it may be closed with keys that a client has written since the checks.
    pub fn uncounted(&self) -> Option<&str> {
        (self.counts_keys && self.count.get() == KeyCount::Begun).then_some(&self.name)
    }

    /// The options that finish the restore after it has failed half way, with the result that it would have had. Unless a
    /// job has closed it, an [uncounted](RestoreTask::uncounted) database must be opened first.
    pub fn options_to_finish(&self, options: &RestoreOptions) -> RestoreOptions {
        let existing = match self.existing {
            ExistingKeys::Rewind => ExistingKeys::Rewind,
            _ if self.counts_keys && self.count.get() != KeyCount::Done => ExistingKeys::Refuse,
            ExistingKeys::Keep if !self.closes => ExistingKeys::Keep,
            _ => ExistingKeys::Replace,
        };
        RestoreOptions { existing, users: self.with_users && !self.has_users.get(), ..options.clone() }
    }
}

pub(crate) fn has_lost_shard(map: &ClusterMap, database: &Database) -> bool {
    database.slots.shards().into_iter().any(|shard| map.is_abandoned(shard))
}

/// Whether a job has closed the database, and has ended before it has counted the keys. It has written none then.
fn is_left_uncounted(map: &ClusterMap, id: DatabaseId, database: &Database) -> bool {
    let target = Some(JobTarget { database: id, fence: database.fence });
    let mut ended = map.jobs.iter().filter(|job| !job.is_active() && job.has_claimed && job.target == target);
    database.fence.is_closed()
        && ended.any(|job| {
            job.report.finish.as_ref().is_some_and(|finish| finish.existing == ExistingKeys::Refuse)
        })
}

/// Checks that the saved settings are valid, and that the cluster can create the database `name` with them if it is missing.
fn check_settings(map: &ClusterMap, saved: &SavedDatabase, name: &str) -> Result<(), BackupError> {
    let creation = saved.settings.check()?.creation(name, false);
    if map.database_named(name).is_none() {
        let checked = map.format.require(creation.needs());
        checked.map_err(|error| BackupError::Invalid(format!("the settings of \"{name}\": {error}")))?;
    }
    Ok(())
}

impl Restore<'_> {
    /// Checks that every database can be restored, and returns a task for each.
    ///
    /// # Errors
    /// If settings or a name are invalid, a database has keys that may not be replaced, or a file or the archive is damaged.
    #[meridian_rt::boxed(?Send)]
    pub async fn plan(&mut self, options: &RestoreOptions) -> Result<Vec<RestoreTask>, BackupError> {
        let backup = self.backup;
        self.cluster.router.map().format.require(Feature::Search).map_err(AdminError::from)?;
        self.check_options(options)?;
        self.check_room(options)?;
        let mut tasks = Vec::new();
        let mut replayed_bytes = None;
        for saved in &backup.manifest.databases {
            let name = options.name_of(saved);
            if options.users && self.point.is_some() && self.has_database(saved) {
                return Err(BackupError::Invalid(format!(
                    "the cluster has the database \"{name}\", whose users are newer than the archive's: leave out --users"
                )));
            }
            let is_new = self.check_target(name, options).await?;
            let with_users = options.rename_to.is_none() && (options.users || is_new);
            let saved = match &self.point {
                Some(point) => {
                    let mut described = point.described(self.store).await?;
                    described.settings.config.clone_from(&saved.settings.config);
                    described
                }
                None => {
                    SavedDatabase { users: self.store.users(&backup.name, saved).await?, ..saved.clone() }
                }
            };
            let map = self.cluster.router.map();
            let target = map.database_named(name);
            check_settings(&map, &saved, name)?;
            let is_empty = is_new || options.existing == ExistingKeys::Refuse;
            let closes = options.existing == ExistingKeys::Rewind
                || target.is_some_and(|(_, database)| database.fence.is_closed())
                || is_empty && options.pattern.is_none();
            tasks.push(RestoreTask {
                saved,
                name: name.to_owned(),
                target: target.map(|(id, _)| id),
                revision: target.map_or(0, |(_, database)| database.revision),
                token: target.map_or(0, |(_, database)| database.fence.token),
                scope: if is_new { self.scope_of_new(name) } else { SettingsScope::Nothing },
                closes,
                counts_keys: closes && options.existing == ExistingKeys::Refuse && target.is_some(),
                count: Cell::new(KeyCount::NotBegun),
                with_users,
                has_users: Cell::new(false),
                existing: match options.existing {
                    // The database stays open, so a key that is there by now is a client's.
                    ExistingKeys::Refuse if !closes => ExistingKeys::Keep,
                    existing => existing,
                },
                replaces_libraries: options.existing != ExistingKeys::Keep,
                pattern: options.pattern.clone(),
            });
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

    fn check_options(&self, options: &RestoreOptions) -> Result<(), BackupError> {
        let rewinds = options.existing == ExistingKeys::Rewind;
        let reason = if options.rename_to.is_some() && self.backup.manifest.databases.len() != 1 {
            "only one database can be renamed"
        } else if rewinds && (options.pattern.is_some() || options.unchecked) {
            "a rewind restores all keys, and checks them first"
        } else {
            return Ok(());
        };
        Err(BackupError::Invalid(reason.to_owned()))
    }

    /// The settings that a new database gets. `default` keeps those that an administrator has given it.
    fn scope_of_new(&self, name: &str) -> SettingsScope {
        let map = self.cluster.router.map();
        let Some((_, database)) = map.database_named(name) else { return SettingsScope::Database };
        // Revisions stay 0 before format 5.
        let is_untouched = database.revision == 0
            && database.limits == Limits::default()
            && database.reads == ReadLevel::default()
            && database.placement == Placement::default()
            && database.spread == 0;
        match (is_untouched, map.databases.len()) {
            (false, _) => SettingsScope::Nothing,
            (true, 1) => SettingsScope::Cluster,
            (true, _) => SettingsScope::Database,
        }
    }

    /// Checks that the cluster's limit admits all new databases together, so that the restore does not end half-way.
    fn check_room(&self, options: &RestoreOptions) -> Result<(), BackupError> {
        let map = self.cluster.router.map();
        let names = self.backup.manifest.databases.iter().map(|saved| options.name_of(saved));
        let new = names.filter(|name| map.database_named(name).is_none()).count();
        map.check_room_for_databases(new).map_err(|error| {
            BackupError::Invalid(format!("the backup has {new} new databases, but with some of them {error}"))
        })
    }

    /// Whether the cluster has the very database that was saved, and not only one of its name.
    fn has_database(&self, saved: &SavedDatabase) -> bool {
        let map = self.cluster.router.map();
        self.backup.manifest.cluster == map.cluster.to_string()
            && map.database_named(&saved.name).is_some_and(|(id, found)| {
                Some(id.0) == saved.id && (saved.uid == 0 || saved.uid == found.uid)
            })
    }

    /// Checks that the database `name` may be written. Returns whether it is new to the cluster, so that none of its saved
    /// users can have been revoked here.
    async fn check_target(&self, name: &str, options: &RestoreOptions) -> Result<bool, BackupError> {
        let existing = options.existing;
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
        let is_uncounted =
            !may_have_keys && options.pattern.is_none() && is_left_uncounted(&map, id, database);
        if !database.fence.is_open() && !is_uncounted {
            return match existing {
                ExistingKeys::Rewind => Ok(false),
                ExistingKeys::Replace if database.fence.is_closed() && options.pattern.is_none() => Ok(false),
                _ => Err(BackupError::Closed { database: name.to_owned() }),
            };
        }
        let is_lost = has_lost_shard(&map, database);
        if is_lost
            && !may_have_keys
            && !database.slots.shards().into_iter().all(|shard| map.is_abandoned(shard))
        {
            return Err(BackupError::PartlyLost { database: name.to_owned() });
        }
        if is_lost || is_uncounted {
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
