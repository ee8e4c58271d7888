//! Reads keys from a view of the tree, and turns a failed read into the end of the engine.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use meridian_topology::{RowKey, RowRange, Rows};

use super::row::{self, KeyRow};
use crate::{
    budget::tally,
    keyspace::{KeyLocation, StoredKey},
    snapshot::{Input, decode_record},
};

/// The keys at a location, as a view has them.
#[derive(Debug, Default)]
pub(crate) struct Loan {
    pub(crate) records: Vec<StoredKey>,
    /// The size with which they count.
    pub(crate) bytes: usize,
}

/// A view of a replica's tree. Clones are the same view.
#[derive(Clone, Debug)]
pub(crate) struct View(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    rows: Arc<dyn Rows>,
    ledger: Arc<Ledger>,
}

/// What the readers of all views of one engine have left behind.
#[derive(Debug, Default)]
struct Ledger {
    has_failed: AtomicBool,
    loan_bytes: AtomicUsize,
    borrowers: Mutex<Borrowers>,
}

#[derive(Debug, Default)]
struct Borrowers {
    /// The databases that have loans.
    current: BTreeSet<u32>,
    /// How many loans with keys each database has had, and all together.
    reads: BTreeMap<u32, u64>,
    all_reads: u64,
}

/// The payload with which a failed read unwinds.
struct Unreadable;

/// Runs `work`. Returns `None` if it has needed a row that cannot be read.
#[inline]
pub(crate) fn unless_unreadable<R>(work: impl FnOnce() -> R) -> Option<R> {
    // Whatever is left half changed is never shown: the view has failed for good.
    match panic::catch_unwind(AssertUnwindSafe(work)) {
        Ok(outcome) => Some(outcome),
        Err(payload) if payload.is::<Unreadable>() => None,
        Err(payload) => panic::resume_unwind(payload),
    }
}

impl View {
    pub(crate) fn new(rows: Arc<dyn Rows>) -> View {
        View(Arc::new(Inner { rows, ledger: Arc::default() }))
    }

    /// A later view for the same engine.
    pub(crate) fn followed_by(&self, rows: Arc<dyn Rows>) -> View {
        View(Arc::new(Inner { rows, ledger: Arc::clone(&self.0.ledger) }))
    }

    pub(crate) fn is(&self, other: &View) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn rows(&self) -> &Arc<dyn Rows> {
        &self.0.rows
    }

    /// Whether any read of this engine has failed.
    #[inline]
    pub(crate) fn has_failed(&self) -> bool {
        self.0.ledger.has_failed.load(Ordering::Acquire)
    }

    /// The result of a read. Unwinds to [`unless_unreadable`] if that has failed.
    pub(crate) fn must<T>(&self, read: io::Result<T>) -> T {
        read.unwrap_or_else(|error| {
            self.0.ledger.has_failed.store(true, Ordering::Release);
            self.0.rows.report(&error);
            panic::resume_unwind(Box::new(Unreadable))
        })
    }

    /// Fails like a read, because the tree has fewer keys than it has counted.
    pub(crate) fn lacks_rows(&self) {
        self.must(Err(row::damaged()))
    }

    /// The keys at a location.
    pub(crate) fn load(&self, space: u64, place: KeyLocation) -> Loan {
        self.load_within(space, place, usize::MAX).expect("no value is larger")
    }

    /// Like [`View::load`]; `None` if they take more than `bytes_max`.
    pub(crate) fn load_within(&self, space: u64, place: KeyLocation, bytes_max: usize) -> Option<Loan> {
        let key = row::key_of(space, place);
        let Some(value) = self.must(self.0.rows.get(&key)) else { return Some(Loan::default()) };
        let bytes = self.must(KeyRow::decode(&value)).bytes();
        (bytes <= bytes_max as u64).then(|| self.decode(&key, &value))
    }

    /// The wanted locations of one slot from a hash on, with their keys.
    pub(crate) fn load_from(
        &self,
        space: u64,
        from: KeyLocation,
        is_wanted: impl Fn(KeyLocation) -> bool,
    ) -> impl Iterator<Item = (KeyLocation, Loan)> {
        self.0.rows.range(&row::key_of(space, from), RowRange::Slot).filter_map(move |found| {
            let (key, value) = self.must(found);
            let place = KeyLocation { hash: key.hash, ..from };
            is_wanted(place).then(|| (place, self.decode(&key, &value)))
        })
    }

    fn decode(&self, key: &RowKey, value: &[u8]) -> Loan {
        let decode = || -> io::Result<Loan> {
            let row = KeyRow::decode(value)?;
            let encoded = row.records(key, &*self.0.rows)?;
            let mut input = Input::new(&encoded);
            let mut records = Vec::with_capacity(row.heads.len());
            for head in &row.heads {
                let mut record = decode_record(&mut input).map_err(|_| row::damaged())?;
                record.set_hash(key.hash);
                record.set_used(head.used);
                records.push(record);
            }
            Ok(Loan { records, bytes: row.bytes() as usize })
        };
        self.must(tally::aside(decode).0)
    }

    /// Counts a new loan of a database.
    pub(crate) fn note_loan(&self, database: u32, bytes: usize, has_keys: bool) {
        self.0.ledger.loan_bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut borrowers = self.borrowers();
        borrowers.current.insert(database);
        if has_keys {
            *borrowers.reads.entry(database).or_default() += 1;
            borrowers.all_reads += 1;
        }
    }

    fn borrowers(&self) -> MutexGuard<'_, Borrowers> {
        self.0.ledger.borrowers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many loans with keys a database has had, or else all databases.
    pub(crate) fn reads(&self, database: Option<u32>) -> u64 {
        let borrowers = self.borrowers();
        database.map_or(borrowers.all_reads, |id| borrowers.reads.get(&id).copied().unwrap_or(0))
    }

    /// Bytes of the loans since the last [`View::take_borrowers`].
    pub(crate) fn loan_bytes(&self) -> usize {
        self.0.ledger.loan_bytes.load(Ordering::Relaxed)
    }

    /// The databases that have had loans since the last call. No reader may be running.
    pub(crate) fn take_borrowers(&self) -> BTreeSet<u32> {
        self.0.ledger.loan_bytes.store(0, Ordering::Relaxed);
        std::mem::take(&mut self.borrowers().current)
    }
}
