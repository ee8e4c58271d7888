//! The layout of long lists: a queue of packed nodes of bounded size.
//!
//! A node is split when it exceeds the size limit, dropped when it is empty, and merged with a neighbour when both are
//! small. An element larger than the limit gets a node of its own.

use std::ops::Range;

use meridian_topology::CopyOnWrite;

use super::{End, Item, Packed, listpack_entry_bytes};
use crate::value::SharedDeque;

/// The size limit of a node, in bytes. It is small because lookups and insertions within a node take linear time.
pub(super) const NODE_BYTES_MAX: usize = 2048;
/// Bytes of a node besides its elements: its fields, its reference counts and the pointer to it.
const NODE_OVERHEAD: usize = size_of::<ChainNode>() + 24;

#[derive(Clone, Debug, Default)]
struct ChainNode {
    items: Packed,
    count: usize,
}

/// A long list, as a queue of packed nodes.
#[derive(Clone, Debug)]
pub(super) struct Chain {
    /// Shared copy-on-write with snapshots in progress and with trials.
    nodes: SharedDeque<CopyOnWrite<ChainNode>>,
    len: usize,
    /// The total bytes that the elements would take in a Redis listpack.
    entry_bytes: usize,
    /// The total bytes that the elements take in the nodes.
    packed_bytes: usize,
    is_listpack: bool,
}

impl Chain {
    pub(super) fn of(items: Packed) -> Chain {
        let entry_bytes = items.items().map(listpack_entry_bytes).sum();
        let packed_bytes = items.bytes().len();
        let node = ChainNode { count: items.count(), items };
        let len = node.count;
        let nodes = (len > 0).then(|| node.into()).into_iter().collect();
        Chain { nodes, len, entry_bytes, packed_bytes, is_listpack: true }
    }

