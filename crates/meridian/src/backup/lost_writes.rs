//! Finds the commands that bring back, from the archive, the writes that `meridian recover` has lost.
//!
//! The backup to start from is searched at the destination: a surviving node may not know the last ones, and the recovered
//! cluster makes a new one at once.

use std::time::Duration;

use meridian_admin::{ClusterClient, NodeClient};
use meridian_backup::{
    BackupError, BackupReporter, BackupState, BackupStore, ListedBackup, PointFinder, PointInTime,
    SavedDatabase, creation_name, format_time,
};
use meridian_proto::{admin::InspectRequest, convert::bytes_of_u128};
use meridian_rt::clock::wall_ms;
use meridian_topology::{ClusterId, ClusterMap, DatabaseId, ShardId};
use tokio::time::timeout;

use crate::shell::restore_command;
use crate::{cluster::target::RPC_TIMEOUT, failure::Failure, output};

/// How long the destination is searched, for all databases together.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one request to S3 is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The shards that a recovery may take back.
pub(crate) struct LostWrites {
    shards: Vec<ShardId>,
    /// The cluster time before the recovery, in Unix milliseconds. Earlier copies are of the lost history.
    before_ms: u64,
}

impl LostWrites {
    /// Call it before the recovery. This machine's clock stands in for a node that does not tell its time.
    pub(crate) async fn before(seed: &NodeClient, cluster: ClusterId, shards: Vec<ShardId>) -> LostWrites {
        let cluster = bytes_of_u128(cluster.0);
        let request = InspectRequest { cluster, step_ms: 1000, steps: 1, ..InspectRequest::default() };
        let answer = seed.call(RPC_TIMEOUT, request).await;
        LostWrites { shards, before_ms: answer.map_or_else(|_| wall_ms(), |answer| answer.now_ms) }
    }

    /// Prints a command for each archived database on the shards. `connection` has the flags that select the cluster. The
    /// recovery has succeeded, so a search that fails is only a warning.
    ///
    /// # Errors
    /// If standard output fails.
    pub(crate) async fn advise(&self, seed: &NodeClient, connection: &str) -> Result<(), Failure> {
        let found = timeout(SEARCH_TIMEOUT, Box::pin(self.commands(seed))).await;
        match found.unwrap_or_else(|_| Err(Failure::running("timed out"))) {
            Ok(commands) if commands.is_empty() => Ok(()),
            Ok(commands) => {
                let lines: String =
                    commands.iter().map(|command| format!("  {command}{connection}\n")).collect();
                output::print(&format!(
                    "\nThe archive may have writes that were lost. To add the keys that are absent now, run:\n{lines}To \
                     compare changed values too, write --as NAME instead of --missing.\n"
                ))
            }
            Err(failure) => {
                output::note(&format!(
                    "warning: the archive may have lost writes, but was not searched: {failure}. Where it can be read, run \
                     `meridian backup restore --db NAME --at {} --missing{connection}`, which names the end of the lost \
                     history if it is refused",
                    format_time(self.before_ms)
                ));
                Ok(())
            }
        }
    }

