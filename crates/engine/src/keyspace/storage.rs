//! Tracks a database's disk usage on one replica: its keys in the last snapshot, plus its commands in the log since
//! then.
//!
//! Each replica writes a snapshot when its own log is long, so this is a local measurement, not replicated state.

use std::collections::BTreeMap;

use super::{Database, Store};

/// The disk usage of a database on one replica, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Storage {
    snapshot: u64,
    log: u64,
    /// The part of the log that the snapshot in progress will replace.
    replaced: u64,
}

impl Storage {
    /// Total bytes in the snapshot and the log.
    pub(crate) fn bytes(self) -> u64 {
        self.snapshot + self.log
    }

    /// Adds bytes that were appended to the log.
    pub(crate) fn log(&mut self, bytes: usize) {
        self.log += bytes as u64;
    }

    /// Adds bytes that were read from the snapshot that is being restored.
    pub(crate) fn restore(&mut self, bytes: usize) {
        self.snapshot += bytes as u64;
    }
}

impl Store {
    /// Records how much of the log the snapshot that begins now will replace.
    pub(crate) fn begin_snapshot(&mut self) {
        for Database { storage, .. } in self.databases.values_mut() {
            storage.replaced = storage.log;
        }
    }

    /// Records a completed snapshot, with its size in bytes per database.
    pub(crate) fn end_snapshot(&mut self, bytes: &BTreeMap<u32, u64>) {
        for (id, database) in &mut self.databases {
            let storage = &mut database.storage;
            let before = storage.bytes();
            storage.snapshot = bytes.get(id).copied().unwrap_or_default();
            storage.log -= std::mem::take(&mut storage.replaced);
            if storage.bytes() != before {
                self.used.note(database);
            }
        }
    }
}
