//! Sends a batch: answers what this process can, and passes the other parts to their links.

use std::sync::Arc;

use bytes::Bytes;
use meridian_router::{BatchPart, DEADLINE_PASSED, PartWaiter};
use meridian_rt::clock::Instant;
use smallvec::SmallVec;

use super::{BatchBuilder, BatchSize, OpenPart, OpenPartHead, VECTOR_START, later::answer_later};
use crate::{
    DatabaseState,
    connection::{
        assembly::{assemble, latency_of, note_slow},
        batch::{
            BatchOwner, BatchSession, EncodedPart, PartResult, PartResults, PartRoute, PendingReply,
            ReadBatch, missing_scripts,
        },
        follower_read::FollowerReplies,
        order::Reach,
        outbox,
        output::Output,
    },
    follower_read::level::SharedPositions,
    session::Session,
};

/// The most bytes that are allocated for a part before its commands are known.
const EXPECTED_BYTES_MAX: usize = 4 << 10;

/// A guess at the size of the replies to reads: enough for short values.
fn reply_capacity(part: &OpenPart) -> usize {
    const SHORT_REPLY_BYTES: usize = 96;
    part.count as usize * SHORT_REPLY_BYTES + 64
}

/// Ensures that reads that precede a write to the same shard never see that write, even if they are retried.
fn order_reads_before_writes(parts: &mut [OpenPart], pending: &[usize]) {
    for part in pending {
        let link = parts[*part].of.link;
        if parts[part + 1..].iter().any(|later| later.of.link == link && later.of.logged) {
            // The reads go through the Raft log too. For scripts and transactions only their position is logged.
            let part = &mut parts[*part];
            part.placed |= part.scripts;
            part.of.logged |= !part.scripts;
        }
    }
}

impl BatchBuilder {
    /// Adds the batch's reach to that of the batches in flight, and forgets its other properties.
    #[inline]
    fn note_sent(&mut self, output: &Output) {
        let earlier = if output.unfinished() == 0 { Reach::default() } else { self.sent };
        self.sent = earlier.and(std::mem::take(&mut self.reach));
        (self.place_bytes, self.calls_by_sha) = (0, false);
        self.newest.fill(None);
    }

    #[inline]
    fn note_in_flight(&self, session: &mut Session, route: PartRoute) {
        self.in_flight.begin(route);
        if route.logged {
            session.note_write(self.table.link(route.link).shard());
        }
    }

    /// Sends the collected commands and starts a new batch. Parts that can be answered locally are answered at once.
    ///
    /// Their deadlines and their latency count from `read_at`.
    pub(in crate::connection) fn send(
        &mut self,
        session: &mut Session,
        output: &Arc<Output>,
        db: &Arc<DatabaseState>,
        read_at: Instant,
    ) {
        if self.slots.is_empty() {
            return;
        }
        let window_bytes = self.window_bytes(output) - self.unchecked_reply_bytes + self.here.len();
        self.note_sent(output);
        let FollowerReplies { since, parts: answered } = std::mem::take(&mut self.answered);
        let started = since.unwrap_or_else(Instant::now);
        let mut slots = std::mem::take(&mut self.slots);
        let here = std::mem::take(&mut self.here);
        let mut parts = std::mem::take(&mut self.parts);
        let bytes = parts.first().map_or(0, |part| part.commands.len());
        self.expected = BatchSize { commands: slots.len(), part_bytes: bytes.min(EXPECTED_BYTES_MAX) };
        // Tracking must begin before any key is read.
        let flight = session.begin_flight(std::mem::take(&mut self.reads), std::mem::take(&mut self.scripts));
        let seen = session.reads().seen();
        let mut answered = answered.into_iter();
        // Without buffer space, skip local reads: the link applies backpressure to large replies.
        let has_room = !db.stats.pools.replies.is_crowded(output.leased_bytes()) && !output.is_behind();
        let read = |part| has_room.then(|| self.read_here(part, seen)).flatten();
        let results = parts.iter().map(|part| answered.next().flatten().or_else(|| read(part)));
        let mut results: PartResults = results.collect();
        if output.unfinished() == 0 && self.later.is_empty() && results.iter().all(Option::is_some) {
            let client = session.client();
            let took = latency_of(output.counts_from(read_at), started, slots.len());
            output.write(flight, |out| assemble(&slots, &here, &mut results, db, client, took, out));
            db.diagnostics.monitors.show_scripts();
            note_slow(&slots, &|part| &parts[part].commands[..], db, client, took);
            self.recycle(slots, parts);
            return;
        }
        let pending: SmallVec<usize, 4> = (0..parts.len()).filter(|part| results[*part].is_none()).collect();
        order_reads_before_writes(&mut parts, &pending);
        pending.iter().for_each(|part| self.note_in_flight(session, parts[*part].of));
        self.note_strays(session, db, &parts);
        let mut parts: SmallVec<(OpenPartHead, Bytes), 1> = parts.into_iter().map(OpenPart::close).collect();
        let of = parts.iter().map(|(head, text)| EncodedPart { route: head.of, commands: text.clone() });
        let client = Arc::clone(session.client());
        let spans = parts.iter().any(|(head, _)| head.spans);
        let seen = session.reads().seen().map(|seen| BatchSession::new(seen, &self.table, spans));
        let (posts, running) = self.take_later(&mut slots, &mut results);
        let starts_outbox = !posts.is_empty() && output.begin_posts(posts.len());
        let own_output = Arc::clone(output);
        let own_db = Arc::clone(db);
        let owner =
            BatchOwner { output: own_output, db: own_db, client, read_at, flight, seen, posts, window_bytes };
        let batch = ReadBatch::new(owner, Arc::clone(&self.in_flight), slots, here, of, results, &self.table);
        output.push(Arc::clone(&batch));
        output.note_answer();
        if starts_outbox {
            tokio::spawn(outbox::run(Arc::clone(output), Arc::clone(db)));
        }
        for (part, reply) in running {
            tokio::spawn(answer_later(Arc::clone(&batch), part, reply));
        }
        if pending.is_empty() {
            output.batch_done();
            db.diagnostics.monitors.show_scripts();
            return;
        }
        for index in pending {
            let (head, commands) = &mut parts[index];
            let waiter = PartWaiter { target: Arc::clone(&batch) as _, part: index };
            // A read that has waited in a socket while the process was frozen does no harm.
            let read_deadline = || output.counts_from(read_at) + db.process.router.timeout();
            let deadline = if head.of.writes { batch.deadline() } else { read_deadline() };
            if head.of.writes && deadline <= started {
                waiter.target.part_done(index, Err(DEADLINE_PASSED));
            } else {
                self.submit(*head, std::mem::take(commands), deadline, (db, session.id()), waiter);
            }
        }
    }

