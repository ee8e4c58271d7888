//! Keeps one database's heavy work from starving the other databases of a replica.
//!
//! The engine bounds a single command, and one database's share of an entry or read batch. This module bounds how soon
//! more heavy work may follow, by imposing a cooldown (a *rest*). It depends on the clock, so it is not replicated
//! state: the leader's decisions enter the log as a header field.
//!
//! A database that keeps running into its limits wastes the time that it takes. If the shard has other databases, it gets
//! a *penalty*, a longer rest that leaves most of the time to them.
//!
//! So does one whose commands wait for the tree under the engine's lock for more than a quarter of the time.
//!
//! A long read keeps entries from being applied, and an entry that is in the log can no longer be deferred. If that
//! entry held a heavy write of the same database, the other databases would wait for both. So a read gets its full
//! budget only under a *claim*: entries proposed during the claim throttle the database, and earlier entries must be
//! applied first.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use meridian_engine::{Allowance, Applied, Engine, ReadError, ReadMode, ReadOutcome};
use meridian_rt::{blocking, clock::Instant};
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// After work that takes longer than this, its database must rest.
const LONG_WORK_THRESHOLD: Duration = Duration::from_millis(50);
/// A rest lasts the duration of the work divided by this.
const REST_DIVISOR: u32 = 4;
/// A penalty lasts this many times as long as the work that was refused.
const PENALTY_FACTOR: u32 = 3;
/// Long work that is refused earns a penalty if it begins within this time after the end of the last such work and its penalty.
const PROBATION: Duration = Duration::from_secs(60);
/// A database may wait for the tree under the engine's lock for this long before it pays for that.
const FREE_DISK_WAIT: Duration = Duration::from_millis(25);
/// A claim expires after this long unless its read is retried.
const CLAIM_TTL: Duration = Duration::from_millis(500);

/// Tracks the databases' cooldowns after long entries and long reads, and the claims of long reads.
#[derive(Debug, Default)]
pub(super) struct Fairness {
    /// The last entry whose effect on memory is known.
    applied: AtomicU64,
    /// Long entries in which a database has overrun its budget: the index, and the end of the rest.
    overruns: Mutex<VecDeque<(u64, Instant)>>,
    readers: Mutex<BTreeMap<DatabaseId, LongReaders>>,
    claims: Mutex<ReadClaims>,
    /// The end of the penalty of each database that is on probation.
    penalties: Mutex<BTreeMap<DatabaseId, Instant>>,
    /// When each database will have paid for its waits for the tree. It rests once that is further away than its free waits take.
    disk_debts: Mutex<BTreeMap<DatabaseId, Instant>>,
    /// The number of entries with client commands that were applied or have failed.
    completed: AtomicU64,
    pub(super) long_commands: super::meter::LongCommands,
}

#[derive(Debug, Default)]
struct ReadClaims {
    /// The number of entries with client commands that were proposed.
    proposed: u64,
    by_database: BTreeMap<DatabaseId, ReadClaim>,
}

#[derive(Debug)]
struct ReadClaim {
    /// The claim is granted once this many entries have completed.
    granted_after: u64,
    until: Instant,
    /// The number of reads running under the claim.
    running: usize,
}

/// Keeps a claim from ending while its read runs.
struct ClaimGuard<'f> {
    fairness: &'f Fairness,
    database: DatabaseId,
    begun: Instant,
}

impl Drop for ClaimGuard<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let took = self.begun.elapsed();
        if took > LONG_WORK_THRESHOLD {
            self.fairness
                .with_readers(self.database, |readers| readers.rests_until = now + took / REST_DIVISOR);
        }
        if let Some(claim) = self.fairness.claims.lock().by_database.get_mut(&self.database) {
            claim.running -= 1;
            // Only a long read ends the claim: a short one may have used another read's claim.
            if took > LONG_WORK_THRESHOLD {
                claim.until = now;
            }
        }
    }
}

/// The long reads of one database.
#[derive(Debug)]
struct LongReaders {
    permits: Arc<Semaphore>,
    rests_until: Instant,
}

impl Fairness {
    /// Records an applied entry. `overrun` is its duration, if a database overran its budget in it.
    pub(super) fn applied(&self, index: u64, overrun: Option<Duration>) {
        if let Some(took) = overrun.filter(|took| *took > LONG_WORK_THRESHOLD) {
            let now = Instant::now();
            let mut overruns = self.overruns.lock();
            overruns.retain(|(_, until)| *until > now);
            overruns.push_back((index, now + took / REST_DIVISOR));
        }
        self.applied.store(index, Ordering::Release);
    }

