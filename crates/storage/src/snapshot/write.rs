//! Writes a snapshot file, either built locally or received from another node.

use std::{io, mem, path::PathBuf};

use meridian_cipher::FileKey;
use meridian_rt::disk::File;

use super::{
    Origin, SnapshotFile, Snapshots,
    format::{KEY_PURPOSE, SnapshotHeader, Trailer},
    pending::PendingFile,
};
use crate::{
    chunk::{self, CHUNK_HEADER, ChunkHeader},
    keyring::FileCipher,
};

/// Chunks are buffered up to this many bytes before they are written.
const BUFFER_BYTES: usize = 256 << 10;
/// The number of bytes between two syncs, so that the log's own syncs never wait for a whole snapshot.
const SYNC_BYTES: u64 = 4 << 20;
/// The maximum size of a chunk, in bytes.
pub(super) const CHUNK_MAX: usize = 64 << 20;

/// A snapshot that is being written.
///
/// If it is dropped before [`SnapshotWriter::finish`], a locally built file is deleted, and a received one is kept for
/// [`Snapshots::receive`] to resume. After a disk error a received file is deleted too, because reads may show data
/// that is not on the disk.
pub struct SnapshotWriter {
    snapshots: Snapshots,
    path: PathBuf,
    file: Box<dyn File>,
    cipher: FileCipher,
    group: u32,
    id: u128,
    origin: Origin,
    buffer: Vec<u8>,
    /// The file offset at which the buffer will be written.
    offset: u64,
    unsynced: u64,
    written: Trailer,
    state: WriteState,
}

#[derive(PartialEq, Eq)]
enum WriteState {
    Open,
    /// A write or sync failed, so further data would follow a hole.
    Failed,
    /// The file is complete and durable, but does not have its final name yet.
    Sealed,
    Finished,
}

impl SnapshotWriter {
    pub(super) fn create(
        snapshots: Snapshots,
        path: PathBuf,
        header: SnapshotHeader,
        newest: Option<u128>,
    ) -> io::Result<SnapshotWriter> {
        let cipher = snapshots.0.keys.for_new_file(KEY_PURPOSE)?;
        let file = snapshots.0.disk.open(&path, true)?;
        SnapshotWriter::start(snapshots, path, file, cipher, &header, Origin::Built { newest })
    }

    pub(super) fn resume(
        snapshots: Snapshots,
        path: PathBuf,
        header: SnapshotHeader,
    ) -> io::Result<SnapshotWriter> {
        let file = snapshots.0.disk.open(&path, true)?;
        let keys = &snapshots.0.keys;
        let (cipher, mut offset) = match SnapshotHeader::read(&path, &*file, keys) {
            Ok((found, cipher, end)) if found == header && cipher.number() == keys.current() => (cipher, end),
            // The file is empty, its header does not match, or its key is an older one, so the transfer starts over.
            _ => {
                let cipher = keys.for_new_file(KEY_PURPOSE)?;
                file.set_len(0)?;
                if keys.has_master() {
                    // A power failure must not leave the old chunks behind a header that names the new key.
                    file.sync()?;
                }
                return SnapshotWriter::start(snapshots, path, file, cipher, &header, Origin::Received);
            }
        };
        let mut written = Trailer::default();
        while let Some(chunk) = whole_chunk(&*file, cipher.key(), offset, written.chunks)? {
            written.chunks += 1;
            written.bytes += chunk.length as u64;
            offset += (CHUNK_HEADER + chunk.stored) as u64;
        }
        file.set_len(offset)?;
        let mut writer = SnapshotWriter::start(snapshots, path, file, cipher, &header, Origin::Received)?;
        writer.buffer.clear();
        (writer.offset, writer.written) = (offset, written);
        Ok(writer)
    }

    fn start(
        snapshots: Snapshots,
        path: PathBuf,
        file: Box<dyn File>,
        cipher: FileCipher,
        header: &SnapshotHeader,
        origin: Origin,
    ) -> io::Result<SnapshotWriter> {
        Ok(SnapshotWriter {
            snapshots,
            path,
            file,
            group: header.group,
            id: header.id,
            origin,
            buffer: header.encode(&cipher)?,
            cipher,
            offset: 0,
            unsynced: 0,
            written: Trailer::default(),
            state: WriteState::Open,
        })
    }

    /// Bytes of all chunks so far, those of an earlier transfer included.
    pub fn bytes(&self) -> u64 {
        self.written.bytes
    }

