//! Iteration over the stream entries in a range of ids, in either direction.

use super::{
    Stream, StreamId,
    node::{Fields, NodeEntry},
};
use crate::budget::tally;

/// A stream entry that has not been deleted.
#[derive(Clone, Debug)]
pub(crate) struct StreamEntry<'a> {
    pub(crate) id: StreamId,
    pub(crate) fields: Fields<'a>,
}

impl<'a> StreamEntry<'a> {
    /// Returns `None` for a deleted entry.
    fn of(found: NodeEntry<'a>) -> Option<StreamEntry<'a>> {
        (!found.is_deleted).then_some(StreamEntry { id: found.id, fields: found.fields })
    }
}

impl Stream {
    /// The entries from `start` to `end`, both included.
    pub(crate) fn range(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let from = self.node_from(start);
        let nodes = self.nodes.iter_from(from).take_while(move |node| node.first <= end);
        let found = nodes.flat_map(|node| node.iter()).skip_while(move |found| found.id < start);
        found.take_while(move |found| found.id <= end).filter_map(StreamEntry::of)
    }

    /// The entries from `start` to `end` inclusive, in reverse order.
    pub(crate) fn range_backwards(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        let behind = self.nodes.partition_point(|node| node.first <= end);
        let nodes = self.nodes.range(0..behind).rev().take_while(move |node| node.last >= start);
        let found = nodes.flat_map(|node| {
            let mut at = node.end();
            std::iter::from_fn(move || {
                let found = node.entry_before(at)?;
                at = found.at;
                Some(found)
            })
        });
        found
            .skip_while(move |found| found.id > end)
            .take_while(move |found| found.id >= start)
            .filter_map(StreamEntry::of)
    }

    /// Looks up an entry by id.
    pub(crate) fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.range(id, id).next()
    }

    /// The last entry.
    pub(crate) fn last_entry(&self) -> Option<StreamEntry<'_>> {
        self.range_backwards(StreamId::MIN, StreamId::MAX).next()
    }

    /// The size in bytes of the node that a lookup of `id` scans. A single large entry makes the node large.
    pub(crate) fn node_bytes_at(&self, id: StreamId) -> usize {
        self.nodes.get(self.node_from(id)).or(self.nodes.back()).map_or(0, |node| node.listpack_bytes())
    }

    /// The index of the first node whose last id is at least `start`.
    pub(super) fn node_from(&self, start: StreamId) -> usize {
        tally::charge(6);
        self.nodes.partition_point(|node| node.last < start)
    }
}
