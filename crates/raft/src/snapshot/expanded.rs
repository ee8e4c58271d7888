//! Reads a checkpoint as the blocks of an ordinary snapshot, so that its receiver needs no tree.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use meridian_rt::clock::Instant;
use meridian_storage::SnapshotFile;
use meridian_topology::OwnedBytes;
use parking_lot::Mutex;

use super::{
    BLOCK_BYTES,
    frames::{self, ChunkReader, OwnerRuns},
};
use crate::{
    machine::{Expansion, SnapshotSource},
    types::SnapshotMeta,
};

/// A resumed transfer reads at most this many bytes again.
const BOOKMARK_BYTES: u64 = if cfg!(test) { 500_000 } else { 64 << 20 };

/// A checkpoint that is being sent. It keeps its file and its rows while later checkpoints replace them.
pub(super) struct Expanded {
    pub(super) meta: SnapshotMeta,
    pub(super) file: SnapshotFile,
    expansion: Expansion,
    /// Sources that go on at these offsets.
    bookmarks: Mutex<BTreeMap<u64, Box<dyn SnapshotSource>>>,
    /// By node: the most bytes that it has reported to have, and since when.
    received: Mutex<BTreeMap<u64, (u64, Instant)>>,
}

impl Expanded {
    pub(super) fn new(meta: SnapshotMeta, file: SnapshotFile, expansion: Expansion) -> Arc<Expanded> {
        Arc::new(Expanded { meta, file, expansion, bookmarks: Mutex::default(), received: Mutex::default() })
    }

    /// Notes how many bytes a receiver has. Returns for how long it has got no further.
    pub(super) fn note_offset(&self, target: u64, offset: u64) -> Duration {
        let now = Instant::now();
        let mut received = self.received.lock();
        let furthest = received.entry(target).or_insert((offset, now));
        if offset > furthest.0 {
            *furthest = (offset, now);
        }
        now - furthest.1
    }

    /// The id under which the receiver keeps it. Its bytes are not those of the file.
    pub(super) fn id(&self) -> u128 {
        !self.file.id()
    }

    /// The blocks from an offset on. Blocks on the disk.
    pub(super) fn blocks_from(self: &Arc<Self>, offset: u64) -> io::Result<ExpandedBlocks> {
        let marked = self
            .bookmarks
            .lock()
            .range(..=offset)
            .next_back()
            .and_then(|(at, source)| Some((*at, source.bookmark()?)));
        let (position, source) =
            marked.unwrap_or_else(|| (0, (self.expansion)(Box::new(ChunkReader::new(self.file.reader())))));
        let mut blocks = ExpandedBlocks {
            of: Arc::clone(self),
            source,
            position,
            buffer: BytesMut::new(),
            owners: OwnerRuns::at(position as usize),
        };
        while blocks.position < offset {
            let skipped = blocks.take(BLOCK_BYTES.min((offset - blocks.position) as usize))?;
            skipped.ok_or_else(|| io::Error::other("the receiver has more than the whole snapshot"))?;
        }
        Ok(blocks)
    }
}

pub(super) struct ExpandedBlocks {
    of: Arc<Expanded>,
    source: Box<dyn SnapshotSource>,
    /// The offset of the buffer's first byte.
    position: u64,
    buffer: BytesMut,
    owners: OwnerRuns,
}

impl ExpandedBlocks {
    /// The next `length` bytes or the last ones, with their owners; `None` at the end.
    pub(super) fn take(&mut self, length: usize) -> io::Result<Option<(Bytes, Vec<OwnedBytes>)>> {
        while self.buffer.len() < length
            && let Some(chunk) = self.source.next_chunk()?
        {
            let owners = self.source.owners();
            frames::put_chunk(&mut self.buffer, &chunk, &owners);
            let end = self.position + self.buffer.len() as u64;
            self.owners.add(&chunk, &owners, end as usize);
            let mut bookmarks = self.of.bookmarks.lock();
            if end >= bookmarks.last_key_value().map_or(0, |(at, _)| *at) + BOOKMARK_BYTES {
                bookmarks.extend(self.source.bookmark().map(|source| (end, source)));
            }
        }
        let block = self.buffer.split_to(length.min(self.buffer.len())).freeze();
        self.position += block.len() as u64;
        Ok((!block.is_empty()).then(|| {
            let owners = self.owners.take(block.len());
            (block, owners)
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        path::Path,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use meridian_rt::disk::SimDisk;
    use meridian_storage::Snapshots;
    use meridian_topology::DatabaseId;

    use super::*;

    /// Chunks of different lengths and owners, which count how many were made.
    #[derive(Clone)]
    struct Chunks(u8, Arc<AtomicUsize>);

    impl SnapshotSource for Chunks {
        fn next_chunk(&mut self) -> io::Result<Option<Vec<u8>>> {
            if self.0 == 40 {
                return Ok(None);
            }
            self.0 += 1;
            self.1.fetch_add(1, Ordering::Relaxed);
            Ok(Some(vec![self.0; 90_000 + usize::from(self.0)]))
        }

        fn owners(&mut self) -> Vec<OwnedBytes> {
            vec![OwnedBytes { owner: Some(DatabaseId(self.0.into())), end: 50_000 }]
        }

        fn bookmark(&self) -> Option<Box<dyn SnapshotSource>> {
            Some(Box::new(self.clone()))
        }
    }

    #[test]
    fn a_transfer_resumes_at_any_block_from_the_last_bookmark() {
        let snapshots = Snapshots::open(SimDisk::new(1).mount(), Path::new("/snapshots")).unwrap();
        let file = snapshots.create(1, Bytes::new(), None).unwrap().finish().unwrap();
        let made = Arc::new(AtomicUsize::new(0));
        let chunks = Chunks(0, Arc::clone(&made));
        let expanded =
            Expanded::new(SnapshotMeta::default(), file, Box::new(move |_| Box::new(chunks.clone())));
        let rest = |mut blocks: ExpandedBlocks| {
            std::iter::from_fn(|| blocks.take(BLOCK_BYTES).unwrap()).collect::<Vec<_>>()
        };
        let all = rest(expanded.blocks_from(0).unwrap());
        assert_eq!(ChunkReader::new(all.iter().map(|(block, _)| Ok(block.clone()))).flatten().count(), 40);
        for done in 0..=all.len() {
            made.store(0, Ordering::Relaxed);
            let blocks =
                expanded.blocks_from(all[..done].iter().map(|(block, _)| block.len() as u64).sum()).unwrap();
            assert!(made.load(Ordering::Relaxed) <= 7);
            assert!(
                rest(blocks).iter().map(|(block, _)| block).eq(all[done..].iter().map(|(block, _)| block))
            );
        }
    }
}
