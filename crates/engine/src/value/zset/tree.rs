//! Keeps the members of a large sorted set in order: a B-tree whose branches store the entry counts of their subtrees.
//!
//! It stores only scores and member ids. The caller's predicate orders members of equal score.

use std::ops::Range;

use meridian_topology::CopyOnWrite;

/// A member's score and id.
#[derive(Clone, Copy, Debug)]
pub(super) struct TreeEntry {
    pub(super) score: f64,
    pub(super) id: u32,
}

/// A counted B-tree that orders the members of a large sorted set.
#[derive(Clone, Debug)]
pub(super) struct Tree {
    root: TreeNode,
    len: usize,
    /// Bytes of all nodes on the heap.
    heap: usize,
}

/// Its contents are shared copy-on-write with clones of the tree.
#[derive(Clone, Debug)]
enum TreeNode {
    Leaf(CopyOnWrite<Vec<TreeEntry>>),
    Inner(CopyOnWrite<Vec<Branch>>),
}

#[derive(Clone, Debug)]
struct Branch {
    /// The first entry of the subtree.
    first: TreeEntry,
    /// The number of entries in the subtree.
    count: usize,
    node: TreeNode,
}

const LEAF_MAX: usize = 64;
const INNER_MAX: usize = 32;

impl Default for Tree {
    fn default() -> Tree {
        Tree { root: TreeNode::Leaf(CopyOnWrite::default()), len: 0, heap: 0 }
    }
}

impl Tree {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn heap_size(&self) -> usize {
        self.heap
    }

    /// Counts the entries for which `is_before` is true. The predicate must be monotone: true up to some entry, and
    /// false from there on.
    pub(super) fn rank_where(&self, is_before: &impl Fn(&TreeEntry) -> bool) -> usize {
        let mut node = &self.root;
        let mut rank = 0;
        loop {
            match node {
                TreeNode::Leaf(entries) => return rank + entries.partition_point(is_before),
                TreeNode::Inner(branches) => {
                    let at = branch_of(branches, is_before);
                    rank += branches[..at].iter().map(|branch| branch.count).sum::<usize>();
                    node = &branches[at].node;
                }
            }
        }
    }

    /// Inserts an entry after all those for which `is_before` is true.
    pub(super) fn insert(&mut self, entry: TreeEntry, is_before: &impl Fn(&TreeEntry) -> bool) {
        self.len += 1;
        if let Some(right) = self.root.insert(entry, is_before, &mut self.heap) {
            let left = std::mem::replace(&mut self.root, TreeNode::Leaf(CopyOnWrite::default()));
            self.root =
                TreeNode::Inner([left, right].into_iter().filter_map(Branch::of).collect::<Vec<_>>().into());
            self.heap += self.root.own_size();
        }
    }

    /// Removes the entry at `rank`.
    pub(super) fn remove(&mut self, rank: usize) -> Option<TreeEntry> {
        let removed = self.root.remove(rank, &mut self.heap)?;
        self.len -= 1;
        while let TreeNode::Inner(branches) = &self.root
            && branches.len() <= 1
        {
            let below =
                branches.first().map_or(TreeNode::Leaf(CopyOnWrite::default()), |branch| branch.node.clone());
            self.heap -= self.root.own_size();
            self.root = below;
        }
        Some(removed)
    }

    /// Changes the member id of the entry at `rank`.
    pub(super) fn renumber(&mut self, rank: usize, id: u32) {
        self.root.renumber(rank, id, &mut self.heap);
    }

    /// Calls `each` for the entries in a range of ranks, in descending order if `reverse`, until it returns false.
    pub(super) fn visit(&self, range: Range<usize>, reverse: bool, each: &mut impl FnMut(TreeEntry) -> bool) {
        let range = range.start.min(self.len)..range.end.min(self.len);
        if !range.is_empty() {
            self.root.visit(range, reverse, each);
        }
    }
}

/// The index of the branch to descend into: the last one whose first entry satisfies `is_before`, or 0 if there is
/// none.
fn branch_of(branches: &[Branch], is_before: &impl Fn(&TreeEntry) -> bool) -> usize {
    branches.partition_point(|branch| is_before(&branch.first)).saturating_sub(1)
}

