//! One node of an [`IdMap`](super::IdMap)'s tree, which remembers the result of a comparison.
//!
//! Maps from different sources, such as a file and a replica's log, share no memory. Without that result, every comparison of
//! two such maps would visit all their entries.

use std::{
    ops::{Deref, DerefMut},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::CopyOnWrite;

/// The class of entries that have not been found equal to any others.
const NO_CLASS: u64 = 0;

/// Entries in ascending order. Only the root may be empty, so equal maps have the same shape.
pub(super) struct Level<K, V>(CopyOnWrite<Entries<K, V>>);

struct Entries<K, V> {
    list: Vec<(K, V)>,
    /// Lists with the same class are equal.
    class: AtomicU64,
}

impl<K: Clone, V: Clone> Clone for Entries<K, V> {
    fn clone(&self) -> Entries<K, V> {
        Entries { list: self.list.clone(), class: AtomicU64::new(NO_CLASS) }
    }
}

impl<K, V> Default for Level<K, V> {
    fn default() -> Level<K, V> {
        Level(Entries { list: Vec::new(), class: AtomicU64::new(NO_CLASS) }.into())
    }
}

impl<K, V> Clone for Level<K, V> {
    fn clone(&self) -> Level<K, V> {
        Level(self.0.clone())
    }
}

impl<K, V> Deref for Level<K, V> {
    type Target = Vec<(K, V)>;

    #[inline]
    fn deref(&self) -> &Vec<(K, V)> {
        &self.0.list
    }
}

impl<K: Clone, V: Clone> DerefMut for Level<K, V> {
    fn deref_mut(&mut self) -> &mut Vec<(K, V)> {
        let entries = &mut *self.0;
        *entries.class.get_mut() = NO_CLASS;
        &mut entries.list
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Level<K, V> {
    fn eq(&self, other: &Level<K, V>) -> bool {
        static NEXT_CLASS: AtomicU64 = AtomicU64::new(NO_CLASS + 1);
        let both = [&*self.0, &*other.0];
        let classes = both.map(|entries| entries.class.load(Relaxed));
        if std::ptr::eq(both[0], both[1]) || classes[0] == classes[1] && classes[0] != NO_CLASS {
            return true;
        }
        let is_equal = both[0].list == both[1].list;
        if is_equal {
            // The oldest class wins, so that any number of equal lists end in the same one.
            let oldest = classes.into_iter().filter(|class| *class != NO_CLASS).min();
            let class = oldest.unwrap_or_else(|| NEXT_CLASS.fetch_add(1, Relaxed));
            for entries in both.iter() {
                entries.class.store(class, Relaxed);
            }
        }
        is_equal
    }
}

impl<K: Eq, V: Eq> Eq for Level<K, V> {}
