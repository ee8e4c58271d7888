//! Tracks an in-flight batch: the commands of one socket read and the shard replies that each of them awaits.

pub(super) mod missing_scripts;

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use meridian_command::{Command, ReplyError, acl::ScriptReport};
use meridian_router::{RoutingTable, WaitFor, shares::Shares};
use meridian_rt::clock::Instant;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::{
    assembly::{self, CompletedCommands, PartReader, assemble, latency_of, note_slow},
    backlog::{Backlog, BacklogVerdict},
    outbox::Post,
    output::{NOTABLE_BYTES, Output},
};
use crate::{
    DatabaseState,
    clients::ConnectedClient,
    follower_read::{level::SharedPositions, session_token::FollowedTokens},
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
    /// The only reply of a part that no shard gets: that of a query, or the count of a message's receivers.
    Later(usize),
    /// The next reply of a part, which covers a whole transaction.
    Exec(Box<ExecReply>),
    /// The next replies of several parts, merged into one.
    Merged(Box<MergedReply>),
}

/// A transaction that a shard executes.
#[derive(Debug)]
pub(super) struct ExecReply {
    /// `None` if it has only messages.
    pub(super) part: Option<usize>,
    /// The part with the replies to its messages, if it has any.
    pub(super) messages: Option<usize>,
    /// The transaction's commands, for the statistics, with the [`capitals`] of their names.
    pub(super) commands: Vec<(Command, u64)>,
}

