//! Plans redirected commands again, from the records that were encoded for the old shard. Pure.
//!
//! Commands for one shard may now span several. A share of a command that was already split is split again like a
//! whole command. A command on all keys is repeated on all shards, regardless of the replies that other shards gave
//! before: its reply is marked with [`merge::mark_whole`].

use meridian_command::{
    EngineCommand, ReplyError, Route,
    wire::{self, Head, Record, Records},
};
use meridian_topology::{CrossShard, DatabaseId, slot_of};

use crate::{
    RoutingTable,
    merge::{self, ShareReply},
    needs_several_shards,
    plan::{Plan, link_of, plan},
    shares::{Share, Shares, WholeCommand},
    transaction::may_join,
};

/// The new destinations of a part's commands, and how to assemble their replies into those that the waiter expects.
#[derive(Debug, Default)]
pub(crate) struct Replanned {
    /// The commands to send, one piece per shard.
    pub(crate) pieces: Vec<ReplannedPiece>,
    /// Commands that several shards execute, all or none, each sent separately. Their results follow those of the pieces.
    pub(crate) for_all: Vec<(Head, Vec<u8>)>,
    /// For every command, the source of its reply.
    replies: Vec<ReplyPlan>,
    /// For every redirected command, whether it [may be a part of a batch](may_batch).
    batchable: Vec<bool>,
    /// The number of pieces at the time they were taken for sending.
    taken: usize,
    /// The commands must take effect in their order, also on different shards.
    is_ordered: bool,
    /// The pieces are the shares of one transaction, so they include the commands for all shards.
    is_transaction: bool,
}

/// Commands for one shard.
#[derive(Debug)]
pub(crate) struct ReplannedPiece {
    /// The index of the shard's link in the table.
    pub(crate) link: usize,
    pub(crate) count: u32,
    pub(crate) commands: Vec<u8>,
}

#[derive(Debug)]
enum ReplyPlan {
    /// The next reply of the piece with this index.
    Next(usize),
    /// The next replies of several pieces, merged into one.
    Merged(Shares),
    /// Like `Merged`, for a command on all keys.
    MergedWhole(Shares),
    /// The reply to the command for all shards with this index.
    ForAll(usize),
    /// The command cannot be executed with the current slot assignment.
    Refused(ReplyError),
}

/// Plans the commands of a part with the given table.
///
/// # Errors
/// Fails if the database no longer exists, or if a record is malformed.
pub(crate) fn replan(
    commands: &[u8],
    table: &RoutingTable,
    database: DatabaseId,
) -> Result<Replanned, ReplyError> {
    let mode = table.cross_shard(database);
    let mut planned = Replanned { is_ordered: mode == CrossShard::Atomic, ..Replanned::default() };
    for record in Records::new(commands) {
        let record = record.map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
        let reply = match where_to(&record, table, database) {
            plan if mode.has_transactions() && needs_coordinator(&record, &plan) => {
                planned.for_all.push((record.head, record.bytes.to_vec()));
                ReplyPlan::ForAll(planned.for_all.len() - 1)
            }
            Ok(plan) => planned.take(&record, plan, table, database),
            Err(error) if error == ReplyError::NO_MAP => return Err(error),
            Err(error) => ReplyPlan::Refused(error),
        };
        planned.batchable.push(mode.has_transactions() && may_batch(&record));
        planned.replies.push(reply);
    }
    Ok(planned)
}

/// Whether a redirected record may run in one transaction with those around it, in a database that has transactions.
pub(crate) fn may_batch(record: &Record<'_>) -> bool {
    may_join(record) && !record.head.command.spec().may_block(&record.call().0)
}

/// Whether a client's record now runs as a transaction over several shards. A script may, and was not sent as a trial.
fn needs_coordinator(record: &Record<'_>, plan: &Result<Plan, ReplyError>) -> bool {
    let inner = wire::without_key(record.clone());
    let crosses = match plan {
        Ok(plan) => matches!(plan, Plan::Split(_)) || record.has_script(),
        Err(error) => needs_several_shards(error),
    };
    // The connection of a blocking command waits by itself.
    crosses && wire::unfenced(record).is_none() && !inner.head.command.spec().may_block(&inner.call().0)
}

