//! Moves the keys of a spilled numbered database between its tables and the tree.
//!
//! The unit is a location: its keys are *resident* together, or *cold* together. Invariants:
//!
//! - The state is the view, overlaid with the dirty locations. A dirty location is never cold, so without a key in the
//!   table it is empty. A clean resident key equals its row.
//! - A key is loaded before it becomes dirty, and leaves memory only while it is clean.
//! - Neither changes a count or a size, and both run [aside](tally::aside).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use meridian_topology::Slot;

use super::{Dues, KeyLocation, Keyspace, Position, StoredKey, Table, dues, horizon::Horizon, loans::Loans};
use crate::{
    budget::tally,
    lazy_free::LazyFree,
    local::{Footprint, Local},
    spill::{FoundRow, Loan, View},
};

/// The bytes of tables that a spilled key counts with.
pub(super) const KEY_BYTES: usize = 32;

/// What a spilled numbered database knows beyond its tables.
#[derive(Debug)]
pub(super) struct ColdKeys {
    database: u32,
    pub(super) space: u64,
    pub(super) view: View,
    /// The view has no rows of this space yet, so every location is dirty.
    pub(super) is_new: bool,
    /// The number of cold keys in each slot that has any.
    pub(super) counts: BTreeMap<Slot, u32>,
    /// The locations that have changed since the last checkpoint began.
    pub(super) dirty: BTreeSet<KeyLocation>,
    /// The locations that the checkpoint in progress writes. They are dirty too.
    pub(super) sealed: Arc<BTreeSet<KeyLocation>>,
    /// The sizes with which clean resident locations count, where their records now have another.
    counted: BTreeMap<KeyLocation, usize>,
    /// The counted bytes of the cold keys, and of the clean resident ones, each with [`KEY_BYTES`].
    pub(super) cold_bytes: usize,
    pub(super) clean_bytes: usize,
    /// The bytes of its records in the view, as a snapshot encodes them.
    pub(super) stored_bytes: u64,
    /// For each expiry index, where its entries in memory stop being complete.
    pub(super) horizons: [Option<Horizon>; 2],
    pub(super) loans: Loans,
}

#[expect(clippy::disallowed_methods, reason = "the sizes decide only where a key lies")]
pub(super) fn local() -> Local {
    Local::unobservable()
}

/// The number and the bytes of some records.
pub(super) fn measure<'r>(records: impl Iterator<Item = &'r StoredKey>) -> (usize, usize) {
    records.fold((0, 0), |(keys, bytes), record| (keys + 1, bytes + record.heap_size().bytes(local())))
}

impl ColdKeys {
    pub(super) fn new(database: u32, space: u64, view: View) -> ColdKeys {
        ColdKeys {
            database,
            space,
            view,
            is_new: true,
            counts: BTreeMap::new(),
            dirty: BTreeSet::new(),
            sealed: Arc::default(),
            counted: BTreeMap::new(),
            cold_bytes: 0,
            clean_bytes: 0,
            stored_bytes: 0,
            horizons: [None; 2],
            loans: Loans::default(),
        }
    }

    pub(super) fn is_dirty(&self, place: KeyLocation) -> bool {
        self.is_new || self.dirty.contains(&place) || self.sealed.contains(&place)
    }

    /// The loan for a location, which `fetch` supplies unless it is there.
    fn loan(&self, place: KeyLocation, fetch: impl FnOnce() -> Loan) -> &Loan {
        self.loans.cell(place).get_or_init(|| {
            let loan = fetch();
            let bytes = KEY_BYTES + loan.bytes + loan.records.len() * KEY_BYTES;
            self.view.note_loan(self.database, bytes, !loan.records.is_empty());
            loan
        })
    }

    /// The rows of the cold locations of a slot from a hash on. `table` is that slot's.
    pub(super) fn rows_from<'a>(
        &'a self,
        from: KeyLocation,
        table: Option<&'a Table>,
    ) -> impl Iterator<Item = FoundRow<'a>> {
        self.view.note_unforeseen(self.database);
        self.view.rows_from(self.space, from).filter(move |row| {
            table.is_none_or(|table| table.first_with(row.place().hash).is_none())
                && !self.is_dirty(row.place())
        })
    }

    /// Reads a location under the engine's lock.
    fn load_unforeseen(&self, place: KeyLocation) -> Loan {
        self.view.note_unforeseen(self.database);
        self.view.load(self.space, place)
    }
}

impl Keyspace {
    /// The cold keys, if only the view knows whether a location has any.
    #[inline]
    pub(super) fn cold_at(&self, place: KeyLocation) -> Option<&ColdKeys> {
        let cold = self.cold.as_deref()?;
        let is_unknown = cold.counts.contains_key(&place.slot)
            && self.in_table(place).next().is_none()
            && !cold.is_dirty(place);
        is_unknown.then_some(cold)
    }