impl Branch {
    fn of(node: TreeNode) -> Option<Branch> {
        Some(Branch { first: node.first()?, count: node.count(), node })
    }

    /// Refreshes the cached count and first entry from the node.
    fn note(&mut self) {
        self.count = self.node.count();
        self.first = self.node.first().unwrap_or(self.first);
    }
}

impl TreeNode {
    fn first(&self) -> Option<TreeEntry> {
        match self {
            TreeNode::Leaf(entries) => entries.first().copied(),
            TreeNode::Inner(branches) => branches.first().map(|branch| branch.first),
        }
    }

    /// Unshares a node before a change. The copy may have a different capacity, so `heap` is adjusted.
    fn unshare(&mut self, heap: &mut usize) {
        let before = self.own_size();
        match self {
            TreeNode::Leaf(entries) => _ = entries.as_mut_slice(),
            TreeNode::Inner(branches) => _ = branches.as_mut_slice(),
        }
        *heap = *heap + self.own_size() - before;
    }

    fn count(&self) -> usize {
        match self {
            TreeNode::Leaf(entries) => entries.len(),
            TreeNode::Inner(branches) => branches.iter().map(|branch| branch.count).sum(),
        }
    }

    /// Bytes on the heap, excluding child nodes.
    fn own_size(&self) -> usize {
        match self {
            TreeNode::Leaf(entries) => entries.capacity() * size_of::<TreeEntry>(),
            TreeNode::Inner(branches) => branches.capacity() * size_of::<Branch>(),
        }
    }

    /// Inserts an entry, and updates `heap`. If the node splits, returns its new right sibling.
    fn insert(
        &mut self,
        entry: TreeEntry,
        is_before: &impl Fn(&TreeEntry) -> bool,
        heap: &mut usize,
    ) -> Option<TreeNode> {
        self.unshare(heap);
        let before = self.own_size();
        let right = match self {
            TreeNode::Leaf(entries) => {
                let entries = &mut **entries;
                let at = entries.partition_point(is_before);
                entries.insert(at, entry);
                (entries.len() > LEAF_MAX).then(|| {
                    // An append is usually followed by more appends, so the left node is kept nearly full.
                    let middle = if at + 1 == entries.len() { LEAF_MAX * 7 / 8 } else { LEAF_MAX / 2 };
                    let right = entries.split_off(middle);
                    entries.shrink_to(LEAF_MAX);
                    TreeNode::Leaf(right.into())
                })
            }
            TreeNode::Inner(branches) => {
                let branches = &mut **branches;
                let at = branch_of(branches, is_before);
                let branch = &mut branches[at];
                let right = branch.node.insert(entry, is_before, heap);
                branch.note();
                if let Some(right) = right.and_then(Branch::of) {
                    branches.insert(at + 1, right);
                }
                (branches.len() > INNER_MAX)
                    .then(|| TreeNode::Inner(branches.split_off(INNER_MAX / 2).into()))
            }
        };
        *heap = *heap - before + self.own_size() + right.as_ref().map_or(0, TreeNode::own_size);
        right
    }

    fn remove(&mut self, mut rank: usize, heap: &mut usize) -> Option<TreeEntry> {
        self.unshare(heap);
        match self {
            TreeNode::Leaf(entries) => (rank < entries.len()).then(|| entries.remove(rank)),
            TreeNode::Inner(branches) => {
                let branches = &mut **branches;
                let mut at = 0;
                while rank >= branches.get(at)?.count {
                    rank -= branches[at].count;
                    at += 1;
                }
                let branch = &mut branches[at];
                let removed = branch.node.remove(rank, heap)?;
                branch.count -= 1;
                if branch.count == 0 {
                    *heap -= branches.remove(at).node.own_size();
                } else {
                    branch.note();
                    join(branches, at, heap);
                }
                Some(removed)
            }
        }
    }

