//! Reads and writes the replicated settings of `CONFIG SET`, which the shards hold and the cluster map does not.

use std::{collections::BTreeMap, sync::Arc};

use meridian_command::{
    EngineCommand,
    settings::{self, Settings},
    wire::{self, Replies},
};
use meridian_router::{AllShardsCall, Router, ShardCall};
use meridian_topology::{DatabaseId, Feature};

use crate::{BackupError, BackupStore};

/// The only setting of a database other than `default`. Its `maxmemory` and its policy follow from its limits.
pub(crate) const OWN_SETTING: &str = "notify-keyspace-events";

/// The settings for a manifest. `None` if the cluster's format is too old, or after a warning if no shard answers: the keys
/// are worth a backup without them.
pub(crate) async fn for_backup(
    store: &BackupStore,
    router: &Router,
    database: DatabaseId,
    name: &str,
) -> Option<BTreeMap<String, String>> {
    if !router.map().format.has(Feature::SavedConfig) {
        return None;
    }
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
    let table = router.table();
    let link = table.link(table.owners(database).next().ok_or(BackupError::DatabaseDropped)?);
    let call = ShardCall::of(database, EngineCommand::Settings, std::iter::empty()).logged(false);
    let replies = router.execute(link, call).await;
    let reply = replies.and_then(|replies| Ok(String::from_utf8_lossy(replies.first()?).into_owned()));
    changed(&reply.map_err(|error| BackupError::Shard(error.text().into_owned()))?, database)
}

fn changed(reply: &str, database: DatabaseId) -> Result<BTreeMap<String, String>, BackupError> {
    if !reply.starts_with('*') {
        return Err(BackupError::Shard(reply.trim_start_matches('-').trim_end().to_owned()));
    }
    // Names and values have no line breaks, so every second line of the array is one of them.
    let texts: Vec<&str> = reply.split("\r\n").skip(2).step_by(2).collect();
    let defaults = Settings::default();
    let is_changed = |pair: &&[&str]| {
        (database == DatabaseId::DEFAULT || pair[0] == OWN_SETTING)
            && settings::find(pair[0].as_bytes()).is_none_or(|setting| setting.text(&defaults) != pair[1])
    };
    let pairs = texts.chunks_exact(2).filter(is_changed);
    Ok(pairs.map(|pair| (pair[0].to_owned(), pair[1].to_owned())).collect())
}

/// Sets one setting on all shards of the database, or of the cluster for `default`. Returns the reason if they refuse it.
///
/// # Errors
/// If a shard does not answer.
pub async fn write(
    router: &Arc<Router>,
    database: DatabaseId,
    name: &str,
    value: &str,
) -> Result<Option<String>, BackupError> {
    let commands = wire::record(EngineCommand::Setting, &[name.as_bytes(), value.as_bytes()]);
    let everywhere = database == DatabaseId::DEFAULT;
    let call = AllShardsCall { database, everywhere, client: 0, count: 1, commands };
    let frames = Arc::clone(router).call_all(call).await;
    let frames = frames.map_err(|error| BackupError::Shard(error.text().into_owned()))?;
    let refusal =
        frames.iter().flat_map(|frames| Replies::new(frames)).find_map(|reply| reply.strip_prefix(b"-"));
    Ok(refusal.map(|text| String::from_utf8_lossy(text).trim_end().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_settings_of_the_database_itself_are_saved() {
        let words = ["maxmemory", "1024", "lfu-log-factor", "10", OWN_SETTING, "AK"];
        let reply = words
            .iter()
            .fold("*6\r\n".to_owned(), |reply, word| format!("{reply}${}\r\n{word}\r\n", word.len()));
        let names = |database| changed(&reply, database).unwrap().into_keys().collect::<Vec<_>>();
        assert_eq!(names(DatabaseId::DEFAULT), ["maxmemory", OWN_SETTING]);
        assert_eq!(names(DatabaseId(7)), [OWN_SETTING]);
        assert_eq!(changed("-ERR no\r\n", DatabaseId(7)).unwrap_err().to_string(), "ERR no");
    }
}
