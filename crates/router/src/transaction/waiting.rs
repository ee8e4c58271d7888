//! Waits for an element on behalf of a blocking command whose keys are on several shards.
//!
//! The waiters at the shards take nothing. When one of them replies, the client runs its command again as a transaction. The
//! clients of a process that wait for the same keys take turns, so that one element does not wake them all.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_command::{
    EngineCommand, Flags, Group, ReplyError,
    wire::{Head, Record},
};
use meridian_topology::DatabaseId;

use super::{Turn, Veto, attempt::error_in, internal, record};
use crate::{Link, Router, ShardCall, link::parked_origin};

/// Whether a command can block on the keys of several shards. Those of streams cannot.
pub fn blocks_over_shards(command: EngineCommand) -> bool {
    command.spec().flags.contains(Flags::BLOCKING) && command.spec().group != Group::Stream
}

/// Whether a reply is nil, in either protocol.
pub(super) fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// The `TX-WAIT` for some of a command's keys.
fn wait_record(call: &Record<'_>, keys: &[&[u8]]) -> Vec<u8> {
    let kind: &[u8] = if call.head.command.spec().group == Group::SortedSet { b"zset" } else { b"list" };
    record(
        Head { db_index: call.head.db_index, ..internal(EngineCommand::TxWait) },
        &[&[kind], keys].concat(),
    )
}

fn awaited_keys<'a>(call: &Record<'a>) -> Vec<&'a [u8]> {
    let mut keys = call.keys();
    if matches!(call.head.command, EngineCommand::Blmove | EngineCommand::Brpoplpush) {
        keys.truncate(1);
    }
    keys
}

impl Router {
    /// Runs a blocking command without blocking. `None` if it has found no element. `veto` is asked before an element is taken,
    /// and its error is then the reply.
    pub async fn try_take(&self, database: DatabaseId, record: &[u8], veto: Veto<'_>) -> Option<Vec<u8>> {
        Some(self.transact_unless(database, record, veto).await).filter(|reply| !is_null(reply))
    }

    /// Waits until a blocking command may find an element, after waiting for its `turn` unless it has it. Dropping the future
    /// ends the wait at the shards.
    ///
    /// # Errors
    /// Fails, with nothing applied, if a shard refuses the wait or does not answer.
    pub async fn await_element(
        &self,
        database: DatabaseId,
        call: &Record<'_>,
        turn: &mut Option<Turn>,
    ) -> Result<(), ReplyError> {
        let keys = awaited_keys(call);
        if turn.is_none() {
            *turn = Some(self.turns.take(database, wait_record(call, &keys), 1).await);
        }
        let table = self.table();
        let mut by_link: BTreeMap<usize, Vec<&[u8]>> = BTreeMap::new();
        for key in keys {
            by_link
                .entry(table.owner_of_key(database, key).ok_or(ReplyError::NO_MAP)?)
                .or_default()
                .push(key);
        }
        let mut waits = FuturesUnordered::new();
        for (link, keys) in by_link {
            let link = table.link(link);
            let wait = ShardCall::encoded(database, true, 1, wait_record(call, &keys)).in_own_lane();
            waits.push(self.wait_at(link, wait.planned_at(table.version_on(database, link.shard()))));
        }
        waits.next().await.unwrap_or(Err(ReplyError::INTERNAL_MALFORMED))
    }

    async fn wait_at(&self, link: &Arc<Link>, wait: ShardCall) -> Result<(), ReplyError> {
        let replies = self.execute(link, wait).await.map_err(|_| ReplyError::NOT_APPLIED_NO_LEADER)?;
        let reply = replies.first()?;
        if let Some((session, sequence)) = parked_origin(reply) {
            // Any end of the wait is a reason to run the command again.
            link.await_reply(0, session, sequence).reply().await;
        }
        error_in(reply).filter(|error| *error != ReplyError::TRANSACTION_MOVED).map_or(Ok(()), Err)
    }
}
