//! Direct I/O for the log: writes that bypass the page cache and are durable when they return.
//!
//! A log is written once, sequentially, and synced constantly. With the page cache, every sync has to find the dirty
//! pages, write them and mark them clean. Writing from an aligned buffer takes half the CPU and three quarters of the
//! time (measured with 400-byte records on ext4: 64 → 36 µs, 167 → 121 µs; if three logs share a disk, the time may be
//! the same).

use std::{
    fs,
    io::{self, ErrorKind},
    ops::Range,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

use parking_lot::Mutex;

use super::RealFile;
use crate::disk::File;

/// The size and alignment of direct writes: the largest common block size of devices.
const BLOCK: usize = 4096;
/// Larger writes use the page cache, which is cheaper than copying them into the aligned buffer.
const COPIED_BYTES: usize = 1 << 20;

/// A file that is written sequentially with direct I/O; see [`crate::disk::Disk::open_sequential`].
pub(super) struct DirectFile {
    /// The same file through the page cache, for all operations except direct writes.
    buffered: RealFile,
    direct: fs::File,
    staged: Mutex<Staged>,
}

/// The buffer of the next direct write: the existing start of its first block, followed by the bytes written since the
/// last sync.
#[derive(Default)]
struct Staged {
    blocks: Blocks,
    /// The file offset of the first block.
    offset: u64,
    /// The buffer has bytes that are not on disk yet.
    dirty: bool,
    /// A write has gone through the page cache since the last sync.
    cached: bool,
    /// The file system has rejected a direct write, so all writes use the page cache.
    refused: bool,
}

impl DirectFile {
    /// Opens the file for direct I/O. Returns `buffered` as the inner error if the file system does not support that.
    pub(super) fn open(path: &Path, buffered: fs::File) -> io::Result<Result<DirectFile, fs::File>> {
        match fs::OpenOptions::new().write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(path) {
            Ok(direct) => {
                Ok(Ok(DirectFile { buffered: RealFile(buffered), direct, staged: Mutex::default() }))
            }
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(Err(buffered)),
            Err(error) => Err(error),
        }
    }
}

impl File for DirectFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.buffered.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let staged = &mut *self.staged.lock();
        if bytes.len() > COPIED_BYTES {
            staged.flush(&self.direct, &self.buffered)?;
            staged.cached = true;
            self.buffered.write_at(bytes, offset)?;
            return staged.begin(&self.buffered, offset + bytes.len() as u64);
        }
        if offset != staged.offset + staged.blocks.bytes().len() as u64 {
            staged.flush(&self.direct, &self.buffered)?;
            staged.begin(&self.buffered, offset)?;
        }
        staged.blocks.extend(bytes);
        staged.dirty = true;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let staged = &mut *self.staged.lock();
        if !staged.dirty || staged.cached {
            staged.flush(&self.direct, &self.buffered)?;
            self.buffered.sync()?;
            staged.cached = false;
            return Ok(());
        }
        staged.flush(&self.direct, &self.buffered)
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.buffered.drop_cached()
    }

    fn len(&self) -> io::Result<u64> {
        self.buffered.len()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.buffered.set_len(length)
    }
}

impl Staged {
    /// Restarts the buffer at `offset`, and loads the bytes that precede it in its block.
    fn begin(&mut self, file: &RealFile, offset: u64) -> io::Result<()> {
        let before = (offset % BLOCK as u64) as usize;
        self.offset = offset - before as u64;
        self.blocks.clear();
        self.blocks.extend(&[0; BLOCK][..before]);
        file.read_at(self.blocks.bytes_mut(), self.offset)?;
        Ok(())
    }

