//! The thread that writes records.
//!
//! It takes all that waits, writes it with one sync, and tells those who wait for that. What the disk does not take is refused
//! to those who can still leave it undone, and kept for later if it is done already. Refusals come as fast as strangers send
//! them: from a certain number a second on they are counted instead.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::{
    Event,
    chain::LineKind,
    file::{BATCH_BYTES, Current},
    handle::Unwritten,
};

/// After this a disk that has refused is tried again, and refusals are told that were only counted.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// So many refusals a second are written down one by one.
const REFUSALS: u64 = 100;
/// So many refusals are kept while the disk takes nothing; the others are counted.
const KEPT: usize = 10_000;
/// What a record takes besides its texts, about.
const RECORD: usize = 320;

/// Records for the writer.
pub(crate) struct Item {
    pub(crate) events: Vec<Event>,
    pub(crate) receipt: Receipt,
}

/// Who is to hear that records are on disk.
pub(crate) enum Receipt {
    /// Somebody who waits for it before he does what they say.
    Awaited(oneshot::Sender<Result<(), Unwritten>>),
    /// Nobody: it is done already. The permit is that of the room which they take.
    Unwanted(Option<OwnedSemaphorePermit>),
}

/// Writes until nobody can send any more.
pub(crate) struct Writer {
    pub(crate) file: Current,
    pub(crate) items: Receiver<Item>,
    /// The disk takes nothing now.
    pub(crate) is_failing: Arc<AtomicBool>,
    waiting: VecDeque<Item>,
    refusals: Refusals,
}

/// Refusals of the present second.
struct Refusals {
    since: Instant,
    written: u64,
    /// And those that were not written down.
    counted: u64,
}

impl Writer {
    pub(crate) fn new(file: Current, items: Receiver<Item>, is_failing: Arc<AtomicBool>) -> Writer {
        let refusals = Refusals { since: Instant::now(), written: 0, counted: 0 };
        Writer { file, items, is_failing, waiting: VecDeque::new(), refusals }
    }

    pub(crate) fn run(mut self) {
        while self.gather() {
            self.write(false);
        }
        self.write(true);
    }

    /// Waits for something to write; false if no more will come.
    fn gather(&mut self) -> bool {
        let is_idle = self.waiting.is_empty() && self.refusals.counted == 0;
        let item = match is_idle {
            true => self.items.recv().map_err(|_| RecvTimeoutError::Disconnected),
            false => self.items.recv_timeout(RETRY_INTERVAL),
        };
        match item {
            Ok(item) => self.take(item),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return false,
        }
        while let Ok(item) = self.items.try_recv() {
            self.take(item);
        }
        true
    }

    fn take(&mut self, mut item: Item) {
        self.refusals.count_some(&mut item.events);
        self.waiting.push_back(item);
    }

    fn write(&mut self, is_end: bool) {
        let counted = self.refusals.take_counted(is_end);
        let mut more: Vec<LineKind> =
            counted.map(|more_refused| LineKind::Refused { more_refused }).into_iter().collect();
        while !self.waiting.is_empty() || !more.is_empty() {
            let (mut records, mut items, mut bytes) = (std::mem::take(&mut more), Vec::new(), 0);
            while bytes < BATCH_BYTES
                && let Some(item) = self.waiting.pop_front()
            {
                bytes += item.events.iter().map(size).sum::<usize>();
                if bytes >= BATCH_BYTES && !items.is_empty() {
                    self.waiting.push_front(item);
                    break;
                }
                records.extend(item.events.iter().cloned().map(LineKind::Event));
                items.push(item);
            }
            let written = if records.is_empty() { Ok(()) } else { self.file.append(&records) };
            match written {
                Ok(()) => {
                    if !records.is_empty() && self.is_failing.swap(false, Ordering::Relaxed) {
                        tracing::info!("the audit log is written again");
                    }
                    items.into_iter().for_each(|item| item.receipt.tell(Ok(())));
                }
                Err(error) => {
                    self.refusals.counted += counted.unwrap_or(0);
                    return self.fail(items, &error);
                }
            }
        }
    }

    /// Tells everybody who waits, and keeps what has happened already.
    fn fail(&mut self, items: Vec<Item>, error: &io::Error) {
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "the audit log cannot be written: commands of administrators are refused");
        }
        let unwritten = Unwritten::because(error);
        let waiting = std::mem::take(&mut self.waiting);
        for mut item in items.into_iter().chain(waiting) {
            if let Receipt::Awaited(_) = item.receipt {
                // What is allowed will not be done now.
                item.events.retain(|event| !event.allowed);
                std::mem::replace(&mut item.receipt, Receipt::Unwanted(None)).tell(Err(unwritten.clone()));
            }
            if matches!(item.receipt, Receipt::Unwanted(None)) && self.waiting.len() >= KEPT {
                self.refusals.counted += item.events.len() as u64;
            } else if !item.events.is_empty() {
                self.waiting.push_back(item);
            }
        }
    }
}

impl Refusals {
    /// Takes out and counts what is too much for this second.
    fn count_some(&mut self, events: &mut Vec<Event>) {
        if self.since.elapsed() >= Duration::from_secs(1) {
            (self.since, self.written) = (Instant::now(), 0);
        }
        events.retain(|event| {
            let is_too_much = !event.allowed && self.written >= REFUSALS;
            self.written += u64::from(!event.allowed);
            self.counted += u64::from(is_too_much);
            !is_too_much
        });
    }

    /// What was counted, once its second is over.
    fn take_counted(&mut self, is_end: bool) -> Option<u64> {
        let is_over = is_end || self.since.elapsed() >= Duration::from_secs(1);
        (is_over && self.counted > 0).then(|| std::mem::take(&mut self.counted))
    }
}

impl Receipt {
    fn tell(self, result: Result<(), Unwritten>) {
        if let Receipt::Awaited(sender) = self {
            // Whoever has waited may be gone.
            let _ = sender.send(result);
        }
    }
}

fn size(event: &Event) -> usize {
    let names: usize = event.names.iter().map(|name| name.len() + 3).sum();
    RECORD + event.user.len() + event.from.len() + event.command.len() + names
}
