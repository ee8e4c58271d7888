//! Implements group commit: takes the queued operations of all groups, writes them as one batch, syncs once, and calls
//! their callbacks.
//!
//! A write or sync error is final, because the file's contents are unknown afterwards. All queued and later operations
//! fail with that error until the log is reopened.

mod choose;
mod collect;
mod rotate;

use std::{
    collections::VecDeque,
    io, mem,
    path::PathBuf,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, Release},
    },
    time::Duration,
};

use bytes::Bytes;
use meridian_rt::{clock::Instant, disk::Disk, worker::Work};

use self::collect::Moved;
pub(super) use self::rotate::HeadState;
pub(super) use self::rotate::begin_segment;
use super::{
    Completions, LogEntry, LogOptions, LogPosition, Mark, SyncCallback,
    batch::RecordBatch,
    cache::Cache,
    group::{Freed, Groups, SharedGroup},
    head::Syncer,
    record::{RecordHeader, RecordKind, record_bytes},
    segment::{Segment, Segments},
    spare::Spares,
    stats::Counters,
    usage::Usage,
};

/// An operation that is queued for the writer.
pub(super) enum Op {
    Append {
        cell: Arc<SharedGroup>,
        append: u64,
        entries: Vec<LogEntry>,
        done: SyncCallback,
    },
    Vote {
        group: u32,
        vote: Bytes,
        done: SyncCallback,
    },
    Committed {
        group: u32,
        committed: Bytes,
    },
    Truncate {
        group: u32,
        after: Option<u64>,
        freed: Freed,
        done: SyncCallback,
    },
    Purge {
        group: u32,
        upto: LogPosition,
        freed: Freed,
        done: SyncCallback,
    },
    /// Removes the group, and saves the vote if one is given. Both records are in one batch, so a crash leaves both or
    /// neither.
    Remove {
        group: u32,
        vote: Option<Bytes>,
        freed: Freed,
        done: SyncCallback,
    },
    Close {
        done: SyncCallback,
    },
}

impl Op {
    /// The size of the operation's records in a plain segment, in bytes.
    fn bytes(&self) -> u64 {
        match self {
            Op::Append { entries, .. } => entries.iter().map(|entry| record_bytes(entry.data.len())).sum(),
            Op::Vote { vote, .. } => record_bytes(vote.len()),
            Op::Committed { committed, .. } => record_bytes(committed.len()),
            Op::Truncate { .. } | Op::Purge { .. } => record_bytes(0),
            Op::Remove { vote, .. } => {
                record_bytes(0) + vote.as_ref().map_or(0, |vote| record_bytes(vote.len()))
            }
            Op::Close { .. } => 0,
        }
    }

    /// An upper bound on the number of the operation's records.
    fn records(&self) -> usize {
        match self {
            Op::Append { entries, .. } => entries.len(),
            _ => 2,
        }
    }

    fn has_vote(&self) -> bool {
        matches!(self, Op::Vote { .. } | Op::Remove { vote: Some(_), .. })
    }

    pub(super) fn into_done(self) -> Option<SyncCallback> {
        match self {
            Op::Append { done, .. }
            | Op::Vote { done, .. }
            | Op::Truncate { done, .. }
            | Op::Purge { done, .. }
            | Op::Remove { done, .. }
            | Op::Close { done } => Some(done),
            Op::Committed { .. } => None,
        }
    }
}

/// The segment being written, and the write position in it.
pub(super) struct Active {
    pub(super) segment: Arc<Segment>,
    pub(super) offset: u64,
    /// Number of the last batch.
    pub(super) batch: u32,
    /// The segment's size limit in bytes. For a preallocated file, this is its length.
    pub(super) capacity: u64,
}

impl Active {
    fn generation(&self) -> u32 {
        self.segment.stamp.generation
    }

    /// The log's position after the last batch.
    pub(super) fn mark(&self) -> Mark {
        Mark::new(self.generation(), self.batch)
    }
}

/// The reason why the log rejects operations: an I/O error, or it was closed.
struct LogFailure {
    kind: io::ErrorKind,
    text: String,
}

impl LogFailure {
    fn error(&self) -> io::Error {
        io::Error::new(self.kind, self.text.clone())
    }
}

pub(super) struct LogWriter {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    pub(super) options: LogOptions,
    pub(super) groups: Groups,
    pub(super) segments: Segments,
    pub(super) counters: Arc<Counters>,
    pub(super) spares: Spares,
    pub(super) active: Active,
    pub(super) usage: Usage,
    pub(super) cache: Cache,
    pub(super) flight: Flight,
    pub(super) head_state: HeadState,
    pub(super) head_syncer: Syncer,
}

