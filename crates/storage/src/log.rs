//! The write-ahead log that all groups of a node share.
//!
//! One worker takes whatever all groups have queued, writes it at once and syncs once ([`writer`]). Each group sees its
//! own changes immediately, and is told when they are durable. The log is a row of segment files; old ones are recycled
//! when nothing in them matters any more. Opening a log reads it once and checks every byte that counts ([`recover`]).
//!
//! Invariant: what was reported durable is there after any crash, or opening is refused.

mod batch;
mod cache;
mod group;
mod head;
mod read;
mod record;
mod recover;
mod scan;
mod segment;
mod spare;
mod stats;
mod usage;
mod writer;

use std::{
    io,
    ops::Range,
    path::Path,
    sync::{
        Arc,
        atomic::Ordering::{Acquire, Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use meridian_rt::{
    disk::Disk,
    worker::{self, Sender},
};
use parking_lot::MutexGuard;

use self::{
    group::{Groups, Memory, SharedGroup},
    recover::Recovered,
    segment::Segments,
    spare::Spares,
    stats::Counters,
    writer::{Active, LogWriter, Op, WriterParts, begin_segment},
};
pub use self::{
    record::PAYLOAD_MAX as ENTRY_BYTES_MAX,
    stats::{Latency, LogStats, Times},
};
use crate::OpenError;

/// An entry of a group's log; clones share the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the group's log.
    pub index: u64,
    /// Term of the leader that made it.
    pub term: u64,
    /// What the data is, in the words of the log's user.
    pub kind: u8,
    /// The payload, at most [`ENTRY_BYTES_MAX`].
    pub data: Bytes,
}

/// An entry's term and index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The term.
    pub term: u64,
    /// The index.
    pub index: u64,
}

/// How much of a log is durable: it grows with every sync, over restarts too. A log that opens with a lower mark than it had
/// before has lost something, or is an older copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub u64);

impl Mark {
    fn new(segment: u32, batch: u32) -> Mark {
        Mark(u64::from(segment) << 32 | u64::from(batch))
    }
}

/// Called once with the outcome, when an operation is durable or the log has failed.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The outcomes of everything that one sync covered.
pub struct Completions(Vec<(Done, io::Result<()>)>);

/// Decides where [`Completions::run`] is called.
pub type Runner = Arc<dyn Fn(Completions) + Send + Sync>;

/// How a log is kept.
#[derive(Clone)]
pub struct LogOptions {
    /// Size of a segment file, once the log has grown; at most 1 GiB.
    pub segment_bytes: u64,
    /// Payloads of written entries that stay in memory, over all groups.
    pub cache_bytes: u64,
    /// Where completions run; `None`: on the log's own thread, which suits those that only wake someone.
    pub runner: Option<Runner>,
    /// No other node could tell that this log has lost its first or last segment, or the end of one: opening refuses it then.
    pub is_only_copy: bool,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions { segment_bytes: 64 << 20, cache_bytes: 64 << 20, runner: None, is_only_copy: false }
    }
}

/// A segment takes at most one part of the disk in so many, unless that is less than so many bytes: two of them are there
/// whatever the log holds.
const SEGMENT_PARTS: u64 = 32;
const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// A group that does not exist. The number after it belongs to the node itself.
const NOBODY: u32 = u32::MAX - 1;

/// A node's log; clones are the same log. It is closed when the last clone and the last [`GroupLog`] are gone.
#[derive(Clone)]
pub struct Log(Arc<LogState>);

struct LogState {
    groups: Groups,
    segments: Segments,
    counters: Arc<Counters>,
    spares: Spares,
    queue: Sender<Op>,
}

