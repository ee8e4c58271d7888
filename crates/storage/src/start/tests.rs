//! Tests starts on a simulated disk: a refusal changes nothing, a loss is refused, and a crash is not.

use std::{collections::BTreeMap, error::Error, path::PathBuf, sync::mpsc};

use bytes::Bytes;
use meridian_cipher::MasterKeys;
use meridian_rt::disk::SimDisk;

use super::*;
use crate::LogEntry;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;
type Image = BTreeMap<PathBuf, Vec<u8>>;

const DATA: &str = "/data";
const ENTRIES: u64 = 24;

fn path(name: &str) -> PathBuf {
    Path::new(DATA).join(name)
}

/// Starts with the master keys whose bytes all have these values.
fn start(disk: &SimDisk, masters: &[u8]) -> Result<(DataDir, Storage), OpenError> {
    let text: String = masters.iter().map(|byte| format!("{byte:02x}").repeat(32) + "\n").collect();
    let keys = Keyring::new(MasterKeys::parse(text.as_bytes()).ok());
    let inspection = Inspection::begin(disk.mount(), Path::new(DATA), Format::NEWEST, keys)?;
    let requires_head = inspection.identity().is_some();
    let options = StorageOptions {
        log: LogOptions { segment_bytes: 8 << 10, requires_head, ..LogOptions::default() },
        spool_bytes: 1 << 20,
        has_other_copies: Box::new(|_| false),
        is_placed: Box::new(|_| true),
    };
    inspection.verify(options)?.open()
}

fn entry(index: u64) -> LogEntry {
    LogEntry { index, term: 1, kind: 1, data: vec![index as u8; 1000].into() }
}

fn append(log: &Log, index: u64) -> Outcome {
    let (sender, receiver) = mpsc::channel();
    log.group(1).append(vec![entry(index)], Box::new(move |result| sender.send(result).unwrap()));
    Ok(receiver.recv()??)
}

fn entries(storage: &Storage) -> Vec<LogEntry> {
    storage.log.group(1).entries(0..u64::MAX, usize::MAX).unwrap()
}

fn image(disk: &SimDisk) -> Image {
    let disk = disk.mount();
    let mut files = Image::new();
    for folder in [DATA.into(), path(LOG_FOLDER), path(SNAPSHOTS_FOLDER), path(SPOOL_FOLDER)] {
        for name in crate::read_only::names(&*disk, &folder).unwrap() {
            let file = disk.open(&folder.join(&name), false).unwrap();
            let mut bytes = vec![0; file.len().unwrap() as usize];
            file.read_at(&mut bytes, 0).unwrap();
            files.insert(folder.join(name), bytes);
        }
    }
    files
}

fn disk_of(seed: u64, image: &Image) -> SimDisk {
    let disk = SimDisk::new(seed);
    let mount = disk.mount();
    for (path, bytes) in image {
        let folder = path.parent().unwrap();
        mount.create_dir_all(folder).unwrap();
        let file = mount.open(path, true).unwrap();
        file.write_at(bytes, 0).and_then(|()| file.sync()).and_then(|()| mount.sync_dir(folder)).unwrap();
    }
    disk
}

/// The files of a node with several segments and a snapshot, and with all that a start cleans up or creates: an older
/// and an unfinished snapshot, an unsynced spool file, and no lock file.
fn filled(masters: &[u8]) -> Image {
    let disk = SimDisk::new(1);
    let (mut directory, storage) = start(&disk, masters).unwrap();
    directory.claim(Identity { cluster: 1, node: 1 }).unwrap();
    (1..=ENTRIES).for_each(|index| append(&storage.log, index).unwrap());
    let mut snapshot = storage.snapshots.create(1, Bytes::new(), None).unwrap();
    snapshot.write(b"state").unwrap();
    snapshot.finish().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(storage.log.close()).unwrap();
    disk.kill();
    let mut files = image(&disk);
    files.retain(|path, _| !path.ends_with("lock") && !path.to_string_lossy().contains("spare"));
    let leftovers =
        ["snapshots/0000000001-0000000000000000.snapshot", "snapshots/0000000001-0.tmp", "spool/unsynced"];
    files.extend(leftovers.map(|name| (path(name), Vec::new())));
    files
}

fn segments(image: &Image) -> Vec<PathBuf> {
    image.keys().filter(|path| path.extension().is_some_and(|end| end == "log")).cloned().collect()
}

/// Starts on a copy of `files`. A refusal must have changed nothing, and a start must have all entries.
fn refusal(files: &Image, masters: &[u8]) -> Option<String> {
    let disk = disk_of(1, files);
    match start(&disk, masters) {
        Ok((_, storage)) => {
            assert!(entries(&storage).into_iter().eq((1..=ENTRIES).map(entry)), "entries are lost");
            None
        }
        Err(error) => {
            assert!(image(&disk) == *files, "the files have changed: {error}");
            Some(error.to_string())
        }
    }
}

