//! Maintains the queue of a link: tickets, attempts, and the sequence numbers of its session.

use bytes::Bytes;
use meridian_command::{EngineCommand, ReplyError};

use super::*;
use crate::local::may_block;

impl LinkState {
    pub(super) fn push(&mut self, part: BatchPart, is_slice: bool) {
        if self.items.is_empty() && self.session_is_old() {
            self.begin_session();
        }
        self.bytes += part.commands.len();
        self.items.push_back(QueuedPart {
            database: part.database,
            logged: part.logged,
            placed: part.placed,
            count: part.count,
            commands: part.commands,
            slot_version: part.slot_version,
            deadline: part.deadline,
            client: part.client,
            waiter: Some(part.waiter),
            first_sequence: 0,
            before: 0,
            sends: 0,
            attempt: None,
            is_named: false,
            stand_in: None,
            resolved: false,
            is_slice,
            parked: None,
            moved_to: None,
            span: if part.logged { spans::open_root(part.database.0, part.count) } else { Span::none() },
        });
    }

    /// Raises `index` to the applied index of the replica in this process, if that is the target.
    pub(super) fn note_index(&mut self) {
        if let Some((_, LinkTarget::Local(replica))) = &self.target {
            self.index = self.index.max(replica.index());
        }
    }

    /// Assigns sequence numbers to a logged item that has none, and returns the item's wire ticket.
    pub(super) fn mark_sent(&mut self, index: usize) -> u64 {
        let item = &mut self.items[index];
        item.sends += 1;
        item.attempt = Some(self.attempt & ATTEMPT_MASK);
        if item.logged && item.first_sequence == 0 {
            item.first_sequence = self.next_sequence;
            self.next_sequence += u64::from(item.count);
        }
        (self.attempt & ATTEMPT_MASK) << TICKET_BITS | ((self.first_ticket + index as u64) & TICKET_MASK)
    }

    /// The index of the item that a response belongs to. `None` if the item is resolved, or has left the response's
    /// attempt.
    pub(super) fn index_of(&self, wire_ticket: u64) -> Option<usize> {
        let index = (wire_ticket & TICKET_MASK).wrapping_sub(self.first_ticket & TICKET_MASK) & TICKET_MASK;
        let index = usize::try_from(index).ok()?;
        let item = self.items.get(index)?;
        (!item.resolved && item.attempt == Some(wire_ticket >> TICKET_BITS)).then_some(index)
    }

    pub(super) fn resolve(
        &mut self,
        index: usize,
        result: Result<Bytes, ReplyError>,
        answers: &mut CompletedParts,
    ) {
        self.close(index);
        // It stays in the queue for as long as an earlier part runs, such as a long query.
        if index > 0 {
            self.replace_commands(index, Bytes::new());
        }
        if let Some(waiter) = self.items[index].waiter.take() {
            answers.push((waiter, result));
        }
    }

    /// Fails a write that the leader cannot decode, and replaces it by no-op commands with the same sequence numbers:
    /// a gap would make the shard reject all later writes. Returns `false` if the item has no sequence numbers, or if
    /// the no-ops themselves were rejected.
    pub(super) fn fill_gap(&mut self, index: usize, answers: &mut CompletedParts) -> bool {
        let item = &mut self.items[index];
        let nothing = blocked::nothing(item.count);
        if !item.logged || item.commands == nothing {
            return false;
        }
        answers.extend(item.waiter.take().map(|waiter| (waiter, Err(ReplyError::INTERNAL_MALFORMED))));
        self.replace_commands(index, nothing);
        self.restart();
        true
    }

    /// Replaces a write that has timed out by no-op commands with the same sequence numbers. Resent after a partition of any
    /// length, it would overwrite the values that its client has since written through other processes.
    pub(super) fn abandon(&mut self, index: usize) {
        let item = &self.items[index];
        // The cancellation of a blocked command must arrive, however late.
        if wire::commands(&item.commands).next() != Some(EngineCommand::RenewWaiters) {
            self.replace_commands(index, blocked::nothing(item.count));
        }
    }