    /// Keeps the buffers of a small batch for the next one. An idle connection holds on to them.
    #[inline]
    fn recycle(&mut self, mut slots: Vec<PendingReply>, mut parts: Vec<OpenPart>) {
        if slots.capacity() <= VECTOR_START && parts.capacity() <= VECTOR_START {
            slots.clear();
            parts.clear();
            (self.slots, self.parts) = (slots, parts);
        }
    }

    /// Notes for `WAIT` that the writes of a batch may reach any shard, because a script may stray.
    #[inline]
    fn note_strays(&self, session: &mut Session, db: &DatabaseState, parts: &[OpenPart]) {
        if self.cross_shard.has_transactions() && parts.iter().any(|part| part.of.writes) {
            self.table.owners(db.id).for_each(|link| session.note_write(self.table.link(link).shard()));
        }
    }

    /// Passes a part to its link.
    #[inline]
    fn submit(
        &self,
        head: OpenPartHead,
        commands: Bytes,
        deadline: Instant,
        (db, client): (&DatabaseState, u64),
        waiter: PartWaiter,
    ) {
        let OpenPartHead { of: PartRoute { link, logged, .. }, database, count, placed, .. } = head;
        let link = self.table.link(link);
        let slot_version = self.table.version_on(database, link.shard());
        let part =
            BatchPart { database, logged, placed, count, commands, slot_version, deadline, client, waiter };
        if head.spans {
            db.process.router.submit_in_order(part, Arc::clone(&self.table))
        } else {
            link.submit(part)
        }
    }

    /// Answers a part of reads directly from this process, without queueing, if that is possible.
    fn read_here(&self, part: &OpenPart, seen: Option<&SharedPositions>) -> Option<PartResult> {
        if part.of.logged || part.placed || part.spans || !self.in_flight.is_idle(part.of.link) {
            return None;
        }
        let mut replies = Vec::with_capacity(reply_capacity(part));
        let link = self.table.link(part.of.link);
        let version = self.table.version_on(part.database, link.shard());
        let read = link.read_here(part.database, version, &part.commands, &mut replies);
        // If the shard may lack a script, use the link instead, so that the script can be fetched from another shard.
        let misses = read && part.by_sha && missing_scripts::may_be_missing(&replies);
        if read && let Some(mut seen) = seen.map(|seen| seen.lock()) {
            let followed = seen.followed();
            seen.note_routes(self.table.slot_version(part.database));
            seen.advance_to_leader(link.shard(), link.index(), followed);
        }
        (read && !misses).then(|| Ok(Bytes::from(replies)))
    }
}
