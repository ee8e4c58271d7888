//! Gathers the commands of one socket read by shard, and sends them.
//!
//! For every link there is at most one open part that reads and one that goes through the log. A read behind a write of
//! the same connection to the same shard goes through the log with it: so it sees that write and no later one, without
//! waiting for it here.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use meridian_command::{Command, EngineCommand, Protocol, ProxyCommand, ReplyWriter, Route, wire};
use meridian_router::{
    Link, Part, Table, Waiter,
    limits::PART_BYTES,
    plan::{ByKey, Plan, SplitCommand},
};
use meridian_rt::clock::Instant;
use meridian_topology::{DatabaseId, Format, ReadLevel};
use smallvec::SmallVec;

use super::{
    assembly::{assemble, note_slow},
    batch::{
        Batch, BatchOwner, ExecReply, InFlight, MergedReply, PartResult, PartRoute, PendingReply,
        ReplySource, capitals,
    },
    follower_read::FollowerReplies,
    output::Output,
};
use crate::{
    DatabaseState,
    admission::paused::says_it_reads,
    auth::users::Account,
    follower_read::level::{ReadRequirement, SharedPositions, is_follower_readable},
    idempotency::IdempotencyEnvelope,
    script_sync,
    session::Session,
    tracking::{is_script, keys_read},
    transaction::PreparedTransaction,
};

/// What the session says about a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandContext {
    pub(super) client: u64,
    pub(super) database: DatabaseId,
    pub(super) db_index: u8,
    pub(super) protocol: Protocol,
    pub(super) manner: wire::ExecutionMode,
    /// The client may cache what the command reads.
    pub(super) remembers: bool,
    /// Somebody monitors this process.
    pub(super) monitored: bool,
    /// How new what the command reads has to be.
    pub(super) reads: ReadLevel,
    /// Of clients that know the cluster, the slot of the command's keys.
    pub(super) slot: Option<meridian_topology::Slot>,
}

/// The commands gathered so far.
#[derive(Debug)]
pub(super) struct BatchBuilder {
    table: Arc<Table>,
    in_flight: Arc<InFlight>,
    slots: Vec<PendingReply>,
    here: Vec<u8>,
    parts: Vec<OpenPart>,
    /// For every link, its newest part.
    newest: Vec<Option<usize>>,
    /// Keys that the client may cache once it has the replies.
    reads: Vec<Bytes>,
    /// Scripts may read more of them.
    scripts: bool,
    /// There while a command is taken that has an idempotency key.
    once: Option<IdempotencyEnvelope>,
    /// The transaction that is being taken needs no log.
    only_reads: bool,
    /// There while a command is taken that concerns only some of the shards.
    part: Option<Arc<Table>>,
    /// The newest command is about all keys. After a move all shards execute it again, so the next command waits for its reply.
    pub(super) is_barrier: bool,
    /// What replicas have answered already.
    pub(super) answered: FollowerReplies,
}

/// Reads of one shard that a replica may answer.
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
    /// Scripts are called by their SHA-1.
    by_sha: bool,
    /// There are scripts among the commands, which only read.
    scripts: bool,
    /// Reads that have their place in the log: see [`Part::placed`].
    placed: bool,
    /// What they ask of a replica.
    demand: ReadRequirement,
}

/// A part without its commands.
#[derive(Clone, Copy, Debug)]
struct OpenPartHead {
    of: PartRoute,
    database: DatabaseId,
    count: u32,
    placed: bool,
}

impl OpenPart {
    /// Takes the newest record, which begins at `start`, out again if the part has more than `limit` bytes with it. Alone a
    /// record stays: its link refuses it.
    fn take_excess(&mut self, start: usize, limit: usize) -> Option<Vec<u8>> {
        if self.commands.len() <= limit || start == 0 {
            return None;
        }
        self.count -= 1;
        Some(self.commands.split_off(start))
    }

    fn close(self) -> (OpenPartHead, Bytes) {
        let OpenPart { of, database, count, commands, placed, .. } = self;
        (OpenPartHead { of, database, count, placed }, Bytes::from(commands))
    }
}

impl BatchBuilder {
    pub(super) fn new(table: Arc<Table>) -> BatchBuilder {
        let links = table.link_count();
        BatchBuilder {
            table,
            in_flight: InFlight::new(links),
            slots: Vec::new(),
            here: Vec::new(),
            parts: Vec::new(),
            newest: vec![None; links],
            reads: Vec::new(),
            scripts: false,
            once: None,
            only_reads: false,
            part: None,
            is_barrier: false,
            answered: FollowerReplies::default(),
        }
    }

    /// Whether a replica may answer some of what is gathered.
    pub(super) fn has_follower_reads(&self) -> bool {
        self.parts.iter().any(|part| !part.of.logged && part.demand.allows_follower())
    }

    /// Whether anything is read that needs no place behind a write.
    pub(super) fn reads(&self) -> bool {
        self.parts.iter().any(|part| !part.of.logged)
    }

    /// What a replica may answer, with the number of the part. Nothing else of the client is under way to these shards.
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

