//! Tests encryption of a whole data directory on a simulated disk. The log's writer panics if it repeats a nonce.

use std::{collections::BTreeMap, error::Error, path::Path, path::PathBuf, sync::mpsc};

use bytes::Bytes;
use meridian_cipher::MasterKeys;
use meridian_rt::disk::SimDisk;

use super::*;
use crate::{LogEntry, LogOptions, LogPosition, PLAIN, SyncCallback};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const SECRET: &str = "planted-secret";
/// The group whose entries are purged, the one that is idle, and the one that is written to during a rotation.
const PURGED: u32 = 1;
const IDLE: u32 = 2;
const BUSY: u32 = 3;

/// The master keys whose bytes all have these values.
fn masters(keys: &[u8]) -> Option<MasterKeys> {
    let text: String = keys.iter().map(|byte| format!("{byte:02x}").repeat(32) + "\n").collect();
    MasterKeys::parse(text.as_bytes()).ok()
}

fn secret(number: u64, repeats: usize) -> Bytes {
    format!("{SECRET} {number} ").repeat(repeats).into()
}

fn entry(index: u64) -> LogEntry {
    // One payload is large enough to be shared with the caller.
    LogEntry { index, term: 1, kind: 1, data: secret(index, if index == 30 { 2000 } else { index as usize }) }
}

fn wait(start: impl FnOnce(SyncCallback)) -> Outcome {
    let (sender, receiver) = mpsc::channel();
    start(Box::new(move |result| sender.send(result).unwrap()));
    Ok(receiver.recv().expect("the log's writer has not panicked")?)
}

struct Node {
    keys: Keyring,
    log: Log,
    snapshots: Snapshots,
}

impl Node {
    fn start(disk: &SimDisk, master_keys: &[u8]) -> Outcome<Node> {
        let keys = Keyring::new(masters(master_keys));
        let disk = disk.mount();
        let data = Path::new("/data");
        let requires_head = disk.list(&data.join("log")).is_ok_and(|names| !names.is_empty());
        disk.create_dir_all(data)?;
        keys.unlock(disk.clone(), data)?;
        keys.activate()?;
        let options = LogOptions {
            segment_bytes: 8 << 10,
            cache_bytes: 0,
            requires_head,
            keys: keys.clone(),
            ..LogOptions::default()
        };
        let log = Log::open(disk.clone(), &data.join("log"), options)?;
        let snapshots = Snapshots::open_with(disk, &data.join("snapshots"), keys.clone(), |_| false)?;
        Ok(Node { keys, log, snapshots })
    }

    /// A disk with live and dead records, recycled segments, a snapshot and an interrupted transfer. Its node was
    /// killed.
    fn filled(seed: u64, master_keys: &[u8]) -> SimDisk {
        let disk = SimDisk::new(seed);
        let node = Node::start(&disk, master_keys).unwrap();
        let append = |group, indexes: std::ops::Range<u64>| {
            wait(|done| node.log.group(group).append(indexes.map(entry).collect(), done)).unwrap();
        };
        (0..4).for_each(|part| append(PURGED, 1 + part * 7..8 + part * 7));
        wait(|done| node.log.group(PURGED).purge(LogPosition { term: 1, index: 28 }, done)).unwrap();
        node.log.group(IDLE).save_committed(secret(1, 1));
        wait(|done| node.log.group(IDLE).save_vote(secret(2, 1), done)).unwrap();
        for indexes in [1..20, 20..31, 31..33].into_iter() {
            append(IDLE, indexes);
        }
        let mut snapshot = node.snapshots.create(PURGED, secret(0, 1), None).unwrap();
        (1..4).for_each(|number| snapshot.write(&secret(number, 50)).unwrap());
        snapshot.finish().unwrap();
        node.snapshots.receive(IDLE, 7, Bytes::new()).unwrap().write(&secret(1, 50)).unwrap();
        disk.kill();
        disk
    }

