//! Bounds the memory of an engine that is no replica, such as that of a replay, with a tree that no snapshot names.

use std::{io, sync::Arc};

use meridian_topology::{RowChange, Rows};

use super::{View, unless_unreadable, write_rows};
use crate::{keyspace::Store, snapshot::CorruptSnapshot};

/// Commits rows to a scratch tree, and returns the view that has them. The first call has no rows, and creates the tree.
pub type ScratchCommit = Box<dyn FnMut(Vec<RowChange>) -> io::Result<Arc<dyn Rows>> + Send + Sync>;

/// A limit for the memory of one engine's keys, and the tree for the others.
#[derive(derive_more::Debug)]
#[debug("Overflow({bytes_max})")]
pub struct Overflow {
    bytes_max: usize,
    commit: ScratchCommit,
    checkpoints: u64,
}

impl Overflow {
    /// The keys and their copies on the way into the tree take about `bytes_max` together.
    pub fn new(bytes_max: usize, commit: ScratchCommit) -> Overflow {
        Overflow { bytes_max, commit, checkpoints: 0 }
    }

    pub(crate) fn relieve(&mut self, store: &mut Store) -> io::Result<()> {
        // The first checkpoint commits as it goes, while the later ones hold a copy of all that has changed.
        let bytes_max = if store.is_spilled() { self.bytes_max / 3 } else { self.bytes_max };
        if store.cache_use().resident <= bytes_max {
            return Ok(());
        }
        if !store.is_spilled() {
            store.spill_to(View::new((self.commit)(Vec::new())?));
        }
        self.checkpoints += 1;
        write_rows(store, self.checkpoints << u32::BITS, &mut self.commit)?;
        let trimmed = unless_unreadable(|| store.trim_cache(0, usize::MAX, 0));
        drop(store.shared.lazy_free.take());
        trimmed.ok_or_else(|| io::Error::other(CorruptSnapshot::Unreadable))
    }
}
