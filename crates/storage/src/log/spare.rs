//! Manages spare files for future segments: recycled segments, and new files that are zeroed in the background.
//!
//! Syncing a write to existing blocks needs no inode update, which makes it twice as fast. A spare may hold any data,
//! because a segment trusts only records that carry its own stamp. But with encryption, a spare is reused only for
//! the data key of its old records, which would otherwise outlive a rotation behind the new ones.

use std::{
    collections::VecDeque,
    io, iter,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use meridian_rt::{
    clock::Instant,
    disk::Disk,
    worker::{self, Sender, Work},
};
use parking_lot::Mutex;

use super::segment::{key_use, spare_path};

/// Size of a log's first segment, small so that a new node starts at once.
const FIRST_BYTES: u64 = 1 << 20;
/// Zeroes are written and synced in steps of this many bytes, so that the log's own syncs can interleave. Steps of 1
/// MiB doubled the 99th percentile of their latency.
const STEP_BYTES: usize = 256 << 10;
/// A retired segment is deleted instead of recycled if this many spares are ready.
const KEPT: usize = 2;
/// The backoff after a failure to create a spare.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The disk space reserved for snapshots, which allow the log to be compacted: 1/`RESERVE_PARTS` of the disk, but at
/// most `RESERVE_BYTES`.
const RESERVE_PARTS: u64 = 4;
const RESERVE_BYTES: u64 = 64 << 20;
/// Logs are compacted early when free space is below both this many bytes and half of the disk.
const CRAMPED_BYTES: u64 = 256 << 20;

#[derive(Default)]
struct SparePool {
    ready: Vec<PathBuf>,
    requested: bool,
    /// The most recently requested spare size, in bytes.
    wanted: u64,
    /// The time of the last failure to create a spare. A success clears it.
    failed_at: Option<Instant>,
    /// That failure was for lack of space although space appeared to be free: a quota applies, or another writer took
    /// the space first.
    refused: bool,
}

impl SparePool {
    fn succeeded(&mut self, spare: PathBuf) {
        self.failed_at = None;
        self.refused = false;
        self.ready.push(spare);
    }
}

struct SparesState {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// Size of the smallest segment, which a new log begins with.
    first_bytes: u64,
    pool: Mutex<SparePool>,
    next: AtomicU32,
    /// The bytes that trees add to the reserve.
    more_reserved: AtomicU64,
}

enum Task {
    Make(u64),
    Recycle(Retired),
}

/// A segment without live records, waiting to be recycled.
struct Retired {
    path: PathBuf,
    generation: u32,
    wanted: u64,
}

/// A handle to a log's spare files; clones share them.
#[derive(Clone)]
pub(super) struct Spares {
    shared: Arc<SparesState>,
    sender: Arc<Sender<Task>>,
}

impl Spares {
    /// Starts the background worker, with the spare files left by an earlier run.
    pub(super) fn start(
        disk: Arc<dyn Disk>,
        directory: &Path,
        left: Vec<PathBuf>,
        segment_bytes: u64,
    ) -> io::Result<Spares> {
        let highest = left.iter().filter_map(|path| path.to_str()?.rsplit('-').next()?.parse().ok()).max();
        let pool = SparePool { ready: left, ..SparePool::default() };
        let shared = Arc::new(SparesState {
            disk,
            directory: directory.to_owned(),
            first_bytes: FIRST_BYTES.min(segment_bytes),
            pool: Mutex::new(pool),
            next: AtomicU32::new(highest.map_or(0, |highest: u32| highest.wrapping_add(1))),
            more_reserved: AtomicU64::new(0),
        });
        let preparer = Preparer { shared: Arc::downgrade(&shared), task: None, retired: VecDeque::new() };
        Ok(Spares { sender: Arc::new(worker::spawn("log-spare", preparer)?), shared })
    }

    /// Requests a spare of `bytes` bytes, unless one is ready or being created.
    pub(super) fn want(&self, bytes: u64) {
        let mut pool = self.shared.pool.lock();
        pool.wanted = bytes;
        self.request(&mut pool);
    }

    fn request(&self, pool: &mut SparePool) {
        let waits = pool.failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY);
        if pool.ready.is_empty() && !pool.requested && !waits {
            pool.requested = self.sender.push(Task::Make(pool.wanted)).is_ok();
        }
    }

    /// Whether the disk has room for another segment, even of the smallest size. Also requests a spare if none is
    /// ready.
    pub(super) fn has_room(&self) -> bool {
        let fits = self.shared.fitting(self.shared.first_bytes).is_some();
        let mut pool = self.shared.pool.lock();
        self.request(&mut pool);
        fits && !pool.refused
    }

    /// Whether free disk space is so low that snapshots must be taken early, because they need space themselves.
    pub(super) fn is_cramped(&self) -> bool {
        let space = self.shared.disk.space(&self.shared.directory);
        let bytes = CRAMPED_BYTES + self.shared.more_reserved.load(Relaxed);
        space.is_ok_and(|space| space.free < bytes.min(space.total / 2))
    }

    /// See [`Log::reserve`](super::Log::reserve).
    pub(super) fn reserve(&self, bytes: u64) {
        self.shared.more_reserved.store(bytes, Relaxed);
    }

    /// The size, up to `wanted` bytes, that the disk can afford for a new segment. It is never below the smallest
    /// segment size, so necessary writes on a full disk use the reserve.
    pub(super) fn affordable(&self, wanted: u64) -> u64 {
        self.shared.fitting(wanted).unwrap_or(self.shared.first_bytes)
    }

    /// The free disk space in bytes, including the reserve; 0 if it is unknown.
    pub(super) fn free_bytes(&self) -> u64 {
        self.shared.disk.space(&self.shared.directory).map_or(0, |space| space.free)
    }

    pub(super) fn space(&self) -> io::Result<meridian_rt::disk::Space> {
        self.shared.disk.space(&self.shared.directory)
    }

    pub(super) fn first_bytes(&self) -> u64 {
        self.shared.first_bytes
    }

    /// Takes a ready spare. If `key` is given, spares with records of other data keys are deleted instead.
    pub(super) fn take(&self, key: Option<u32>) -> io::Result<Option<PathBuf>> {
        loop {
            let Some(spare) = self.shared.pool.lock().ready.pop() else { return Ok(None) };
            match key {
                Some(key) if self.shared.has_other_key(&spare, key)? => self.shared.disk.remove(&spare)?,
                _ => return Ok(Some(spare)),
            }
        }
    }

    /// Deletes the ready spares with records of other data keys than `key`.
    pub(super) fn discard_other_keys(&self, key: u32) -> io::Result<()> {
        let ready = self.shared.pool.lock().ready.clone();
        for spare in ready {
            let has_other_key = self.shared.has_other_key(&spare, key);
            let mut pool = self.shared.pool.lock();
            // The log's writer may have taken the spare meanwhile.
            let Some(at) = pool.ready.iter().position(|ready| *ready == spare) else { continue };
            if has_other_key? {
                pool.ready.remove(at);
                drop(pool);
                self.shared
                    .disk
                    .remove(&spare)
                    .inspect_err(|_| self.shared.pool.lock().ready.push(spare.clone()))?;
            }
        }
        Ok(())
    }

    /// Creates and zeroes the first file of a new log.
    pub(super) fn create_first(&self) -> io::Result<()> {
        let path = self.shared.new_path();
        zeroed(&*self.shared.disk, &path, self.shared.first_bytes, &|| true)?;
        self.shared.pool.lock().ready.push(path);
        Ok(())
    }

    /// Creates an empty file immediately, without preallocation.
    pub(super) fn create_empty(&self) -> io::Result<PathBuf> {
        let path = self.shared.new_path();
        self.shared.disk.open(&path, true)?;
        Ok(path)
    }

    /// Queues a retired segment to be turned into a spare or deleted.
    pub(super) fn recycle(&self, path: PathBuf, generation: u32, wanted: u64) {
        if self.sender.push(Task::Recycle(Retired { path, generation, wanted })).is_err() {
            tracing::debug!(generation, "a segment is left for the next start to recycle");
        }
    }
}

