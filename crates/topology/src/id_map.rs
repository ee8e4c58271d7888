//! Provides a persistent map by id: copies share their unchanged parts, so a copy, a change and the comparison with an earlier
//! copy all cost little, however large the map is.

mod level;

use std::{cmp::Ordering, fmt, ops::Index};

use crate::{DatabaseId, ShardId};
use level::Level;

/// A leaf holds the ids that differ only in this many low bits, and a branch as many leaves.
const LEVEL_BITS: u32 = 6;

/// The key of an [`IdMap`].
pub trait NumericId: Copy + Eq {
    /// The number by which keys are ordered.
    fn number(self) -> u32;
}

impl NumericId for u32 {
    fn number(self) -> u32 {
        self
    }
}

impl NumericId for DatabaseId {
    fn number(self) -> u32 {
        self.0
    }
}

impl NumericId for ShardId {
    fn number(self) -> u32 {
        self.0
    }
}

/// An ordered map, as a radix tree of three levels.
#[derive(PartialEq, Eq)]
pub struct IdMap<K, V> {
    root: Level<u32, Level<u32, Level<K, V>>>,
    len: usize,
}

#[inline]
fn position<K: NumericId, V>(level: &[(K, V)], number: u32) -> Result<usize, usize> {
    // Ids are mostly consecutive, and every command looks up its database.
    let guess = number.wrapping_sub(level.first().map_or(0, |(first, _)| first.number())) as usize;
    match level.get(guess) {
        Some((key, _)) if key.number() == number => Ok(guess),
        _ => level.binary_search_by_key(&number, |(key, _)| key.number()),
    }
}

#[inline]
fn find<K: NumericId, V>(level: &[(K, V)], number: u32) -> Option<&(K, V)> {
    level.get(position(level, number).ok()?)
}

/// The child with this number, which is created if it is missing.
fn child<K, V>(level: &mut Level<u32, Level<K, V>>, number: u32) -> &mut Level<K, V> {
    let at = position(level, number).unwrap_or_else(|at| {
        level.insert(at, (number, Level::default()));
        at
    });
    &mut level[at].1
}

/// Calls `visit` in ascending order with every key of either level, and its value in each, unless the levels are equal.
fn merge<'l, K: NumericId, V: PartialEq>(
    one: Option<&'l Level<K, V>>,
    other: Option<&'l Level<K, V>>,
    mut visit: impl FnMut(K, Option<&'l V>, Option<&'l V>),
) {
    if one == other {
        return;
    }
    let [mut one, mut other] = [one, other].map(|level| level.map_or(&[][..], |level| level));
    loop {
        let (key, order) = match (one.first(), other.first()) {
            (Some((left, _)), Some((right, _))) if left.number() > right.number() => {
                (*right, Ordering::Greater)
            }
            (Some((left, _)), Some((right, _))) => (*left, left.number().cmp(&right.number())),
            (Some((left, _)), None) => (*left, Ordering::Less),
            (None, Some((right, _))) => (*right, Ordering::Greater),
            (None, None) => return,
        };
        let left = order.is_le().then(|| one.split_off_first()).flatten();
        let right = order.is_ge().then(|| other.split_off_first()).flatten();
        visit(key, left.map(|(_, value)| value), right.map(|(_, value)| value));
    }
}

impl<K: NumericId, V> IdMap<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a key.
    #[inline]
    pub fn get(&self, key: &K) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// The entry of a key.
    #[inline]
    pub fn get_key_value(&self, key: &K) -> Option<(&K, &V)> {
        let number = key.number();
        let (_, branch) = find(&self.root, number >> (2 * LEVEL_BITS))?;
        let (_, leaf) = find(branch, number >> LEVEL_BITS)?;
        find(leaf, number).map(|(key, value)| (key, value))
    }

    /// Whether the key has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// The entries in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        let leaves = self.root.iter().flat_map(|(_, branch)| branch.iter());
        leaves.flat_map(|(_, leaf)| leaf.iter()).map(|(key, value)| (key, value))
    }

    /// The keys in ascending order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// The values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The keys that were added, changed or removed since `before`, in ascending order. The parts that both maps share, or
    /// that an earlier comparison has found equal, are skipped.
    pub fn changed_since(&self, before: &IdMap<K, V>) -> Vec<K>
    where
        V: PartialEq,
    {
        let mut changed = Vec::new();
        merge(Some(&before.root), Some(&self.root), |_, old, new| {
            merge(old, new, |_, old, new| {
                merge(old, new, |key, old, new| changed.extend((old != new).then_some(key)));
            });
        });
        changed
    }
}