/// Divides the commands of a transaction among the shards. `None` if one of them combines several shards. A script goes to the
/// shard of its declared keys.
pub(crate) fn split_by_shard(
    commands: &[u8],
    table: &RoutingTable,
    database: DatabaseId,
) -> Option<Replanned> {
    let mut planned = Replanned { is_transaction: true, ..Replanned::default() };
    for record in Records::new(commands) {
        let record = record.ok()?;
        let reply = planned.take(&record, where_to(&record, table, database).ok()?, table, database);
        planned.replies.push(reply);
    }
    Some(planned)
}

fn where_to(record: &Record<'_>, table: &RoutingTable, database: DatabaseId) -> Result<Plan, ReplyError> {
    use EngineCommand as C;
    let spec = record.head.command.spec();
    if record.head.command == C::ExecIf {
        // The other commands of its transaction depend on it.
        return Err(ReplyError::TRANSACTION_OVER_SHARDS);
    }
    if spec.route == Route::Keys && spec.single_key().is_some() {
        return link_of(record, table, database).map(Plan::One).ok_or(ReplyError::NO_MAP);
    }
    let inner = wire::without_key(record.clone());
    let command = inner.head.command;
    if matches!(command, C::TxPrepare | C::TxVersion | C::TxFirst | C::TxFetch | C::TxRun | C::TxWait) {
        // The other participants would ask the wrong shard for the outcome.
        return Err(ReplyError::TRANSACTION_MOVED);
    }
    if matches!(command, C::QueryIndex | C::SetCatalog | C::CopyCatalog | C::UnlinkDocuments | C::Answer) {
        // Their caller starts again on all shards.
        return Err(ReplyError::TRANSACTION_MOVED);
    }
    if command != EngineCommand::ExecuteAll && !command.is_about_watches() {
        let (call, name) = inner.call();
        return plan(command.spec(), &call, name, table, database);
    }
    // The command table does not describe the keys of these commands.
    let mut owners = table.owners(database);
    let first = owners.next().ok_or(ReplyError::NO_MAP)?;
    if owners.len() == 0 {
        return Ok(Plan::One(first));
    }
    let mut keys = inner.keys().into_iter().map(|key| table.owner(database, slot_of(key)));
    let link = keys.next().flatten().unwrap_or(first);
    let is_transaction = command == EngineCommand::ExecuteAll;
    if is_transaction && (inner.is_about_all() || keys.any(|other| other != Some(link))) {
        return Err(ReplyError::TRANSACTION_OVER_SHARDS);
    }
    Ok(Plan::One(link))
}

impl Replanned {
    /// A plan that only concatenates the replies of consecutive parts with `counts` commands each.
    pub(crate) fn in_sequence(counts: &[u32]) -> Replanned {
        let replies = counts
            .iter()
            .enumerate()
            .flat_map(|(part, count)| (0..*count).map(move |_| ReplyPlan::Next(part)));
        Replanned { replies: replies.collect(), taken: counts.len(), ..Replanned::default() }
    }

    /// Divides the commands into steps that must run one after the other, and returns the number of commands in each.
    /// Those that may form a [batch](Replanned::is_batch) stay together. Any other command for all shards is a step of its
    /// own, because it takes a different path than the commands around it.
    pub(crate) fn steps(&self) -> Vec<u32> {
        let is_alone = |reply: &ReplyPlan| matches!(reply, ReplyPlan::ForAll(_));
        if self.keeps_order() {
            return vec![self.replies.len() as u32];
        }
        let commands: Vec<_> = self.replies.iter().zip(self.batchable.iter().copied()).collect();
        let steps = commands.chunk_by(|one, next| match (*one, *next) {
            ((_, one), (_, next)) if one || next => one && next,
            ((ReplyPlan::Next(one), _), (ReplyPlan::Next(next), _)) => !self.is_ordered || one == next,
            ((one, _), (next, _)) => !self.is_ordered && !is_alone(one) && !is_alone(next),
        });
        steps.map(|step| step.len() as u32).collect()
    }