impl SparesState {
    /// The largest segment size that fits besides the reserve: `wanted`, a quarter of it, and so on. Returns `None` if
    /// not even the smallest fits.
    fn fitting(&self, wanted: u64) -> Option<u64> {
        // If free space is unknown, assume that it suffices. A full disk then fails the write.
        let Ok(space) = self.disk.space(&self.directory) else { return Some(wanted) };
        let reserve = (space.total / RESERVE_PARTS).min(RESERVE_BYTES + self.more_reserved.load(Relaxed));
        let free = space.free.saturating_sub(reserve);
        let smaller = |size: &u64| Some(size / 4).filter(|size| *size >= self.first_bytes);
        iter::successors(Some(wanted), smaller).find(|size| *size <= free)
    }

    fn has_other_key(&self, spare: &Path, key: u32) -> io::Result<bool> {
        Ok(key_use(&*self.disk, spare)?.is_some_and(|used| used.number != key))
    }

    fn new_path(&self) -> PathBuf {
        spare_path(&self.directory, self.next.fetch_add(1, Relaxed))
    }
}

/// The background worker that creates and recycles spares, one at a time.
struct Preparer {
    /// Weak, so that dropping the log aborts the zeroing of a file.
    shared: Weak<SparesState>,
    task: Option<Task>,
    /// Retired segments that are still on disk, oldest first. They must be recycled in this order, because recovery
    /// treats a gap between segments as data loss.
    retired: VecDeque<Retired>,
}

