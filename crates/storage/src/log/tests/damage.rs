//! Tests which damage recovery discards as a torn tail, and which it reports as corruption.

use std::path::PathBuf;

use super::*;
use crate::log::segment::segment_path;

fn path(generation: u32) -> PathBuf {
    segment_path(Path::new(DIRECTORY), generation)
}

fn bytes(disk: &SimDisk, generation: u32) -> Vec<u8> {
    let file = disk.mount().open(&path(generation), false).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    bytes
}

/// A disk that holds nothing but this segment.
fn disk_with(generation: u32, bytes: &[u8]) -> SimDisk {
    let disk = SimDisk::new(1);
    disk.mount().create_dir_all(Path::new(DIRECTORY)).unwrap();
    put(&disk, generation, bytes);
    disk
}

fn put(disk: &SimDisk, generation: u32, bytes: &[u8]) {
    let file = disk.mount().open(&path(generation), true).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
    file.write_at(bytes, 0).unwrap();
}

/// Returns a segment with four batches of two entries each, and the end offsets of its header and of each batch.
fn few_batches() -> (Vec<u8>, Vec<usize>) {
    let disk = SimDisk::new(1);
    let log = open_with(&disk, small()).unwrap();
    let mut ends = vec![log.stats().used_bytes as usize];
    for index in 1..=4 {
        let entries = [entry(index * 2 - 1, 1, b"abc"), entry(index * 2, 1, b"")];
        append(&log.group(1), &entries).unwrap();
        ends.push(log.stats().used_bytes as usize);
    }
    (bytes(&disk, 1), ends)
}

fn entries_found(disk: &SimDisk) -> Result<usize, OpenError> {
    let log = open_with(disk, small())?;
    let found = everything(&log.group(1));
    let next = found.len() as u64 + 1;
    assert_eq!(found.last().map_or(0, |entry| entry.index) + 1, next, "a prefix");
    // The log must accept further appends, and recover them after a crash.
    append(&log.group(1), &[entry(next, 9, b"more")]).unwrap();
    drop(log);
    disk.crash();
    assert_eq!(everything(&open_with(disk, small()).unwrap().group(1)).len(), found.len() + 1);
    Ok(found.len())
}

#[test]
fn a_tail_cut_at_any_byte_leaves_the_whole_batches_before() {
    let (whole, ends) = few_batches();
    for cut in ends[0]..=ends[4] {
        let batches = ends.iter().filter(|end| **end <= cut).count() - 1;
        assert_eq!(entries_found(&disk_with(1, &whole[..cut])).unwrap(), batches * 2, "cut at {cut}");
        let mut zeroed = whole.clone();
        zeroed[cut..].fill(0);
        // Zeroing only a record's padding loses nothing.
        let found = entries_found(&disk_with(1, &zeroed)).unwrap();
        assert!(found == batches * 2 || found == batches * 2 + 2 && ends.contains(&cut.next_multiple_of(8)));
    }
}

#[test]
fn damage_with_a_later_batch_behind_it_is_refused() {
    let (whole, ends) = few_batches();
    for at in 0..ends[4] {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        match entries_found(&disk_with(1, &damaged)) {
            Ok(8) => assert!(at < 32 || at % 8 >= 3, "only padding does not matter: {at}"),
            Ok(found) => assert!(at >= ends[3] && found == 6, "byte {at}: found {found}"),
            Err(OpenError::Corrupt { path: named, offset, .. }) => {
                assert_eq!(named, path(1));
                assert!(at < ends[3] && offset as usize <= at, "byte {at}: said {offset}");
            }
            Err(other) => panic!("byte {at}: {other}"),
        }
    }
}

#[test]
fn records_behind_a_hole_in_a_torn_batch_never_reappear() {
    let (whole, ends) = few_batches();
    // The last batch loses its first record, but not its second.
    let mut torn = whole.clone();
    torn[ends[3]..ends[3] + 48].fill(0);
    let disk = disk_with(1, &torn);
    let log = open_with(&disk, small()).unwrap();
    assert_eq!(everything(&log.group(1)).len(), 6);
    // The next batch has a first record exactly as long as the one that was lost,
    let next = [entry(7, 2, b"new"), entry(8, 2, b"newer")];
    append(&log.group(1), &next).unwrap();
    drop(log);
    disk.crash();
    // and its second one never reaches the disk where the torn batch left its own.
    let mut after = bytes(&disk, 1);
    after[ends[3] + 48..ends[4]].copy_from_slice(&whole[ends[3] + 48..ends[4]]);
    put(&disk, 1, &after);
    let found = everything(&open_with(&disk, small()).unwrap().group(1));
    assert_eq!(found[6..], next);
}

