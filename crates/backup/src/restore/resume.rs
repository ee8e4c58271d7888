//! Decides from the marks in the cluster map which databases a repeated command leaves alone.
//!
//! Applications use a database as soon as it is open, so a command that has not ended never writes it a second time. Once it
//! has [ended](end_restore), the same command counts as a new one, because the keys may have been lost again.

use std::collections::BTreeSet;

use meridian_topology::{ClusterMap, DatabaseChange, RestoreMark, RestoreStage};
use sha2::{Digest, Sha256};

use super::RestoreOptions;
use crate::{BackupCluster, BackupError};

/// The [request](RestoreMark::request) of a command with these parts.
pub fn request_hash<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> u64 {
    let digest = parts.into_iter().fold(Sha256::new(), |hash, part| {
        hash.chain_update((part.len() as u64).to_le_bytes()).chain_update(part)
    });
    digest.finalize().first_chunk().copied().map_or(0, u64::from_le_bytes)
}

/// Those of a command's databases that an earlier run has restored, and that this one must not touch.
pub fn restored_earlier<'n>(
    map: &ClusterMap,
    options: &RestoreOptions,
    names: &[&'n str],
) -> BTreeSet<&'n str> {
    let is_done =
        |name: &&str| mark_of(map, options, name).is_some_and(|mark| mark.stage == RestoreStage::Done);
    names.iter().copied().filter(is_done).collect()
}

/// The [`RestoreMark::source_ms`] of an unfinished run of this command whose older data a repetition would have to keep.
///
/// That holds for a database that the run has finished. If the source `is_own`, it also holds for one that has stayed open,
/// because its later backups have the half restored keys. A restore after a new loss needs the newest data instead, and the
/// map cannot tell the two apart.
pub fn outdated_run_ms(
    map: &ClusterMap,
    options: &RestoreOptions,
    names: &[&str],
    is_own: bool,
) -> Option<u64> {
    let is_open = |name: &str| map.database_named(name).is_some_and(|(_, one)| !one.fence.is_closed());
    let begun_ms = |name: &&str| {
        let mark = mark_of(map, options, name)?;
        let is_kept = match mark.stage {
            RestoreStage::Done => true,
            RestoreStage::Overwriting => is_own && options.rename_to.is_none() && is_open(name),
            RestoreStage::Counting | RestoreStage::Filling | RestoreStage::Ended => false,
        };
        (is_kept && mark.source_ms < options.source_ms).then_some(mark.source_ms)
    };
    names.iter().filter_map(begun_ms).min()
}

fn mark_of(map: &ClusterMap, options: &RestoreOptions, name: &str) -> Option<RestoreMark> {
    map.database_named(name)?.1.restore.filter(|mark| mark.request == options.request)
}

/// Records that a command has restored all its databases.
///
/// # Errors
/// If the meta group is unavailable.
#[meridian_rt::boxed(?Send)]
pub async fn end_restore(cluster: &BackupCluster, request: u64) -> Result<(), BackupError> {
    cluster.admin.change_database(DatabaseChange::EndRestore(request)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use RestoreStage::{Done, Ended, Filling, Overwriting};
    use meridian_topology::{Database, DatabaseId, ShardId, SlotMap};

    use super::*;

    const NAMES: [&str; 2] = ["a", "b"];

    /// Each of two databases has a request, a time and a stage.
    fn map_with(marks: [(u64, u64, RestoreStage); 2]) -> ClusterMap {
        let mut map = ClusterMap::default();
        for (id, (name, (request, source_ms, stage))) in (1..).zip(NAMES.into_iter().zip(marks)) {
            let restore = Some(RestoreMark { request, source_ms, keys_hash: 0, stage, has_users: false });
            let database = Database { restore, ..Database::new(name, SlotMap::spread(&[ShardId(1)])) };
            map.databases.insert(DatabaseId(id), database.into());
        }
        map
    }

    fn options() -> RestoreOptions {
        RestoreOptions { request: 1, source_ms: 5, ..RestoreOptions::default() }
    }

    #[test]
    fn an_unfinished_command_skips_its_restored_databases_and_a_finished_one_is_new() {
        let skips = |marks| Vec::from_iter(restored_earlier(&map_with(marks), &options(), &NAMES)).concat();
        assert_eq!(skips([(1, 5, Done), (1, 5, Filling)]), "a");
        assert_eq!(skips([(2, 5, Done), (1, 5, Done)]), "b");
        assert_eq!(skips([(1, 4, Done), (1, 3, Ended)]), "a", "the source goes on");
        assert_eq!(skips([(1, 5, Done); 2]), "ab", "only the end is missing");
        assert_eq!(skips([(1, 5, Ended); 2]), "");
    }

    #[test]
    fn only_an_unfinished_run_of_the_same_command_with_older_data_is_outdated() {
        for is_own in [false, true] {
            let outdated = |marks| outdated_run_ms(&map_with(marks), &options(), &NAMES, is_own);
            assert_eq!(outdated([(1, 4, Done), (2, 3, Done)]), Some(4));
            assert_eq!(outdated([(1, 4, Overwriting), (1, 3, Ended)]), is_own.then_some(4));
            assert_eq!(outdated([(1, 5, Done), (1, 4, Filling)]), None);
        }
    }
}