    /// Checks the contents of [`Node::filled`], and that the busy group has at least `acknowledged` entries.
    fn check(&self, acknowledged: u64) {
        let entries = |group| self.log.group(group).entries(0..u64::MAX, usize::MAX).unwrap();
        assert!(entries(IDLE).into_iter().eq((1..33).map(entry)));
        let busy = entries(BUSY);
        assert!(
            busy.len() as u64 >= acknowledged && busy.iter().zip(1..).all(|(found, at)| *found == entry(at))
        );
        let idle = self.log.group(IDLE).state();
        let purged = self.log.group(PURGED).state();
        assert_eq!((idle.committed, idle.vote), (Some(secret(1, 1)), Some(secret(2, 1))));
        assert_eq!((purged.purged.unwrap().index, purged.first_index), (28, None));
        let snapshot = self.snapshots.latest(PURGED).unwrap();
        assert_eq!(*snapshot.meta(), secret(0, 1));
        assert!(snapshot.reader().map(Result::unwrap).eq((1..4).map(|number| secret(number, 50))));
    }

    /// Appends one entry to the busy group, and returns its index once it is durable.
    fn write(&self) -> Outcome<u64> {
        let group = self.log.group(BUSY);
        let index = group.state().last.map_or(1, |last| last.index + 1);
        wait(|done| group.append(vec![entry(index)], done)).map(|()| index)
    }

    fn pass(&self) -> Outcome {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        Ok(runtime.block_on(reencrypt(&self.keys, &self.log, &self.snapshots))?)
    }

    /// Rewrites files until none uses an older key.
    fn settle(&self) -> Outcome {
        let begun = std::time::Instant::now();
        while !self.keys.state().older.is_empty() {
            assert!(begun.elapsed().as_secs() < 60, "{:?}", self.keys.state());
            self.pass()?;
            std::thread::yield_now();
        }
        Ok(())
    }
}

fn files(disk: &SimDisk) -> BTreeMap<PathBuf, Vec<u8>> {
    let disk = disk.mount();
    let mut files = BTreeMap::new();
    for folder in ["/data", "/data/log", "/data/snapshots"].map(Path::new) {
        for path in disk.list(folder).unwrap().iter().map(|name| folder.join(name)) {
            let file = disk.open(&path, false).unwrap();
            let mut bytes = vec![0; file.len().unwrap() as usize];
            file.read_at(&mut bytes, 0).unwrap();
            files.insert(path, bytes);
        }
    }
    files
}

/// Replaces all files by these.
fn restore(disk: &SimDisk, image: &BTreeMap<PathBuf, Vec<u8>>) {
    disk.kill();
    for path in files(disk).keys() {
        disk.mount().remove(path).unwrap();
    }
    for (path, bytes) in image {
        disk.mount().open(path, true).unwrap().write_at(bytes, 0).unwrap();
    }
}

fn files_with_secret(disk: &SimDisk) -> Vec<PathBuf> {
    let has_secret = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(SECRET);
    files(disk).into_iter().filter(|(_, bytes)| has_secret(bytes)).map(|(path, _)| path).collect()
}

/// Cuts the power at each write of a start with the master keys `during`, `change` and the rewriting that follows.
/// Then it repeats them without a failure, and starts with the master keys `after`.
fn cut_power_everywhere([before, during, after]: [&[u8]; 3], change: fn(&Node) -> Outcome) {
    for changes in 0.. {
        let disk = Node::filled(changes, before);
        assert_eq!(files_with_secret(&disk).is_empty(), !before.is_empty());
        let mut acknowledged = 0;
        let mut run = |is_checked: bool| -> Outcome {
            let node = Node::start(&disk, during)?;
            if is_checked {
                node.check(acknowledged);
            }
            change(&node)?;
            acknowledged = node.write()?;
            node.settle()
        };
        disk.crash_after(changes);
        let mount = disk.mount();
        let first = run(false);
        let has_crashed = mount.list(Path::new("/data")).is_err();
        assert!(has_crashed || first.is_ok(), "{changes}: {first:?}");
        disk.crash();
        if first.is_err() {
            run(true).unwrap_or_else(|error| panic!("after a crash at change {changes}: {error}"));
            disk.crash();
        }
        assert_eq!(files_with_secret(&disk).is_empty(), !after.is_empty(), "{changes}");
        let node = Node::start(&disk, after).unwrap_or_else(|error| panic!("{changes}: {error}"));
        node.check(acknowledged);
        assert_eq!(node.keys.state().older, [].into(), "{changes}");
        if !has_crashed {
            assert!(changes > 20, "only {changes} changes");
            return;
        }
    }
}

