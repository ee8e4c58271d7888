//! The thread that writes audit records to disk.
//!
//! It writes the queued records in batches, with one sync each, and then notifies the waiting callers. If a write
//! fails, callers that have not executed their command yet get an error, and the records of commands that were already
//! executed or denied are kept for a retry. Unauthenticated clients can cause denials at any rate, so denials beyond a
//! limit per second are only counted.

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

/// How long the writer waits for new items before it retries a failed write, or writes the count of dropped denials.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of denials per second that are recorded individually.
const REFUSALS: u64 = 100;
/// While writes are failing, denials and outcomes are kept until this many items are queued. Further ones are only
/// counted.
const KEPT: usize = 10_000;
/// The approximate size of a record in bytes, without its variable strings.
const RECORD: usize = 320;

/// One submission of records to the writer.
pub(crate) struct Submission {
    pub(crate) events: Vec<Event>,
    pub(crate) receipt: Receipt,
}

/// How the submitter learns that its records are on disk.
pub(crate) enum Receipt {
    /// The submitter waits for the result before it executes the commands.
    Awaited(oneshot::Sender<Result<(), Unwritten>>),
    /// The submitter does not wait. The permit, if any, holds the item's place in the bounded queue.
    Unwanted(Option<OwnedSemaphorePermit>),
}

/// The state of the writer thread, which runs until all senders are dropped.
pub(crate) struct AuditWriter {
    pub(crate) file: Current,
    pub(crate) items: Receiver<Submission>,
    /// Set from a failed write until the next successful one.
    pub(crate) is_failing: Arc<AtomicBool>,
    waiting: VecDeque<Submission>,
    refusals: Refusals,
}

/// The rate limit for records of denied commands, in windows of one second.
struct Refusals {
    since: Instant,
    written: u64,
    /// The denials that were dropped, and whose count is not written yet.
    counted: u64,
    /// A second with dropped denials has ended since the count was last written.
    is_count_due: bool,
}

impl AuditWriter {
    pub(crate) fn new(
        file: Current,
        items: Receiver<Submission>,
        is_failing: Arc<AtomicBool>,
    ) -> AuditWriter {
        let refusals = Refusals { since: Instant::now(), written: 0, counted: 0, is_count_due: false };
        AuditWriter { file, items, is_failing, waiting: VecDeque::new(), refusals }
    }

    pub(crate) fn run(mut self) {
        while self.gather() {
            self.write(false);
        }
        self.write(true);
    }

    /// Waits for items or for the retry interval, and takes all queued items. Returns `false` once all senders are
    /// dropped.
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

    fn take(&mut self, mut item: Submission) {
        self.refusals.count_some(&mut item.events);
        self.waiting.push_back(item);
    }

    fn write(&mut self, is_end: bool) {
        let counted = self.refusals.take_counted(is_end);
        let mut more: Vec<LineKind> =
            counted.map(|more_refused| LineKind::Refused { more_refused }).into_iter().collect();
        while !self.waiting.is_empty() || !more.is_empty() {
            let mut records = std::mem::take(&mut more);
            let mut items = Vec::new();
            let mut bytes = 0;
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
                        tracing::info!("the audit log is writable again");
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

    /// Handles a failed write: returns the error to all waiting callers, and keeps the records of executed or denied
    /// commands.
    fn fail(&mut self, items: Vec<Submission>, error: &io::Error) {
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "the audit log cannot be written: commands of administrators are refused");
        }
        let unwritten = Unwritten::because(error);
        let waiting = std::mem::take(&mut self.waiting);
        for mut item in items.into_iter().chain(waiting) {
            if let Receipt::Awaited(_) = item.receipt {
                // The caller will not execute the allowed commands, so their records are dropped.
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
    /// Removes and counts the denials that exceed this second's limit.
    fn count_some(&mut self, events: &mut Vec<Event>) {
        if self.since.elapsed() >= Duration::from_secs(1) {
            (self.since, self.written) = (Instant::now(), 0);
            self.is_count_due = self.counted > 0;
        }
        events.retain(|event| {
            let is_too_much = !event.allowed && self.written >= REFUSALS;
            self.written += u64::from(!event.allowed);
            self.counted += u64::from(is_too_much);
            !is_too_much
        });
    }

    /// Takes the count of dropped denials, once the current second has ended or the writer is stopping.
    fn take_counted(&mut self, is_end: bool) -> Option<u64> {
        let is_over = std::mem::take(&mut self.is_count_due)
            || is_end
            || self.since.elapsed() >= Duration::from_secs(1);
        (is_over && self.counted > 0).then(|| std::mem::take(&mut self.counted))
    }
}

impl Receipt {
    fn tell(self, result: Result<(), Unwritten>) {
        if let Receipt::Awaited(sender) = self {
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        }
    }
}

fn size(event: &Event) -> usize {
    let names: usize = event.names.iter().map(|name| name.len() + 3).sum();
    RECORD + event.user.len() + event.from.len() + event.command.len() + names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_denials_are_counted_while_events_keep_arriving() {
        let since = Instant::now() - Duration::from_secs(2);
        let mut refusals = Refusals { since, written: REFUSALS, counted: 7, is_count_due: false };
        refusals.count_some(&mut Vec::new());
        assert_eq!(refusals.take_counted(false), Some(7));
        assert_eq!(refusals.take_counted(false), None);
    }
}