    /// Adds a chunk of at most 64 MiB. An empty chunk is ignored, so that a byte offset identifies at most one chunk.
    ///
    /// # Errors
    /// If the chunk is too long, or the disk fails. After a disk error, nothing more can be written.
    pub fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        if chunk.len() > CHUNK_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the chunk is too long"));
        }
        if chunk.is_empty() {
            return Ok(());
        }
        chunk::put(self.cipher.key(), self.written.chunks, chunk, &mut self.buffer)?;
        self.written.chunks += 1;
        self.written.bytes += chunk.len() as u64;
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    /// Writes the trailer and makes the snapshot durable. No chunks can be added afterwards.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn seal(&mut self) -> io::Result<()> {
        if self.state == WriteState::Sealed {
            return Ok(());
        }
        self.written.put(self.cipher.key(), &mut self.buffer)?;
        self.flush()?;
        // Marked as failed until the sync succeeds, because after a failed sync the page cache would still show a
        // complete file.
        self.state = WriteState::Failed;
        self.file.sync()?;
        self.state = WriteState::Sealed;
        Ok(())
    }

    /// Makes the snapshot durable and installs it as the group's newest, unless a newer one was received since it was
    /// begun. Returns the group's newest snapshot.
    ///
    /// # Errors
    /// If the disk fails. The group's older snapshot then remains.
    pub fn finish(mut self) -> io::Result<SnapshotFile> {
        self.seal()?;
        let file = self.snapshots.install(&self.path, self.group, self.origin)?;
        self.state = WriteState::Finished;
        Ok(file)
    }

    /// Makes a locally built snapshot survive a crash without installing it.
    ///
    /// # Errors
    /// [`io::ErrorKind::Interrupted`] if another snapshot was installed since it was begun; or if the disk fails.
    pub(crate) fn make_pending(mut self) -> io::Result<PendingFile> {
        self.seal()?;
        let newest = self.snapshots.latest(self.group).map(|file| file.id());
        if self.origin != (Origin::Built { newest }) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let pending = PendingFile::new(self.snapshots.clone(), self.group, self.id, newest);
        let store = &self.snapshots.0;
        store.disk.rename(&self.path, &pending.path())?;
        // Dropping the writer deletes the file under this name.
        self.path = pending.path();
        store.disk.sync_dir(&store.directory)?;
        self.state = WriteState::Finished;
        Ok(pending)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.state != WriteState::Open {
            return Err(io::Error::other("an earlier write of this snapshot failed"));
        }
        let buffer = mem::take(&mut self.buffer);
        let outcome = self.write_through(&buffer);
        self.buffer = buffer;
        self.buffer.clear();
        if outcome.is_err() {
            self.state = WriteState::Failed;
        }
        outcome
    }

    fn write_through(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= SYNC_BYTES {
            self.file.sync()?;
            self.unsynced = 0;
        }
        Ok(())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if self.state == WriteState::Finished {
            return;
        }
        let goes_on = self.origin == Origin::Received
            && match self.state {
                WriteState::Open => self.flush().is_ok(),
                WriteState::Failed => false,
                WriteState::Sealed | WriteState::Finished => true,
            };
        let kept = if goes_on { Ok(()) } else { self.snapshots.0.disk.remove(&self.path) };
        self.snapshots.stop_receiving(&self.path);
        if let Err(error) = kept {
            tracing::info!(path = %self.path.display(), %error, "failed to remove an unfinished snapshot");
        }
    }
}

/// The header of the chunk at `offset`, if the chunk is complete and intact.
fn whole_chunk(
    file: &dyn File,
    key: Option<&FileKey>,
    offset: u64,
    number: u64,
) -> io::Result<Option<ChunkHeader>> {
    let mut head = [0; CHUNK_HEADER];
    if file.read_at(&mut head, offset)? < CHUNK_HEADER {
        return Ok(None);
    }
    let Some(header) = ChunkHeader::decode(&head, key) else { return Ok(None) };
    let start = offset + CHUNK_HEADER as u64;
    if header.length == 0 || start + header.stored as u64 > file.len()? {
        return Ok(None);
    }
    let mut chunk = vec![0; header.stored];
    let filled = file.read_at(&mut chunk, start)?;
    chunk.truncate(filled);
    Ok(header.open(key, number, chunk.into()).map(|_| header))
}