    /// Copies all elements into one allocation.
    pub(super) fn to_packed(&self) -> Packed {
        let bytes: Vec<&[u8]> = self.nodes.iter().map(|node| node.items.bytes()).collect();
        Packed::from_bytes(bytes.concat())
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_listpack(&self) -> bool {
        self.is_listpack
    }

    pub(super) fn set_listpack(&mut self, is_listpack: bool) {
        self.is_listpack = is_listpack;
    }

    pub(super) fn entry_bytes(&self) -> usize {
        self.entry_bytes
    }

    pub(super) fn packed_bytes(&self) -> usize {
        self.packed_bytes
    }

    pub(super) fn heap_size(&self) -> usize {
        self.nodes.len() * NODE_OVERHEAD + self.packed_bytes
    }

    /// Prefetches both ends into the CPU cache by reading a byte of each.
    pub(super) fn look_inside(&self) -> Option<u8> {
        let [front, back] = [self.nodes.front()?, self.nodes.back()?].map(|node| node.items.bytes());
        Some(front.first()? ^ back.last()?)
    }

    /// Finds the node that holds `index`, and the index within that node. Searches from the nearer end.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        if index <= self.len / 2 {
            let mut before = 0;
            for (at, node) in self.nodes.iter().enumerate() {
                if index < before + node.count {
                    return Some((at, index - before));
                }
                before += node.count;
            }
        } else {
            let mut before = self.len;
            for (at, node) in (0..self.nodes.len()).rev().zip(self.nodes.iter().rev()) {
                before -= node.count;
                if index >= before {
                    return Some((at, index - before));
                }
            }
        }
        None
    }

    pub(super) fn get(&self, index: usize) -> Option<Item<'_>> {
        let (at, inside) = self.locate(index)?;
        self.nodes[at].items.items().nth(inside)
    }

    pub(super) fn find_map<'a, R>(
        &'a self,
        range: Range<usize>,
        mut find: impl FnMut(usize, Item<'a>) -> Option<R>,
    ) -> Option<R> {
        let (first, mut skip) = self.locate(range.start)?;
        let mut index = range.start;
        for node in self.nodes.iter_from(first) {
            for item in node.items.items().skip(std::mem::take(&mut skip)) {
                if index >= range.end {
                    return None;
                }
                if let Some(found) = find(index, item) {
                    return Some(found);
                }
                index += 1;
            }
        }
        None
    }

    pub(super) fn find_map_back<'a, R>(
        &'a self,
        mut find: impl FnMut(usize, Item<'a>) -> Option<R>,
    ) -> Option<R> {
        let mut index = self.len;
        for node in self.nodes.iter().rev() {
            let mut items: Vec<Item<'a>> = Vec::with_capacity(node.count);
            items.extend(node.items.items());
            for item in items.into_iter().rev() {
                index -= 1;
                if let Some(found) = find(index, item) {
                    return Some(found);
                }
            }
        }
        None
    }

    pub(super) fn push(&mut self, end: End, text: &[u8]) {
        let node = if end == End::Front { self.nodes.front() } else { self.nodes.back() };
        if node.is_none_or(|node| node.items.bytes().len() + text.len() >= NODE_BYTES_MAX) {
            match end {
                End::Front => self.nodes.push_front(CopyOnWrite::default()),
                End::Back => self.nodes.push_back(CopyOnWrite::default()),
            }
        }
        self.len += 1;
        self.entry_bytes += listpack_entry_bytes(Item::of(text));
        let node = if end == End::Front { self.nodes.front_mut() } else { self.nodes.back_mut() };
        let Some(node) = node else { return };
        node.count += 1;
        let before = node.items.bytes().len();
        node.items.insert(if end == End::Front { 0 } else { before }, text);
        self.packed_bytes += node.items.bytes().len() - before;
    }

    pub(super) fn set(&mut self, index: usize, text: &[u8]) {
        let Some((at, inside)) = self.locate(index) else { return };
        let node = &mut self.nodes[at];
        let position = node.items.position(inside);
        self.entry_bytes -= node.items.at(position).map_or(0, listpack_entry_bytes);
        self.entry_bytes += listpack_entry_bytes(Item::of(text));
        let before = node.items.bytes().len();
        node.items.replace(position, text);
        self.packed_bytes = self.packed_bytes - before + node.items.bytes().len();
        self.split(at);
        self.join(at);
    }

    pub(super) fn insert(&mut self, index: usize, text: &[u8]) {
        let Some((at, inside)) = self.locate(index) else { return self.push(End::Back, text) };
        let node = &mut self.nodes[at];
        let position = node.items.position(inside);
        let before = node.items.bytes().len();
        node.items.insert(position, text);
        self.packed_bytes += node.items.bytes().len() - before;
        node.count += 1;
        self.len += 1;
        self.entry_bytes += listpack_entry_bytes(Item::of(text));
        self.split(at);
    }

    pub(super) fn remove(&mut self, range: Range<usize>) {
        let mut left = range.len();
        let Some((mut at, mut inside)) = self.locate(range.start) else { return };
        let first = at;
        let mut empty = first..first;
        while left > 0
            && let Some(node) = self.nodes.get_mut(at)
        {
            let count = (node.count - inside).min(left);
            let before = node.items.bytes().len();
            self.entry_bytes -= node.cut(inside, count);
            self.packed_bytes -= before - node.items.bytes().len();
            if node.count == 0 {
                empty = if empty.is_empty() { at..at + 1 } else { empty.start..at + 1 };
            }
            left -= count;
            self.len -= count;
            (at, inside) = (at + 1, 0);
        }
        self.nodes.remove_range(empty);
        self.join(first);
    }

    /// Removes the elements at `indexes`, which must be ascending.
    pub(super) fn remove_all(&mut self, indexes: &[usize]) {
        let (Some(first), Some(last)) = (indexes.first(), indexes.last()) else { return };
        let (Some((from, inside)), Some((to, _))) = (self.locate(*first), self.locate(*last)) else { return };
        let is_single = indexes.len() == 1;
        let mut indexes = indexes.iter().copied().peekable();
        let mut index = first - inside;
        // The nodes from `from` up to `kept` are done.
        let mut kept = from;
        for at in from..=to {
            let mut node = std::mem::take(&mut self.nodes[at]);
            let behind = index + node.count;
            if indexes.peek().is_some_and(|next| *next < behind) {
                let before = (node.count, node.items.bytes().len());
                // One element is cut without decoding the others.
                self.entry_bytes -= if is_single {
                    node.cut(inside, 1)
                } else {
                    node.cut_if(|inside| indexes.next_if_eq(&(index + inside)).is_some())
                };
                self.len -= before.0 - node.count;
                self.packed_bytes -= before.1 - node.items.bytes().len();
            }
            index = behind;
            match kept.checked_sub(1).map(|previous| &mut self.nodes[previous]) {
                _ if node.count == 0 => {}
                Some(previous) if previous.fits_with(&node) => *previous = previous.joined(&node).into(),
                _ => {
                    self.nodes[kept] = node;
                    kept += 1;
                }
            }
        }
        self.nodes.remove_range(kept..to + 1);
    }

    /// Whether the cached counts and sizes match the nodes.
    #[cfg(test)]
    pub(super) fn is_counted(&self) -> bool {
        let sum = |of: fn(&ChainNode) -> usize| self.nodes.iter().map(|node| of(node)).sum::<usize>();
        self.len == sum(|node| node.items.count())
            && self.len == sum(|node| node.count)
            && self.packed_bytes == sum(|node| node.items.bytes().len())
            && self.entry_bytes == sum(|node| node.items.items().map(listpack_entry_bytes).sum())
    }

    /// Splits a node if it exceeds the size limit.
    fn split(&mut self, at: usize) {
        let Some(node) = self.nodes.get_mut(at) else { return };
        if node.items.bytes().len() <= NODE_BYTES_MAX || node.count == 1 {
            return;
        }
        let mut parts = Vec::new();
        let mut items = node.items.items();
        let part = |bytes: Range<usize>, count| ChainNode {
            items: Packed::from_bytes(&node.items.bytes()[bytes]),
            count,
        };
        let mut start = 0;
        let mut end = 0;
        let mut count = 0;
        while items.next().is_some() {
            if count > 0 && items.position() - start > NODE_BYTES_MAX * 3 / 4 {
                parts.push(part(start..end, count));
                (start, count) = (end, 0);
            }
            (end, count) = (items.position(), count + 1);
        }
        parts.push(part(start..end, count));
        self.nodes.remove(at);
        for (offset, part) in parts.into_iter().enumerate() {
            self.nodes.insert(at + offset, part.into());
        }
    }

    /// Merges a node with its next and its previous neighbour, in each case if the pair fits in half of the size
    /// limit.
    fn join(&mut self, at: usize) {
        for at in [at, at.wrapping_sub(1)] {
            let (Some(left), Some(right)) = (self.nodes.get(at), self.nodes.get(at.wrapping_add(1))) else {
                continue;
            };
            if !left.fits_with(right) {
                continue;
            }
            self.nodes[at] = left.joined(right).into();
            self.nodes.remove(at + 1);
        }
    }
}

