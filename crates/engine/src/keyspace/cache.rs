//! Manages the keys in the memory of a spilled replica as a cache: it admits loans, and a clock hand drops idle clean keys.
//!
//! Only databases without an eviction policy leave memory, because eviction samples the resident keys. A spilled database that
//! gets a policy is loaded again, if it fits.
//!
//! Stale keys leave every database. So do those that were read once, as by a tenant that scans, while they take more than a
//! tenth of the memory. Keys in repeated use leave only the database with the most clean bytes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use derive_more::{AddAssign, SubAssign};
use meridian_command::settings::eviction::Policy;

use super::{
    Database, KeyLocation, Store, StoreContext,
    cold::{KEY_BYTES, local},
    probation::{Admitted, Probation},
};
use crate::spill::View;

/// The hand compares the idle times of this many keys at once.
const WINDOW: usize = 32;
/// A key is stale after this many seconds without an access.
const STALE_S: u32 = 60;
/// The keys on probation may take one part in so many of the memory, so that they get the time to be used again.
const PROBATION_PARTS: usize = 10;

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
    /// The memory besides `resident` that no trimming frees, such as that of indexes.
    pub other: usize,
}

/// The node's terms for evicting keys from the key cache of a spilled replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheTerms {
    /// Another replica has more clean keys, so this one drops only stale keys and those that were read once.
    pub keeps_recent: bool,
    /// The databases that must stay in memory fit into it.
    pub has_room_to_return: bool,
}

/// Where the keys of a database may lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Residence {
    Anywhere,
    /// In memory while the shard has an eviction policy, because the database has no limit of its own.
    ByShard,
    Memory,
}

/// The clean keys of a window that leave memory.
#[derive(Clone, Copy)]
enum Victims {
    Stale,
    /// The idlest quarter.
    Idlest,
    All,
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
    /// The same, ordered by their clean bytes.
    by_clean: BTreeSet<(usize, u32)>,
    /// The spilled databases that have an eviction policy, each with the location at which its loading goes on.
    returning: BTreeMap<u32, KeyLocation>,
    /// The shard's eviction policy, as of which all this was counted.
    policy: Option<Policy>,
    /// The position of the hand in each database in which it is on its way.
    hands: BTreeMap<u32, (u8, KeyLocation)>,
    /// The database at which the search for stale keys goes on.
    turn: u32,
    terms: CacheTerms,
    pub(super) probation: Probation,
}

impl Database {
    pub(super) fn residence(&self) -> Residence {
        match self.own_settings() {
            Some(own) if own.eviction().is_some() => Residence::Memory,
            Some(own) if own.maxmemory != 0 => Residence::Anywhere,
            _ => Residence::ByShard,
        }
    }

    /// The counted bytes of the keys that only the tree has.
    pub(crate) fn cold_bytes(&self) -> usize {
        self.keyspaces().map(|(_, keyspace)| keyspace.cold_bytes()).sum()
    }
}