    /// Has [`BatchBuilder::engine`] take a command under an idempotency key, or for the shards of this table alone.
    pub(super) fn engine_with(
        &mut self,
        once: Option<IdempotencyEnvelope>,
        part: Option<Arc<Table>>,
        take: impl FnOnce(&mut BatchBuilder),
    ) {
        (self.once, self.part) = (once, part);
        take(self);
        (self.once, self.part) = (None, None);
    }

    pub(super) fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// How many bytes of commands are gathered.
    pub(super) fn bytes(&self) -> usize {
        self.parts.iter().map(|part| part.commands.len()).sum()
    }

    /// How many commands are gathered.
    pub(super) fn commands(&self) -> usize {
        self.slots.len()
    }

    /// Takes a reply that is known already.
    pub(super) fn answer(
        &mut self,
        command: Option<Command>,
        context: CommandContext,
        write: impl FnOnce(&mut ReplyWriter<'_>),
    ) {
        let start = self.here.len();
        write(&mut ReplyWriter::new(&mut self.here, context.protocol));
        let source = ReplySource::Here(Range { start, end: self.here.len() });
        self.slots.push(PendingReply { command, source, silent: false, capitals: 0 });
    }

    /// Takes the newest reply back: it comes later.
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

    /// Takes a command for one or more shards. `args` are the arguments without the name, `call` is the whole call.
    ///
    /// [`Plan::Random`] is none of its business: who is drawn depends on answers. Nor are writes with [`Plan::All`].
    pub(super) fn engine(
        &mut self,
        command: EngineCommand,
        plan: Plan,
        context: CommandContext,
        call: &[&[u8]],
        name: usize,
        account: &Account,
    ) {
        self.is_barrier = command.spec().route.is_about_all();
        // What says of itself that it does not write is executed like what must not.
        let reads = command == EngineCommand::Eval && call.get(name).is_some_and(|text| says_it_reads(text));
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
                if let Some(once) = self.once.as_mut().filter(|_| self.table.format() >= Format::CONSISTENCY)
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

    /// The client may cache these keys, and those that scripts read.
    pub(super) fn remember(&mut self, reads: Vec<Bytes>, scripts: bool) {
        self.reads.extend(reads);
        self.scripts |= scripts;
    }

    /// Takes a transaction for a shard.
    pub(super) fn exec(&mut self, link: usize, prepared: &PreparedTransaction, context: CommandContext) {
        self.is_barrier = prepared.queued.iter().any(|queued| queued.command.spec().route.is_about_all());
        if context.remembers {
            let (reads, scripts) = prepared.reads(None);
            self.remember(reads, scripts);
        }
        let command = EngineCommand::ExecuteAll;
        let head = wire::Head { command, protocol: context.protocol, db_index: context.db_index };
        let args = [prepared.conditions.as_slice(), prepared.records.as_slice()];
        self.once.clone_from(&prepared.once);
        self.only_reads = prepared.only_reads;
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
        let newest = self.newest[link].map(|part| &self.parts[part]);
        let behind_writes =
            newest.map_or_else(|| self.in_flight.writes(link), |newest| newest.of.logged || newest.placed);
        // What a script reads the log tells, under the sequence of the call: of a client that caches every replica runs it.
        // In a transaction it is no command of its own and runs with the others, or these would not be executed as one.
        let told = context.remembers && is_script(head.command);
        let writes = head.command.spec().is_write() && !self.only_reads || told;
        // One that only reads is kept apart from writes, as only the leader is to run it; its place is between them. Other
        // reads behind it stay with it.
        let script = (head.command.spec().route == Route::Script || self.only_reads) && !writes;
        let joins = script || newest.is_some_and(|newest| newest.placed);
        let logged = writes || behind_writes && !joins;
        let fits =
            newest.is_some_and(|newest| newest.of.logged == logged && newest.database == context.database);
        let part = match self.newest[link].filter(|_| fits) {
            Some(part) => part,
            None => self.open(PartRoute { link, logged }, context.database, behind_writes && !logged),
        };
        let open = &mut self.parts[part];
        open.count += 1;
        open.scripts |= script;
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
        let (by_sha, placed, demand) = (open.by_sha, open.placed, open.demand);
        let part = self.open(PartRoute { link, logged }, context.database, placed);
        let open = &mut self.parts[part];
        (open.count, open.commands, open.by_sha, open.scripts) = (1, record, by_sha, script);
        open.demand = demand;
        part
    }

    /// Begins a part.
    fn open(&mut self, of: PartRoute, database: DatabaseId, placed: bool) -> usize {
        self.parts.push(OpenPart {
            of,
            database,
            count: 0,
            commands: Vec::new(),
            by_sha: false,
            scripts: false,
            placed,
            demand: ReadRequirement::default(),
        });
        let part = self.parts.len() - 1;
        self.newest[of.link] = Some(part);
        part
    }

    /// Sends what is gathered and starts anew. What can be answered at once is.
    pub(super) fn send(&mut self, session: &mut Session, output: &Arc<Output>, db: &Arc<DatabaseState>) {
        if self.slots.is_empty() {
            return;
        }
        let FollowerReplies { since, parts: answered } = std::mem::take(&mut self.answered);
        let started = since.unwrap_or_else(Instant::now);
        let (slots, here) = (std::mem::take(&mut self.slots), std::mem::take(&mut self.here));
        let mut parts = std::mem::take(&mut self.parts);
        self.newest.fill(None);
        // Before anything is read.
        let flight = session.begin_flight(std::mem::take(&mut self.reads), std::mem::take(&mut self.scripts));
        let (seen, mut answered) = (session.reads().seen(), answered.into_iter());
        // The link has large replies wait for room.
        let has_room = !db.stats.pools.replies.is_crowded(output.leased_bytes()) && !output.is_behind();
        let read = |part| has_room.then(|| self.read_here(part, seen)).flatten();
        let results = parts.iter().map(|part| answered.next().flatten().or_else(|| read(part)));
        let mut results: Vec<Option<PartResult>> = results.collect();
        if output.unfinished() == 0 && results.iter().all(Option::is_some) {
            let client = session.client();
            output.write(flight, |out| assemble(&slots, &here, &mut results, db, client, started, out));
            db.diagnostics.monitors.show_scripts();
            note_slow(&slots, &|part| &parts[part].commands[..], db, session.client(), started);
            return;
        }
        let pending: Vec<usize> = (0..parts.len()).filter(|part| results[*part].is_none()).collect();
        give_places(&mut parts, &pending);
        for part in &pending {
            let PartRoute { link, logged } = parts[*part].of;
            self.in_flight.begin(link, logged);
            if logged {
                session.note_write(self.table.link(link).shard());
            }
        }
        let mut parts: Vec<(OpenPartHead, Bytes)> = parts.into_iter().map(OpenPart::close).collect();
        let of = parts.iter().map(|(head, text)| (head.of, text.clone())).collect();
        let client = Arc::clone(session.client());
        let seen = session.reads().seen().map(|seen| (Arc::clone(seen), Arc::clone(&self.table)));
        let owner = BatchOwner { output: Arc::clone(output), db: Arc::clone(db), client, flight, seen };
        let batch = Batch::new(owner, Arc::clone(&self.in_flight), slots, here, of, results, &self.table);
        output.push(Arc::clone(&batch));
        if pending.is_empty() {
            output.batch_done();
            db.diagnostics.monitors.show_scripts();
            return;
        }
        let deadline = db.process.router.deadline();
        for index in pending {
            let (head, commands) = &mut parts[index];
            let (OpenPartHead { of, database, count, placed }, commands) = (*head, std::mem::take(commands));
            let waiter = Waiter { target: Arc::clone(&batch) as _, part: index };
            let link = self.table.link(of.link);
            link.submit(Part {
                database,
                logged: of.logged,
                placed,
                count,
                commands,
                slot_version: self.table.version_on(database, link.shard()),
                deadline,
                client: session.id(),
                waiter,
            });
        }
    }

    /// The replies of a part that this process can give without a queue.
    fn read_here(&self, part: &OpenPart, seen: Option<&SharedPositions>) -> Option<PartResult> {
        if part.of.logged || part.placed || !self.in_flight.is_idle(part.of.link) {
            return None;
        }
        let mut replies = Vec::with_capacity(part.commands.len() * 2 + 64);
        let link = self.table.link(part.of.link);
        let version = self.table.version_on(part.database, link.shard());
        let read = link.read_here(part.database, version, &part.commands, &mut replies);
        // A script that the shard turns out not to know is looked for elsewhere first.
        let misses = read && part.by_sha && script_sync::may_be_missing(&replies);
        if let Some(seen) = seen.filter(|_| read) {
            seen.lock().advance(link.shard(), link.index());
        }
        (read && !misses).then(|| Ok(Bytes::from(replies)))
    }

    /// A link that would get something and is full.
    pub(super) fn full_link(&self) -> Option<Arc<Link>> {
        self.parts.iter().map(|part| self.table.link(part.of.link)).find(|link| link.is_full()).cloned()
    }
}

/// Sees to it that reads before a write of the same shard never see that write, not even if they are sent again.
fn give_places(parts: &mut [OpenPart], pending: &[usize]) {
    for part in pending {
        let link = parts[*part].of.link;
        if parts[part + 1..].iter().any(|later| later.of.link == link && later.of.logged) {
            // They go through the log too. Of those with scripts or transactions only the place does.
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
    let (how, writes) = (command.spec().merge, command.spec().is_write());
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
            by_sha: false,
            scripts: false,
            placed: false,
            demand: ReadRequirement::default(),
        };
        assert_eq!(part.take_excess(4, 6), None);
        assert_eq!(part.take_excess(4, 5), Some(b"ef".to_vec()));
        assert_eq!((part.count, &part.commands[..]), (1, &b"abcd"[..]));
        assert_eq!(part.take_excess(0, 1), None, "it is refused, and nothing else with it");
    }
}
