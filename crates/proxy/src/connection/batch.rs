//! Tracks an in-flight batch: the commands of one socket read and the shard replies that each of them awaits.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use meridian_command::{
    Command, EngineCommand, Merge, Protocol, ReplyError, Route,
    wire::{Record, Records, Replies},
};
use meridian_router::{RoutingTable, WaitFor, plan::ByKey};
use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::{
    assembly::{self, CompletedCommands, PartReader, assemble, latency_of, note_slow},
    backlog::{Backlog, BacklogVerdict},
    output::{NOTABLE_BYTES, Output},
};
use crate::{
    DatabaseState,
    clients::ConnectedClient,
    follower_read::{level::SharedPositions, session_token::FollowedTokens},
    script_sync::{self, ScriptCall},
    state::buffer_pool::BufferLease,
    tracking::{InFlightGuard, is_script},
};

/// Backpressure threshold in bytes, applied separately to unsent replies and to replies waiting for earlier ones.
/// Beyond it, further large replies are deferred.
pub(super) const AHEAD_BYTES: usize = 16 << 20;
/// A part stops waiting for earlier ones after this long, because after a slot move they may be queued behind it.
const EARLIER_PARTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Batches with at least this many bytes of commands count against the buffers of their database.
const UNCOUNTED_BYTES: usize = 512;
/// Interval between two checks of the earlier parts.
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Where the reply of one command comes from.
#[derive(Debug)]
pub(super) enum ReplySource {
    /// This process produced the reply; the range refers to the batch's own buffer.
    Here(Range<usize>),
    /// The next reply of a part.
    Part(usize),
    /// The next reply of a part, which covers a whole transaction.
    Exec(Box<ExecReply>),
    /// The next replies of several parts, merged into one.
    Merged(Box<MergedReply>),
}

/// A transaction that a shard executes.
#[derive(Debug)]
pub(super) struct ExecReply {
    pub(super) part: usize,
    /// The transaction's commands, for the statistics, with the [`capitals`] of their names.
    pub(super) commands: Vec<(Command, u64)>,
}

/// A command that several shards answer.
#[derive(Debug)]
pub(super) struct MergedReply {
    pub(super) how: Merge,
    /// The command may have changed data on each shard that executed it.
    pub(super) writes: bool,
    pub(super) protocol: Protocol,
    /// The indexes of the parts, one for each shard's share of the command.
    pub(super) parts: SmallVec<[usize; 4]>,
    /// For every key of the call, the index of its share.
    pub(super) by_key: ByKey,
}

/// One command of a batch.
#[derive(Debug)]
pub(super) struct PendingReply {
    /// The command to count in the statistics; `None` if the reply needs no counting here.
    pub(super) command: Option<Command>,
    pub(super) source: ReplySource,
    /// The client has asked for no reply.
    pub(super) silent: bool,
    /// The [`capitals`] of the command's name.
    pub(super) capitals: u64,
}

impl PendingReply {
    /// The parts that each contribute one reply to this command.
    fn parts(&self) -> &[usize] {
        match &self.source {
            ReplySource::Here(_) => &[],
            ReplySource::Part(part) => std::slice::from_ref(part),
            ReplySource::Exec(exec) => std::slice::from_ref(&exec.part),
            ReplySource::Merged(merged) => &merged.parts,
        }
    }

    fn calls_script(&self) -> bool {
        let is_one = |command: Command| matches!(command, Command::Engine(command) if is_script(command));
        match &self.source {
            ReplySource::Exec(exec) => exec.commands.iter().any(|(command, _)| is_one(*command)),
            _ => self.command.is_some_and(is_one),
        }
    }
}

/// A bit mask of the letters in a command name that the client sent in upper case, from which its spelling can be
/// restored. One bit position separates the words of a name.
pub(super) fn capitals<'a>(name: impl Iterator<Item = &'a [u8]>) -> u64 {
    let mut capitals = 0;
    let mut at = 0_u32;
    for word in name {
        for letter in word {
            capitals |= u64::from(letter.is_ascii_uppercase()).checked_shl(at).unwrap_or(0);
            at += 1;
        }
        at += 1;
    }
    capitals
}