    /// The keys at a location if they are cold.
    #[inline]
    pub(super) fn borrowed(&self, place: KeyLocation) -> &[StoredKey] {
        if self.cold.is_some() { self.borrow(place) } else { &[] }
    }

    #[inline(never)]
    fn borrow(&self, place: KeyLocation) -> &[StoredKey] {
        let Some(cold) = self.cold_at(place) else { return &[] };
        &cold.loan(place, || cold.load_unforeseen(place)).records
    }

    /// Looks at a key, even an expired one. Unlike [`Keyspace::get`], this keeps no cold value in memory.
    pub(super) fn glance<R>(
        &self,
        place: KeyLocation,
        key: &[u8],
        look: impl FnOnce(&StoredKey) -> R,
    ) -> Option<R> {
        match self.cold_at(place) {
            Some(cold) if cold.loans.cell(place).get().is_none() => {
                cold.load_unforeseen(place).records.iter().find(|record| record.key() == key).map(look)
            }
            _ => self.get(place, key).map(look),
        }
    }

    /// Looks at all keys at a location, and keeps no cold value in memory.
    pub(crate) fn visit(&self, place: KeyLocation, look: impl FnMut(&StoredKey)) {
        match self.cold_at(place) {
            Some(cold) => cold.view.load(cold.space, place).records.iter().for_each(look),
            None => self.in_table(place).for_each(look),
        }
    }

    /// The expiry times of a key; `None` if it is absent. It keeps no cold value in memory, and reads no large one.
    pub(super) fn dues_of(&self, place: KeyLocation, key: &[u8]) -> Option<Dues> {
        let Some(cold) = self.cold_at(place).filter(|cold| cold.loans.cell(place).get().is_none()) else {
            return self.get(place, key).map(dues);
        };
        cold.view.note_unforeseen(cold.database);
        let row = cold.view.row(cold.space, place)?;
        match row.outline() {
            Some(outline) => (outline.name == key).then_some(outline.dues),
            None => row.load().records.iter().find(|record| record.key() == key).map(dues),
        }
    }

    /// Whether only the tree knows the keys at a location.
    pub(crate) fn may_be_cold(&self, _: Local, place: KeyLocation) -> bool {
        self.cold_at(place).is_some()
    }

    /// The number of its space, if a lookup at this location would read the tree.
    pub(crate) fn space_to_fetch(&self, _: Local, place: KeyLocation) -> Option<u64> {
        self.cold_at(place).filter(|cold| cold.loans.cell(place).get().is_none()).map(|cold| cold.space)
    }

    /// The slots from `first` on that have keys, each with the number of the space if any is cold, and the number of all.
    pub(crate) fn slots_to_fetch(
        &self,
        _: Local,
        first: Slot,
    ) -> impl Iterator<Item = (Option<u64>, Slot, usize)> {
        self.slots_from(first).map(|keys| {
            let cold = self.cold.as_ref().filter(|cold| cold.counts.contains_key(&keys.slot));
            (cold.map(|cold| cold.space), keys.slot, keys.len())
        })
    }

    /// Takes a row that was read without the engine, unless it may be outdated.
    pub(crate) fn lend(&self, view: &View, space: u64, place: KeyLocation, loan: Loan) {
        if let Some(cold) = self.cold_at(place)
            && cold.space == space
            && cold.view.is(view)
        {
            cold.loan(place, || loan);
        }
    }

    /// Makes the keys at a location resident. Returns whether any were cold. Positions in their table become invalid then.
    pub(super) fn load(&mut self, place: KeyLocation) -> bool {
        // The loan of an empty location stays, so that the tree is asked once.
        if self.borrowed(place).is_empty() {
            return false;
        }
        let loan = self.cold.as_mut().and_then(|cold| cold.loans.take(place));
        self.admit(place, loan.expect("it was borrowed just now"));
        true
    }

    /// Moves the loans into the tables, and names each to `admitted` with its last use and its bytes.
    pub(super) fn admit_loans(&mut self, mut admitted: impl FnMut(KeyLocation, u32, usize)) {
        let Some(cold) = &mut self.cold else { return };
        for (place, loan) in cold.loans.drain() {
            if let Some(first) = loan.records.first()
                && self.cold_at(place).is_some()
            {
                admitted(place, first.used(), loan.bytes + KEY_BYTES);
                self.admit(place, loan);
            }
        }
    }

