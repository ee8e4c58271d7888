//! An ordered map whose clones share their entries copy-on-write, in chunks.
//!
//! Every write of a script or a transaction clones its value first. With a plain B-tree, each acknowledgement would copy all
//! pending entries of a stream.

use std::{collections::BTreeMap, ops::Bound};

use meridian_topology::CopyOnWrite;

/// The most entries in a chunk.
pub(crate) const CHUNK: usize = 256;

/// A clone takes a step per chunk, and the first write to a shared chunk a step per entry. Without `V`, it is a set.
#[derive(Clone, Debug)]
pub(crate) struct SharedMap<K, V = ()> {
    /// In the order of their keys. None is empty, and any two neighbours have more than half a full chunk.
    chunks: Vec<CopyOnWrite<BTreeMap<K, V>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { chunks: Vec::new(), len: 0 }
    }
}

impl<K: Clone + Ord, V: Clone> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The position of the chunk that has the key, or would get it; 0 if there is no chunk.
    fn chunk_of(&self, key: &K) -> usize {
        let later = self.chunks.get(1..).unwrap_or_default();
        later.partition_point(|chunk| chunk.first_key_value().is_some_and(|(first, _)| first <= key))
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.chunks.get(self.chunk_of(key))?.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let at = self.chunk_of(key);
        self.chunks.get_mut(at)?.get_mut(key)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// The entries within the lower bound `start`.
    pub(crate) fn iter_from(&self, start: Bound<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let at = match &start {
            Bound::Included(key) | Bound::Excluded(key) => self.chunk_of(key),
            Bound::Unbounded => 0,
        };
        self.chunks[at..].iter().flat_map(move |chunk| chunk.range((start.as_ref(), Bound::Unbounded)))
    }

    /// Returns the previous value.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        if self.chunks.is_empty() {
            self.chunks.reserve_exact(1);
            self.chunks.push(BTreeMap::new().into());
        }
        let at = self.chunk_of(&key);
        let chunk = &mut *self.chunks[at];
        let before = chunk.insert(key, value);
        self.len += usize::from(before.is_none());
        if chunk.len() > CHUNK
            && let Some(middle) = chunk.keys().nth(CHUNK / 2).cloned()
        {
            let upper = chunk.split_off(&middle);
            self.chunks.insert(at + 1, upper.into());
        }
        before
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.chunk_of(key);
        let removed = self.chunks.get_mut(at)?.remove(key)?;
        self.len -= 1;
        if self.chunks[at].is_empty() {
            self.chunks.remove(at);
        } else {
            self.merge_if_small(at + 1);
        }
        self.merge_if_small(at);
        Some(removed)
    }

    /// Appends a chunk to the previous one, if both exist and together have at most half a full chunk.
    fn merge_if_small(&mut self, at: usize) {
        if (1..self.chunks.len()).contains(&at)
            && self.chunks[at - 1].len() + self.chunks[at].len() <= CHUNK / 2
        {
            let mut upper = self.chunks.remove(at).into_inner();
            self.chunks[at - 1].append(&mut upper);
        }
    }
}

impl<K: Clone + Ord> Extend<K> for SharedMap<K> {
    fn extend<I: IntoIterator<Item = K>>(&mut self, keys: I) {
        for key in keys {
            self.insert(key, ());
        }
    }
}

impl<K: Clone + Ord> FromIterator<K> for SharedMap<K> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut set = SharedMap::default();
        set.extend(keys);
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn it_behaves_like_a_b_tree_and_leaves_its_clones_unchanged() {
        let random = Random::new(1);
        let mut model = BTreeMap::new();
        let mut map = SharedMap::default();
        for step in 0..8000_u64 {
            let before = (step % 50 == 0).then(|| (map.clone(), model.clone()));
            let key = random.below(3000);
            // It grows to several chunks, and then shrinks to nothing.
            if step < 4000 && random.below(4) > 0 {
                assert_eq!(map.insert(key, step), model.insert(key, step));
            } else {
                let key = model.range(key..).next().or(model.first_key_value()).map_or(key, |(key, _)| *key);
                assert_eq!(map.remove(&key), model.remove(&key));
            }
            let key = random.below(3000);
            assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)));
            assert!(map.chunks.windows(2).all(|pair| pair[0].len() + pair[1].len() > CHUNK / 2));
            if let Some(before) = before {
                assert_eq!(map.get_mut(&key), model.get_mut(&key));
                assert!(map.iter().eq(&model) && before.0.iter().eq(&before.1), "step {step}");
                for start in [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded] {
                    assert!(map.iter_from(start).rev().eq(model.range((start, Bound::Unbounded)).rev()));
                }
            }
        }
        assert!(map.chunks.is_empty());
    }
}
