//! Frames snapshot chunks in a byte stream: each is prefixed with its length.
//!
//! A value is always in one chunk, however large. The length has four bytes; if they are [`LONG_LENGTH_MARKER`], the
//! next eight hold the real length.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};

const LENGTH_BYTES: usize = 4;
const LONG_LENGTH_MARKER: u32 = u32::MAX;
const LONG_LENGTH_BYTES: usize = 8;

/// Appends the length prefix of a chunk.
pub(super) fn put_head(out: &mut BytesMut, chunk: &[u8]) {
    match u32::try_from(chunk.len()) {
        Ok(length) if length != LONG_LENGTH_MARKER => out.put_u32_le(length),
        _ => {
            out.put_u32_le(LONG_LENGTH_MARKER);
            out.put_u64_le(chunk.len() as u64);
        }
    }
}

/// Reads the chunks from a stream of blocks.
pub(super) struct ChunkReader<I> {
    blocks: I,
    buffer: BytesMut,
    failed: bool,
}

impl<I: Iterator<Item = io::Result<Bytes>>> ChunkReader<I> {
    pub(super) fn new(blocks: I) -> Self {
        ChunkReader { blocks, buffer: BytesMut::new(), failed: false }
    }

    /// Buffers at least `count` bytes, allocating only as they arrive. Returns false if the stream ends first.
    fn gather(&mut self, count: usize) -> io::Result<bool> {
        while self.buffer.len() < count {
            match self.blocks.next() {
                Some(block) => self.buffer.extend_from_slice(&block?),
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    fn read(&mut self) -> io::Result<Option<Bytes>> {
        let torn = || io::Error::new(io::ErrorKind::InvalidData, "a snapshot ends within a chunk");
        if !self.gather(LENGTH_BYTES)? {
            return if self.buffer.is_empty() { Ok(None) } else { Err(torn()) };
        }
        let mut length = u64::from(self.buffer.get_u32_le());
        if length == u64::from(LONG_LENGTH_MARKER) {
            if !self.gather(LONG_LENGTH_BYTES)? {
                return Err(torn());
            }
            length = self.buffer.get_u64_le();
        }
        let length = usize::try_from(length).map_err(|_| torn())?;
        if !self.gather(length)? {
            return Err(torn());
        }
        Ok(Some(self.buffer.split_to(length).freeze()))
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
}
