//! Keeps the expiry indexes consistent with the keys.

use super::{Due, Dues, StoreContext, Table, dues};

impl StoreContext {
    /// Adds a record's expiry times to the indexes.
    pub(super) fn index(&mut self, dues: Dues, due: impl Fn(u64) -> Due) {
        for (index, at_ms) in self.expiries.iter_mut().zip(dues) {
            if let Some(at_ms) = at_ms {
                index.insert(due(at_ms));
            }
        }
    }

    /// Updates the indexes after the expiry times of a record in `table` have changed. An old entry stays if another
    /// key shares it.
    pub(super) fn reindex(&mut self, table: Option<&Table>, old: Dues, new: Dues, due: impl Fn(u64) -> Due) {
        for (kind, at_ms) in old.into_iter().enumerate() {
            if let Some(due) = at_ms.map(&due).filter(|due| !is_due_at(table, kind, *due)) {
                self.expiries[kind].remove(due);
            }
        }
        self.index(new, due);
    }

    /// Removes all keys of a numbered database from the indexes.
    pub(super) fn forget_expiries(&mut self, database: u32, db_index: u8) {
        let cleared = self.expiries.each_mut().map(|index| index.clear(database, db_index));
        for cleared in cleared.into_iter().filter(|cleared| !cleared.is_empty()) {
            self.lazy_free.add_expiries(cleared);
        }
    }
}

/// Whether any key with this hash expires at exactly that time. Two keys can share an index entry.
fn is_due_at(table: Option<&Table>, kind: usize, due: Due) -> bool {
    let mut equal = table.into_iter().flat_map(|table| table.iter_equal(due.place.hash));
    equal.any(|record| dues(record)[kind] == Some(due.at_ms))
}