    /// Whether the commands keep the order that they need if all pieces are sent at once.
    fn keeps_order(&self) -> bool {
        self.replies.len() < 2 || self.for_all.is_empty() && (!self.is_ordered || self.only_link().is_some())
    }

    /// Whether the commands run as a pipeline over shards. One after the other, they would take a commit each.
    pub(super) fn is_batch(&self) -> bool {
        !self.keeps_order() && self.batchable.iter().all(|may| *may)
    }

    /// The number of redirected commands. No piece has more.
    pub(super) fn commands(&self) -> u32 {
        self.replies.len() as u32
    }

    /// The number of parts that have to be sent.
    pub(crate) fn parts(&self) -> usize {
        self.pieces.len() + self.for_all.len()
    }

    /// Takes the pieces and the commands for all shards, for sending.
    pub(crate) fn take_parts(&mut self) -> (Vec<ReplannedPiece>, Vec<(Head, Vec<u8>)>) {
        self.taken = self.pieces.len();
        (std::mem::take(&mut self.pieces), std::mem::take(&mut self.for_all))
    }

    /// The link that gets all commands, if there is one and its replies can be passed on unchanged.
    pub(crate) fn only_link(&self) -> Option<usize> {
        let is_next = |reply: &ReplyPlan| matches!(reply, ReplyPlan::Next(_));
        match &self.pieces[..] {
            [piece] if self.replies.iter().all(is_next) => Some(piece.link),
            _ => None,
        }
    }

    fn take(
        &mut self,
        record: &Record<'_>,
        plan: Plan,
        table: &RoutingTable,
        database: DatabaseId,
    ) -> ReplyPlan {
        let inner = wire::without_key(record.clone());
        let command = inner.head.command;
        let args = inner.args();
        let added = args.as_slice().first().copied().unwrap_or_default();
        let behind = || args.from(inner.added()).iter();
        let once = wire::Once::of(record);
        match plan {
            // The command may be one of several shares, planned when the database had more shards.
            Plan::One(link) if inner.is_about_all() && !command.spec().is_write() => {
                ReplyPlan::MergedWhole(self.put_shares(record, plan, std::iter::once(link)))
            }
            Plan::One(link) => ReplyPlan::Next(self.put(link, |out| out.extend_from_slice(record.bytes))),
            Plan::Cursor { link, last_slot } => {
                let last_slot = last_slot.number().to_string();
                let args: Vec<&[u8]> = std::iter::once(last_slot.as_bytes()).chain(behind()).collect();
                ReplyPlan::Next(self.put(link, |out| encode(out, record, once, &args)))
            }
            Plan::Within { link, slots } => {
                let slots = with_slots(added, &slots);
                let args: Vec<&[u8]> = std::iter::once(&slots[..]).chain(behind()).collect();
                ReplyPlan::Next(self.put(link, |out| encode(out, record, once, &args)))
            }
            Plan::All if command.spec().is_write() && !self.is_transaction => {
                self.for_all.push((inner.head, record.bytes.to_vec()));
                ReplyPlan::ForAll(self.for_all.len() - 1)
            }
            Plan::All | Plan::Random => {
                ReplyPlan::MergedWhole(self.put_shares(record, plan, table.owners(database)))
            }
            Plan::Split(_) => ReplyPlan::Merged(self.put_shares(record, plan, std::iter::empty())),
        }
    }

    /// Appends each share of a record to its piece. `owners` get the whole record unless the plan splits it by its keys.
    fn put_shares(&mut self, record: &Record<'_>, plan: Plan, owners: impl Iterator<Item = usize>) -> Shares {
        let inner = wire::without_key(record.clone());
        let (call, name) = inner.call();
        let once = wire::Once::of(record);
        let is_split = matches!(plan, Plan::Split(_));
        let command =
            WholeCommand { head: inner.head, call: &call, name, has_idempotency_key: once.is_some() };
        Shares::split(plan, command, owners, |Share { link, args, whole }| {
            if !is_split {
                return self.put(link, |out| out.extend_from_slice(record.bytes));
            }
            // A share that is split again keeps the fingerprint of the client's command.
            let once = once.map(|once| wire::Once { whole: once.whole.or(whole), ..once });
            self.put(link, |out| encode(out, record, once, args))
        })
    }