impl StoreContext {
    /// Whether a database's keys stay in memory.
    pub(super) fn stays(&self, database: &Database) -> bool {
        match database.residence() {
            Residence::Anywhere => false,
            Residence::ByShard => self.settings.eviction().is_some(),
            Residence::Memory => true,
        }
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
            by_clean: BTreeSet::new(),
            hands: BTreeMap::new(),
            turn: 0,
            terms: CacheTerms { keeps_recent: false, has_room_to_return: true },
            probation: Probation::default(),
        }));
        self.count_cache();
    }

    /// See [`crate::Engine::cache_use`].
    pub(crate) fn cache_use(&self) -> CacheUse {
        match &self.shared.spill {
            Some(spill) => {
                let resident = spill.total.resident + spill.view.loan_bytes();
                CacheUse { resident, other: self.other_bytes(), ..spill.total }
            }
            None => CacheUse { resident: self.size().bytes, ..CacheUse::default() },
        }
    }

    /// See [`crate::Engine::set_cache_terms`].
    pub(crate) fn set_cache_terms(&mut self, terms: CacheTerms) {
        let Some(spill) = &mut self.shared.spill else { return };
        if std::mem::replace(&mut spill.terms, terms).has_room_to_return != terms.has_room_to_return {
            self.count_cache();
        }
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
                    is_returning = stays && spill.terms.has_room_to_return;
                    let marks = (cold.dirty.len() + cold.sealed.len()) * KEY_BYTES;
                    let clean = if is_returning { 0 } else { cold.clean_bytes };
                    let dirty = resident - cold.clean_bytes + marks;
                    CacheUse {
                        resident: resident + marks,
                        clean,
                        dirty,
                        cold: keyspace.cold_bytes(),
                        other: 0,
                    }
                }
                None => CacheUse { resident, dirty: if stays { 0 } else { resident }, ..CacheUse::default() },
            };
        }
        spill.total += used;
        let before = spill.databases.insert(id, used).unwrap_or_default();
        spill.total -= before;
        if used.clean != before.clean {
            spill.by_clean.remove(&(before.clean, id));
            if used.clean > 0 {
                spill.by_clean.insert((used.clean, id));
                spill.with_clean.insert(id);
            } else {
                spill.with_clean.remove(&id);
                spill.hands.remove(&id);
            }
        }
        if used.cold != before.cold {
            self.used.note(database);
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
            self.admit_loans_of(id);
        }
        let mut looks = 0;
        while looks < looks_max && (self.drop_idle(bytes_max, now_ms) || self.load_returning()) {
            looks += WINDOW;
        }
    }

    fn admit_loans_of(&mut self, id: u32) {
        let (Some(spill), Some(database)) = (&mut self.shared.spill, self.databases.get_mut(&id)) else {
            return;
        };
        // The others have left memory in another way by now.
        while spill.probation.pop_beyond(spill.total.resident).is_some() {}
        for (db_index, keyspace) in database.all_keyspaces_mut() {
            keyspace.admit_loans(|place, used, bytes| {
                spill.probation.push(Admitted { database: id, db_index, place, used, bytes })
            });
        }
        self.count_cache_of(id);
    }

    /// Ends the probation of some keys, and drops those that were not used again. Returns false if none was due.
    fn drop_read_once(&mut self) -> bool {
        let Some(spill) = &mut self.shared.spill else { return false };
        let kept = spill.total.resident / PROBATION_PARTS;
        let mut databases = BTreeSet::new();
        for oldest in std::iter::from_fn(|| spill.probation.pop_beyond(kept)).take(WINDOW) {
            databases.insert(oldest.database);
            let database = self
                .databases
                .get_mut(&oldest.database)
                .filter(|_| !spill.returning.contains_key(&oldest.database));
            if let Some(keyspace) = database.and_then(|database| database.keyspace_mut(oldest.db_index))
                && keyspace.is_clean(oldest.place)
                && keyspace.in_table(oldest.place).next().is_some_and(|first| first.used() == oldest.used)
            {
                keyspace.unload(oldest.place, &mut self.shared.lazy_free);
            }
        }
        for id in &databases {
            self.count_cache_of(*id);
        }
        !databases.is_empty()
    }

    /// Drops some stale keys of the next database, or else keys that were read once, or else the idlest of the largest. Returns false if no more need to be dropped, or
    /// can be.
    fn drop_idle(&mut self, bytes_max: usize, now_ms: u64) -> bool {
        let Some(spill) = &mut self.shared.spill else { return false };
        let excess = spill.total.resident.saturating_sub(bytes_max);
        let next = spill.with_clean.range(spill.turn..).next().or(spill.with_clean.first());
        let (Some(&next), Some(&(_, largest)), 1..) = (next, spill.by_clean.last(), excess) else {
            return false;
        };
        spill.turn = next.wrapping_add(1);
        let victims = if excess >= spill.total.clean { Victims::All } else { Victims::Idlest };
        let keeps_recent = spill.terms.keeps_recent;
        let hand = spill.hands.get(&largest).copied();
        if self.move_hand(next, Victims::Stale, now_ms) > 0 || self.drop_read_once() {
            return true;
        }
        if !keeps_recent && let Some(spill) = &mut self.shared.spill {
            // The search for stale keys must not make this hand skip every other window.
            spill.hands.insert(largest, hand.unwrap_or_default());
            self.move_hand(largest, victims, now_ms);
        }
        !keeps_recent
    }

    /// Moves a database's hand over one window, and drops some of its clean keys. Returns how many.
    fn move_hand(&mut self, id: u32, victims: Victims, now_ms: u64) -> usize {
        let (Some(spill), Some(database)) = (&mut self.shared.spill, self.databases.get_mut(&id)) else {
            return 0;
        };
        let (first_index, from) = spill.hands.remove(&id).unwrap_or_default();
        let access = database.access.clone().unwrap_or_else(|| self.shared.access.clone());
        let found = database.all_keyspaces_mut().find(|(db_index, keyspace)| {
            *db_index >= first_index && keyspace.cold.as_ref().is_some_and(|cold| cold.clean_bytes > 0)
        });
        let Some((db_index, keyspace)) = found else { return 0 };
        let from = if db_index == first_index { from } else { KeyLocation::default() };
        let mut resident = keyspace.resident_from(local(), from);
        let window = resident.by_ref().take(WINDOW).filter(|(place, _)| keyspace.is_clean(*place));
        let mut window: Vec<_> =
            window.map(|(place, record)| (Reverse(access.idle_s(local(), record, now_ms)), place)).collect();
        let hand = match resident.next() {
            Some((place, _)) => (db_index, place),
            None => (db_index + 1, KeyLocation::default()),
        };
        spill.hands.insert(id, hand);
        drop(resident);
        window.sort_unstable();
        let count = match victims {
            Victims::Stale => window.partition_point(|(Reverse(idle_s), _)| *idle_s >= Some(STALE_S)),
            Victims::Idlest => window.len().div_ceil(4),
            Victims::All => window.len(),
        };
        for (_, place) in window.into_iter().take(count) {
            if keyspace.in_table(place).next().is_some() {
                keyspace.unload(place, &mut self.shared.lazy_free);
            }
        }
        self.count_cache_of(id);
        count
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