#[test]
fn power_fails_at_every_write_of_a_first_encryption() {
    cut_power_everywhere([&[], &[1], &[1]], |_| Ok(()));
}

#[test]
fn power_fails_at_every_write_of_a_rotation_of_both_keys() {
    cut_power_everywhere([&[1], &[2, 1], &[2]], |node| Ok(node.keys.rotate().map(drop)?));
}

#[test]
fn power_fails_at_every_write_of_the_way_back() {
    cut_power_everywhere([&[1], &[1], &[]], |node| {
        node.keys.switch_off();
        Ok(())
    });
}

#[test]
fn a_wrong_or_missing_key_is_named_and_changes_nothing() {
    let disk = Node::filled(1, &[1]);
    let refused = |image: &BTreeMap<PathBuf, Vec<u8>>, master_keys: &[u8], text: &str| {
        restore(&disk, image);
        let error = Node::start(&disk, master_keys).err().unwrap().to_string();
        assert!(error.contains(text), "{error}");
        assert!(files(&disk) == *image, "{error}");
    };
    let mut image = files(&disk);
    let needed = masters(&[1]).unwrap().current().to_string();
    refused(&image, &[], &needed);
    refused(&image, &[2, 3], &needed);
    let names = ["/data/keys", "/data/keys.copy"].map(PathBuf::from);
    // Another node's data key has the same number, and the checksums of the records match.
    let mut foreign = files(&Node::filled(2, &[1]));
    foreign.retain(|path, _| names.contains(path));
    image.extend(foreign);
    refused(&image, &[1], "has another key");
    image.retain(|path, _| !names.contains(path));
    refused(&image, &[1], "data key 1, which is not in the file `keys`");
    refused(&image, &[], "data key 1, which is not in the file `keys`");
}

#[test]
fn either_copy_of_the_keys_suffices_and_repairs_the_other() {
    let disk = Node::filled(1, &[1]);
    for name in ["/data/keys", "/data/keys.copy", "/data/keys"].map(Path::new) {
        disk.mount().open(name, false).unwrap().write_at(b"damage", 20).unwrap();
        Node::start(&disk, &[1]).unwrap().check(0);
        disk.kill();
    }
}

#[test]
fn a_new_master_key_needs_the_old_one_and_rewrites_only_the_keys() {
    let disk = Node::filled(1, &[1]);
    let keys = Keyring::new(masters(&[1]));
    keys.unlock(disk.mount(), Path::new("/data")).unwrap();
    let before = files(&disk);
    assert!(keys.replace_masters(masters(&[2]).unwrap()).unwrap_err().to_string().contains("is in use"));
    assert!(!keys.replace_masters(masters(&[1, 2]).unwrap()).unwrap());
    assert!(keys.replace_masters(masters(&[2, 1]).unwrap()).unwrap());
    let changed: Vec<_> = files(&disk).into_iter().filter(|(path, bytes)| before[path] != *bytes).collect();
    assert!(changed.iter().map(|(path, _)| path).eq(["/data/keys", "/data/keys.copy"].map(Path::new)));
    disk.crash();
    assert!(Node::start(&disk, &[1]).is_err());
    Node::start(&disk, &[2]).unwrap().check(0);
}

#[test]
fn a_full_disk_delays_a_rotation_and_loses_nothing() {
    for free in [0, 100, 200, 5_000, 20_000, 50_000] {
        let disk = Node::filled(free, &[1]);
        let used: usize = files(&disk).values().map(Vec::len).sum();
        let node = Node::start(&disk, &[1]).unwrap();
        disk.set_capacity(Some(used as u64 + free));
        let rotated = node.keys.rotate().map_err(Box::from).and_then(|_| node.settle());
        assert!(rotated.is_err() || free > 200, "{free}");
        node.check(0);
        disk.crash();
        disk.set_capacity(None);
        let node = Node::start(&disk, &[1]).unwrap();
        node.settle().unwrap();
        node.check(0);
    }
}