/// The batch in flight, from its write until its completion.
pub(super) struct Flight {
    batch: RecordBatch,
    ops: Vec<Op>,
    /// The offset of each operation's first record.
    offsets: Vec<u64>,
    moved: Vec<Moved>,
    /// The bytes of the operations' records, excluding moved records.
    bytes: u64,
    written: bool,
    /// When the write ended. The sync is timed from there, so that it includes a delay injected by a drill.
    written_at: Instant,
    failure: Option<LogFailure>,
}

impl Flight {
    pub(super) fn new() -> Flight {
        Flight {
            batch: RecordBatch::new(),
            ops: Vec::new(),
            offsets: Vec::new(),
            moved: Vec::new(),
            bytes: 0,
            written: false,
            written_at: Instant::now(),
            failure: None,
        }
    }
}

impl Work for LogWriter {
    type Item = Op;

    fn begin(&mut self, waiting: &mut VecDeque<Op>) {
        let bytes = choose::choose(waiting, &mut self.flight.ops, self.flight.bytes);
        self.flight.bytes = bytes;
        self.flight.written = false;
        if self.flight.failure.is_none() && bytes > 0 {
            self.counters.is_writing.store(true, Relaxed);
            let begun = Instant::now();
            match self.write(bytes) {
                Ok(()) => {
                    self.flight.written_at = Instant::now();
                    self.counters.writes.record(self.flight.written_at - begun);
                    self.flight.written = true;
                }
                Err(error) => self.fail("write", &error),
            }
        }
    }

    fn delay(&self) -> Duration {
        if self.flight.written { self.disk.sync_delay() } else { Duration::ZERO }
    }

    fn finish(&mut self) {
        if self.flight.written {
            match self.active.segment.file.sync() {
                Ok(()) => {
                    self.counters.syncs.record(self.flight.written_at.elapsed());
                    self.counters.durable.store(self.active.mark().0, Release);
                    self.tell_appends();
                    self.account();
                    self.confirm_batch();
                    self.retire();
                    self.spares.want(self.next_capacity());
                }
                Err(error) => self.fail("sync", &error),
            }
        }
        self.complete();
    }
}

impl LogWriter {
    fn fail(&mut self, what: &str, error: &io::Error) {
        let text = format!("{}: {what} failed: {error}", self.active.segment.path.display());
        tracing::error!(error = %text, "the log has failed and rejects all further writes");
        self.counters.failed.store(true, Relaxed);
        self.flight.failure = Some(LogFailure { kind: error.kind(), text });
        self.flight.written = false;
    }

    fn write(&mut self, bytes: u64) -> io::Result<()> {
        let mut moved = self.collect()?;
        let mut bytes = bytes + moved.iter().map(Moved::bytes).sum::<u64>();
        let segment = &self.active.segment;
        if segment.stamp.is_encrypted {
            let records = moved.len() + self.flight.ops.iter().map(Op::records).sum::<usize>();
            bytes += (records * segment.stamp.tag_bytes()) as u64;
        }
        if !self.fits(bytes) || segment.cipher.number() != self.options.keys.current() {
            self.rotate()?;
        }
        let flight = &mut self.flight;
        flight.batch.start(&self.active.segment, self.active.batch + 1, self.active.offset);
        for moved in &mut moved {
            moved.offset = flight.batch.push(moved.header, &moved.payload);
        }
        flight.moved = moved;
        flight.offsets.clear();
        for op in &flight.ops {
            flight.offsets.push(flight.batch.end());
            encode(op, &mut flight.batch);
        }
        flight.batch.write(&*self.active.segment.file)?;
        self.counters.written_bytes.fetch_add(flight.batch.end() - self.active.offset, Relaxed);
        self.active.offset = flight.batch.end();
        self.active.batch += 1;
        Ok(())
    }

    /// Updates entry locations, segment usage and the cache after the batch has become durable.
    fn account(&mut self) {
        let generation = self.active.generation();
        self.account_moved();
        for (op, &offset) in self.flight.ops.iter().zip(&self.flight.offsets) {
            match op {
                Op::Append { cell, append, entries, .. } => {
                    let live = cell.memory.lock().place(*append, entries, self.active.segment.stamp, offset);
                    self.usage.add(generation, cell.id, live);
                    self.counters.entries.fetch_add(entries.len() as u64, Relaxed);
                    self.cache.add(cell, entries);
                }
                Op::Vote { group, vote, .. } => {
                    self.usage.markers.entry(*group).or_default().vote = Some((vote.clone(), generation));
                }
                Op::Committed { group, committed } => {
                    let markers = self.usage.markers.entry(*group).or_default();
                    markers.committed = Some((committed.clone(), generation));
                }
                Op::Truncate { group, freed, .. } => self.usage.free(*group, freed),
                Op::Purge { group, upto, freed, .. } => {
                    self.usage.free(*group, freed);
                    self.usage.markers.entry(*group).or_default().purged = Some((*upto, generation));
                }
                Op::Remove { group, vote, freed, .. } => {
                    self.usage.free(*group, freed);
                    self.usage.markers.remove(group);
                    if let Some(vote) = vote {
                        self.usage.markers.entry(*group).or_default().vote = Some((vote.clone(), generation));
                    }
                }
                Op::Close { .. } => {}
            }
        }
        self.usage.segments.entry(generation).or_default().used = self.active.offset;
    }

