//! Encodes the records of one log write into as few buffers as possible.

use std::{io, mem, ops::Range};

use bytes::Bytes;
use crc32fast::Hasher;
use meridian_cipher::TAG_BYTES;
use meridian_rt::disk::File;

use super::{
    record::{ALIGNMENT, RECORD_HEADER, RecordHeader, RecordKind, Stamp, start_hash},
    segment::Segment,
};
use crate::keyring::FileCipher;

/// A plain payload of at least this many bytes is written from its own buffer instead of being copied.
const SHARED_MIN: usize = 32 << 10;
/// A buffer that has grown beyond this is not kept for the next batch.
const BUFFER_KEPT: usize = 8 << 20;

enum Piece {
    Copied(Range<usize>),
    Shared(Bytes),
}

/// Records that are written together.
pub(super) struct RecordBatch {
    stamp: Stamp,
    /// `None` in a plain segment.
    cipher: Option<FileCipher>,
    number: u32,
    /// The batch's start offset in the segment.
    offset: u64,
    length: u64,
    buffer: Vec<u8>,
    pieces: Vec<Piece>,
    /// The length of the prefix of `buffer` that `pieces` already covers.
    pieced: usize,
    /// The newest record. Its header is not encoded yet, because it may need the flag for the batch's last record.
    open: Option<(usize, RecordHeader, Hasher)>,
}

impl RecordBatch {
    pub(super) fn new() -> RecordBatch {
        RecordBatch {
            stamp: Stamp { generation: 0, salt: 0, is_encrypted: false },
            cipher: None,
            number: 0,
            offset: 0,
            length: 0,
            buffer: Vec::new(),
            pieces: Vec::new(),
            pieced: 0,
            open: None,
        }
    }

    /// Clears the batch and starts a new one at `offset` in a segment.
    pub(super) fn start(&mut self, segment: &Segment, number: u32, offset: u64) {
        self.pieces.clear();
        if self.buffer.capacity() > BUFFER_KEPT {
            self.buffer = Vec::new();
        }
        self.buffer.clear();
        (self.stamp, self.number, self.offset) = (segment.stamp, number, offset);
        self.cipher = segment.stamp.is_encrypted.then(|| segment.cipher.clone());
        (self.length, self.pieced, self.open) = (0, 0, None);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The batch's end offset in the segment.
    pub(super) fn end(&self) -> u64 {
        self.offset + self.length
    }

    /// Adds a record and returns its offset in the segment.
    pub(super) fn push(&mut self, mut header: RecordHeader, payload: &Bytes) -> u64 {
        header.length = payload.len() as u32;
        header.batch = self.number;
        header.first = self.is_empty();
        self.close_record(false);
        let at = self.buffer.len();
        self.buffer.resize(at + RECORD_HEADER, 0);
        let mut hasher = start_hash(self.stamp);
        if self.stamp.is_encrypted {
            self.encrypt(&header, payload);
            hasher.update(&self.buffer[at + RECORD_HEADER..]);
        } else if payload.len() >= SHARED_MIN {
            hasher.update(payload);
            self.pieces.push(Piece::Copied(self.pieced..self.buffer.len()));
            self.pieced = self.buffer.len();
            self.pieces.push(Piece::Shared(payload.clone()));
        } else {
            hasher.update(payload);
            self.buffer.extend_from_slice(payload);
        }
        let length = RECORD_HEADER + payload.len() + self.stamp.tag_bytes();
        let padded = length.next_multiple_of(ALIGNMENT);
        self.buffer.resize(self.buffer.len() + padded - length, 0);
        self.open = Some((at, header, hasher));
        let offset = self.end();
        self.length += padded as u64;
        offset
    }

    /// Appends the ciphertext and tag of the next record. The payload is copied first, because Raft shares it.
    fn encrypt(&mut self, header: &RecordHeader, payload: &[u8]) {
        if header.kind == RecordKind::Seal {
            return self.buffer.extend_from_slice(&[0; TAG_BYTES]);
        }
        let offset = self.end();
        let start = self.buffer.len();
        let key = self.cipher.as_ref().and_then(FileCipher::key).expect("an encrypted segment has a key");
        #[cfg(test)]
        super::tests::claim_nonce(self.cipher.as_ref().and_then(FileCipher::header), offset);
        // Without the reservation, the tag could double the buffer of a large payload.
        self.buffer.reserve(payload.len() + TAG_BYTES + ALIGNMENT);
        self.buffer.extend_from_slice(payload);
        let tag = key.seal_record(offset, &header.associated(), &mut self.buffer[start..]);
        self.buffer.extend_from_slice(&tag);
    }

    fn close_record(&mut self, last: bool) {
        if let Some((at, mut header, hasher)) = self.open.take() {
            header.last = last;
            let bytes = header.encode(self.stamp, hasher);
            self.buffer[at..at + RECORD_HEADER].copy_from_slice(&bytes);
        }
    }

    /// Writes the batch to its segment; it is not durable yet.
    pub(super) fn write(&mut self, file: &dyn File) -> io::Result<()> {
        self.close_record(true);
        let rest = mem::replace(&mut self.pieced, self.buffer.len())..self.buffer.len();
        self.pieces.push(Piece::Copied(rest));
        let mut offset = self.offset;
        for piece in &self.pieces {
            let bytes = match piece {
                Piece::Copied(range) => &self.buffer[range.clone()],
                Piece::Shared(bytes) => &bytes[..],
            };
            if !bytes.is_empty() {
                file.write_at(bytes, offset)?;
            }
            offset += bytes.len() as u64;
        }
        // Releases the references to the shared payloads.
        self.pieces.clear();
        Ok(())
    }
}
