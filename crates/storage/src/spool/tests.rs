use meridian_cipher::MasterKeys;
use meridian_rt::disk::SimDisk;

use super::*;

const SECRET: &str = "planted-secret";
const TIMELINE: u64 = 7;
const FOLDER: &str = "/data/spool";
/// Each file then takes a few payloads.
const BYTES_MAX: u64 = 8000;

fn start(disk: &SimDisk, has_key: bool) -> io::Result<(Spool, Keyring)> {
    let masters = if has_key { MasterKeys::parse("a".repeat(64).as_bytes()).ok() } else { None };
    let keys = Keyring::new(masters);
    let disk = disk.mount();
    for folder in ["/data/log", "/data/snapshots"] {
        disk.create_dir_all(Path::new(folder))?;
    }
    keys.unlock(disk.clone(), Path::new("/data")).map_err(io::Error::other)?;
    keys.activate()?;
    Ok((Spool::open(disk, Path::new(FOLDER), keys.clone(), BYTES_MAX, |group| group != 9)?, keys))
}

fn payload(index: u64) -> Vec<u8> {
    [&index.to_le_bytes(), SECRET.repeat(30).as_bytes()].concat()
}

fn append(spool: &Spool, group: u32, indexes: RangeInclusive<u64>) -> io::Result<()> {
    indexes.into_iter().try_for_each(|index| spool.append(group, TIMELINE, index..=index, payload(index)))
}

/// The log indexes that a group's files have, each with the right payload.
fn held(spool: &Spool, group: u32) -> Vec<u64> {
    let mut indexes: Vec<u64> = Vec::new();
    loop {
        let payloads = spool.read(group, TIMELINE, indexes.last().map_or(0, |last| last + 1)).unwrap();
        if payloads.is_empty() {
            return indexes;
        }
        for found in payloads {
            let index = u64::from_le_bytes(*found.first_chunk().unwrap());
            assert_eq!(found, payload(index));
            indexes.push(index);
        }
    }
}

fn files(disk: &SimDisk) -> Vec<(PathBuf, Vec<u8>)> {
    let disk = disk.mount();
    let read = |name: String| {
        let path = Path::new(FOLDER).join(name);
        let file = disk.open(&path, false).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(&mut bytes, 0).unwrap();
        (path, bytes)
    };
    disk.list(Path::new(FOLDER)).unwrap().into_iter().map(read).collect()
}

fn shows_secret(disk: &SimDisk) -> bool {
    files(disk).iter().any(|(_, bytes)| bytes.windows(SECRET.len()).any(|text| text == SECRET.as_bytes()))
}

#[test]
fn synced_payloads_survive_a_power_failure_at_every_write_and_a_replay_adds_the_rest() {
    for changes in 0.. {
        let disk = SimDisk::new(changes);
        let has_key = changes % 2 == 1;
        let mut synced = 0;
        let (spool, _) = start(&disk, has_key).unwrap();
        disk.crash_after(changes);
        let outcome = [1..=6, 7..=8, 9..=14].into_iter().try_for_each(|indexes| {
            append(&spool, 1, indexes.clone())?;
            spool.sync(1).map(|()| synced = *indexes.end())
        });
        disk.crash();
        let (spool, _) = start(&disk, has_key).unwrap();
        append(&spool, 1, synced + 1..=15).unwrap();
        assert_eq!(held(&spool, 1), Vec::from_iter(1..=15), "after {changes} changes");
        if outcome.is_ok() {
            return assert!(changes > 20);
        }
    }
}

#[test]
fn a_rotation_keeps_every_payload_when_the_power_fails_at_any_write() {
    for changes in 0.. {
        let disk = SimDisk::new(changes);
        let (spool, _) = start(&disk, false).unwrap();
        append(&spool, 1, 1..=8).and_then(|()| spool.sync(1)).unwrap();
        assert!(shows_secret(&disk));
        disk.kill();
        let (spool, keys) = start(&disk, true).unwrap();
        append(&spool, 1, 9..=9).and_then(|()| spool.sync(1)).and_then(|()| keys.rotate()).unwrap();
        keys.release().unwrap();
        assert_eq!(keys.state().older, [PLAIN, 1].into(), "the spool's files keep their keys in use");
        disk.crash_after(changes);
        let outcome = spool.rewrite_older().and_then(|()| keys.release());
        disk.crash();
        let (spool, keys) = start(&disk, true).unwrap();
        spool.rewrite_older().and_then(|()| keys.release()).unwrap();
        assert_eq!(held(&spool, 1), Vec::from_iter(1..=9), "after {changes} changes");
        assert!(keys.state().older.is_empty() && !shows_secret(&disk));
        if outcome.is_ok() {
            return assert!(changes > 8);
        }
    }
}

