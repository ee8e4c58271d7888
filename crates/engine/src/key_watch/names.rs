//! Provides a map whose keys are keys of numbered databases, with lookups that do not allocate.

use std::collections::{BTreeMap, BTreeSet};

use crate::{budget::tally, keyspace::KeyName};

/// Keys that can be both searched and walked.
pub(crate) trait KeySet {
    /// The number of keys that [`KeySet::keys`] yields.
    fn count(&self) -> usize;
    fn contains(&self, key: &[u8]) -> bool;
    /// All keys, in any order and possibly with repeats.
    fn keys(&self) -> impl Iterator<Item = KeyName<'_>>;
}

/// Units of work to look up a key.
pub(super) fn price(key: &[u8]) -> usize {
    15 + tally::hashing(key.len())
}

/// A map from keys, qualified by their database, to values.
#[derive(Debug)]
pub(super) struct Names<T> {
    spaces: BTreeMap<(u32, u8), Space<T>>,
}

/// The keys of one numbered database.
type Space<T> = BTreeMap<Box<[u8]>, T>;

impl<T> Default for Names<T> {
    fn default() -> Names<T> {
        Names { spaces: BTreeMap::new() }
    }
}

impl<T> Names<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.spaces.is_empty()
    }

    pub(super) fn get(&self, database: u32, db_index: u8, key: &[u8]) -> Option<&T> {
        let space = self.spaces.get(&(database, db_index))?;
        tally::charge(price(key));
        space.get(key)
    }

    pub(super) fn get_mut(&mut self, database: u32, db_index: u8, key: &[u8]) -> Option<&mut T> {
        let space = self.spaces.get_mut(&(database, db_index))?;
        tally::charge(price(key));
        space.get_mut(key)
    }

    pub(super) fn get_or_insert(
        &mut self,
        database: u32,
        db_index: u8,
        key: &[u8],
        make: impl FnOnce() -> T,
    ) -> &mut T {
        self.spaces.entry((database, db_index)).or_default().entry(key.into()).or_insert_with(make)
    }

    pub(super) fn remove(&mut self, database: u32, db_index: u8, key: &[u8]) {
        if let Some(space) = self.spaces.get_mut(&(database, db_index)) {
            space.remove(key);
            if space.is_empty() {
                self.spaces.remove(&(database, db_index));
            }
        }
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        for space in self.spaces.values_mut() {
            space.retain(|_, value| keep(value));
        }
        self.spaces.retain(|_, space| !space.is_empty());
    }

    /// Removes all keys of a database.
    pub(super) fn forget(&mut self, database: u32) {
        self.spaces.retain(|(of, _), _| *of != database);
    }

    /// Removes the matching keys of a database.
    pub(super) fn forget_some(&mut self, database: u32, are_concerned: impl Fn(&[u8]) -> bool) {
        for space in self.spaces.range_mut((database, 0)..=(database, u8::MAX)).map(|(_, space)| space) {
            space.retain(|key, _| !are_concerned(key));
        }
        self.spaces.retain(|_, space| !space.is_empty());
    }

    /// The keys of a numbered database that are also in `others`, in order. Walks the smaller of the two.
    pub(super) fn keys_among(&self, database: u32, db_index: u8, others: &impl KeySet) -> Vec<Box<[u8]>> {
        let Some(space) = self.spaces.get(&(database, db_index)) else { return Vec::new() };
        let charge = |key: &&[u8]| tally::charge(price(key));
        if space.len() <= others.count() {
            let keys = space.keys().map(|key| &**key).inspect(charge);
            return keys.filter(|key| others.contains(key)).map(Into::into).collect();
        }
        let keys = others.keys().inspect(|key| charge(&&**key)).filter_map(|key| space.get_key_value(&*key));
        keys.map(|(key, _)| key).collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, u8, &[u8], &T)> {
        self.spaces.iter().flat_map(|((database, db_index), space)| {
            space.iter().map(move |(key, value)| (*database, *db_index, &**key, value))
        })
    }
}
