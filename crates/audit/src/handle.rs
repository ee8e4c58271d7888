//! The handle through which a process submits records to the audit log.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use meridian_cipher::KeyId;
use meridian_rt::{clock::Instant, disk::Disk};
use meridian_storage::Keyring;
use tokio::sync::{Semaphore, SetOnce, oneshot};

use crate::{
    AuditOpenError, Event,
    file::{self, Current},
    rate::DatabaseRates,
    writer::{AuditWriter, Receipt, Submission},
};

/// The maximum number of queued submissions for data commands. Beyond it, callers get backpressure.
const ROOM: usize = 16 << 10;

/// Which commands are recorded besides the administrative ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// No other commands.
    #[default]
    Administration,
    /// Commands that may change data.
    Writes,
    /// All commands.
    All,
}

/// The limits on the growth of a log. Zero stands for no limit, which is the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuditLimits {
    /// Bytes per second and database. It applies to denials, and separately to the records of [`Audit::reserve`].
    pub rate: u64,
    /// A rotated file is deleted this long after its last record.
    pub keep_for: Duration,
    /// The oldest rotated files are deleted while all of them take more bytes than this.
    pub keep_bytes: u64,
}

/// A record could not be written, so its command must not be executed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the audit log cannot be written: {0}")]
pub struct Unwritten(Arc<str>);

impl Unwritten {
    pub(crate) fn because(reason: &io::Error) -> Unwritten {
        Unwritten(reason.to_string().into())
    }
}

/// The audit log of a process. Clones share the log. The default value is a disabled log, which discards all records.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    scope: Scope,
    shared: Option<Arc<AuditState>>,
}

#[derive(Debug)]
struct AuditState {
    /// The queue of the writer thread, set once the file is open.
    writer: SetOnce<mpsc::Sender<Submission>>,
    room: Arc<Semaphore>,
    is_failing: Arc<AtomicBool>,
    keys: Keyring,
    limits: AuditLimits,
    rates: DatabaseRates,
    /// The active file, set once it is open.
    path: OnceLock<PathBuf>,
}

impl Audit {
    /// An enabled log without a file yet. Submissions wait until [`Audit::open`] has opened one.
    pub fn new(scope: Scope) -> Audit {
        Audit::with_keys(scope, Keyring::default())
    }

    /// Like [`Audit::new`], for a log that is encrypted whenever `keys` encrypt new files.
    pub fn with_keys(scope: Scope, keys: Keyring) -> Audit {
        Audit::with_limits(scope, keys, AuditLimits::default())
    }

    /// Like [`Audit::with_keys`], for a log whose growth is limited.
    pub fn with_limits(scope: Scope, keys: Keyring, limits: AuditLimits) -> Audit {
        let shared = AuditState {
            writer: SetOnce::new(),
            room: Arc::new(Semaphore::new(ROOM)),
            is_failing: Arc::default(),
            keys,
            limits,
            rates: DatabaseRates::new(limits.rate),
            path: OnceLock::new(),
        };
        Audit { scope, shared: Some(Arc::new(shared)) }
    }

    /// The scope of the log; `None` if the log is disabled.
    pub fn scope(&self) -> Option<Scope> {
        self.shared.as_ref().map(|_| self.scope)
    }

