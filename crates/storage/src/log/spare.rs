//! Files that wait to become segments: recycled ones, and new ones that are zeroed in the background.
//!
//! Syncing into a file whose blocks exist needs no change of the inode, which makes it twice as fast. A spare may hold
//! anything: a segment trusts nothing in its file that does not carry its own stamp.

use std::{
    collections::VecDeque,
    io, iter,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use meridian_rt::{
    clock::Instant,
    disk::Disk,
    worker::{self, Sender, Work},
};
use parking_lot::Mutex;

use super::segment::spare_path;

/// Size of a log's first segment, small so that a new node starts at once.
const FIRST_BYTES: u64 = 1 << 20;
/// Zeroes are written and synced in steps of this, so that the log's own syncs get their turn. With steps of 1 MiB their
/// 99th percentile was twice as long.
const STEP_BYTES: usize = 256 << 10;
/// So many recycled spares are kept.
const KEPT: usize = 2;
/// After a spare could not be made, the disk is left alone for so long.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// So much of a disk is left to snapshots, which let the log give space back: one part in so many, but no more than so many
/// bytes.
const RESERVE_PARTS: u64 = 4;
const RESERVE_BYTES: u64 = 64 << 20;
/// With less than that free, or than half of the disk, logs are to be kept shorter than otherwise.
const CRAMPED_BYTES: u64 = 256 << 20;

#[derive(Default)]
struct Pool {
    ready: Vec<PathBuf>,
    requested: bool,
    /// What was asked for last.
    wanted: u64,
    /// When the last spare could not be made, unless one was since.
    failed_at: Option<Instant>,
    /// It was refused for lack of room, though some seemed to be free: a quota, or somebody was faster.
    refused: bool,
}

impl Pool {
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
    pool: Mutex<Pool>,
    next: AtomicU32,
}

enum Task {
    Make(u64),
    Recycle(Retired),
}

/// A segment that nobody needs.
struct Retired {
    path: PathBuf,
    generation: u32,
    wanted: u64,
}

/// The spares of a log; clones are the same.
#[derive(Clone)]
pub(super) struct Spares {
    shared: Arc<SparesState>,
    sender: Arc<Sender<Task>>,
}

impl Spares {
    /// Starts with the spare files that an earlier run has left.
    pub(super) fn start(
        disk: Arc<dyn Disk>,
        directory: &Path,
        left: Vec<PathBuf>,
        segment_bytes: u64,
    ) -> io::Result<Spares> {
        let highest = left.iter().filter_map(|path| path.to_str()?.rsplit('-').next()?.parse().ok()).max();
        let pool = Pool { ready: left, ..Pool::default() };
        let shared = Arc::new(SparesState {
            disk,
            directory: directory.to_owned(),
            first_bytes: FIRST_BYTES.min(segment_bytes),
            pool: Mutex::new(pool),
            next: AtomicU32::new(highest.map_or(0, |highest: u32| highest.wrapping_add(1))),
        });
        let preparer = Preparer { shared: Arc::downgrade(&shared), task: None, retired: VecDeque::new() };
        Ok(Spares { sender: Arc::new(worker::spawn("log-spare", preparer)?), shared })
    }

    /// Asks for a spare of so many bytes, if there is none and none is being made.
    pub(super) fn want(&self, bytes: u64) {
        let mut pool = self.shared.pool.lock();
        pool.wanted = bytes;
        self.request(&mut pool);
    }

    fn request(&self, pool: &mut Pool) {
        let waits = pool.failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY);
        if pool.ready.is_empty() && !pool.requested && !waits {
            pool.requested = self.sender.push(Task::Make(pool.wanted)).is_ok();
        }
    }

    /// Whether the disk has room for one more segment, if only a small one; if there is none ready, it is made now.
    pub(super) fn has_room(&self) -> bool {
        let fits = self.shared.fitting(self.shared.first_bytes).is_some();
        let mut pool = self.shared.pool.lock();
        self.request(&mut pool);
        fits && !pool.refused
    }

    /// Whether so little of the disk is free that snapshots have to come early: they need room themselves.
    pub(super) fn is_cramped(&self) -> bool {
        let space = self.shared.disk.space(&self.shared.directory);
        space.is_ok_and(|space| space.free < CRAMPED_BYTES.min(space.total / 2))
    }

    /// What a segment that is wanted with so many bytes may take. Never less than the smallest: what has to be written
    /// while the disk is full goes into the reserve.
    pub(super) fn affordable(&self, wanted: u64) -> u64 {
        self.shared.fitting(wanted).unwrap_or(self.shared.first_bytes)
    }

    /// What is free on the disk, the reserve included; 0 if it cannot tell.
    pub(super) fn free_bytes(&self) -> u64 {
        self.shared.disk.space(&self.shared.directory).map_or(0, |space| space.free)
    }

    pub(super) fn first_bytes(&self) -> u64 {
        self.shared.first_bytes
    }

    pub(super) fn take(&self) -> Option<PathBuf> {
        self.shared.pool.lock().ready.pop()
    }

    /// Makes and zeroes the first file of a new log.
    pub(super) fn create_first(&self) -> io::Result<()> {
        let path = self.shared.new_path();
        zeroed(&*self.shared.disk, &path, self.shared.first_bytes, &|| true)?;
        self.shared.pool.lock().ready.push(path);
        Ok(())
    }

    /// Makes an empty file at once.
    pub(super) fn create_empty(&self) -> io::Result<PathBuf> {
        let path = self.shared.new_path();
        self.shared.disk.open(&path, true)?;
        Ok(path)
    }

    /// Makes a segment that nobody needs a spare, or removes it.
    pub(super) fn recycle(&self, path: PathBuf, generation: u32, wanted: u64) {
        if self.sender.push(Task::Recycle(Retired { path, generation, wanted })).is_err() {
            tracing::debug!(generation, "a segment is left for the next start to recycle");
        }
    }
}

