//! One model judges both trees. The real one also gets power cuts, damage and a full disk.

use std::{fs, process::Command};

use meridian_cipher::MasterKeys;
use meridian_rt::disk::{RealDisk, SimDisk};
use meridian_testkit::{PowerCuts, Tmpfs};
use meridian_topology::{RowRange, Slot};

use super::*;

type Model = BTreeMap<RowKey, Vec<u8>>;

fn below(limit: u64) -> u64 {
    random::next_u64() % limit
}

fn folder(disk: Arc<dyn Disk>, data: &Path, is_encrypted: bool) -> Arc<TreeFolder> {
    let keys = Keyring::new(is_encrypted.then(|| MasterKeys::parse(&[b'a'; 64]).unwrap()));
    disk.create_dir_all(data).unwrap();
    keys.unlock(Arc::clone(&disk), data).unwrap();
    keys.activate().unwrap();
    TreeFolder::new(disk, data.join("trees"), keys)
}

fn real_folder(data: &Path) -> Arc<TreeFolder> {
    folder(Arc::new(RealDisk), data, false)
}

fn open(folder: &Arc<TreeFolder>) -> io::Result<Tree> {
    Tree::open(folder, folder.trees_of(1)?.pop().ok_or(io::ErrorKind::NotFound)?, Health::default())
}

fn random_key(spaces: &[u64]) -> RowKey {
    RowKey {
        space: spaces[below(spaces.len() as u64) as usize],
        kind: below(2) as u8,
        time_ms: below(2) * 255,
        slot: Slot::new([0, 255, 256, 16383][below(4) as usize]),
        hash: [1, 2, 3, 255, 256, u32::MAX][below(6) as usize],
        digest: u128::from(below(2)) << 100,
    }
}

/// Random changes, which are applied to the model.
fn random_rows(model: &mut Model, spaces: &[u64], count: u64) -> Vec<RowChange> {
    let value = || random::next_u64().to_le_bytes().repeat([0, 1, 9, 700][below(4) as usize]);
    let rows: BTreeMap<_, _> = (0..count).map(|_| (random_key(spaces), (below(3) > 0).then(value))).collect();
    for (key, value) in &rows {
        match value {
            Some(value) => model.insert(*key, value.clone()),
            None => model.remove(key),
        };
    }
    rows.into_iter().collect()
}

fn all_rows(view: &dyn Rows) -> io::Result<Model> {
    view.range(&RowKey::default(), RowRange::Tree).collect()
}

/// Checks a view in the spaces that are alive in it.
fn assert_shows(view: &dyn Rows, model: &Model, spaces: &[u64]) {
    let mut rows = all_rows(view).unwrap();
    rows.retain(|key, _| spaces.contains(&key.space));
    assert!(rows == *model);
    for _ in 0..10 {
        let key = random_key(spaces);
        assert!(view.get(&key).unwrap().as_ref() == model.get(&key));
        for (first, range) in [(key, RowRange::Slot), (RowKey { slot: None, ..key }, RowRange::Kind)] {
            let mut found: Vec<RowKey> = view.range(&first, range).map(|row| row.unwrap().0).collect();
            assert!(found.is_sorted_by_key(|key| key.time_ms));
            if range == RowRange::Kind {
                found.sort();
            }
            let wanted =
                model.range(first..).map(|(key, _)| *key).take_while(|key| range.includes(&first, key));
            assert_eq!(found, wanted.collect::<Vec<_>>());
        }
    }
}

fn follow_the_model(folder: &Arc<TreeFolder>) {
    let mut tree = Tree::create(folder, 1, Health::default()).unwrap();
    let mut model = Model::new();
    let mut spaces = vec![1, 2, 255];
    let mut views = Vec::new();
    for step in 0..150 {
        match below(12) {
            0 | 1 => while tree.merge().unwrap() && below(4) > 0 {},
            2 => {
                let dead = std::mem::replace(&mut spaces[below(3) as usize], 256 + step);
                model.retain(|key, _| key.space != dead);
                // As in a checkpoint, a commit comes between the end of a space and its deletion.
                tree.commit(Vec::new()).unwrap();
                tree.drop_other_spaces(&spaces.iter().map(|space| (*space, 0)).collect()).unwrap();
            }
            3 => {
                drop(tree);
                tree = open(folder).unwrap();
            }
            4 => views.push((tree.view().unwrap(), model.clone(), spaces.clone())),
            5 => tree.commit(random_rows(&mut model, &spaces[..1], 30)).unwrap(),
            _ => tree.commit(random_rows(&mut model, &spaces, below(60))).unwrap(),
        }
        assert_shows(&*tree.view().unwrap(), &model, &spaces);
    }
    folder.remove(&tree.name).unwrap();
    assert!(folder.trees_of(1).unwrap().is_empty());
    for (view, model, spaces) in views {
        assert_shows(&*view, &model, &spaces);
    }
}

