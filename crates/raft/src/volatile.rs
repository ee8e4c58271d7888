//! Acknowledges *volatile* entries before they are synced.
//!
//! Acknowledgements are cumulative, so a volatile entry waits for the sync of any other entry before it. The replica's vote
//! record durably says that it [may forget](crate::amnesia) before the first early acknowledgement, and until a later sync has
//! covered the last.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use meridian_rt::clock::Instant;
use meridian_storage::{GroupLog, LogEntry, SyncCallback};
use meridian_topology::Durability;
use parking_lot::Mutex;

use crate::{adaptive_timeout::AdaptiveTimeouts, vote_record::VoteRecord};

/// How long volatile entries accumulate for one sync.
const SYNC_DELAY: Duration = Duration::from_millis(25);
/// After this long without an early acknowledgement, the record says so, and a crash is known to have lost nothing. The next
/// entry then waits for its sync.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The appends of a replica that has had volatile entries.
pub(crate) struct VolatileAppends {
    log: GroupLog,
    record: Arc<VoteRecord>,
    timeouts: Arc<AdaptiveTimeouts>,
    is_allowed: AtomicBool,
    unsynced: Mutex<UnsyncedAppends>,
}

#[derive(Default)]
struct UnsyncedAppends {
    /// Oldest first.
    appends: VecDeque<UnsyncedAppend>,
    /// The number of the first one.
    first: u64,
    /// How many of them are acknowledged.
    acknowledged: usize,
    last_volatile_at: Option<Instant>,
    /// The replica is closed, or its log has failed.
    has_ended: bool,
}

struct UnsyncedAppend {
    at: Instant,
    needs_sync: bool,
    acknowledge: Option<SyncCallback>,
}

impl UnsyncedAppends {
    /// The newest acknowledgement that need not wait. It covers the earlier ones.
    fn release(&mut self, now: Instant) -> Option<SyncCallback> {
        // A slow disk slows the writes down, instead of raising the number that a crash can lose.
        self.appends.front().filter(|oldest| !self.has_ended && now < oldest.at + Durability::LOSS_WINDOW)?;
        let mut newest = None;
        while let Some(next) = self.appends.get_mut(self.acknowledged).filter(|next| !next.needs_sync) {
            newest = next.acknowledge.take();
            self.acknowledged += 1;
        }
        newest
    }

    /// Removes the appends up to a number, and returns the newest acknowledgement among them.
    fn remove_through(&mut self, number: u64) -> Option<SyncCallback> {
        let count = (number + 1).saturating_sub(self.first);
        self.first += count;
        self.acknowledged = self.acknowledged.saturating_sub(count as usize);
        self.appends.drain(..count as usize).next_back()?.acknowledge
    }
}

impl VolatileAppends {
    pub(crate) fn new(log: GroupLog, record: Arc<VoteRecord>, timeouts: Arc<AdaptiveTimeouts>) -> Self {
        VolatileAppends { log, record, timeouts, is_allowed: false.into(), unsynced: Mutex::default() }
    }

    /// Without this permission, volatile entries are synced like all others.
    pub(crate) fn allow(&self, is_allowed: bool) {
        self.is_allowed.store(is_allowed, Ordering::Release);
    }

    pub(crate) fn is_allowed(&self) -> bool {
        self.is_allowed.load(Ordering::Acquire)
    }

    /// Records, before the log's next write, that the replica's state may come from volatile entries.
    pub(crate) fn note_use(&self) {
        if !self.record.was_volatile() {
            self.save_use(Box::new(drop));
        }
    }

    /// Like [`VolatileAppends::note_use`]; the record is durable when `done` is called.
    pub(crate) fn save_use(&self, done: SyncCallback) {
        let unsynced = self.unsynced.lock();
        if unsynced.has_ended {
            return done(Err(io::Error::other("the replica has stopped")));
        }
        self.record.save_volatile(&self.log, self.record.may_forget(), done);
    }

