//! Gives a new database its saved settings. A database that exists keeps all of its own.

use meridian_topology::{Database, DatabaseId, RestoreIntent, ShardId, SlotMap};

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
    /// Those of `left_out` without which the restore is not whole. The others describe machines, or were not saved.
    pub missing: Vec<String>,
}

impl RestoredSettings {
    pub(crate) fn add(&mut self, setting: String, refusal: Option<String>) {
        match refusal {
            Some(reason) => {
                self.missing.push(format!("{setting}: {reason}"));
                self.pass_over(&setting, &reason);
            }
            None => self.applied.push(setting),
        }
    }

    fn pass_over(&mut self, setting: &str, reason: &str) {
        self.left_out.push(format!("{setting}: {reason}"));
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

/// The saved settings. Notes if `meridian init` had given the database more shards than the `present` ones.
fn checked(
    task: &RestoreTask,
    present: usize,
    outcome: &mut RestoredSettings,
) -> Result<CheckedSettings, BackupError> {
    let name = &task.name;
    if let Some(saved) = task.saved.settings.initial_shards().filter(|saved| *saved > present as u64) {
        let reason =
            format!("it has {present} here; `meridian db alter {name} --spread {saved}` changes that");
        outcome.pass_over(&format!("its {saved} shards"), &reason);
    }
    task.saved.settings.check()
}

impl Restore<'_> {
    /// Creates the closed database with its saved settings, except those of `CONFIG SET`.
    pub(super) async fn create(
        &self,
        task: &RestoreTask,
        intent: Option<RestoreIntent>,
        outcome: &mut RestoredSettings,
    ) -> Result<(), BackupError> {
        let settings = checked(task, 1, outcome)?;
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
    ///
    /// # Errors
    /// [`BackupError::Incomplete`] if one is missing that the database must get.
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
        if (task.must_match || database.never_opened) && !outcome.missing.is_empty() {
            let advice =
                if database.never_opened { "" } else { ". Name it with --db to restore it without them" };
            return Err(task.incomplete(format!("its settings: {}{advice}", outcome.missing.join("; "))));
        }
        if matches!(scope, SettingsScope::Database | SettingsScope::Cluster)
            && let Some(change) =
                checked(task, database.slots.shards().len(), outcome)?.alteration(id, database)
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
            outcome.pass_over("those of CONFIG SET", "the backup does not have them");
        }
        if saved.is_empty() {
            return Ok(());
        }
        let present = config::read(router, id).await?;
        for (name, value) in saved {
            let refusal = match present.get(name) {
                Some(there) if there == value => continue,
                _ if name == "maxmemory" || name == "maxdata" => {
                    let reason = "it describes the machines of the backup; CONFIG SET sets it";
                    outcome.pass_over(&format!("{name}={value}"), reason);
                    continue;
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
