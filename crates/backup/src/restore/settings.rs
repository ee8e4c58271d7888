//! Gives a new database its saved settings. A database that exists keeps all of its own.

use meridian_topology::{ClusterMap, Database, DatabaseId, Placement, RestoreIntent, ShardId, SlotMap};

use super::{Restore, RestoreTask};
use crate::{BackupError, SavedSettings, config, manifest::CheckedSettings};

const EXISTS: &str = "the database exists, and keeps its own";

/// The saved settings that differ from the cluster's, by outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoredSettings {
    /// The settings that were applied.
    pub applied: Vec<String>,
    /// The settings that were not, each with the reason.
    pub left_out: Vec<String>,
}

impl RestoredSettings {
    pub(crate) fn add(&mut self, setting: String, refusal: Option<String>) {
        match refusal {
            Some(reason) => self.left_out.push(format!("{setting}: {reason}")),
            None => self.applied.push(setting),
        }
    }
}

/// The settings that a restore applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SettingsScope {
    /// None, because the database exists.
    Nothing,
    /// Those of `CONFIG SET`, because the database was created with the others.
    Config,
    /// Those of the database.
    Database,
    /// Those of `default`, and the cluster-wide ones of `CONFIG SET`.
    Cluster,
}

/// The saved settings, without a placement that the cluster lacks the regions for. `present` is the database's number of shards.
fn feasible(
    map: &ClusterMap,
    task: &RestoreTask,
    present: usize,
    outcome: &mut RestoredSettings,
) -> Result<CheckedSettings, BackupError> {
    let name = &task.name;
    let mut settings = task.saved.settings.check()?;
    let placement = &settings.spec.placement;
    if let Err(reason) = placement.check_consistent().and_then(|()| map.check_placement(placement)) {
        let reason = format!(
            "{reason}. It is spread over all regions now; `meridian db alter {name} --home` changes that"
        );
        outcome.add("its placement".to_owned(), Some(reason));
        let Placement { voters, durability, .. } = *placement;
        let anywhere = Placement { voters, durability, ..Placement::default() };
        let is_valid = anywhere.check_consistent().and_then(|()| map.check_placement(&anywhere)).is_ok();
        settings.spec.placement = if is_valid { anywhere } else { Placement::default() };
    }
    if let Some(saved) = task.saved.settings.initial_shards().filter(|saved| *saved > present as u64) {
        let reason =
            format!("it has {present} here; `meridian db alter {name} --spread {saved}` changes that");
        outcome.add(format!("its {saved} shards"), Some(reason));
    }
    Ok(settings)
}

impl Restore<'_> {
    /// Creates the closed database with its saved settings, except those of `CONFIG SET`.
    pub(super) async fn create(
        &self,
        task: &RestoreTask,
        intent: Option<RestoreIntent>,
        outcome: &mut RestoredSettings,
    ) -> Result<(), BackupError> {
        let settings = feasible(&self.cluster.router.map(), task, 1, outcome)?;
        self.cluster.admin.change_database(settings.creation(&task.name, intent)).await?;
        let blank = Database::new(&task.name, SlotMap::spread(&[ShardId::META]));
        self.note_applied(task, &blank, outcome).await
    }

    /// Adds the settings in which the database differs from `before`, once the router knows them.
    async fn note_applied(
        &self,
        task: &RestoreTask,
        before: &Database,
        outcome: &mut RestoredSettings,
    ) -> Result<(), BackupError> {
        let map = self.cluster.admin.map().await?;
        self.cluster.router.follows(map.epoch).await;
        let (_, database) = map.database_named(&task.name).ok_or(BackupError::DatabaseDropped)?;
        outcome.applied.extend(SavedSettings::of(database).differences(&SavedSettings::of(before)));
        Ok(())
    }

    /// Applies the settings in the task's scope to a database that exists by now.
    pub(super) async fn apply_settings(
        &self,
        task: &RestoreTask,
        id: DatabaseId,
        outcome: &mut RestoredSettings,
    ) -> Result<(), BackupError> {
        let map = self.cluster.router.map();
        let database = map.databases.get(&id).ok_or(BackupError::DatabaseDropped)?;
        let scope = match task.scope {
            _ if database.never_opened => SettingsScope::Config,
            // An administrator has given `default` settings since the checks.
            _ if database.revision != task.revision => SettingsScope::Nothing,
            scope => scope,
        };
        let differences = task.saved.settings.differences(&SavedSettings::of(database));
        if !differences.is_empty() && scope == SettingsScope::Nothing {
            outcome.add(differences.join(" "), Some(EXISTS.to_owned()));
        }
        // These come first: once it is altered, a repeated restore takes `default` for an administrator's.
        self.apply_config(task, scope, id, outcome).await?;
        if matches!(scope, SettingsScope::Database | SettingsScope::Cluster)
            && let Some(change) =
                feasible(&map, task, database.slots.shards().len(), outcome)?.alteration(id, database)
        {
            self.cluster.admin.change_database(change).await?;
            self.note_applied(task, database, outcome).await?;
        }
        Ok(())
    }

    /// Applies the settings from `CONFIG SET` that nobody has changed in this cluster.
    async fn apply_config(
        &self,
        task: &RestoreTask,
        scope: SettingsScope,
        id: DatabaseId,
        outcome: &mut RestoredSettings,
    ) -> Result<(), BackupError> {
        let router = &self.cluster.router;
        let saved = task.saved.settings.config.iter().flatten();
        let saved: Vec<_> =
            saved.filter(|(name, _)| id == DatabaseId::DEFAULT || *name == config::OWN_SETTING).collect();
        if scope == SettingsScope::Cluster && task.saved.settings.config.is_none() {
            outcome.add("those of CONFIG SET".to_owned(), Some("the backup does not have them".to_owned()));
        }
        if saved.is_empty() {
            return Ok(());
        }
        let present = config::read(router, id).await?;
        for (name, value) in saved {
            let refusal = match present.get(name) {
                Some(there) if there == value => continue,
                None if name == "maxmemory" => {
                    Some("it describes the machines of the backup; CONFIG SET sets it".to_owned())
                }
                Some(there) => Some(format!("the cluster has set it to {there}")),
                None if scope == SettingsScope::Nothing => Some(EXISTS.to_owned()),
                None if scope != SettingsScope::Cluster && name != config::OWN_SETTING => {
                    Some("it would affect the cluster's other databases".to_owned())
                }
                None => config::write(router, id, name, value).await?,
            };
            outcome.add(format!("{name}={value}"), refusal);
        }
        Ok(())
    }
}
