//! The thread that writes audit records to disk.
//!
//! It writes the queued records in batches, with one sync each, and then notifies the waiting callers. If a write
//! fails, callers that have not executed their command yet get an error, and the records of commands that were already
//! executed or denied are kept for a retry. Unauthenticated clients can cause denials at any rate, so denials beyond a
//! limit per second and database are only counted.

use std::{
    collections::{BTreeMap, VecDeque},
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
    AuditLimits, Event,
    chain::LineKind,
    file::{BATCH_BYTES, Current},
    handle::Unwritten,
};

/// How long the writer waits for new items before it retries a failed write, or writes the count of dropped denials.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of denials per second and database that are recorded individually.
const REFUSALS: u64 = 100;
/// While writes are failing, denials and outcomes are kept until this many items are queued. Further ones are only
/// counted.
const KEPT: usize = 10_000;
/// How often the retention is applied, besides after each rotation.
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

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
    limits: AuditLimits,
    /// When the retention was last applied.
    pruned: Option<Instant>,
}

/// The rate limit for records of denied commands, in windows of one second.
struct Refusals {
    since: Instant,
    /// The number and the bytes of the denials that each database has recorded in this window.
    written: BTreeMap<String, (u64, u64)>,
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
        limits: AuditLimits,
    ) -> AuditWriter {
        let refusals =
            Refusals { since: Instant::now(), written: BTreeMap::new(), counted: 0, is_count_due: false };
        AuditWriter { file, items, is_failing, waiting: VecDeque::new(), refusals, limits, pruned: None }
    }

    pub(crate) fn run(mut self) {
        self.prune();
        while self.gather() {
            self.write(false);
            self.prune();
        }
        self.write(true);
    }

    fn prune(&mut self) {
        let has_retention = self.limits.keep_bytes > 0 || !self.limits.keep_for.is_zero();
        if has_retention && self.pruned.is_none_or(|pruned| pruned.elapsed() >= PRUNE_INTERVAL) {
            self.pruned = Some(Instant::now());
            self.file.prune(&self.limits);
        }
    }

    /// Waits for items or for the retry interval, and takes all queued items. Returns `false` once all senders are
    /// dropped.
    fn gather(&mut self) -> bool {
        let is_idle = self.waiting.is_empty() && self.refusals.counted == 0;
        match self.items.recv_timeout(if is_idle { PRUNE_INTERVAL } else { RETRY_INTERVAL }) {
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
        item.events.iter_mut().for_each(Event::bound);
        self.refusals.count_some(&mut item.events, self.limits.rate);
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
                bytes += item.events.iter().map(Event::size).sum::<usize>();
                if bytes >= BATCH_BYTES && !items.is_empty() {
                    self.waiting.push_front(item);
                    break;
                }
                records.extend(item.events.iter().cloned().map(LineKind::Event));
                items.push(item);
            }
            let written = if records.is_empty() { Ok(()) } else { self.file.append(&records) };
            if self.file.take_rotated() {
                self.pruned = None;
            }
            match written {
                Ok(()) => {
                    if !records.is_empty() && self.is_failing.swap(false, Ordering::Relaxed) {
                        tracing::info!("the audit log is writable again");
                    }
                    for item in items.into_iter() {
                        item.receipt.tell(Ok(()));
                    }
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
    /// Removes and counts the denials that exceed this second's limits. `rate` is in bytes; 0: no limit.
    fn count_some(&mut self, events: &mut Vec<Event>, rate: u64) {
        if self.since.elapsed() >= Duration::from_secs(1) {
            (self.since, self.written) = (Instant::now(), BTreeMap::new());
            self.is_count_due = self.counted > 0;
        }
        events.retain(|event| {
            if event.allowed {
                return true;
            }
            let (count, bytes) = self.written.entry(event.database.clone()).or_default();
            (*count, *bytes) = (*count + 1, *bytes + event.size() as u64);
            let is_too_much = *count > REFUSALS || rate > 0 && *bytes > rate;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_denials_are_counted_while_events_keep_arriving() {
        let since = Instant::now() - Duration::from_secs(2);
        let mut refusals = Refusals { since, written: BTreeMap::new(), counted: 7, is_count_due: false };
        refusals.count_some(&mut Vec::new(), 0);
        assert_eq!(refusals.take_counted(false), Some(7));
        assert_eq!(refusals.take_counted(false), None);
    }

    #[test]
    fn the_denials_of_one_database_do_not_displace_those_of_another() {
        let mut refusals =
            Refusals { since: Instant::now(), written: BTreeMap::new(), counted: 0, is_count_due: false };
        let denial = |database: &str| Event { database: database.to_owned(), ..Event::default() }.denied();
        let mut events = [vec![denial("a"); 500], vec![denial("b")]].concat();
        refusals.count_some(&mut events, 3 * denial("a").size() as u64);
        assert_eq!((events, refusals.counted), (["a", "a", "a", "b"].map(denial).to_vec(), 497));
    }
}
