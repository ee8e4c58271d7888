//! Groups the commands of one socket read by shard, and sends them as a batch.
//!
//! The commands for one shard form a part. Each link has at most one open part for reads and one that goes through the
//! Raft log. A read that follows a write of the same connection to the same shard goes through the log with it. That
//! way it sees this write and no later one, without waiting for it here.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use meridian_command::{Command, EngineCommand, Protocol, ProxyCommand, ReplyWriter, Route, wire};
use meridian_router::{
    BatchPart, DEADLINE_PASSED, Link, PartWaiter, RoutingTable,
    limits::PART_BYTES,
    plan::{ByKey, Plan, SplitCommand},
};
use meridian_rt::clock::Instant;
use meridian_topology::{CrossShard, DatabaseId, Feature, ReadLevel};
use smallvec::SmallVec;

use super::{
    assembly::{assemble, latency_of, note_slow},
    batch::{
        BatchOwner, BatchSession, EncodedPart, ExecReply, InFlight, MergedReply, PartResult, PartResults,
        PartRoute, PendingReply, ReadBatch, ReplySource, capitals, link_cell,
    },
    cross_shard::is_plain,
    follower_read::FollowerReplies,
    output::Output,
};
use crate::{
    DatabaseState,
    admission::paused::declares_no_writes,
    auth::users::UserAccount,
    follower_read::level::{ReadRequirement, SharedPositions, is_follower_readable},
    idempotency::IdempotencyEnvelope,
    script_sync,
    session::Session,
    tracking::{is_script, keys_read},
    transaction::PreparedTransaction,
};

/// The session state that applies to a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandContext {
    pub(super) client: u64,
    pub(super) database: DatabaseId,
    pub(super) db_index: u8,
    pub(super) protocol: Protocol,
    pub(super) manner: wire::ExecutionMode,
    /// The client may cache the keys that the command reads.
    pub(super) remembers: bool,
    /// A `MONITOR` client is attached to this process.
    pub(super) monitored: bool,
    /// The read consistency level of the command.
    pub(super) reads: ReadLevel,
    /// On a cluster listener, the slot of the command's keys.
    pub(super) slot: Option<meridian_topology::Slot>,
    /// A command whose keys are on several shards runs as a transaction.
    pub(super) crosses: bool,
}

/// Collects commands for the next batch.
#[derive(Debug)]
pub(super) struct BatchBuilder {
    table: Arc<RoutingTable>,
    in_flight: Arc<InFlight>,
    slots: Vec<PendingReply>,
    here: Vec<u8>,
    /// Bytes of the local replies since the connection last applied backpressure. They include those of earlier batches, since
    /// a batch may also be sent before it is full, as at the end of a time slice.
    pub(super) unchecked_reply_bytes: usize,
    parts: Vec<OpenPart>,
    /// The newest part of the links in each [cell](link_cell).
    newest: Vec<Option<usize>>,
    /// Keys that the client may cache once it has the replies.
    reads: Vec<Bytes>,
    /// The batch has scripts, which may read further such keys.
    scripts: bool,
    /// Set while a command with an idempotency key is being added.
    once: Option<IdempotencyEnvelope>,
    /// The transaction being added is read-only and need not go through the Raft log.
    only_reads: bool,
    /// Set while a command that is restricted to some of the shards is being added.
    part: Option<Arc<RoutingTable>>,
    /// The newest command covers the whole keyspace. After a slot move it is retried on all shards, so the next
    /// command must wait for its reply.
    pub(super) is_barrier: bool,
    /// The replies already obtained by follower reads.
    pub(super) answered: FollowerReplies,
    /// The size of the last batch. The next one is allocated at that size, so that it rarely has to grow.
    expected: BatchSize,
    /// The database's mode in `table`.
    pub(super) cross_shard: CrossShard,
    /// With transactions over shards, the only link that the unanswered commands go to, if there is one.
    pub(super) ordered_link: Option<usize>,
    order: BatchOrder,
}

/// How the commands of a batch keep their order over shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BatchOrder {
    /// All are [plain](is_plain), so the batch may yet span shards.
    #[default]
    Plain,
    /// It has others, and each part goes to its link.
    Mixed,
    /// It goes to the router as one part.
    Spanning,
}

