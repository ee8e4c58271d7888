//! What those have who write to the log.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
};

use meridian_rt::disk::Disk;
use tokio::sync::{Semaphore, SetOnce, oneshot};

use crate::{
    Event, OpenError,
    file::Current,
    writer::{Item, Receipt, Writer},
};

/// So many records of data may wait to be written.
const ROOM: usize = 16 << 10;

/// What is written down besides administration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Nothing.
    #[default]
    Administration,
    /// Commands that may change data.
    Writes,
    /// All commands.
    All,
}

/// The disk has not taken a record, so what it says must not be done.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the audit log cannot be written: {0}")]
pub struct Unwritten(Arc<str>);

impl Unwritten {
    pub(crate) fn because(reason: &io::Error) -> Unwritten {
        Unwritten(reason.to_string().into())
    }
}

/// The audit log of a process. Clones are the same log; the default is none, to which nothing is written.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    scope: Scope,
    shared: Option<Arc<AuditState>>,
}

#[derive(Debug)]
struct AuditState {
    /// There once the file is open.
    writer: SetOnce<mpsc::Sender<Item>>,
    room: Arc<Semaphore>,
    is_failing: Arc<AtomicBool>,
}

impl Audit {
    /// A log that takes records at once and writes them from [`Audit::open`] on.
    pub fn new(scope: Scope) -> Audit {
        let shared = AuditState {
            writer: SetOnce::new(),
            room: Arc::new(Semaphore::new(ROOM)),
            is_failing: Arc::default(),
        };
        Audit { scope, shared: Some(Arc::new(shared)) }
    }

    /// What it is for; `None` if there is no log.
    pub fn scope(&self) -> Option<Scope> {
        self.shared.as_ref().map(|_| self.scope)
    }

    /// Opens the file, which is renamed before it has more than `limit` bytes. Blocks the thread while the disk works.
    ///
    /// # Errors
    /// If it is another process's, no audit log, or damaged, and if the disk fails.
    pub fn open(&self, disk: Arc<dyn Disk>, path: &Path, limit: u64) -> Result<(), OpenError> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let file = Current::open(disk, path, limit)?;
        let (sender, items) = mpsc::channel();
        let writer = Writer::new(file, items, Arc::clone(&shared.is_failing));
        let spawned = std::thread::Builder::new().name("audit".to_owned()).spawn(|| writer.run());
        spawned.map_err(|source| OpenError::Io { path: path.to_owned(), source })?;
        let is_first = shared.writer.set(sender).is_ok();
        debug_assert!(is_first, "a log is opened once");
        Ok(())
    }

    /// Writes down what somebody wants to do, and returns when that is on disk.
    ///
    /// # Errors
    /// If the disk does not take it: then it must not be done. Refusals are written down later all the same.
    pub async fn record(&self, events: Vec<Event>) -> Result<(), Unwritten> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let (sender, reported) = oneshot::channel();
        shared.send(Item { events, receipt: Receipt::Awaited(sender) }).await;
        reported.await.unwrap_or_else(|_| Err(Unwritten("its thread has ended".into())))
    }

    /// Takes what will be on disk soon. Gives it back if that is not certain: see [`Audit::note_late`].
    ///
    /// # Errors
    /// If too much waits already, or the disk takes nothing now.
    pub fn note(&self, events: Vec<Event>) -> Result<(), Vec<Event>> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let Some(writer) = shared.writer.get().filter(|_| !shared.is_failing.load(Ordering::Relaxed)) else {
            return Err(events);
        };
        match Arc::clone(&shared.room).try_acquire_owned() {
            // If the thread has ended, the next record that somebody waits for says so.
            Ok(room) => drop(writer.send(Item { events, receipt: Receipt::Unwanted(Some(room)) })),
            Err(_) => return Err(events),
        }
        Ok(())
    }

    /// The same, when there is room.
    ///
    /// # Errors
    /// If the disk takes nothing now.
    pub async fn note_late(&self, events: Vec<Event>) -> Result<(), Unwritten> {
        let Some(shared) = &self.shared else { return Ok(()) };
        if shared.is_failing.load(Ordering::Relaxed) {
            // This tells why, or that it is over.
            return self.record(events).await;
        }
        let room = Arc::clone(&shared.room).acquire_owned().await.ok();
        shared.send(Item { events, receipt: Receipt::Unwanted(room) }).await;
        Ok(())
    }

    /// Takes records of what is done although the disk takes nothing now. They are written when it does again.
    pub async fn keep(&self, events: Vec<Event>) {
        if let Some(shared) = &self.shared {
            shared.send(Item { events, receipt: Receipt::Unwanted(None) }).await;
        }
    }

    /// Takes the record of how a command has ended, without waiting. It is written as soon as the disk takes it.
    pub fn conclude(&self, event: Event) {
        if let Some(writer) = self.shared.as_ref().and_then(|shared| shared.writer.get()) {
            // If the thread has ended, the next record that somebody waits for says so.
            drop(writer.send(Item { events: vec![event], receipt: Receipt::Unwanted(None) }));
        }
    }

    /// Returns when all that was noted before is on disk, or the disk has refused it.
    pub async fn flush(&self) {
        if self.shared.as_ref().is_some_and(|shared| shared.writer.get().is_some()) {
            // What the disk refuses is in the log of the process.
            let _ = self.record(Vec::new()).await;
        }
    }
}

impl AuditState {
    async fn send(&self, item: Item) {
        // If the thread has ended, whoever waits hears that nobody will answer.
        drop(self.writer.wait().await.send(item));
    }
}

#[cfg(test)]
mod tests;
