//! The write-ahead log that all groups of a node share.
//!
//! One worker takes the queued operations of all groups, and makes them durable with one write and one sync
//! ([`writer`]). Each group sees its own changes immediately, and gets a callback when they are durable. The log is a
//! sequence of segment files, which are recycled once they hold no live records. Opening a log reads it once and
//! verifies every record ([`recover`]).
//!
//! Invariant: data that was reported durable survives any crash, or else opening the log fails or reports a
//! [`Cut`].

mod batch;
mod cache;
mod cut;
mod group;
mod head;
mod open;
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
use meridian_rt::{disk::Disk, worker::Sender};
use parking_lot::MutexGuard;

pub use self::{cut::Cut, record::PAYLOAD_MAX as ENTRY_BYTES_MAX, stats::LogStats};
use self::{
    group::{Groups, Memory, SharedGroup},
    segment::Segments,
    spare::Spares,
    stats::Counters,
    writer::Op,
};
pub(crate) use self::{open::FoundLog, segment::key_use};
use crate::{Keyring, OpenError, read_only::ReadOnlyDisk};

/// An entry of a group's log; clones share the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the group's log.
    pub index: u64,
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The type of the payload. Its meaning is up to the log's user.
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

/// A log's durable position, which grows with every sync, also across restarts. A log that opens with a lower mark
/// than it had before has lost data, or is an older copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub u64);

impl Mark {
    fn new(segment: u32, batch: u32) -> Mark {
        Mark(u64::from(segment) << 32 | u64::from(batch))
    }
}

/// Called once with the outcome, when an operation is durable or the log has failed.
pub type SyncCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The callbacks, with their results, of operations that one sync covered.
pub struct Completions(Vec<(SyncCallback, io::Result<()>)>);

/// An executor that chooses where [`Completions::run`] is called.
pub type Runner = Arc<dyn Fn(Completions) + Send + Sync>;

/// The configuration of a log.
#[derive(Clone)]
pub struct LogOptions {
    /// Size of a segment file, once the log has grown; at most 1 GiB.
    pub segment_bytes: u64,
    /// The size in bytes of the cache of written entries, shared by all groups.
    pub cache_bytes: u64,
    /// The executor for completions. With `None` they run on the log's own thread, which suits callbacks that only
    /// wake a task.
    pub runner: Option<Runner>,
    /// Whether the log was opened before, and last by a version that keeps the file `head`. Opening then fails without
    /// that file, without the first or last segment, and if the last one is truncated.
    pub requires_head: bool,
    /// Whether [`Log::cut`] reports an unreadable end.
    pub reports_cuts: bool,
    /// Whether other nodes have all that the log holds. It then opens with a [`Cut`] even if the unreadable end is known to
    /// have been synced, unless that had a vote.
    pub has_other_copies: bool,
    /// The keys of encrypted segments.
    pub keys: Keyring,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            segment_bytes: 64 << 20,
            cache_bytes: 64 << 20,
            runner: None,
            requires_head: false,
            reports_cuts: true,
            has_other_copies: false,
            keys: Keyring::default(),
        }
    }
}

/// An id that no group has. The next id, `u32::MAX`, is reserved for the node's own records.
const NOBODY: u32 = u32::MAX - 1;

/// A handle to a node's log; clones share it. The log is closed when the last clone and the last [`GroupLog`] are
/// dropped.
#[derive(Clone)]
pub struct Log(Arc<LogState>);

struct LogState {
    groups: Groups,
    segments: Segments,
    counters: Arc<Counters>,
    spares: Spares,
    keys: Keyring,
    queue: Sender<Op>,
    cut: Option<Cut>,
    damage: Option<String>,
}