    async fn commands(&self, seed: &NodeClient) -> Result<Vec<String>, Failure> {
        let map = ClusterClient::from(seed.clone()).map().await?;
        let affected = map.databases.iter().filter(|(id, database)| {
            map.backups.databases.get(id).is_some_and(|record| record.is_archived)
                && database.slots.shards().iter().any(|shard| self.shards.contains(shard))
        });
        let Some(schedule) = map.backups.schedule.as_ref().filter(|schedule| schedule.archive_ms.is_some())
        else {
            return Ok(Vec::new());
        };
        let store = BackupStore::open(&schedule.destination, RETRY_TIMEOUT, BackupReporter::new(|_| ()))?;
        let finder = PointFinder::new(&store, store.list().await?);
        let listed = finder.listed();
        let mut commands = Vec::new();
        let affected = affected.map(|(id, database)| (*id, database.name.as_str()));
        for (id, name) in affected.chain(self.unknown(listed, &map)) {
            let base = self
                .last_base(listed, &map, id, name)
                .map(|(backup, saved)| (backup.to_owned(), saved.is_archived()));
            let created = || Some((creation_name(map.backups.databases.get(&id)?.base_ms()?, id.0), true));
            let is_new = map.backups.databases.get(&id).is_some_and(|record| record.creation.is_some());
            let Some((backup, is_archived)) = base.or_else(|| if is_new { created() } else { None }) else {
                output::note(&format!("the archive of {name} has no backup from before the recovery"));
                continue;
            };
            let end_ms = if is_archived {
                match finder.find(name, PointInTime::Latest, Some(&backup)).await {
                    Ok(point) if point.ends_with_drop() => continue,
                    Ok(point) => point.replayed_until_ms(),
                    // The recovered shard has begun another timeline.
                    Err(BackupError::Unrestorable { earlier_ms, .. }) => earlier_ms,
                    Err(error) => return Err(error.into()),
                }
            } else if map.databases.keys().all(|known| *known < id) {
                None
            } else {
                // The survivors know a later database, so they have seen this one, and its drop.
                continue;
            };
            let point = end_ms.map(|end_ms| format!(" --at {}", format_time(end_ms))).unwrap_or_default();
            let key = if schedule.key.is_some() { " --backup-key-file FILE" } else { "" };
            let into = match map.database_named(name) {
                Some((other, _)) if other != id => format!("--as {name}-lost"),
                _ => "--missing".to_owned(),
            };
            commands.push(format!(
                "{}{point} {into}{key}",
                restore_command(&schedule.destination, &backup, name)
            ));
        }
        Ok(commands)
    }

    /// The databases that the lost history had at its last backup, and that the survivors do not know.
    fn unknown<'l>(&self, listed: &'l [ListedBackup], map: &ClusterMap) -> Vec<(DatabaseId, &'l str)> {
        let cluster = map.cluster.to_string();
        let lost = listed.iter().filter_map(|backup| match &backup.state {
            BackupState::Complete(manifest) if manifest.cluster == cluster => {
                let time_ms = manifest.scheduled_ms.filter(|time_ms| *time_ms < self.before_ms)?;
                Some((time_ms, manifest.saved_cluster.as_ref()?))
            }
            _ => None,
        });
        let databases =
            lost.max_by_key(|(time_ms, _)| *time_ms).into_iter().flat_map(|(_, saved)| &saved.databases);
        let unknown =
            databases.filter(|(name, id)| map.database_named(name).is_none_or(|(known, _)| known.0 < **id));
        unknown.map(|(name, id)| (DatabaseId(*id), name.as_str())).collect()
    }

    /// The newest good copy of a database that the lost history continues, and the name of its backup.
    fn last_base<'l>(
        &self,
        listed: &'l [ListedBackup],
        map: &ClusterMap,
        id: DatabaseId,
        name: &str,
    ) -> Option<(&'l str, &'l SavedDatabase)> {
        let cluster = map.cluster.to_string();
        let copies = listed.iter().filter_map(|backup| match &backup.state {
            BackupState::Complete(manifest) if manifest.cluster == cluster => {
                let saved =
                    manifest.databases.iter().find(|saved| saved.id == Some(id.0) && saved.name == name)?;
                let is_tested = manifest.scheduled_ms.is_none() || saved.test_ms.is_some();
                (is_tested
                    && (saved.is_archived() || !map.databases.contains_key(&id))
                    && saved.flaw().is_none())
                .then_some((backup.name.as_str(), saved))
            }
            _ => None,
        });
        copies
            .filter(|(_, saved)| saved.log_time_ms() < self.before_ms)
            .max_by_key(|(_, saved)| saved.log_time_ms())
    }
}