/// Restores a command's name as the client spelled it.
pub(super) fn name_as_sent(command: Command, capitals: u64) -> String {
    let letters = command.spec().name.chars().zip(0_u32..);
    let as_sent = letters.map(|(letter, at)| match capitals.checked_shr(at).unwrap_or(0) & 1 {
        0 => letter.to_ascii_lowercase(),
        _ => letter,
    });
    as_sent.collect()
}

/// Counts a connection's in-flight parts per link, so that its commands never overtake each other.
///
/// The low 32 bits count parts that go through the Raft log, the high 32 bits those that do not. Links share a
/// counter as [`link_cell`] says, which can only make a link look busier.
#[derive(Debug)]
pub(super) struct InFlight {
    links: Box<[AtomicU64]>,
}

const LOGGED: u64 = 1;
const READS: u64 = 1 << 32;

/// The position of a link in an array of `cells`, which is a power of two. Links share one only if their indexes are at least
/// that far apart.
pub(super) fn link_cell(link: usize, cells: usize) -> usize {
    link & (cells - 1)
}

impl InFlight {
    pub(super) fn new(cells: usize) -> Arc<InFlight> {
        Arc::new(InFlight { links: (0..cells).map(|_| AtomicU64::new(0)).collect() })
    }

    fn of(&self, link: usize) -> &AtomicU64 {
        &self.links[link_cell(link, self.links.len())]
    }

    fn weight(logged: bool) -> u64 {
        if logged { LOGGED } else { READS }
    }

    pub(super) fn begin(&self, link: usize, logged: bool) {
        self.of(link).fetch_add(Self::weight(logged), Ordering::AcqRel);
    }

    fn end(&self, link: usize, logged: bool) {
        self.of(link).fetch_sub(Self::weight(logged), Ordering::AcqRel);
    }

    /// Whether no part is in flight on the link.
    pub(super) fn is_idle(&self, link: usize) -> bool {
        self.of(link).load(Ordering::Acquire) == 0
    }

    /// Whether a part that goes through the Raft log is in flight on the link.
    pub(super) fn writes(&self, link: usize) -> bool {
        self.of(link).load(Ordering::Acquire) & (READS - 1) != 0
    }
}

/// The link of a part, and whether the part goes through the Raft log.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartRoute {
    pub(super) link: usize,
    pub(super) logged: bool,
}

/// The commands of a batch that go over one link together.
pub(super) struct EncodedPart {
    pub(super) route: PartRoute,
    pub(super) commands: Bytes,
}

/// Replies to a part, or one error for all its commands.
pub(super) type PartResult = Result<Bytes, ReplyError>;

/// The result of each part of a batch, once it has arrived. Most batches have one part.
pub(super) type PartResults = SmallVec<[Option<PartResult>; 1]>;

/// The progress of a batch whose replies go out before it is complete, because a shard has deferred commands.
#[derive(Debug, Default)]
struct StreamProgress {
    /// Per part, the replies that arrived before it completed and are not written yet.
    early: Vec<Bytes>,
    /// Number of commands whose replies are written.
    written: usize,
}

/// The commands of one socket read.
#[derive(Debug)]
pub(crate) struct ReadBatch {
    output: Arc<Output>,
    in_flight: Arc<InFlight>,
    db: Arc<DatabaseState>,
    started: Instant,
    /// When the commands were read from the client.
    read_at: Instant,
    slots: Vec<PendingReply>,
    here: Vec<u8>,
    parts: SmallVec<[PartRoute; 1]>,
    /// The encoded commands of each part, for the slow log and for retrying scripts.
    texts: SmallVec<[Bytes; 1]>,
    client: Arc<ConnectedClient>,
    results: Mutex<PartResults>,
    /// Locked after `results`.
    stream: Mutex<StreamProgress>,
    streams: AtomicBool,
    /// While this is the connection's oldest batch: the part whose reply is needed next.
    awaited: AtomicUsize,
    /// This batch's share of [`Output::parked`].
    parked: AtomicUsize,
    /// Number of unanswered parts. With EVALSHA it is one higher until it is known that no script is missing.
    missing: AtomicUsize,
    /// The routing table that the link indexes refer to. Set only if an EVALSHA may need a script from another shard.
    by_sha: Option<Arc<RoutingTable>>,
    /// The client-side caching guard, released once the replies are written.
    flight: Mutex<Option<InFlightGuard>>,
    seen: Option<BatchSession>,
    calls_scripts: bool,
    /// Counts `texts` against the buffers of the database, unless they are tiny.
    _running: Option<BufferLease>,
}

