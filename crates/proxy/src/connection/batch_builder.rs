//! Groups the commands of one socket read by shard, as the next batch.
//!
//! The commands for one shard form a part. Each link has at most one open part for reads and one that goes through the
//! Raft log. A read that follows a write of the same connection to the same shard goes through the log with it. That
//! way it sees this write and no later one, without waiting for it here. If the commands must keep their order over several
//! shards, the parts are joined, and the router plans them.

mod exec;
mod follower_reads;
mod later;
mod send;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use meridian_command::{
    Command, EngineCommand, Protocol, ReplyError, ReplyWriter, Route,
    wire::{self},
};
use meridian_router::{
    Link, RoutingTable,
    limits::PART_BYTES,
    plan::Plan,
    shares::{Shares, WholeCommand},
};
use meridian_topology::{CrossShard, DatabaseId, ReadLevel};

pub(super) use follower_reads::FollowerReadPart;
use later::LaterReply;

use super::{
    batch::{InFlight, MergedReply, PartRoute, PendingReply, ReplySource, capitals, link_cell},
    follower_read::FollowerReplies,
    order::Reach,
    output::Output,
    window::{self},
};
use crate::{
    DatabaseState,
    admission::paused::declares_no_writes,
    auth::users::UserAccount,
    follower_read::level::{ReadRequirement, is_follower_readable},
    idempotency::IdempotencyEnvelope,
    tracking::{is_script, keys_read},
    transaction::ALL_SLOTS,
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
    /// The database has several shards in `table`.
    pub(super) is_spread: bool,
    /// The shards of the collected commands, and of the batches in flight.
    pub(super) reach: Reach,
    sent: Reach,
    /// The sum of the commands' [places](window::place_bytes).
    place_bytes: usize,
    /// A part may call a script that its shard lacks.
    calls_by_sha: bool,
    /// The replies that no shard gives. Until the batch is sent, their commands have their positions here as parts.
    later: Vec<LaterReply>,
}

/// The capacity with which a `Vec` would begin by itself.
const VECTOR_START: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
struct BatchSize {
    commands: usize,
    part_bytes: usize,
}

#[derive(Debug)]
struct OpenPart {
    of: PartRoute,
    database: DatabaseId,
    count: u32,
    commands: Vec<u8>,
    /// The part calls scripts by their SHA-1.
    by_sha: bool,
    /// The part contains read-only scripts or transactions.
    scripts: bool,
    /// The reads are ordered by a position in the Raft log: see [`meridian_router::BatchPart::placed`].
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
        let OpenPart { of, database, count, commands, placed, spans, .. } = self;
        (OpenPartHead { of, database, count, placed, spans }, Bytes::from(commands))
    }
}

