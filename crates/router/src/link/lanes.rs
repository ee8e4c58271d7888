//! Preserves the command order of each client although the shard may defer commands.
//!
//! A shard defers the end of a part when a budget is exhausted, and with it all later writes of that client. Each
//! client has a *lane*, in which four rules preserve its order:
//!
//! - A write is held until the client's earlier reads are answered: a read that is resent must not see it.
//! - A read under the lease is held until the client's logged commands are answered: it must not see an older state. A
//!   write that arrives meanwhile takes it into the log.
//! - The reply to a read is accepted only after all earlier parts are answered: the read may have overtaken a deferred
//!   write.
//! - After a deferral the link takes back all parts of the client, and one task resends them in slices
//!   ([`super::slices`]). Until then the deferred part holds back the watermark, so the shard executes none of the
//!   client's later writes.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_command::{
    EngineCommand, ReplyError, Route,
    wire::{self, deferred},
};
use meridian_rt::clock::Instant;
use smallvec::SmallVec;

use super::{BatchPart, CompletedParts, Link, LinkState, QueuedPart, slices};
use crate::{DEADLINE_PASSED, redirect::JOINED_BYTES_MAX};

/// Replies to reads that exceed this many bytes are dropped while their client applies backpressure. The reads are
/// repeated later.
const LARGE_REPLIES: usize = 64 << 10;

/// The lanes of the clients that have parts in flight.
#[derive(Default)]
pub(super) struct Lanes {
    by_client: BTreeMap<u64, Lane>,
    /// Clients whose parked replies or held parts may be able to proceed.
    stirred: Vec<u64>,
}

#[derive(Default)]
struct Lane {
    /// The tickets of the client's unresolved items, in order.
    open: SmallVec<u64, 4>,
    /// How many of those items are reads that bypass the log.
    reads: usize,
    /// Parts not queued yet, because they must wait for earlier ones.
    held: VecDeque<BatchPart>,
    /// Held parts time out no earlier than this. It is extended whenever the shard answers the client. A client's write
    /// that is released after its own deadline fails all the same.
    deadline: Option<Instant>,
    mode: LaneMode,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LaneMode {
    #[default]
    Flowing,
    /// The lane's first item was deferred, and the replies to its other writes are outstanding.
    Stalled,
    /// A task sends the lane's parts in slices.
    Sliced,
}

impl Lane {
    fn admits(&self, part: &BatchPart) -> bool {
        let is_in_order =
            if part.logged { self.reads == 0 } else { part.placed || self.reads == self.open.len() };
        self.mode == LaneMode::Flowing && is_in_order
    }

    /// Sends the reads that wait for the lease through the log instead, so that a write need not wait for them.
    fn log_held_reads(&mut self) {
        let is_plain = |command: EngineCommand| {
            command != EngineCommand::ExecuteAll && command.spec().route != Route::Script
        };
        let may_log = |part: &BatchPart| !part.logged && wire::commands(&part.commands).all(is_plain);
        if self.mode == LaneMode::Flowing && self.reads == 0 && self.held.iter().all(may_log) {
            self.held.iter_mut().for_each(|part| (part.logged, part.placed) = (true, false));
        }
    }

    fn open(&mut self, ticket: u64, part: &BatchPart) {
        self.open.push(ticket);
        self.reads += usize::from(!part.logged);
    }

    fn is_idle(&self) -> bool {
        self.open.is_empty() && self.held.is_empty() && self.mode != LaneMode::Sliced
    }
}

impl Lanes {
    pub(super) fn is_empty(&self) -> bool {
        self.by_client.is_empty()
    }
}

impl QueuedPart {
    fn is_in_lane(&self) -> bool {
        self.client != 0 && !self.is_slice
    }

    /// Whether some or all of the item's commands have to be resent.
    fn is_unfinished(&self, replies: &[u8]) -> bool {
        let has_room = || self.waiter.as_ref().is_none_or(|waiter| waiter.target.has_room(waiter.part));
        deferred::find(replies).is_some() || !self.logged && replies.len() > LARGE_REPLIES && !has_room()
    }
}

impl LinkState {
    /// Queues a part, or holds it until its client's earlier parts allow that.
    pub(super) fn admit(&mut self, part: BatchPart) {
        if part.client != 0 {
            let lane = self.lanes.by_client.entry(part.client).or_default();
            if !lane.held.is_empty() || !lane.admits(&part) {
                if part.logged && !lane.held.is_empty() {
                    lane.log_held_reads();
                    self.lanes.stirred.push(part.client);
                }
                return lane.held.push_back(part);
            }
            lane.open(self.first_ticket + self.items.len() as u64, &part);
        }
        self.push(part, false);
    }