/// The connection that a batch belongs to.
#[derive(Debug)]
pub(super) struct BatchOwner {
    pub(super) output: Arc<Output>,
    pub(super) db: Arc<DatabaseState>,
    pub(super) client: Arc<ConnectedClient>,
    /// When the connection read the commands.
    pub(super) read_at: Instant,
    /// Present if the client has key tracking enabled.
    pub(super) flight: Option<InFlightGuard>,
    /// Present if the client's session positions are recorded.
    pub(super) seen: Option<BatchSession>,
}

/// The session that the replies of a batch advance.
#[derive(Debug)]
pub(super) struct BatchSession {
    positions: SharedPositions,
    /// The routing table that the link indexes refer to.
    table: Arc<RoutingTable>,
    /// `None` if the batch spans shards: it may have replies although its link's leader has not answered.
    followed: Option<FollowedTokens>,
}

impl BatchSession {
    /// For a batch that is about to be sent, and `spans` shards or not.
    pub(super) fn new(positions: &SharedPositions, table: &Arc<RoutingTable>, spans: bool) -> BatchSession {
        let followed = (!spans).then(|| positions.lock().followed());
        BatchSession { positions: Arc::clone(positions), table: Arc::clone(table), followed }
    }
}

impl ReadBatch {
    pub(super) fn new(
        owner: BatchOwner,
        in_flight: Arc<InFlight>,
        slots: Vec<PendingReply>,
        here: Vec<u8>,
        parts: impl Iterator<Item = EncodedPart>,
        results: PartResults,
        table: &Arc<RoutingTable>,
    ) -> Arc<ReadBatch> {
        let BatchOwner { output, db, client, read_at, flight, seen } = owner;
        let (parts, texts): (_, SmallVec<[Bytes; 1]>) = parts.map(|part| (part.route, part.commands)).unzip();
        let bytes: usize = texts.iter().map(Bytes::len).sum();
        let running = (bytes >= UNCOUNTED_BYTES && !db.is_first()).then(|| {
            let mut lease = db.stats.pools.running.lease();
            lease.set(bytes);
            lease
        });
        let missing = results.iter().filter(|result| result.is_none()).count();
        let read = results.iter().flatten().flatten().map(Bytes::len).filter(|bytes| *bytes >= NOTABLE_BYTES);
        let parked = read.sum();
        if parked > 0 {
            output.parked().fetch_add(parked, Ordering::Relaxed);
        }
        let by_sha = (missing > 0 && slots.iter().any(is_by_sha) && table.owners(db.id).len() > 1)
            .then(|| Arc::clone(table));
        let missing = missing + usize::from(by_sha.is_some());
        let calls_scripts = slots.iter().any(PendingReply::calls_script);
        Arc::new(ReadBatch {
            output,
            in_flight,
            db,
            started: Instant::now(),
            read_at,
            slots,
            here,
            parts,
            texts,
            client,
            results: Mutex::new(results),
            _running: running,
            stream: Mutex::default(),
            streams: AtomicBool::new(false),
            awaited: AtomicUsize::new(usize::MAX),
            parked: AtomicUsize::new(parked),
            missing: AtomicUsize::new(missing),
            by_sha,
            flight: Mutex::new(flight),
            seen,
            calls_scripts,
        })
    }

