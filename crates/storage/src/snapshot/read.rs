//! Reads a snapshot's chunks.

use std::io;

use bytes::Bytes;

use super::{SnapshotFile, format::Trailer};
use crate::chunk::{CHUNK_HEADER, ChunkHeader};

/// The size of one read in bytes, unless a single chunk is larger.
const BUFFER_BYTES: u64 = 512 << 10;

/// An iterator over a snapshot's chunks, as they were written. It ends after the first error.
pub struct SnapshotReader {
    file: SnapshotFile,
    /// The file offset of the next chunk.
    offset: u64,
    /// Bytes of the file from `offset` on.
    buffer: Bytes,
    read: Trailer,
    ended: bool,
}

impl SnapshotReader {
    pub(super) fn new(file: SnapshotFile) -> SnapshotReader {
        SnapshotReader {
            offset: file.0.start,
            file,
            buffer: Bytes::new(),
            read: Trailer::default(),
            ended: false,
        }
    }

    /// The snapshot that is read.
    pub fn file(&self) -> &SnapshotFile {
        &self.file
    }

    /// Bytes of all chunks read so far.
    pub fn bytes(&self) -> u64 {
        self.read.bytes
    }

    pub(super) fn skip_to(&mut self, bytes: u64) -> io::Result<()> {
        while self.read.bytes < bytes {
            let Some(header) = self.header()? else { break };
            self.check_inside(header.stored)?;
            self.advance(&header);
        }
        if self.read.bytes == bytes {
            Ok(())
        } else {
            let text = format!("offset {bytes} of the snapshot is not a chunk boundary");
            Err(io::Error::new(io::ErrorKind::InvalidInput, text))
        }
    }

    fn step(&mut self) -> io::Result<Option<Bytes>> {
        let Some(header) = self.header()? else {
            return if self.read == self.file.0.trailer { Ok(None) } else { Err(self.damaged()) };
        };
        self.check_inside(header.stored)?;
        self.fill(CHUNK_HEADER + header.stored)?;
        let stored = self.buffer.slice(CHUNK_HEADER..CHUNK_HEADER + header.stored);
        let chunk =
            header.open(self.file.0.cipher.key(), self.read.chunks, stored).ok_or_else(|| self.damaged())?;
        self.advance(&header);
        Ok(Some(chunk))
    }

    /// The next chunk's header; `None` where the trailer begins.
    fn header(&mut self) -> io::Result<Option<ChunkHeader>> {
        if self.offset == self.file.0.end {
            return Ok(None);
        }
        self.fill(CHUNK_HEADER)?;
        match ChunkHeader::decode(&self.buffer, self.file.0.cipher.key()) {
            Some(header) => Ok(Some(header)),
            None => Err(self.damaged()),
        }
    }

    fn check_inside(&self, length: usize) -> io::Result<()> {
        let inside = self.offset + (CHUNK_HEADER + length) as u64 <= self.file.0.end;
        if inside { Ok(()) } else { Err(self.damaged()) }
    }

    fn advance(&mut self, header: &ChunkHeader) {
        let length = CHUNK_HEADER + header.stored;
        self.buffer = self.buffer.slice(length.min(self.buffer.len())..);
        self.offset += length as u64;
        self.read.chunks += 1;
        self.read.bytes += header.length as u64;
    }

    /// Ensures that the buffer holds at least `wanted` bytes. Reports corruption if the chunk data ends earlier.
    fn fill(&mut self, wanted: usize) -> io::Result<()> {
        if self.buffer.len() >= wanted {
            return Ok(());
        }
        let opened = &self.file.0;
        let left = opened.end.saturating_sub(self.offset);
        let mut buffer = vec![0; left.min(BUFFER_BYTES.max(wanted as u64)) as usize];
        let filled = opened.file.read_at(&mut buffer, self.offset)?;
        buffer.truncate(filled);
        self.buffer = buffer.into();
        if filled < wanted { Err(self.damaged()) } else { Ok(()) }
    }

    fn damaged(&self) -> io::Error {
        let path = self.file.0.path.display();
        let text = format!("{path}: damaged at offset {}: not chunk {}", self.offset, self.read.chunks);
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

impl Iterator for SnapshotReader {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        if self.ended {
            return None;
        }
        let step = self.step().transpose();
        self.ended = !matches!(step, Some(Ok(_)));
        step
    }
}
