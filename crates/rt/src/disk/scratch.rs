//! Implements scratch files on the real disk, memory-mapped where that is safe.

use std::{
    fs,
    io::{self, Read},
    os::unix::fs::FileExt,
    sync::Arc,
};

use memmap2::MmapMut;
use parking_lot::Mutex;

use super::{OpenedScratch, Scratch};

const WORD: usize = size_of::<u64>();

pub(super) fn open(file: fs::File, words: usize) -> io::Result<OpenedScratch> {
    let mut before = Vec::new();
    (&file).take((words * WORD) as u64).read_to_end(&mut before)?;
    file.write_all_at(&vec![0; words * WORD], 0)?;
    let before = before.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
    if !overwrites_in_place(&file) {
        return Ok((Arc::new(Written(file)), before));
    }
    #[expect(unsafe_code, reason = "a write call for every log entry would cost more than applying it")]
    // SAFETY: the file is in a directory that this process has locked, so no other process truncates it. The mapping
    // is only written.
    let map = unsafe { MmapMut::map_mut(&file) }?;
    Ok((Arc::new(Mapped(Mutex::new(map))), before))
}

/// Whether the file system overwrites in place. On a copy-on-write file system, writing a mapped page kills the
/// process if the disk is full.
#[cfg(target_os = "linux")]
fn overwrites_in_place(file: &fs::File) -> bool {
    let in_place = [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC, libc::TMPFS_MAGIC];
    rustix::fs::fstatfs(file).is_ok_and(|found| in_place.map(i128::from).contains(&i128::from(found.f_type)))
}

#[cfg(not(target_os = "linux"))]
fn overwrites_in_place(_: &fs::File) -> bool {
    false
}

struct Mapped(Mutex<MmapMut>);

impl Scratch for Mapped {
    fn set(&self, word: usize, value: u64) {
        self.0.lock()[word * WORD..][..WORD].copy_from_slice(&value.to_le_bytes());
    }
}

struct Written(fs::File);

impl Scratch for Written {
    fn set(&self, word: usize, value: u64) {
        if let Err(error) = self.0.write_all_at(&value.to_le_bytes(), (word * WORD) as u64) {
            tracing::trace!(%error, "a scratch file was not written");
        }
    }
}
