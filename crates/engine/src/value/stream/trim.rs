//! Removal of stream entries: deleting single entries, and trimming the oldest ones.

use super::{Stream, StreamId, node::StreamNode};
use crate::budget::tally;

/// How a removal treats the groups' references to an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum References {
    /// `KEEPREF`: the entry is removed, but stays in the groups' pending entries.
    #[default]
    Keep,
    /// `DELREF`: the entry is also removed from the groups' pending entries.
    Delete,
    /// `ACKED`: the entry is removed only if all groups have read and acknowledged it.
    Acked,
}

/// The result of an attempt to remove an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// No entry has that id.
    Absent,
    Removed,
    /// The entry was kept, because a group has not yet read or acknowledged it.
    Needed,
}

/// The threshold of a trim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrimBy {
    /// `MAXLEN`: keep only this many of the newest entries.
    Length(u64),
    /// `MINID`: remove all entries with lower ids.
    Id(StreamId),
}

/// The parameters of a trim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    pub(crate) by: TrimBy,
    /// Remove only whole nodes.
    pub(crate) is_approximate: bool,
    /// The maximum number of entries to remove; 0 for no limit.
    pub(crate) limit: u64,
    pub(crate) references: References,
}

/// The outcome of a trim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trimmed {
    pub(crate) count: usize,
    /// With [`References::Acked`], the last entry that was removed. All earlier ones that are left are needed.
    pub(crate) last: Option<StreamId>,
}

impl Stream {
    /// Removes one entry as XDEL does, and updates the largest deleted id.
    ///
    /// References are handled even if the entry does not exist, because an entry that is already gone may still be
    /// pending.
    pub(crate) fn remove(&mut self, id: StreamId, references: References) -> Removal {
        if !self.release(id, references) {
            return Removal::Needed;
        }
        let index = self.node_from(id);
        let found = self.nodes.get(index).and_then(|node| {
            let found = node.iter().take_while(|found| found.id <= id).find(|found| found.id == id)?;
            (!found.is_deleted).then_some(found.at)
        });
        let Some(at) = found else { return Removal::Absent };
        self.nodes[index].delete(at);
        if self.nodes[index].live == 0 {
            self.drop_node(index);
        }
        self.length -= 1;
        self.max_deleted_id = self.max_deleted_id.max(id);
        if self.first_id == id || self.length == 0 {
            self.find_first();
        }
        Removal::Removed
    }

    /// Removes the oldest entries.
    pub(crate) fn trim(&mut self, trim: Trim) -> Trimmed {
        // When trimming by length, the excess is fixed up front. Entries that are kept because a group needs them
        // count as removed.
        let mut excess = match trim.by {
            TrimBy::Length(length) => {
                self.length.saturating_sub(usize::try_from(length).unwrap_or(usize::MAX))
            }
            TrimBy::Id(_) => usize::MAX,
        };
        let mut removed = 0;
        let mut last = None;
        let mut index = 0;
        while let Some(node) = self.nodes.get(index) {
            let live = node.live;
            let over_limit = trim.limit > 0 && (removed + live) as u64 > trim.limit;
            if excess == 0 || over_limit {
                break;
            }
            let whole = match trim.by {
                TrimBy::Length(_) => live <= excess,
                TrimBy::Id(id) => node.last < id,
            };
            if whole && trim.references == References::Keep {
                self.drop_node(index);
                (removed, excess) = (removed + live, excess.saturating_sub(live));
                continue;
            }
            if !whole && trim.is_approximate {
                break;
            }
            let gone = self.trim_node(index, trim, excess);
            (removed, excess, last) = (removed + gone.count, excess.saturating_sub(live), gone.last.or(last));
            // The node's remaining entries may all have been deleted earlier.
            let is_empty = self.nodes.get(index).is_some_and(|node| node.live == 0);
            if is_empty {
                self.drop_node(index);
            }
            if !whole {
                break;
            }
            index += usize::from(!is_empty);
        }
        if removed > 0 {
            self.length -= removed;
            self.find_first();
        }
        Trimmed { count: removed, last }
    }

