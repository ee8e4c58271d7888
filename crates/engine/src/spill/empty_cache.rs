//! For tests: a tree in memory, and a cache over it that keeps no key.

use std::{
    collections::BTreeMap,
    io,
    ops::Bound,
    sync::{Arc, PoisonError, RwLock},
};

use meridian_topology::{RowChange, RowIter, RowKey, RowRange, Rows};

use crate::Engine;

type Space = Arc<RwLock<BTreeMap<RowKey, Vec<u8>>>>;

/// A tree in memory; a clone is a view. Unlike a real one, a view shows later commits to the spaces that it has. An engine
/// cannot tell, because those change only locations that it knows to be dirty.
#[derive(Clone, Debug, Default)]
pub struct MemoryTree(BTreeMap<u64, Space>);

impl MemoryTree {
    /// Changes rows, and returns the new view.
    pub fn commit(&mut self, rows: Vec<RowChange>) -> Arc<dyn Rows> {
        for (key, value) in rows {
            let mut space =
                self.0.entry(key.space).or_default().write().unwrap_or_else(PoisonError::into_inner);
            match value {
                Some(value) => space.insert(key, value),
                None => space.remove(&key),
            };
        }
        Arc::new(self.clone())
    }

    /// The number of rows, and the bytes of their values.
    pub fn size(&self) -> (usize, usize) {
        self.0.values().fold((0, 0), |(rows, bytes), space| {
            let space = space.read().unwrap_or_else(PoisonError::into_inner);
            (rows + space.len(), bytes + space.values().map(Vec::len).sum::<usize>())
        })
    }
}

impl Rows for MemoryTree {
    fn get(&self, key: &RowKey) -> io::Result<Option<Vec<u8>>> {
        let space = self.0.get(&key.space).map(|space| space.read().unwrap_or_else(PoisonError::into_inner));
        Ok(space.and_then(|space| space.get(key).cloned()))
    }

    fn range(&self, first: &RowKey, range: RowRange) -> RowIter {
        let first = *first;
        let spaces = self.0.range(first.space..).take(if range == RowRange::Tree { usize::MAX } else { 1 });
        let spaces: Vec<Space> = spaces.map(|(_, space)| Arc::clone(space)).collect();
        let rows = spaces.into_iter().flat_map(move |space| {
            let mut from = Bound::Included(first);
            std::iter::from_fn(move || {
                let space = space.read().unwrap_or_else(PoisonError::into_inner);
                let (key, value) = space.range((from, Bound::Unbounded)).next()?;
                from = Bound::Excluded(*key);
                Some((*key, value.clone()))
            })
        });
        Box::new(rows.take_while(move |(key, _)| range.includes(&first, key)).map(Ok))
    }

    fn report(&self, error: &io::Error) {
        panic!("a tree in memory cannot be read: {error}");
    }
}

/// Drops all keys of an engine from memory whenever it is asked to.
#[derive(Debug, Default)]
pub struct EmptyCache {
    tree: MemoryTree,
    checkpoints: u64,
}

impl EmptyCache {
    /// Writes the dirty keys into the tree, and drops every key that may leave memory.
    pub fn drop_keys(&mut self, engine: &mut Engine) {
        if !engine.is_spilled() {
            engine.spill_to(Arc::new(self.tree.clone()));
        }
        self.checkpoints += 1;
        let written =
            engine.write_rows(self.checkpoints << u32::BITS, &mut |rows| Ok(self.tree.commit(rows)));
        written.expect("a tree in memory takes every row");
        drop(engine.trim_cache(0, usize::MAX, 0));
        let live = engine.spaces();
        self.tree.0.retain(|space, _| live.contains_key(space));
    }
}
