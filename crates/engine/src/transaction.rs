//! Keeps a shard's part in transactions over several shards: the prepared ones with their locks, and the outcomes that
//! other participants may ask for. This is replicated state. `family/transactions/participant.rs` has the commands.

mod codec;
mod lock_set;
mod locks;
mod selection;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::wire::{ChannelCounts, Decision, PrepareHead, TransactionId};

use crate::{family::transactions::remote::RemoteKeys, keyspace::Due};
pub(crate) use lock_set::{LockSet, Scope, Touch, lock_name, touches, touches_of};
pub(crate) use locks::{Claimant, DatabaseLocks, Prepared, TrialContext};
pub(crate) use selection::{ProgramBatch, ProgramKeys, has_match, missing, select};
pub(crate) use versions::KeyVersions;

/// A commit that another participant may not know of yet.
#[derive(Debug)]
pub(crate) struct Committed {
    pub(crate) database: u32,
    pub(crate) head: PrepareHead,
    pub(crate) decision: Decision,
}

/// The reason why the current command must be deferred. It has changed nothing.
#[derive(Debug)]
pub(crate) enum LockWait {
    /// It has met one of these locks.
    Command(LockSet),
    /// The same for an `XREAD` from `$`, which would miss the entries of every transaction that overtakes it.
    Urgent(LockSet),
    /// It is the prepare of this transaction, and has met a younger one.
    Prepare(LockSet, TransactionId),
    /// It is a script that needs another shard.
    Strays,
    /// It is a script that needs the receivers of these channels.
    Uncounted(Box<ChannelCounts>),
}

/// The transactions of all databases of a shard.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// Between entries, no table is empty.
    databases: BTreeMap<u32, DatabaseLocks>,
    /// The prepared transactions that write, by the time of their prepare. Follows from `databases`.
    writers: BTreeSet<(u64, TransactionId)>,
    pub(crate) committed: BTreeMap<TransactionId, Committed>,
    /// The transactions that were aborted before their prepare, by their expiry.
    aborted: BTreeSet<(u64, TransactionId)>,
    pub(crate) wait: Option<LockWait>,
    /// The locks that the calls of scripts need, while a prepare tries them.
    pub(crate) called: Option<LockSet>,
    /// Set only in the scratch store on which a program runs.
    pub(crate) program: Option<Box<ProgramKeys>>,
    /// The keys that the scratch store lacks because they are large, if there are any.
    pub(crate) remote: Option<Box<RemoteKeys>>,
    /// The log index of the current entry.
    pub(crate) index: u64,
}

impl Transactions {
    /// Whether any database has a lock or a claim.
    #[inline]
    pub(crate) fn has_locks(&self) -> bool {
        !self.databases.is_empty()
    }

    #[inline]
    pub(crate) fn of(&self, database: u32) -> Option<&DatabaseLocks> {
        self.databases.get(&database)
    }

    pub(crate) fn of_mut(&mut self, database: u32) -> &mut DatabaseLocks {
        self.databases.entry(database).or_default()
    }

    /// The lock table of each database that has one.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (u32, &DatabaseLocks)> {
        self.databases.iter().map(|(id, locks)| (*id, locks))
    }

    /// The prepared transactions of all databases.
    pub(crate) fn prepared(&self) -> impl Iterator<Item = (u32, &Prepared)> {
        self.databases.iter().flat_map(|(id, locks)| locks.prepared().map(move |prepared| (*id, prepared)))
    }

    /// Whether the database has a prepared transaction, or a commit that another participant may ask for.
    pub(crate) fn has_any(&self, database: u32) -> bool {
        self.of(database).is_some_and(|locks| locks.prepared().len() > 0)
            || self.committed.values().any(|committed| committed.database == database)
    }

    /// Whether a commit may yet change the database. The transaction may have been acknowledged.
    pub(crate) fn has_writers(&self, database: u32) -> bool {
        self.of(database).is_some_and(|locks| locks.prepared().any(|prepared| prepared.point.writes))
    }

    /// The databases for which [`Transactions::has_writers`] holds.
    pub(crate) fn with_writers(&self) -> impl Iterator<Item = u32> {
        self.databases.keys().copied().filter(|database| self.has_writers(*database))
    }

    /// Whether a lock keeps an entry of an expiry index from being reclaimed.
    pub(crate) fn holds(&self, due: &Due) -> bool {
        self.of(due.database).is_some_and(|locks| locks.is_locked(lock_name(due.place)))
    }

    /// The earliest time that the change records of a prepared transaction may get, in Unix milliseconds.
    pub(crate) fn earliest_stamp_ms(&self) -> Option<u64> {
        self.writers.first().map(|(time_ms, _)| *time_ms)
    }

    pub(crate) fn lock(&mut self, database: u32, prepared: Prepared) {
        self.writers.extend(prepared.point.writes.then_some((prepared.since_ms, prepared.head.id)));
        self.of_mut(database).lock(prepared);
    }

    pub(crate) fn unlock(&mut self, database: u32, id: TransactionId) -> Option<Prepared> {
        let prepared = self.databases.get_mut(&database)?.unlock(id)?;
        self.writers.remove(&(prepared.since_ms, id));
        Some(prepared)
    }

    /// Refuses a prepare that is yet to come.
    pub(crate) fn forbid(&mut self, database: u32, id: TransactionId) {
        self.aborted.insert((id.expires_ms, id));
        self.of_mut(database).end_claim(Claimant::Transaction(id));
    }

    pub(crate) fn is_forbidden(&self, id: TransactionId) -> bool {
        self.aborted.contains(&(id.expires_ms, id))
    }

    #[inline]
    pub(crate) fn begin_entry(&mut self, index: u64, now_ms: u64) {
        self.index = index;
        while self.aborted.first().is_some_and(|(expires_ms, _)| *expires_ms < now_ms) {
            self.aborted.pop_first();
        }
        self.databases.values_mut().for_each(|locks| locks.expire_claims(now_ms));
    }

    #[inline]
    pub(crate) fn end_entry(&mut self) {
        if self.has_locks() {
            self.databases.retain(|_, locks| !locks.is_empty());
        }
    }
}