    /// Appends a record to the piece of a link, and returns the index of that piece.
    fn put(&mut self, link: usize, write: impl FnOnce(&mut Vec<u8>)) -> usize {
        let known = self.pieces.iter().position(|piece| piece.link == link);
        let at = known.unwrap_or_else(|| {
            self.pieces.push(ReplannedPiece { link, count: 0, commands: Vec::new() });
            self.pieces.len() - 1
        });
        self.pieces[at].count += 1;
        write(&mut self.pieces[at].commands);
        at
    }

    /// Assembles the replies: for every command the reply's length (u32, little endian) and the reply. `answers` has
    /// the results of the pieces followed by those of the commands for all shards, each in order.
    pub(crate) fn assemble(&self, answers: &[Result<bytes::Bytes, ReplyError>]) -> Vec<u8> {
        let mut rest: Vec<ShareReply<'_>> =
            answers.iter().map(|answer| answer.as_ref().map(|all| &all[..])).collect();
        let mut out = Vec::new();
        for reply in &self.replies {
            let start = out.len();
            out.extend_from_slice(&[0; 4]);
            match reply {
                ReplyPlan::Next(piece) => put_answer(next(&mut rest[*piece]), &mut out),
                ReplyPlan::ForAll(at) => put_answer(next(&mut rest[self.taken + at]), &mut out),
                ReplyPlan::Refused(error) => error.write(&mut out),
                ReplyPlan::Merged(shares) => shares.merge(|piece| next(&mut rest[piece]), &mut out),
                ReplyPlan::MergedWhole(shares) => {
                    merge::mark_whole(&mut out);
                    shares.merge(|piece| next(&mut rest[piece]), &mut out);
                }
            }
            let length = u32::try_from(out.len() - start - 4).expect("replies are bounded");
            out[start..start + 4].copy_from_slice(&length.to_le_bytes());
        }
        out
    }
}

/// Encodes a command with new arguments, keeping its idempotency key or fencing token.
fn encode(out: &mut Vec<u8>, record: &Record<'_>, once: Option<wire::Once<'_>>, args: &[&[u8]]) {
    let start = out.len();
    let inner = wire::without_key(record.clone());
    wire::encode(out, inner.head, args.iter().copied());
    inner.manner.finish(out, start);
    if let Some(once) = once {
        once.put(out, start);
    }
    if let Some((pass, _)) = wire::unfenced(record) {
        let bare = out.split_off(start);
        out.extend(pass.wrap(&bare));
    }
}

/// Replaces the slots in a script's header argument, which has the form `[!]slots[|permissions of the user]`.
fn with_slots(header: &[u8], slots: &str) -> Vec<u8> {
    let (mark, rest) = header.split_at(usize::from(header.starts_with(b"!")));
    let grant = rest.iter().position(|byte| *byte == b'|').map_or(&[][..], |at| &rest[at..]);
    [mark, slots.as_bytes(), grant].concat()
}

/// Takes the next reply of a piece.
fn next<'a>(rest: &mut ShareReply<'a>) -> ShareReply<'a> {
    static MALFORMED: ReplyError = ReplyError::INTERNAL_MALFORMED;
    let mut replies = wire::Replies::new((*rest)?);
    let reply = replies.next().ok_or(&MALFORMED)?;
    *rest = Ok(replies.rest());
    Ok(reply)
}

fn put_answer(answer: ShareReply<'_>, out: &mut Vec<u8>) {
    match answer {
        Ok(reply) => out.extend_from_slice(reply),
        Err(error) => error.write(out),
    }
}

#[cfg(test)]
mod tests;
