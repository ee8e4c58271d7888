//! Repeats an EVALSHA whose shard has lost a script that another shard has, as after `SCRIPT FLUSH` and `EVAL` elsewhere.
//!
//! The call is recognized by the shard's exact reply. A script that returns the same error has a report before it, because it
//! must not run twice.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_command::{
    Command, EngineCommand, ReplyError, Route,
    wire::{Record, Records, Replies},
};
use meridian_router::{RoutingTable, ShardCall};

use super::{PartRoute, PendingReply, ReadBatch};
use crate::connection::error_line;

/// Calls that got NOSCRIPT are retried one after the other. If their commits would take longer than this, none is.
const REPETITION_TIME_MAX: Duration = Duration::from_secs(2);

/// Whether any of these concatenated replies may be the shard's `NOSCRIPT` error.
pub(in crate::connection) fn may_be_missing(replies: &[u8]) -> bool {
    let error = ReplyError::NO_SCRIPT;
    replies.windows(error.line().len()).any(|window| window == error.line())
}

/// Whether a script is called by its SHA-1.
pub(super) fn is_by_sha(slot: &PendingReply) -> bool {
    matches!(slot.command, Some(Command::Engine(EngineCommand::Evalsha | EngineCommand::EvalshaRo)))
}

fn sha_of<'a>(call: &'a Record<'_>) -> Option<&'a [u8]> {
    if matches!(call.head.command, EngineCommand::Evalsha | EngineCommand::EvalshaRo) {
        call.args().get(1)
    } else {
        None
    }
}

/// Locates a call that its shard answered with NOSCRIPT, or a read that must be repeated behind it.
#[derive(Clone, Copy, Debug)]
pub(super) struct MissingScript {
    /// The client may have executed a later command that cannot be repeated.
    is_overtaken: bool,
    part: usize,
    /// The index of the call's record within the part.
    record: usize,
    /// The byte range of its reply, including the length prefix.
    start: usize,
    end: usize,
}

impl ReadBatch {
    /// After a NOSCRIPT, the next call of any script checks its shard first.
    #[inline]
    pub(super) fn note_missing_scripts(&self, replies: &[u8]) {
        if self.by_sha.is_some() && may_be_missing(replies) {
            self.db.process.router.forget_scripts(self.db.id);
        }
    }

    /// Finds the calls that were answered with NOSCRIPT. This is rare, since the shard was believed to have the
    /// script.
    pub(super) fn missing_scripts(&self) -> Vec<MissingScript> {
        let results = self.results.lock();
        let mut found = Vec::new();
        for (part, (result, text)) in results.iter().zip(&self.texts).enumerate() {
            let Some(Ok(replies)) = result else { continue };
            let mut start = 0;
            let mut frames = Replies::new(replies);
            for (record, call) in Records::new(text).enumerate() {
                let Some(reply) = frames.next() else { break };
                let end = replies.len() - frames.rest().len();
                let Ok(call) = call else { break };
                let spec = call.head.command.spec();
                let is_early_read = spec.route == Route::Keys
                    && !spec.is_write()
                    && found.last().is_some_and(|last: &MissingScript| !last.is_overtaken);
                if is_early_read
                    || sha_of(&call).is_some() && reply == error_line(ReplyError::NO_SCRIPT.line())
                {
                    found.push(MissingScript { part, record, start, end, is_overtaken: false });
                } else {
                    let earlier = found.iter_mut().rev().take_while(|one| !one.is_overtaken);
                    earlier.for_each(|one| one.is_overtaken = true);
                }
                start = end;
            }
        }
        if !found.is_empty() && !self.output.may_repeat() {
            for one in found.iter_mut() {
                one.is_overtaken = true;
            }
        }
        found
    }

    fn call_of(&self, missing: &MissingScript) -> Option<Record<'_>> {
        Records::new(&self.texts[missing.part]).nth(missing.record)?.ok()
    }

    /// The calls whose scripts some shard has, and the reads behind them.
    async fn worth_repeating(&self, table: &RoutingTable, all: Vec<MissingScript>) -> Vec<MissingScript> {
        let mut is_cached = BTreeMap::new();
        let mut kept = Vec::new();
        for missing in all {
            let Some(sha) = self.call_of(&missing).and_then(|call| sha_of(&call).map(<[u8]>::to_vec)) else {
                if !kept.is_empty() {
                    kept.push(missing);
                }
                continue;
            };
            if !is_cached.contains_key(&sha) {
                // After an error, the client gets the NOSCRIPT, and sends the script.
                let found = self.db.process.router.find_script(table, self.db.id, &sha).await;
                is_cached.insert(sha.clone(), matches!(found, Ok(Some(_))));
            }
            if is_cached[&sha] {
                kept.push(missing);
            }
        }
        let count = kept.iter().filter(|missing| !missing.is_overtaken).count() as u32;
        if table.write_time(self.db.id) * count > REPETITION_TIME_MAX {
            for missing in kept.iter_mut() {
                missing.is_overtaken = true;
            }
        }
        kept
    }

    /// Copies a script to its shard, and returns the reply to another call. `None` if that call would be out of order.
    async fn retry_script(&self, table: &Arc<RoutingTable>, missing: &MissingScript) -> Option<Vec<u8>> {
        let call = self.call_of(missing)?;
        let PartRoute { link, logged, .. } = self.parts[missing.part];
        let database = self.db.id;
        let link = if call.manner.is_trial {
            meridian_router::host_link(table, database, &call).unwrap_or(link)
        } else {
            link
        };
        let router = &self.db.process.router;
        if router.provide_scripts(table, database, &[(link, call.bytes)]).await.is_err()
            || missing.is_overtaken
        {
            return None;
        }
        let reply = if call.manner.is_trial {
            router.transact((database, self.client.id), call.bytes).await
        } else {
            let link = table.link(link);
            let again =
                ShardCall::encoded(database, logged, 1, call.bytes.to_vec()).for_client(self.client.id);
            let replies =
                router.execute(link, again.planned_at(table.version_on(database, link.shard()))).await;
            replies
                .and_then(|replies| replies.first().map(<[u8]>::to_vec))
                .unwrap_or_else(|error| error_line(error.line()))
        };
        if let Some(seen) = &self.seen {
            seen.positions.lock().note_all_replies(&self.db, table);
        }
        Some(reply)
    }

    /// Retries the calls whose scripts can be copied from other shards.
    pub(super) async fn retry_scripts(self: Arc<Self>, table: Arc<RoutingTable>, all: Vec<MissingScript>) {
        let mut retried = Vec::new();
        let all = meridian_router::with_deadline(self.deadline(), self.worth_repeating(&table, all)).await;
        for missing in all {
            let reply =
                meridian_router::with_deadline(self.deadline(), self.retry_script(&table, &missing)).await;
            retried.extend(reply.map(|reply| (missing, reply)));
        }
        // Go backwards, so that the offsets of earlier replies stay valid.
        for (missing, reply) in retried.into_iter().rev() {
            let mut results = self.results.lock();
            if let Some(Ok(replies)) = &mut results[missing.part] {
                let mut frames = replies[..missing.start].to_vec();
                Replies::put(&mut frames, &reply);
                frames.extend_from_slice(&replies[missing.end..]);
                *replies = Bytes::from(frames);
            }
        }
        self.whole();
    }
}
