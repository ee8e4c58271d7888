//! Gives a new database its saved settings. A database that exists keeps all of its own.

use meridian_topology::{Database, DatabaseId, Placement, ShardId, SlotMap};

use super::{Restore, RestoreTask};
use crate::{BackupError, SavedSettings, config};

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

impl Restore<'_> {
    /// Creates the database if it is missing, and applies the settings in the task's scope. Returns whether it was created.
    pub(super) async fn apply_settings(
        &self,
        task: &RestoreTask,
        outcome: &mut RestoredSettings,
    ) -> Result<bool, BackupError> {
        let admin = &self.cluster.admin;
        let name = &task.name;
        let map = self.cluster.router.map();
        let existing = map.database_named(name);
        task.check_target(&map)?;
        // An administrator may have given `default` settings since the checks.
        let is_altered = existing.is_some_and(|(_, database)| database.revision != task.revision);
        let scope = if is_altered && task.scope != SettingsScope::Config {
            SettingsScope::Nothing
        } else {
            task.scope
        };
        let blank = Database::new(name, SlotMap::spread(&[ShardId::META]));
        let before = SavedSettings::of(existing.map_or(&blank, |(_, database)| database));
        if let Some((id, _)) =
            existing.filter(|_| matches!(scope, SettingsScope::Nothing | SettingsScope::Config))
        {
            let differences = task.saved.settings.differences(&before);
            if !differences.is_empty() && scope == SettingsScope::Nothing {
                outcome.add(differences.join(" "), Some(EXISTS.to_owned()));
            }
            self.cluster.router.follows(admin.map().await?.epoch).await;
            return self.apply_config(task, scope, id, outcome).await.map(|()| false);
        }
        let mut settings = task.saved.settings.check()?;
        let placement = &settings.placement;
        if let Err(reason) = placement.check_consistent().and_then(|()| map.check_placement(placement)) {
            let reason = format!(
                "{reason}. It is spread over all regions now; `meridian db alter {name} --home` changes that"
            );
            outcome.add("its placement".to_owned(), Some(reason));
            let Placement { voters, durability, .. } = *placement;
            let anywhere = Placement { voters, durability, ..Placement::default() };
            let is_valid = anywhere.check_consistent().and_then(|()| map.check_placement(&anywhere)).is_ok();
            settings.placement = if is_valid { anywhere } else { Placement::default() };
        }
        let present = existing.map_or(1, |(_, database)| database.slots.shards().len() as u64);
        if let Some(saved) = task.saved.settings.initial_shards().filter(|saved| *saved > present) {
            let reason =
                format!("it has {present} here; `meridian db alter {name} --spread {saved}` changes that");
            outcome.add(format!("its {saved} shards"), Some(reason));
        }
        let change = match existing {
            Some((id, database)) => settings.alteration(id, database),
            None => Some(settings.creation(name, task.closes)),
        };
        if let Some(change) = change {
            admin.change_database(change).await?;
        }
        let map = admin.map().await?;
        self.cluster.router.follows(map.epoch).await;
        let (id, database) = map.database_named(name).ok_or(BackupError::DatabaseDropped)?;
        outcome.applied.extend(SavedSettings::of(database).differences(&before));
        self.apply_config(task, scope, id, outcome).await?;
        Ok(existing.is_none())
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