impl Log {
    /// Opens the log in a directory, which is created if it is missing, and recovers all groups.
    ///
    /// # Errors
    /// If the disk fails, or acknowledged data is corrupt or missing. The error names the file.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, options: LogOptions) -> Result<Log, OpenError> {
        FoundLog::read(&ReadOnlyDisk::of(&disk), directory, &options)?.open(disk, options)
    }

    /// The notice that this start, or an earlier one whose notice was not dismissed, has cut off the end of the log.
    pub fn cut(&self) -> Option<&Cut> {
        self.0.cut.as_ref()
    }

    /// Describes the end that this start has cut off, if that cannot have been a torn write.
    pub fn damage(&self) -> Option<&str> {
        self.0.damage.as_deref()
    }

    /// The log of one group, recovered or new.
    pub fn group(&self, group: u32) -> GroupLog {
        GroupLog { cell: self.0.groups.get_or_create(group), shared: self.0.clone() }
    }

    /// The ids of the groups that have any stored state, in ascending order.
    pub fn groups(&self) -> Vec<u32> {
        let cells = self.0.groups.all();
        cells.into_iter().filter(|cell| !cell.memory.lock().is_empty()).map(|cell| cell.id).collect()
    }

    /// Removes all state of a group. If `vote` is given, it is saved atomically with the removal.
    pub fn remove_group(&self, group: u32, vote: Option<Bytes>, done: SyncCallback) {
        let group = self.group(group);
        let mut memory = group.cell.memory.lock();
        let freed = memory.remove();
        memory.vote.clone_from(&vote);
        group.queue(memory, Op::Remove { group: group.cell.id, vote, freed, done });
    }

    /// The current durable position. It covers every operation that has been reported as done.
    pub fn durable(&self) -> Mark {
        Mark(self.0.counters.durable.load(Acquire))
    }

    /// The durable position, if a batch is being written behind it. While it stays the same, that batch is waiting for
    /// the disk.
    pub fn writing_after(&self) -> Option<Mark> {
        self.0.counters.is_writing.load(Relaxed).then(|| self.durable())
    }

    /// The size and the free space of the log's volume.
    ///
    /// # Errors
    /// If the operating system does not tell them.
    pub fn space(&self) -> io::Result<meridian_rt::disk::Space> {
        self.0.spares.space()
    }

    /// Whether the disk has room for another segment besides the reserve for snapshots. If not, the caller should
    /// reject writes and free space. Each call also lets the log retry a failed preallocation.
    pub fn has_room(&self) -> bool {
        self.0.spares.has_room()
    }

    /// Adds this many bytes to the reserve, in place of those of the last call. It stays within a quarter of the disk.
    pub fn reserve(&self, bytes: u64) {
        self.0.spares.reserve(bytes);
    }

    /// Whether free disk space is so low that groups must compact their logs early.
    pub fn is_cramped(&self) -> bool {
        self.0.spares.is_cramped()
    }

    /// An estimate of the bytes that the log can accept before a write fails for lack of space: the rest of the active
    /// segment plus the free disk space.
    pub fn left_bytes(&self) -> u64 {
        self.0.counters.left_bytes.load(Relaxed).saturating_add(self.0.spares.free_bytes())
    }

    /// Writes a no-op record to trigger the release of segments. They are released only after a write, and there are
    /// no other writes while the node rejects them for lack of space.
    pub fn tidy(&self) {
        self.remove_group(NOBODY, None, Box::new(|_| {}));
    }

    /// Rewrites some records with the current data key, if any segment has another. Returns whether there was one.
    pub(crate) async fn rewrite_older_records(&self) -> io::Result<bool> {
        if !self.0.segments.use_other_key(self.0.keys.current()) {
            return Ok(false);
        }
        if !self.has_room() {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk has no room to rewrite the log",
            ));
        }
        durable(|done| self.remove_group(NOBODY, None, done)).await.map(|()| true)
    }

    /// Deletes the spare files that hold records of another data key than the current one.
    pub(crate) fn discard_older_spares(&self) -> io::Result<()> {
        self.0.spares.discard_other_keys(self.0.keys.current())
    }

    /// Whether a write or sync has failed. The log then rejects all operations until it is reopened.
    pub fn has_failed(&self) -> bool {
        self.0.counters.failed.load(Relaxed)
    }

    /// The log's current statistics.
    pub fn stats(&self) -> LogStats {
        let bytes = |cell: Arc<SharedGroup>| {
            let memory = cell.memory.lock();
            (!memory.is_empty()).then_some((cell.id, memory.bytes))
        };
        let groups = self.0.groups.all().into_iter().filter_map(bytes).collect();
        LogStats { groups, ..self.0.counters.read() }
    }

    /// The durations of batch writes and of their syncs, in that order, since the log was opened.
    pub fn times(&self) -> [&meridian_rt::Histogram; 2] {
        [&self.0.counters.writes, &self.0.counters.syncs]
    }

    /// Makes all queued operations durable, and fails all later ones.
    ///
    /// # Errors
    /// If the log has failed.
    pub async fn close(&self) -> io::Result<()> {
        durable(|done| send(&self.0.queue, Op::Close { done })).await
    }
}