impl Log {
    /// Opens the log in a directory, which is created if it is missing, and recovers all groups.
    ///
    /// # Errors
    /// If the disk fails, or the log does not hold what it has acknowledged; the error names the file.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, options: LogOptions) -> Result<Log, OpenError> {
        let mut options = options;
        options.segment_bytes = options.segment_bytes.clamp(4 << 10, 1 << 30);
        disk.create_dir_all(directory).map_err(OpenError::io(directory))?;
        let total = disk.space(directory).map_err(OpenError::io(directory))?.total;
        options.segment_bytes = options.segment_bytes.min((total / SEGMENT_PARTS).max(SEGMENT_BYTES_MIN));
        let recovered = recover::recover(&*disk, directory)?;
        if options.is_only_copy {
            head::check(&*disk, directory, &recovered)?;
        }
        let Recovered { groups, segments, mut usage, spares, newest } = recovered;
        let failed = || OpenError::io(directory);
        let spares =
            Spares::start(disk.clone(), directory, spares, options.segment_bytes).map_err(failed())?;
        let begin = |generation| {
            begin_segment(&*disk, directory, &spares, &segments, generation, spares.first_bytes())
        };
        let (active, rotate) = match newest {
            None => {
                spares.create_first().map_err(failed())?;
                (begin(1).map_err(failed())?, false)
            }
            Some((segment, end)) if end.sealed => {
                (begin(segment.stamp.generation + 1).map_err(failed())?, false)
            }
            Some((segment, end)) => {
                let capacity = segment.file.len().map_err(OpenError::io(&segment.path))?;
                (
                    Active { offset: end.offset, batch: end.batch, capacity, segment, grows: false },
                    end.remains,
                )
            }
        };
        usage.segments.entry(active.segment.stamp.generation).or_default().used = active.offset;
        let counters = Arc::new(Counters::default());
        counters.durable.store(active.mark().0, Relaxed);
        let mut writer = LogWriter::new(WriterParts {
            disk: disk.clone(),
            directory: directory.to_owned(),
            options,
            groups: groups.clone(),
            segments: segments.clone(),
            counters: counters.clone(),
            spares: spares.clone(),
            active,
            usage,
        });
        // Remains of a torn batch must never come to stand behind new records.
        writer.start(rotate).map_err(failed())?;
        let queue = worker::spawn("log", writer).map_err(failed())?;
        Ok(Log(Arc::new(LogState { groups, segments, counters, spares, queue })))
    }

    /// The log of one group, recovered or new.
    pub fn group(&self, group: u32) -> GroupLog {
        GroupLog { cell: self.0.groups.get_or_create(group), shared: self.0.clone() }
    }

    /// The groups of which anything is saved, in order.
    pub fn groups(&self) -> Vec<u32> {
        let cells = self.0.groups.all();
        cells.into_iter().filter(|cell| !cell.memory.lock().is_empty()).map(|cell| cell.id).collect()
    }

    /// Forgets everything about a group, but for a vote that is saved in the same moment.
    pub fn remove_group(&self, group: u32, vote: Option<Bytes>, done: Done) {
        let group = self.group(group);
        let mut memory = group.cell.memory.lock();
        let freed = memory.remove();
        memory.vote.clone_from(&vote);
        group.queue(memory, Op::Remove { group: group.cell.id, vote, freed, done });
    }

    /// How much is durable by now. What an operation has reported as done is covered.
    pub fn durable(&self) -> Mark {
        Mark(self.0.counters.durable.load(Acquire))
    }

    /// False while the disk has no room for one more segment beside what is left to snapshots: the time to refuse writes
    /// and to free space. Asking again lets the log try again.
    pub fn has_room(&self) -> bool {
        self.0.spares.has_room()
    }

    /// Whether so little of the disk is free that the logs of groups have to be shortened early.
    pub fn is_cramped(&self) -> bool {
        self.0.spares.is_cramped()
    }

    /// How much it takes before a write is refused for want of room, as far as is known: the rest of its segment, and what
    /// is free on the disk.
    pub fn left_bytes(&self) -> u64 {
        self.0.counters.left_bytes.load(Relaxed).saturating_add(self.0.spares.free_bytes())
    }

    /// Writes a record that changes nothing. Segments are given up when something is written, and where writes are refused
    /// for want of room nothing is.
    pub fn tidy(&self) {
        self.remove_group(NOBODY, None, Box::new(|_| {}));
    }

    /// Whether the disk has refused a write or a sync: then nothing more is accepted until the log is opened again.
    pub fn has_failed(&self) -> bool {
        self.0.counters.failed.load(Relaxed)
    }

    /// Numbers about the log.
    pub fn stats(&self) -> LogStats {
        let bytes = |cell: Arc<SharedGroup>| {
            let memory = cell.memory.lock();
            (!memory.is_empty()).then_some((cell.id, memory.bytes))
        };
        let groups = self.0.groups.all().into_iter().filter_map(bytes).collect();
        LogStats { groups, ..self.0.counters.read() }
    }

    /// How long its syncs have taken since it was opened.
    pub fn sync_latency(&self) -> Latency {
        self.0.counters.syncs.latency()
    }

    /// How long batches took to be written since it was opened, and how long it then took until they were on disk.
    pub fn times(&self) -> [&Times; 2] {
        [&self.0.counters.writes, &self.0.counters.syncs]
    }

    /// Makes everything durable that was asked for, and lets all that comes later fail.
    ///
    /// # Errors
    /// If the log has failed.
    pub async fn close(&self) -> io::Result<()> {
        let (sender, closed) = tokio::sync::oneshot::channel();
        let done: Done = Box::new(move |result| drop(sender.send(result)));
        send(&self.0.queue, Op::Close { done });
        closed.await.unwrap_or_else(|_| Err(ended()))
    }
}

fn ended() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the log's worker has ended")
}

fn send(queue: &Sender<Op>, op: Op) {
    if let Err(op) = queue.push(op)
        && let Some(done) = op.into_done()
    {
        done(Err(ended()));
    }
}

/// One group's part of the log; clones are the same.
#[derive(Clone)]
pub struct GroupLog {
    cell: Arc<SharedGroup>,
    shared: Arc<LogState>,
}

