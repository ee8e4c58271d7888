//! Reads and writes the replicated settings of `CONFIG SET`, which the shards hold and the cluster map does not.

use std::{collections::BTreeMap, sync::Arc};

use meridian_command::{
    EngineCommand,
    settings::{self, Settings},
    wire,
};
use meridian_router::{Router, SettingValues};
use meridian_topology::DatabaseId;

use crate::{BackupError, BackupStore};

/// The only setting of a database other than `default`. Its `maxmemory` and its policy follow from its limits.
pub(crate) const OWN_SETTING: &str = "notify-keyspace-events";

/// The settings for a manifest. `None`, after a warning, if no shard answers: the keys are worth a backup without them.
pub(crate) async fn for_backup(
    store: &BackupStore,
    router: &Router,
    database: DatabaseId,
    name: &str,
) -> Option<BTreeMap<String, String>> {
    let warn = |error: &BackupError| {
        store
            .reporter
            .note(&format!("warning: the backup lacks the settings of {name} from CONFIG SET: {error}"));
    };
    read(router, database).await.inspect_err(warn).ok()
}

/// The settings of a database that differ from their defaults.
pub(crate) async fn read(
    router: &Router,
    database: DatabaseId,
) -> Result<BTreeMap<String, String>, BackupError> {
    router.table().owners(database).next().ok_or(BackupError::DatabaseDropped)?;
    let values = router.settings(database).await;
    Ok(changed(values.map_err(|error| BackupError::Shard(error.text().into_owned()))?, database))
}

fn changed(values: SettingValues, database: DatabaseId) -> BTreeMap<String, String> {
    let defaults = Settings::default();
    let is_changed = |(name, value): &(String, String)| {
        (database == DatabaseId::DEFAULT || name == OWN_SETTING)
            && settings::find(name.as_bytes()).is_none_or(|setting| setting.text(&defaults) != *value)
    };
    values.into_iter().filter(is_changed).collect()
}

/// Sets one setting on all shards of the database, or of the cluster for `default`. Returns the reason if they refuse it.
///
/// # Errors
/// If a shard does not answer.
pub(crate) async fn write(
    router: &Arc<Router>,
    database: DatabaseId,
    name: &str,
    value: &str,
) -> Result<Option<String>, BackupError> {
    let commands = wire::record(EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()]);
    let refusal = router.change_settings(database, commands).await;
    let refusal = refusal.map_err(|error| BackupError::Shard(error.text().into_owned()))?;
    Ok(refusal.map(|error| error.text().trim_end().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_settings_of_the_database_itself_are_saved() {
        let values = [("maxmemory", "1024"), ("lfu-log-factor", "10"), (OWN_SETTING, "AK")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let names = |database| changed(values.to_vec(), database).into_keys().collect::<Vec<_>>();
        assert_eq!(names(DatabaseId::DEFAULT), ["maxmemory", OWN_SETTING]);
        assert_eq!(names(DatabaseId(7)), [OWN_SETTING]);
    }
}
