//! Manages the keys in the memory of a spilled replica as a cache: it admits loans, and a clock hand drops idle clean keys.
//!
//! Only databases without an eviction policy leave memory, because eviction samples the resident keys. A spilled database that
//! gets a policy is loaded again.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use derive_more::{AddAssign, SubAssign};
use meridian_command::settings::eviction::Policy;

use super::{
    Database, KeyLocation, Store, StoreContext,
    cold::{KEY_BYTES, local},
};
use crate::spill::View;

/// The hand compares the idle times of this many keys at once.
const WINDOW: usize = 32;

/// The memory of a replica's keys, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, AddAssign, SubAssign)]
pub struct CacheUse {
    /// All that are in memory.
    pub resident: usize,
    /// The part that can be dropped now.
    pub clean: usize,
    /// The part that a checkpoint would write.
    pub dirty: usize,
    /// Not memory: the keys that only the tree has.
    pub cold: usize,
}

/// The state of a replica that has spilled.
#[derive(Debug)]
pub(super) struct Spill {
    pub(super) view: View,
    /// The first chunk of the checkpoint in progress, until it is taken.
    pub(super) head: Option<Vec<u8>>,
    total: CacheUse,
    databases: BTreeMap<u32, CacheUse>,
    /// The databases with clean keys.
    with_clean: BTreeSet<u32>,
    /// The spilled databases that have an eviction policy, each with the location at which its loading goes on.
    returning: BTreeMap<u32, KeyLocation>,
    /// The shard's eviction policy, as of which all this was counted.
    policy: Option<Policy>,
    hand: (u32, u8, KeyLocation),
}

impl StoreContext {
    /// Whether a database's keys stay in memory.
    pub(super) fn stays(&self, database: &Database) -> bool {
        let own = database.own_settings().unwrap_or_default();
        own.eviction().is_some() || own.maxmemory == 0 && self.settings.eviction().is_some()
    }
}

impl Store {
    /// Whether this replica has a tree.
    #[inline]
    pub(crate) fn is_spilled(&self) -> bool {
        self.shared.spill.is_some()
    }

    /// The current view of its tree.
    #[inline]
    pub(crate) fn view(&self) -> Option<&View> {
        self.shared.spill.as_ref().map(|spill| &spill.view)
    }

    /// Gives the replica a tree, into which the next checkpoint writes its keys.
    pub(crate) fn spill_to(&mut self, view: View) {
        self.shared.spill = Some(Box::new(Spill {
            view,
            head: None,
            total: CacheUse::default(),
            databases: BTreeMap::new(),
            with_clean: BTreeSet::new(),
            returning: BTreeMap::new(),
            policy: None,
            hand: Default::default(),
        }));
        self.count_cache();
    }

    /// See [`crate::Engine::cache_use`].
    pub(crate) fn cache_use(&self) -> CacheUse {
        match &self.shared.spill {
            Some(spill) => {
                CacheUse { resident: spill.total.resident + spill.view.loan_bytes(), ..spill.total }
            }
            None => CacheUse { resident: self.size().bytes, ..CacheUse::default() },
        }
    }

    /// See [`crate::Engine::spillable_bytes`].
    pub(crate) fn spillable_bytes(&self) -> usize {
        let databases = self.databases.values().filter(|database| !self.shared.stays(database));
        databases.flat_map(Database::keyspaces).map(|(_, keyspace)| keyspace.resident_bytes()).sum()
    }

    /// Updates the expiry indexes and the cache's counts for the databases that were written to.
    pub(super) fn settle_spilled(&mut self) {
        for id in self.shared.written.clone() {
            self.refill_expiries(id);
            self.count_cache_of(id);
        }
        if self.shared.spill.as_ref().is_some_and(|spill| spill.policy != self.shared.settings.eviction()) {
            self.count_cache();
        }
    }

    /// Counts the keys in memory anew for all databases.
    pub(super) fn count_cache(&mut self) {
        for id in self.databases.keys().copied().collect::<Vec<_>>() {
            self.count_cache_of(id);
        }
        if let Some(spill) = &mut self.shared.spill {
            spill.policy = self.shared.settings.eviction();
        }
    }

    fn count_cache_of(&mut self, id: u32) {
        let Some(database) = self.databases.get_mut(&id) else { return };
        let stays = self.shared.stays(database);
        let Some(spill) = &mut self.shared.spill else { return };
        let mut used = CacheUse::default();
        let mut is_returning = false;
        for (_, keyspace) in database.all_keyspaces_mut() {
            let resident = keyspace.resident_bytes();
            used += match &keyspace.cold {
                Some(cold) => {
                    is_returning = stays;
                    let marks = (cold.dirty.len() + cold.sealed.len()) * KEY_BYTES;
                    let clean = if stays { 0 } else { cold.clean_bytes };
                    let dirty = resident - cold.clean_bytes + marks;
                    CacheUse { resident: resident + marks, clean, dirty, cold: cold.cold_bytes }
                }
                None => CacheUse { resident, dirty: if stays { 0 } else { resident }, ..CacheUse::default() },
            };
        }
        spill.total += used;
        spill.total -= spill.databases.insert(id, used).unwrap_or_default();
        if used.clean > 0 {
            spill.with_clean.insert(id);
        } else {
            spill.with_clean.remove(&id);
        }
        if is_returning {
            spill.returning.entry(id).or_default();
        } else {
            spill.returning.remove(&id);
        }
    }

