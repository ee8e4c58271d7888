//! Gives the engine of a replay a temporary tree for the keys that exceed its memory.

use std::{io, path::PathBuf};

use meridian_engine::Overflow;
use meridian_rt::machine;
use meridian_storage::ScratchTree;

/// The default memory for the keys of a replay, in bytes.
pub fn replay_memory_bytes() -> u64 {
    (1 << 30).min(machine::memory_bytes() / 4)
}

/// Lets keys take about `memory_bytes`. The tree for the others is created within `folder` once it is needed.
pub fn overflow_in(folder: PathBuf, memory_bytes: u64) -> Overflow {
    let mut tree = None;
    let commit = move |rows| {
        let commit = || match &mut tree {
            Some(tree) => ScratchTree::commit(tree, rows),
            None => tree.insert(ScratchTree::create(&folder)?).commit(rows),
        };
        commit().map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", folder.display())))
    };
    Overflow::new(usize::try_from(memory_bytes).unwrap_or(usize::MAX), Box::new(commit))
}