    /// Replaces a blocking command that is about to be sent or resent by a no-op, if its client has left. It would take an
    /// element that nobody receives. If an earlier copy was applied, the shard still answers with that copy's reply.
    #[inline]
    pub(super) fn withdraw_if_unwanted(&mut self, index: usize) {
        let item = &self.items[index];
        if item.logged
            && may_block(item.count, &item.commands)
            && item.waiter.as_ref().is_some_and(|waiter| !waiter.target.is_wanted())
        {
            self.abandon(index);
        }
    }

    fn replace_commands(&mut self, index: usize, commands: Bytes) {
        let item = &mut self.items[index];
        self.bytes = self.bytes - item.commands.len() + commands.len();
        (item.commands, item.stand_in) = (commands, None);
    }

    /// The session, sequence number and watermark to send with an item.
    pub(super) fn place(&self, item: &QueuedPart) -> (u64, u64, u64) {
        if item.logged {
            (self.session, item.first_sequence, self.watermark)
        } else {
            // The claim of a read that meets a lock is that of this session, whose next logged command ends it.
            (0, item.before, self.session)
        }
    }

    /// Whether the session has been idle for so long that the shard may have expired it.
    pub(super) fn session_is_old(&self) -> bool {
        Moment::now().longest_since(&self.session_seen) > SESSION_IDLE_TIMEOUT
    }

    /// Starts a new session. Items lose their sequence numbers, which would denote other commands in the new session.
    pub(super) fn begin_session(&mut self) {
        self.last_session = std::mem::replace(&mut self.session, new_session());
        self.session_seen = Moment::now();
        self.next_sequence = 1;
        self.watermark = 0;
        self.items.iter_mut().for_each(|item| item.first_sequence = 0);
    }

    /// Starts a new attempt, in which all unanswered items are resent.
    pub(super) fn restart(&mut self) {
        self.restart_from(0);
    }

    /// Starts a new attempt for the items from `index` on. The responses to earlier items still count.
    pub(super) fn restart_from(&mut self, index: usize) {
        self.attempt += 1;
        self.sent = index;
        self.is_paused = false;
        self.timed = None;
        self.items.range_mut(index..).for_each(|item| (item.attempt, item.parked) = (None, None));
    }

    /// Whether a write before `index` has no response yet.
    pub(super) fn awaits_write_before(&self, index: usize) -> bool {
        let is_open = |item: &QueuedPart| !item.resolved && item.parked.is_none() && item.moved_to.is_none();
        self.items.range(..index).any(|item| item.logged && is_open(item))
    }

    pub(super) fn pop_resolved(&mut self) {
        while self.items.front().is_some_and(|item| item.resolved) {
            let Some(item) = self.items.pop_front() else { return };
            self.bytes -= item.commands.len();
            self.first_ticket += 1;
            self.sent = self.sent.saturating_sub(1);
            if item.first_sequence != 0 {
                self.watermark = item.first_sequence + u64::from(item.count) - 1;
            }
        }
    }

    /// Whether an item was sent in an earlier attempt, which may have reached the shard.
    pub(super) fn was_sent_before(&self, index: usize) -> bool {
        self.items[index].sends > u32::from(index < self.sent)
    }

    /// Starts a new session because the shard has expired the old one, or may have. `refused` is the first item that
    /// the shard has rejected. Writes sent before it, or in an earlier attempt, fail with an unknown outcome: they may
    /// have been executed, with a large reply still in flight.
    pub(super) fn renew_session(&mut self, refused: usize, answers: &mut CompletedParts) {
        for index in 0..self.items.len() {
            let item = &self.items[index];
            let may_be_executed = index < refused || self.was_sent_before(index);
            if !item.resolved && item.logged && may_be_executed {
                self.resolve(index, Err(ReplyError::OUTCOME_UNKNOWN), answers);
            }
        }
        self.begin_session();
        self.restart();
    }
}
