//! Executes a blocking command whose keys are on several shards: as a transaction, and again whenever one of its keys may have
//! an element. No shard holds anything for the client while it waits, so a wait can end without asking them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use meridian_command::{
    EngineCommand, ReplyError,
    number::{parse_f64, parse_i64},
    wire::{Record, Records, without_key},
};
use meridian_router::with_deadline;
use meridian_rt::clock::Instant;

use super::{
    BlockingCall, Connection, INPUT_ENDED, ROLE_CHANGED, Requests, WaitEnd, WaitOutcome, ending,
    timeout_reply, written,
};
use crate::{clients::UnblockRequest, connection::cross_shard::note_writes};

/// The timeout of a command whose arguments a shard has accepted; `None` for none.
fn timeout_of(call: &Record<'_>) -> Option<Duration> {
    let (words, _) = call.call();
    if let Some(at) = call.head.command.spec().waits_at(&words).last() {
        let timeout_ms = u64::try_from(parse_i64(words.get(*at)?)?).ok()?;
        return (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
    }
    let args = call.args();
    let is_first = matches!(call.head.command, EngineCommand::Blmpop | EngineCommand::Bzmpop);
    let seconds = parse_f64(if is_first { args.iter().next() } else { args.iter().last() }?)?;
    Duration::try_from_secs_f64(seconds).ok().filter(|_| seconds > 0.0)
}

impl Connection {
    /// Waits for a command's reply at its shard, or at several. `None` if the connection closes without one.
    pub(super) async fn wait_anywhere(
        &mut self,
        reader: &mut impl Requests,
        blocking: &BlockingCall,
        started: Instant,
        waited: &mut WaitOutcome,
    ) -> Option<Vec<u8>> {
        if let Some(shard) = &blocking.shard {
            self.session.note_write(shard.link.shard());
            let reply = self.wait_for(reader, blocking, shard, started, waited).await?;
            // A slot move has separated its keys.
            let map = self.db.process.router.map();
            let mode = map
                .databases
                .get(&self.db.id)
                .map(|database| database.limits.cross_shard)
                .unwrap_or_default();
            let may_cross =
                mode.in_format(map.format).has_transactions() && !self.session.listener().is_cluster();
            if !may_cross || reply != written(ReplyError::CROSS_SHARD) {
                return Some(reply);
            }
        }
        Box::pin(self.wait_over_shards(reader, blocking, started, waited)).await
    }

    async fn wait_over_shards(
        &mut self,
        reader: &mut impl Requests,
        blocking: &BlockingCall,
        started: Instant,
        waited: &mut WaitOutcome,
    ) -> Option<Vec<u8>> {
        let db = Arc::clone(&self.db);
        let router = &db.process.router;
        let from = (db.id, self.session.id());
        let resent = waited.resent.take().filter(|_| blocking.head.command == EngineCommand::Xread);
        let sent = without_key(Records::new(resent.as_ref().unwrap_or(&blocking.record)).next()?.ok()?);
        let repeated = match router.repeatable(from, &sent).await {
            Ok(repeated) => repeated,
            Err(reply) => return Some(reply),
        };
        let call = Records::new(&repeated).next()?.ok()?;
        let protocol = blocking.head.protocol;
        let deadline = timeout_of(&call).and_then(|timeout| started.checked_add(timeout));
        note_writes(&mut self.session, &router.table(), &db);
        let mut turn = None;
        loop {
            // A command that has blocked gets a new timeout, because its client has asked to wait.
            let until = if waited.since.is_some() { router.deadline() } else { self.deadline() };
            let own_router = Arc::clone(router);
            let record = repeated.clone();
            let has_left = Arc::new(AtomicBool::new(false));
            let left = Arc::clone(&has_left);
            // Even the first run may wait for locks, and then find an element that was pushed after the disconnect.
            let takes = blocking.head.command != EngineCommand::Xread;
            let veto = move || (takes && left.load(Ordering::Relaxed)).then_some(INPUT_ENDED);
            let taken =
                Box::pin(with_deadline(
                    until,
                    async move { own_router.try_take(from, &record, &veto).await },
                ));
            if let Some(reply) = self.unless_disconnected_noting(reader, taken, Some(&has_left)).await? {
                return Some(reply);
            }
            let _held = self.hold(blocking);
            self.session.client().set_blocked();
            let parked_at = Instant::now();
            waited.since.get_or_insert(parked_at);
            let end = match deadline.is_some_and(|deadline| deadline <= parked_at) {
                true => WaitEnd::TimedOut,
                false => {
                    self.end(reader, blocking, router.await_element(db.id, &call, &mut turn), deadline).await
                }
            };
            waited.time += parked_at.elapsed();
            return match end {
                WaitEnd::Late(Ok(())) => continue,
                WaitEnd::Late(Err(error)) => Some(written(error)),
                WaitEnd::TimedOut => Some(timeout_reply(protocol)),
                WaitEnd::Unblocked(UnblockRequest { how, reported }) => {
                    (waited.unblocking, waited.ended_by_request) = (Some(reported), true);
                    Some(ending(how, protocol).1).filter(|reply| !reply.is_empty())
                }
                WaitEnd::Denied(denial) => Some(self.deny(blocking, denial)),
                WaitEnd::RoleChanged => Some(written(ROLE_CHANGED)),
                WaitEnd::Drained => None,
                WaitEnd::Gone => {
                    self.output.give_up();
                    None
                }
            };
        }
    }
}
