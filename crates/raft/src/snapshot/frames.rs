//! Frames snapshot chunks in a byte stream: each is prefixed with its length.
//!
//! A value is always in one chunk, however large. The length has four bytes; if they are [`LONG_LENGTH_MARKER`], the next
//! eight hold the real length. [`OWNERS_MARKER`] may precede that: the databases of the chunk's bytes follow it, as `count
//! u64`, and then `database u64 | end u64` for each run. `u64::MAX` stands for no database.

use std::{collections::VecDeque, io};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use meridian_topology::{DatabaseId, OwnedBytes};

use crate::machine::SnapshotSource;

const LENGTH_BYTES: usize = 4;
const LONG_LENGTH_MARKER: u32 = u32::MAX;
const LONG_LENGTH_BYTES: usize = 8;
const OWNERS_MARKER: u32 = u32::MAX - 1;

/// Appends a chunk with its owners. An empty one is left out.
pub(super) fn put_chunk(out: &mut BytesMut, chunk: &[u8], owners: &[OwnedBytes]) {
    if !chunk.is_empty() {
        put_owners(out, owners);
        put_head(out, chunk);
        out.extend_from_slice(chunk);
    }
}

/// Appends the owners of the next chunk's bytes, if it has any.
fn put_owners(out: &mut BytesMut, owners: &[OwnedBytes]) {
    if !owners.is_empty() {
        out.put_u32_le(OWNERS_MARKER);
        out.put_u64_le(owners.len() as u64);
    }
    for OwnedBytes { owner, end } in owners {
        out.put_u64_le(owner.map_or(u64::MAX, |database| database.0.into()));
        out.put_u64_le(*end as u64);
    }
}

/// Appends the length prefix of a chunk.
fn put_head(out: &mut BytesMut, chunk: &[u8]) {
    match u32::try_from(chunk.len()) {
        Ok(length) if length < OWNERS_MARKER => out.put_u32_le(length),
        _ => {
            out.put_u32_le(LONG_LENGTH_MARKER);
            out.put_u64_le(chunk.len() as u64);
        }
    }
}

fn torn() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a snapshot ends within a chunk")
}

/// The owners of the bytes of a stream that have not been taken yet.
#[derive(Default)]
pub(super) struct OwnerRuns {
    /// The runs that end after `position`, by their offsets in the stream.
    runs: VecDeque<OwnedBytes>,
    position: usize,
}

impl OwnerRuns {
    /// For a stream that is read from an offset on.
    pub(super) fn at(position: usize) -> OwnerRuns {
        OwnerRuns { runs: VecDeque::new(), position }
    }

    /// Adds a chunk that ends at the offset `end` of the stream.
    pub(super) fn add(&mut self, chunk: &[u8], owners: &[OwnedBytes], end: usize) {
        let first = end - chunk.len();
        self.runs.push_back(OwnedBytes { owner: None, end: first });
        self.runs.extend(owners.iter().map(|run| OwnedBytes { end: first + run.end, ..*run }));
        self.runs.push_back(OwnedBytes { owner: None, end });
    }

    /// The owners of the next `length` bytes, whose chunks must have been added, with offsets from their start.
    pub(super) fn take(&mut self, length: usize) -> Vec<OwnedBytes> {
        let start = self.position;
        self.position += length;
        let mut taken: Vec<_> =
            std::iter::from_fn(|| self.runs.pop_front_if(|run| run.end < self.position)).collect();
        taken.extend(self.runs.front().map(|run| OwnedBytes { end: self.position, ..*run }));
        taken.into_iter().map(|run| OwnedBytes { end: run.end - start, ..run }).collect()
    }
}

/// Tells which databases own the bytes of a stream of blocks.
pub(super) struct OwnerReader<I> {
    chunks: ChunkReader<I>,
    owners: OwnerRuns,
}

impl<I: Iterator<Item = io::Result<Bytes>>> OwnerReader<I> {
    pub(super) fn new(blocks: I) -> Self {
        OwnerReader { chunks: ChunkReader::new(blocks), owners: OwnerRuns::default() }
    }

    /// Passes over the next `length` bytes.
    pub(super) fn skip(&mut self, length: u64) -> io::Result<()> {
        let step = super::BLOCK_BYTES as u64;
        (0..length)
            .step_by(super::BLOCK_BYTES)
            .try_for_each(|done| self.take(step.min(length - done) as usize).map(drop))
    }

    /// The owners of the next `length` bytes, with offsets from their start.
    pub(super) fn take(&mut self, length: usize) -> io::Result<Vec<OwnedBytes>> {
        while self.owners.runs.back().is_none_or(|last| last.end < self.owners.position + length) {
            let chunk = self.chunks.read()?.ok_or_else(torn)?;
            self.owners.add(
                &chunk,
                &self.chunks.owners,
                self.chunks.gathered as usize - self.chunks.buffer.len(),
            );
        }
        Ok(self.owners.take(length))
    }
}

/// Reads the chunks from a stream of blocks.
pub(super) struct ChunkReader<I> {
    blocks: I,
    buffer: BytesMut,
    failed: bool,
    /// The bytes that were taken from `blocks`.
    gathered: u64,
    /// Those of the last chunk.
    owners: Vec<OwnedBytes>,
}

impl<I: Iterator<Item = io::Result<Bytes>>> ChunkReader<I> {
    pub(super) fn new(blocks: I) -> Self {
        ChunkReader { blocks, buffer: BytesMut::new(), failed: false, gathered: 0, owners: Vec::new() }
    }