#[test]
fn with_any_two_files_lost_or_damaged_a_node_has_all_entries_or_refuses_and_changes_nothing() {
    let harms: [fn(&mut Image, &PathBuf); 3] = [
        |files, path| drop(files.remove(path)),
        |files, path| files.get_mut(path).into_iter().for_each(|bytes| bytes.truncate(bytes.len() / 16)),
        |files, path| files.get_mut(path).into_iter().flatten().take(20).for_each(|byte| *byte = 0xa5),
    ];
    // A start with a new master key, like a first encryption, has the keys to write.
    for (before, now) in [(&[][..], &[][..]), (&[], &[1]), (&[1], &[2, 1])] {
        let whole = filled(before);
        assert!(segments(&whole).len() > 2 && refusal(&whole, now).is_none());
        let paths = whole.iter().filter(|(_, bytes)| !bytes.is_empty()).map(|(path, _)| path);
        let faults: Vec<_> = paths.flat_map(|path| harms.map(|harm| (harm, path))).collect();
        let mut refusals = 0;
        for (at, first) in faults.iter().enumerate() {
            for second in &faults[at..] {
                let mut files = whole.clone();
                for (harm, path) in [first, second].into_iter() {
                    harm(&mut files, path);
                }
                refusals += usize::from(refusal(&files, now).is_some());
            }
        }
        assert!(refusals > faults.len(), "{refusals}");
    }
}

#[test]
fn the_keys_of_another_node_are_refused_and_the_copy_survives() {
    let mut files = filled(&[1]);
    files.insert(path("keys"), filled(&[1]).remove(&path("keys")).unwrap());
    let error = refusal(&files, &[1]).unwrap();
    assert!(error.contains("has another key") && error.contains("`keys.copy` differ"), "{error}");
    files.remove(&path("keys"));
    assert_eq!(refusal(&files, &[1]), None);
}

#[test]
fn a_log_without_its_head_is_refused_until_it_is_accepted_once() {
    let mut files = filled(&[]);
    files.remove(&path("log/head"));
    assert!(refusal(&files, &[]).unwrap().contains("`accept`"));
    files.remove(segments(&files).last().unwrap());
    files.insert(path("log/head"), b"accept\n".to_vec());
    let disk = disk_of(1, &files);
    let kept = entries(&start(&disk, &[]).unwrap().1).len() as u64;
    assert!((1..ENTRIES).contains(&kept), "{kept}");
    disk.crash();
    let mut files = image(&disk);
    files.remove(&segments(&files)[0]);
    assert!(refusal(&files, &[]).unwrap().contains("the log is incomplete"));
}

#[test]
fn a_head_of_format_5_is_read() {
    let mut files = filled(&[]);
    files.get_mut(&path("log/head")).unwrap().truncate(36);
    assert_eq!(refusal(&files, &[]), None);
}

#[test]
fn a_head_that_cannot_be_written_stays_and_is_written_later() {
    let disk = disk_of(1, &filled(&[]));
    let (_directory, storage) = start(&disk, &[]).unwrap();
    let head = || image(&disk).remove(&path("log/head"));
    let before = head();
    disk.refuse(Some(&path("log/head")));
    (ENTRIES + 1..ENTRIES + 10).for_each(|index| append(&storage.log, index).unwrap());
    disk.refuse(None);
    // The bookkeeping of one append is done when the next is acknowledged.
    (ENTRIES + 10..ENTRIES + 12).for_each(|index| append(&storage.log, index).unwrap());
    disk.kill();
    assert!(head().is_some() && head() != before);
    assert_eq!(entries(&start(&disk, &[]).unwrap().1).len() as u64, ENTRIES + 11);
}

#[test]
fn a_directory_that_another_process_creates_during_the_checks_is_in_use() {
    let disk = SimDisk::new(1);
    let late =
        FoundDirectory::read(&ReadOnlyDisk::of(&disk.mount()), Path::new(DATA), Format::NEWEST).unwrap();
    assert!(disk.mount().list(Path::new(DATA)).is_err());
    drop(start(&disk, &[]).unwrap());
    assert!(matches!(late.open(disk.mount()), Err(OpenError::InUse { .. })));
}

#[test]
fn no_power_failure_from_the_first_start_on_causes_a_refusal() {
    for (masters, changes) in
        [&[][..], &[1]].into_iter().flat_map(|masters| (0..300).map(move |at| (masters, at)))
    {
        let disk = SimDisk::new(changes);
        let mut acknowledged = 0;
        let mut live = || -> Outcome {
            let (mut directory, storage) = start(&disk, masters)?;
            directory.claim(Identity { cluster: 1, node: 1 })?;
            let found = storage.log.group(1).state().last.map_or(0, |last| last.index);
            assert!(found >= acknowledged, "{changes}: {found} of {acknowledged} entries");
            for index in found + 1..found + 16 {
                append(&storage.log, index)?;
                acknowledged = index;
            }
            Ok(())
        };
        for allowed in [changes % 100, changes % 37] {
            disk.crash_after(allowed);
            let error = live().err();
            let refusal = error.as_ref().and_then(|error| error.downcast_ref::<OpenError>());
            assert!(matches!(refusal, None | Some(OpenError::Io { .. })), "{changes}: {error:?}");
            disk.crash();
        }
        live().unwrap_or_else(|error| panic!("{changes}: {error}"));
    }
}