impl SparesState {
    /// The size of a segment for which there is room beside the reserve: `wanted`, a quarter of it, and so on; `None` if
    /// there is none even for the smallest.
    fn fitting(&self, wanted: u64) -> Option<u64> {
        // A disk that cannot tell will say so when it is written to.
        let Ok(space) = self.disk.space(&self.directory) else { return Some(wanted) };
        let free = space.free.saturating_sub((space.total / RESERVE_PARTS).min(RESERVE_BYTES));
        let smaller = |size: &u64| Some(size / 4).filter(|size| *size >= self.first_bytes);
        iter::successors(Some(wanted), smaller).find(|size| *size <= free)
    }

    fn new_path(&self) -> PathBuf {
        spare_path(&self.directory, self.next.fetch_add(1, Relaxed))
    }
}

/// Makes spares, one at a time, in the background.
struct Preparer {
    /// Gone when the log is, which ends the zeroing of a file half-way.
    shared: Weak<SparesState>,
    task: Option<Task>,
    /// Segments that are still there, the oldest first. They go in this order: a start takes a gap between segments for a
    /// loss, so none may go while an older one cannot.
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
    /// Goes on until one cannot be recycled; that is tried again with the next that is retired.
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
        let (path, disk) = (shared.new_path(), shared.disk.clone());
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
        // Said once: it is tried again for as long as it takes.
        if pool.failed_at.replace(Instant::now()).is_none() {
            tracing::warn!(path = %path.display(), %error, "no file for the log's next segment");
        }
        drop(pool);
        if fitting.is_some()
            && let Err(error) = disk.remove(&path)
        {
            tracing::debug!(path = %path.display(), %error, "an unfinished spare stays");
        }
    }
}

fn zeroed(disk: &dyn Disk, path: &Path, bytes: u64, wanted: &dyn Fn() -> bool) -> io::Result<()> {
    disk.open(path, true)?;
    // Past the page cache, as the log itself is written: to copy zeroes there took a twentieth of the CPU under load.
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

/// After an error the segment has its name still, or has lost it and only that has to be made durable.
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
    // Before its header is overwritten, the file must have lost the segment's name for ever.
    shared.disk.sync_dir(&shared.directory)?;
    let shortened = shared.disk.open(&spare, false).and_then(|file| match file.len()? > wanted {
        true => file.set_len(wanted),
        false => Ok(()),
    });
    if let Err(error) = shortened {
        tracing::info!(path = %spare.display(), %error, "a spare is left for the next start");
        return Ok(());
    }
    shared.pool.lock().succeeded(spare);
    Ok(())
}
