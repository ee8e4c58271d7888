//! Tests that no damage to the last batch goes unnoticed.

use std::path::PathBuf;

use super::*;
use crate::log::{head, segment::segment_path};

const ALONE: bool = false;
const WITH_PEERS: bool = true;

fn segment() -> PathBuf {
    segment_path(Path::new(DIRECTORY), 1)
}

fn head_path() -> PathBuf {
    Path::new(DIRECTORY).join(head::FILE)
}

fn read(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let file = disk.mount().open(path, false).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

/// The files of a killed process.
#[derive(Clone)]
struct Files {
    segment: Vec<u8>,
    head: Vec<u8>,
    /// The file `head` as a power failure may leave it: without the confirmation of the last batch.
    earlier_head: Vec<u8>,
    last_batch: Range<usize>,
}

impl Files {
    /// A log with one entry, and a last batch that `write` makes.
    fn with(write: impl FnOnce(&GroupLog)) -> Files {
        let disk = SimDisk::new(1);
        let log = open_with(&disk, small()).unwrap();
        append(&log.group(1), &[entry(1, 1, b"first")]).unwrap();
        let start = log.stats().used_bytes as usize;
        let earlier_head = read(&disk, &head_path());
        write(&log.group(1));
        let last_batch = start..log.stats().used_bytes as usize;
        Files { segment: read(&disk, &segment()), head: read(&disk, &head_path()), earlier_head, last_batch }
    }

    fn with_an_entry() -> Files {
        Files::with(|group| append(group, &[entry(2, 1, b"8 bytes.")]).unwrap())
    }

    fn erased(mut self) -> Files {
        self.segment[self.last_batch.clone()].fill(0);
        self
    }

    fn unconfirmed(self) -> Files {
        Files { head: self.earlier_head.clone(), ..self }
    }

    fn disk(&self) -> SimDisk {
        let disk = SimDisk::new(1);
        let mounted = disk.mount();
        mounted.create_dir_all(Path::new(DIRECTORY)).unwrap();
        for (path, bytes) in [(segment(), &self.segment), (head_path(), &self.head)] {
            let file = mounted.open(&path, true).unwrap();
            file.write_at(bytes, 0).unwrap();
            file.sync().unwrap();
        }
        mounted.sync_dir(Path::new(DIRECTORY)).unwrap();
        disk
    }
}

fn start(disk: &SimDisk, has_other_copies: bool) -> Result<Log, OpenError> {
    open_with(disk, LogOptions { requires_head: true, has_other_copies, ..small() })
}

#[test]
fn any_flipped_bit_of_an_unconfirmed_batch_is_a_cut() {
    let files = Files::with_an_entry().unconfirmed();
    assert!(start(&files.disk(), ALONE).unwrap().cut().is_none());
    for bit in files.last_batch.start * 8..files.last_batch.end * 8 {
        let mut files = files.clone();
        files.segment[bit / 8] ^= 1 << (bit % 8);
        let log = start(&files.disk(), ALONE).unwrap();
        assert!(log.cut().is_some() && log.damage().is_none(), "bit {bit}");
    }
}

#[test]
fn a_stale_record_of_a_recycled_file_is_no_cut() {
    let mut files = Files::with_an_entry().unconfirmed();
    // It has the expected batch number, but another generation and checksum.
    files.segment[files.last_batch.start] ^= 1;
    files.segment[files.last_batch.start + 8] ^= 1;
    assert!(start(&files.disk(), ALONE).unwrap().cut().is_none());
}

#[test]
fn the_loss_of_a_confirmed_batch_is_damage_even_without_remains() {
    let disk = Files::with_an_entry().erased().disk();
    let error = start(&disk, ALONE).err().unwrap().to_string();
    assert!(
        error.contains("0000000001.log: damaged at offset") && error.contains("no torn write"),
        "{error}"
    );
    let log = start(&disk, WITH_PEERS).unwrap();
    assert!(log.cut().is_some() && log.damage() == Some(&error));
    assert_eq!(everything(&log.group(1)).len(), 1);
}

#[test]
fn the_loss_of_a_vote_is_always_refused() {
    let files = Files::with(|group| wait(|done| group.save_vote(Bytes::from_static(b"vote"), done)).unwrap());
    assert!(matches!(start(&files.erased().disk(), WITH_PEERS), Err(OpenError::Corrupt { .. })));
}

#[test]
fn a_cut_is_reported_until_it_is_dismissed_wherever_a_start_is_interrupted() {
    for changes in 0..30 {
        let disk = Files::with_an_entry().erased().disk();
        disk.crash_after(changes);
        drop(start(&disk, WITH_PEERS));
        disk.crash();
        let log = start(&disk, WITH_PEERS).unwrap();
        log.cut().unwrap().dismiss().unwrap();
        disk.crash();
        assert!(start(&disk, ALONE).unwrap().cut().is_none());
    }
}

#[test]
fn confirmations_share_a_sync() {
    let disk = SimDisk::new(1);
    let log = open(&disk);
    let before = disk.syncs();
    for index in 1..=500 {
        append(&log.group(1), &[entry(index, 1, b"x")]).unwrap();
    }
    assert!(disk.syncs() - before < 600, "{} syncs", disk.syncs() - before);
}
