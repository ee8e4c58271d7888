//! Exports a database's keys from one shard, as of an instant at which writes were paused in all of the database's
//! shards. A database on one shard needs no pause.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use meridian_engine::{CorruptSnapshot, Engine, ExportChunk, ExportHandle, Verdict};
use meridian_topology::{DatabaseId, SLOT_COUNT, Slot, SlotRange};

use super::{Shard, ShardState, proposer::WriteHoldGuard};

/// The longest that writes are paused while the exports of all shards start. Starting takes one log entry plus the
/// round trip to the shards.
const WRITE_HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// Why an export failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExportError {
    #[error("this node does not lead the shard")]
    NotLeader,
    #[error("the slots have migrated, or another export has just started")]
    Again,
    #[error("a restore is loading it")]
    Closed,
    #[error("timed out waiting for the other shards")]
    TooLate,
    #[error("the shard's leader has changed")]
    Lost,
    #[error("its keys were written faster than the copy was read")]
    TooSlow,
    #[error("the node's disk is nearly full or has failed, or its replica was replaced")]
    ViewLost,
    #[error("this version cannot read its own export")]
    Unreadable,
}

/// The part of a database that a shard has as of a slot version.
#[derive(Debug)]
pub(crate) struct CopyScope {
    pub(crate) database: DatabaseId,
    pub(crate) slot_version: u64,
    pub(crate) slots: Vec<SlotRange>,
}

impl Shard {
    /// The positions at which these exports would begin; `None` for each that would be refused. They include every
    /// acknowledged write.
    ///
    /// # Errors
    /// If this node does not hold the shard's lease.
    pub(crate) fn copy_positions(
        &self,
        copies: &[CopyScope],
    ) -> Result<Vec<Option<ExportHandle>>, ExportError> {
        let positions = self.group.can_read().then(|| self.state.copy_positions(copies));
        if self.group.can_read() {
            positions.ok_or(ExportError::NotLeader)
        } else {
            Err(ExportError::NotLeader)
        }
    }
}

/// An export in progress. While it lasts, the shard retains the old values of overwritten keys.
#[derive(Debug)]
pub(crate) struct Export {
    shard: Arc<Shard>,
    database: DatabaseId,
    slot_version: u64,
    copying: ExportHandle,
    /// The chunk that is being encoded.
    part: Option<ExportChunk>,
    slots: BTreeSet<Slot>,
    /// The term in which this node leads. A deposed leader may restore a snapshot, which discards the export's state.
    term: u64,
    /// Pauses writes until it is released. `None` if the shard has the whole database.
    held: Option<WriteHoldGuard>,
}

impl Export {
    /// Pauses writes and starts the export. `slots` are the shard's slots as of `slot_version`. The export
    /// fails once the shard retains more than `retained_bytes_max` for it.
    pub(crate) async fn begin(
        shard: Arc<Shard>,
        database: DatabaseId,
        slot_version: u64,
        slots: BTreeSet<Slot>,
        retained_bytes_max: usize,
    ) -> Result<Export, ExportError> {
        if !shard.group.can_read() || shard.confirm_lease().await.is_err() {
            return Err(ExportError::NotLeader);
        }
        let term = shard.leadership.borrow().term;
        // Without a hold, the copy is a read under the lease, which `release` checks again.
        let mut held = None;
        if slots.len() < usize::from(SLOT_COUNT) {
            let (hold, begun) = shard.proposer.hold(WRITE_HOLD_TIMEOUT).ok_or(ExportError::Again)?;
            if !begun.await.unwrap_or(false) {
                return Err(ExportError::NotLeader);
            }
            held = Some(hold);
        }
        let copying = shard.state.begin_copy(database, slot_version, &slots, retained_bytes_max);
        let copying = copying.ok_or_else(|| match shard.fence(database, &[]) {
            Some(fence) if fence.is_closed() => ExportError::Closed,
            _ => ExportError::Again,
        })?;
        Ok(Export { shard, database, slot_version, copying, part: None, slots, term, held })
    }

    /// The point in the log that the export reflects.
    pub(crate) fn position(&self) -> &ExportHandle {
        &self.copying
    }

    /// The result of the shard's consistency checks.
    pub(crate) fn verdict(&self) -> Verdict {
        self.shard.verdict()
    }