/// The most bytes that are allocated for a part before its commands are known.
const EXPECTED_BYTES_MAX: usize = 4 << 10;
/// The capacity with which a `Vec` would begin by itself.
const VECTOR_START: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
struct BatchSize {
    commands: usize,
    part_bytes: usize,
}

/// The reads for one shard that a follower may answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct FollowerReadPart<'b> {
    pub(super) link: usize,
    pub(super) database: DatabaseId,
    pub(super) demand: ReadRequirement,
    pub(super) count: u32,
    pub(super) commands: &'b [u8],
}

#[derive(Debug)]
struct OpenPart {
    of: PartRoute,
    database: DatabaseId,
    count: u32,
    commands: Vec<u8>,
    /// The part contains a write. Reads may go through the Raft log too.
    writes: bool,
    /// The part calls scripts by their SHA-1.
    by_sha: bool,
    /// The part contains read-only scripts or transactions.
    scripts: bool,
    /// The reads are ordered by a position in the Raft log: see [`BatchPart::placed`].
    placed: bool,
    /// The consistency that the reads require of a follower.
    demand: ReadRequirement,
    /// The commands are for several shards, and the link is that of the first.
    spans: bool,
}

/// A part without its commands.
#[derive(Clone, Copy, Debug)]
struct OpenPartHead {
    of: PartRoute,
    database: DatabaseId,
    count: u32,
    placed: bool,
    writes: bool,
    spans: bool,
}

impl OpenPart {
    /// Removes and returns the newest record, which begins at `start`, if it makes the part exceed `limit` bytes. A
    /// part's only record is kept, and its link refuses it.
    fn take_excess(&mut self, start: usize, limit: usize) -> Option<Vec<u8>> {
        if self.commands.len() <= limit || start == 0 {
            return None;
        }
        self.count -= 1;
        Some(self.commands.split_off(start))
    }

    fn close(self) -> (OpenPartHead, Bytes) {
        let OpenPart { of, database, count, commands, placed, writes, spans, .. } = self;
        (OpenPartHead { of, database, count, placed, writes, spans }, Bytes::from(commands))
    }
}

impl BatchBuilder {
    /// A builder whose size follows from the shards of `database`, not from those of the cluster.
    pub(super) fn new(table: Arc<RoutingTable>, database: DatabaseId) -> BatchBuilder {
        let span = table.owners(database).min().zip(table.owners(database).max());
        let cells = span.map_or(1, |(first, last)| last - first + 1).next_power_of_two();
        BatchBuilder {
            cross_shard: table.cross_shard(database),
            ordered_link: None,
            order: BatchOrder::Plain,
            table,
            in_flight: InFlight::new(cells),
            slots: Vec::new(),
            here: Vec::new(),
            unchecked_reply_bytes: 0,
            parts: Vec::new(),
            newest: vec![None; cells],
            reads: Vec::new(),
            scripts: false,
            once: None,
            only_reads: false,
            part: None,
            is_barrier: false,
            answered: FollowerReplies::default(),
            expected: BatchSize::default(),
        }
    }

    /// The index of a link's newest part.
    #[inline]
    fn newest_part(&self, link: usize) -> Option<usize> {
        let last = self.newest[link_cell(link, self.newest.len())]?;
        if self.parts[last].of.link == link {
            return Some(last);
        }
        self.parts[..last].iter().rposition(|part| part.of.link == link)
    }

    /// Lets plain commands for any shard follow the collected ones in order, if those allow it.
    pub(super) fn span_shards(&mut self) -> bool {
        let may_span = self.order != BatchOrder::Mixed && !self.has_follower_reads();
        if may_span {
            (self.order, self.ordered_link) = (BatchOrder::Spanning, None);
        }
        may_span
    }

    /// Whether [`BatchBuilder::span_shards`] has succeeded for this batch.
    pub(super) fn spans_shards(&self) -> bool {
        self.order == BatchOrder::Spanning
    }

    /// Puts the commands of all parts into the first, in the client's order.
    #[cold]
    fn join_parts(&mut self) {
        let mut commands = Vec::with_capacity(self.parts.iter().map(|part| part.commands.len()).sum());
        let mut records: Vec<_> =
            self.parts.iter().map(|part| wire::Records::new(&part.commands).flatten()).collect();
        for slot in &mut self.slots {
            if let ReplySource::Part(part) = &mut slot.source {
                records[std::mem::take(part)]
                    .next()
                    .iter()
                    .for_each(|record| commands.extend_from_slice(record.bytes));
            }
        }
        drop(records);
        let count = self.parts.iter().map(|part| part.count).sum();
        let writes = self.parts.iter().any(|part| part.writes);
        self.parts.truncate(1);
        let first = &mut self.parts[0];
        (first.commands, first.count, first.writes, first.of.logged) = (commands, count, writes, writes);
        first.spans = true;
    }

