//! The checks before a restore. They cover all databases, and write nothing.

use meridian_admin::admission::Footprint;
use meridian_topology::{
    ClusterMap, DEFAULT_USER, Database, DatabaseId, DatabaseMode, ExistingKeys, Feature, RestoreMark,
    RestoreStage,
};
use meridian_transfer::{DatabaseHandle, count_keys};

use super::{
    KeySource, Restore,
    footprint::{self, Existing},
    memory::{self, Demand, NodeBytes},
    request_hash,
    settings::SettingsScope,
    users,
};
use crate::{BackupError, RestorePoint, SavedDatabase, SavedUser, format_time, point::users::LastUsers};

/// The options of a restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Restores the backup's only database under this name, and without its users.
    pub rename_to: Option<String>,
    /// How the keys of an existing database are treated.
    pub existing: ExistingKeys,
    /// Restores only the keys that match this pattern of `SCAN`. Not for [`ExistingKeys::Rewind`].
    pub pattern: Option<Vec<u8>>,
    /// Adds the saved users to databases that exist, too.
    pub users: bool,
    /// Skips the verification of the files, and the measurement of their keys.
    pub unchecked: bool,
    /// The [`RestoreMark::request`] of the command.
    pub request: u64,
    /// Its [`RestoreMark::source_ms`].
    pub source_ms: u64,
    /// Neither a backup nor a time was named, so a repetition may find newer data.
    pub is_latest: bool,
    /// No database was named.
    pub is_whole_cluster: bool,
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
    /// The database that had this name during the checks.
    pub(super) target: Option<DatabaseId>,
    /// The revision of its settings then.
    pub(super) revision: u64,
    /// Its fencing token then.
    pub(super) token: u64,
    pub(super) scope: SettingsScope,
    /// The stage in which the database is closed, so that neither a client nor a backup sees a part of its keys. `None`: it
    /// stays open.
    pub(super) stage: Option<RestoreStage>,
    pub(super) with_users: bool,
    /// If its users may have been revoked in this cluster: the Unix time in milliseconds up to which they reflect that.
    pub(super) users_known_ms: Option<u64>,
    /// It belongs to the restore of another cluster, so it must get that one's users and settings even if it exists.
    pub(super) must_match: bool,
    /// Its [`RestoreMark::keys_hash`].
    pub(super) keys_hash: u64,
    /// Its [`RestoreMark::has_users`].
    has_users: bool,
    /// Its users are those of another source, which an unfinished restore has given it.
    pub(super) replaces_users: bool,
    pub(super) footprint: Footprint,
    pub(super) options: RestoreOptions,
}

impl RestoreTask {
    /// The name of the database in the backup.
    pub fn saved_name(&self) -> &str {
        &self.saved.name
    }

    /// The name of the database in the cluster, if it exists and the restore deletes its keys.
    pub fn empties(&self) -> Option<&str> {
        (self.options.existing == ExistingKeys::Rewind && self.target.is_some()).then_some(&self.name)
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

    /// Whether the database's keys are deleted first: those of a rewind, or those that an earlier run has left.
    pub(super) fn flushes(&self) -> bool {
        self.empties().is_some() || self.stage == Some(RestoreStage::Filling)
    }

    pub(super) fn demand(&self) -> Demand<'_> {
        Demand {
            name: &self.name,
            footprint: &self.footprint,
            is_closed: self.stage.is_some(),
            flushes: self.flushes(),
        }
    }

    pub(super) fn incomplete(&self, reason: String) -> BackupError {
        BackupError::Incomplete { database: self.name.clone(), reason }
    }

    /// Checks that a repetition does not write newer data over the keys that an unfinished run has given to clients. The map
    /// cannot tell it from a restore after a new loss.
    fn check_same_data(&self, map: &ClusterMap) -> Result<(), BackupError> {
        let RestoreOptions { request, source_ms, is_latest, .. } = self.options;
        let unfinished = map.database_named(&self.name).filter(|(_, database)| database.fence.run != 0);
        let is_other = |mark: &RestoreMark| {
            mark.request == request && mark.source_ms != source_ms && mark.keys_hash != self.keys_hash
        };
        match unfinished.and_then(|(_, database)| database.restore).filter(is_other) {
            Some(mark) if is_latest && self.stage.is_none() => Err(BackupError::Invalid(format!(
                "an unfinished restore has written a part of \"{}\" as of {}, and its newest data is of {}. Name the first \
                 time or its backup to finish that restore, or the second to write all keys again",
                self.name,
                format_time(mark.source_ms),
                format_time(source_ms)
            ))),
            _ => Ok(()),
        }
    }