    /// Whether [`Store::trim_cache`] has work.
    pub(crate) fn needs_trim(&self, bytes_max: usize) -> bool {
        self.shared.spill.as_ref().is_some_and(|spill| {
            spill.view.loan_bytes() > 0
                || !spill.returning.is_empty()
                || spill.total.resident > bytes_max && spill.total.clean > 0
        })
    }

    /// See [`crate::Engine::trim_cache`].
    pub(crate) fn trim_cache(&mut self, bytes_max: usize, looks_max: usize, now_ms: u64) {
        debug_assert!(self.shared.trial.is_none(), "a trial's stand-ins must stay in their tables");
        for id in self.view().map(View::take_borrowers).unwrap_or_default() {
            for (_, keyspace) in self.databases.get_mut(&id).into_iter().flat_map(Database::all_keyspaces_mut)
            {
                keyspace.admit_loans();
            }
            self.count_cache_of(id);
        }
        let mut looks = 0;
        while looks < looks_max && (self.drop_idle(bytes_max, now_ms) || self.load_returning()) {
            looks += WINDOW;
        }
    }

    /// Moves the hand over one window, and drops its idlest clean keys. Returns false if no more need to be dropped, or can be.
    fn drop_idle(&mut self, bytes_max: usize, now_ms: u64) -> bool {
        let Some(spill) = &mut self.shared.spill else { return false };
        let excess = spill.total.resident.saturating_sub(bytes_max);
        let next = spill.with_clean.range(spill.hand.0..).next().or(spill.with_clean.first());
        let Some(database) = next.and_then(|id| self.databases.get_mut(id)) else { return false };
        if excess == 0 {
            return false;
        }
        let id = database.id;
        let (_, first_index, from) = if id == spill.hand.0 { spill.hand } else { Default::default() };
        let access = database.access.clone().unwrap_or_else(|| self.shared.access.clone());
        let found = database.all_keyspaces_mut().find(|(db_index, keyspace)| {
            *db_index >= first_index && keyspace.cold.as_ref().is_some_and(|cold| cold.clean_bytes > 0)
        });
        let Some((db_index, keyspace)) = found else {
            spill.hand = (id.wrapping_add(1), 0, KeyLocation::default());
            return true;
        };
        let from = if db_index == first_index { from } else { KeyLocation::default() };
        let mut resident = keyspace.resident_from(local(), from);
        let window = resident.by_ref().take(WINDOW).filter(|(place, _)| keyspace.is_clean(*place));
        let mut window: Vec<_> =
            window.map(|(place, record)| (Reverse(access.idle_s(local(), record, now_ms)), place)).collect();
        spill.hand = match resident.next() {
            Some((place, _)) => (id, db_index, place),
            None => (id, db_index + 1, KeyLocation::default()),
        };
        drop(resident);
        window.sort_unstable();
        let count = if excess >= spill.total.clean { WINDOW } else { window.len().div_ceil(4) };
        for (_, place) in window.into_iter().take(count) {
            if keyspace.in_table(place).next().is_some() {
                keyspace.unload(place, &mut self.shared.lazy_free);
            }
        }
        self.count_cache_of(id);
        true
    }

    /// Loads some keys of a database that must return to memory. Returns false if that has to wait, or none must.
    fn load_returning(&mut self) -> bool {
        let is_checkpointing = self.shared.walks.has_checkpoint();
        let Some(spill) = &mut self.shared.spill else { return false };
        let Some((&id, from)) = spill.returning.iter_mut().next() else { return false };
        let mut keyspaces = self.databases.get_mut(&id).into_iter().flat_map(Database::all_keyspaces_mut);
        if let Some((db_index, keyspace)) = keyspaces.find(|(_, keyspace)| keyspace.cold.is_some()) {
            let mut indexes = self.shared.expiries.iter_mut().enumerate();
            if let Some(next) = keyspace.load_next(*from, WINDOW) {
                *from = next;
            } else if !indexes.any(|(kind, index)| keyspace.advance_horizon(index, kind, (id, db_index))) {
                if is_checkpointing {
                    return false;
                }
                keyspace.unspill(&mut self.shared.lazy_free);
            }
        }
        drop(keyspaces);
        self.count_cache_of(id);
        true
    }
}
