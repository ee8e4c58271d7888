//! Puts the replies of a batch into command order and updates the command statistics.

use std::{borrow::Cow, collections::BTreeMap};

use meridian_command::{
    Args, Command, ReplyError, Route,
    wire::{Records, Replies, without_key},
};
use meridian_resp::elements;
use meridian_router::merge::{ShareReply, without_mark};
use meridian_rt::clock::Instant;
use smallvec::SmallVec;

use super::{
    batch::{ExecReply, PartResult, PendingReply, ReplySource, name_as_sent},
    script_report,
};
use crate::{
    DatabaseState, ProcessSettings,
    admission::audit,
    clients::ConnectedClient,
    stats::{
        counters::{BatchTally, DatabaseCounters, Latency},
        diagnostics::Diagnostics,
    },
};

/// A batch's only reply is moved instead of copied if it has at least this many bytes.
const MOVED_BYTES: usize = 1 << 20;

/// If the batch has a single large reply, reuses its buffer as the output buffer. Returns whether it did.
fn take_over(slots: &[PendingReply], results: &mut [Option<PartResult>], out: &mut Vec<u8>) -> bool {
    let [PendingReply { command: Some(command), source: ReplySource::Part(0), silent: false, .. }] = slots
    else {
        return false;
    };
    let [Some(Ok(replies))] = results else { return false };
    let is_one = || {
        let mut replies = Replies::new(replies);
        replies
            .next()
            .is_some_and(|reply| replies.rest().is_empty() && without_mark(reply).len() == reply.len())
    };
    // Script replies are excluded because their report has to be stripped first.
    if replies.len() < MOVED_BYTES || !out.is_empty() || command.spec().route == Route::Script || !is_one() {
        return false;
    }
    let length = Replies::new(replies).next().map_or(0, <[u8]>::len);
    *out = Vec::from(std::mem::take(replies));
    out.drain(..out.len() - length);
    true
}

/// Appends a reply. A large buffer grows by only an eighth, since doubling it would cost more memory than the reply.
#[inline]
fn append(out: &mut Vec<u8>, reply: &[u8]) {
    let needed = out.len() + reply.len();
    if needed > out.capacity() && needed > 4 * MOVED_BYTES {
        out.reserve_exact(reply.len() + needed / 8);
    }
    out.extend_from_slice(reply);
}

/// The latency of each command of a batch that ends now. `arrived` is the time from which its commands count.
pub(super) fn latency_of(arrived: Instant, started: Instant, commands: usize) -> Latency {
    Latency::of_batch(started.elapsed(), commands).after(started.saturating_duration_since(arrived))
}

/// Appends the replies of a complete batch in command order. `took` is the latency of each command.
pub(super) fn assemble(
    slots: &[PendingReply],
    here: &[u8],
    results: &mut [Option<PartResult>],
    db: &DatabaseState,
    client: &ConnectedClient,
    took: Latency,
    out: &mut Vec<u8>,
) {
    let taken_over = take_over(slots, results, out);
    let mut readers: SmallVec<PartReader<'_>, 2> =
        results.iter().map(|result| PartReader::new(&[], result)).collect();
    write(CompletedCommands { slots, here, took, taken_over }, &mut readers, db, client, out);
}

/// Consecutive commands of a batch whose replies have all arrived.
#[derive(Clone, Copy)]
pub(super) struct CompletedCommands<'a> {
    pub(super) slots: &'a [PendingReply],
    /// The replies produced by this process itself.
    pub(super) here: &'a [u8],
    /// The latency that is counted for each command.
    pub(super) took: Latency,
    /// The only reply is in the output buffer already.
    pub(super) taken_over: bool,
}

