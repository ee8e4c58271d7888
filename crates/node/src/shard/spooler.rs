//! Collects the change records of a replica, and writes them to the node's spool.
//!
//! Applying an entry only moves its batches into a buffer. Most are archived from there, and never reach the disk: a
//! blocking thread writes the buffer only when the node's buffers are full, and before a snapshot gets its name. After a
//! crash, the replay of the log therefore produces exactly the records that the spool lacks.

use std::{
    collections::BTreeMap,
    io, mem,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use meridian_engine::{ArchiveState, ChangeBatch, ChangeRun, Engine};
use meridian_rt::blocking;
use meridian_storage::Spool;
use meridian_topology::{DatabaseId, ShardId};
use parking_lot::Mutex;

/// A run ends once it has this many bytes, and a smaller buffer is not worth a write.
const RUN_BYTES: usize = 256 << 10;
/// The buffers of a node may hold the changes of a segment, and those that arrive during its upload.
const NODE_BYTES_MAX: u64 = 48 << 20;
/// If the disk falls this far behind, the applying thread writes the buffer itself.
const EXCESS_BYTES_MAX: usize = 32 << 20;

/// The size of the buffers of all replicas of a node.
#[derive(Debug, Default)]
pub(crate) struct SpoolMemory {
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl SpoolMemory {
    /// The memory in front of a spool with this limit.
    pub(crate) fn new(spool_bytes_max: u64) -> SpoolMemory {
        SpoolMemory {
            bytes: AtomicUsize::new(0),
            bytes_max: NODE_BYTES_MAX.min(spool_bytes_max / 32) as usize,
        }
    }

    fn is_full(&self) -> bool {
        self.bytes.load(Relaxed) > self.bytes_max
    }
}

/// A replica's end of the spool.
#[derive(Debug)]
pub(crate) struct Spooler {
    shard: ShardId,
    spool: Spool,
    buffer: Mutex<Buffer>,
    /// Keeps the writes in order. It holds whether the last one has failed.
    writing: Mutex<bool>,
}

/// How far a replica has recorded and archived its changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct SpoolProgress {
    /// The replicated state as of the last entry.
    pub(crate) state: Arc<ArchiveState>,
    /// The log index of the last entry.
    pub(crate) index: u64,
    /// The log index of the last snapshot that the replica has restored; 0 if there is none.
    pub(crate) snapshot_index: u64,
    /// The bytes of all records since the replica was opened.
    pub(crate) recorded_bytes: u64,
    /// The log index of the last entry that may have records.
    pub(crate) changed: u64,
    /// A move waits for the upload of the entries up to this log index.
    pub(crate) awaited: u64,
    /// For each database that a restore has closed, until its opening is archived: the last time before that, in Unix
    /// milliseconds. 0 if it was closed before the replica's snapshot.
    pub(crate) last_open_ms: BTreeMap<DatabaseId, u64>,
    /// No record that is still to be archived is older, in Unix milliseconds.
    oldest_ms: u64,
}

impl SpoolProgress {
    /// The age of the oldest change that is not archived, at the shard's time `now_ms`. It is 0 only if there is none.
    pub(crate) fn lag_ms(&self, now_ms: u64) -> u64 {
        let lags = self.state.is_on() && self.changed > self.state.archived;
        if lags { now_ms.saturating_sub(self.oldest_ms).max(1) } else { 0 }
    }

    /// Call it before `state` is replaced by the engine's.
    fn note_fences(&mut self, engine: &Engine) {
        let ArchiveState { lineage, archived_ms, .. } = engine.archive();
        // The archive is resolved only up to the millisecond before its last entry.
        let unresolved = self.state.lineage.fences.iter().filter(|mark| mark.time_ms >= *archived_ms);
        let marks = unresolved.chain(&lineage.fences);
        for mark in marks.clone() {
            let time_ms = if mark.is_closed { mark.time_ms.saturating_sub(1) } else { 0 };
            self.last_open_ms.entry(mark.database).or_insert(time_ms);
        }
        self.last_open_ms
            .retain(|id, _| engine.fence(*id).is_closed() || marks.clone().any(|mark| mark.database == *id));
    }

    fn note_change(&mut self, time_ms: u64) {
        if self.changed <= self.state.archived {
            self.oldest_ms = time_ms;
        }
        self.changed = self.index;
    }
}

#[derive(Debug, Default)]
struct Buffer {
    progress: SpoolProgress,
    /// The runs that are not written yet. They belong to the current timeline.
    runs: Vec<ChangeRun>,
    /// Whether the next entry continues the last run.
    is_open: bool,
    /// The size of the open run, and of all.
    open_bytes: usize,
    bytes: usize,
    /// Includes `bytes`.
    memory: Arc<SpoolMemory>,
    /// Whether the spool has files to trim.
    may_trim: bool,
    is_scheduled: bool,
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

impl Buffer {
    fn set_bytes(&mut self, bytes: usize) {
        let before = mem::replace(&mut self.bytes, bytes);
        self.memory.bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
    }

    fn must_be_written(&self) -> bool {
        self.bytes >= RUN_BYTES && self.memory.is_full()
    }

    fn record(&mut self, first: u64, engine: &Engine, batches: Vec<ChangeBatch>) {
        let time_ms = engine.resolved_ms();
        if !mem::replace(&mut self.is_open, true) || self.open_bytes >= RUN_BYTES {
            self.open_bytes = 0;
            let unrecorded = self.progress.state.scope.unrecorded.clone();
            self.runs.push(ChangeRun { first, unrecorded, ..ChangeRun::default() });
        }
        let run = self.runs.last_mut().expect("a run is open");
        let mut added = 0;
        (run.last, run.time_ms) = (self.progress.index, time_ms);
        run.lag_ms = engine.time_ms().saturating_sub(time_ms);
        run.held_back = if run.lag_ms > 0 { engine.held_back().collect() } else { Default::default() };
        for batch in batches {
            // Such a database is recorded only for a feed.
            if run.unrecorded.contains(&batch.database()) {
                continue;
            }
            added += batch.bytes().len();
            self.progress.note_change(time_ms);
            run.batches.push((run.last, batch.bytes().clone()));
        }
        self.progress.recorded_bytes += added as u64;
        self.open_bytes += added;
        self.set_bytes(self.bytes + added);
    }

    /// Adopts a new replicated state, and discards the runs that it no longer needs.
    fn follow(&mut self, engine: &Engine) {
        let state = engine.archive();
        self.progress.note_fences(engine);
        let is_same_timeline = state.timeline == self.progress.state.timeline;
        self.runs.retain(|run| is_same_timeline && run.last > state.archived);
        self.runs.first_mut().into_iter().for_each(|run| run.skip_to(state.archived + 1));
        self.is_open &= !self.runs.is_empty();
        self.set_bytes(self.runs.iter().map(ChangeRun::bytes).sum());
        self.progress.oldest_ms = self.progress.oldest_ms.max(state.archived_ms);
        (self.progress.state, self.may_trim) = (Arc::new(state.clone()), true);
    }
}

impl Spooler {
    pub(crate) fn new(shard: ShardId, spool: Spool, memory: Arc<SpoolMemory>) -> Spooler {
        let mut buffer = Buffer::default();
        buffer.memory = memory;
        Spooler { shard, spool, buffer: Mutex::new(buffer), writing: Mutex::new(false) }
    }

    pub(crate) fn progress(&self) -> SpoolProgress {
        self.buffer.lock().progress.clone()
    }

    /// The replicated state, if its lineage covers the entry `index`. While the log is replayed after a restart, the
    /// spool is ahead of it.
    pub(crate) fn state_through(&self, index: u64) -> Option<Arc<ArchiveState>> {
        let progress = &self.buffer.lock().progress;
        (progress.index >= index).then(|| Arc::clone(&progress.state))
    }

    /// Makes an upload due until the entry `index` is archived.
    pub(crate) fn request_upload(&self, index: u64) {
        self.buffer.lock().progress.awaited = index;
    }

    /// Takes the batches of the entry that `engine` has just applied.
    pub(super) fn applied(&self, engine: &Engine, batches: Vec<ChangeBatch>) {
        let buffer = &mut *self.buffer.lock();
        let state = engine.archive();
        let first = mem::replace(&mut buffer.progress.index, engine.index()) + 1;
        let before = &buffer.progress.state;
        let position =
            |state: &ArchiveState| (state.scope_index, state.archived, state.missing, state.lineage.len());
        let has_moved = position(before) != position(state);
        if before.is_on() {
            buffer.record(first, engine, batches);
        }
        if state.scope_index == engine.index() {
            if let Some(run) = buffer.runs.last_mut() {
                run.dropped = &state.scope.dropped - &buffer.progress.state.scope.dropped;
            }
            buffer.is_open = false;
            buffer.progress.note_change(engine.time_ms());
        }
        if has_moved {
            buffer.follow(engine);
        }
    }

    /// Continues after a snapshot. The spool lacks the entries before it, unless this replica has applied them.
    pub(super) fn restored(&self, engine: &Engine) {
        let buffer = &mut *self.buffer.lock();
        (buffer.progress.index, buffer.progress.changed, buffer.is_open) =
            (engine.index(), engine.index(), false);
        buffer.progress.snapshot_index = engine.index();
        buffer.follow(engine);
    }

    /// Starts a write if one is due. Call it after an entry, without the engine's lock.
    pub(super) fn write_if_due(self: &Arc<Self>) {
        let mut buffer = self.buffer.lock();
        if buffer.bytes >= buffer.memory.bytes_max + EXCESS_BYTES_MAX {
            drop(buffer);
            blocking::in_place(|| self.write(|_| true));
        } else if (buffer.must_be_written() || buffer.may_trim)
            && !mem::replace(&mut buffer.is_scheduled, true)
        {
            let spooler = Arc::clone(self);
            tokio::spawn(blocking::offload(move || spooler.write(Buffer::must_be_written)));
        }
    }

    /// Trims the spool, and writes the buffer if it `is_wanted`. Blocks on the disk. Records that cannot be written are lost
    /// here: it then logs the error, and returns false.
    fn write(&self, is_wanted: impl FnOnce(&Buffer) -> bool) -> bool {
        let mut has_failed = self.writing.lock();
        let (runs, state, may_trim) = {
            let buffer = &mut *self.buffer.lock();
            let mut runs = Vec::new();
            if is_wanted(buffer) {
                (runs, buffer.is_open) = (mem::take(&mut buffer.runs), false);
                buffer.set_bytes(0);
            }
            buffer.is_scheduled = false;
            (runs, Arc::clone(&buffer.progress.state), mem::take(&mut buffer.may_trim))
        };
        let mut outcome =
            if may_trim { self.spool.trim(self.shard.0, state.timeline, state.archived) } else { Ok(()) };
        for run in runs {
            outcome = outcome.and(self.spool.append(
                self.shard.0,
                state.timeline,
                run.first..=run.last,
                run.encode(),
            ));
        }
        if let (false, Err(error)) = (mem::replace(&mut *has_failed, outcome.is_err()), outcome) {
            tracing::warn!(shard = %self.shard, %error, "changes cannot be written to the archive's spool");
        }
        !*has_failed
    }

    /// Makes all records durable. Blocks on the disk. A failure must not hold up the snapshot, which frees the log's space.
    pub(super) fn sync(&self) {
        self.write(|_| true);
        if let Err(error) = self.sync_files() {
            tracing::warn!(shard = %self.shard, %error, "the archive's spool cannot be synced: a restart may lose changes");
        }
    }

    /// Makes the written records durable. Blocks on the disk.
    pub(crate) fn sync_files(&self) -> io::Result<()> {
        self.spool.sync(self.shard.0)
    }

    /// The first range of applied entries, from the log index `first` on, whose records are neither archived nor here.
    /// Blocks on the disk.
    pub(crate) fn missing(&self, timeline: u64, first: u64) -> Option<RangeInclusive<u64>> {
        let _writing = self.writing.lock();
        let mut held = self.spool.ranges(self.shard.0, timeline);
        let buffer = self.buffer.lock();
        let SpoolProgress { state, index, .. } = &buffer.progress;
        if !state.is_on() || state.timeline != timeline {
            return None;
        }
        held.extend(buffer.runs.iter().map(|run| run.first..=run.last));
        held.sort_by_key(|range| *range.start());
        let mut first = first.max(state.archived + 1);
        let mut last = *index;
        for range in held {
            if *range.start() > first {
                last = last.min(range.start() - 1);
                break;
            }
            first = first.max(range.end() + 1);
        }
        (first <= last).then_some(first..=last)
    }

    /// Durably adds another replica's run, whose entries this replica has applied. Returns false if the spool is full.
    /// Blocks on the disk.
    pub(crate) fn insert(&self, timeline: u64, run: &ChangeRun) -> io::Result<bool> {
        // The spool would later refuse buffered runs that precede this one.
        if !self.write(|buffer| buffer.runs.first().is_some_and(|buffered| buffered.first < run.first)) {
            return Err(io::Error::other("earlier changes cannot be written"));
        }
        let has_room = {
            // No trim comes between the check and the insertion.
            let _writing = self.writing.lock();
            let state = self.progress().state;
            if state.timeline != timeline || state.archived >= run.last {
                return Ok(true);
            }
            self.spool.insert(self.shard.0, timeline, run.first..=run.last, run.encode())?
        };
        self.sync_files().map(|()| has_room)
    }

    /// Reads about `bytes` of records from the log index `first` on. The run begins later if this replica lacks that
    /// entry, and is `None` if it lacks all. Blocks on the disk.
    pub(crate) fn read(&self, timeline: u64, first: u64, bytes: usize) -> io::Result<Option<ChangeRun>> {
        let mut reading = Reading { whole: None, next: first, bytes_left: bytes };
        if self.read_buffer(timeline, &mut reading) {
            return Ok(reading.whole);
        }
        self.write(|_| true);
        loop {
            let payloads = self.spool.read(self.shard.0, timeline, reading.next)?;
            if payloads.is_empty() {
                return Ok(reading.whole);
            }
            for payload in payloads {
                if !reading.add(ChangeRun::decode(&payload).map_err(io::Error::other)?) {
                    return Ok(reading.whole);
                }
            }
        }
    }

    /// Reads from the buffer. Returns false, and reads nothing, if that lacks the first entry or belongs on the disk.
    fn read_buffer(&self, timeline: u64, reading: &mut Reading) -> bool {
        let buffer = self.buffer.lock();
        let first = reading.next;
        let mut runs = buffer.runs.iter().skip_while(|run| run.last < first).peekable();
        let has_first = buffer.progress.state.timeline == timeline
            && !buffer.memory.is_full()
            && runs.peek().is_some_and(|run| run.first <= first);
        if has_first {
            runs.all(|run| reading.add(run.clone()));
        }
        has_first
    }
}

/// Consecutive runs that are being joined.
struct Reading {
    whole: Option<ChangeRun>,
    /// The log index after the last run.
    next: u64,
    bytes_left: usize,
}

impl Reading {
    /// Adds a run if it continues the others. Returns whether another is wanted.
    fn add(&mut self, mut run: ChangeRun) -> bool {
        run.skip_to(self.next);
        (self.next, self.bytes_left) = (run.last + 1, self.bytes_left.saturating_sub(run.bytes()));
        let fits = match &mut self.whole {
            Some(whole) => whole.append(run),
            None => self.whole.replace(run).is_none(),
        };
        fits && self.bytes_left > 0
    }
}

#[cfg(test)]
mod tests;
