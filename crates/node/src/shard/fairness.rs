//! Gives other databases their turn after one has kept the replica for long.
//!
//! The engine bounds one command, and one database's share of an entry or read batch. This module bounds how soon the next
//! may follow. It goes by the clock, so it is no replicated state: the leader's decisions enter the log as a header field.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_rt::{blocking, clock::Instant};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Work that takes longer is followed by a rest of its database.
const LONG: Duration = Duration::from_millis(50);
/// The rest lasts this fraction of the work.
const REST_SHARE: u32 = 4;

/// The rests of databases after long entries and long reads.
#[derive(Debug, Default)]
pub(super) struct Fairness {
    /// The last entry whose effect on memory is known.
    applied: AtomicU64,
    /// Long entries in which a database has overrun its budget: the index, and the end of the rest.
    overruns: Mutex<VecDeque<(u64, Instant)>>,
    readers: Mutex<BTreeMap<DatabaseId, Readers>>,
}

/// The long reads of one database.
#[derive(Debug)]
struct Readers {
    permits: Arc<Semaphore>,
    rests_until: Instant,
}

impl Fairness {
    /// An entry is applied. `overrun` is the time that it took, if a database has overrun its budget in it.
    pub(super) fn applied(&self, index: u64, overrun: Option<Duration>) {
        if let Some(took) = overrun.filter(|took| *took > LONG) {
            let (now, mut overruns) = (Instant::now(), self.overruns.lock());
            overruns.retain(|(_, until)| *until > now);
            overruns.push_back((index, now + took / REST_SHARE));
        }
        self.applied.store(index, Ordering::Release);
    }

    /// The index up to which the next entry forgives overruns.
    pub(super) fn admitted(&self) -> u64 {
        let applied = self.applied.load(Ordering::Acquire);
        let mut overruns = self.overruns.lock();
        while overruns.pop_front_if(|(_, until)| *until <= Instant::now()).is_some() {}
        overruns.front().map_or(applied, |(index, _)| index - 1)
    }

    /// Waits a moment for the permit to run a long read. `None`: the database rests, or runs enough of them.
    pub(super) async fn permit(&self, database: DatabaseId) -> Option<OwnedSemaphorePermit> {
        let permits = self.with_readers(database, |readers| Arc::clone(&readers.permits));
        if self.rests(database) {
            return None;
        }
        let permit = tokio::time::timeout(LONG, permits.acquire_owned()).await.ok()?.ok()?;
        (!self.rests(database)).then_some(permit)
    }

    /// Whether long reads of the database have to wait: after one of its own, and after any long entry, behind which writes wait.
    pub(super) fn rests(&self, database: DatabaseId) -> bool {
        let now = Instant::now();
        let follows_entry = self.overruns.lock().iter().any(|(_, until)| *until > now);
        follows_entry || self.readers.lock().get(&database).is_some_and(|readers| readers.rests_until > now)
    }

    /// Runs a read, and has its database rest if that took long.
    pub(super) fn timed<R>(&self, database: DatabaseId, read: impl FnOnce() -> R) -> R {
        let begun = Instant::now();
        let result = read();
        let took = begun.elapsed();
        if took > LONG {
            self.with_readers(database, |readers| readers.rests_until = Instant::now() + took / REST_SHARE);
        }
        result
    }

    fn with_readers<R>(&self, database: DatabaseId, change: impl FnOnce(&mut Readers) -> R) -> R {
        let new = || Readers {
            permits: Arc::new(Semaphore::new(blocking::parallelism().div_ceil(2))),
            rests_until: Instant::now(),
        };
        change(self.readers.lock().entry(database).or_insert_with(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_overrun_is_forgiven_after_a_quarter_of_its_time() {
        let fairness = Fairness::default();
        fairness.applied(7, Some(Duration::from_secs(1)));
        fairness.applied(8, None);
        assert_eq!(fairness.admitted(), 6);
        tokio::time::advance(Duration::from_millis(251)).await;
        assert_eq!(fairness.admitted(), 8);
    }

    #[tokio::test(start_paused = true)]
    async fn long_reads_of_one_database_do_not_take_the_permits_of_another() {
        let fairness = Fairness::default();
        let _running = fairness.permit(DatabaseId(1)).await.unwrap();
        assert!(fairness.permit(DatabaseId(1)).await.is_none());
        assert!(fairness.permit(DatabaseId(2)).await.is_some());
    }
}
