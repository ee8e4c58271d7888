//! Charges the growth of an index to its database as it happens, also in the middle of a document.

use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_engine::{Engine, Marks};
use meridian_rt::clock::Instant;
use meridian_topology::DatabaseId;

use crate::shard::ShardState;

/// Indexes may exceed a memory limit by one part in so many, so that a full database gets them back after a restart.
const OVERDRAFT_SHARE: usize = 4;
/// The indexes of a database grow by at most this before the engine counts it, which takes its write lock.
const UNCOUNTED_BYTES_MAX: usize = 64 << 10;

/// The bytes by which a database's indexes may grow until it or the node is well beyond its memory limit.
pub(super) fn room_of(state: &ShardState, engine: &Engine, database: DatabaseId) -> usize {
    let left =
        |limit: usize, bytes: usize| limit.saturating_add(limit / OVERDRAFT_SHARE).saturating_sub(bytes);
    let own =
        engine.memory_limit_of(database).bytes.map(|limit| left(limit, engine.database_size(database).bytes));
    let shared = state.memory_limit().map(|limit| left(limit, state.memory().node().counted_bytes(limit)));
    own.into_iter().chain(shared).min().unwrap_or(usize::MAX)
}

/// The memory and the time that one slice of indexing takes.
pub(super) struct Account<'a> {
    pub(super) state: &'a ShardState,
    pub(super) database: DatabaseId,
    pub(super) marks: &'a Marks,
    /// The growth of all indexes of the database that the engine has yet to count.
    pub(super) uncounted: &'a AtomicUsize,
    pub(super) room: usize,
    /// The growth and the start of the time that are not charged yet.
    pub(super) grown: usize,
    pub(super) since: Instant,
}

impl Account<'_> {
    /// Returns false if there is no room.
    pub(super) fn grow(&mut self, bytes: usize) -> bool {
        let Some(room) = self.room.checked_sub(bytes) else { return false };
        self.room = room;
        self.grown += bytes;
        if self.grown > UNCOUNTED_BYTES_MAX {
            self.marks.grow(self.grown);
            self.charge();
            self.room = self.state.with_engine(|engine| room_of(self.state, engine, self.database));
        }
        true
    }

    /// Charges the growth and the time so far. The marks must include that growth.
    pub(super) fn charge(&mut self) {
        let grown = std::mem::take(&mut self.grown);
        if self.uncounted.fetch_add(grown, Ordering::Relaxed) + grown > UNCOUNTED_BYTES_MAX {
            self.uncounted.store(0, Ordering::Relaxed);
            self.state.count_indexes(self.database);
        }
        self.state.busy().add_read(self.database, self.since.elapsed());
        self.since = Instant::now();
    }
}