/// A command that several shards answer.
#[derive(Debug)]
pub(super) struct MergedReply {
    pub(super) shares: Shares,
    /// The record of the whole command, if its batch may yet span shards.
    pub(super) whole: Vec<u8>,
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
    fn parts(&self) -> SmallVec<usize, 4> {
        match &self.source {
            ReplySource::Here(_) => SmallVec::new(),
            ReplySource::Part(part) | ReplySource::Later(part) => SmallVec::from([*part]),
            ReplySource::Exec(exec) => exec.part.into_iter().chain(exec.messages).collect(),
            ReplySource::Merged(merged) => merged.shares.parts.clone(),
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
/// The low 32 bits count parts that write, the high 32 bits the others. Links share a
/// counter as [`link_cell`] says, which can only make a link look busier.
#[derive(Debug)]
pub(super) struct InFlight {
    links: Box<[AtomicU64]>,
}

const WRITES: u64 = 1;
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

    fn weight(route: PartRoute) -> u64 {
        if route.writes { WRITES } else { READS }
    }

    pub(super) fn begin(&self, route: PartRoute) {
        self.of(route.link).fetch_add(Self::weight(route), Ordering::AcqRel);
    }

    fn end(&self, route: PartRoute) {
        self.of(route.link).fetch_sub(Self::weight(route), Ordering::AcqRel);
    }

    /// Whether no part is in flight on the link.
    pub(super) fn is_idle(&self, link: usize) -> bool {
        self.of(link).load(Ordering::Acquire) == 0
    }

    /// Whether a part that writes is in flight on the link.
    pub(super) fn writes(&self, link: usize) -> bool {
        self.of(link).load(Ordering::Acquire) & (READS - 1) != 0
    }
}

/// The link of a part, and whether the part goes through the Raft log.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartRoute {
    pub(super) link: usize,
    pub(super) logged: bool,
    /// The part contains a write. Reads may go through the Raft log too.
    pub(super) writes: bool,
}

/// The commands of a batch that go over one link together.
pub(super) struct EncodedPart {
    pub(super) route: PartRoute,
    pub(super) commands: Bytes,
}

/// Replies to a part, or one error for all its commands.
pub(super) type PartResult = Result<Bytes, ReplyError>;

/// The result of each part of a batch, once it has arrived. Those for shards come first. Most batches have one part.
pub(super) type PartResults = SmallVec<Option<PartResult>, 1>;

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
    /// The start of its latency.
    arrived: Instant,
    started: Instant,
    /// When the commands were read from the client.
    read_at: Instant,
    slots: Vec<PendingReply>,
    here: Vec<u8>,
    parts: SmallVec<PartRoute, 1>,
    /// The encoded commands of each part, for the slow log and for retrying scripts.
    texts: SmallVec<Bytes, 1>,
    client: Arc<ConnectedClient>,
    results: Mutex<PartResults>,
    /// Locked after `results`.
    stream: Mutex<StreamProgress>,
    streams: AtomicBool,
    /// While this is the connection's oldest batch: the part whose reply is needed next.
    awaited: AtomicUsize,
    /// This batch's share of [`Output::parked`].
    parked: AtomicUsize,
    /// Number of unanswered parts for shards. With EVALSHA it is one higher until it is known that no script is missing.
    missing: AtomicUsize,
    /// Number of the other unanswered parts.
    missing_later: AtomicUsize,
    /// The posts that are not due yet. Locked before `results`.
    posts: Mutex<VecDeque<Post>>,
    /// Counts the large replies of queries against the buffers of the database.
    replies_lease: Mutex<Option<BufferLease>>,
    /// The bytes with which it counts against the [window](super::window).
    pub(super) window_bytes: usize,
    /// The routing table that the link indexes refer to. Set only if an EVALSHA may need a script from another shard.
    by_sha: Option<Arc<RoutingTable>>,
    /// The client-side caching guard, released once the replies are written.
    flight: Mutex<Option<InFlightGuard>>,
    seen: Option<BatchSession>,
    may_publish: bool,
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
    pub(super) posts: Vec<Post>,
    pub(super) window_bytes: usize,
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
        let BatchOwner { output, db, client, read_at, flight, seen, posts, window_bytes } = owner;
        let arrived = output.counts_from(read_at);
        let (parts, texts): (SmallVec<_, 1>, SmallVec<Bytes, 1>) =
            parts.map(|part| (part.route, part.commands)).unzip();
        let bytes: usize = texts.iter().map(Bytes::len).sum();
        let running = (bytes >= UNCOUNTED_BYTES && !db.is_first()).then(|| {
            let mut lease = db.stats.pools.running.lease();
            lease.set(bytes);
            lease
        });
        let missing = results[..parts.len()].iter().filter(|result| result.is_none()).count();
        let missing_later = AtomicUsize::new(results.len() - parts.len());
        let read = results.iter().flatten().flatten().map(Bytes::len).filter(|bytes| *bytes >= NOTABLE_BYTES);
        let parked = read.sum();
        if parked > 0 {
            output.parked().fetch_add(parked, Ordering::Relaxed);
        }
        let by_sha =
            (missing > 0 && slots.iter().any(missing_scripts::is_by_sha) && table.owners(db.id).len() > 1)
                .then(|| Arc::clone(table));
        let missing = missing + usize::from(by_sha.is_some());
        let may_publish = !posts.is_empty() || slots.iter().any(PendingReply::calls_script);
        Arc::new(ReadBatch {
            output,
            in_flight,
            db,
            arrived,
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
            may_publish,
            missing_later,
            posts: Mutex::new(posts.into()),
            replies_lease: Mutex::default(),
            window_bytes,
        })
    }

    /// Number of commands in the batch.
    pub(super) fn commands(&self) -> usize {
        self.slots.len()
    }

    /// Whether the batch has posts or scripts, which may publish messages to their own client.
    pub(super) fn may_publish(&self) -> bool {
        self.may_publish
    }

    /// Whether every part has its replies.
    pub(super) fn is_complete(&self) -> bool {
        self.missing.load(Ordering::Acquire) == 0 && self.missing_later.load(Ordering::Acquire) == 0
    }

    /// Whether the shards have answered all commands.
    pub(super) fn is_answered(&self) -> bool {
        self.missing.load(Ordering::SeqCst) == 0
    }

    /// Takes the posts whose earlier commands are answered, without the messages of a transaction that has not run. Returns
    /// whether the shards have answered all commands, so that the posts of later batches may be due.
    pub(super) fn take_due_posts(self: &Arc<Self>, due: &mut Vec<(Arc<ReadBatch>, Post)>) -> bool {
        let is_answered = self.is_answered();
        let mut posts = self.posts.lock();
        let may_retry = !is_answered && self.by_sha.is_some() && !self.streams.load(Ordering::Acquire);
        if posts.is_empty() || may_retry {
            return is_answered;
        }
        let results = self.results.lock();
        let mut stream = self.stream.lock();
        stream.early.resize(results.len(), Bytes::new());
        let readers =
            stream.early.iter().zip(&*results).map(|(early, result)| PartReader::new(early, result));
        let mut readers: Vec<PartReader<'_>> = readers.collect();
        for (at, slot) in self.slots.iter().enumerate().skip(stream.written) {
            let mut has_run = true;
            for part in slot.parts().into_iter().filter(|part| *part < self.parts.len()) {
                if results[part].is_none() && readers[part].early.rest().is_empty() {
                    return false;
                }
                has_run = readers[part].answer().is_ok_and(is_array);
            }
            if let Some(mut post) = posts.pop_front_if(|post| post.slot == at) {
                post.messages.retain(|_| has_run);
                due.push((Arc::clone(self), post));
            }
        }
        is_answered
    }

    /// Receives the result of a part that no shard gets.
    pub(super) fn later_done(&self, part: usize, result: PartResult) {
        let bytes = result.as_ref().map_or(0, Bytes::len);
        if bytes > NOTABLE_BYTES {
            let mut lease = self.replies_lease.lock();
            let lease = lease.get_or_insert_with(|| self.db.stats.pools.replies.lease());
            let is_first = lease.bytes() == 0 && self.output.unfinished() == 1;
            lease.set(lease.bytes() + bytes);
            if !is_first && lease.overflows() {
                self.output.cut_off("the replies of its queries exceed the client buffers of its database");
                // That ends its other queries.
                self.client.kill();
            }
        }
        self.results.lock()[part] = Some(result);
        self.missing_later.fetch_sub(1, Ordering::AcqRel);
        self.output.batch_done();
    }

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

    /// Marks the batch as complete and writes its replies.
    fn whole(&self) {
        self.missing.store(0, Ordering::SeqCst);
        self.output.note_answer();
        self.put_out();
    }

    fn put_out(&self) {
        self.output.batch_done();
        self.db.diagnostics.monitors.show_scripts();
    }

    /// Takes the client-side caching guard, which is to be released once the replies are written.
    pub(super) fn take_flight(&self) -> Option<InFlightGuard> {
        self.flight.lock().take()
    }

    /// Appends the replies that are not written yet, in the order of the commands.
    pub(super) fn assemble(&self, out: &mut Vec<u8>) {
        let took = latency_of(self.arrived, self.started, self.slots.len());
        // From now on they count as output.
        self.replies_lease.lock().take();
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
        let took = latency_of(self.arrived, self.started, self.slots.len());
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
        self.output.note_answer();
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
            for taken in taken.into_iter() {
                output.note_waited(taken);
            }
        }
    }

    /// The time after which the batch's writes must not be applied.
    pub(super) fn deadline(&self) -> Instant {
        self.db.process.router.write_deadline(self.output.counts_from(self.read_at))
    }
}

