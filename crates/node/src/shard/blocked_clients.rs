//! Clients that wait in a shard, and the proxies that ask for what they get.
//!
//! A proxy asks the leader as long as its client waits. Where nobody asks any more (the proxy has died, or could not say
//! that its client has gone), the leader ends the waiting: what is pushed next goes to somebody who gets it. A proxy that
//! is there after all then hears that its client does not wait any more, and sends the command again.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_command::{EngineCommand, Protocol, wire};
use meridian_engine::{Engine, Waiting};
use meridian_router::local::{Batch, Outcome, Replica, OutcomeSink, BatchTicket};
use meridian_rt::clock;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Shard;

/// How often a replica looks, as long as somebody waits.
const ABANDONED_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// So long a proxy may take to ask, after its client has begun to wait or this node to lead.
const PROXY_CLAIM_TIMEOUT: Duration = Duration::from_secs(2);

/// Session and sequence of a command.
pub(super) type CommandOrigin = (u64, u64);

/// Who asks for late replies.
#[derive(Debug)]
pub(super) struct LateReplyRequests {
    asked: Mutex<BTreeMap<CommandOrigin, BatchTicket>>,
    /// Somebody waits, or asks.
    any: watch::Sender<bool>,
}

impl Default for LateReplyRequests {
    fn default() -> LateReplyRequests {
        LateReplyRequests { asked: Mutex::default(), any: watch::Sender::new(false) }
    }
}

impl LateReplyRequests {
    /// Takes a question, unless it has an answer.
    pub(super) fn put(&self, engine: &Engine, origin: CommandOrigin, ticket: &BatchTicket) -> Result<(), Outcome> {
        // While the engine is held nothing is applied: no reply can come between the look and the entry.
        match engine.waiting(origin.0, origin.1) {
            Waiting::Answered(reply) => Err(Outcome::Done(reply)),
            Waiting::Unknown => Err(Outcome::WaiterUnknown),
            Waiting::Still => {
                self.asked.lock().insert(origin, ticket.clone());
                self.any.send_replace(true);
                Ok(())
            }
        }
    }

    /// The question for somebody who was served.
    pub(super) fn take(&self, origin: CommandOrigin) -> Option<BatchTicket> {
        self.asked.lock().remove(&origin)
    }

    /// An entry was applied.
    pub(super) fn note(&self, engine: &Engine) {
        if engine.waiters().len() > 0 && !*self.any.borrow() {
            self.any.send_replace(true);
        }
    }

    /// The state was replaced: whoever asks has to ask again.
    pub(super) fn refuse_all(&self) {
        for ticket in std::mem::take(&mut *self.asked.lock()).into_values() {
            ticket.sink.complete(ticket.number, Outcome::NotLeader(None));
        }
    }

    /// Takes out the questions for clients that do not wait any more.
    fn take_lost(&self, engine: &Engine) -> Vec<BatchTicket> {
        let mut asked = self.asked.lock();
        let lost = asked
            .extract_if(.., |(session, sequence), _| engine.waiting(*session, *sequence) == Waiting::Unknown);
        lost.map(|(_, ticket)| ticket).collect()
    }

    /// Those who wait and for whom nobody asks. With `patience` that counts only for those whose proxy did ask and has gone.
    fn abandoned(&self, engine: &Engine, now_ms: u64, in_grace_period: bool) -> Vec<CommandOrigin> {
        let asked = self.asked.lock();
        let since_max = now_ms.saturating_sub(PROXY_CLAIM_TIMEOUT.as_millis() as u64);
        let is_abandoned = |origin: &CommandOrigin, since_ms: u64| match asked.get(origin) {
            Some(ticket) => ticket.sink.is_gone(),
            None => !in_grace_period && since_ms <= since_max,
        };
        let waiters = engine.waiters().map(|(session, sequence, since_ms)| ((session, sequence), since_ms));
        waiters
            .filter(|(origin, since_ms)| is_abandoned(origin, *since_ms))
            .map(|(origin, _)| origin)
            .collect()
    }
}

/// Looks after those who wait, as long as the shard's replica is here.
pub(super) async fn supervise(shard: Weak<Shard>) {
    let Some(mut any) = shard.upgrade().map(|shard| shard.state.questions().any.subscribe()) else { return };
    let mut leads_since = None;
    loop {
        if any.wait_for(|any| *any).await.is_err() {
            return;
        }
        tokio::time::sleep(ABANDONED_POLL_INTERVAL).await;
        let Some(shard) = shard.upgrade() else { return };
        let leads = shard.leads().is_ok();
        leads_since = leads_since.filter(|_| leads).or_else(|| leads.then(clock::Instant::now));
        let in_grace_period = leads_since.is_none_or(|since| since.elapsed() < PROXY_CLAIM_TIMEOUT);
        let now_ms = shard.now_ms();
        let (lost, abandoned) = shard.state.with_waiters(|questions, engine| {
            let lost = questions.take_lost(engine);
            questions.any.send_replace(engine.waiters().len() > 0 || !questions.asked.lock().is_empty());
            (lost, if leads { questions.abandoned(engine, now_ms, in_grace_period) } else { Vec::new() })
        });
        // Not while the state is held: a sink has locks of its own, and whoever has these may wait for the state.
        for ticket in lost {
            ticket.sink.complete(ticket.number, Outcome::WaiterUnknown);
        }
        if !abandoned.is_empty() {
            tracing::debug!(shard = %shard.id, count = abandoned.len(), "clients wait for whom nobody asks");
            // A full queue is looked at again soon.
            drop(shard.proposer.push(end_of(&abandoned)));
        }
    }
}

/// What ends the waiting of clients whom nobody could tell.
fn end_of(abandoned: &[CommandOrigin]) -> Batch {
    let head = wire::Head { command: EngineCommand::EndWaiters, protocol: Protocol::Resp2, db_index: 0 };
    let origins: Vec<u8> = abandoned
        .iter()
        .flat_map(|(session, sequence)| [*session, *sequence])
        .flat_map(u64::to_le_bytes)
        .collect();
    let mut commands = Vec::new();
    wire::encode(&mut commands, head, std::iter::once(&origins[..]));
    Batch {
        database: DatabaseId::DEFAULT,
        session: 0,
        first_sequence: 0,
        watermark: 0,
        count: 1,
        commands: commands.into(),
        lane: 0,
        slot_version: 0,
        ticket: BatchTicket { sink: Arc::new(DiscardSink), number: 0 },
    }
}

/// Nobody wants to know: who still waits is looked at again.
#[derive(Debug)]
struct DiscardSink;

impl OutcomeSink for DiscardSink {
    fn complete(self: Arc<Self>, _: u64, _: Outcome) {}
}
