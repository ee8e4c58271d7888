//! Any bytes as a snapshot file, with correct checksums. Reading from the middle must give the same chunks as reading
//! from the start. The layout is that of `crates/storage/src/snapshot/format.rs`.

use std::{iter::once, path::Path};

use bytes::Bytes;
use meridian_rt::disk::SimDisk;
use meridian_storage::Snapshots;

use crate::files::{self, put_crc, u32_at};

const DIRECTORY: &str = "/snapshots";
const GROUP: u32 = 1;
const HEADER_BYTES: usize = 40;
const CHUNK_HEADER_BYTES: usize = 8;
const TRAILER_BYTES: usize = 24;

pub(crate) fn run(bytes: &[u8]) {
    let mut bytes = bytes.to_vec();
    repair_checksums(&mut bytes);
    let disk = SimDisk::new(0).mount();
    let directory = Path::new(DIRECTORY);
    files::write(&*disk, directory, &format!("{GROUP:010}-{:016}.snapshot", 1), &bytes);
    let Ok(snapshots) = Snapshots::open(disk, directory) else { return };
    let file = snapshots.latest(GROUP).expect("the snapshot was opened");
    let Ok(chunks) = file.reader().collect::<Result<Vec<Bytes>, _>>() else {
        // A transfer that is resumed skips chunks without reading them.
        drop(file.reader_at(file.bytes()).map(Iterator::count));
        return;
    };
    assert_eq!(chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>(), file.bytes());
    if let Some(first) = chunks.first().filter(|first| !first.is_empty()) {
        let rest = file.reader_at(first.len() as u64).and_then(Iterator::collect::<Result<Vec<Bytes>, _>>);
        assert_eq!(rest.expect("the file is intact"), chunks[1..]);
    }
}

/// Goes as far as the lengths in the file lead.
fn repair_checksums(bytes: &mut [u8]) -> Option<()> {
    let trailer = bytes.len().checked_sub(TRAILER_BYTES)?;
    put_crc(bytes, trailer + 4, 0, once(trailer + 8..trailer + TRAILER_BYTES))?;
    let mut offset = HEADER_BYTES + u32_at(bytes, 32)? as usize;
    put_crc(bytes, 36, 0, [0..36, HEADER_BYTES..offset])?;
    for number in 0_u64.. {
        let start = offset + CHUNK_HEADER_BYTES;
        let end = start + u32_at(bytes, offset)? as usize;
        put_crc(bytes, offset + 4, crc32fast::hash(&number.to_le_bytes()), once(start..end))?;
        offset = end;
    }
    Some(())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let contents: [&[&[u8]]; 3] = [&[], &[b"one"], &[b"first", &[7; 100], b"third"]];
    let files = contents.into_iter().flat_map(|chunks| {
        let disk = SimDisk::new(0).mount();
        let directory = Path::new(DIRECTORY);
        let snapshots = Snapshots::open(disk.clone(), directory).expect("the disk works");
        let mut writer = snapshots.create(GROUP, Bytes::from_static(b"meta"), None).expect("the disk works");
        chunks.iter().try_for_each(|chunk| writer.write(chunk)).expect("the disk works");
        let _file = writer.finish().expect("the disk works");
        files::read_all(&*disk, directory, ".snapshot")
    });
    files.collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn checksums_are_computed_as_the_writer_does() {
        for seed in super::seeds() {
            let mut repaired = seed.clone();
            super::repair_checksums(&mut repaired);
            assert_eq!(repaired, seed);
        }
    }
}