/// Appends the replies of `commands` to `out`, and counts them.
pub(super) fn write(
    commands: CompletedCommands<'_>,
    readers: &mut [PartReader<'_>],
    db: &DatabaseState,
    client: &ConnectedClient,

    out: &mut Vec<u8>,
) {
    let CompletedCommands { slots, here, took, taken_over } = commands;
    let stats = &db.stats;
    let mut tally = BatchTally::new(took);
    for slot in slots {
        let start = if taken_over { 0 } else { out.len() };
        match &slot.source {
            ReplySource::Part(_) if taken_over => {}
            ReplySource::Here(range) => append(out, &here[range.clone()]),
            ReplySource::Part(part) => {
                append(out, without_mark(&readers[*part].next()));
                if slot.command.is_some_and(|command| command.spec().route == Route::Script) {
                    script_report::extract(out, start, db, client);
                }
            }
            ReplySource::Later(part) => append(out, &readers[*part].next()),
            ReplySource::Exec(exec) => {
                append(out, &exec.part.map_or(b"*0\r\n".into(), |part| readers[part].next()));
                script_report::extract(out, start, db, client);
                if let Some(messages) = exec.messages {
                    insert_counts(exec, &mut readers[messages], start, out);
                }
                let replies = elements(&out[start..]);
                if replies.is_none() {
                    audit::aborted(
                        db,
                        client,
                        exec.commands.iter().map(|(command, _)| *command),
                        &out[start..],
                    );
                }
                for ((command, _), reply) in exec.commands.iter().zip(replies.into_iter().flatten()) {
                    tally.add(stats, *command, stats.reply(Some(*command), reply));
                    audit::outcome(db, client, *command, reply);
                }
            }
            ReplySource::Merged(merged) => merged.shares.merge(|part| readers[part].answer(), out),
        }
        if let Some(command) = slot.command {
            let failed = stats.reply(Some(command), &out[start..]);
            audit::outcome(db, client, command, &out[start..]);
            if failed && DatabaseCounters::is_rejection(&out[start..]) {
                stats.rejected(Some(command));
            } else {
                tally.add(stats, command, failed);
            }
        }
        if slot.silent {
            out.truncate(start);
        }
    }
    tally.flush(stats);
}

/// Adds the replies to a transaction's messages to that of its shards, which begins at `start`.
fn insert_counts(exec: &ExecReply, counts: &mut PartReader<'_>, start: usize, out: &mut Vec<u8>) {
    let executed = out.split_off(start);
    let Some(mut replies) = elements(&executed) else { return out.extend(executed) };
    out.extend(format!("*{}\r\n", exec.commands.len()).into_bytes());
    for (command, _) in &exec.commands {
        match command {
            Command::Proxy(_) => append(out, &counts.next()),
            Command::Engine(_) => match replies.next() {
                Some(reply) => append(out, reply),
                None => ReplyError::INTERNAL_MALFORMED.write(out),
            },
        }
    }
}

/// Adds the commands of a slow batch to the slow log. `texts` returns the encoded commands of a part.
pub(super) fn note_slow<'a>(
    slots: &[PendingReply],
    texts: &dyn Fn(usize) -> &'a [u8],
    db: &DatabaseState,
    client: &ConnectedClient,
    took: Latency,
) {
    let settings = db.process.config.load();
    if !Diagnostics::is_slow(&settings, took) {
        return;
    }
    let mut records: BTreeMap<usize, Records<'_>> = BTreeMap::new();
    for slot in slots {
        let parts = match &slot.source {
            ReplySource::Here(_) | ReplySource::Later(_) => continue,
            ReplySource::Exec(exec) => {
                let Some(part) = exec.part else { continue };
                let whole = records.entry(part).or_insert_with(|| Records::new(texts(part))).next();
                if let Some(Ok(whole)) = whole.map(|whole| whole.map(without_key)) {
                    let inner = whole.args().iter().nth(1).unwrap_or_default();
                    let share = took.divided(exec.commands.len());
                    let of_shards = exec.commands.iter().filter(|(command, _)| command.is_for_shards());
                    for ((command, capitals), record) in of_shards.zip(Records::new(inner)) {
                        let Ok(record) = record else { break };
                        note(db, &settings, client, share, *command, *capitals, &record.args());
                    }
                }
                continue;
            }
            ReplySource::Part(part) => std::slice::from_ref(part),
            ReplySource::Merged(merged) => &merged.shares.parts[..],
        };
        // For a command split across shards, log the arguments that the first shard received.
        let mut first = None;
        for part in parts {
            let next = records.entry(*part).or_insert_with(|| Records::new(texts(*part))).next();
            let next = next.map(|record| record.map(without_key));
            first = first.or(next);
        }
        let (Some(command), Some(Ok(record))) = (slot.command, first) else { continue };
        note(db, &settings, client, took, command, slot.capitals, &record.args());
    }
}

/// Adds one command to the slow log, given the arguments of its encoded record.
fn note(
    db: &DatabaseState,
    settings: &ProcessSettings,
    client: &ConnectedClient,
    took: Latency,
    command: Command,
    capitals: u64,
    args: &Args<'_>,
) {
    if !Diagnostics::is_slow(settings, took) {
        return;
    }
    let name = name_as_sent(command, capitals);
    let mut words: Vec<&[u8]> = name.split('|').map(str::as_bytes).collect();
    let from = usize::from(matches!(command.spec().route, Route::Cursor | Route::Script));
    words.extend(args.from(from).iter());
    db.diagnostics.note_slow(settings, client, command, took, words.into_iter());
}

/// Reads the replies of a part one by one.
#[derive(Clone)]
pub(super) struct PartReader<'a> {
    /// Replies that arrived before the part completed, because the shard deferred the remaining commands.
    pub(super) early: Replies<'a>,
    pub(super) rest: Result<Replies<'a>, &'a ReplyError>,
}

impl<'a> PartReader<'a> {
    pub(super) fn new(early: &'a [u8], result: &'a Option<PartResult>) -> PartReader<'a> {
        let rest = match result {
            Some(Ok(replies)) => Ok(&replies[..]),
            Some(Err(error)) => Err(error),
            None => Ok(&[][..]),
        };
        PartReader { early: Replies::new(early), rest: rest.map(Replies::new) }
    }

    /// The reply to the next command. A part with too few replies answers with an error rather than shifting them.
    pub(super) fn answer(&mut self) -> ShareReply<'a> {
        static MALFORMED: ReplyError = ReplyError::INTERNAL_MALFORMED;
        if let Some(reply) = self.early.next() {
            return Ok(reply);
        }
        self.rest.as_mut().map_err(|error| *error)?.next().ok_or(&MALFORMED)
    }

    /// The next reply.
    fn next(&mut self) -> Cow<'a, [u8]> {
        self.answer().map_or_else(
            |error| {
                let mut reply = Vec::new();
                error.write(&mut reply);
                Cow::Owned(reply)
            },
            Cow::Borrowed,
        )
    }
}
