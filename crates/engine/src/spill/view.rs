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

use meridian_topology::{RowKey, RowRange, Rows, Slot};

use super::row::{self, KeyRow};
use crate::{
    budget::tally,
    keyspace::{Dues, KeyLocation, StoredKey},
    snapshot::{Input, decode_record, decode_record_head},
};

/// The keys at a location, as a view has them.
#[derive(Debug, Default)]
pub(crate) struct Loan {
    pub(crate) records: Vec<StoredKey>,
    /// The size with which they count.
    pub(crate) bytes: usize,
}

/// The row of a location, not yet decoded.
#[derive(Debug)]
pub(crate) struct FoundRow<'v> {
    view: &'v View,
    slot: Slot,
    key: RowKey,
    value: Vec<u8>,
}

/// The metadata of a large value's key, which its row holds without the value.
#[derive(Debug)]
pub(crate) struct Outline {
    pub(crate) kind: u8,
    pub(crate) name: Vec<u8>,
    pub(crate) dues: Dues,
}

impl FoundRow<'_> {
    pub(crate) fn place(&self) -> KeyLocation {
        KeyLocation { slot: self.slot, hash: self.key.hash }
    }

    /// The number of its keys.
    pub(crate) fn keys(&self) -> u32 {
        self.view.must(KeyRow::decode(&self.value)).heads.len() as u32
    }

    pub(crate) fn load(&self) -> Loan {
        self.view.decode(&self.key, &self.value)
    }

    /// Reads the pieces of its keys, if it has any, without decoding them. Returns the bytes of the encoded keys.
    pub(crate) fn read_pieces(&self) -> usize {
        let row = self.view.must(KeyRow::decode(&self.value));
        self.view.must(row.records(&self.key, &*self.view.0.rows)).len()
    }

    /// `Some` if it has one key, whose value is in pieces, and whose name is in the first. Reads only that.
    pub(crate) fn outline(&self) -> Option<Outline> {
        let row = self.view.must(KeyRow::decode(&self.value));
        let ([head], Some(digest)) = (&row.heads[..], row.digests().next()) else { return None };
        let piece = self.view.0.rows.get(&row::piece_key(&self.key, digest));
        let piece = self.view.must(piece.and_then(|piece| piece.ok_or_else(row::damaged)));
        let (kind, name, _) = decode_record_head(&mut Input::new(&piece)).ok()?;
        Some(Outline { kind, name: name.to_vec(), dues: head.dues })
    }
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
    /// How many of each database's loans no fetch has supplied, since the last [`View::take_unforeseen`].
    unforeseen: BTreeMap<u32, u32>,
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
        let Some(row) = self.row(space, place) else { return Some(Loan::default()) };
        let bytes = self.must(KeyRow::decode(&row.value)).bytes();
        (bytes <= bytes_max as u64).then(|| row.load())
    }

    /// The row with the keys at a location, if it has any.
    pub(crate) fn row(&self, space: u64, place: KeyLocation) -> Option<FoundRow<'_>> {
        let key = row::key_of(space, place);
        Some(FoundRow { view: self, slot: place.slot, key, value: self.must(self.0.rows.get(&key))? })
    }

    /// The rows with the keys of one slot, from a hash on.
    pub(crate) fn rows_from(&self, space: u64, from: KeyLocation) -> impl Iterator<Item = FoundRow<'_>> {
        self.0.rows.range(&row::key_of(space, from), RowRange::Slot).map(move |found| {
            let (key, value) = self.must(found);
            FoundRow { view: self, slot: from.slot, key, value }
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

    /// Counts a row that a command of a database has read under the engine's lock.
    pub(crate) fn note_unforeseen(&self, database: u32) {
        let mut borrowers = self.borrowers();
        let count = borrowers.unforeseen.entry(database).or_default();
        *count = count.saturating_add(1);
    }

    /// Those counts since the last call.
    pub(crate) fn take_unforeseen(&self) -> BTreeMap<u32, u32> {
        std::mem::take(&mut self.borrowers().unforeseen)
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
