//! Remembers the keys that reads have brought into the cache, so that those which nobody uses again leave it first.

use std::collections::VecDeque;

use super::KeyLocation;

/// A location as it entered the cache. It may have changed or left since.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admitted {
    pub(super) database: u32,
    pub(super) db_index: u8,
    pub(super) place: KeyLocation,
    /// The last use of its first key, which has a resolution of a second.
    pub(super) used: u32,
    pub(super) bytes: usize,
}

/// The admitted locations, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Probation {
    queue: VecDeque<Admitted>,
    bytes: usize,
}

impl Probation {
    pub(super) fn push(&mut self, admitted: Admitted) {
        self.bytes += admitted.bytes;
        self.queue.push_back(admitted);
    }

    /// Takes the oldest, if all together have more than these bytes.
    pub(super) fn pop_beyond(&mut self, bytes: usize) -> Option<Admitted> {
        let oldest = self.queue.pop_front_if(|_| self.bytes > bytes)?;
        self.bytes -= oldest.bytes;
        Some(oldest)
    }
}