    fn renumber(&mut self, mut rank: usize, id: u32, heap: &mut usize) {
        self.unshare(heap);
        match self {
            TreeNode::Leaf(entries) => entries[rank].id = id,
            TreeNode::Inner(branches) => {
                for branch in branches.iter_mut() {
                    if rank < branch.count {
                        branch.node.renumber(rank, id, heap);
                        branch.note();
                        return;
                    }
                    rank -= branch.count;
                }
            }
        }
    }

    fn visit(&self, range: Range<usize>, reverse: bool, each: &mut impl FnMut(TreeEntry) -> bool) -> bool {
        match self {
            TreeNode::Leaf(entries) => {
                let mut entries = entries[range].iter().copied();
                if reverse { entries.rev().all(each) } else { entries.all(each) }
            }
            TreeNode::Inner(branches) => {
                let mut before = 0;
                let mut parts = Vec::new();
                for branch in branches.iter() {
                    let start = range.start.saturating_sub(before).min(branch.count);
                    let end = range.end.saturating_sub(before).min(branch.count);
                    if start < end {
                        parts.push((&branch.node, start..end));
                    }
                    before += branch.count;
                    if before >= range.end {
                        break;
                    }
                }
                if reverse {
                    parts.reverse();
                }
                parts.into_iter().all(|(node, part)| node.visit(part, reverse, each))
            }
        }
    }
}

/// Merges a branch with a neighbour if together they fill at most half a node.
fn join(branches: &mut Vec<Branch>, at: usize, heap: &mut usize) {
    let at = if at + 1 < branches.len() { at } else { at.saturating_sub(1) };
    let Some([left, right]) = branches.get_mut(at..at + 2) else { return };
    let before = left.node.own_size() + right.node.own_size();
    match (&mut left.node, &mut right.node) {
        (TreeNode::Leaf(left), TreeNode::Leaf(right)) if left.len() + right.len() <= LEAF_MAX / 2 => {
            left.append(right)
        }
        (TreeNode::Inner(left), TreeNode::Inner(right)) if left.len() + right.len() <= INNER_MAX / 2 => {
            left.append(right)
        }
        _ => return,
    }
    branches[at].note();
    branches.remove(at + 1);
    *heap = *heap - before + branches[at].node.own_size();
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn heap(node: &TreeNode) -> usize {
        let below = match node {
            TreeNode::Leaf(_) => 0,
            TreeNode::Inner(branches) => branches.iter().map(|branch| heap(&branch.node)).sum(),
        };
        node.own_size() + below
    }

    proptest! {
        #[test]
        fn a_tree_is_a_sorted_list_and_knows_its_size(
            steps in prop::collection::vec((0_u8..9, any::<prop::sample::Index>(), 0_u32..200), 1..2000),
        ) {
            let mut tree = Tree::default();
            let mut model = Vec::<(u32, u32)>::new();
            for (number, (what, at, score)) in steps.into_iter().enumerate() {
                let id = number as u32;
                let _clone = (number % 3 == 0).then(|| tree.clone());
                match what {
                    0..=4 => {
                        let at = model.partition_point(|(other, _)| *other <= score);
                        model.insert(at, (score, id));
                        tree.insert(
                            TreeEntry { score: f64::from(score), id },
                            &|entry| entry.score <= f64::from(score),
                        );
                    }
                    5..=7 if !model.is_empty() => {
                        let rank = at.index(model.len());
                        let removed = tree.remove(rank).map(|entry| entry.id);
                        prop_assert_eq!(removed, Some(model.remove(rank).1));
                    }
                    8 if !model.is_empty() => {
                        let rank = at.index(model.len());
                        model[rank].1 = id;
                        tree.renumber(rank, id);
                    }
                    _ => {}
                }
                prop_assert_eq!(tree.heap_size(), heap(&tree.root));
            }
            let mut ids = Vec::new();
            tree.visit(0..usize::MAX, false, &mut |entry| {
                ids.push(entry.id);
                true
            });
            prop_assert_eq!(ids, model.iter().map(|(_, id)| *id).collect::<Vec<_>>());
        }
    }
}