    /// Opens the file and starts the writer thread. The file is rotated before it exceeds `limit` bytes. Blocks the
    /// calling thread on disk I/O.
    ///
    /// # Errors
    /// If the file is locked by another process, is not an audit log, or is damaged, or if the disk fails.
    pub fn open(&self, disk: Arc<dyn Disk>, path: &Path, limit: u64) -> Result<(), AuditOpenError> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let file = Current::open(disk, path, limit, shared.keys.clone())?;
        shared.path.get_or_init(|| path.to_owned());
        let (sender, items) = mpsc::channel();
        let writer = AuditWriter::new(file, items, Arc::clone(&shared.is_failing), shared.limits);
        let spawned = std::thread::Builder::new().name("audit".to_owned()).spawn(|| writer.run());
        spawned.map_err(|source| AuditOpenError::Io { path: path.to_owned(), source })?;
        let is_first = shared.writer.set(sender).is_ok();
        debug_assert!(is_first, "a log is opened once");
        Ok(())
    }

    /// The log's files, oldest first, each with its master key if it is encrypted. Blocks on the disk.
    ///
    /// # Errors
    /// If a file cannot be read, or the log is not open yet.
    pub fn files(&self, disk: &dyn Disk) -> io::Result<Vec<(PathBuf, Option<KeyId>)>> {
        let Some(shared) = &self.shared else { return Ok(Vec::new()) };
        file::files(disk, shared.path.get().ok_or_else(|| io::Error::other("the audit log is not open yet"))?)
    }

    /// The latest records of commands as plain JSON, newest first. Files whose master key the process no longer has are
    /// left out. Blocks on the disk.
    ///
    /// # Errors
    /// As [`Audit::files`], and if a record is damaged.
    pub fn recent(&self, disk: &dyn Disk, filter: &crate::RecordFilter) -> io::Result<Vec<String>> {
        let files: Vec<PathBuf> = self.files(disk)?.into_iter().map(|(path, _)| path).collect();
        let masters = self.shared.as_ref().and_then(|shared| shared.keys.masters());
        crate::recent::read(&files, masters, filter)
    }

    /// Charges the records of allowed commands, and of their outcomes, to the rate of their database. Returns the time from
    /// which they may be recorded; `None` if that is after `deadline`, so that the commands must be refused.
    pub fn reserve(&self, events: &mut [Event], deadline: Instant) -> Option<Instant> {
        let now = Instant::now();
        events.iter_mut().for_each(Event::bound);
        let (Some(shared), Some(first)) = (&self.shared, events.first()) else { return Some(now) };
        let bytes: usize = events.iter().map(Event::size).sum();
        shared.rates.reserve(&first.database, 2 * bytes, now, deadline)
    }

    /// Records commands before their execution, and returns once the records are on disk.
    ///
    /// # Errors
    /// If the write fails. The commands must then not be executed. Records of denied commands are kept and written
    /// later.
    pub async fn record(&self, events: Vec<Event>) -> Result<(), Unwritten> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let (sender, reported) = oneshot::channel();
        shared.send(Submission { events, receipt: Receipt::Awaited(sender) }).await;
        reported.await.unwrap_or_else(|_| Err(Unwritten("its thread has ended".into())))
    }

    /// Queues records without waiting for the disk. If they cannot be queued, returns them for [`Audit::note_late`].
    ///
    /// # Errors
    /// If the queue is full, the file is not open yet, or writes are failing.
    pub fn note(&self, events: Vec<Event>) -> Result<(), Vec<Event>> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let writer = if shared.is_failing.load(Ordering::Relaxed) { None } else { shared.writer.get() };
        let Some(writer) = writer else {
            return Err(events);
        };
        match Arc::clone(&shared.room).try_acquire_owned() {
            // If the writer thread has ended, the next awaited record reports that.
            Ok(room) => drop(writer.send(Submission { events, receipt: Receipt::Unwanted(Some(room)) })),
            Err(_) => return Err(events),
        }
        Ok(())
    }

    /// Queues records, and first waits for room in the queue.
    ///
    /// # Errors
    /// If writes to the disk are failing.
    pub async fn note_late(&self, events: Vec<Event>) -> Result<(), Unwritten> {
        let Some(shared) = &self.shared else { return Ok(()) };
        if shared.is_failing.load(Ordering::Relaxed) {
            // An awaited write either returns the cause, or shows that the disk has recovered.
            return self.record(events).await;
        }
        let room = Arc::clone(&shared.room).acquire_owned().await.ok();
        shared.send(Submission { events, receipt: Receipt::Unwanted(room) }).await;
        Ok(())
    }

    /// Queues records of commands that are executed even while writes are failing. They are written once the disk
    /// recovers.
    pub async fn keep(&self, events: Vec<Event>) {
        if let Some(shared) = &self.shared {
            shared.send(Submission { events, receipt: Receipt::Unwanted(None) }).await;
        }
    }

    /// Queues the record of a command's outcome, without waiting. It is written as soon as the disk accepts it.
    pub fn conclude(&self, event: Event) {
        if let Some(writer) = self.shared.as_ref().and_then(|shared| shared.writer.get()) {
            // If the writer thread has ended, the next awaited record reports that.
            drop(writer.send(Submission { events: vec![event], receipt: Receipt::Unwanted(None) }));
        }
    }

    /// Waits until all records queued so far are on disk, or their write has failed.
    pub async fn flush(&self) {
        if self.shared.as_ref().is_some_and(|shared| shared.writer.get().is_some()) {
            // The writer thread reports failures in the process's own log.
            let _ = self.record(Vec::new()).await;
        }
    }
}

impl AuditState {
    async fn send(&self, item: Submission) {
        // If the writer thread has ended, dropping the item closes its receipt, which wakes a waiting caller.
        drop(self.writer.wait().await.send(item));
    }
}

#[cfg(test)]
mod tests;