    /// The mark for a stage.
    pub(super) fn mark(&self, map: &ClusterMap, stage: RestoreStage) -> RestoreMark {
        let RestoreOptions { request, source_ms, .. } = self.options;
        RestoreMark {
            request,
            source_ms,
            keys_hash: if map.format.has(Feature::RestoreProgress) { self.keys_hash } else { 0 },
            stage,
            has_users: self.has_users,
        }
    }
}

pub(crate) fn has_lost_shard(map: &ClusterMap, database: &Database) -> bool {
    database.slots.shards().into_iter().any(|shard| map.is_abandoned(shard))
}

/// Checks that the saved settings are valid, and that the cluster can give them to the task's database if that is to get them.
fn check_settings(map: &ClusterMap, task: &RestoreTask) -> Result<(), BackupError> {
    let name = &task.name;
    let settings = task.saved.settings.check()?;
    let placement = &settings.spec.placement;
    if matches!(task.scope, SettingsScope::Database | SettingsScope::Cluster)
        && let Err(reason) = placement.check_consistent().and_then(|()| map.check_placement(placement))
    {
        let verb = if task.target.is_some() { "alter" } else { "create" };
        return Err(task.incomplete(format!(
            "its placement: {reason}. Add nodes, or choose another placement with `meridian db {verb} {name}`, and restore \
             into that database with --db {name} --users"
        )));
    }
    Ok(())
}

/// The settings that the database `name` gets. `default` keeps those that an administrator has given it.
fn scope_of(map: &ClusterMap, name: &str, is_new: bool) -> SettingsScope {
    let Some((_, database)) = map.database_named(name) else { return SettingsScope::Database };
    let is_alone =
        map.databases.iter().all(|(id, other)| *id == DatabaseId::DEFAULT || other.restore.is_some());
    match is_new && map.is_untouched(database) {
        _ if database.never_opened => SettingsScope::Config,
        false => SettingsScope::Nothing,
        true if is_alone => SettingsScope::Cluster,
        true => SettingsScope::Database,
    }
}

