//! Limits the memory that payloads of written entries occupy, across all groups, by evicting the oldest first.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
};

use super::{LogEntry, group::SharedGroup, record::record_bytes};

struct Cached {
    cell: Arc<SharedGroup>,
    first: u64,
    end: u64,
    bytes: u64,
}

/// The cached payloads in write order. Purged entries count against the limit until they are evicted.
pub(super) struct Cache {
    limit: u64,
    bytes: u64,
    oldest_first: VecDeque<Cached>,
}

impl Cache {
    pub(super) fn new(limit: u64) -> Cache {
        Cache { limit, bytes: 0, oldest_first: VecDeque::new() }
    }

    /// Adds entries that were just written, and evicts the oldest while the cache exceeds its limit.
    pub(super) fn add(&mut self, cell: &Arc<SharedGroup>, entries: &[LogEntry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        if last.index < cell.first_cached.load(Ordering::Relaxed) {
            return cell.memory.lock().forget_payloads(first.index..last.index + 1);
        }
        let bytes = entries.iter().map(|entry| record_bytes(entry.data.len())).sum();
        self.bytes += bytes;
        self.oldest_first.push_back(Cached {
            cell: cell.clone(),
            first: first.index,
            end: last.index + 1,
            bytes,
        });
        while self.bytes > self.limit
            && let Some(cached) = self.oldest_first.pop_front()
        {
            self.bytes -= cached.bytes;
            cached.cell.memory.lock().forget_payloads(cached.first..cached.end);
        }
    }
}