    /// Estimates the units of work to remove or acknowledge these entries one by one.
    pub(crate) fn price_of_removing(&self, ids: &[StreamId], references: References) -> usize {
        ids.iter().map(|id| self.node_bytes_at(*id) / 8 + self.price_of_releasing(references)).sum()
    }

    /// Estimates the units of work of a trim.
    pub(crate) fn price_of_trim(&self, trim: Trim) -> usize {
        let entries = match trim.by {
            TrimBy::Length(length) => {
                self.length.saturating_sub(usize::try_from(length).unwrap_or(usize::MAX))
            }
            TrimBy::Id(id) if trim.references == References::Keep => {
                (self.node_from(id) + 1) * self.length.div_ceil(self.nodes.len().max(1))
            }
            TrimBy::Id(id) => {
                // Each node has an entry, so a limit on the removed entries also limits the nodes.
                let is_limited = trim.references == References::Delete && trim.limit > 0;
                let most = if is_limited { trim.limit as usize } else { usize::MAX };
                let nodes = self.nodes.iter().take(most.min(self.node_from(id) + 1));
                nodes.inspect(|_| tally::charge(1)).map(|node| node.live).sum()
            }
        };
        match trim.references {
            References::Keep => entries / 8,
            // Entries that a group still needs do not count towards the limit.
            References::Delete if trim.limit > 0 => {
                entries.min(trim.limit as usize).saturating_mul(self.price_of_releasing(trim.references))
            }
            _ => entries.saturating_mul(self.price_of_releasing(trim.references)),
        }
    }

    /// Estimates the units of work to handle the groups' references to one entry.
    fn price_of_releasing(&self, references: References) -> usize {
        match references {
            References::Keep => 0,
            References::Acked => 3 + 3 * self.groups.len(),
            References::Delete => 3 + 12 * self.groups.len(),
        }
    }

    /// Deletes up to `excess` of a node's entries that are beyond the threshold, except those that must be kept for a
    /// group.
    fn trim_node(&mut self, index: usize, trim: Trim, excess: usize) -> Trimmed {
        let below = match trim.by {
            TrimBy::Length(_) => StreamId::MAX,
            TrimBy::Id(id) => id,
        };
        let goes = |node: &StreamNode| -> Vec<(usize, StreamId)> {
            let live = node.iter().filter(|found| !found.is_deleted);
            let old = live.take_while(|found| found.id < below || matches!(trim.by, TrimBy::Length(_)));
            old.take(excess).map(|found| (found.at, found.id)).collect()
        };
        let mut removed = Trimmed::default();
        for (at, id) in self.nodes.get(index).map(|node| goes(node)).unwrap_or_default() {
            if self.release(id, trim.references) {
                self.nodes[index].delete(at);
                removed = Trimmed { count: removed.count + 1, last: Some(id) };
            }
        }
        removed
    }

    /// Returns whether an entry may be removed. With `References::Delete`, also removes the groups' references to it.
    fn release(&mut self, id: StreamId, references: References) -> bool {
        match references {
            References::Keep => true,
            References::Acked => !self.is_needed(id),
            References::Delete => {
                self.forget(id);
                true
            }
        }
    }

    /// Whether any group has yet to read or acknowledge the entry.
    pub(crate) fn is_needed(&self, id: StreamId) -> bool {
        self.groups.values().any(|group| group.needs(id))
    }

    /// Removes the entry from the pending entries of all groups.
    pub(crate) fn forget(&mut self, id: StreamId) {
        for (name, group) in &mut self.groups {
            let before = super::Tally::of(name, group);
            group.acknowledge(id);
            self.of_groups.replace(before, super::Tally::of(name, group));
        }
    }

    fn drop_node(&mut self, index: usize) {
        tally::charge(10 + index.min(self.nodes.len() - index) / 32);
        if let Some(node) = self.nodes.remove(index) {
            self.node_bytes -= node.heap_size();
            self.entry_bytes -= node.end();
        }
    }

    pub(super) fn find_first(&mut self) {
        let first = self.range(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id);
        self.first_id = first.unwrap_or(StreamId::MIN);
    }
}