impl Restore<'_> {
    /// Checks that every database can be restored, and returns a task for each. `planned` is the memory that earlier tasks of
    /// the command will take, and gets that of these.
    ///
    /// # Errors
    /// If settings or a name are invalid, a database has keys that may not be replaced, a file or the archive is damaged, the
    /// keys do not fit, or a user or the placement cannot be restored.
    #[meridian_rt::boxed(?Send)]
    pub async fn plan(
        &mut self,
        options: &RestoreOptions,
        planned: &mut NodeBytes,
    ) -> Result<Vec<RestoreTask>, BackupError> {
        self.check_options(options)?;
        self.check_room(options)?;
        let mut tasks = Vec::new();
        for saved in &self.backup.manifest.databases {
            let task = Box::pin(self.task_for(saved, options)).await?;
            let map = self.cluster.router.map();
            task.check_same_data(&map)?;
            check_settings(&map, &task).and_then(|()| users::check(&map, &task))?;
            tasks.push(task);
        }
        for task in &mut tasks {
            let growth = Box::pin(self.check_keys(task, planned)).await.map_err(|error| match error {
                BackupError::Invalid(_) => error,
                error => BackupError::NothingRestored(Box::new(error)),
            })?;
            memory::add(planned, &growth);
        }
        Ok(tasks)
    }

    async fn task_for(
        &self,
        saved: &SavedDatabase,
        options: &RestoreOptions,
    ) -> Result<RestoreTask, BackupError> {
        let name = options.name_of(saved);
        let map = self.cluster.router.map();
        if options.users && self.original(&map, saved).is_some_and(|database| !database.dropped) {
            return Err(BackupError::Invalid(format!(
                "the cluster has the database \"{name}\", whose users are newer than the saved ones: leave out --users"
            )));
        }
        let (stage, is_new) = self.check_target(&map, name, options).await?;
        let target = map.database_named(name);
        let with_users = options.rename_to.is_none() && (options.users || is_new);
        let is_own = self.backup.manifest.cluster == map.cluster.to_string();
        // The users and the settings precede the filling.
        let must_match = options.is_whole_cluster
            && options.pattern.is_none()
            && !is_own
            && stage != Some(RestoreStage::Filling);
        let earlier = target.and_then(|(_, database)| database.restore);
        // A run adds the users while it is counting, and may have been interrupted before it has marked the next stage.
        let is_unopened = matches!(stage, Some(RestoreStage::Counting | RestoreStage::Filling));
        let earlier = earlier.filter(|mark| mark.has_users && is_unopened && stage == Some(mark.stage));
        let is_other =
            |mark: RestoreMark| (mark.request, mark.source_ms) != (options.request, options.source_ms);
        let replaces_users = options.rename_to.is_none() && earlier.is_some_and(is_other);
        let LastUsers { users, known_ms } = match with_users || replaces_users || must_match {
            _ if options.rename_to.is_some() => LastUsers { users: Vec::new(), known_ms: u64::MAX },
            true => Box::pin(self.last_users(&map, saved)).await?,
            false => LastUsers { users: self.store.users(&self.backup.name, saved).await?, known_ms: 0 },
        };
        let mut described = match &self.point {
            Some(point) => point.described(self.store).await?,
            None => saved.clone(),
        };
        described.settings.config.clone_from(&saved.settings.config);
        Ok(RestoreTask {
            // Keys take no less memory than their file, unless only some of them are written.
            footprint: Footprint::even(if stage.is_some() && options.pattern.is_none() {
                saved.bytes
            } else {
                0
            }),
            keys_hash: self.keys_hash(saved, options),
            saved: SavedDatabase { users, ..described },
            name: name.to_owned(),
            target: target.map(|(id, _)| id),
            revision: target.map_or(0, |(_, database)| database.revision),
            token: target.map_or(0, |(_, database)| database.fence.token),
            scope: scope_of(&map, name, is_new),
            stage,
            with_users: with_users || replaces_users,
            users_known_ms: is_own.then_some(known_ms),
            must_match,
            has_users: with_users && is_new || earlier.is_some(),
            replaces_users,
            options: options.clone(),
        })
    }

    /// The last users of a saved database. `map` must be older than the finder's listing of the archive: it has those of a
    /// dropped database until they are uploaded.
    async fn last_users(&self, map: &ClusterMap, saved: &SavedDatabase) -> Result<LastUsers, BackupError> {
        match self.original(map, saved).and_then(|database| database.last_users.clone().zip(Some(database))) {
            Some((users, database)) => Ok(LastUsers {
                users: SavedUser::of(&Database { users, ..database.clone() }),
                known_ms: u64::MAX,
            }),
            None => self.finder.last_users(self.backup, saved).await,
        }
    }

    fn keys_hash(&self, saved: &SavedDatabase, options: &RestoreOptions) -> u64 {
        let source =
            self.point.as_ref().map_or_else(|| saved.sha256.clone().into_bytes(), RestorePoint::identity);
        let numbers =
            [saved.id.unwrap_or(0).into(), saved.uid, options.existing as u64].map(u64::to_le_bytes);
        let cluster = self.backup.manifest.cluster.as_bytes();
        request_hash([cluster, numbers.as_flattened(), &source, options.pattern.as_deref().unwrap_or(b"*")])
    }

    /// Verifies and measures the keys of a task, and checks that they fit. Returns the growth of each node.
    async fn check_keys(
        &mut self,
        task: &mut RestoreTask,
        planned: &NodeBytes,
    ) -> Result<NodeBytes, BackupError> {
        if !task.options.unchecked {
            task.footprint = footprint::measure(self.source(task), None).await?;
        }
        let cluster = self.cluster;
        let reading = self.probe().read(task.target).await;
        let Some(id) = task.target else {
            return reading.admit_new(
                &cluster.router.map(),
                &task.saved.settings.check()?,
                task.demand(),
                planned,
            );
        };
        let admitted = reading.admit(&cluster.router.map(), id, task.demand(), planned);
        let map = cluster.router.map();
        let has_keys = !task.flushes() && task.stage != Some(RestoreStage::Counting);
        if admitted.is_ok()
            || !has_keys
            || map.databases.get(&id).is_none_or(|found| has_lost_shard(&map, found))
        {
            return admitted;
        }
        // The database may have most of the keys already, which only a second pass shows.
        let database = DatabaseHandle::new(&cluster.router, id);
        let database = if task.stage.is_some() { database.fenced(task.token) } else { database };
        let existing = Existing { database, is_replaced: task.options.existing == ExistingKeys::Replace };
        task.footprint = footprint::measure(self.source(task), Some(existing)).await?;
        self.probe().read(task.target).await.admit(&cluster.router.map(), id, task.demand(), planned)
    }

    pub(super) fn source<'s>(&'s mut self, task: &'s RestoreTask) -> KeySource<'s> {
        KeySource {
            store: self.store,
            backup: &self.backup.name,
            saved: &task.saved,
            point: self.point.as_mut(),
            pattern: task.options.pattern.as_deref(),
            throttle: &mut self.throttle,
        }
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

    /// Checks that the cluster's limit admits all new databases together, so that the restore does not end half-way.
    fn check_room(&self, options: &RestoreOptions) -> Result<(), BackupError> {
        let map = self.cluster.router.map();
        let names = self.backup.manifest.databases.iter().map(|saved| options.name_of(saved));
        let new = names.filter(|name| map.database_named(name).is_none()).count();
        map.check_room_for_databases(new).map_err(|error| {
            BackupError::Invalid(format!("the backup has {new} new databases, but with some of them {error}"))
        })
    }

    /// The very database that was saved, and not only one of its name, if the cluster still has it. It may be dropped.
    fn original<'m>(&self, map: &'m ClusterMap, saved: &SavedDatabase) -> Option<&'m Database> {
        let found = map.databases.get(&DatabaseId(saved.id?))?;
        let is_same = self.backup.manifest.cluster == map.cluster.to_string()
            && found.name == saved.name
            && (saved.uid == 0 || saved.uid == found.uid);
        is_same.then_some(found)
    }

    /// Checks that the database `name` may be written. Returns the [stage](RestoreTask::stage) that it begins with, and whether
    /// it is new, so that it gets the saved users.
    async fn check_target(
        &self,
        map: &ClusterMap,
        name: &str,
        options: &RestoreOptions,
    ) -> Result<(Option<RestoreStage>, bool), BackupError> {
        use RestoreStage::{Counting, Filling, Overwriting};
        let existing = options.existing;
        let invalid = |error: &dyn ToString| BackupError::Invalid(error.to_string());
        let Some((id, database)) = map.database_named(name) else {
            map.check_new_database(name, std::iter::empty()).map_err(|error| invalid(&error))?;
            return Ok((Some(Counting), true));
        };
        database.check_no_live_migration().map_err(|error| invalid(&error))?;
        // Every cluster has `default`. In another cluster it counts as new until it gets keys or users.
        let is_new_if_empty = database.never_opened
            || id == DatabaseId::DEFAULT
                && database.users.keys().all(|user| user == DEFAULT_USER)
                && self.backup.manifest.cluster != map.cluster.to_string();
        // Another restore that keeps keys would open a half rewound database with whatever it has.
        let is_repeated = database.restore.is_some_and(|mark| mark.request == options.request);
        let may_finish = existing == ExistingKeys::Replace && options.pattern.is_none()
            || existing != ExistingKeys::Refuse && is_repeated;
        match (database.unfinished_restore(), existing) {
            // The users precede this stage, unless a release without marks has left the database.
            (Some(Filling), _) => return Ok((Some(Filling), database.restore.is_none())),
            (Some(Counting), _) if database.never_opened => return Ok((Some(Counting), true)),
            (Some(_), ExistingKeys::Rewind) => return Ok((Some(Overwriting), false)),
            (Some(Counting), _) => return Ok((Some(Counting), is_new_if_empty)),
            (Some(_), _) if may_finish => return Ok((Some(Overwriting), false)),
            (Some(_), _) => return Err(BackupError::Closed { database: name.to_owned() }),
            (None, _) => {}
        }
        if database.fence.mode == DatabaseMode::ReadOnly && existing != ExistingKeys::Rewind {
            return Err(invalid(&format!(
                "the database \"{name}\" is read-only: run `meridian db open {name}` first"
            )));
        }
        let is_lost = has_lost_shard(map, database);
        let is_all_lost = database.slots.shards().into_iter().all(|shard| map.is_abandoned(shard));
        let keys = if is_lost {
            None
        } else {
            Some(
                count_keys(&self.cluster.router, id)
                    .await
                    .map_err(|error| BackupError::Shard(error.to_string()))?,
            )
        };
        let is_new = is_new_if_empty && keys == Some(0);
        match (existing, keys) {
            (ExistingKeys::Refuse, Some(keys @ 1..)) => {
                Err(BackupError::NotEmpty { database: name.to_owned(), keys })
            }
            (ExistingKeys::Refuse, None) if !is_all_lost => {
                Err(BackupError::PartlyLost { database: name.to_owned() })
            }
            (ExistingKeys::Refuse, _) => Ok((Some(Counting), is_new)),
            _ if is_new => Ok((Some(Counting), true)),
            (ExistingKeys::Rewind, _) => Ok((Some(Overwriting), false)),
            (ExistingKeys::Keep | ExistingKeys::Replace, _) => Ok((None, false)),
        }
    }
}