    /// Records the duration of an entry that was expected to be long because of the database `costliest`.
    pub(super) fn note_long_entry(
        &self,
        costliest: DatabaseId,
        took: Duration,
        applied: &Applied,
        engine: &Engine,
    ) {
        self.long_commands.note(costliest, true, took);
        // Only the database that has done most of the work has taken that time.
        if !applied.refused.is_empty()
            && let Some((database, _)) = applied.work_by_database.iter().max_by_key(|(_, work)| *work)
            && applied.refused.contains(database)
            && engine.has_neighbours(*database)
        {
            self.note_refusal(*database, took);
        }
    }

    /// Records that work of this duration has ended at one of its database's limits.
    fn note_refusal(&self, database: DatabaseId, took: Duration) {
        if took > LONG_WORK_THRESHOLD {
            let now = Instant::now();
            let mut penalties = self.penalties.lock();
            penalties.retain(|_, until| *until + PROBATION + took > now);
            penalties
                .entry(database)
                .and_modify(|until| *until = (now.max(*until) + took * PENALTY_FACTOR).min(now + PROBATION))
                .or_insert(now);
        }
    }

    /// Records that a database has kept the others of its shard waiting for the tree.
    pub(super) fn note_disk_wait(&self, database: DatabaseId, waited: Duration) {
        let now = Instant::now();
        let mut debts = self.disk_debts.lock();
        let paid_at = debts.entry(database).or_insert(now);
        *paid_at = ((now - waited).max(*paid_at) + waited * (PENALTY_FACTOR + 1)).min(now + PROBATION);
    }

    /// The databases that rest for their waits for the tree.
    fn debtors(&self) -> Vec<DatabaseId> {
        let mut debts = self.disk_debts.lock();
        debts.retain(|_, paid_at| *paid_at > Instant::now());
        let is_due = |paid_at: Instant| paid_at > Instant::now() + FREE_DISK_WAIT * PENALTY_FACTOR;
        debts.iter().filter(|(_, paid_at)| is_due(**paid_at)).map(|(database, _)| *database).collect()
    }

    /// The databases whose scripts and expensive commands the next entry has to defer.
    pub(super) fn penalized(&self) -> Vec<DatabaseId> {
        let mut databases = self.debtors();
        let penalties = self.penalties.lock();
        databases.extend(
            penalties.iter().filter(|(_, until)| **until > Instant::now()).map(|(database, _)| database),
        );
        databases
    }

    /// The log index up to which the next entry forgives overruns, because their rests have ended.
    pub(super) fn admitted(&self) -> u64 {
        let applied = self.applied.load(Ordering::Acquire);
        let mut overruns = self.overruns.lock();
        while overruns.pop_front_if(|(_, until)| *until <= Instant::now()).is_some() {}
        overruns.front().map_or(applied, |(index, _)| index - 1)
    }

    /// Waits briefly for a permit to run a long read. `None` if the database is resting or at its concurrency limit.
    pub(super) async fn permit(&self, database: DatabaseId) -> Option<OwnedSemaphorePermit> {
        let permits = self.with_readers(database, |readers| Arc::clone(&readers.permits));
        if self.rests(database) {
            return None;
        }
        let permit = tokio::time::timeout(LONG_WORK_THRESHOLD, permits.acquire_owned()).await.ok()?.ok()?;
        (!self.rests(database)).then_some(permit)
    }

    /// Whether the database's long reads must wait: after a long read of its own, during its penalty, and after any long
    /// entry, behind which writes have queued up.
    pub(super) fn rests(&self, database: DatabaseId) -> bool {
        let now = Instant::now();
        let follows_entry = self.overruns.lock().iter().any(|(_, until)| *until > now);
        follows_entry
            || self.debtors().contains(&database)
            || self.penalties.lock().get(&database).is_some_and(|until| *until > now)
            || self.readers.lock().get(&database).is_some_and(|readers| readers.rests_until > now)
    }

    /// Counts an entry that is about to be proposed. Returns the databases that it has to throttle.
    pub(super) fn begin_entry(&self) -> Vec<DatabaseId> {
        let mut claims = self.claims.lock();
        claims.proposed += 1;
        claims.by_database.retain(|_, claim| claim.running > 0 || claim.until > Instant::now());
        claims.by_database.keys().copied().collect()
    }

    /// Records that an entry counted by [`Fairness::begin_entry`] was applied or has failed.
    pub(super) fn end_entry(&self) {
        self.completed.fetch_add(1, Ordering::AcqRel);
    }