    /// Whether a follower may answer some of the collected commands.
    pub(super) fn has_follower_reads(&self) -> bool {
        self.parts.iter().any(|part| !part.of.logged && part.demand.allows_follower())
    }

    /// Whether any part consists of reads that bypass the Raft log.
    pub(super) fn reads(&self) -> bool {
        self.parts.iter().any(|part| !part.of.logged)
    }

    /// The parts that a follower may answer, with their indexes. The client has no other command in flight to these
    /// shards.
    pub(super) fn follower_read_parts(&self) -> impl Iterator<Item = (usize, FollowerReadPart<'_>)> {
        let may_be = |part: &OpenPart| {
            !part.of.logged
                && !part.placed
                && part.demand.allows_follower()
                && self.in_flight.is_idle(part.of.link)
        };
        let parts = self.parts.iter().enumerate().filter(move |(_, part)| may_be(part));
        parts.map(|(at, part)| {
            let OpenPart { of, database, count, ref commands, demand, .. } = *part;
            (at, FollowerReadPart { link: of.link, database, demand, count, commands })
        })
    }

    /// Runs `take` so that [`BatchBuilder::engine`] adds its command with an idempotency key (`once`), or only for the
    /// shards of a restricted table (`part`).
    pub(super) fn engine_with(
        &mut self,
        once: Option<IdempotencyEnvelope>,
        part: Option<Arc<RoutingTable>>,
        take: impl FnOnce(&mut BatchBuilder),
    ) {
        (self.once, self.part) = (once, part);
        take(self);
        (self.once, self.part) = (None, None);
    }

    pub(super) fn table(&self) -> &Arc<RoutingTable> {
        &self.table
    }

    /// Total bytes of the collected commands, and of the local replies that backpressure has not seen yet.
    pub(super) fn bytes(&self) -> usize {
        self.parts.iter().fold(self.unchecked_reply_bytes, |bytes, part| bytes + part.commands.len())
    }

