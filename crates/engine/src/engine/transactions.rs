//! Shows a shard's transactions to its node, which resolves those whose coordinator is silent.

use meridian_command::wire::{PrepareHead, Records, TransactionId};
use meridian_topology::DatabaseId;

use super::Engine;
use crate::transaction::LockSet;

impl Engine {
    /// Whether the shard has a prepared transaction, or a commit that another participant may ask for.
    pub fn has_transactions(&self) -> bool {
        let transactions = &self.store.shared.transactions;
        !transactions.committed.is_empty()
            || transactions.has_locks() && transactions.prepared().next().is_some()
    }

    /// Whether a commit may yet change a database.
    pub fn has_prepared_writes(&self, database: DatabaseId) -> bool {
        self.store.shared.transactions.has_writers(database.0)
    }

    /// The prepared transactions whose patience has ended at the shard's time `now_ms`.
    pub fn overdue_transactions(&self, now_ms: u64) -> impl Iterator<Item = (DatabaseId, &PrepareHead)> {
        self.store.shared.transactions.prepared().filter_map(move |(database, prepared)| {
            let is_overdue = prepared.since_ms.saturating_add(prepared.head.patience_ms) <= now_ms;
            is_overdue.then_some((DatabaseId(database), &prepared.head))
        })
    }

    /// For each database with prepared transactions: their number, and the one that was prepared first with its time.
    pub fn held_locks(&self) -> impl Iterator<Item = (DatabaseId, usize, (u64, &PrepareHead))> {
        self.store.shared.transactions.tables().filter_map(|(database, locks)| {
            let first = locks.prepared().min_by_key(|prepared| prepared.since_ms)?;
            Some((DatabaseId(database), locks.prepared().len(), (first.since_ms, &first.head)))
        })
    }

    /// The transaction of a database that was prepared first.
    pub fn oldest_lock(&self, database: DatabaseId) -> Option<TransactionId> {
        let locks = self.store.shared.transactions.of(database.0)?;
        locks.prepared().min_by_key(|prepared| prepared.since_ms).map(|first| first.head.id)
    }

    /// The commits that are not forgotten yet.
    pub fn committed_transactions(&self) -> impl Iterator<Item = &PrepareHead> {
        self.store.shared.transactions.committed.values().map(|committed| &committed.head)
    }

    /// No later entry has a change record with an earlier time, in Unix milliseconds. It never decreases.
    pub fn resolved_ms(&self) -> u64 {
        self.store.shared.transactions.earliest_stamp_ms().unwrap_or(self.time_ms)
    }

    /// The databases that keep [`Engine::resolved_ms`] behind the shard's time.
    pub fn held_back(&self) -> impl Iterator<Item = DatabaseId> {
        self.store.shared.transactions.with_writers().map(DatabaseId)
    }

    /// Whether reads outside the log would meet a lock.
    #[inline]
    pub fn meets_lock(&self, database: DatabaseId, commands: &[u8]) -> bool {
        self.store.shared.transactions.has_locks() && self.has_holder(database, commands)
    }

    fn has_holder(&self, database: DatabaseId, commands: &[u8]) -> bool {
        let shared = &self.store.shared;
        shared.transactions.of(database.0).is_some_and(|locks| {
            let mut calls = Records::new(commands).flatten();
            calls.any(|call| locks.oldest_holder(&LockSet::of(&call, false, &shared.placing)).is_some())
        })
    }
}
