//! Keeps the expiry indexes consistent with the keys.

use meridian_topology::DatabaseMode;

use super::{Database, Due, Dues, StoreContext, Table, dues};
use crate::transaction::DatabaseLocks;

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

    /// Suspends the reclaiming of a database's keys while it follows another server or is locked as a whole.
    pub(crate) fn follow_expiry_of(&mut self, database: &Database) {
        let is_suspended = database.fence.mode == DatabaseMode::Following
            || self.transactions.of(database.id).is_some_and(DatabaseLocks::is_locked_whole);
        for index in &mut self.expiries {
            if is_suspended { index.suspend(database.id) } else { index.resume(database.id) }
        }
    }

    /// Removes all keys of a numbered database from the indexes.
    pub(super) fn forget_expiries(&mut self, database: u32, db_index: u8) {
        let cleared = self.expiries.each_mut().map(|index| index.clear(database, db_index));
        for cleared in cleared {
            self.lazy_free.add_expiries(cleared);
        }
    }
}

/// Whether any key with this hash expires at exactly that time. Two keys can share an index entry.
fn is_due_at(table: Option<&Table>, kind: usize, due: Due) -> bool {
    let mut equal = table.into_iter().flat_map(|table| table.iter_equal(due.place.hash));
    equal.any(|record| dues(record)[kind] == Some(due.at_ms))
}