    /// Marks an item as resolved.
    pub(super) fn close(&mut self, index: usize) {
        let item = &mut self.items[index];
        let ticket = self.first_ticket + index as u64;
        item.resolved = true;
        item.parked = None;
        if !item.is_in_lane() {
            return;
        }
        let Some(lane) = self.lanes.by_client.get_mut(&item.client) else {
            return;
        };
        lane.open.retain(|open| *open != ticket);
        lane.reads -= usize::from(!item.logged);
        if lane.is_idle() {
            self.lanes.by_client.remove(&item.client);
        } else {
            self.lanes.stirred.push(item.client);
        }
    }

    /// Whether the leader may answer an item under its lease, if it changes nothing. No copy of it must have been sent, and it
    /// must not overtake another command of its client.
    #[inline]
    pub(super) fn may_answer_early(&self, index: usize) -> bool {
        let item = &self.items[index];
        let may_change_nothing =
            |command: EngineCommand| command.is_pop() || command.read_only_form().is_some();
        let is_first = |lane: &Lane| lane.open.first() == Some(&(self.first_ticket + index as u64));
        item.logged
            && item.count == 1
            && wire::commands(&item.commands).next().is_some_and(may_change_nothing)
            && (item.sends, item.first_sequence) == (0, 0)
            && item.is_in_lane()
            && self.lanes.by_client.get(&item.client).is_some_and(is_first)
    }

    /// Delivers the reply to a write that changes nothing. The item leaves its lane, and stays to fill its place in the session.
    pub(super) fn answer_early(&mut self, index: usize, reply: Bytes, answers: &mut CompletedParts) {
        self.close(index);
        self.abandon(index);
        let item = &mut self.items[index];
        (item.resolved, item.client) = (false, 0);
        answers.extend(item.waiter.take().map(|waiter| (waiter, Ok(reply))));
    }

    /// Schedules a client for the next [`Link::advance`].
    pub(super) fn stir(&mut self, client: u64) {
        self.lanes.stirred.push(client);
    }

    /// Fails the held parts whose deadline has passed.
    pub(super) fn expire_held(&mut self, now: Instant, answers: &mut CompletedParts) {
        let error = if self.target.is_some() { DEADLINE_PASSED } else { ReplyError::NOT_APPLIED_NO_LEADER };
        for (client, lane) in &mut self.lanes.by_client {
            if lane.mode == LaneMode::Sliced || lane.deadline.is_some_and(|deadline| deadline > now) {
                continue;
            }
            while let Some(part) = lane.held.pop_front_if(|part| part.deadline <= now) {
                answers.push((part.waiter, Err(error.clone())));
                self.lanes.stirred.push(*client);
            }
        }
    }

    /// The next part for the task that sends a client's parts in slices.
    pub(super) fn next_held(&mut self, client: u64) -> Option<BatchPart> {
        self.lanes.by_client.get_mut(&client)?.held.pop_front()
    }

    /// Takes the next held parts of a client, for as long as they [may be joined](BatchPart::joined_with) with `first`.
    pub(super) fn next_held_while(
        &mut self,
        first: &BatchPart,
        may_join: impl Fn(&BatchPart) -> bool,
    ) -> Vec<BatchPart> {
        let Some(lane) = self.lanes.by_client.get_mut(&first.client) else { return Vec::new() };
        let mut bytes = first.commands.len();
        let mut fits = |part: &mut BatchPart| {
            bytes += part.commands.len();
            bytes <= JOINED_BYTES_MAX && part.database == first.database && may_join(part)
        };
        std::iter::from_fn(|| lane.held.pop_front_if(&mut fits)).collect()
    }

    /// Ends the slicing. `rest` is sent first. `deadline` extends the timeout of held parts, and is given if the shard
    /// has answered recently.
    pub(super) fn resume(&mut self, client: u64, rest: Option<BatchPart>, deadline: Option<Instant>) {
        let Some(lane) = self.lanes.by_client.get_mut(&client) else { return };
        for rest in rest.into_iter() {
            lane.held.push_front(rest);
        }
        (lane.mode, lane.deadline) = (LaneMode::Flowing, deadline);
        self.lanes.stirred.push(client);
    }