/// Starts an operation, and waits for its outcome.
async fn durable(start: impl FnOnce(SyncCallback)) -> io::Result<()> {
    let (sender, outcome) = tokio::sync::oneshot::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    outcome.await.unwrap_or_else(|_| Err(ended()))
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

/// A handle to one group's part of the log; clones share it.
#[derive(Clone)]
pub struct GroupLog {
    cell: Arc<SharedGroup>,
    shared: Arc<LogState>,
}

/// A summary of a group's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The last value passed to [`GroupLog::save_vote`].
    pub vote: Option<Bytes>,
    /// The last value passed to [`GroupLog::save_committed`]. After a restart it may be an earlier one.
    pub committed: Option<Bytes>,
    /// The last entry that was purged.
    pub purged: Option<LogPosition>,
    /// The last entry, or the last purged entry if the log is empty.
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

    /// Keeps the entries before `index` out of the cache once they are written. A replica that catches up would fill
    /// the cache with entries that nobody else needs, just when its state needs the memory.
    pub fn bypass_cache_before(&self, index: u64) {
        self.cell.first_cached.store(index, Relaxed);
    }

    /// The group's current state, including changes that are not yet durable.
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

    /// Appends entries. They are readable immediately, and durable when `done` is called.
    ///
    /// Their indexes must continue the log, so conflicting entries must be truncated first. Otherwise `done` gets
    /// [`io::ErrorKind::InvalidInput`] and nothing is appended.
    pub fn append(&self, entries: Vec<LogEntry>, done: SyncCallback) {
        self.append_within(entries, Duration::ZERO, done);
    }

    /// Appends entries, but allows the write to be delayed by up to `patience`, so that it can share a sync with other
    /// operations.
    pub fn append_within(&self, entries: Vec<LogEntry>, patience: Duration, done: SyncCallback) {
        let mut memory = self.cell.memory.lock();
        if let Err(error) = check(&memory, &entries) {
            drop(memory);
            return done(Err(error));
        }
        let append = memory.append(&entries);
        self.queue_within(memory, Op::Append { cell: self.cell.clone(), append, entries, done }, patience);
    }

    /// Saves the vote; durable when `done` is called.
    pub fn save_vote(&self, vote: Bytes, done: SyncCallback) {
        let mut memory = self.cell.memory.lock();
        memory.vote = Some(vote.clone());
        self.queue(memory, Op::Vote { group: self.cell.id, vote, done });
    }

    /// Saves the commit position lazily, with the next write.
    pub fn save_committed(&self, committed: Bytes) {
        let mut memory = self.cell.memory.lock();
        memory.committed = Some(committed.clone());
        // If the worker has exited, the next operation reports it.
        let _ = self.shared.queue.push_lazy(Op::Committed { group: self.cell.id, committed });
    }

    /// Removes the entries after `index`, or all for `None`.
    pub fn truncate_after(&self, index: Option<u64>, done: SyncCallback) {
        let mut memory = self.cell.memory.lock();
        let freed = memory.truncate_after(index);
        self.queue(memory, Op::Truncate { group: self.cell.id, after: index, freed, done });
    }

    /// Removes the entries up to and including `upto`. That entry need not exist; the log then continues after it.
    pub fn purge(&self, upto: LogPosition, done: SyncCallback) {
        let mut memory = self.cell.memory.lock();
        let freed = memory.purge(upto);
        // The purge position never moves backwards, in memory or on disk.
        let upto = memory.purged.unwrap_or(upto);
        self.queue(memory, Op::Purge { group: self.cell.id, upto, freed, done });
    }

    /// Reads the existing entries in `range`, in order: as many as fit in `max_bytes`, but at least one.
    ///
    /// # Errors
    /// If the disk fails or an entry on it is corrupt.
    pub fn entries(&self, range: Range<u64>, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        read::entries(&self.cell, &self.shared.segments, &range, max_bytes)
    }

    /// The term of an entry, without reading it. `None` if the log does not have the entry.
    pub fn term(&self, index: u64) -> Option<u64> {
        let memory = self.cell.memory.lock();
        let offset = usize::try_from(index.checked_sub(memory.first)?).ok()?;
        memory.slots.get(offset).map(|slot| slot.term)
    }

    /// Queues an operation under the group's lock, so that the writer sees operations in the order in which they
    /// changed memory.
    fn queue(&self, memory: MutexGuard<'_, Memory>, op: Op) {
        self.queue_within(memory, op, Duration::ZERO);
    }

    fn queue_within(&self, memory: MutexGuard<'_, Memory>, op: Op, patience: Duration) {
        let is_append = matches!(op, Op::Append { .. });
        let refused = if patience.is_zero() && is_append {
            // Lets the replication tasks send the entries first, so that followers write them in parallel.
            self.shared.queue.push_behind_tasks(op)
        } else {
            self.shared.queue.push_within(op, patience)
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
