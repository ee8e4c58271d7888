//! A checkpoint's file and its rows stay one state through power cuts, failed commits, a full disk and rebuilds.

use std::path::Path;

use bytes::Bytes;
use meridian_cipher::MasterKeys;
use meridian_rt::{disk::SimDisk, random};
use meridian_topology::{RowKey, RowRange, Slot};

use super::*;
use crate::Keyring;

const GROUP: u32 = 1;
const ROWS: u16 = 12;

struct Replica {
    keys: Keyring,
    snapshots: Snapshots,
    spill: Spill,
}

fn key(space: u64, number: u16) -> RowKey {
    RowKey { space, slot: Slot::new(number), ..RowKey::default() }
}

/// Every third version has a new space, and each lacks another row.
fn space_of(version: u8) -> u64 {
    1 + u64::from(version / 3)
}

fn rows_of(version: u8) -> Vec<RowChange> {
    let value = |number| (number != u16::from(version) % ROWS).then(|| vec![version; 20]);
    (0..ROWS).map(|number| (key(space_of(version), number), value(number))).collect()
}

impl Replica {
    fn start(disk: &SimDisk) -> io::Result<Replica> {
        let keys = Keyring::new(MasterKeys::parse(&[b'a'; 64]).ok());
        let disk = disk.mount();
        let data = Path::new("/data");
        disk.create_dir_all(&data.join("log"))?;
        keys.unlock(Arc::clone(&disk), data).map_err(io::Error::other)?;
        keys.activate()?;
        let snapshots = Snapshots::open_with(disk, &data.join("snapshots"), keys.clone(), |_| false);
        let snapshots = snapshots.map_err(io::Error::other)?;
        let mut replica = Replica { keys, spill: snapshots.spill(GROUP), snapshots };
        replica.reopen()?;
        Ok(replica)
    }

    fn reopen(&mut self) -> io::Result<()> {
        self.spill = self.snapshots.spill(GROUP);
        self.snapshots.recover(GROUP)?;
        match self.version()? {
            Some(version) => self.spill.adopt([(space_of(version), 500)].into()),
            None => self.spill.create().map(drop),
        }
    }

    /// The version in the newest file. Panics unless the tree has the rows of that version.
    fn version(&self) -> io::Result<Option<u8>> {
        let Some(file) = self.snapshots.latest(GROUP) else { return Ok(None) };
        let version = file.reader().next().unwrap()?[0];
        let first = RowKey { space: space_of(version), ..RowKey::default() };
        let rows = self.spill.resume().unwrap().range(&first, RowRange::Kind);
        let rows: BTreeMap<_, _> = rows.collect::<io::Result<_>>()?;
        assert_eq!(
            rows,
            rows_of(version).into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
        );
        Ok(Some(version))
    }

    fn file(&self, version: u8) -> io::Result<SnapshotWriter> {
        let newest = self.snapshots.latest(GROUP).map(|file| file.id());
        let mut file = self.snapshots.create(GROUP, Bytes::new(), newest)?;
        file.write(&[version]).map(|()| file)
    }

    fn checkpoint(&self, version: u8) -> io::Result<()> {
        let mut rows = rows_of(version);
        if version.is_multiple_of(3) {
            self.spill.commit(rows.split_off(6))?;
        }
        self.spill.checkpoint(self.file(version)?, rows, [(space_of(version), 500)].into()).map(drop)
    }

    /// Checkpoints with upkeep between them, and a new data key. Notes the last one that has succeeded.
    fn live(&self, versions: std::ops::Range<u8>, acknowledged: &mut Option<u8>) -> io::Result<()> {
        for version in versions {
            self.checkpoint(version)?;
            *acknowledged = Some(version);
            if version == 1 {
                self.keys.rotate()?;
            }
            for _ in 0..3 {
                self.spill.upkeep()?;
            }
            self.keys.release()?;
        }
        Ok(())
    }

    fn trees(&self) -> usize {
        self.snapshots.tree_folder().trees_of(GROUP).unwrap().len()
    }

    /// Does all upkeep, with checkpoints of the same version.
    fn settle(&self, version: u8) {
        loop {
            match self.spill.upkeep().unwrap() {
                Upkeep::Done => return,
                Upkeep::Busy => {}
                Upkeep::NeedsCheckpoint => self.checkpoint(version).unwrap(),
            }
        }
    }
}

