//! A log of the latest entries, which is bounded by their number and by a pool of its database.

use std::{collections::VecDeque, sync::Arc};

use super::buffer_pool::{BufferLease, BufferPool};

/// Entries, newest first, each with its charge.
#[derive(Debug)]
pub(crate) struct BoundedLog<T> {
    pool: Arc<BufferPool>,
    entries: VecDeque<(T, BufferLease)>,
}

impl<T> BoundedLog<T> {
    pub(crate) fn new(pool: &Arc<BufferPool>) -> BoundedLog<T> {
        BoundedLog { pool: Arc::clone(pool), entries: VecDeque::new() }
    }

    /// Adds an entry that owns `heap_bytes`. Then removes the oldest entries beyond `length`, and all but the new one while
    /// the pool exceeds its bound.
    pub(crate) fn push(&mut self, entry: T, heap_bytes: usize, length: usize) {
        self.entries.push_front((entry, self.pool.charge(heap_bytes + size_of::<(T, BufferLease)>())));
        self.entries.truncate(length);
        while self.entries.len() > 1 && self.pool.is_crowded(0) {
            self.entries.pop_back();
        }
    }

    /// Removes the entry that has `newer` entries before it.
    pub(crate) fn remove(&mut self, newer: usize) -> Option<T> {
        self.entries.remove(newer).map(|(entry, _)| entry)
    }

    /// The entries, newest first.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &T> {
        self.entries.iter().map(|(entry, _)| entry)
    }

    pub(crate) fn clear(&mut self) {
        self.entries = VecDeque::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::buffer_pool::BufferPools;

    #[test]
    fn a_full_pool_costs_the_oldest_entries() {
        let pools = BufferPools::default();
        pools.bound_by(1, 0);
        let mut log = BoundedLog::new(&pools.logs);
        (0..10).for_each(|entry| log.push(entry, pools.logs.bound() / 4, 100));
        assert!(log.iter().eq(&[9, 8, 7]));
        log.clear();
        assert!(pools.usage().iter().all(|pool| pool.bytes == 0));
    }
}
