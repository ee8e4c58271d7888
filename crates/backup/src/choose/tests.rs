//! Tests of the choice among backups, on listings without files.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::*;
use crate::{BackupEvent, BackupReporter, SavedShard};

/// A good copy of the database with this id, whose log had this time.
fn copy(name: &str, id: u32, time_ms: u64) -> SavedDatabase {
    let shards = vec![SavedShard { time_ms, ..SavedShard::default() }];
    SavedDatabase {
        name: name.to_owned(),
        id: Some(id),
        shards,
        test_ms: Some(1),
        ..SavedDatabase::default()
    }
}

fn backup(cluster: &str, databases: &[SavedDatabase]) -> Manifest {
    Manifest { databases: databases.to_vec(), scheduled_ms: Some(1), ..Manifest::begin(cluster.to_owned()) }
}

fn with_map(manifest: Manifest, epoch: u64, databases: &[(&str, u32)]) -> Manifest {
    let mut saved = SavedCluster::default();
    saved.epoch = epoch;
    saved.databases = databases.iter().map(|(name, id)| ((*name).to_owned(), *id)).collect();
    Manifest { saved_cluster: Some(saved), ..manifest }
}

/// Runs `choose` on backups named `b0`, `b1` and so on. Returns its outcome or its error, followed by the notes.
fn said(
    manifests: &[Manifest],
    cluster: Option<&str>,
    choose: impl Fn(&BackupIndex<'_>) -> Result<String, BackupError>,
) -> String {
    let notes = Arc::new(Mutex::new(String::new()));
    let written = Arc::clone(&notes);
    let reporter = BackupReporter::new(move |event| {
        if let BackupEvent::Note(line) = event {
            *written.lock() += &format!(" | {line}");
        }
    });
    let store = BackupStore::open(".", Duration::ZERO, reporter).unwrap();
    let listed = manifests.iter().enumerate().map(|(number, manifest)| ListedBackup {
        name: format!("b{number}"),
        state: BackupState::Complete(manifest.clone()),
    });
    let outcome = BackupIndex::of(&store, listed.collect(), cluster).and_then(|index| choose(&index));
    outcome.unwrap_or_else(|error| format!("refused: {error}")) + notes.lock().as_str()
}

/// The copies of these databases, or of all without a name.
fn chosen(manifests: &[Manifest], cluster: Option<&str>, names: &[&str]) -> String {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    said(manifests, cluster, |index| {
        let backups = if names.is_empty() {
            let newest =
                index.cluster()?.databases.into_iter().map(|(_, _, copies)| Ok(copies?.swap_remove(0)));
            by_backup(newest.collect::<Result<_, BackupError>>()?)
        } else {
            index.choose(&names)?
        };
        let copies = backups.iter().flat_map(|backup| {
            backup.manifest.databases.iter().map(|saved| format!("{}/{}", backup.name, saved.name))
        });
        Ok(copies.collect::<Vec<_>>().join(" "))
    })
}

fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

#[test]
fn clusters_that_share_a_destination_are_listed_until_one_is_chosen() {
    let backups =
        [backup("aa", &[copy("shop", 1, 5), copy("only", 2, 5)]), backup("bb", &[copy("shop", 1, 6)])];
    assert_has(&chosen(&backups, None, &[]), &["refused", "--cluster", "aa (last backup b0", "bb (last"]);
    assert_has(&chosen(&backups, None, &["shop"]), &["refused", "b0 (cluster aa", "b1 (cluster bb"]);
    assert_eq!(chosen(&backups, None, &["only", "only"]), "b0/only");
    assert_eq!(chosen(&backups, Some("a"), &[]), "b0/shop b0/only");
    assert_has(&chosen(&backups, Some("c"), &[]), &["no backup of a cluster c", "aa", "bb"]);
}

#[test]
fn a_successor_of_the_same_name_never_wins_silently() {
    let first = SavedDatabase { uid: 7, ..copy("shop", 1, 5) };
    for successor in [copy("shop", 2, 6), SavedDatabase { uid: 8, ..copy("shop", 1, 6) }] {
        let backups = [backup("aa", std::slice::from_ref(&first)), backup("aa", &[successor])];
        assert_has(&chosen(&backups, None, &["shop"]), &["refused", "b0 (", "b1 ("]);
        assert_has(&chosen(&backups, None, &[]), &["b1/shop | warning", "b0 ("]);
    }
    let by_older_program = SavedDatabase { id: None, shards: Vec::new(), ..copy("shop", 0, 0) };
    assert_eq!(
        chosen(&[backup("aa", &[first]), backup("aa", &[by_older_program])], None, &["shop"]),
        "b1/shop"
    );
}

#[test]
fn each_database_comes_from_its_newest_good_copy() {
    let whole = backup("aa", &[copy("default", 0, 5), copy("shop", 1, 5)]);
    let lacking = Manifest { missing: vec!["shop".to_owned()], ..backup("aa", &[copy("default", 0, 6)]) };
    let untested = SavedDatabase { test_ms: None, ..copy("shop", 1, 6) };
    let diverged = SavedDatabase { diverged: true, ..copy("shop", 1, 6) };
    for (newer, reason) in [
        (lacking, "it has no copy"),
        (backup("aa", &[copy("default", 0, 6), untested]), "restore test"),
        (backup("aa", &[copy("default", 0, 6), diverged]), "diverged"),
    ] {
        assert_has(&chosen(std::slice::from_ref(&newer), None, &["shop"]), &["refused", "b0"]);
        assert_has(&chosen(&[whole.clone(), newer], None, &[]), &["b1/default b0/shop | warning", reason]);
    }
}

#[test]
fn a_name_from_a_clock_that_was_ahead_does_not_make_a_backup_the_newest() {
    let later = with_map(backup("aa", &[copy("shop", 1, 6), copy("new", 2, 6)]), 9, &[]);
    let backups = [later, with_map(backup("aa", &[copy("shop", 1, 5)]), 8, &[])];
    assert_eq!(chosen(&backups, None, &["shop"]), "b0/shop");
    assert_eq!(chosen(&backups, None, &[]), "b0/shop b0/new");
}

#[test]
fn a_cluster_has_the_databases_of_its_last_map() {
    let all = [copy("default", 0, 5), copy("shop", 1, 5), copy("gone", 2, 5), copy("again", 3, 5)];
    let map = [("default", 0), ("shop", 1), ("again", 4), ("new", 5)];
    let backups = [backup("aa", &all), with_map(backup("aa", &[copy("shop", 1, 6)]), 9, &map)];
    assert_has(&chosen(&backups, None, &[]), &["refused", "again has no copy"]);
    let text = said(&backups, None, |index| {
        let databases = index.cluster()?.databases.into_iter();
        let shown =
            databases.map(|(name, _, copies)| format!("{name}={}", copies.map_or(0, |copies| copies.len())));
        Ok(shown.collect::<Vec<_>>().join(" "))
    });
    assert_has(&text, &["default=1 shop=2 again=0 new=0 | ", "only with --db: gone"]);
}
