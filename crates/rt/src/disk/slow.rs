//! A disk wrapper that injects sync latency, for drills.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{Disk, File, Lock, OpenedScratch, Space};

/// Wraps a disk, and adds an adjustable delay to every log sync.
pub struct SlowDisk {
    disk: Arc<dyn Disk>,
    delay_micros: AtomicU64,
}

impl SlowDisk {
    /// Wraps `disk`, initially without a delay.
    pub fn new(disk: Arc<dyn Disk>) -> SlowDisk {
        SlowDisk { disk, delay_micros: AtomicU64::new(0) }
    }

    /// Sets how much longer a sync takes from now on.
    pub fn set_delay(&self, delay: Duration) {
        self.delay_micros.store(u64::try_from(delay.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

impl Disk for SlowDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }

    fn make_private(&self, path: &Path, own: &[&str]) -> io::Result<bool> {
        self.disk.make_private(path, own)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }

    fn open(&self, path: &Path, create: bool) -> io::Result<Box<dyn File>> {
        self.disk.open(path, create)
    }

    fn open_sequential(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.disk.open_sequential(path)
    }

    fn scratch(&self, path: &Path, words: usize) -> io::Result<Option<OpenedScratch>> {
        self.disk.scratch(path, words)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.disk.space(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.disk.lock(path)
    }

    fn is_simulated(&self) -> bool {
        self.disk.is_simulated()
    }

    fn sync_delay(&self) -> Duration {
        self.disk.sync_delay() + Duration::from_micros(self.delay_micros.load(Ordering::Relaxed))
    }
}
