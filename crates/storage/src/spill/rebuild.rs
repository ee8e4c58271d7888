//! Rebuilds a tree, to change its data key or to get rid of dead spaces.
//!
//! Step by step, the live rows are copied into a second tree, which also gets every commit. The checkpoint after the last step
//! commits to that one alone, and so names it. A rebuild that fails or is interrupted begins again.

use std::{collections::BTreeMap, io};

use meridian_topology::{RowChange, RowKey, RowRange, Rows};

use super::{Spill, State, Upkeep};
use crate::tree::Tree;

/// Bytes of rows that one step copies.
const STEP_BYTES: usize = if cfg!(test) { 256 } else { 16 << 20 };
/// The memory of a row on its way, besides its value.
const ROW_BYTES: usize = 96;

pub(super) struct Rebuild {
    tree: Tree,
    /// The next row to copy, in the order of the old tree; `None` once all are copied.
    next: Option<RowKey>,
}

impl Rebuild {
    pub(super) fn name(&self) -> &String {
        &self.tree.name
    }

    pub(super) fn is_complete(&self) -> bool {
        self.next.is_none()
    }

    pub(super) fn into_tree(self) -> Tree {
        self.tree
    }
}

impl State {
    pub(super) fn give_up_rebuild(&mut self) {
        self.rebuild = None;
        self.has_spare_trees = true;
    }
}

/// The rows of live spaces from `from` on, for one step, and the key of the next.
fn next_rows(
    view: &dyn Rows,
    live: &BTreeMap<u64, u64>,
    from: RowKey,
) -> io::Result<(Vec<RowChange>, Option<RowKey>)> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for (&space, _) in live.range(from.space..) {
        let first = if space == from.space { from } else { RowKey { space, ..RowKey::default() } };
        for row in view.range(&first, RowRange::Tree) {
            let (key, value) = row.inspect_err(|error| view.report(error))?;
            if key.space != space {
                break;
            } else if bytes >= STEP_BYTES {
                return Ok((rows, Some(key)));
            }
            bytes += ROW_BYTES + value.len();
            rows.push((key, Some(value)));
        }
    }
    Ok((rows, None))
}

impl Spill {
    /// Passes the rows of a commit to the rebuild, if one is running.
    pub(super) fn commit_to_rebuild(&self, state: &mut State, rows: &[RowChange]) {
        if let Some(Err(error)) = state.rebuild.as_mut().map(|rebuild| rebuild.tree.commit(rows.to_vec())) {
            tracing::warn!(shard = self.group, %error, "the rebuild of the tree has failed, and will begin again");
            state.give_up_rebuild();
        }
    }

    /// Begins a rebuild if one is due, and does its next step.
    pub(super) fn rebuild(&self, state: &mut State) -> io::Result<Upkeep> {
        if state.rebuild.as_ref().is_some_and(|rebuild| !rebuild.tree.has_current_key()) {
            state.give_up_rebuild();
            return Ok(Upkeep::Busy);
        }
        let (Some(tree), Some(live)) = (&mut state.tree, &state.live) else { return Ok(Upkeep::Done) };
        let bytes = tree.bytes()?;
        if state.rebuild.is_none() && tree.has_current_key() && state.dead_bytes <= bytes / 3 {
            return Ok(Upkeep::Done);
        }
        // The copy must leave room for merges, and for the log.
        let live_bytes = bytes.saturating_sub(state.dead_bytes).min(live.values().sum::<u64>() * 2);
        let copied = state.rebuild.as_mut().map_or(Ok(0), |rebuild| rebuild.tree.bytes())?;
        if tree.free_bytes()? < live_bytes.saturating_sub(copied) + live_bytes / 4 {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk has no room to rebuild the tree",
            ));
        }
        let rebuild = match &mut state.rebuild {
            Some(rebuild) => rebuild,
            none => none.insert(Rebuild { tree: self.new_tree()?, next: Some(RowKey::default()) }),
        };
        if rebuild.tree.merge()? {
            return Ok(Upkeep::Busy);
        }
        let Some(from) = rebuild.next else { return Ok(Upkeep::NeedsCheckpoint) };
        let (rows, next) = next_rows(&*tree.view()?, live, from)?;
        rebuild.tree.commit(rows)?;
        rebuild.next = next;
        Ok(Upkeep::Busy)
    }
}
