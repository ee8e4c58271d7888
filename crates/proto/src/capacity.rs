//! Derives the data that a node may hold from its limits.

use crate::admin::{KeyCache, Maxmemory};

impl Maxmemory {
    /// The bytes of data that each node may hold, wherever it lies.
    pub fn data_bytes(self) -> u64 {
        if self.maxdata > 0 { self.maxdata } else { self.bytes }
    }
}

impl KeyCache {
    /// The bytes of data that the node may hold. Without limits, that is its memory until a replica has spilled.
    pub fn data_limit_bytes(&self) -> u64 {
        match self.settings {
            Some(settings) => settings.data_bytes(),
            None if self.spillable_bytes > 0 => self.memory_limit_bytes.max(self.disk_capacity_bytes),
            None => self.memory_limit_bytes,
        }
    }
}
