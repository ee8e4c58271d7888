//! Counts the distinct keys that clients watch or are blocked on, for `INFO`.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use parking_lot::Mutex;

/// The hash of a key and its logical database. A collision only lowers a statistic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HeldKey(u64);

impl HeldKey {
    pub(crate) fn new(db_index: u8, key: &[u8]) -> HeldKey {
        let mut hasher = DefaultHasher::new();
        (db_index, key).hash(&mut hasher);
        HeldKey(hasher.finish())
    }
}

/// Keys, each with the number of clients that hold it.
#[derive(Debug, Default)]
pub(crate) struct HeldKeys(Mutex<BTreeMap<HeldKey, usize>>);

/// Keys that one client holds until this is dropped.
#[derive(Debug)]
pub(crate) struct HeldKeysGuard {
    keys: BTreeSet<HeldKey>,
    held: Arc<HeldKeys>,
}

impl HeldKeys {
    /// Holds the keys until the guard is dropped. Duplicates count once.
    pub(crate) fn hold(self: &Arc<Self>, keys: Vec<HeldKey>) -> HeldKeysGuard {
        let mut guard = HeldKeysGuard { keys: BTreeSet::new(), held: Arc::clone(self) };
        guard.extend(keys);
        guard
    }

    /// The number of distinct keys held by any client.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().len()
    }
}

impl HeldKeysGuard {
    /// Holds further keys.
    pub(crate) fn extend(&mut self, keys: impl IntoIterator<Item = HeldKey>) {
        let mut all = self.held.0.lock();
        for key in keys.into_iter().filter(|key| self.keys.insert(*key)) {
            *all.entry(key).or_default() += 1;
        }
    }
}

impl Drop for HeldKeysGuard {
    fn drop(&mut self) {
        let mut all = self.held.0.lock();
        for key in &self.keys {
            if let Some(count) = all.get_mut(key) {
                *count -= 1;
                if *count == 0 {
                    all.remove(key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_once_until_its_last_holder_is_dropped() {
        let keys = Arc::new(HeldKeys::default());
        let key = |name: &str| HeldKey::new(0, name.as_bytes());
        let first = keys.hold(vec![key("a"), key("a"), key("b")]);
        let second = keys.hold(vec![key("b"), HeldKey::new(1, b"b")]);
        assert_eq!((first.keys.len(), second.keys.len(), keys.len()), (2, 2, 3));
        drop(first);
        assert_eq!(keys.len(), 2);
        drop(second);
        assert_eq!(keys.len(), 0);
    }
}