    fn index_of_ticket(&self, ticket: u64) -> usize {
        usize::try_from(ticket - self.first_ticket).expect("an open item is in the queue")
    }

    /// Delivers the parked replies at the front of a lane. Returns the index of the deferred item at which it stopped,
    /// if any.
    fn unpark(&mut self, client: u64, answers: &mut CompletedParts) -> Option<usize> {
        loop {
            let index = self.index_of_ticket(*self.lanes.by_client.get(&client)?.open.first()?);
            let replies = self.items[index].parked.clone()?;
            if self.items[index].is_unfinished(&replies) {
                return Some(index);
            }
            self.resolve(index, Ok(replies), answers);
        }
    }

    /// Takes all items of a client out of the queue, unless the shard may still execute one of them.
    fn take_back(&mut self, client: u64) -> Option<VecDeque<BatchPart>> {
        let open = self.lanes.by_client.get(&client)?.open.iter();
        let open: Vec<usize> = open.map(|ticket| self.index_of_ticket(*ticket)).collect();
        let is_pending =
            |item: &QueuedPart| item.first_sequence != 0 && item.parked.is_none() && item.moved_to.is_none();
        if open.iter().any(|index| is_pending(&self.items[*index])) {
            return None;
        }
        let mut parts = VecDeque::new();
        for index in open {
            self.moved -= usize::from(self.items[index].moved_to.is_some());
            parts.extend(self.items[index].take_part());
            self.close(index);
        }
        Some(parts)
    }

    /// Queues the held parts of a client as far as their order allows.
    fn release(&mut self, client: u64, answers: &mut CompletedParts) {
        while let Some(lane) = self.lanes.by_client.get_mut(&client) {
            if lane.is_idle() {
                self.lanes.by_client.remove(&client);
                return;
            }
            if !lane.held.front().is_some_and(|part| lane.admits(part)) {
                return;
            }
            let Some(mut part) = lane.held.pop_front() else { return };
            lane.deadline.into_iter().for_each(|renewed| part.renew(renewed));
            if part.deadline <= Instant::now() {
                answers.push((part.waiter, Err(DEADLINE_PASSED)));
                continue;
            }
            lane.open(self.first_ticket + self.items.len() as u64, &part);
            self.push(part, false);
        }
    }
}

impl Link {
    /// Delivers the replies to an item, or parks them until the client's earlier items are answered.
    pub(super) fn take_replies(
        &self,
        state: &mut LinkState,
        index: usize,
        replies: Bytes,
        answers: &mut CompletedParts,
    ) {
        let item = &mut state.items[index];
        if let Some(lane) = state.lanes.by_client.get_mut(&item.client)
            && item.is_in_lane()
        {
            if !lane.held.is_empty() {
                lane.deadline = Some(self.finder.deadline());
            }
            let is_first = lane.open.first() == Some(&(state.first_ticket + index as u64));
            if !is_first && !item.logged || item.is_unfinished(&replies) {
                item.parked = Some(replies);
                return state.lanes.stirred.push(item.client);
            }
        }
        state.resolve(index, Ok(replies), answers);
    }

    /// Advances the lanes whose items have been answered. Must be called at the end of every state change.
    pub(super) fn advance(&self, state: &mut LinkState, answers: &mut CompletedParts) {
        while let Some(client) = state.lanes.stirred.pop() {
            let deferred = state.unpark(client, answers);
            if state.moved > 0 {
                self.send_moved(state, client);
            }
            match (deferred, state.lanes.by_client.get_mut(&client)) {
                (Some(index), Some(lane)) => {
                    lane.mode = LaneMode::Stalled;
                    self.begin_slices(state, client, index);
                }
                (None, Some(lane)) if lane.mode == LaneMode::Stalled => lane.mode = LaneMode::Flowing,
                _ => {}
            }
            state.release(client, answers);
            self.pump(state, answers);
        }
    }

    fn begin_slices(&self, state: &mut LinkState, client: u64, deferred: usize) {
        let Some(this) = self.this.upgrade() else { return };
        let item = &state.items[deferred];
        // Without a waiter the part has timed out, and its rest is dropped.
        let replies = if item.waiter.is_some() { item.parked.clone() } else { None };
        let Some(mut parts) = state.take_back(client) else { return };
        let lane = state.lanes.by_client.entry(client).or_default();
        parts.append(&mut lane.held);
        (lane.held, lane.mode) = (parts, LaneMode::Sliced);
        tokio::spawn(slices::send(this, client, replies));
    }
}
