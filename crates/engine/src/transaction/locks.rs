//! Keeps the prepared transactions of one database with their locks, and the claims of the commands that wait for them.
//!
//! Nothing waits inside a shard. A command that meets a lock is deferred, and leaves a *claim*. Younger transactions
//! yield to it, so it gets its turn although its keys are locked again and again.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::wire::{PrepareHead, PreparePoint, TransactionId};
use meridian_topology::Format;

use super::lock_set::{LockSet, Scope};
use crate::{settings::EngineSettings, trial::Redo};

/// Younger transactions yield to a claim after this many milliseconds. Most waits end sooner.
const CLAIM_AFTER_MS: u64 = 10;
/// A claim ends this many milliseconds after its command was last deferred.
const CLAIM_TTL_MS: u64 = 1000;
/// The claim of a slot move counts for this long in each period, in milliseconds. It may wait for a shard that is down, and the
/// transactions of the others must go on.
const DRAIN_MS: u64 = 2000;
const DRAIN_PERIOD_MS: u64 = 10_000;
/// The most claims of a database. Further commands get theirs when earlier ones have run.
const CLAIMS_MAX: usize = 256;
/// A claim on more keys is one on the whole database.
const CLAIM_KEYS_MAX: usize = 256;
/// The prepared transactions of a database take at most this many bytes, unless there is only one.
const PREPARED_BYTES_MAX: usize = 64 << 20;
/// Bytes of a lock, and of a prepared transaction besides its locks and commands.
const LOCK_BYTES: usize = 96;
const PREPARED_BYTES: usize = 1024;

/// A transaction between its prepare and its commit or abort.
#[derive(Debug)]
pub(crate) struct Prepared {
    pub(crate) head: PrepareHead,
    pub(crate) point: PreparePoint,
    /// The time of its prepare, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// Its scope is [`Scope::Keys`] or [`Scope::WriteAll`], or [`Scope::ReadAll`] for a pause of writes.
    pub(crate) locks: LockSet,
    pub(crate) redo: Redo,
    /// About the bytes of data that its commit adds.
    pub(crate) growth: u64,
    pub(crate) context: TrialContext,
}

/// The inputs of a trial besides its keys. The redo gets the same.
#[derive(Debug)]
pub(crate) struct TrialContext {
    pub(crate) time_ms: u64,
    pub(crate) real_time: crate::RealTime,
    pub(crate) format: Format,
    pub(crate) settings: EngineSettings,
    /// The limit of a command's reply and temporary memory, in bytes.
    pub(crate) memory: usize,
}

impl Prepared {
    fn bytes(&self) -> usize {
        PREPARED_BYTES + self.locks.len() * LOCK_BYTES + self.redo.bytes()
    }
}

/// The owner of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Claimant {
    /// The cutover of a slot move. Its claim counts at once.
    SlotMove,
    /// A client, by the session of its proxy and its lane.
    Lane(u64, u32),
    Transaction(TransactionId),
}

#[derive(Debug)]
pub(super) struct Claim {
    pub(super) locks: LockSet,
    pub(super) since_ms: u64,
    pub(super) renewed_ms: u64,
}

/// The lock table of a database.
#[derive(Debug, Default)]
pub(crate) struct DatabaseLocks {
    prepared: BTreeMap<TransactionId, Prepared>,
    /// The name of each lock on keys, its holder, and whether it is exclusive. Follows from `prepared`, like the next
    /// five fields.
    held: BTreeSet<(u64, TransactionId, bool)>,
    /// The transactions that have an exclusive lock.
    exclusive: BTreeSet<TransactionId>,
    whole: Option<TransactionId>,
    write_pauses: BTreeSet<TransactionId>,
    bytes: usize,
    growth: u128,
    pub(super) claims: BTreeMap<Claimant, Claim>,
    /// The ready keys whose blocked clients have met a lock, with their numbered databases.
    pub(crate) stalled: BTreeSet<(u8, Box<[u8]>)>,
}

impl DatabaseLocks {
    pub(super) fn is_empty(&self) -> bool {
        self.prepared.is_empty() && self.claims.is_empty() && self.stalled.is_empty()
    }

    /// The prepared transactions, the oldest first.
    pub(crate) fn prepared(&self) -> impl ExactSizeIterator<Item = &Prepared> {
        self.prepared.values()
    }

    pub(crate) fn get(&self, id: TransactionId) -> Option<&Prepared> {
        self.prepared.get(&id)
    }

    /// The earlier attempts of a transaction that are still prepared.
    pub(crate) fn attempts_before(&self, id: TransactionId) -> Vec<TransactionId> {
        self.prepared.range(TransactionId { expires_ms: 0, ..id }..id).map(|(id, _)| *id).collect()
    }

    pub(crate) fn is_locked_whole(&self) -> bool {
        self.whole.is_some()
    }

    /// Whether any lock covers the keys of this lock name.
    pub(crate) fn is_locked(&self, name: u64) -> bool {
        self.whole.is_some() || self.first_holder(name).is_some()
    }

    /// The oldest holder of a lock, and whether the lock is exclusive.
    fn first_holder(&self, name: u64) -> Option<(TransactionId, bool)> {
        let oldest = TransactionId { age_ms: 0, number: 0, expires_ms: 0 };
        let (found, id, is_exclusive) = *self.held.range((name, oldest, false)..).next()?;
        (found == name).then_some((id, is_exclusive))
    }

