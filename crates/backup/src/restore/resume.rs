//! Decides from the marks in the cluster map which databases a repeated command leaves alone.
//!
//! Applications use a database as soon as it is open, so a command that has not ended never writes it a second time. Once it
//! has [ended](end_restore), the same command counts as a new one, unless it would only be refused.

use std::collections::BTreeSet;

use meridian_topology::{ClusterMap, DatabaseChange, ExistingKeys, Feature, RestoreMark, RestoreStage};
use meridian_transfer::count_keys;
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

/// How far earlier runs of a command have come.
#[derive(Debug, PartialEq, Eq)]
enum Progress<'n> {
    /// These databases need no further work, and the others do.
    Resumed(BTreeSet<&'n str>),
    /// All databases were restored from the same data, and the command may not change a database with keys.
    Finished,
}

fn progress<'n>(map: &ClusterMap, options: &RestoreOptions, names: &[&'n str]) -> Progress<'n> {
    let mark_of =
        |name: &str| map.database_named(name)?.1.restore.filter(|mark| mark.request == options.request);
    let has_ended =
        |mark: RestoreMark| mark.stage == RestoreStage::Ended && mark.source_ms == options.source_ms;
    let adds_nothing = options.existing == ExistingKeys::Refuse && !options.users;
    if adds_nothing && names.iter().all(|name| mark_of(name).is_some_and(has_ended)) {
        return Progress::Finished;
    }
    let is_done = |name: &&str| mark_of(name).is_some_and(|mark| mark.stage == RestoreStage::Done);
    Progress::Resumed(names.iter().copied().filter(is_done).collect())
}

/// The [`RestoreMark::source_ms`] with which an earlier run has begun this command, unless that has ended.
pub fn begun_source_ms(map: &ClusterMap, request: u64) -> Option<u64> {
    let marks =
        map.databases.values().filter(|database| !database.dropped).filter_map(|database| database.restore);
    marks
        .filter(|mark| mark.request == request && mark.stage != RestoreStage::Ended)
        .map(|mark| mark.source_ms)
        .min()
}

/// Records that a command has restored all its databases.
///
/// # Errors
/// If the meta group is unavailable.
#[meridian_rt::boxed(?Send)]
pub async fn end_restore(cluster: &BackupCluster, request: u64) -> Result<(), BackupError> {
    if cluster.router.map().format.has(Feature::RestoreMarks) {
        cluster.admin.change_database(DatabaseChange::EndRestore(request)).await?;
    }
    Ok(())
}

/// Those of a command's databases that an earlier run has restored, and that this one must not touch. With `refills`, a finished
/// command begins anew if all of them have been emptied since.
///
/// # Errors
/// If the cluster is unavailable.
#[meridian_rt::boxed(?Send)]
pub async fn restored_earlier(
    cluster: &BackupCluster,
    options: &RestoreOptions,
    names: &[&str],
    refills: bool,
) -> Result<BTreeSet<String>, BackupError> {
    let map = cluster.admin.map().await?;
    let skipped = match progress(&map, options, names) {
        Progress::Resumed(done) => done,
        Progress::Finished => {
            let mut is_used = !refills;
            for (id, _) in names.iter().filter_map(|name| map.database_named(name)) {
                if !is_used {
                    let keys = count_keys(&cluster.router, id).await;
                    is_used = keys.map_err(|error| BackupError::Shard(error.to_string()))? > 0;
                }
            }
            names.iter().copied().filter(|_| is_used).collect()
        }
    };
    Ok(skipped.into_iter().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use meridian_topology::{Database, DatabaseId, ShardId, SlotMap};

    use super::*;

    /// The progress of request 1 with the source's time 5. Each of two databases has a request, a time and a stage.
    fn judged(existing: ExistingKeys, marks: [(u64, u64, RestoreStage); 2]) -> Progress<'static> {
        let mut map = ClusterMap::default();
        for (id, (name, (request, source_ms, stage))) in (1..).zip(["a", "b"].into_iter().zip(marks)) {
            let restore = Some(RestoreMark { request, source_ms, stage, has_users: false });
            let database = Database { restore, ..Database::new(name, SlotMap::spread(&[ShardId(1)])) };
            map.databases.insert(DatabaseId(id), database.into());
        }
        progress(
            &map,
            &RestoreOptions { existing, request: 1, source_ms: 5, ..RestoreOptions::default() },
            &["a", "b"],
        )
    }

    #[test]
    fn an_unfinished_command_skips_its_restored_databases_and_a_finished_one_is_new() {
        use ExistingKeys::{Refuse, Replace};
        use RestoreStage::{Done, Ended, Filling};
        let skips = |names: &[&'static str]| Progress::Resumed(names.iter().copied().collect());
        for existing in [Refuse, Replace] {
            assert_eq!(judged(existing, [(1, 5, Done), (1, 5, Filling)]), skips(&["a"]));
            assert_eq!(judged(existing, [(2, 5, Done), (1, 5, Done)]), skips(&["b"]));
            assert_eq!(judged(existing, [(1, 4, Done), (1, 3, Ended)]), skips(&["a"]), "the source goes on");
            assert_eq!(judged(existing, [(1, 5, Done); 2]), skips(&["a", "b"]), "only the end is missing");
            assert_eq!(judged(existing, [(1, 4, Ended); 2]), skips(&[]));
        }
        assert_eq!(judged(Refuse, [(1, 5, Ended); 2]), Progress::Finished);
        assert_eq!(judged(Replace, [(1, 5, Ended); 2]), skips(&[]));
    }
}