#[test]
fn both_trees_and_their_old_views_follow_the_model() {
    for seed in meridian_testkit::seeds().unwrap_or(0..4) {
        let data = tempfile::tempdir().unwrap();
        for disk in [SimDisk::new(seed).mount(), Arc::new(RealDisk)] {
            random::reseed(seed);
            follow_the_model(&folder(disk, data.path(), seed % 2 == 1));
        }
    }
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn bytes_in(folder: &Path) -> u64 {
    files(folder).iter().map(|path| path.metadata().unwrap().len()).sum()
}

#[test]
fn three_hundred_commits_without_a_merge_leave_a_tree_that_opens() {
    random::reseed(1);
    let data = tempfile::tempdir().unwrap();
    let folder = real_folder(data.path());
    let mut tree = Tree::create(&folder, 1, Health::default()).unwrap();
    let mut model = Model::new();
    for _ in 0..300 {
        tree.commit(random_rows(&mut model, &[1], 20)).unwrap();
        assert!(files(data.path()).len() < lsm::RUNS_MAX + 10);
    }
    drop(tree);
    assert_shows(&*open(&folder).unwrap().view().unwrap(), &model, &[1]);
}

#[test]
fn a_view_keeps_only_its_own_files_and_a_dead_space_frees_its_disk() {
    random::reseed(1);
    let data = tempfile::tempdir().unwrap();
    let mut tree = Tree::create(&real_folder(data.path()), 1, Health::default()).unwrap();
    let mut model = Model::new();
    tree.commit(random_rows(&mut model, &[1], 1000)).unwrap();
    let view = tree.view().unwrap();
    let first = bytes_in(data.path());
    for _ in 0..40 {
        tree.commit(random_rows(&mut model, &[1], 1000)).unwrap();
        while tree.merge().unwrap() {}
    }
    assert!(bytes_in(data.path()) < 10 * first);
    drop(view);
    tree.drop_other_spaces(&BTreeMap::new()).unwrap();
    assert!(bytes_in(data.path()) < 2000);
}

#[test]
fn damage_in_any_file_is_an_error_or_harmless() {
    random::reseed(1);
    let data = tempfile::tempdir().unwrap();
    let folder = real_folder(data.path());
    let mut tree = Tree::create(&folder, 1, Health::default()).unwrap();
    let mut model = Model::new();
    for _ in 0..3 {
        tree.commit(random_rows(&mut model, &[1], 8)).unwrap();
    }
    drop(tree);
    let paths = files(data.path());
    let mut refused = 0;
    for path in &paths {
        let original = fs::read(path).unwrap();
        // The end of a table has its index, its filter and their places.
        let offsets = (0..original.len()).filter(|at| at % 97 == 0 || at + 1200 > original.len());
        let flipped = offsets.map(|at| {
            let mut bytes = original.clone();
            bytes[at] ^= 1 << (at % 8);
            Some(bytes)
        });
        let cut = [0, original.len() / 2].map(|length| Some(original[..length].to_vec()));
        for damaged in flipped.chain(cut).chain([None]) {
            damaged.map_or_else(|| fs::remove_file(path), |bytes| fs::write(path, bytes)).unwrap();
            // A new folder has an empty block cache.
            let read = open(&real_folder(data.path())).and_then(|mut tree| {
                let view = tree.view()?;
                for (key, value) in &model {
                    assert!(view.get(key)?.as_ref() == Some(value), "{}", path.display());
                }
                all_rows(&*view)
            });
            match read {
                Ok(rows) => assert!(rows == model, "{}", path.display()),
                Err(error) => {
                    let is_lost = error.kind() == io::ErrorKind::NotFound && !path.exists();
                    assert!(
                        error.kind() == io::ErrorKind::InvalidData || is_lost,
                        "{}: {error}",
                        path.display()
                    );
                    refused += 1;
                }
            }
            fs::write(path, &original).unwrap();
            assert_eq!(files(data.path()).len(), paths.len(), "a refusal deletes nothing");
        }
    }
    assert!(paths.len() >= 5 && refused > 1000, "{refused} in {paths:?}");
}

#[test]
fn a_full_disk_loses_nothing_and_keeps_no_remains() {
    random::reseed(1);
    let data = tempfile::tempdir().unwrap();
    let Some(disk) = Tmpfs::mount(&data.path().join("disk"), 600 << 10).unwrap() else { return };
    let folder = real_folder(disk.path());
    let mut tree = Tree::create(&folder, 1, Health::default()).unwrap();
    let mut model = Model::new();
    let mut failures = [0; 2];
    for _ in 0..60 {
        let mut next = model.clone();
        let before = tree.view().unwrap();
        match tree.commit(random_rows(&mut next, &[1, 2], 40)) {
            Ok(()) => model = next,
            Err(error) => {
                assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
                assert_shows(&*before, &model, &[1, 2]);
                failures[0] += 1;
            }
        }
        failures[1] += usize::from(tree.merge().is_err());
        assert_shows(&*tree.view().unwrap(), &model, &[1, 2]);
        drop(before);
        assert!(bytes_in(disk.path()) < tree.bytes().unwrap() * 11 / 10 + 20_000);
    }
    assert!(failures[0] > 0 && failures[1] > 0 && tree.health.failure().is_none(), "{failures:?}");
    disk.resize(8 << 20).unwrap();
    tree.commit(random_rows(&mut model, &[1, 2], 40)).unwrap();
    while tree.merge().unwrap() {}
    drop(tree);
    assert_shows(&*open(&folder).unwrap().view().unwrap(), &model, &[1, 2]);
}

#[test]
fn a_power_cut_at_any_sync_keeps_every_acknowledged_commit() {
    random::reseed(1);
    let mut states = vec![Model::new()];
    let mut commits = Vec::new();
    for _ in 0..10 {
        let mut model = states[states.len() - 1].clone();
        commits.push(random_rows(&mut model, &[1, 2], 20));
        states.push(model);
    }
    if let Some(root) = PowerCuts::root() {
        let mut tree = Tree::create(&real_folder(&root), 1, Health::default()).unwrap();
        PowerCuts::acknowledge().unwrap();
        for rows in commits {
            tree.commit(rows).unwrap();
            PowerCuts::acknowledge().unwrap();
            while tree.merge().unwrap() {}
        }
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let cuts = PowerCuts::new(data.path()).unwrap();
    let mut this_test = Command::new(std::env::current_exe().unwrap());
    let output = this_test.arg("a_power_cut_at_any_sync").envs(cuts.environment()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let checked = cuts.check_each(|image, acknowledged| {
        let Some(commits) = acknowledged.checked_sub(1) else { return Ok(()) };
        let mut tree = open(&real_folder(image))?;
        let mut rows = all_rows(&*tree.view()?)?;
        assert!(states[commits..].iter().take(2).any(|state| *state == rows), "after {commits} commits");
        tree.commit(random_rows(&mut rows, &[1, 2], 20))?;
        assert!(all_rows(&*tree.view()?)? == rows);
        Ok(())
    });
    assert!(checked.unwrap() > 200);
}

#[test]
fn an_encrypted_tree_shows_no_value_no_slot_and_no_hash() {
    let data = tempfile::tempdir().unwrap();
    let folder = folder(Arc::new(RealDisk), data.path(), true);
    let [mut one, other] = [1, 2].map(|group| Tree::create(&folder, group, Health::default()).unwrap());
    let keys: Vec<_> =
        Slot::all().map(|slot| RowKey { space: 1, slot: Some(slot), ..RowKey::default() }).collect();
    one.commit(keys.iter().map(|key| (*key, Some(b"planted".to_vec()))).collect()).unwrap();
    for path in files(data.path()) {
        assert!(!fs::read(path).unwrap().windows(7).any(|bytes| bytes == b"planted"));
    }
    let stored = |tree: &Tree, key| tree.codec.encode_key(key);
    let is_alike = |key| stored(&one, key)[..19] == stored(&other, key)[..19];
    assert!(keys.iter().filter(|key| is_alike(key)).count() < 20);
    for key in &keys {
        let [low, high] = [0xA1B2_C3D4, 0xA1B2_C3D5].map(|hash| RowKey { hash, ..*key });
        let bytes = one.codec.encode_key(&low);
        assert!(bytes < one.codec.encode_key(&high));
        assert!(!bytes.windows(4).any(|bytes| bytes == low.hash.to_be_bytes()));
        for key in [*key, low, RowKey { hash: u32::MAX, ..*key }] {
            assert_eq!(one.codec.decode_key(&one.codec.encode_key(&key)).unwrap(), key);
        }
    }
    let value = one.backend.as_ref().unwrap().view().get(&stored(&one, &keys[0])).unwrap().unwrap();
    assert!(one.codec.decode_value(&stored(&one, &keys[1]), value).is_err(), "a value is bound to its key");
}