impl<K: NumericId, V: Clone> IdMap<K, V> {
    fn leaf(&mut self, number: u32) -> &mut Vec<(K, V)> {
        child(child(&mut self.root, number >> (2 * LEVEL_BITS)), number >> LEVEL_BITS)
    }

    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let leaf = self.leaf(key.number());
        match position(leaf, key.number()) {
            Ok(at) => Some(std::mem::replace(&mut leaf[at].1, value)),
            Err(at) => {
                leaf.insert(at, (key, value));
                self.len += 1;
                None
            }
        }
    }

    /// The value of a key, to change it.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.get(key)?;
        let leaf = self.leaf(key.number());
        let at = position(leaf, key.number()).ok()?;
        Some(&mut leaf[at].1)
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.get(key)?;
        let leaf = self.leaf(key.number());
        let (_, value) = leaf.remove(position(leaf, key.number()).ok()?);
        if leaf.is_empty() {
            child(&mut self.root, key.number() >> (2 * LEVEL_BITS)).retain(|(_, leaf)| !leaf.is_empty());
            self.root.retain(|(_, branch)| !branch.is_empty());
        }
        self.len -= 1;
        Some(value)
    }

    /// Sets the value of a key, or removes the key.
    pub fn set(&mut self, key: K, value: Option<V>) {
        match value {
            Some(value) => self.insert(key, value),
            None => self.remove(&key),
        };
    }
}

impl<K, V> Clone for IdMap<K, V> {
    fn clone(&self) -> IdMap<K, V> {
        IdMap { root: self.root.clone(), len: self.len }
    }
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> IdMap<K, V> {
        IdMap { root: Level::default(), len: 0 }
    }
}

impl<K: NumericId + fmt::Debug, V: fmt::Debug> fmt::Debug for IdMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: NumericId, V> Index<&K> for IdMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the map has this key")
    }
}

impl<K: NumericId, V: Clone> FromIterator<(K, V)> for IdMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> IdMap<K, V> {
        let mut map = IdMap::default();
        entries.into_iter().for_each(|(key, value)| drop(map.insert(key, value)));
        map
    }
}

impl<K: NumericId, V: Clone, const N: usize> From<[(K, V); N]> for IdMap<K, V> {
    fn from(entries: [(K, V); N]) -> IdMap<K, V> {
        entries.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    fn changes() -> impl Strategy<Value = Vec<(u32, Option<u8>)>> {
        let key = prop_oneof![0_u32..4, 60_u32..70, 4090_u32..4100, Just(u32::MAX)];
        prop::collection::vec((key, prop::option::of(0_u8..3)), 0..60)
    }

    proptest! {
        #[test]
        fn it_acts_like_an_ordered_map_and_finds_exactly_the_changes(first in changes(), second in changes()) {
            let mut map = IdMap::default();
            let mut model = BTreeMap::new();
            let mut apply = |changes: &[(u32, Option<u8>)]| {
                for (key, value) in changes {
                    match value {
                        Some(value) => assert_eq!(map.insert(*key, *value), model.insert(*key, *value)),
                        None => assert_eq!(map.remove(key), model.remove(key)),
                    }
                }
                (map.clone(), model.clone())
            };
            let (before, model_before) = apply(&first);
            let (after, model_after) = apply(&second);
            for (map, model) in [(&before, &model_before), (&after, &model_after)] {
                prop_assert!(map.iter().eq(model) && map.len() == model.len());
                prop_assert_eq!(map, &model.clone().into_iter().collect::<IdMap<_, _>>());
            }
            let keys: BTreeSet<u32> = model_before.keys().chain(model_after.keys()).copied().collect();
            let changed: Vec<u32> = keys.into_iter().filter(|key| model_before.get(key) != model_after.get(key)).collect();
            prop_assert_eq!(after.changed_since(&before), changed);
        }
    }

    #[test]
    fn finding_a_change_compares_only_its_neighbours() {
        #[derive(Clone)]
        struct Counted<'c>(&'c std::cell::Cell<usize>);
        impl PartialEq for Counted<'_> {
            fn eq(&self, _: &Self) -> bool {
                self.0.set(self.0.get() + 1);
                true
            }
        }
        let comparisons = std::cell::Cell::new(0);
        let before: IdMap<u32, _> = (0..100_000).map(|key| (key, Counted(&comparisons))).collect();
        let mut after = before.clone();
        after.remove(&5000);
        assert_eq!(after.changed_since(&before), [5000]);
        assert_eq!(comparisons.get(), 63);

        let mut loaded: IdMap<u32, _> = (0..100_000).map(|key| (key, Counted(&comparisons))).collect();
        assert!(loaded == before);
        comparisons.set(0);
        assert!(loaded == before);
        assert_eq!((loaded.changed_since(&after), comparisons.get()), (vec![5000], 63));
        loaded.remove(&7);
        assert_eq!(loaded.changed_since(&before), [7]);
    }
}