    /// Runs a possibly long read with a trial budget, and again with the full budget if it exceeds that. Fails with
    /// [`ReadError::Long`] if the read must be deferred.
    pub(super) fn read(
        &self,
        database: DatabaseId,
        may_defer: bool,
        mut read: impl FnMut(ReadMode) -> Result<ReadOutcome, ReadError>,
    ) -> Result<ReadOutcome, ReadError> {
        let mut read = |allowance| {
            let begun = Instant::now();
            let (result, waited) = blocking::timing_disk(|| {
                self.long_commands.timed(|| read(ReadMode { allowance, may_defer }))
            });
            // A trial that ends early has kept the others waiting too.
            if !waited.is_zero() && result.as_ref().map_or(may_defer, |outcome| outcome.shares_tree) {
                self.note_disk_wait(database, waited);
            }
            self.long_commands.note(database, false, begun.elapsed());
            if result.as_ref().is_ok_and(|outcome| outcome.was_refused_beside_others) {
                self.note_refusal(database, begun.elapsed());
            }
            result
        };
        if !may_defer {
            return read(Allowance::Full);
        }
        let mut granted = self.granted(database);
        if granted.is_none() {
            match read(Allowance::Trial) {
                Err(ReadError::Long) => self.claim(database),
                result => return result,
            }
            granted = self.granted(database);
        }
        let _granted = granted.ok_or(ReadError::Long)?;
        read(Allowance::Full)
    }

    fn claim(&self, database: DatabaseId) {
        let mut claims = self.claims.lock();
        let until = Instant::now() + CLAIM_TTL;
        let granted_after = claims.proposed;
        claims.by_database.entry(database).or_insert(ReadClaim { granted_after, until, running: 0 }).until =
            until;
    }

    fn granted(&self, database: DatabaseId) -> Option<ClaimGuard<'_>> {
        let mut claims = self.claims.lock();
        let claim = claims.by_database.get_mut(&database)?;
        if claim.granted_after > self.completed.load(Ordering::Acquire) {
            return None;
        }
        claim.running += 1;
        Some(ClaimGuard { fairness: self, database, begun: Instant::now() })
    }

    fn with_readers<R>(&self, database: DatabaseId, change: impl FnOnce(&mut LongReaders) -> R) -> R {
        let new = || LongReaders {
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
    async fn a_database_that_keeps_running_into_its_limit_leaves_three_quarters_of_the_time() {
        let fairness = Fairness::default();
        let database = DatabaseId(1);
        let refuse_after = async |took| {
            tokio::time::advance(took).await;
            fairness.note_refusal(database, took);
        };
        refuse_after(Duration::from_secs(5)).await;
        assert_eq!(fairness.penalized(), []);
        for _ in 0..3 {
            refuse_after(Duration::from_secs(5)).await;
            tokio::time::advance(Duration::from_millis(14_999)).await;
            assert_eq!(fairness.penalized(), [database]);
            assert!(fairness.rests(database) && !fairness.rests(DatabaseId(2)));
            tokio::time::advance(Duration::from_millis(1)).await;
            assert_eq!(fairness.penalized(), []);
        }
        tokio::time::advance(PROBATION).await;
        refuse_after(Duration::from_secs(5)).await;
        assert_eq!(fairness.penalized(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_database_waits_for_the_disk_under_the_lock_for_a_quarter_of_the_time() {
        const WAIT: Duration = Duration::from_millis(10);
        let fairness = Fairness::default();
        let database = DatabaseId(1);
        let mut waits = 0;
        for turn in 0..1000 {
            let rests = fairness.rests(database);
            assert_eq!(fairness.penalized() == [database], rests);
            assert!(!fairness.rests(DatabaseId(2)) && (turn > 2 || !rests));
            tokio::time::advance(WAIT).await;
            if !rests {
                fairness.note_disk_wait(database, WAIT);
                waits += 1;
            }
        }
        assert!((250..=254).contains(&waits), "{waits}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_read_waits_for_the_entries_that_do_not_throttle_its_database() {
        let fairness = Fairness::default();
        let database = DatabaseId(1);
        let long = |mode: ReadMode| match mode.allowance {
            Allowance::Full => {
                assert_eq!(fairness.begin_entry(), [database]);
                Ok(ReadOutcome::default())
            }
            _ => Err(ReadError::Long),
        };
        assert_eq!(fairness.begin_entry(), []);
        assert_eq!(fairness.read(database, true, long), Err(ReadError::Long));
        assert_eq!(fairness.begin_entry(), [database]);
        fairness.end_entry();
        assert_eq!(fairness.read(database, true, long), Ok(ReadOutcome::default()));
        tokio::time::advance(CLAIM_TTL).await;
        assert_eq!(fairness.begin_entry(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn long_reads_of_one_database_do_not_take_the_permits_of_another() {
        let fairness = Fairness::default();
        let _running = fairness.permit(DatabaseId(1)).await.unwrap();
        assert!(fairness.permit(DatabaseId(1)).await.is_none());
        assert!(fairness.permit(DatabaseId(2)).await.is_some());
    }
}