impl BatchBuilder {
    /// A builder whose size follows from the shards of `database`, not from those of the cluster.
    pub(super) fn new(table: Arc<RoutingTable>, database: DatabaseId) -> BatchBuilder {
        let span = table.owners(database).min().zip(table.owners(database).max());
        let cells = span.map_or(1, |(first, last)| last - first + 1).next_power_of_two();
        let is_spread = table.owners(database).len() > 1;
        BatchBuilder {
            cross_shard: table.cross_shard(database),
            is_spread,
            reach: Reach::default(),
            sent: Reach::default(),
            place_bytes: 0,
            calls_by_sha: false,
            later: Vec::new(),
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

    /// Whether the batch needs more than its links to keep its order.
    #[inline]
    pub(super) fn may_have_to_wait(&self) -> bool {
        self.calls_by_sha || self.reach.spans_shards() || self.reach.waits_for(self.sent)
    }

    /// Whether the batch must wait for the replies to those in flight: it would overtake them on another shard, or it may
    /// call a script that they bring there.
    #[inline]
    pub(super) fn must_wait(&self, output: &Output, db: &DatabaseState) -> bool {
        (self.reach.waits_for(self.sent) || self.may_lack_scripts(db)) && !output.have_shards_answered()
    }

    /// Whether the scripts of the parts must be provided before they are sent. The router does that for a batch that spans shards.
    #[inline]
    pub(super) fn may_lack_scripts(&self, db: &DatabaseState) -> bool {
        self.calls_by_sha
            && !self.reach.spans_shards()
            && db.process.router.may_lack_scripts(&self.table, db.id, &self.calls())
    }

    /// The link and the records of each part.
    pub(super) fn calls(&self) -> Vec<(usize, &[u8])> {
        self.parts.iter().map(|part| (part.of.link, &part.commands[..])).collect()
    }

    /// Answers all commands for shards with an error, instead of sending them.
    pub(super) fn refuse_parts(&mut self, error: &ReplyError) {
        self.answered.parts = vec![Some(Err(error.clone())); self.parts.len()];
    }

    /// Puts the commands of all parts into the first, in the client's order.
    #[cold]
    pub(super) fn join_parts(&mut self) {
        let mut commands = Vec::with_capacity(self.parts.iter().map(|part| part.commands.len()).sum());
        let mut rests: Vec<&[u8]> = self.parts.iter().map(|part| &part.commands[..]).collect();
        let mut next = |part: usize| {
            let (record, rest) = rests[part].split_at(wire::bytes_of_first(rests[part], 1));
            rests[part] = rest;
            record
        };
        let mut count = 0;
        for slot in &mut self.slots {
            match &mut slot.source {
                ReplySource::Here(_) | ReplySource::Later(_) => continue,
                ReplySource::Part(part) => commands.extend_from_slice(next(std::mem::take(part))),
                ReplySource::Exec(exec) => {
                    let Some(part) = &mut exec.part else { continue };
                    commands.extend_from_slice(next(std::mem::take(part)));
                }
                ReplySource::Merged(merged) => {
                    for part in &merged.shares.parts {
                        next(*part);
                    }
                    commands.extend_from_slice(&merged.whole);
                    slot.source = ReplySource::Part(0);
                }
            }
            count += 1;
        }
        let writes = self.parts.iter().any(|part| part.of.writes);
        self.parts.truncate(1);
        let first = &mut self.parts[0];
        (first.commands, first.count, first.spans) = (commands, count, true);
        (first.of.writes, first.of.logged) = (writes, writes);
        first.demand.add(ReadLevel::Linearizable);
    }

    /// Whether any part consists of reads that bypass the Raft log.
    pub(super) fn reads(&self) -> bool {
        self.parts.iter().any(|part| !part.of.logged)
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

    /// The bytes with which the batch counts against the [window].
    #[inline]
    pub(super) fn window_bytes(&self, output: &Output) -> usize {
        window::batch_bytes(self.bytes(), self.slots.len() * output.reply_bytes(), self.place_bytes)
    }

    /// Whether any collected command has no reply yet.
    pub(super) fn has_unanswered(&self) -> bool {
        !self.parts.is_empty() || !self.later.is_empty()
    }

    /// Whether any collected command writes.
    pub(super) fn writes(&self) -> bool {
        self.parts.iter().any(|part| part.of.writes)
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

    /// Adds a command for one or more shards. `call` is the whole call, whose first `name` words are the command name. Without
    /// a plan, it runs as a transaction over shards.
    ///
    /// A command for a random shard is not handled here, because the choice depends on replies. Neither is a write for all.
    pub(super) fn engine(
        &mut self,
        command: EngineCommand,
        plan: Option<Plan>,
        context: CommandContext,
        call: &[&[u8]],
        name: usize,
        account: &UserAccount,
    ) {
        let spec = command.spec();
        self.is_barrier = spec.route.is_about_all();
        // A script that declares `no-writes` is executed like EVAL_RO.
        let reads =
            command == EngineCommand::Eval && call.get(name).is_some_and(|text| declares_no_writes(text));
        let executed = if reads { EngineCommand::EvalRo } else { command };
        let head = wire::Head { command: executed, protocol: context.protocol, db_index: context.db_index };
        if context.remembers {
            self.remember(keys_read(command, call), is_script(command));
        }
        self.calls_by_sha |=
            self.is_spread && matches!(command, EngineCommand::Evalsha | EngineCommand::EvalshaRo);
        let args = &call[name..];
        let first_link = self.table.owners(context.database).next().unwrap_or_default();
        let mut add_whole = |link, added: Option<String>| {
            let added = added.as_deref().map(|added| account.granted(spec.route, added, context.monitored));
            let args: wire::Call<'_> = added.as_deref().into_iter().chain(args.iter().copied()).collect();
            ReplySource::Part(self.add(link, head, context, args.iter().copied()))
        };
        let source = match plan {
            Some(plan) if let Some(link) = plan.link() => add_whole(link, plan.into_argument()),
            Some(plan) => self.add_shares(plan, head, context, call, name),
            None => {
                let source = add_whole(first_link, is_script(command).then(|| ALL_SLOTS.to_owned()));
                self.reach = Reach::ALL;
                source
            }
        };
        let capitals = capitals(call[..name].iter().copied());
        self.slots.push(PendingReply {
            command: Some(Command::Engine(command)),
            source,
            silent: false,
            capitals,
        });
    }

    /// Adds each shard's share of a command that is split by its keys, or that all shards execute.
    fn add_shares(
        &mut self,
        plan: Plan,
        head: wire::Head,
        context: CommandContext,
        call: &[&[u8]],
        name: usize,
    ) -> ReplySource {
        let whole =
            if context.crosses { wire::record_as(head, context.manner, &call[name..]) } else { Vec::new() };
        // A barrier keeps its order by itself.
        let context = CommandContext { crosses: context.crosses && !self.is_barrier, ..context };
        let table = Arc::clone(self.part.as_ref().unwrap_or(&self.table));
        let command = WholeCommand { head, call, name, has_idempotency_key: self.once.is_some() };
        let shares = Shares::split(plan, command, table.owners(context.database), |share| {
            if let Some(once) = &mut self.once {
                once.whole = share.whole;
            }
            self.add(share.link, head, context, share.args.iter().copied())
        });
        ReplySource::Merged(Box::new(MergedReply { shares, whole }))
    }

    /// Notes keys that the client may cache, and whether scripts may read more.
    pub(super) fn remember(&mut self, reads: Vec<Bytes>, scripts: bool) {
        self.reads.extend(reads);
        self.scripts |= scripts;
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
        let fitting = if fits { newest_at } else { None };
        let part = match fitting {
            Some(part) => part,
            None => self.open(PartRoute { link, logged, writes }, context.database, behind_writes && !logged),
        };
        self.place_bytes += window::place_bytes(head.command.spec());
        let level = if self.only_reads || is_follower_readable(head.command) {
            context.reads
        } else {
            ReadLevel::Linearizable
        };
        if context.crosses {
            // A script may turn out to use the keys of any shard.
            let may_stray = is_script(head.command)
                || head.command == EngineCommand::ExecuteAll && context.manner.is_trial;
            let is_strict = self.cross_shard == CrossShard::Atomic && level == ReadLevel::Linearizable;
            self.reach = self.reach.and(Reach::of(link, may_stray || is_strict));
        }
        let open = &mut self.parts[part];
        open.count += 1;
        open.scripts |= script;
        open.of.writes |= writes;
        open.demand.add(level);
        let start = open.commands.len();
        open.by_sha |= head.command == EngineCommand::EvalshaRo;
        wire::encode(&mut open.commands, head, args);
        context.manner.finish(&mut open.commands, start);
        if let Some(once) = &self.once {
            once.put(&mut open.commands, start);
        }
        let Some(record) = open.take_excess(start, PART_BYTES) else { return part };
        let by_sha = open.by_sha;
        let placed = open.placed;
        let demand = open.demand;
        let part = self.open(PartRoute { link, logged, writes }, context.database, placed);
        let open = &mut self.parts[part];
        (open.count, open.commands, open.by_sha, open.scripts) = (1, record, by_sha, script);
        open.demand = demand;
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

    /// Returns a link that this batch needs and that is full.
    pub(super) fn full_link(&self) -> Option<Arc<Link>> {
        self.parts.iter().map(|part| self.table.link(part.of.link)).find(|link| link.is_full()).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_makes_a_part_too_large_leaves_it() {
        let of = PartRoute { link: 0, logged: true, writes: true };
        let mut part = OpenPart {
            of,
            database: DatabaseId::DEFAULT,
            count: 2,
            commands: b"abcdef".to_vec(),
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