    /// Loads up to `count` cold locations from `from` on. Returns where to go on; `None` if no key is cold.
    pub(super) fn load_next(&mut self, from: KeyLocation, count: usize) -> Option<KeyLocation> {
        let cold = self.cold.as_deref()?;
        let slot = *cold.counts.keys().next()?;
        let from = KeyLocation { slot, hash: if slot == from.slot { from.hash } else { 0 } };
        let loans: Vec<_> =
            cold.rows_from(from, self.table(slot)).take(count).map(|row| (row.place(), row.load())).collect();
        if loans.is_empty() && from.hash == 0 {
            cold.view.lacks_rows();
        }
        let next = loans.last().map_or(KeyLocation { slot, hash: 0 }, |(last, _)| *last);
        for (place, loan) in loans {
            self.admit(place, loan);
        }
        Some(next)
    }

    fn admit(&mut self, place: KeyLocation, Loan { records, bytes }: Loan) {
        let Some(cold) = &mut self.cold else { return };
        let (keys, actual) = measure(records.iter());
        let count = cold.counts.entry(place.slot).or_default();
        *count -= keys as u32;
        if *count == 0 {
            cold.counts.remove(&place.slot);
        }
        cold.cold_bytes -= bytes + keys * KEY_BYTES;
        cold.clean_bytes += bytes + keys * KEY_BYTES;
        if actual != bytes {
            cold.counted.insert(place, bytes);
        }
        for record in records {
            let position = self.position(place, record.key()).unwrap_or_else(|position| position);
            tally::aside(|| self.link(place, position, record));
        }
    }

    /// The position of a resident key, or the position at which to insert it.
    #[inline]
    pub(super) fn position(&self, place: KeyLocation, key: &[u8]) -> Result<Position, Position> {
        self.table(place.slot).map_or(Err(Position::default()), |table| table.locate(place.hash, key))
    }

    /// Prepares a location for a change: it stays in memory until a checkpoint has written it.
    #[inline]
    pub(super) fn mark_dirty(&mut self, place: KeyLocation) {
        if self.cold.is_some() {
            self.mark_spilled_dirty(place);
        }
    }

    #[inline(never)]
    fn mark_spilled_dirty(&mut self, place: KeyLocation) {
        self.load(place);
        let (keys, actual) = measure(self.in_table(place));
        let Some(cold) = &mut self.cold else { return };
        let was_dirty = cold.is_dirty(place);
        cold.dirty.insert(place);
        if !was_dirty {
            let counted = cold.counted.remove(&place).unwrap_or(actual);
            cold.clean_bytes -= counted + keys * KEY_BYTES;
            self.resized(place.slot, Footprint::of(counted), Footprint::of(actual));
        }
    }

    /// Whether a location's keys may leave memory.
    pub(super) fn is_clean(&self, place: KeyLocation) -> bool {
        self.cold.as_ref().is_some_and(|cold| !cold.is_dirty(place))
    }

    /// Drops the resident keys at a clean location from memory. No trial may be running.
    pub(super) fn unload(&mut self, place: KeyLocation, lazy_free: &mut LazyFree) {
        let (keys, actual) = measure(self.in_table(place));
        let Some(cold) = &mut self.cold else { return };
        let bytes = cold.counted.remove(&place).unwrap_or(actual) + keys * KEY_BYTES;
        cold.clean_bytes -= bytes;
        cold.cold_bytes += bytes;
        *cold.counts.entry(place.slot).or_default() += keys as u32;
        for _ in 0..keys {
            let position =
                self.in_table(place).next().and_then(|record| self.position(place, record.key()).ok());
            let record = position.and_then(|position| self.unlink(place.slot, position));
            lazy_free.add(record.expect("they were counted just now"));
        }
    }

    /// The counted bytes of the keys in memory.
    pub(super) fn resident_bytes(&self) -> usize {
        let cold_bytes = self.cold.as_ref().map_or(0, |cold| cold.cold_bytes);
        self.record_bytes().bytes(local()) + self.keys * KEY_BYTES - cold_bytes
    }

    /// The counted bytes of the keys that only the tree has, with about their share of the expiry indexes.
    pub(super) fn cold_bytes(&self) -> usize {
        let cold = self.cold.as_ref().map_or(0, |cold| cold.cold_bytes);
        let all = (cold + self.resident_bytes()).max(1);
        cold + (self.expiry_bytes() as u128 * cold as u128 / all as u128) as usize
    }

    /// Forgets the tree. All keys and all entries of the expiry indexes must be in memory.
    pub(super) fn unspill(&mut self, lazy_free: &mut LazyFree) {
        let Some(cold) = self.cold.take() else { return };
        for (place, counted) in &cold.counted {
            let (_, actual) = measure(self.in_table(*place));
            self.resized(place.slot, Footprint::of(*counted), Footprint::of(actual));
        }
        lazy_free.add_other(cold);
    }
}
