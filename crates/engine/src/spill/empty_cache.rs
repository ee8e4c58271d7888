//! For tests: a tree in memory, and a cache over it that keeps no key.

use std::{collections::BTreeMap, io, ops::Bound, sync::Arc};

use meridian_topology::{RowChange, RowIter, RowKey, RowRange, Rows};

use crate::{Engine, budget::tally, value::shared_map::SharedMap};

type Space = Arc<SharedMap<RowKey, Arc<[u8]>>>;

/// A tree in memory; a clone is a view.
#[derive(Clone, Debug, Default)]
pub struct MemoryTree(BTreeMap<u64, Space>);

impl MemoryTree {
    /// Changes rows, and returns the new view.
    pub fn commit(&mut self, rows: Vec<RowChange>) -> Arc<dyn Rows> {
        tally::aside(|| {
            for (key, value) in rows {
                let space = Arc::make_mut(self.0.entry(key.space).or_default());
                match value {
                    Some(value) => space.insert(key, value.into()),
                    None => space.remove(&key),
                };
            }
        });
        Arc::new(self.clone())
    }

    /// The number of rows, and the bytes of their values.
    pub fn size(&self) -> (usize, usize) {
        let rows = self.0.values().flat_map(|space| space.iter());
        rows.fold((0, 0), |(rows, bytes), (_, value)| (rows + 1, bytes + value.len()))
    }
}

impl Rows for MemoryTree {
    fn get(&self, key: &RowKey) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(&key.space).and_then(|space| space.get(key)).map(|value| value.to_vec()))
    }

    fn range(&self, first: &RowKey, range: RowRange) -> RowIter {
        let first = *first;
        let spaces = self.0.range(first.space..).take(if range == RowRange::Tree { usize::MAX } else { 1 });
        let spaces: Vec<Space> = spaces.map(|(_, space)| Arc::clone(space)).collect();
        let rows = spaces.into_iter().flat_map(move |space| {
            let mut from = Bound::Included(first);
            std::iter::from_fn(move || {
                let (key, value) = space.iter_from(from).next()?;
                from = Bound::Excluded(*key);
                Some((*key, value.to_vec()))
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
