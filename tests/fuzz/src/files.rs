//! Files on a simulated disk, and the fields in them.

use std::path::Path;

use meridian_rt::disk::Disk;

/// Writes a file durably.
pub(crate) fn write(disk: &dyn Disk, directory: &Path, name: &str, bytes: &[u8]) {
    disk.create_dir_all(directory).expect("the disk works");
    let file = disk.open(&directory.join(name), true).expect("the disk works");
    file.write_at(bytes, 0).and_then(|()| file.sync()).expect("the disk works");
    disk.sync_dir(directory).expect("the disk works");
}

/// The contents of the files whose names have this ending, in the order of their names.
pub(crate) fn read_all(disk: &dyn Disk, directory: &Path, ending: &str) -> Vec<Vec<u8>> {
    let names = disk.list(directory).expect("the disk works");
    let contents = names.iter().filter(|name| name.ends_with(ending)).map(|name| {
        let file = disk.open(&directory.join(name), false)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_at(&mut bytes, 0).map(|_| bytes)
    });
    contents.collect::<Result<_, _>>().expect("the disk works")
}

/// The little-endian number at `offset`; `None` behind the end.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().copied().map(u32::from_le_bytes)
}

/// Writes the CRC-32 of `parts` of `bytes`, begun with `initial`, at `offset`. `None` if a part lies behind the end.
pub(crate) fn put_crc(
    bytes: &mut [u8],
    offset: usize,
    initial: u32,
    parts: impl IntoIterator<Item = std::ops::Range<usize>>,
) -> Option<()> {
    let mut hasher = crc32fast::Hasher::new_with_initial(initial);
    for part in parts {
        hasher.update(bytes.get(part)?);
    }
    bytes.get_mut(offset..offset + 4)?.copy_from_slice(&hasher.finalize().to_le_bytes());
    Some(())
}
