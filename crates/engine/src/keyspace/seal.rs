//! Begins and ends a checkpoint in the numbered databases, and restores them from one.
//!
//! A checkpoint *seals* the dirty locations. Those that have not changed again are clean once its view replaces the last.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    sync::Arc,
};

use meridian_topology::{RowKey, RowRange, SlotRange};

use super::{
    Database, KeyLocation, Keyspace, Store, StoredKey,
    cold::{ColdKeys, KEY_BYTES, local, measure},
    horizon::Horizon,
    probation::Admitted,
};
use crate::{
    local::{Footprint, Local},
    snapshot::ReadSpace,
    spill::{SpaceHead, View, row},
};

/// The locations that a checkpoint writes for each space; `None` for all of a new space.
pub(crate) type SealedSpaces = BTreeMap<u64, Option<Arc<BTreeSet<KeyLocation>>>>;

impl Keyspace {
    /// The number of its space, if it is spilled.
    pub(crate) fn space(&self, _: Local) -> Option<u64> {
        self.cold.as_ref().map(|cold| cold.space)
    }

    /// Whether the checkpoint in progress writes a location into the tree.
    pub(crate) fn is_sealed(&self, _: Local, place: KeyLocation) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.is_new || cold.sealed.contains(&place))
    }

    /// The keys at the sealed locations from `from` on.
    pub(crate) fn sealed_from(
        &self,
        local: Local,
        from: KeyLocation,
    ) -> Box<dyn Iterator<Item = (KeyLocation, &StoredKey)> + '_> {
        match &self.cold {
            Some(cold) if !cold.is_new => {
                let places = cold.sealed.range(from..);
                Box::new(places.flat_map(|place| self.in_table(*place).map(|record| (*place, record))))
            }
            _ => Box::new(self.resident_from(local, from)),
        }
    }

    fn head(&self, database: u32, db_index: u8, space: u64) -> SpaceHead {
        let Keyspace { keys, expiring, expiring_parts, expiry_sum_ms, by_reader, .. } = *self;
        SpaceHead { database, db_index, space, keys, expiring, expiring_parts, expiry_sum_ms, by_reader }
    }

    /// A numbered database whose keys are all cold.
    fn restored(head: &SpaceHead, view: &View) -> io::Result<Keyspace> {
        let mut keyspace = Keyspace::default();
        let mut cold = ColdKeys::new(head.database, head.space, view.clone());
        let first = RowKey { space: head.space, kind: row::COUNTS, ..RowKey::default() };
        for found in view.rows().range(&first, RowRange::Kind) {
            let (key, value) = found?;
            let counts = row::Counts::decode(&key, &value)?;
            let keys = counts.keys.values().map(|count| *count as usize).sum();
            keyspace.count(key.slot.ok_or_else(row::damaged)?, keys, Footprint::of(counts.bytes as usize));
            cold.cold_bytes += counts.bytes as usize + keys * KEY_BYTES;
            cold.stored_bytes += counts.stored_bytes;
            cold.counts.extend(counts.keys);
        }
        if keyspace.keys != head.keys {
            return Err(row::damaged());
        }
        keyspace.expiring = head.expiring;
        keyspace.expiring_parts = head.expiring_parts;
        keyspace.expiry_sum_ms = head.expiry_sum_ms;
        keyspace.by_reader = head.by_reader;
        cold.is_new = false;
        cold.horizons = [head.expiring, head.expiring_parts].map(|count| (count > 0).then(Horizon::default));
        keyspace.cold = Some(Box::new(cold));
        Ok(keyspace)
    }
}

impl Store {
    /// Adds a spilled numbered database of a checkpoint. Returns false if the replica has no tree, or has that one already.
    pub(crate) fn restore_space(&mut self, head: &SpaceHead) -> bool {
        let Some(view) = self.view() else { return false };
        let keyspace = view.must(Keyspace::restored(head, view));
        let database = self.databases.entry(head.database).or_insert_with(|| Database::new(head.database));
        database.storage.restore(keyspace.cold.as_ref().map_or(0, |cold| cold.stored_bytes as usize));
        database.keyspaces[usize::from(head.db_index)].replace(Box::new(keyspace)).is_none()
    }

