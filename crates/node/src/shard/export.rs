//! Copies what a database holds in a shard, as of a moment at which nothing was written in its other shards either.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use meridian_engine::{ExportChunk, ExportHandle};
use meridian_topology::{DatabaseId, Slot};

use super::{Shard, proposer::WriteHoldGuard};

/// How long writes wait at most, until the copies of all shards have begun. That takes a write and the way to the shards.
const WRITE_HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// Why no copy was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExportError {
    #[error("this node does not lead the shard")]
    NotLeader,
    #[error("the slots have moved, or another copy has just begun")]
    Again,
    #[error("the other shards took too long")]
    TooLate,
    #[error("the shard has another leader now")]
    Lost,
    #[error("this version cannot read its own copy")]
    Unreadable,
}

/// A copy that was begun. While it lasts, its shard keeps what is overwritten.
#[derive(Debug)]
pub(crate) struct Export {
    shard: Arc<Shard>,
    copying: ExportHandle,
    /// The part whose items are being taken.
    part: Option<ExportChunk>,
    slots: BTreeSet<Slot>,
    /// That in which this node leads. A leader that was succeeded may take over another state, in which there is no such copy.
    term: u64,
    /// Writes wait.
    held: Option<WriteHoldGuard>,
}

impl Export {
    /// Holds writes back, and begins. These are the slots that the shard has by the version of the database's slots.
    pub(crate) async fn begin(
        shard: Arc<Shard>,
        database: DatabaseId,
        slot_version: u64,
        slots: BTreeSet<Slot>,
    ) -> Result<Export, ExportError> {
        if !shard.group.can_read() {
            return Err(ExportError::NotLeader);
        }
        let term = shard.leadership.borrow().term;
        let (held, begun) = shard.proposer.hold(WRITE_HOLD_TIMEOUT).ok_or(ExportError::Again)?;
        if !begun.await.unwrap_or(false) {
            return Err(ExportError::NotLeader);
        }
        let copying = shard.state.begin_copy(database, slot_version, &slots).ok_or(ExportError::Again)?;
        Ok(Export { shard, copying, part: None, slots, term, held: Some(held) })
    }

    /// The texts of the database's libraries of functions.
    pub(crate) fn take_libraries(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.copying.libraries)
    }

    /// The least version of Redis' snapshot files that can hold the keys.
    pub(crate) fn rdb_version(&self) -> u16 {
        self.copying.rdb_version
    }

    /// Lets writes go on, when the copies of all shards have begun.
    ///
    /// # Errors
    /// If something may have been written since this one has.
    pub(crate) fn release(&mut self) -> Result<(), ExportError> {
        let was_held = self.held.take().is_some_and(|held| held.release());
        // Who has its lease still was succeeded by nobody.
        let leads = self.shard.group.can_read();
        if was_held && leads { Ok(()) } else { Err(ExportError::TooLate) }
    }

    /// Whether all that was read is of this copy, its end included.
    ///
    /// # Errors
    /// If this node does not lead any more, or does again.
    pub(crate) fn check(&self) -> Result<(), ExportError> {
        let now = *self.shard.leadership.borrow();
        let leads = now.leader == Some(self.shard.node) && now.term == self.term;
        if leads { Ok(()) } else { Err(ExportError::Lost) }
    }

    /// The next bytes of a snapshot file of Redis, and how many keys begin in them. `None` after the last.
    ///
    /// # Errors
    /// If the replica has taken over another state, or this build does not read what it has written.
    pub(crate) fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, ExportError> {
        next_items(&self.shard, &self.copying, &mut self.part, &self.slots)
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.shard.state.end_copy(self.copying.number);
    }
}

/// Keys of this replica as they were at one moment, whether or not it leads or serves them.
#[derive(Debug)]
pub(crate) struct ReplicaExport {
    shard: Arc<Shard>,
    copying: ExportHandle,
    part: Option<ExportChunk>,
    slots: BTreeSet<Slot>,
}

impl ReplicaExport {
    pub(crate) fn begin(
        shard: Arc<Shard>,
        database: DatabaseId,
        slots: BTreeSet<Slot>,
    ) -> Result<ReplicaExport, ExportError> {
        let copying = shard.state.begin_export(database).ok_or(ExportError::Again)?;
        Ok(ReplicaExport { shard, copying, part: None, slots })
    }

    /// The least version of Redis' snapshot files that can hold the keys.
    pub(crate) fn rdb_version(&self) -> u16 {
        self.copying.rdb_version
    }

    /// As [`Export::next`].
    pub(crate) fn next(&mut self) -> Result<Option<(Vec<u8>, u64)>, ExportError> {
        next_items(&self.shard, &self.copying, &mut self.part, &self.slots)
    }
}

impl Drop for ReplicaExport {
    fn drop(&mut self) {
        self.shard.state.end_copy(self.copying.number);
    }
}

fn next_items(
    shard: &Shard,
    copying: &ExportHandle,
    part: &mut Option<ExportChunk>,
    slots: &BTreeSet<Slot>,
) -> Result<Option<(Vec<u8>, u64)>, ExportError> {
    loop {
        if let Some(items) = part.as_mut().and_then(|part| part.next_items(slots)) {
            return items.map(Some).map_err(|_| ExportError::Unreadable);
        }
        *part = shard.state.copied(copying).map_err(|_| ExportError::Lost)?;
        if part.is_none() {
            return Ok(None);
        }
    }
}