#[test]
fn damage_in_an_older_segment_is_refused_with_its_name() {
    let disk = SimDisk::new(1);
    let log = open_with(&disk, small()).unwrap();
    for index in 1..=30 {
        append(&log.group(1), &[entry(index, 1, &[index as u8; 1000])]).unwrap();
    }
    drop(log);
    disk.crash();
    let whole: Vec<Vec<u8>> = (1..=4).map(|generation| bytes(&disk, generation)).collect();
    for generation in 1..=3 {
        let good = &whole[generation as usize - 1];
        for at in (0..good.len() - 1200).step_by(97) {
            let mut damaged = good.clone();
            damaged[at] ^= 1;
            put(&disk, generation, &damaged);
            let error = open_with(&disk, small()).err().expect("damage").to_string();
            assert!(error.contains(path(generation).to_str().unwrap()), "{error}");
            assert!(error.contains("damaged at offset"), "{error}");
        }
        put(&disk, generation, good);
    }
    assert_eq!(everything(&open_with(&disk, small()).unwrap().group(1)).len(), 30);
    disk.mount().remove(&path(2)).unwrap();
    let error = open_with(&disk, small()).err().unwrap();
    assert!(matches!(&error, OpenError::Missing { path: named } if *named == path(2)), "{error}");
}

#[test]
fn an_entry_damaged_while_the_log_is_open_is_an_error_and_not_data() {
    let disk = SimDisk::new(1);
    let log = open_with(&disk, LogOptions { cache_bytes: 0, ..small() }).unwrap();
    append(&log.group(1), &[entry(1, 1, b"payload")]).unwrap();
    let mut damaged = bytes(&disk, 1);
    let at = damaged.windows(7).position(|window| window == b"payload").unwrap();
    damaged[at] = b'P';
    put(&disk, 1, &damaged);
    let error = log.group(1).entries(1..2, 100).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().contains("0000000001.log: damaged at offset"), "{error}");
}

#[test]
fn recovery_counts_truncated_bytes() {
    let (whole, ends) = few_batches();
    let cut_bytes = |bytes: &[u8]| {
        let recovered = recover::recover(
            &ReadOnlyDisk::of(&disk_with(1, bytes).mount()),
            Path::new(DIRECTORY),
            &Keyring::default(),
        )
        .unwrap();
        recovered.newest.unwrap().1.cut_bytes
    };
    assert_eq!(cut_bytes(&whole), 0);
    assert_eq!(cut_bytes(&whole[..ends[3]]), 0);
    let last = (ends[4] - ends[3]) as u64;
    // Corrupts the first record of the last batch, and then the second.
    for at in [ends[3] + 40, ends[4] - 40] {
        let mut damaged = whole.clone();
        damaged[at] ^= 1;
        assert_eq!(cut_bytes(&damaged), last, "damaged at {at}");
    }
}

#[test]
fn a_log_is_refused_without_its_first_or_last_segment_or_the_end_of_one() {
    let filled = || {
        let disk = SimDisk::new(1);
        let log = open_with(&disk, small()).unwrap();
        for index in 1..=30 {
            append(&log.group(1), &[entry(index, 1, &[index as u8; 1000])]).unwrap();
        }
        let newest = log.stats().segments as u32;
        close(&log).unwrap();
        drop(log);
        disk.crash();
        (disk, newest)
    };
    let open = |disk: &SimDisk| open_with(disk, LogOptions { requires_head: true, ..small() });
    assert_eq!(everything(&open(&filled().0).unwrap().group(1)).len(), 30);
    for is_first in [true, false] {
        let (disk, newest) = filled();
        let gone = path(if is_first { 1 } else { newest });
        disk.mount().remove(&gone).unwrap();
        assert!(matches!(open(&disk), Err(OpenError::Lost { path }) if path == gone));
    }
    let (disk, newest) = filled();
    put(&disk, newest, &bytes(&disk, newest)[..100]);
    assert!(matches!(open(&disk), Err(OpenError::Corrupt { path: named, .. }) if named == path(newest)));
    assert!(open_with(&disk, small()).is_ok(), "an older version may have written the log");
}