/// Whether the reply to a transaction has those of its commands.
fn is_array(reply: &[u8]) -> bool {
    let reply = ScriptReport::split(reply).map_or(reply, |(_, bare)| bare);
    reply.starts_with(b"*") && !reply.starts_with(b"*-")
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
            let results = self.results.lock();
            let mut stream = self.stream.lock();
            self.park(replies.len());
            stream.early.resize(results.len(), Bytes::new());
            let early = &mut stream.early[part];
            *early = if early.is_empty() { replies } else { [&early[..], &replies].concat().into() };
        }
        self.streams.store(true, Ordering::Release);
        self.output.note_answer();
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

    fn latest_deadline(&self) -> Option<Instant> {
        Some(self.deadline())
    }

    fn is_wanted(&self) -> bool {
        !self.output.is_broken()
    }

    fn part_done(self: Arc<Self>, part: usize, result: PartResult) {
        let route @ PartRoute { link, logged, .. } = self.parts[part];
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
        self.in_flight.end(route);
        let missing = self.missing.fetch_sub(1, Ordering::SeqCst);
        self.output.note_answer();
        match (missing, &self.by_sha) {
            (1, None) => self.put_out(),
            (2, Some(table)) => {
                // A streaming batch has already written replies, so it cannot retry. Its client gets NOSCRIPT, as from
                // Redis.
                let streams = self.streams.load(Ordering::Acquire);
                let found_missing = if streams { Vec::new() } else { self.missing_scripts() };
                if found_missing.is_empty() {
                    return self.whole();
                }
                tokio::spawn(Arc::clone(&self).retry_scripts(Arc::clone(table), found_missing));
            }
            _ if self.streams.load(Ordering::Acquire) => self.output.batch_done(),
            _ => {}
        }
    }
}