    /// Number of commands in the batch.
    pub(super) fn commands(&self) -> usize {
        self.slots.len()
    }

    /// Whether the batch calls scripts, which may publish messages to their own client.
    pub(super) fn calls_scripts(&self) -> bool {
        self.calls_scripts
    }

    /// Whether every part has its replies.
    pub(super) fn is_complete(&self) -> bool {
        self.missing.load(Ordering::Acquire) == 0
    }

    /// Takes the client-side caching guard, which is to be released once the replies are written.
    pub(super) fn take_flight(&self) -> Option<InFlightGuard> {
        self.flight.lock().take()
    }

    /// Appends the replies that are not written yet, in the order of the commands.
    pub(super) fn assemble(&self, out: &mut Vec<u8>) {
        let took = latency_of(self.started, self.slots.len());
        if self.streams.load(Ordering::Acquire) {
            self.stream_to(out);
        } else {
            let mut results = std::mem::take(&mut *self.results.lock());
            assemble(&self.slots, &self.here, &mut results, &self.db, &self.client, took, out);
        }
        self.set_parked(0);
        note_slow(&self.slots, &|part| &self.texts[part][..], &self.db, &self.client, took);
    }

    /// If the batch is streaming, appends its leading replies although it is incomplete. Returns whether there were
    /// any.
    pub(super) fn assemble_front(&self, out: &mut Vec<u8>) -> bool {
        self.streams.load(Ordering::Acquire) && self.stream_to(out)
    }

    fn stream_to(&self, out: &mut Vec<u8>) -> bool {
        let mut results = self.results.lock();
        let mut stream = self.stream.lock();
        stream.early.resize(results.len(), Bytes::new());
        let readers =
            stream.early.iter().zip(&*results).map(|(early, result)| PartReader::new(early, result));
        let mut readers: Vec<PartReader<'_>> = readers.collect();
        let slots = &self.slots[stream.written..];
        let mut ahead = readers.clone();
        let ready = slots.iter().take_while(|slot| {
            let is_missing =
                |part: &&usize| results[**part].is_none() && ahead[**part].early.rest().is_empty();
            let missing = slot.parts().iter().find(is_missing).copied();
            self.awaited.store(missing.unwrap_or(usize::MAX), Ordering::Relaxed);
            slot.parts().iter().for_each(|part| _ = ahead[*part].answer());
            missing.is_none()
        });
        let slots = &slots[..ready.count()];
        let took = latency_of(self.started, self.slots.len());
        let completed = CompletedCommands { slots, here: &self.here, took, taken_over: false };
        assembly::write(completed, &mut readers, &self.db, &self.client, out);
        let left = readers
            .iter()
            .map(|reader| (reader.early.rest().len(), reader.rest.map_or(0, |rest| rest.rest().len())));
        let left: Vec<(usize, usize)> = left.collect();
        self.set_parked(left.iter().map(|(early, rest)| early + rest).sum());
        for (part, (early, rest)) in left.into_iter().enumerate() {
            keep_last(&mut stream.early[part], early);
            if let Some(Ok(replies)) = &mut results[part] {
                keep_last(replies, rest);
            }
        }
        stream.written += slots.len();
        !slots.is_empty()
    }