/// What a group's log holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// What was last given to [`GroupLog::save_vote`].
    pub vote: Option<Bytes>,
    /// What was last given to [`GroupLog::save_committed`], or before it if the log was opened since.
    pub committed: Option<Bytes>,
    /// The last entry that was purged.
    pub purged: Option<LogPosition>,
    /// The last entry; the purged one if none is left.
    pub last: Option<LogPosition>,
    /// Index of the first entry, if there is one.
    pub first_index: Option<u64>,
    /// Bytes of the entries that are not purged.
    pub bytes: u64,
}

impl GroupLog {
    /// The group's number.
    pub fn id(&self) -> u32 {
        self.cell.id
    }

    /// What the log holds, durable or not yet.
    pub fn state(&self) -> GroupState {
        let memory = self.cell.memory.lock();
        GroupState {
            vote: memory.vote.clone(),
            committed: memory.committed.clone(),
            purged: memory.purged,
            last: memory.last(),
            first_index: (!memory.slots.is_empty()).then_some(memory.first),
            bytes: memory.bytes,
        }
    }

    /// Bytes of the entries that are not purged.
    pub fn bytes(&self) -> u64 {
        self.cell.memory.lock().bytes
    }

    /// Appends entries. They are readable at once, and durable when `done` is called.
    ///
    /// They must continue the log: entries that they replace have to be truncated before. Otherwise `done` gets
    /// [`io::ErrorKind::InvalidInput`] and nothing is appended.
    pub fn append(&self, entries: Vec<LogEntry>, done: Done) {
        self.append_within(entries, Duration::ZERO, done);
    }

    /// The same, but the disk may be left alone for as long as `patience`: the entries are written together with whatever
    /// else is to be written meanwhile.
    pub fn append_within(&self, entries: Vec<LogEntry>, patience: Duration, done: Done) {
        let mut memory = self.cell.memory.lock();
        if let Err(error) = check(&memory, &entries) {
            drop(memory);
            return done(Err(error));
        }
        let append = memory.append(&entries);
        self.queue_within(memory, Op::Append { cell: self.cell.clone(), append, entries, done }, patience);
    }

    /// Saves the vote; durable when `done` is called.
    pub fn save_vote(&self, vote: Bytes, done: Done) {
        let mut memory = self.cell.memory.lock();
        memory.vote = Some(vote.clone());
        self.queue(memory, Op::Vote { group: self.cell.id, vote, done });
    }

    /// Saves how far the log is committed, together with whatever is written next.
    pub fn save_committed(&self, committed: Bytes) {
        let mut memory = self.cell.memory.lock();
        memory.committed = Some(committed.clone());
        // If the worker has ended, the next operation says so.
        let _ = self.shared.queue.push_lazy(Op::Committed { group: self.cell.id, committed });
    }

    /// Removes the entries after `index`, or all for `None`.
    pub fn truncate_after(&self, index: Option<u64>, done: Done) {
        let mut memory = self.cell.memory.lock();
        let freed = memory.truncate_after(index);
        self.queue(memory, Op::Truncate { group: self.cell.id, after: index, freed, done });
    }

    /// Removes the entries up to `upto`, which need not exist: then the log continues behind it.
    pub fn purge(&self, upto: LogPosition, done: Done) {
        let mut memory = self.cell.memory.lock();
        let freed = memory.purge(upto);
        // An older position than the last leaves that one, on disk too.
        let upto = memory.purged.unwrap_or(upto);
        self.queue(memory, Op::Purge { group: self.cell.id, upto, freed, done });
    }

    /// Reads the entries in `range` that exist, in order: as many as `max_bytes` allow, but at least one.
    ///
    /// # Errors
    /// If the disk fails or no longer holds what was written.
    pub fn entries(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        read::entries(&self.cell, &self.shared.segments, &range, max_bytes)
    }

    /// Queues under the group's lock, so that the writer sees the order of memory.
    fn queue(&self, memory: MutexGuard<'_, Memory>, op: Op) {
        self.queue_within(memory, op, Duration::ZERO);
    }

    fn queue_within(&self, memory: MutexGuard<'_, Memory>, op: Op, patience: Duration) {
        let is_append = matches!(op, Op::Append { .. });
        let refused = match patience.is_zero() && is_append {
            // Followers can write it at the same time, once they have it.
            true => self.shared.queue.push_behind_tasks(op),
            false => self.shared.queue.push_within(op, patience),
        };
        drop(memory);
        if let Err(op) = refused
            && let Some(done) = op.into_done()
        {
            done(Err(ended()));
        }
    }
}

fn check(memory: &Memory, entries: &[LogEntry]) -> io::Result<()> {
    let refuse = |text: String| Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    let Some(first) = entries.first() else { return Ok(()) };
    if !memory.accepts(first.index) {
        return refuse(format!("entry {} does not continue the log", first.index));
    }
    let mut bytes = 0_usize;
    for (entry, index) in entries.iter().zip(first.index..) {
        if entry.index != index {
            return refuse(format!("entry {} follows entry {}", entry.index, index - 1));
        }
        bytes = bytes.saturating_add(entry.data.len());
    }
    if bytes > record::PAYLOAD_MAX {
        return refuse(format!("{bytes} bytes are too many for one append"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
