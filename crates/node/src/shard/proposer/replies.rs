//! Completes the tickets of batches: with the results of their entry, or with a refusal in their place.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use meridian_engine::SectionResult;
use meridian_raft::{ProposalReply, ProposeError};
use meridian_router::{
    local::{Batch, BatchOutcome, BatchTicket, Liveness, OutcomeSink, may_block},
    pubsub::Hub,
};
use meridian_rt::clock;
use meridian_topology::DatabaseId;
use parking_lot::Mutex;

use crate::shard::{claims::SessionClaims, notifications, state::AppliedEntry};

/// A batch without commands that completes `ticket` with `outcome` once its entry is applied.
pub(super) fn placeholder(ticket: BatchTicket, outcome: BatchOutcome) -> Batch {
    let sink = Arc::new(DeferredOutcome(Mutex::new(Some((ticket, outcome)))));
    Batch {
        database: DatabaseId::DEFAULT,
        session: 0,
        first_sequence: 0,
        watermark: 0,
        count: 0,
        commands: Bytes::new(),
        lane: 0,
        slot_version: 0,
        deadline: None,
        ticket: BatchTicket { sink, number: 0 },
    }
}

/// Replaces the batches that must not enter the log at `now`: those past their deadline, and blocking commands whose
/// proxy has fallen silent since they arrived.
///
/// The proxy learns of the refusal before the outcomes of its later batches, which find a gap in the session. It
/// resends those, and either resends the refused batch or fails it with an unknown outcome.
pub(super) fn refuse_stale(batches: &mut [Batch], claims: &SessionClaims, now: clock::Instant) {
    for batch in batches.iter_mut().filter(|batch| batch.session != 0) {
        let sink = &batch.ticket.sink;
        let is_silent =
            || sink.is_gone() || sink.liveness() == Liveness::Heartbeats && !claims.holds(batch.session);
        if batch.deadline.is_some_and(|deadline| deadline <= now)
            || may_block(batch.count, &batch.commands) && is_silent()
        {
            *batch = placeholder(batch.ticket.clone(), BatchOutcome::Busy);
        }
    }
}

/// An outcome that waits for an entry.
#[derive(Debug)]
pub(super) struct DeferredOutcome(Mutex<Option<(BatchTicket, BatchOutcome)>>);

impl OutcomeSink for DeferredOutcome {
    fn complete(self: Arc<Self>, _: u64, entry: BatchOutcome) {
        let Some((ticket, outcome)) = self.0.lock().take() else { return };
        let outcome = if matches!(entry, BatchOutcome::Done(_)) { outcome } else { entry };
        ticket.sink.complete(ticket.number, outcome);
    }
}

/// Publishes the notifications of an applied entry, and returns its result.
pub(super) fn announce(hub: &Hub, reply: ProposalReply) -> AppliedEntry {
    let applied = reply.downcast::<AppliedEntry>().expect("a shard's state machine replies with what it did");
    notifications::publish(hub, &applied.effects);
    *applied
}

/// Completes each batch's ticket with the outcome of its section, skipping the leader's `own_sections` at the start.
/// Returns how long the entry took to apply, if it was applied.
pub(super) fn answer(
    hub: &Hub,
    tickets: Vec<BatchTicket>,
    own_sections: usize,
    result: Result<ProposalReply, ProposeError>,
) -> Option<Duration> {
    let outcome = match result {
        Ok(reply) => {
            let applied = announce(hub, reply);
            let mut read = applied.read.into_iter().peekable();
            let sections = applied.sections.into_iter().enumerate().skip(own_sections);
            for (ticket, (position, section)) in tickets.into_iter().zip(sections) {
                let read = read.next_if(|(section, _)| *section == position);
                let outcome = read.map_or_else(|| outcome_of(section), |(_, outcome)| outcome);
                ticket.sink.complete(ticket.number, outcome);
            }
            return Some(applied.took);
        }
        Err(ProposeError::NotLeader { leader }) => BatchOutcome::NotLeader(leader),
        Err(ProposeError::Unknown) => BatchOutcome::Unknown,
    };
    for ticket in tickets {
        ticket.sink.complete(ticket.number, outcome.clone());
    }
    None
}

pub(super) fn outcome_of(section: SectionResult) -> BatchOutcome {
    match section {
        SectionResult::Done(replies) => BatchOutcome::Done(replies),
        SectionResult::Gap { .. } => BatchOutcome::Gap,
        SectionResult::SessionExpired => BatchOutcome::SessionExpired,
        SectionResult::Overtaken => BatchOutcome::Overtaken,
        SectionResult::Moved(place) => BatchOutcome::Moved(place),
    }
}