    /// Appends entries, and calls `acknowledge` or that of a later append as soon as they count towards a quorum.
    pub(crate) fn append(
        self: &Arc<Self>,
        entries: Vec<LogEntry>,
        are_volatile: bool,
        mut sync_delay: Duration,
        acknowledge: SyncCallback,
    ) {
        let now = Instant::now();
        let mut unsynced = self.unsynced.lock();
        let mut needs_sync = true;
        if are_volatile && self.is_allowed() && !unsynced.has_ended {
            unsynced.last_volatile_at = Some(now);
            if self.record.may_forget() {
                (needs_sync, sync_delay) = (false, SYNC_DELAY);
            } else {
                // The sync of this append covers the record, and reports its failure.
                self.record.save_volatile(&self.log, true, Box::new(drop));
            }
        }
        let number = unsynced.first + unsynced.appends.len() as u64;
        unsynced.appends.push_back(UnsyncedAppend {
            at: now,
            needs_sync: true,
            acknowledge: Some(acknowledge),
        });
        drop(unsynced);
        let this = Arc::clone(self);
        self.log.append_within(entries, sync_delay, Box::new(move |result| this.synced(number, result)));
        // Only now has the log accepted the entries.
        let mut unsynced = self.unsynced.lock();
        unsynced.appends.back_mut().into_iter().for_each(|last| last.needs_sync = needs_sync);
        let released = unsynced.release(now);
        drop(unsynced);
        for acknowledge in released.into_iter() {
            acknowledge(Ok(()));
        }
    }

    fn synced(&self, number: u64, result: io::Result<()>) {
        self.timeouts.pending_syncs.end();
        let mut unsynced = self.unsynced.lock();
        // If the append was acknowledged, the next one reports the failure.
        unsynced.has_ended |= result.is_err();
        let own = unsynced.remove_through(number);
        let newest = unsynced.release(Instant::now()).or(own);
        drop(unsynced);
        if let Some(acknowledge) = newest {
            acknowledge(result);
        }
    }

    /// Records that nothing can be forgotten, if the replica is idle or has lost its permission.
    pub(crate) fn settle_if_idle(&self, now: Instant) {
        if self.record.may_forget() {
            let mut unsynced = self.unsynced.lock();
            let is_idle = now >= *unsynced.last_volatile_at.get_or_insert(now) + IDLE_TIMEOUT;
            // An unacknowledged append may not have reached the log yet.
            if (is_idle || !self.is_allowed()) && unsynced.acknowledged == unsynced.appends.len() {
                self.settle(&unsynced);
            }
        }
    }

    /// Ends early acknowledgements for good.
    pub(crate) fn close(&self) {
        let mut unsynced = self.unsynced.lock();
        self.settle(&unsynced);
        unsynced.has_ended = true;
    }

    /// The record follows all acknowledged appends in the log, so it is durable only if they are. If it fails, the old one stays.
    fn settle(&self, unsynced: &UnsyncedAppends) {
        if self.record.may_forget() && !unsynced.has_ended && !self.timeouts.amnesia.lasts() {
            self.record.save_volatile(&self.log, false, Box::new(drop));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(at: Instant, needs_sync: &[bool]) -> UnsyncedAppends {
        let append =
            |&needs_sync: &bool| UnsyncedAppend { at, needs_sync, acknowledge: Some(Box::new(drop)) };
        UnsyncedAppends { appends: needs_sync.iter().map(append).collect(), ..UnsyncedAppends::default() }
    }

    #[test]
    fn no_acknowledgement_passes_an_entry_that_needs_its_sync() {
        let now = Instant::now();
        let mut unsynced = queue(now, &[false, true, false]);
        assert!(unsynced.release(now).is_some() && unsynced.acknowledged == 1);
        assert!(unsynced.remove_through(0).is_none() && unsynced.release(now).is_none());
        assert!(unsynced.remove_through(1).is_some() && unsynced.release(now).is_some());
        assert!(unsynced.remove_through(0).is_none() && unsynced.appends.len() == 1);
    }

    #[test]
    fn acknowledgements_wait_for_a_disk_that_is_behind() {
        let at = Instant::now();
        assert!(queue(at, &[false]).release(at + Durability::LOSS_WINDOW).is_none());
    }
}
