//! Delivers the replies of blocking commands to proxies, and unblocks clients whose proxy is gone.
//!
//! While a client is blocked, its proxy keeps a request for the reply open at the leader. If there is no such request
//! (the proxy has died, or could not report that its client disconnected), the leader unblocks the client, so that the
//! next pushed element goes to a client that can receive it. If the proxy is alive after all, it learns that its
//! client is no longer blocked, and resends the command.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use meridian_command::{EngineCommand, Protocol, wire};
use meridian_engine::{Engine, Waiting};
use meridian_router::local::{Batch, BatchOutcome, BatchTicket, OutcomeSink, Replica};
use meridian_rt::clock;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Shard;

/// How often a replica looks for abandoned clients while any client is blocked.
const ABANDONED_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a proxy has to request the reply, after its client blocked or this node became leader.
const PROXY_CLAIM_TIMEOUT: Duration = Duration::from_secs(2);

/// Session and sequence of a command.
pub(super) type CommandOrigin = (u64, u64);

/// The proxies' open requests for the replies to blocking commands.
#[derive(Debug)]
pub(super) struct LateReplyRequests {
    asked: Mutex<BTreeMap<CommandOrigin, BatchTicket>>,
    /// Whether any client is blocked or any request is open.
    any: watch::Sender<bool>,
}

impl Default for LateReplyRequests {
    fn default() -> LateReplyRequests {
        LateReplyRequests { asked: Mutex::default(), any: watch::Sender::new(false) }
    }
}

impl LateReplyRequests {
    /// Registers a request. Returns the outcome as `Err` instead if the command already has a reply or is unknown.
    pub(super) fn put(
        &self,
        engine: &Engine,
        origin: CommandOrigin,
        ticket: &BatchTicket,
    ) -> Result<(), BatchOutcome> {
        // No entry is applied while the engine is locked, so no reply can arrive between this check and the insertion.
        match engine.waiting(origin.0, origin.1) {
            Waiting::Answered(reply) => Err(BatchOutcome::Done(reply)),
            Waiting::Unknown => Err(BatchOutcome::WaiterUnknown),
            Waiting::Still => {
                self.asked.lock().insert(origin, ticket.clone());
                self.any.send_replace(true);
                Ok(())
            }
        }
    }

    /// Removes and returns the request for a client that has been served.
    pub(super) fn take(&self, origin: CommandOrigin) -> Option<BatchTicket> {
        self.asked.lock().remove(&origin)
    }

    /// Called after an entry is applied; wakes the supervisor if clients are blocked.
    pub(super) fn note(&self, engine: &Engine) {
        if engine.waiters().len() > 0 && !*self.any.borrow() {
            self.any.send_replace(true);
        }
    }

    /// Fails all requests with `NotLeader` after a snapshot has replaced the state, so that the proxies repeat them.
    pub(super) fn refuse_all(&self) {
        for ticket in std::mem::take(&mut *self.asked.lock()).into_values() {
            ticket.sink.complete(ticket.number, BatchOutcome::NotLeader(None));
        }
    }

    /// Removes and returns the requests for clients that are no longer blocked.
    fn take_lost(&self, engine: &Engine) -> Vec<BatchTicket> {
        let mut asked = self.asked.lock();
        let lost = asked
            .extract_if(.., |(session, sequence), _| engine.waiting(*session, *sequence) == Waiting::Unknown);
        lost.map(|(_, ticket)| ticket).collect()
    }

    /// The blocked clients without a live request from their proxy. With `in_grace_period`, only those whose proxy
    /// sent a request and then disconnected.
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

/// Cleans up abandoned blocked clients and stale requests for as long as the replica exists.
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
        // Complete these outside the engine lock: a sink has its own locks, whose holder may be waiting for the
        // engine.
        for ticket in lost {
            ticket.sink.complete(ticket.number, BatchOutcome::WaiterUnknown);
        }
        if !abandoned.is_empty() {
            tracing::debug!(shard = %shard.id, count = abandoned.len(), "unblocking clients whose proxy is gone");
            // If the queue is full, the next poll retries.
            drop(shard.proposer.push(end_of(&abandoned)));
        }
    }
}

/// Builds the batch that unblocks abandoned clients.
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

/// Ignores the outcome: the next poll finds any clients that are still blocked.
#[derive(Debug)]
struct DiscardSink;

impl OutcomeSink for DiscardSink {
    fn complete(self: Arc<Self>, _: u64, _: BatchOutcome) {}
}