impl Work for Preparer {
    type Item = Task;

    fn begin(&mut self, waiting: &mut VecDeque<Task>) {
        self.task = waiting.pop_front();
    }

    fn finish(&mut self) {
        let (Some(task), Some(shared)) = (self.task.take(), self.shared.upgrade()) else { return };
        match task {
            Task::Make(bytes) => self.make(shared, bytes),
            Task::Recycle(retired) => {
                self.retired.push_back(retired);
                self.recycle(&shared);
            }
        }
    }
}

impl Preparer {
    /// Recycles retired segments in order until one fails. That one is retried when the next segment is retired.
    fn recycle(&mut self, shared: &SparesState) {
        while let Some(Retired { path, generation, wanted }) = self.retired.front() {
            if let Err(error) = recycle(shared, path, *wanted) {
                tracing::warn!(path = %path.display(), generation, %error, "a segment cannot be recycled yet");
                return;
            }
            self.retired.pop_front();
        }
    }

    fn make(&self, shared: Arc<SparesState>, bytes: u64) {
        let path = shared.new_path();
        let disk = shared.disk.clone();
        let fitting = shared.fitting(bytes);
        drop(shared);
        let made = match fitting {
            Some(bytes) => zeroed(&*disk, &path, bytes, &|| self.shared.strong_count() > 0),
            None => Err(io::ErrorKind::StorageFull.into()),
        };
        let Some(shared) = self.shared.upgrade() else { return };
        let mut pool = shared.pool.lock();
        pool.requested = false;
        let Err(error) = made else {
            pool.succeeded(path);
            return;
        };
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        pool.refused = is_full && fitting.is_some();
        // Logs only the first failure, because creation is retried indefinitely.
        if pool.failed_at.replace(Instant::now()).is_none() {
            tracing::warn!(path = %path.display(), %error, "failed to prepare the next log segment");
        }
        drop(pool);
        if fitting.is_some()
            && let Err(error) = disk.remove(&path)
        {
            tracing::debug!(path = %path.display(), %error, "failed to remove an unfinished spare segment");
        }
    }
}

fn zeroed(disk: &dyn Disk, path: &Path, bytes: u64, wanted: &dyn Fn() -> bool) -> io::Result<()> {
    disk.open(path, true)?;
    // Bypasses the page cache, as log writes do. Copying the zeroes into it took 5 % of the CPU under load.
    let file = disk.open_sequential(path)?;
    let zeroes = vec![0; STEP_BYTES];
    let mut offset = 0;
    while offset < bytes && wanted() {
        let count = (bytes - offset).min(STEP_BYTES as u64);
        file.write_at(&zeroes[..count as usize], offset)?;
        file.sync()?;
        offset += count;
    }
    Ok(())
}

/// Turns a retired segment into a spare, or deletes it. It is safe to retry: after an error, the file either still has
/// the segment's name, or only the directory sync is missing.
fn recycle(shared: &SparesState, path: &Path, wanted: u64) -> io::Result<()> {
    let fits = match shared.disk.open(path, false) {
        Ok(file) => file.len()? >= wanted,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return shared.disk.sync_dir(&shared.directory);
        }
        Err(error) => return Err(error),
    };
    if !fits || shared.pool.lock().ready.len() >= KEPT {
        shared.disk.remove(path)?;
        return shared.disk.sync_dir(&shared.directory);
    }
    let spare = shared.new_path();
    shared.disk.rename(path, &spare)?;
    // The rename must be durable before the file's header is overwritten.
    shared.disk.sync_dir(&shared.directory)?;
    let shortened = shared
        .disk
        .open(&spare, false)
        .and_then(|file| if file.len()? > wanted { file.set_len(wanted) } else { Ok(()) });
    if let Err(error) = shortened {
        tracing::info!(path = %spare.display(), %error, "a spare log segment is left for the next start");
        return Ok(());
    }
    shared.pool.lock().succeeded(spare);
    Ok(())
}