#[test]
fn a_power_cut_at_any_step_leaves_the_last_checkpoint_or_the_next() {
    for steps in 0.. {
        random::reseed(steps);
        let disk = SimDisk::new(steps);
        let mut acknowledged = None;
        disk.crash_after(steps);
        let is_complete =
            Replica::start(&disk).and_then(|replica| replica.live(0..8, &mut acknowledged)).is_ok();
        disk.crash();
        // The power fails again during the recovery.
        disk.crash_after(steps % 7);
        drop(Replica::start(&disk));
        disk.crash();
        let replica = Replica::start(&disk).unwrap();
        let found = replica.version().unwrap();
        assert!(
            [acknowledged, Some(acknowledged.map_or(0, |last| last + 1))].contains(&found),
            "step {steps}"
        );
        replica.live(9..11, &mut acknowledged).unwrap();
        replica.settle(10);
        replica.keys.release().unwrap();
        assert_eq!((replica.version().unwrap(), replica.trees()), (Some(10), 1));
        if is_complete {
            assert!(steps > 100, "{steps}");
            return;
        }
    }
}

#[test]
fn a_rebuild_changes_the_key_and_removes_dead_spaces() {
    let disk = SimDisk::new(1);
    let replica = Replica::start(&disk).unwrap();
    for version in [0, 3, 4] {
        replica.checkpoint(version).unwrap();
    }
    replica.keys.rotate().unwrap();
    replica.settle(4);
    replica.keys.release().unwrap();
    assert!(replica.keys.state().older.is_empty());
    let rows = replica.spill.resume().unwrap().range(&RowKey::default(), RowRange::Tree);
    assert!(rows.map(|row| row.unwrap().0.space).all(|space| [0, space_of(4)].contains(&space)));
    assert_eq!((replica.version().unwrap(), replica.trees()), (Some(4), 1));
    replica.snapshots.remove_group(GROUP).unwrap();
    assert!(disk.mount().list(Path::new("/data/trees")).unwrap().is_empty());
    assert_eq!(replica.spill.commit(rows_of(6)).unwrap_err().kind(), io::ErrorKind::Interrupted);
}

#[test]
fn a_commit_that_fails_but_reaches_the_disk_stops_the_replica_until_a_recovery_completes_it() {
    let disk = SimDisk::new(1);
    let mut replica = Replica::start(&disk).unwrap();
    replica.checkpoint(0).unwrap();
    disk.refuse(Some(Path::new("/data/trees")));
    assert!(replica.checkpoint(1).is_err() && replica.spill.failure().is_some());
    disk.refuse(None);
    assert!(replica.checkpoint(2).is_err() && replica.snapshots.damage(GROUP).is_none());
    replica.reopen().unwrap();
    assert_eq!(replica.version().unwrap(), Some(1));
}

#[test]
fn a_checkpoint_on_a_full_disk_changes_nothing() {
    let disk = SimDisk::new(1);
    let replica = Replica::start(&disk).unwrap();
    replica.checkpoint(0).unwrap();
    for capacity in (0..).step_by(100) {
        disk.set_capacity(Some(capacity));
        if replica.checkpoint(1).is_ok() {
            break;
        }
        assert!(replica.spill.failure().is_none());
        assert_eq!(replica.version().unwrap(), Some(0));
    }
    assert_eq!(replica.version().unwrap(), Some(1));
}

#[test]
fn a_checkpoint_of_a_closed_replica_or_behind_a_received_snapshot_takes_no_effect() {
    let disk = SimDisk::new(1);
    let mut replica = Replica::start(&disk).unwrap();
    replica.checkpoint(0).unwrap();
    assert!(replica.spill.create().is_err() && replica.spill.discard().is_err());
    let closed = replica.spill.clone();
    replica.reopen().unwrap();
    assert!(closed.checkpoint(replica.file(1).unwrap(), rows_of(1), BTreeMap::new()).is_err());
    assert_eq!(replica.version().unwrap(), Some(0));

    let file = replica.file(1).unwrap();
    replica.snapshots.receive(GROUP, 77, Bytes::new()).unwrap().finish().unwrap();
    assert!(replica.spill.checkpoint(file, rows_of(1), BTreeMap::new()).is_err());
    assert_eq!(replica.snapshots.latest(GROUP).unwrap().id(), 77);
    replica.spill.discard().unwrap();
    assert_eq!(replica.trees(), 0);
}

#[test]
fn the_end_of_an_interrupted_removal_leaves_the_next_replica_its_access() {
    let replica = Replica::start(&SimDisk::new(1)).unwrap();
    let next = replica.snapshots.spill(GROUP);
    replica.snapshots.remove_group(GROUP).unwrap();
    replica.snapshots.recover(GROUP).unwrap();
    next.create().unwrap();
    assert!(replica.spill.has_ended());
}