    /// Completes the appends before any bookkeeping, because clients are waiting for them.
    fn tell_appends(&mut self) {
        let appends = self.flight.ops.iter_mut().filter_map(|op| match op {
            Op::Append { done, .. } => Some((mem::replace(done, Box::new(|_| ())), Ok(()))),
            _ => None,
        });
        let completions: Vec<_> = appends.collect();
        self.run(completions);
    }

    fn run(&self, completions: Vec<(SyncCallback, io::Result<()>)>) {
        if completions.is_empty() {
            return;
        }
        let completions = Completions(completions);
        match &self.options.runner {
            Some(runner) => runner(completions),
            None => completions.run(),
        }
    }

    /// Completes all remaining operations of the batch together.
    fn complete(&mut self) {
        let closing = self.flight.ops.iter().any(|op| matches!(op, Op::Close { .. }));
        let failure = self.flight.failure.as_ref();
        let mut completions = Vec::with_capacity(self.flight.ops.len());
        // If the batch is durable, `tell_appends` has already completed its appends.
        let reported = self.flight.written;
        for op in self.flight.ops.drain(..).filter(|op| !reported || !matches!(op, Op::Append { .. })) {
            if let Some(done) = op.into_done() {
                completions.push((done, failure.map_or(Ok(()), |failure| Err(failure.error()))));
            }
        }
        if closing && failure.is_none() {
            self.save_head();
            let text = "the log is closed".to_owned();
            self.flight.failure = Some(LogFailure { kind: io::ErrorKind::NotConnected, text });
        }
        self.publish();
        self.run(completions);
    }

    fn publish(&self) {
        self.counters.is_writing.store(false, Relaxed);
        self.counters.segments.store(self.usage.segments.len() as u64, Relaxed);
        self.counters.used_bytes.store(self.usage.used_bytes(), Relaxed);
        self.counters.live_bytes.store(self.usage.live_bytes(), Relaxed);
        self.counters.left_bytes.store(self.active.capacity.saturating_sub(self.active.offset), Relaxed);
    }
}

fn encode(op: &Op, batch: &mut RecordBatch) {
    let nothing = Bytes::new();
    match op {
        Op::Append { cell, entries, .. } => {
            for entry in entries {
                let mut header = RecordHeader::new(RecordKind::Entry, cell.id, entry.term, entry.index);
                header.entry_kind = entry.kind;
                batch.push(header, &entry.data);
            }
        }
        Op::Vote { group, vote, .. } => {
            batch.push(RecordHeader::new(RecordKind::Vote, *group, 0, 0), vote);
        }
        Op::Committed { group, committed } => {
            batch.push(RecordHeader::new(RecordKind::Committed, *group, 0, 0), committed);
        }
        Op::Truncate { group, after, .. } => {
            let mut header = RecordHeader::new(RecordKind::Truncate, *group, 0, after.unwrap_or(0));
            header.entry_kind = u8::from(after.is_none());
            batch.push(header, &nothing);
        }
        Op::Purge { group, upto, .. } => {
            batch.push(RecordHeader::new(RecordKind::Purge, *group, upto.term, upto.index), &nothing);
        }
        Op::Remove { group, vote, .. } => {
            batch.push(RecordHeader::new(RecordKind::Remove, *group, 0, 0), &nothing);
            if let Some(vote) = vote {
                batch.push(RecordHeader::new(RecordKind::Vote, *group, 0, 0), vote);
            }
        }
        Op::Close { .. } => {}
    }
}

impl LogWriter {
    /// Prepares the log for its first batch. `rotate` is true if the active segment must not be continued.
    pub(super) fn start(&mut self, rotate: bool) -> io::Result<()> {
        if rotate {
            self.rotate()?;
        }
        self.save_head();
        self.retire();
        self.publish();
        self.spares.want(self.next_capacity());
        Ok(())
    }
}

/// Implemented here because only the writer creates completions.
impl Completions {
    /// The number of callbacks.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Calls every callback with its result.
    pub fn run(mut self) {
        for (done, result) in mem::take(&mut self.0) {
            done(result);
        }
    }
}
