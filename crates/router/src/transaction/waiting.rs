//! Waits for an element on behalf of a blocking command whose keys are on several shards.
//!
//! The waiters at the shards take nothing. When one of them replies, the client runs its command again. The
//! clients of a process that wait for the same keys take turns, so that one element does not wake them all.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use meridian_command::{
    EngineCommand, Group, ReplyError,
    wire::{Head, Record},
};
use meridian_topology::DatabaseId;

use super::{Sender, Turn, Veto, internal, record, streams};
use crate::{
    DEADLINE_PASSED, Link, Router, ShardCall,
    link::{BlockedReplyFuture, parked_origin},
};

/// How often XREADGROUP with `CLAIM` looks for entries that have become idle, which no write announces.
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a reply is nil, in either protocol.
pub(super) fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// The `TX-WAIT` for the [`awaited_keys`] at these positions.
fn wait_record(call: &Record<'_>, keys: &[&[u8]], positions: &[usize]) -> Vec<u8> {
    let condition =
        streams::wait_condition(call, positions).unwrap_or_else(|| match call.head.command.spec().group {
            Group::SortedSet => b"zset".to_vec(),
            _ if let (EngineCommand::Blmovem, [_, _, _, _, _, selector, count, _]) =
                (call.head.command, call.args().as_slice())
                && selector.eq_ignore_ascii_case(b"EXACTLY") =>
            {
                [&b"elements "[..], count].concat()
            }
            _ => b"list".to_vec(),
        });
    let args: Vec<&[u8]> =
        std::iter::once(&condition[..]).chain(positions.iter().map(|at| keys[*at])).collect();
    record(Head { db_index: call.head.db_index, ..internal(EngineCommand::TxWait) }, &args)
}

fn awaited_keys<'a>(call: &Record<'a>) -> Vec<&'a [u8]> {
    use EngineCommand as C;
    let mut keys = call.keys();
    if matches!(call.head.command, C::Blmove | C::Brpoplpush | C::Blmovem | C::Bzmove) {
        keys.truncate(1);
    }
    keys
}

impl Router {
    /// Runs a blocking command without blocking. `None` if it has found no element. `veto` is asked before an element is taken,
    /// and its error is then the reply.
    pub async fn try_take(&self, from: Sender, record: &[u8], veto: Veto<'_>) -> Option<Vec<u8>> {
        Some(self.transact_unless(from, record, veto).await).filter(|reply| !is_null(reply))
    }

    /// Waits until a blocking command may find an element, after waiting for its `turn` unless it has it. Dropping the future
    /// ends the wait at the shards.
    ///
    /// # Errors
    /// Fails, with nothing applied, if a shard refuses the wait or does not answer.
    pub async fn await_element(
        self: &Arc<Self>,
        database: DatabaseId,
        call: &Record<'_>,
        turn: &mut Option<Turn>,
    ) -> Result<(), ReplyError> {
        let keys = awaited_keys(call);
        // A reader of streams takes nothing from others, and idle entries wake nobody.
        turn.take_if(|turn| !turn.is_held());
        if turn.is_none() && call.head.command != EngineCommand::Xread && !streams::claims(call) {
            // Workers may shuffle their queues.
            let mut all: Vec<usize> = (0..keys.len()).collect();
            all.sort_by_key(|at| keys[*at]);
            *turn = Some(self.turns.take(database, wait_record(call, &keys, &all), 1).await);
            // The last client may have left elements, which a read finds sooner than a wait.
            if call.is_pop() {
                return Ok(());
            }
        }
        let table = self.table();
        let mut by_link: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (at, key) in keys.iter().enumerate() {
            by_link.entry(table.owner_of_key(database, key).ok_or(ReplyError::NO_MAP)?).or_default().push(at);
        }
        let mut waits = FuturesUnordered::new();
        for (link, positions) in by_link {
            let link = table.link(link);
            let wait =
                ShardCall::encoded(database, true, 1, wait_record(call, &keys, &positions)).in_own_lane();
            waits.push(self.wait_at(link, wait.planned_at(table.version_on(database, link.shard()))));
        }
        let first = async { waits.next().await.unwrap_or(Err(ReplyError::INTERNAL_MALFORMED)) };
        if streams::claims(call) {
            tokio::time::timeout(CLAIM_POLL_INTERVAL, first).await.unwrap_or(Ok(()))
        } else {
            first.await
        }
    }

    async fn wait_at(self: &Arc<Self>, link: &Arc<Link>, wait: ShardCall) -> Result<(), ReplyError> {
        // If the caller leaves, the task's result is dropped, which cancels the waiter. An unread reply would leave it at the
        // shard, where it would hold up the clients behind it.
        let parked = tokio::spawn(Arc::clone(self).park(Arc::clone(link), wait)).await;
        if let Some(mut poll) = parked.map_err(|_| DEADLINE_PASSED)?? {
            // Any end of the wait is a reason to run the command again.
            poll.reply().await;
        }
        Ok(())
    }

    /// Sends a `TX-WAIT`. `None` if it has not blocked.
    async fn park(
        self: Arc<Self>,
        link: Arc<Link>,
        wait: ShardCall,
    ) -> Result<Option<BlockedReplyFuture>, ReplyError> {
        let replies = self
            .execute(&link, wait)
            .await
            .map_err(|error| if error.is_not_applied() { error } else { DEADLINE_PASSED })?;
        let reply = replies.first()?;
        ReplyError::from_reply(reply)
            .filter(|error| *error != ReplyError::TRANSACTION_MOVED)
            .map_or(Ok(()), Err)?;
        Ok(parked_origin(reply).map(|(session, sequence)| link.await_reply(0, session, sequence)))
    }
}
