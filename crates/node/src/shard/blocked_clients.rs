//! Delivers the replies of blocking commands to proxies, and unblocks clients whose proxy is gone.
//!
//! While a client is blocked, its proxy keeps a request for the reply open at the leader. If there is no such request
//! (the proxy has died, or could not report that its client disconnected), or the proxy's [claim](super::claims) has
//! lapsed, the leader unblocks the client, so that the clients behind it are served. If the proxy is alive after all, it learns that its
//! client is no longer blocked, and resends the command.

use std::{
    collections::{BTreeMap, BTreeSet},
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

use super::{
    Shard,
    claims::{Heard, PROBATION, SessionClaims},
};

/// How often a replica looks for abandoned clients while any client is blocked.
const ABANDONED_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a proxy has to request the reply, after its client blocked or this node became leader, and to renew a claim
/// that has lapsed.
const PROXY_CLAIM_TIMEOUT: Duration = Duration::from_secs(2);

/// Session and sequence of a command.
pub(super) type CommandOrigin = (u64, u64);

/// The proxies' open requests for the replies to blocking commands.
#[derive(Debug, Default)]
pub(super) struct LateReplyRequests {
    asked: Mutex<BTreeMap<CommandOrigin, BatchTicket>>,
    claims: SessionClaims,
    /// Whether any client is blocked, or there is any request or claim.
    any: watch::Sender<bool>,
}

impl LateReplyRequests {
    /// The sessions whose blocked clients may be served.
    pub(super) fn claims(&self) -> &SessionClaims {
        &self.claims
    }

    /// Records that the proxy of `session`, which has blocking commands, has just been heard through `sink`.
    pub(super) fn claim(&self, session: u64, sink: Arc<dyn OutcomeSink>, heard: Heard) {
        self.claims.renew(session, sink, heard);
        self.any.send_if_modified(|any| !std::mem::replace(any, true));
    }

    /// Drops outdated claims, and lets the supervisor sleep if nothing is left to supervise.
    fn prune(&self, engine: &Engine) {
        let asked = self.asked.lock();
        // Inside the closure, so that a concurrent claim either is seen here or sets the flag afterwards.
        self.any.send_modify(|any| {
            let polls = |session| asked.range((session, 0)..=(session, u64::MAX)).next().is_some();
            *any = self.claims.prune(polls) || engine.waiters().len() > 0 || !asked.is_empty();
        });
    }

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
                self.claim(origin.0, Arc::clone(&ticket.sink), Heard::Alive);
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
        if engine.waiters().len() == 0 {
            return;
        }
        self.claims.confirm_new(|session, first_ms| {
            engine.waiters().any(|(own, _, since_ms)| own == session && since_ms < first_ms)
        });
        if !*self.any.borrow() {
            self.any.send_replace(true);
        }
    }

    /// Ends the probation of the sessions whose waiters from before it are all requested or cancelled.
    fn confirm_returned(&self, engine: &Engine, now_ms: u64) {
        let asked = self.asked.lock();
        let since_max = now_ms.saturating_sub(PROBATION.as_millis() as u64);
        self.claims.confirm_returned(|session| {
            let mut earlier =
                engine.waiters().filter(|(own, _, since_ms)| *own == session && *since_ms <= since_max);
            earlier.all(|(_, sequence, _)| asked.contains_key(&(session, sequence)))
        });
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
    /// sent a request and then disconnected. `lapsed` keeps, from call to call, since when sessions have had no claim.
    fn abandoned(
        &self,
        engine: &Engine,
        now_ms: u64,
        in_grace_period: bool,
        lapsed: &mut BTreeMap<u64, clock::Instant>,
    ) -> Vec<CommandOrigin> {
        let sessions: BTreeSet<u64> = engine.waiters().map(|(session, ..)| session).collect();
        let unclaimed = sessions.into_iter().filter(|session| !self.claims.holds(*session));
        *lapsed = unclaimed
            .map(|session| (session, lapsed.get(&session).copied().unwrap_or_else(clock::Instant::now)))
            .collect();
        let is_silent =
            |session| lapsed.get(&session).is_some_and(|since| since.elapsed() >= PROXY_CLAIM_TIMEOUT);
        let asked = self.asked.lock();
        let since_max = now_ms.saturating_sub(PROXY_CLAIM_TIMEOUT.as_millis() as u64);
        let is_abandoned = |origin: &CommandOrigin, since_ms: u64| match asked.get(origin) {
            Some(ticket) => ticket.sink.is_gone() || is_silent(origin.0),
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
    let mut lapsed = BTreeMap::new();
    loop {
        if any.wait_for(|any| *any).await.is_err() {
            return;
        }
        tokio::time::sleep(ABANDONED_POLL_INTERVAL).await;
        let Some(shard) = shard.upgrade() else { return };
        let leads = shard.leads().is_ok();
        leads_since = if leads { leads_since.or_else(|| Some(clock::Instant::now())) } else { None };
        let in_grace_period = leads_since.is_none_or(|since| since.elapsed() < PROXY_CLAIM_TIMEOUT);
        let now_ms = shard.now_ms();
        let (lost, abandoned) = shard.state.with_waiters(|questions, engine| {
            let lost = questions.take_lost(engine);
            questions.prune(engine);
            if !leads {
                lapsed.clear();
                return (lost, Vec::new());
            }
            questions.confirm_returned(engine, now_ms);
            (lost, questions.abandoned(engine, now_ms, in_grace_period, &mut lapsed))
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
        deadline: None,
        ticket: BatchTicket { sink: Arc::new(DiscardSink), number: 0 },
    }
}

/// Ignores the outcome: the next poll finds any clients that are still blocked.
#[derive(Debug)]
struct DiscardSink;

impl OutcomeSink for DiscardSink {
    fn complete(self: Arc<Self>, _: u64, _: BatchOutcome) {}
}
