//! Finds the commands that bring back, from the archive, the writes that `meridian recover` has lost.

use std::time::Duration;

use meridian_backup::{BackupError, BackupReporter, BackupStore, PointInTime, RestorePoint, format_time};
use meridian_topology::{ClusterMap, ShardId};
use tokio::time::{Instant, timeout_at};

use super::shell::restore_command;

/// How long the destination is searched, for all databases together.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The advice for the databases on these shards. `map` is from before the recovery, and `connection` has the flags that
/// select the cluster. It is empty if none of them has an archive.
pub(crate) async fn advice(map: &ClusterMap, shards: &[ShardId], connection: &str) -> String {
    let Some(schedule) = &map.backups.schedule else { return String::new() };
    let store = BackupStore::open(&schedule.destination, SEARCH_TIMEOUT, BackupReporter::new(|_| ()));
    let key = if schedule.key.is_some() { " --backup-key-file FILE" } else { "" };
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let mut lines = String::new();
    for (id, record) in map.backups.databases.iter().filter(|(_, record)| record.is_archived) {
        let Some((database, base)) = map.databases.get(id).zip(record.tested.as_ref()) else { continue };
        if !database.slots.shards().iter().any(|shard| shards.contains(shard)) {
            continue;
        }
        let end = match &store {
            Ok(store) => timeout_at(deadline, end_ms(store, &database.name, &base.name))
                .await
                .unwrap_or_else(|_| Err("the destination does not answer".to_owned())),
            Err(error) => Err(error.to_string()),
        };
        let command = restore_command(&schedule.destination, &base.name, &database.name);
        let point = match end {
            Ok(Some(time_ms)) => format!(" --at {}", format_time(time_ms)),
            Ok(None) => String::new(),
            Err(reason) => {
                lines += &format!(
                    "  # The archive was not read ({reason}). If this is refused, use the time that it names:\n"
                );
                " --at latest".to_owned()
            }
        };
        lines += &format!("  {command}{point} --missing{key}{connection}\n");
    }
    if lines.is_empty() {
        return lines;
    }
    format!(
        "\nThe archive may have writes that were lost. To add the keys that are absent now, run:\n{lines}To compare changed \
         values too, write --as NAME instead of --missing.\n"
    )
}

/// The last time that the archive reaches from a backup of the lost history; `None` if it adds nothing to that backup.
async fn end_ms(store: &BackupStore, database: &str, backup: &str) -> Result<Option<u64>, String> {
    match RestorePoint::find(store, database, PointInTime::Latest, Some(backup)).await {
        Ok(point) => Ok(point.replayed_until_ms()),
        // The recovered shard has begun another timeline.
        Err(BackupError::Unrestorable { earlier_ms, .. }) => Ok(earlier_ms),
        Err(error) => Err(error.to_string()),
    }
}
