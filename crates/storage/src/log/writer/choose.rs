//! Selects the queued operations for the next batch.

use std::collections::{BTreeSet, VecDeque};

use super::Op;

/// The size limit of a batch in bytes. A single larger append forms a batch of its own.
const BATCH_BYTES: u64 = 4 << 20;

impl Op {
    /// The group within which the operation must keep its order. `None` for `Close`, which is ordered against all
    /// groups.
    fn group(&self) -> Option<u32> {
        match self {
            Op::Append { cell, .. } => Some(cell.id),
            Op::Vote { group, .. }
            | Op::Committed { group, .. }
            | Op::Truncate { group, .. }
            | Op::Purge { group, .. }
            | Op::Remove { group, .. } => Some(*group),
            Op::Close { .. } => None,
        }
    }
}

/// Moves the operations of the next batch into `batch`, preserving each group's order, and returns their size in
/// bytes.
///
/// Operations are normally taken in queue order. But if the previous batch (`last_bytes`) was an oversized append and
/// the next operation is one too, one batch of small operations goes first. A series of large values therefore does
/// not block other groups until all of it is written.
pub(super) fn choose(waiting: &mut VecDeque<Op>, batch: &mut Vec<Op>, last_bytes: u64) -> u64 {
    let is_large = |op: &Op| op.bytes() > BATCH_BYTES;
    if last_bytes > BATCH_BYTES && waiting.front().is_some_and(is_large) {
        let bytes = overtake(waiting, batch);
        if !batch.is_empty() {
            return bytes;
        }
    }
    let mut bytes = 0;
    while let Some(op) = waiting.pop_front() {
        bytes += op.bytes();
        batch.push(op);
        if waiting.front().is_some_and(|next| bytes + next.bytes() > BATCH_BYTES) {
            break;
        }
    }
    bytes
}

/// Takes the operations that fit into one batch and are not behind a waiting operation of their group or a `Close`.
fn overtake(waiting: &mut VecDeque<Op>, batch: &mut Vec<Op>) -> u64 {
    let mut held = BTreeSet::new();
    let mut bytes = 0;
    let mut closing = false;
    for op in std::mem::take(waiting) {
        closing |= op.group().is_none();
        let goes = !closing
            && bytes + op.bytes() <= BATCH_BYTES
            && op.group().is_some_and(|group| !held.contains(&group));
        if goes {
            bytes += op.bytes();
            batch.push(op);
        } else {
            held.extend(op.group());
            waiting.push_back(op);
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn vote(group: u32, size: usize) -> Op {
        Op::Vote { group, vote: Bytes::from(vec![0; size]), done: Box::new(|_| {}) }
    }

    fn groups(ops: &[Op]) -> Vec<Option<u32>> {
        ops.iter().map(Op::group).collect()
    }

    #[test]
    fn small_writes_go_between_large_appends_and_keep_their_order_per_group() {
        const LARGE: usize = 5 << 20;
        let mut waiting: VecDeque<Op> =
            [vote(1, LARGE), vote(2, LARGE), vote(3, 10), vote(2, 10), vote(4, 10), vote(3, 20)].into();
        waiting.push_back(Op::Close { done: Box::new(|_| {}) });
        let mut last_bytes = 0;
        let mut batches = Vec::new();
        while !waiting.is_empty() {
            let mut batch = Vec::new();
            last_bytes = choose(&mut waiting, &mut batch, last_bytes);
            batches.push(groups(&batch));
        }
        let expected = [vec![Some(1)], vec![Some(3), Some(4), Some(3)], vec![Some(2)], vec![Some(2), None]];
        assert_eq!(batches, expected);
    }

    #[test]
    fn a_batch_has_its_limit() {
        let mut waiting: VecDeque<Op> = (0..10).map(|group| vote(group, 1 << 20)).collect();
        let mut batch = Vec::new();
        assert!(choose(&mut waiting, &mut batch, 0) <= BATCH_BYTES);
        assert_eq!((batch.len(), waiting.len()), (3, 7));
    }
}