    /// Durably writes the buffer, and keeps its last block if that is partial.
    fn flush(&mut self, direct: &fs::File, buffered: &RealFile) -> io::Result<()> {
        if !self.dirty {
            return Ok(());
        }
        if !self.refused {
            match direct.write_all_at(self.blocks.whole(), self.offset) {
                // Some file systems accept `O_DIRECT` when opening, but reject the write.
                Err(error) if error.kind() == ErrorKind::InvalidInput => self.refused = true,
                written => written?,
            }
        }
        if self.refused {
            buffered.write_at(self.blocks.whole(), self.offset)?;
            buffered.sync()?;
        }
        self.dirty = false;
        self.offset += self.blocks.forget_full() as u64;
        Ok(())
    }
}

/// A block-aligned buffer, as direct I/O requires.
#[derive(Default)]
struct Blocks {
    memory: Vec<u8>,
    used: Range<usize>,
}

impl Blocks {
    fn bytes(&self) -> &[u8] {
        &self.memory[self.used.clone()]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.used.clone()]
    }

    /// The contents, padded with zeroes to a block boundary.
    fn whole(&mut self) -> &[u8] {
        let end = self.used.start + self.used.len().next_multiple_of(BLOCK);
        self.memory[self.used.end..end].fill(0);
        &self.memory[self.used.start..end]
    }

    fn clear(&mut self) {
        self.used.end = self.used.start;
    }

    fn extend(&mut self, bytes: &[u8]) {
        let length = self.used.len() + bytes.len();
        if self.used.start + length.next_multiple_of(BLOCK) > self.memory.len() {
            self.grow(length);
        }
        let end = self.used.end + bytes.len();
        self.memory[self.used.end..end].copy_from_slice(bytes);
        self.used.end = end;
    }

    fn grow(&mut self, length: usize) {
        let capacity = length.next_multiple_of(BLOCK).next_power_of_two();
        let mut memory = vec![0; capacity + BLOCK];
        let start = memory.as_ptr().align_offset(BLOCK);
        let used = start..start + self.used.len();
        memory[used.clone()].copy_from_slice(self.bytes());
        (self.memory, self.used) = (memory, used);
    }

    /// Discards all full blocks, and returns the number of bytes discarded.
    fn forget_full(&mut self) -> usize {
        let full = self.used.len() / BLOCK * BLOCK;
        let rest = self.used.start + full..self.used.end;
        self.used.end = self.used.start + rest.len();
        self.memory.copy_within(rest, self.used.start);
        full
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, RealDisk};

    #[test]
    fn what_is_written_in_pieces_of_any_size_is_there_after_every_sync() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        RealDisk.open(&path, true).unwrap().write_at(&[7; 3 * BLOCK], 0).unwrap();
        let file = RealDisk.open_sequential(&path).unwrap();
        let mut expected = vec![7; 100];
        for (round, size) in
            [1, 300, 0, BLOCK, 3 * BLOCK - 1, 5, COPIED_BYTES * 4 + 17, 2, 9000].into_iter().enumerate()
        {
            let bytes: Vec<u8> = (0..size).map(|at| (at * 31 + round) as u8).collect();
            let (first, second) = bytes.split_at(size / 3);
            file.write_at(first, expected.len() as u64).unwrap();
            file.write_at(second, (expected.len() + first.len()) as u64).unwrap();
            file.sync().unwrap();
            expected.extend(bytes);
            let mut found = vec![0; expected.len()];
            assert_eq!(file.read_at(&mut found, 0).unwrap(), expected.len());
            assert!(found == expected, "after round {round}");
        }
    }

    #[test]
    fn writing_may_go_on_at_another_place() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        RealDisk.open(&path, true).unwrap().write_at(&[1; 2 * BLOCK], 0).unwrap();
        let file = RealDisk.open_sequential(&path).unwrap();
        file.write_at(b"head", 0).unwrap();
        file.write_at(b"tail", BLOCK as u64 + 10).unwrap();
        file.sync().unwrap();
        let mut found = vec![0; 2 * BLOCK];
        file.read_at(&mut found, 0).unwrap();
        assert_eq!(
            (&found[..4], &found[BLOCK..][..14]),
            (&b"head"[..], &b"\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01tail"[..])
        );
    }
}