    /// Seals the dirty locations, and spills the numbered databases that are not spilled yet, with numbers from `first_space` on.
    pub(crate) fn seal(&mut self, first_space: u64, has_file: bool) -> SealedSpaces {
        let mut sealed = SealedSpaces::new();
        let Some(view) = self.view().cloned() else { return sealed };
        let mut heads = Vec::new();
        for (id, database) in &mut self.databases {
            let stays = self.shared.stays(database);
            for (db_index, keyspace) in database.all_keyspaces_mut() {
                if keyspace.keys == 0 {
                    keyspace.unspill(&mut self.shared.lazy_free);
                    continue;
                } else if stays && keyspace.cold.is_none() {
                    continue;
                }
                let new_space = first_space + heads.len() as u64;
                let cold = keyspace
                    .cold
                    .get_or_insert_with(|| Box::new(ColdKeys::new(*id, new_space, view.clone())));
                if !cold.dirty.is_empty() {
                    cold.sealed = Arc::new(mem::take(&mut cold.dirty));
                }
                let space = cold.space;
                if cold.is_new || !cold.sealed.is_empty() {
                    sealed.insert(space, (!cold.is_new).then(|| Arc::clone(&cold.sealed)));
                }
                heads.push(keyspace.head(*id, db_index, space));
            }
        }
        if let Some(spill) = &mut self.shared.spill {
            spill.head = has_file.then(|| SpaceHead::encode_all(&heads));
        }
        sealed
    }

    /// Takes the first chunk of the checkpoint's file.
    pub(crate) fn take_spaces_chunk(&mut self) -> Option<Vec<u8>> {
        self.shared.spill.as_mut()?.head.take()
    }

    /// Makes the sealed locations dirty again, because their checkpoint has not been committed.
    pub(crate) fn unseal(&mut self) {
        for (_, keyspace) in self.databases.values_mut().flat_map(Database::all_keyspaces_mut) {
            match &mut keyspace.cold {
                Some(cold) if cold.is_new => keyspace.unspill(&mut self.shared.lazy_free),
                Some(cold) if !cold.sealed.is_empty() => {
                    cold.dirty.append(&mut Arc::unwrap_or_clone(mem::take(&mut cold.sealed)));
                }
                _ => {}
            }
        }
        self.count_cache();
    }

    /// Switches to the view of the committed checkpoint. `grown` has the change of each space's stored bytes.
    pub(crate) fn switch_view(&mut self, view: View, grown: &BTreeMap<u64, i64>) {
        let shared = &mut self.shared;
        let Some(spill) = &mut shared.spill else { return };
        // Dropping the last handle of a view deletes files.
        shared.lazy_free.add_other(mem::replace(&mut spill.view, view.clone()));
        for (id, database) in &mut self.databases {
            for (db_index, keyspace) in database.all_keyspaces_mut() {
                keyspace.admit_loans(|place, used, bytes| {
                    spill.probation.push(Admitted { database: *id, db_index, place, used, bytes })
                });
                let Some(cold) = &mut keyspace.cold else { continue };
                cold.view = view.clone();
                let Some(grown) = grown.get(&cold.space) else { continue };
                cold.stored_bytes = cold.stored_bytes.saturating_add_signed(*grown);
                cold.is_new = false;
                shared.lazy_free.add_other(mem::take(&mut cold.sealed));
                let dirty = keyspace.cold.iter().flat_map(|cold| &cold.dirty);
                let (keys, bytes) = measure(dirty.flat_map(|place| keyspace.in_table(*place)));
                let clean_bytes = keyspace.resident_bytes() - bytes - keys * KEY_BYTES;
                if let Some(cold) = &mut keyspace.cold {
                    cold.clean_bytes = clean_bytes;
                }
                for (kind, index) in shared.expiries.iter_mut().enumerate() {
                    keyspace.draw_back_horizon(index, kind, (*id, db_index), &mut shared.lazy_free);
                }
            }
        }
        self.count_cache();
    }

    /// The numbered databases that the view has, of `only` or else of all databases, for a reading of these slots.
    pub(crate) fn spaces_to_read(
        &self,
        only: Option<u32>,
        slots: SlotRange,
    ) -> BTreeMap<(u32, u8), ReadSpace> {
        let places =
            KeyLocation { slot: slots.first, hash: 0 }..=KeyLocation { slot: slots.last, hash: u32::MAX };
        let databases = self.databases.range(only.map_or(0..=u32::MAX, |id| id..=id));
        let mut spaces = BTreeMap::new();
        for (id, database) in databases.filter(|_| self.is_spilled()) {
            for (db_index, keyspace) in database.keyspaces() {
                if let Some(cold) = keyspace.cold.as_ref().filter(|cold| !cold.is_new) {
                    let dirty = cold.dirty.range(places.clone()).chain(cold.sealed.range(places.clone()));
                    let dirty = Arc::new(dirty.copied().collect());
                    spaces.insert((*id, db_index), ReadSpace { space: cold.space, dirty });
                }
            }
        }
        spaces
    }

    /// The spaces that hold keys, each with its database and its counted and its stored bytes.
    pub(crate) fn spaces(&self) -> impl Iterator<Item = (u64, u32, usize, u64)> {
        self.keyspaces().filter_map(|(id, _, keyspace)| {
            let cold = keyspace.cold.as_ref()?;
            let bytes = keyspace.record_bytes().bytes(local()) + keyspace.keys * KEY_BYTES;
            Some((cold.space, id, bytes, cold.stored_bytes))
        })
    }
}