    /// Buffers at least `count` bytes, allocating only as they arrive. Returns false if the stream ends first.
    fn gather(&mut self, count: usize) -> io::Result<bool> {
        while self.buffer.len() < count {
            match self.blocks.next() {
                Some(block) => {
                    let block = block?;
                    self.gathered += block.len() as u64;
                    self.buffer.extend_from_slice(&block);
                }
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    fn read_u64(&mut self) -> io::Result<u64> {
        if self.gather(LONG_LENGTH_BYTES)? { Ok(self.buffer.get_u64_le()) } else { Err(torn()) }
    }

    fn read(&mut self) -> io::Result<Option<Bytes>> {
        self.owners.clear();
        let length = loop {
            if !self.gather(LENGTH_BYTES)? {
                return if self.buffer.is_empty() && self.owners.is_empty() { Ok(None) } else { Err(torn()) };
            }
            match self.buffer.get_u32_le() {
                OWNERS_MARKER => {
                    for _ in 0..self.read_u64()? {
                        let owner = u32::try_from(self.read_u64()?).ok().map(DatabaseId);
                        let end = self.read_u64()? as usize;
                        self.owners.push(OwnedBytes { owner, end });
                    }
                }
                LONG_LENGTH_MARKER => break self.read_u64()?,
                length => break u64::from(length),
            }
        };
        let length = usize::try_from(length).map_err(|_| torn())?;
        if !self.gather(length)? {
            return Err(torn());
        }
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

impl<I: Iterator<Item = io::Result<Bytes>> + Send> SnapshotSource for ChunkReader<I> {
    fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.read()?.map(Vec::from))
    }

    fn owners(&mut self) -> Vec<OwnedBytes> {
        self.owners.clone()
    }
}

impl<I: Iterator<Item = io::Result<Bytes>>> Iterator for ChunkReader<I> {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let next = self.read().transpose();
        self.failed = matches!(next, Some(Err(_)));
        next
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn framed(chunks: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        for chunk in chunks {
            put_head(&mut bytes, chunk);
            bytes.extend_from_slice(chunk);
        }
        bytes.to_vec()
    }

    #[test]
    fn a_length_that_needs_more_than_four_bytes_has_eight() {
        let bytes =
            [&LONG_LENGTH_MARKER.to_le_bytes()[..], &3_u64.to_le_bytes(), b"abc", &1_u32.to_le_bytes(), b"d"]
                .concat();
        assert_eq!(read(&bytes, 5).unwrap(), [b"abc".to_vec(), b"d".to_vec()]);
        assert!(read(&bytes[..9], 5).is_err());
    }

    fn read(bytes: &[u8], block: usize) -> io::Result<Vec<Vec<u8>>> {
        let blocks = bytes.chunks(block).map(|block| Ok(Bytes::copy_from_slice(block)));
        ChunkReader::new(blocks).map(|chunk| chunk.map(|chunk| chunk.to_vec())).collect()
    }

    proptest! {
        #[test]
        fn chunks_come_back_however_the_stream_is_cut(
            chunks in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 0..20),
            block in 1_usize..70,
        ) {
            prop_assert_eq!(read(&framed(&chunks), block).unwrap(), chunks);
        }

        #[test]
        fn a_stream_that_was_cut_short_is_refused(
            chunks in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..50), 1..5),
            cut in 1_usize..50,
        ) {
            let bytes = framed(&chunks);
            let last = chunks.last().map_or(0, Vec::len) + LENGTH_BYTES;
            let cut = cut.min(last - 1);
            prop_assert!(read(&bytes[..bytes.len() - cut], 16).is_err());
        }

        #[test]
        fn garbage_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = read(&bytes, 7);
        }
    }

    #[test]
    fn every_byte_has_its_owner_wherever_the_blocks_end() {
        let mut stream = BytesMut::new();
        let run = |id: Option<u32>, end| OwnedBytes { owner: id.map(DatabaseId), end };
        let chunks = [&b"..aaabb."[..], b"..", b"bbbbba"];
        let owners = [
            vec![run(None, 2), run(Some(97), 5), run(Some(98), 7)],
            vec![],
            vec![run(Some(98), 5), run(Some(97), 6)],
        ];
        for (chunk, owners) in chunks.iter().zip(&owners) {
            put_owners(&mut stream, owners);
            put_head(&mut stream, chunk);
            stream.extend_from_slice(chunk);
        }
        for size in 1..=stream.len() {
            let blocks = || stream.chunks(size).map(|block| Ok(Bytes::copy_from_slice(block)));
            assert_eq!(ChunkReader::new(blocks()).collect::<io::Result<Vec<_>>>().unwrap(), chunks);
            let mut reader = OwnerReader::new(blocks());
            let mut owned = Vec::new();
            for block in stream.chunks(size) {
                let mut start = 0;
                for OwnedBytes { owner, end } in reader.take(block.len()).unwrap() {
                    let bytes = &block[std::mem::replace(&mut start, end)..end];
                    assert!(owner.is_none_or(|id| bytes.iter().all(|byte| u32::from(*byte) == id.0)));
                    if owner.is_some() {
                        owned.extend(bytes.iter());
                    }
                }
            }
            assert_eq!(String::from_utf8(owned).unwrap(), "aaabbbbbbba");
        }
    }
}