    /// The oldest transaction that holds a lock in conflict with `wanted`.
    pub(crate) fn oldest_holder(&self, wanted: &LockSet) -> Option<TransactionId> {
        let of_scope = match wanted.scope {
            _ if wanted.is_empty() => return None,
            Scope::WriteAll => self.prepared.keys().next().copied(),
            Scope::ReadAll => self.exclusive.first().copied(),
            Scope::Keys | Scope::Scripts => self.whole,
        };
        let of_keys = wanted.keys.iter().filter_map(|(name, wants_exclusive)| {
            let (id, is_exclusive) = self.first_holder(*name)?;
            (is_exclusive || *wants_exclusive).then_some(id)
        });
        let pause = if wanted.has_exclusive() { self.write_pauses.first().copied() } else { None };
        of_keys.chain(of_scope).chain(pause).min()
    }

    /// Whether a transaction must leave these locks to an older claim.
    pub(crate) fn must_yield(&self, id: TransactionId, wanted: &LockSet, now_ms: u64) -> bool {
        self.claims.iter().any(|(claimant, claim)| {
            let is_due = now_ms >= claim.since_ms.saturating_add(CLAIM_AFTER_MS);
            let precedes = match claimant {
                Claimant::SlotMove => now_ms.saturating_sub(claim.since_ms) % DRAIN_PERIOD_MS < DRAIN_MS,
                Claimant::Lane(..) => is_due && claim.since_ms < id.age_ms,
                Claimant::Transaction(other) => is_due && other.age_ms < id.age_ms,
            };
            precedes && claim.locks.conflicts_with(wanted)
        })
    }

    /// The work of [`DatabaseLocks::must_yield`], in units.
    pub(crate) fn price_of_claims(&self, wanted: &LockSet) -> usize {
        self.claims.values().map(|claim| 4 + 4 * claim.locks.len().min(wanted.len())).sum()
    }

    /// Whether there is room for another prepared transaction of about `bytes`.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.prepared.is_empty() || self.bytes.saturating_add(bytes) <= PREPARED_BYTES_MAX
    }

    /// Whether another transaction may add data: the prepared ones add less than `limit` bytes, besides the largest. So
    /// neither a stalled large one keeps out the small ones, nor do they starve a large one.
    pub(crate) fn may_grow(&self, limit: usize) -> bool {
        let largest = || self.prepared().map(|prepared| prepared.growth).max().unwrap_or(0);
        self.growth < limit as u128 || self.growth - u128::from(largest()) < limit as u128
    }

    /// Begins or renews a claim. It keeps its earlier keys, because a script meets its locks one after the other.
    pub(crate) fn claim(&mut self, claimant: Claimant, wanted: &LockSet, now_ms: u64) {
        let is_full = self.claims.len() >= CLAIMS_MAX && claimant != Claimant::SlotMove;
        if is_full && !self.claims.contains_key(&claimant) {
            return;
        }
        let new = || Claim { locks: LockSet::default(), since_ms: now_ms, renewed_ms: now_ms };
        let claim = self.claims.entry(claimant).or_insert_with(new);
        claim.renewed_ms = now_ms;
        claim.locks.extend(wanted);
        if claim.locks.len() > CLAIM_KEYS_MAX {
            claim.locks = LockSet::whole();
        }
    }

    /// Like [`DatabaseLocks::claim`], but transactions yield to it from now on.
    pub(crate) fn claim_at_once(&mut self, claimant: Claimant, wanted: &LockSet, now_ms: u64) {
        self.claim(claimant, wanted, now_ms.saturating_sub(CLAIM_AFTER_MS));
    }

    pub(crate) fn end_claim(&mut self, claimant: Claimant) {
        self.claims.remove(&claimant);
    }

    pub(super) fn expire_claims(&mut self, now_ms: u64) {
        self.claims.retain(|_, claim| now_ms < claim.renewed_ms.saturating_add(CLAIM_TTL_MS));
    }

    /// Takes the locks of a transaction. They must not be in conflict with any.
    pub(super) fn lock(&mut self, prepared: Prepared) {
        let id = prepared.head.id;
        self.held.extend(prepared.locks.keys.iter().map(|(name, is_exclusive)| (*name, id, *is_exclusive)));
        self.exclusive.extend(prepared.locks.has_exclusive().then_some(id));
        if prepared.locks.scope == Scope::WriteAll {
            self.whole = Some(id);
        }
        self.write_pauses.extend((prepared.locks.scope == Scope::ReadAll).then_some(id));
        self.bytes += prepared.bytes();
        self.growth += u128::from(prepared.growth);
        self.prepared.insert(id, prepared);
    }

    pub(super) fn unlock(&mut self, id: TransactionId) -> Option<Prepared> {
        let prepared = self.prepared.remove(&id)?;
        for (name, is_exclusive) in &prepared.locks.keys {
            self.held.remove(&(*name, id, *is_exclusive));
        }
        self.exclusive.remove(&id);
        self.write_pauses.remove(&id);
        self.whole.take_if(|holder| *holder == id);
        self.bytes -= prepared.bytes();
        self.growth -= u128::from(prepared.growth);
        Some(prepared)
    }
}