impl ChainNode {
    /// Whether both nodes together take at most half of the size limit.
    fn fits_with(&self, next: &ChainNode) -> bool {
        self.items.bytes().len() + next.items.bytes().len() <= NODE_BYTES_MAX / 2
    }

    fn joined(&self, next: &ChainNode) -> ChainNode {
        let items = Packed::from_bytes([self.items.bytes(), next.items.bytes()].concat());
        ChainNode { items, count: self.count + next.count }
    }

    /// Removes the elements for whose index `goes` is true, in one pass. Returns the bytes that they would take in a
    /// Redis listpack.
    fn cut_if(&mut self, mut goes: impl FnMut(usize) -> bool) -> usize {
        let mut index = 0;
        let mut bytes = 0;
        self.items.retain(|items| {
            let item = items.next();
            let gone = if item.is_some() && goes(index) { item } else { None };
            index += 1;
            bytes += gone.map_or(0, listpack_entry_bytes);
            self.count -= usize::from(gone.is_some());
            gone.is_none()
        });
        bytes
    }

    /// Removes `count` elements starting at `index`, and returns the bytes that they would take in a Redis listpack.
    fn cut(&mut self, index: usize, count: usize) -> usize {
        let position = self.items.position(index);
        let bytes = self.items.items_from(position).take(count).map(listpack_entry_bytes).sum();
        self.items.remove(position, count);
        self.count -= count;
        bytes
    }
}