    /// Counts large replies that have arrived as parked. The caller holds the lock of `results`.
    fn park(&self, bytes: usize) {
        if bytes >= NOTABLE_BYTES {
            self.parked.fetch_add(bytes, Ordering::Relaxed);
            self.output.parked().fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn set_parked(&self, bytes: usize) {
        if bytes != self.parked.load(Ordering::Relaxed) {
            let before = self.parked.swap(bytes, Ordering::Relaxed);
            self.output.parked().fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Whether this part may proceed: either few replies are parked, or they are waiting for this part.
    fn is_in_turn(&self, part: usize) -> bool {
        !self.output.is_behind() || self.awaited.load(Ordering::Relaxed) == part
    }

    async fn wait_for_room(self: Arc<Self>, part: usize) {
        // Start streaming: the batch's own completed parts may hold all the parked bytes.
        self.streams.store(true, Ordering::Release);
        self.output.batch_done();
        let output = &self.output;
        let mut backlog = Backlog::new();
        let mut idle_since = (Instant::now(), 0);
        while !output.is_broken() {
            let then = match backlog.check(output, &self.db) {
                BacklogVerdict::Close => return,
                BacklogVerdict::WaitUntil(then) => then,
                BacklogVerdict::Execute if self.is_in_turn(part) => return,
                BacklogVerdict::Execute => {
                    if idle_since.1 != output.taken() {
                        idle_since = (Instant::now(), output.taken());
                    } else if idle_since.0.elapsed() >= EARLIER_PARTS_TIMEOUT {
                        return;
                    }
                    Instant::now() + TURN_POLL_INTERVAL
                }
            };
            let taken = (output.waiting_bytes() > 0).then(|| output.taken());
            tokio::select! {
                biased;
                _ = output.drained(), if taken.is_some() => {}
                () = tokio::time::sleep_until(then) => {}
            }
            taken.into_iter().for_each(|taken| output.note_waited(taken));
        }
    }

    /// When the commands were read from the client.
    pub(super) fn read_at(&self) -> Instant {
        self.read_at
    }

    /// The time after which the batch's writes must not be applied.
    pub(super) fn deadline(&self) -> Instant {
        self.db.process.router.write_deadline(self.output.counts_from(self.read_at))
    }
}

/// Keeps only the last `length` bytes, and frees the buffer if none remain.
fn keep_last(bytes: &mut Bytes, length: usize) {
    if length == 0 { *bytes = Bytes::new() } else { bytes.advance(bytes.len() - length) }
}

impl WaitFor for ReadBatch {
    fn part_advanced(&self, part: usize, replies: Bytes) {
        self.note_missing_scripts(&replies);
        self.note_seen(self.parts[part].link);
        {
            let _results = self.results.lock();
            let mut stream = self.stream.lock();
            self.park(replies.len());
            stream.early.resize(self.parts.len(), Bytes::new());
            let early = &mut stream.early[part];
            *early = if early.is_empty() { replies } else { [&early[..], &replies].concat().into() };
        }
        self.streams.store(true, Ordering::Release);
        self.output.batch_done();
    }

    fn has_room(&self, part: usize) -> bool {
        !self.output.is_broken()
            && self.output.waiting_bytes() < AHEAD_BYTES
            && self.is_in_turn(part)
            && !self.db.stats.pools.replies.is_crowded(self.output.leased_bytes())
    }

    fn room(self: Arc<Self>, part: usize) -> BoxFuture<'static, ()> {
        Box::pin(self.wait_for_room(part))
    }

    fn write_deadline(&self) -> Option<Instant> {
        Some(self.deadline())
    }

    fn is_wanted(&self) -> bool {
        !self.output.is_broken()
    }

    fn part_done(self: Arc<Self>, part: usize, result: PartResult) {
        let PartRoute { link, logged } = self.parts[part];
        if let Ok(replies) = &result {
            self.note_missing_scripts(replies);
            self.note_seen(link);
        } else if self.started.elapsed() >= self.db.process.router.timeout()
            || logged && self.deadline() <= Instant::now()
        {
            self.output.set_timed_out(true);
        }
        {
            let mut results = self.results.lock();
            self.park(result.as_ref().map_or(0, Bytes::len));
            results[part] = Some(result);
        }
        self.in_flight.end(link, logged);
        match (self.missing.fetch_sub(1, Ordering::AcqRel), &self.by_sha) {
            (1, None) => self.put_out(),
            (2, Some(table)) => {
                // A streaming batch has already written replies, so it cannot retry. Its client gets NOSCRIPT, as from
                // Redis.
                let streams = self.streams.load(Ordering::Acquire);
                let found_missing = if streams { Vec::new() } else { self.missing_scripts() };
                if found_missing.is_empty() {
                    return self.whole();
                }
                tokio::spawn(Arc::clone(&self).sync_script(Arc::clone(table), found_missing));
            }
            _ if self.streams.load(Ordering::Acquire) => self.output.batch_done(),
            _ => {}
        }
    }
}

/// Whether a script is called by its SHA-1.
fn is_by_sha(slot: &PendingReply) -> bool {
    matches!(slot.command, Some(Command::Engine(EngineCommand::Evalsha | EngineCommand::EvalshaRo)))
}

fn sha_of<'a>(call: &'a Record<'_>) -> Option<&'a [u8]> {
    call.args()
        .get(1)
        .filter(|_| matches!(call.head.command, EngineCommand::Evalsha | EngineCommand::EvalshaRo))
}

/// Locates a call that its shard answered with NOSCRIPT, or a read that must be repeated behind it.
#[derive(Clone, Copy, Debug)]
struct MissingScript {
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
    /// Advances the client's session position to cover the shard's reply.
    fn note_seen(&self, link: usize) {
        let Some(BatchSession { positions, table, followed }) = &self.seen else { return };
        let link = table.link(link);
        let mut positions = positions.lock();
        positions.note_replies(&self.db, table, link);
        if let Some(followed) = followed {
            positions.advance_to_leader(link.shard(), link.index(), *followed);
        }
    }

    /// After a NOSCRIPT, the next call of any script checks its shard first.
    #[inline]
    fn note_missing_scripts(&self, replies: &[u8]) {
        if self.by_sha.is_some() && script_sync::may_be_missing(replies) {
            self.db.known_scripts.clear();
        }
    }

    /// Marks the batch as complete and writes its replies.
    fn whole(&self) {
        self.missing.store(0, Ordering::Release);
        self.put_out();
    }

    fn put_out(&self) {
        self.output.batch_done();
        self.db.diagnostics.monitors.show_scripts();
    }

    /// Finds the calls that were answered with NOSCRIPT. This is rare, since the shard was believed to have the
    /// script.
    fn missing_scripts(&self) -> Vec<MissingScript> {
        let has_others = self.output.unfinished() > 1;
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
                if is_early_read || sha_of(&call).is_some() && script_sync::is_missing(reply) {
                    found.push(MissingScript { part, record, start, end, is_overtaken: has_others });
                } else {
                    let earlier = found.iter_mut().rev().take_while(|one| !one.is_overtaken);
                    earlier.for_each(|one| one.is_overtaken = true);
                }
                start = end;
            }
        }
        found
    }

    /// Copies a script to its shard, and returns the reply to another call. `None` if that call would be out of order.
    async fn retry_script(&self, table: &Arc<RoutingTable>, missing: &MissingScript) -> Option<Vec<u8>> {
        let call = Records::new(&self.texts[missing.part]).nth(missing.record)?.ok()?;
        let sha = sha_of(&call).unwrap_or_default();
        let PartRoute { link, logged } = self.parts[missing.part];
        let database = self.db.id;
        let link = meridian_router::home_link(table, database, &call)
            .filter(|_| call.manner.is_trial)
            .unwrap_or(link);
        let by_sha = ScriptCall { table, database, link, sha };
        let router = &self.db.process.router;
        let known = &self.db.known_scripts;
        let record = call.bytes.to_vec();
        let is_there = sha.is_empty() || by_sha.sync_script(router, known).await.is_ok();
        if !is_there || missing.is_overtaken {
            return None;
        }
        let reply = match call.manner.is_trial {
            true => router.transact((database, self.client.id), &record).await,
            false => script_sync::call_script(router, known, self.client.id, by_sha, logged, record).await,
        };
        if let Some(seen) = &self.seen {
            seen.positions.lock().note_all_replies(&self.db, table);
        }
        Some(reply)
    }

    /// Retries the calls whose scripts can be copied from other shards.
    async fn sync_script(self: Arc<Self>, table: Arc<RoutingTable>, all: Vec<MissingScript>) {
        let mut retried = Vec::new();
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
