//! Finds the requests of a batch that a full or closed shard refuses, so that the others can run as one batch without them.

use std::collections::BTreeMap;

use meridian_command::{
    Access, EngineCommand, Flags, ReplyError,
    wire::{Once, Record},
};
use meridian_topology::{DatabaseId, ShardId};

use crate::{RoutingTable, plan::link_of};

/// The states of shards that refuse commands whatever their keys hold.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The `OOM` error of each full shard.
    pub(super) full: BTreeMap<ShardId, ReplyError>,
    /// [`ReplyError::LOADING`] or [`ReplyError::READ_ONLY`], which hold for the whole database.
    pub(super) fence: Option<ReplyError>,
}

impl Refusals {
    /// The states behind the `error` of an attempt that has found these shards `full`. `None` if it has met none.
    pub(super) fn of(error: &ReplyError, full: BTreeMap<ShardId, ReplyError>) -> Option<Refusals> {
        let fence = [ReplyError::LOADING, ReplyError::READ_ONLY].into_iter().find(|fence| fence == error);
        (fence.is_some() || !full.is_empty()).then_some(Refusals { full, fence })
    }

    pub(super) fn extend(&mut self, later: Refusals) {
        self.full.extend(later.full);
        self.fence = later.fence.or(self.fence.take());
    }

    /// The reply to a request that would be refused.
    pub(super) fn error_for(
        &self,
        request: &Record<'_>,
        table: &RoutingTable,
        database: DatabaseId,
    ) -> Option<ReplyError> {
        if let Some(fence) = &self.fence
            && (*fence == ReplyError::LOADING
                || request.inner().any(|call| call.head.command.spec().access == Access::Write))
        {
            return Some(fence.clone());
        }
        // A full shard still replays the reply under an idempotency key, so only it can judge such a request.
        if self.full.is_empty() || Once::of(request).is_some() {
            return None;
        }
        let error = request
            .inner()
            .flat_map(|call| growing_keys(&call, table, database))
            .find_map(|key| self.full.get(&table.link(table.owner_of_key(database, key)?).shard()))?;
        if request.head.command == EngineCommand::ExecuteAll {
            return Some(error.aborting_transaction());
        }
        Some(error.clone())
    }
}

/// The keys of a command whose shards must have free memory.
fn growing_keys<'a>(call: &Record<'a>, table: &RoutingTable, database: DatabaseId) -> Vec<&'a [u8]> {
    use EngineCommand as C;
    match call.head.command {
        // On one shard they add no data.
        C::Rename | C::Renamenx | C::Smove if link_of(call, table, database).is_none() => {
            call.keys().into_iter().skip(1).collect()
        }
        command if command.spec().flags.contains(Flags::DENYOOM) => call.keys(),
        _ => Vec::new(),
    }
}