    /// Takes the source code of the database's function libraries.
    pub(crate) fn take_libraries(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.copying.libraries)
    }

    /// The lowest RDB version that can hold the keys.
    pub(crate) fn rdb_version(&self) -> u16 {
        self.copying.rdb_version
    }

    /// Resumes writes. Call it once the exports of all shards have started.
    ///
    /// # Errors
    /// If a write may have happened, or slots have left, since this export started.
    pub(crate) fn release(&mut self) -> Result<(), ExportError> {
        // A slot move passes the hold. Other shards may then have been copied after writes to those slots at their target.
        let has_moved = |engine: &Engine| {
            engine.redirect_target(self.database, self.slot_version, &[]).is_some()
                || self.slots.iter().any(|slot| !engine.serves(self.database, *slot))
        };
        let was_held = self.held.take().map(|held| held.release());
        if was_held.is_some() && self.shard.state.with_engine(has_moved) {
            return Err(ExportError::Again);
        }
        // While this node holds its lease, no other leader can have accepted writes.
        let leads = self.shard.group.can_read();
        if was_held != Some(false) && leads { Ok(()) } else { Err(ExportError::TooLate) }
    }

    /// Verifies that everything read so far, including the end of the data, belongs to this export.
    ///
    /// # Errors
    /// If this node has lost the leadership since the start, even if it has regained it.
    pub(crate) fn check(&self) -> Result<(), ExportError> {
        let now = *self.shard.leadership.borrow();
        let leads = now.leader == Some(self.shard.node) && now.term == self.term;
        if leads { Ok(()) } else { Err(ExportError::Lost) }
    }

    /// Whether the reader should leave the CPU to clients for a while. Only scheduled backups and clients' snapshots have a
    /// limit, and they hurry once writes use it up.
    pub(crate) fn may_rest(&self) -> bool {
        self.part.as_ref().is_some_and(|part| part.has_headroom)
    }

    /// The next bytes in RDB format, and the number of keys that start in them. `None` at the end.
    ///
    /// # Errors
    /// If the replica has restored a snapshot, the export has exceeded its limit, or this build cannot read its own
    /// encoding.
    pub(crate) fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, ExportError> {
        match next_items(&self.shard.state, &self.copying, &mut self.part, &self.slots) {
            // A leader restores no snapshot.
            Err(ExportError::Lost) if self.check().is_ok() => Err(ExportError::TooSlow),
            next => next,
        }
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.shard.state.end_copy(self.copying.number);
    }
}

/// A point-in-time export of this replica's keys, whether or not it leads or serves their slots.
#[derive(Debug)]
pub(crate) struct ReplicaExport {
    state: Arc<ShardState>,
    copying: ExportHandle,
    part: Option<ExportChunk>,
    slots: BTreeSet<Slot>,
}

impl ReplicaExport {
    pub(crate) fn begin(
        state: Arc<ShardState>,
        database: DatabaseId,
        slots: BTreeSet<Slot>,
    ) -> Result<ReplicaExport, ExportError> {
        let copying = state.begin_export(database).ok_or(ExportError::Again)?;
        Ok(ReplicaExport { state, copying, part: None, slots })
    }

    /// The lowest RDB version that can hold the keys.
    pub(crate) fn rdb_version(&self) -> u16 {
        self.copying.rdb_version
    }

    /// As [`Export::next`].
    pub(crate) fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, ExportError> {
        next_items(&self.state, &self.copying, &mut self.part, &self.slots)
    }
}

impl Drop for ReplicaExport {
    fn drop(&mut self) {
        self.state.end_copy(self.copying.number);
    }
}

fn next_items(
    state: &ShardState,
    copying: &ExportHandle,
    part: &mut Option<ExportChunk>,
    slots: &BTreeSet<Slot>,
) -> Result<Option<(Vec<u8>, u64)>, ExportError> {
    loop {
        if let Some(items) = part.as_mut().and_then(|part| part.next_items(slots)) {
            return items.map(Some).map_err(|error| match error {
                CorruptSnapshot::Incomplete | CorruptSnapshot::Unreadable => ExportError::ViewLost,
                _ => ExportError::Unreadable,
            });
        }
        *part = state.copied(copying).map_err(|_| ExportError::Lost)?;
        if part.is_none() {
            return Ok(None);
        }
    }
}