    /// Whether any collected command goes to a shard.
    pub(super) fn has_parts(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Number of collected commands.
    pub(super) fn commands(&self) -> usize {
        self.slots.len()
    }

    /// Adds a reply that is produced locally.
    pub(super) fn answer(
        &mut self,
        command: Option<Command>,
        context: CommandContext,
        write: impl FnOnce(&mut ReplyWriter<'_>),
    ) {
        let start = self.here.len();
        write(&mut ReplyWriter::new(&mut self.here, context.protocol));
        self.unchecked_reply_bytes += self.here.len() - start;
        let source = ReplySource::Here(Range { start, end: self.here.len() });
        self.slots.push(PendingReply { command, source, silent: false, capitals: 0 });
    }

    /// Removes and returns the newest local reply, because it will be sent later.
    pub(super) fn take_back(&mut self) -> Vec<u8> {
        match self.slots.pop() {
            Some(PendingReply { source: ReplySource::Here(range), .. }) => self.here.split_off(range.start),
            _ => Vec::new(),
        }
    }

    /// The client has asked for no reply to the newest command.
    pub(super) fn silence(&mut self) {
        if let Some(slot) = self.slots.last_mut() {
            slot.silent = true;
        }
    }

    /// Like [`BatchBuilder::engine`], for a command with one key that is no script.
    #[inline]
    pub(super) fn single_key(
        &mut self,
        command: EngineCommand,
        link: usize,
        context: CommandContext,
        call: &[&[u8]],
        name: usize,
    ) {
        if context.remembers {
            self.remember(keys_read(command, call), false);
        }
        let head = wire::Head { command, protocol: context.protocol, db_index: context.db_index };
        let source = ReplySource::Part(self.add(link, head, context, call[name..].iter().copied()));
        let capitals = capitals(call[..name].iter().copied());
        self.slots.push(PendingReply {
            command: Some(Command::Engine(command)),
            source,
            silent: false,
            capitals,
        });
    }

    /// Adds a command for one or more shards. `call` is the whole call, whose first `name` words are the command name.
    ///
    /// [`Plan::Random`] is not handled here, because the choice of shard depends on replies. Neither are writes with
    /// [`Plan::All`].
    pub(super) fn engine(
        &mut self,
        command: EngineCommand,
        plan: Plan,
        context: CommandContext,
        call: &[&[u8]],
        name: usize,
        account: &UserAccount,
    ) {
        self.is_barrier = command.spec().route.is_about_all();
        if self.cross_shard == CrossShard::Atomic
            && self.order == BatchOrder::Plain
            && !(matches!(plan, Plan::One(_)) && self.once.is_none() && is_plain(command, call))
        {
            self.order = BatchOrder::Mixed;
        }
        // A script that declares `no-writes` is executed like EVAL_RO.
        let reads =
            command == EngineCommand::Eval && call.get(name).is_some_and(|text| declares_no_writes(text));
        let executed = if reads { EngineCommand::EvalRo } else { command };
        let head = wire::Head { command: executed, protocol: context.protocol, db_index: context.db_index };
        if context.remembers {
            self.remember(keys_read(command, call), is_script(command));
        }
        let source = match plan {
            Plan::One(link) => ReplySource::Part(self.add(link, head, context, call[name..].iter().copied())),
            Plan::Cursor { link, last_slot } => {
                let last_slot = last_slot.number().to_string();
                let mut args: Vec<&[u8]> = vec![last_slot.as_bytes()];
                args.extend(&call[name..]);
                ReplySource::Part(self.add(link, head, context, args.into_iter()))
            }
            Plan::Within { link, slots } => {
                let granted = account.granted(command.spec().route, &slots, context.monitored);
                let mut args: Vec<&[u8]> = vec![&granted];
                args.extend(&call[name..]);
                ReplySource::Part(self.add(link, head, context, args.into_iter()))
            }
            Plan::All => {
                let table = self.part.as_ref().unwrap_or(&self.table);
                let links: Vec<usize> = table.owners(context.database).collect();
                let parts = links
                    .into_iter()
                    .map(|link| self.add(link, head, context, call[name..].iter().copied()))
                    .collect();
                merged(command, context, parts, ByKey::new())
            }
            Plan::Split(split) => {
                let SplitCommand { shares, by_key } = *split;
                if let Some(once) =
                    self.once.as_mut().filter(|_| self.table.format().has(Feature::SplitIdempotency))
                {
                    once.whole = Some(wire::fingerprint(head, &call[name..]));
                }
                let parts = shares
                    .iter()
                    .map(|share| {
                        let args = share.arguments.iter().map(|position| call[*position]);
                        self.add(share.link, head, context, args)
                    })
                    .collect();
                merged(command, context, parts, by_key)
            }
            Plan::Random => unreachable!("drawn by the connection"),
        };
        let capitals = capitals(call[..name].iter().copied());
        self.slots.push(PendingReply {
            command: Some(Command::Engine(command)),
            source,
            silent: false,
            capitals,
        });
    }

    /// Notes keys that the client may cache, and whether scripts may read more.
    pub(super) fn remember(&mut self, reads: Vec<Bytes>, scripts: bool) {
        self.reads.extend(reads);
        self.scripts |= scripts;
    }

    /// Adds a transaction for a shard.
    pub(super) fn exec(&mut self, link: usize, prepared: &PreparedTransaction, context: CommandContext) {
        self.is_barrier = prepared.queued.iter().any(|queued| queued.command.spec().route.is_about_all());
        self.order = BatchOrder::Mixed;
        if context.remembers {
            let (reads, scripts) = prepared.reads(None);
            self.remember(reads, scripts);
        }
        let command = EngineCommand::ExecuteAll;
        let head = wire::Head { command, protocol: context.protocol, db_index: context.db_index };
        let args = [prepared.conditions.as_slice(), prepared.records.as_slice()];
        self.once.clone_from(&prepared.once);
        self.only_reads = prepared.only_reads;
        let context = CommandContext { manner: prepared.manner(context.manner), ..context };
        let part = self.add(link, head, context, args.into_iter());
        (self.once, self.only_reads) = (None, false);
        let commands = prepared
            .queued
            .iter()
            .map(|queued| (queued.command, capitals(queued.words().into_iter().take(queued.name))))
            .collect();
        let source = ReplySource::Exec(Box::new(ExecReply { part, commands }));
        let command = Some(Command::Proxy(ProxyCommand::Exec));
        self.slots.push(PendingReply { command, source, silent: false, capitals: 0 });
    }

    fn add<'a>(
        &mut self,
        link: usize,
        head: wire::Head,
        context: CommandContext,
        args: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    ) -> usize {
        let newest_at = self.newest_part(link);
        let newest = newest_at.map(|part| &self.parts[part]);
        let behind_writes =
            newest.map_or_else(|| self.in_flight.writes(link), |newest| newest.of.logged || newest.placed);
        // The keys that a script reads are reported through the Raft log, under the call's sequence number. So the
        // script of a caching client is logged, and every replica runs it. Inside a transaction a script is not a
        // separate command: it runs with the others, or the transaction would not be atomic.
        // Only the log runs trials.
        let is_logged_script = (context.remembers || context.manner.is_trial) && is_script(head.command);
        let writes = head.command.spec().is_write() && !self.only_reads || is_logged_script;
        // A read-only script is kept apart from writes, because only the leader runs it, at its log position between
        // them. Reads that follow it stay in its part.
        let script = (head.command.spec().route == Route::Script || self.only_reads) && !writes;
        let joins = script || newest.is_some_and(|newest| newest.placed);
        let logged = writes || behind_writes && !joins;
        let fits =
            newest.is_some_and(|newest| newest.of.logged == logged && newest.database == context.database);
        let part = match newest_at.filter(|_| fits) {
            Some(part) => part,
            None => self.open(PartRoute { link, logged }, context.database, behind_writes && !logged),
        };
        let open = &mut self.parts[part];
        open.count += 1;
        open.scripts |= script;
        open.writes |= writes;
        let level = if is_follower_readable(head.command) { context.reads } else { ReadLevel::Linearizable };
        open.demand.add(level);
        let start = open.commands.len();
        open.by_sha |= head.command == EngineCommand::EvalshaRo;
        wire::encode(&mut open.commands, head, args);
        context.manner.note(&mut open.commands[start..]);
        if let Some(once) = &self.once {
            once.put(&mut open.commands, start);
        }
        let Some(record) = open.take_excess(start, PART_BYTES) else { return part };
        let by_sha = open.by_sha;
        let placed = open.placed;
        let demand = open.demand;
        let part = self.open(PartRoute { link, logged }, context.database, placed);
        let open = &mut self.parts[part];
        (open.count, open.commands, open.by_sha, open.scripts) = (1, record, by_sha, script);
        (open.demand, open.writes) = (demand, writes);
        part
    }

    /// Starts a new part and returns its index.
    fn open(&mut self, of: PartRoute, database: DatabaseId, placed: bool) -> usize {
        if self.slots.capacity() == 0 && self.parts.capacity() == 0 {
            // Growing an empty vector takes several times the instructions.
            self.slots = Vec::with_capacity(self.expected.commands.max(VECTOR_START));
            self.parts = Vec::with_capacity(VECTOR_START);
        }
        self.slots.reserve(self.expected.commands.saturating_sub(self.slots.len()));
        self.parts.push(OpenPart {
            of,
            database,
            count: 0,
            commands: Vec::with_capacity(if self.parts.is_empty() { self.expected.part_bytes } else { 0 }),
            writes: false,
            by_sha: false,
            scripts: false,
            placed,
            demand: ReadRequirement::default(),
            spans: false,
        });
        let part = self.parts.len() - 1;
        let cell = link_cell(of.link, self.newest.len());
        self.newest[cell] = Some(part);
        part
    }

    /// Sends the collected commands and starts a new batch. Parts that can be answered locally are answered at once.
    ///
    /// The deadline of writes counts from `read_at`. `waited_until` is the deadline of reads that have already waited.
    pub(super) fn send(
        &mut self,
        session: &mut Session,
        output: &Arc<Output>,
        db: &Arc<DatabaseState>,
        read_at: Instant,
        waited_until: Option<Instant>,
    ) {
        if self.slots.is_empty() {
            return;
        }
        if std::mem::take(&mut self.order) == BatchOrder::Spanning {
            self.join_parts();
        }
        let FollowerReplies { since, parts: answered } = std::mem::take(&mut self.answered);
        let started = since.unwrap_or_else(Instant::now);
        let slots = std::mem::take(&mut self.slots);
        let here = std::mem::take(&mut self.here);
        let mut parts = std::mem::take(&mut self.parts);
        self.newest.fill(None);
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
        if output.unfinished() == 0 && results.iter().all(Option::is_some) {
            let client = session.client();
            let took = latency_of(started, slots.len());
            output.write(flight, |out| assemble(&slots, &here, &mut results, db, client, took, out));
            db.diagnostics.monitors.show_scripts();
            note_slow(&slots, &|part| &parts[part].commands[..], db, client, took);
            self.recycle(slots, parts);
            return;
        }
        let pending: SmallVec<[usize; 4]> =
            (0..parts.len()).filter(|part| results[*part].is_none()).collect();
        order_reads_before_writes(&mut parts, &pending);
        for part in &pending {
            let PartRoute { link, logged } = parts[*part].of;
            self.in_flight.begin(link, logged);
            if logged {
                session.note_write(self.table.link(link).shard());
            }
        }
        self.note_strays(session, db, &parts);
        let mut parts: SmallVec<[(OpenPartHead, Bytes); 1]> =
            parts.into_iter().map(OpenPart::close).collect();
        let of = parts.iter().map(|(head, text)| EncodedPart { route: head.of, commands: text.clone() });
        let client = Arc::clone(session.client());
        let spans = parts.iter().any(|(head, _)| head.spans);
        let seen = session.reads().seen().map(|seen| BatchSession::new(seen, &self.table, spans));
        let owner =
            BatchOwner { output: Arc::clone(output), db: Arc::clone(db), client, read_at, flight, seen };
        let batch = ReadBatch::new(owner, Arc::clone(&self.in_flight), slots, here, of, results, &self.table);
        output.push(Arc::clone(&batch));
        if pending.is_empty() {
            output.batch_done();
            db.diagnostics.monitors.show_scripts();
            return;
        }
        for index in pending {
            let (head, commands) = &mut parts[index];
            let waiter = PartWaiter { target: Arc::clone(&batch) as _, part: index };
            let deadline = match head.writes {
                true => batch.deadline(),
                false => waited_until.unwrap_or_else(|| db.process.router.deadline()),
            };
            if head.writes && deadline <= started {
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
        if self.cross_shard.has_transactions() && parts.iter().any(|part| part.writes) {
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
        let OpenPartHead { of: PartRoute { link, logged }, database, count, placed, .. } = head;
        let link = self.table.link(link);
        let slot_version = self.table.version_on(database, link.shard());
        let part =
            BatchPart { database, logged, placed, count, commands, slot_version, deadline, client, waiter };
        if head.spans { db.process.router.submit_in_order(part) } else { link.submit(part) }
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
        let misses = read && part.by_sha && script_sync::may_be_missing(&replies);
        if let Some(mut seen) = seen.filter(|_| read).map(|seen| seen.lock()) {
            let followed = seen.followed();
            seen.note_routes(self.table.slot_version(part.database));
            seen.advance_to_leader(link.shard(), link.index(), followed);
        }
        (read && !misses).then(|| Ok(Bytes::from(replies)))
    }

    /// Returns a link that this batch needs and that is full.
    pub(super) fn full_link(&self) -> Option<Arc<Link>> {
        self.parts.iter().map(|part| self.table.link(part.of.link)).find(|link| link.is_full()).cloned()
    }
}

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

fn merged(
    command: EngineCommand,
    context: CommandContext,
    parts: SmallVec<[usize; 4]>,
    by_key: ByKey,
) -> ReplySource {
    let how = command.spec().merge;
    let writes = command.spec().is_write();
    ReplySource::Merged(Box::new(MergedReply { how, writes, protocol: context.protocol, parts, by_key }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_makes_a_part_too_large_leaves_it() {
        let of = PartRoute { link: 0, logged: true };
        let mut part = OpenPart {
            of,
            database: DatabaseId::DEFAULT,
            count: 2,
            commands: b"abcdef".to_vec(),
            writes: false,
            by_sha: false,
            scripts: false,
            placed: false,
            demand: ReadRequirement::default(),
            spans: false,
        };
        assert_eq!(part.take_excess(4, 6), None);
        assert_eq!(part.take_excess(4, 5), Some(b"ef".to_vec()));
        assert_eq!((part.count, &part.commands[..]), (1, &b"abcd"[..]));
        assert_eq!(part.take_excess(0, 1), None, "it is refused, and nothing else with it");
    }
}
