//! Executes a blocking command whose keys are on several shards, and again whenever one of its keys may have an element. A pop
//! goes to the shard of the first key that exists, and other commands run as transactions. No shard holds anything for the
//! client while it waits, so a wait can end without asking them.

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
use meridian_router::{FoundElements, Turn, with_deadline};
use meridian_rt::clock::Instant;

use super::{
    BlockingCall, Connection, INPUT_ENDED, PlannedShard, ROLE_CHANGED, Requests, WaitEnd, WaitOutcome,
    ending, timeout_reply, written,
};
use crate::{clients::UnblockRequest, connection::for_shards::note_writes};

/// The outcome of running a command without blocking.
enum Attempt {
    Answered(Vec<u8>),
    /// No key has an element.
    Empty,
    /// Another client has emptied the first key that had any.
    Lost,
}

/// The timeout of a command whose arguments a shard has accepted; `None` for none.
fn timeout_of(call: &Record<'_>) -> Option<Duration> {
    let (words, _) = call.call();
    if let Some(at) = call.head.command.spec().waits_at(&words).last() {
        let timeout_ms = u64::try_from(parse_i64(words.get(*at)?)?).ok()?;
        return (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
    }
    let args = call.args();
    let seconds = parse_f64(match call.head.command {
        EngineCommand::Blmpop | EngineCommand::Bzmpop => args.get(0),
        EngineCommand::Bzmove => args.get(3),
        EngineCommand::Blmovem => args.get(4),
        _ => args.iter().last(),
    }?)?;
    if seconds > 0.0 { Duration::try_from_secs_f64(seconds).ok() } else { None }
}

/// Whether a shard certainly accepts the arguments of a pop. Otherwise one must see them, even if no key exists.
fn is_plainly_valid(call: &Record<'_>) -> bool {
    let (words, _) = call.call();
    let is_timeout = |text: &[u8]| parse_f64(text).is_some_and(|seconds| (0.0..1e9).contains(&seconds));
    let is =
        |word: &[u8], names: &[&str]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
    let ends = match call.head.command {
        EngineCommand::Blmpop => ["LEFT", "RIGHT"],
        EngineCommand::Bzmpop => ["MIN", "MAX"],
        _ => return words.last().is_some_and(|last| is_timeout(last)),
    };
    is_timeout(words[1])
        && match words.get(3 + call.keys().len()..) {
            Some([end]) => is(end, &ends),
            Some([end, option, count]) => {
                is(end, &ends) && is(option, &["COUNT"]) && parse_i64(count).is_some_and(|count| count > 0)
            }
            _ => false,
        }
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
            let reply = self
                .wait_for(reader, blocking, (shard, blocking.record.clone()), (started, None), waited)
                .await?;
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

    /// The deadline of the next attempt. A command that has blocked gets a new timeout, because its client has asked to wait.
    fn attempt_deadline(&self, waited: &WaitOutcome) -> Instant {
        if waited.since.is_some() { self.db.process.router.deadline() } else { self.deadline() }
    }

    /// Runs the command as a transaction. The inner `None` means that it has found no element.
    async fn try_transaction(
        &mut self,
        reader: &mut impl Requests,
        blocking: &BlockingCall,
        record: &[u8],
        waited: &WaitOutcome,
    ) -> Option<Option<Vec<u8>>> {
        let router = Arc::clone(&self.db.process.router);
        let from = (self.db.id, self.session.id());
        let record = record.to_vec();
        let has_left = Arc::new(AtomicBool::new(false));
        let left = Arc::clone(&has_left);
        // Even the first run may wait for locks, and then find an element that was pushed after the disconnect.
        let takes = blocking.head.command != EngineCommand::Xread;
        let veto = move || (takes && left.load(Ordering::Relaxed)).then_some(INPUT_ENDED);
        let taken = async move { router.try_take(from, &record, &veto).await };
        let taken = Box::pin(with_deadline(self.attempt_deadline(waited), taken));
        self.unless_disconnected_noting(reader, taken, Some(&has_left)).await
    }

    /// Pops at the shard of the first key that exists.
    async fn try_pop(
        &mut self,
        reader: &mut impl Requests,
        blocking: &BlockingCall,
        record: &[u8],
        turn: &mut Option<Turn>,
        waited: &mut WaitOutcome,
    ) -> Option<Attempt> {
        let router = Arc::clone(&self.db.process.router);
        let from = (self.db.id, self.session.id());
        let record = record.to_vec();
        let find = async move {
            let call =
                Records::new(&record).next().and_then(Result::ok).ok_or(ReplyError::INTERNAL_MALFORMED)?;
            router.find_elements(from, &call, !is_plainly_valid(&call)).await
        };
        let find = Box::pin(with_deadline(self.attempt_deadline(waited), find));
        let found = match self.unless_disconnected_noting(reader, find, Some(&AtomicBool::new(false))).await?
        {
            Ok(Some(found)) => found,
            Ok(None) => return Some(Attempt::Empty),
            Err(error) => return Some(Attempt::Answered(written(error))),
        };
        let FoundElements { link, slot_version, record, count } = found;
        for turn in turn.iter_mut() {
            turn.share(count);
        }
        let now = Instant::now();
        let shard = PlannedShard { link, slot_version };
        let reply = self.wait_for(reader, blocking, (&shard, record), (now, Some(now)), waited).await?;
        if waited.unblocking.is_some() || reply != timeout_reply(blocking.head.protocol) {
            return Some(Attempt::Answered(reply));
        }
        Some(if count > 0 { Attempt::Lost } else { Attempt::Empty })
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
        let taken = waited.resent.take();
        let resent = if blocking.head.command == EngineCommand::Xread { taken } else { None };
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
            let attempt = if call.is_pop() {
                Box::pin(self.try_pop(reader, blocking, &repeated, &mut turn, waited)).await?
            } else {
                self.try_transaction(reader, blocking, &repeated, waited)
                    .await?
                    .map_or(Attempt::Empty, Attempt::Answered)
            };
            if let Attempt::Answered(reply) = attempt {
                return Some(reply);
            }
            let _held = self.hold(blocking);
            self.session.client().set_blocked();
            let parked_at = Instant::now();
            waited.since.get_or_insert(parked_at);
            let end = if deadline.is_some_and(|deadline| deadline <= parked_at) {
                WaitEnd::TimedOut
            } else {
                self.end(reader, blocking, router.await_element(db.id, &call, &mut turn), deadline).await
            };
            waited.time += parked_at.elapsed();
            return match end {
                WaitEnd::Late(Ok(())) => continue,
                WaitEnd::Late(Err(error)) => Some(written(error)),
                // Nil says that all keys were empty.
                WaitEnd::TimedOut if matches!(attempt, Attempt::Lost) => continue,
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
