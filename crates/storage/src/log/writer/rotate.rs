//! Rotates segments: seals the active one, begins the next, and releases those without live records.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;
use meridian_rt::{disk::Disk, random};

use super::{Active, LogWriter, Op};
use crate::{
    Keyring,
    log::{
        batch::RecordBatch,
        head::{Head, SavedHead},
        record::{KEY_PURPOSE, RecordHeader, RecordKind, Stamp, encode_segment_header},
        segment::{Segment, Segments, segment_path},
        spare::Spares,
        usage::SegmentUsage,
    },
};

/// The outcome of this writer's last attempt to save the file `head`.
pub(in crate::log) enum HeadState {
    Untried,
    Saved(SavedHead),
    Failed,
}

impl LogWriter {
    /// Whether `bytes` bytes and a seal record fit into the active segment. An empty segment accepts a batch of any
    /// size.
    pub(super) fn fits(&self, bytes: u64) -> bool {
        let stamp = self.active.segment.stamp;
        let empty = self.active.offset == stamp.header_bytes();
        empty || self.active.offset + bytes + stamp.record_bytes(0) <= self.active.capacity
    }

    /// The target size of the next segment. Sizes quadruple up to the configured one, so that a small log has small
    /// segments.
    pub(super) fn next_capacity(&self) -> u64 {
        (self.active.capacity * 4).min(self.options.segment_bytes)
    }

    /// Seals the active segment, durably, and begins the next.
    pub(super) fn rotate(&mut self) -> io::Result<()> {
        let mut seal = RecordBatch::new();
        seal.start(&self.active.segment, self.active.batch + 1, self.active.offset);
        seal.push(RecordHeader::new(RecordKind::Seal, 0, 0, 0), &Bytes::new());
        seal.write(&*self.active.segment.file)?;
        self.active.segment.file.sync()?;
        if self.options.keys.has_master()
            && (seal.end() < self.active.capacity / 2 || self.spares.free_bytes() < self.spares.first_bytes())
        {
            self.trim(seal.end());
        }
        let generation = self.active.generation() + 1;
        let disk = &*self.disk;
        let capacity = self.spares.affordable(self.next_capacity());
        let keys = &self.options.keys;
        self.active =
            begin_segment(disk, &self.directory, keys, &self.spares, &self.segments, generation, capacity)?;
        self.usage.segments.insert(generation, SegmentUsage::default());
        self.save_head();
        Ok(())
    }

    /// Frees the preallocated space behind the seal at `end`. With encryption every start seals a segment, so a node
    /// that restarts repeatedly would otherwise fill its disk, and one with a full disk could not start.
    fn trim(&self, end: u64) {
        // The file `head` must first stop promising the segment's length.
        let written = self.head(0).save(&*self.disk, &self.directory);
        if let Err(error) = written.and_then(|_| self.active.segment.file.set_len(end)) {
            tracing::info!(%error, "a sealed log segment keeps its unused space");
        }
    }

    /// Durably records the range of segments in the file `head`, and returns whether that succeeded. An older record
    /// stays true as long as no segment is released.
    pub(super) fn save_head(&mut self) -> bool {
        let mut written = self.active.segment.file.len().and_then(|length| {
            // A growing file may be padded beyond the synced data, so its length is not a reliable lower bound.
            let length = if length == self.active.capacity { length } else { 0 };
            self.head(length).save(&*self.disk, &self.directory)
        });
        if !matches!(self.head_state, HeadState::Saved(_)) {
            // The file may be new.
            written = written.and_then(|saved| self.disk.sync_dir(&self.directory).map(|()| saved));
        }
        if let Err(error) = &written
            && !matches!(self.head_state, HeadState::Failed)
        {
            tracing::warn!(%error, "no log segment is released until the file that lists them can be written");
        }
        self.head_state = written.map_or(HeadState::Failed, HeadState::Saved);
        matches!(self.head_state, HeadState::Saved(_))
    }

    /// Confirms the synced batch in the file `head`. That is durable at once if the batch has a vote, because a replica that
    /// has forgotten its term could not even follow a leader safely.
    pub(super) fn confirm_batch(&mut self) {
        let has_vote = self.flight.ops.iter().any(Op::has_vote);
        if !has_vote && let HeadState::Saved(saved) = &self.head_state {
            if let Err(error) = saved.confirm(self.active.offset, &self.head_syncer) {
                tracing::debug!(%error, "failed to record the length of the newest log segment");
            }
        } else {
            self.save_head();
        }
    }

    fn head(&self, length: u64) -> Head {
        let newest = self.active.generation();
        let mut generations = self.usage.segments.keys().copied();
        let oldest = generations.find(|generation| !self.usage.is_dead(*generation)).unwrap_or(newest);
        Head { oldest, newest, length, used: self.active.offset }
    }

    /// Releases the oldest segments, up to the first one with live records.
    pub(super) fn retire(&mut self) {
        let has_dead = self.usage.oldest().is_some_and(|(generation, _)| self.usage.is_dead(generation));
        if !has_dead || !self.save_head() {
            return;
        }
        while let Some((generation, _)) = self.usage.oldest()
            && self.usage.is_dead(generation)
        {
            self.usage.segments.remove(&generation);
            if let Some(segment) = self.segments.remove(generation) {
                self.spares.recycle(segment.path.clone(), generation, self.options.segment_bytes);
            }
        }
    }
}

/// Begins a segment in a spare file. If none is ready, it uses a new file that grows up to `capacity`, which is slower
/// than a spare but faster than waiting for one.
pub(in crate::log) fn begin_segment(
    disk: &dyn Disk,
    directory: &Path,
    keys: &Keyring,
    spares: &Spares,
    segments: &Segments,
    generation: u32,
    capacity: u64,
) -> io::Result<Active> {
    let cipher = keys.for_new_file(KEY_PURPOSE)?;
    let stamp = Stamp { generation, salt: random::next_u64() as u32, is_encrypted: cipher.key().is_some() };
    let ready = spares.take(keys.has_master().then(|| cipher.number()))?;
    let zeroed = ready.is_some();
    let spare = ready.map_or_else(|| spares.create_empty(), Ok)?;
    let file = disk.open_sequential(&spare)?;
    file.write_at(&encode_segment_header(stamp, cipher.header()), 0)?;
    file.sync()?;
    let capacity = if zeroed { file.len()? } else { capacity };
    // Only a file with a durable header gets a segment's name.
    let path = segment_path(directory, generation);
    disk.rename(&spare, &path)?;
    disk.sync_dir(directory)?;
    let segment = Arc::new(Segment { path, stamp, cipher, file });
    segments.insert(segment.clone());
    Ok(Active { segment, offset: stamp.header_bytes(), batch: 0, capacity })
}
