//! What a database takes on the disk of one replica: its keys in the last snapshot, and its commands in the log behind that.
//!
//! Each replica writes its snapshots when its own log is long, so this is measured and no part of the replicated state.

use std::collections::BTreeMap;

use super::{Database, Store};

/// The disk usage of a database on one replica.
///
/// All in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Storage {
    snapshot: u64,
    log: u64,
    /// The part of the log that the snapshot under way takes the place of.
    replaced: u64,
}

impl Storage {
    /// What it takes in all.
    pub(crate) fn bytes(self) -> u64 {
        self.snapshot + self.log
    }

    /// The log has grown.
    pub(crate) fn log(&mut self, bytes: usize) {
        self.log += bytes as u64;
    }

    /// The snapshot from which the state is restored has so many bytes more.
    pub(crate) fn restore(&mut self, bytes: usize) {
        self.snapshot += bytes as u64;
    }
}

impl Store {
    /// A snapshot begins.
    pub(crate) fn begin_snapshot(&mut self) {
        for Database { storage, .. } in self.databases.values_mut() {
            storage.replaced = storage.log;
        }
    }

    /// The snapshot is whole, with so many bytes of each database.
    pub(crate) fn end_snapshot(&mut self, bytes: &BTreeMap<u32, u64>) {
        for (id, Database { storage, .. }) in &mut self.databases {
            storage.snapshot = bytes.get(id).copied().unwrap_or_default();
            storage.log -= std::mem::take(&mut storage.replaced);
        }
    }
}