#[test]
fn the_largest_group_loses_its_oldest_payloads_at_the_limit() {
    let disk = SimDisk::new(0);
    let (spool, _) = start(&disk, false).unwrap();
    append(&spool, 1, 1..=2).and_then(|()| append(&spool, 2, 1..=40)).unwrap();
    let kept = held(&spool, 2);
    assert!(kept.len() > 8 && kept[0] > 20 && kept.iter().copied().eq(kept[0]..=40), "{kept:?}");
    assert_eq!(held(&spool, 1), [1, 2]);
    let on_disk: usize = files(&disk).iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(
        spool.bytes() == on_disk as u64 && spool.bytes() <= BYTES_MAX && spool.dropped_bytes() > BYTES_MAX
    );

    spool.trim(2, TIMELINE, 39).unwrap();
    assert!(held(&spool, 2).len() < 6 && held(&spool, 2).ends_with(&[40]));
    spool.trim(2, TIMELINE + 1, 0).and_then(|()| spool.remove_group(1)).unwrap();
    append(&spool, 9, 1..=1).and_then(|()| spool.sync(9)).unwrap();
    assert_eq!(files(&disk).len(), 1);
    disk.kill();
    assert_eq!((start(&disk, false).unwrap().0.bytes(), files(&disk).len()), (0, 0), "group 9 is not wanted");
}

#[test]
fn damage_and_a_full_disk_cost_only_their_own_payloads() {
    let disk = SimDisk::new(0);
    let (spool, _) = start(&disk, false).unwrap();
    for index in 1..=3 {
        append(&spool, 1, 2 * index - 1..=2 * index).and_then(|()| spool.sync(1)).unwrap();
    }
    let files = files(&disk);
    let open = |number: usize| disk.mount().open(&files[number].0, false).unwrap();
    open(0).write_at(b"x", 100).unwrap();
    // The cut falls between two chunks.
    open(1).set_len((40 + 16 + payload(3).len()) as u64).unwrap();
    disk.set_capacity(Some(0));
    assert!(append(&spool, 1, 7..=7).is_err());
    disk.set_capacity(None);
    append(&spool, 1, 8..=8).unwrap();
    assert_eq!(held(&spool, 1), [5, 6, 8]);
}

#[test]
fn an_inserted_payload_fills_a_hole_at_the_cost_of_the_largest_group() {
    let disk = SimDisk::new(1);
    let (spool, _) = start(&disk, true).unwrap();
    append(&spool, 1, 4..=5).unwrap();
    for index in [2, 3, 3, 4] {
        assert!(spool.insert(1, TIMELINE, index..=index, payload(index)).unwrap());
    }
    assert!(!spool.insert(1, TIMELINE, 1..=1, vec![0; BYTES_MAX as usize]).unwrap());
    append(&spool, 2, 1..=100).unwrap();
    let dropped_bytes = spool.dropped_bytes();
    assert!((1..=6).all(|index| spool.insert(index + 2, TIMELINE, 1..=1, payload(1)).unwrap()));
    assert!(spool.dropped_bytes() > dropped_bytes);
    assert_eq!(spool.ranges(1, TIMELINE), [2..=2, 3..=3, 4..=5]);
    assert_eq!(held(&spool, 1), [2, 3, 4, 5]);
}

#[test]
fn a_failed_sync_of_the_folder_is_retried() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let (spool, _) = start(&disk, false).unwrap();
        append(&spool, 1, 1..=2).unwrap();
        disk.refuse(Some(Path::new(FOLDER)));
        spool.sync(1).unwrap_err();
        spool.sync(1).unwrap_err();
        disk.refuse(None);
        spool.sync(1).unwrap();
        disk.crash();
        assert_eq!(held(&start(&disk, false).unwrap().0, 1), [1, 2], "seed {seed}");
    }
}