#[test]
fn a_node_starts_without_free_space_or_a_spare() {
    let disk = SimDisk::new(1);
    let node = Node::start(&disk, &[1]).unwrap();
    // It fills more than half of the first segment.
    let written = LogEntry { data: secret(1, 300), ..entry(1) };
    wait(|done| node.log.group(BUSY).append(vec![written.clone()], done)).unwrap();
    disk.kill();
    let mut image = files(&disk);
    image.retain(|path, _| !path.to_string_lossy().contains("spare"));
    restore(&disk, &image);
    disk.set_capacity(Some(image.values().map(|bytes| bytes.len() as u64).sum()));
    let node = Node::start(&disk, &[1]).unwrap();
    assert_eq!(node.log.group(BUSY).entries(1..2, usize::MAX).unwrap(), [written]);
}

#[test]
fn restarts_from_an_older_image_repeat_no_nonce_and_restarts_take_little_space() {
    let disk = Node::filled(1, &[1]);
    let image = files(&disk);
    for _ in 0..3 {
        restore(&disk, &image);
        assert_eq!(Node::start(&disk, &[1]).unwrap().write().unwrap(), 1);
    }
    let segment_bytes = || {
        disk.kill();
        let segments =
            files(&disk).into_iter().filter(|(path, _)| path.extension().is_some_and(|end| end == "log"));
        segments.map(|(_, bytes)| bytes.len()).sum::<usize>()
    };
    let before = segment_bytes();
    for _ in 0..30 {
        disk.kill();
        let node = Node::start(&disk, &[1]).unwrap();
        // Waits for the preallocated spare, which the next start takes.
        while !disk.mount().list(Path::new("/data/log")).unwrap().iter().any(|name| name.starts_with("spare"))
        {
            std::thread::yield_now();
        }
        node.check(1);
    }
    assert!(segment_bytes() < before + (16 << 10));
}

#[test]
fn a_key_stays_while_an_open_file_uses_it() {
    let disk = Node::filled(1, &[1]);
    let node = Node::start(&disk, &[1]).unwrap();
    // Its header is still in the writer's buffer.
    let mut unwritten = node.snapshots.create(BUSY, Bytes::new(), None).unwrap();
    assert_eq!(node.keys.rotate().unwrap(), 2);
    (0..5).for_each(|_| node.pass().unwrap());
    assert_eq!(node.keys.state().older, [1].into());
    unwritten.write(b"late").unwrap();
    unwritten.finish().unwrap();
    disk.crash();
    let node = Node::start(&disk, &[1]).unwrap();
    node.settle().unwrap();
    assert_eq!(node.snapshots.latest(BUSY).unwrap().reader().next().unwrap().unwrap(), b"late"[..]);
}

#[test]
fn a_transfer_resumes_between_any_keys_and_across_a_rotation_of_the_sender() {
    for (sending, receiving) in [(&[][..], &[1][..]), (&[1], &[]), (&[1], &[2])] {
        let sender = Node::start(&Node::filled(1, sending), sending).unwrap();
        let disk = SimDisk::new(2);
        let source = || sender.snapshots.latest(PURGED).unwrap();
        let id = source().id();
        let receive = |node: &Node| node.snapshots.receive(PURGED, id, source().meta().clone()).unwrap();
        receive(&Node::start(&disk, receiving).unwrap())
            .write(&source().reader().next().unwrap().unwrap())
            .unwrap();
        disk.kill();
        if sender.keys.state().current != PLAIN {
            sender.keys.rotate().unwrap();
            sender.settle().unwrap();
        }
        let mut writer = receive(&Node::start(&disk, receiving).unwrap());
        assert_eq!((source().id(), writer.bytes()), (id, secret(1, 50).len() as u64));
        source().reader_at(writer.bytes()).unwrap().for_each(|chunk| writer.write(&chunk.unwrap()).unwrap());
        let received = writer.finish().unwrap();
        assert!(received.reader().map(Result::unwrap).eq(source().reader().map(Result::unwrap)));
        disk.kill();
        assert_eq!(files_with_secret(&disk).is_empty(), !receiving.is_empty());
    }
}
