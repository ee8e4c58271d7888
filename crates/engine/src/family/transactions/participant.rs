//! A shard's side of a transaction over several shards: TX-PREPARE, TX-ORDER, and the reads TX-LIST, TX-FIRST and TX-VERSION.

use std::{collections::BTreeSet, hash::Hasher};

use meridian_command::{
    Args, EngineCommand, Protocol, ReplyError, ReplyWriter, Route,
    wire::{
        self, Decision, Head, Once, ParticipantReply, PrepareHead, PrepareKind, PreparePoint, Record,
        Records, Replies, TransactionId, TransactionOrder,
    },
};
use meridian_topology::Feature;
use siphasher::sip::SipHasher13;

use super::{
    exec::{Queued, conditions, conditions_hold},
    program::within_budget,
    program_writes,
};
use crate::{
    engine::call::nested,
    family::Outcome,
    keyspace::{Reader, Writer},
    local::Local,
    transaction::{
        Claimant, Committed, DatabaseLocks, LockSet, LockWait, Prepared, Scope, Touch, TrialContext, touches,
    },
    trial::Redo,
};

/// An id that expires later than this is refused, in milliseconds, because the record of its abort would stay as long.
const EXPIRY_AHEAD_MS_MAX: u64 = 600_000;
/// Units of work to store a transaction and its outcome, and to list or forget one.
const TRANSACTION: u64 = 500;
const LISTED: usize = 20;

/// No client gets it.
const NO_BATCH: ReplyError = ReplyError::new("ERR the commands cannot run as one batch");

/// The writes that a transaction asks a shard to store.
pub(super) struct Proposal {
    pub(super) redo: Redo,
    /// The time at which they were tried, in Unix milliseconds.
    pub(super) time_ms: u64,
    /// The conversion of absolute times with which they were tried.
    pub(super) real_time: crate::RealTime,
    /// About the bytes of data that they add.
    pub(super) growth: u64,
    /// The [fill](PreparePoint::fill) with which they were tried.
    pub(super) fill: u64,
}

/// The reason why the trial of a prepare has left nothing to commit.
enum TrialEnd {
    WatchBroken,
    /// A script needs a lock that another transaction holds or awaits.
    Locked,
    Stopped(ReplyError),
}

/// `TX-PREPARE conditions records head terms`: locks the keys of the records, and stores their writes.
pub(crate) fn prepare(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let head = PrepareHead::decode(&args[2]).ok_or(ReplyError::INTERNAL_MALFORMED)?;
    let outer = Head { command: EngineCommand::TxPrepare, protocol: Protocol::Resp2, db_index: 0 };
    let mut call = Record::of(outer, args.as_slice());
    call.manner.is_trial =
        wire::has_script(&args[1]) && head.kind.is_batch() && writer.format().has(Feature::PreparedScripts);
    writer.meter().note(TRANSACTION);
    let id = head.id;
    // A coordinator begins an attempt only when the earlier ones cannot commit any write.
    let earlier = writer.unlock_attempts_before(id);
    // A program that needs further keys here takes its locks anew.
    if !head.kind.is_final()
        && writer.locks().and_then(|locks| locks.get(id)).is_some_and(|own| own.head.kind == head.kind)
    {
        writer.unlock(id);
    }
    let is_inherited = head.kind == PrepareKind::UnderLocks;
    let locks = match head.kind {
        PrepareKind::UnderLocks => {
            earlier.into_iter().find(|one| one.head.id.successor() == id).map(|one| one.locks)
        }
        PrepareKind::WritePause => Some(LockSet::against_writes()),
        kind => Some(writer.locks_to_prepare(&call, kind == PrepareKind::ExclusiveLocks)),
    };
    let Some(mut locks) = locks else { return answer(reply, &ParticipantReply::Aborted) };
    if let Some(refusal) = refusal(writer, id, (!is_inherited).then_some(&locks), args[1].len())? {
        return answer(reply, &refusal);
    }
    if let Err(error) = super::attempt::admit_all(writer, &args[1]) {
        return answer(reply, &ParticipantReply::Failed(error.line()));
    }
    let mut replies = Vec::new();
    let Proposal { redo, time_ms, real_time, growth, fill } = if args[3].is_empty() {
        let tried = if call.manner.is_trial {
            try_with_scripts(writer, &call, &head, &mut locks, &mut replies)
        } else {
            writer.meter().with_script_budget(|| try_records(writer, &call, head.kind, &mut replies))
        };
        match tried? {
            Ok(redo) => Proposal {
                redo,
                time_ms: writer.time_ms(),
                real_time: writer.time().real_time,
                growth: writer.meter().grown(),
                fill: writer.fill(),
            },
            Err(TrialEnd::WatchBroken) => return answer(reply, &ParticipantReply::WatchBroken),
            Err(TrialEnd::Locked) => return answer(reply, &ParticipantReply::Busy),
            Err(TrialEnd::Stopped(error)) => return answer(reply, &ParticipantReply::Failed(error.line())),
        }
    } else {
        program_writes::admit(writer, &args[1], &args[3])?
    };
    // A commit is never refused, so this is the last check of the memory. The next attempt sees the current fill.
    let limit = writer.meter().limits().batch_growth;
    if growth > 0 && (writer.fill() > fill || writer.locks().is_some_and(|locks| !locks.may_grow(limit))) {
        return answer(reply, &ParticipantReply::Busy);
    }
    let (point, context) = writer.describe_trial(!redo.is_empty());
    let publishes = call.manner.is_trial
        && writer.format().has(Feature::LongBatches)
        && redo.records().any(|call| call.head.command == EngineCommand::TxPublish);
    let since_ms = context.time_ms;
    // The writes of a program must not precede those that it has read on other shards.
    let point = PreparePoint { stamp_ms: point.stamp_ms.max(time_ms), ..point };
    let context = TrialContext { time_ms, real_time, ..context };
    let only = only_shard(&head);
    writer.lock(Prepared { head, point, since_ms, locks, redo, growth, context });
    // No other shard can ask for the outcome, so it needs no record.
    if let Some((shard, prepared)) = only.and_then(|shard| Some((shard, writer.unlock(id)?))) {
        // An error would pass for a refusal.
        writer.commit(prepared, &Decision::of([(shard, point)])).map_err(|_| ReplyError::OUTCOME_UNKNOWN)?;
    }
    answer(
        reply,
        &ParticipantReply::Prepared(PreparePoint { publishes, fill: writer.fill(), ..point }, &replies),
    )
}

/// The shard of a transaction that has no other, and that ends with this prepare.
fn only_shard(head: &PrepareHead) -> Option<meridian_topology::ShardId> {
    match head.shards[..] {
        [shard] if head.kind.is_final() => Some(shard),
        _ => None,
    }
}

#[expect(clippy::unnecessary_wraps, reason = "it ends a handler")]
pub(super) fn answer(reply: &mut ReplyWriter<'_>, answer: &ParticipantReply<'_>) -> Outcome {
    reply.raw(&answer.encode());
    Ok(())
}

/// Like [`try_records`] for a batch with scripts. Adds the keys of their calls to `locks`.
fn try_with_scripts(
    writer: &mut Writer<'_>,
    prepare: &Record<'_>,
    &PrepareHead { id, kind, .. }: &PrepareHead,
    locks: &mut LockSet,
    replies: &mut Vec<u8>,
) -> Result<Result<Redo, TrialEnd>, ReplyError> {
    let is_of_keys = |command: EngineCommand| {
        matches!(command.spec().route, Route::Keys | Route::SplitKeys | Route::Script)
    };
    if !prepare.inner().all(|call| is_of_keys(call.head.command)) {
        return Ok(Err(TrialEnd::Stopped(NO_BATCH)));
    }
    writer.transactions().called = Some(LockSet::default());
    let tried = within_budget(writer.meter(), false, || try_records(writer, prepare, kind, replies));
    let called = writer.transactions().called.take().unwrap_or_default();
    // The prepare must not wait for the locks of a call: their holder may be older, and wait for this transaction elsewhere.
    let redo = match (writer.transactions().wait.take(), tried?) {
        (Some(LockWait::Strays | LockWait::Uncounted(_)), _) => {
            return Ok(Err(TrialEnd::Stopped(ReplyError::TRANSACTION_OVER_SHARDS)));
        }
        (Some(_), _) => return Ok(Err(TrialEnd::Locked)),
        (None, Err(end)) => return Ok(Err(end)),
        (None, Ok(redo)) => redo,
    };
    let may_wake = kind == PrepareKind::LongBatch || wire::commands(&prepare.args()[1]).nth(1).is_none();
    if called.scope != Scope::Keys || !may_wake && redo.records().any(|call| wakes(writer, &call)) {
        return Ok(Err(TrialEnd::Stopped(NO_BATCH)));
    }
    let is_taken = |table: &DatabaseLocks| {
        table.oldest_holder(&called).is_some() || table.must_yield(id, &called, writer.time_ms())
    };
    if writer.locks().is_some_and(is_taken) {
        return Ok(Err(TrialEnd::Locked));
    }
    locks.extend(&called);
    // No lock covers the cache, and the client is answered before the commit.
    for learn in redo.records().filter(|call| call.head.command == EngineCommand::ScriptLearn) {
        if writer.scripts().by_text(&learn.args()[1]).is_none() {
            nested(writer, &learn, &mut Vec::new());
        }
    }
    Ok(Ok(redo))
}

/// Checks the conditions of a prepare, and runs its records as a trial.
///
/// # Errors
/// Fails if the records are malformed, or exceed the budget or the memory.
fn try_records(
    writer: &mut Writer<'_>,
    prepare: &Record<'_>,
    kind: PrepareKind,
    replies: &mut Vec<u8>,
) -> Result<Result<Redo, TrialEnd>, ReplyError> {
    let args = prepare.args();
    let admits_keys = kind.is_batch() && writer.format().has(Feature::IdempotentBatches);
    let queued = if admits_keys { Queued::check_batch(&args[1]) } else { Queued::check(&args[1]) }?;
    if !prepare.manner.is_trial && wire::has_script(&args[1]) {
        return Err(ReplyError::INTERNAL_MALFORMED);
    }
    if wire::has_keyed_transaction(&args[1]) {
        return Err(ReplyError::INTERNAL_MALFORMED);
    }
    if repeats_idempotency_key(&args[1]) {
        return Ok(Err(TrialEnd::Stopped(NO_BATCH)));
    }
    if writer.is_full() && queued.needs_memory {
        let error = ReplyError::OUT_OF_MEMORY;
        // The commands of a refused batch run again, and are counted then.
        return Err(if kind.is_batch() {
            writer.naming_limit(error)
        } else {
            writer.refuse_for_memory(error)
        });
    }
    queued.fits(writer.meter())?;
    // A locked key does not expire, so one that is due must go first.
    touches(prepare, false, &mut |touch| {
        if let Touch::Key { db_index, key, .. } = touch {
            writer.select(db_index);
            writer.probe(writer.key(key));
        }
    });
    if !conditions_hold(writer, &conditions(&args[0])?) {
        return Ok(Err(TrialEnd::WatchBroken));
    }
    if kind == PrepareKind::Batch && wakes_before_its_end(writer, &args[1]) {
        return Ok(Err(TrialEnd::Stopped(NO_BATCH)));
    }
    writer.begin_trial();
    let (own, lookups) =
        writer.with_own_lookups(|writer| writer.without_blocking(|writer| try_all(writer, &args[1], kind)));
    *replies = own;
    Ok(writer.end_trial().map_err(TrialEnd::Stopped).map(|mut redo| {
        let misses = redo.keep_only_calls();
        // The records of the other kinds only name the keys to lock.
        if kind.is_final() {
            writer.reader().add_lookups(lookups);
            writer.note_misses(misses);
        }
        redo
    }))
}

/// Whether two records have the same idempotency key. Only the commit stores the first reply, so both would run.
fn repeats_idempotency_key(records: &[u8]) -> bool {
    let mut seen = BTreeSet::new();
    wire::has_idempotency_key(records)
        && Records::new(records)
            .flatten()
            .filter_map(|call| Once::of(&call))
            .any(|once| !seen.insert(once.key))
}

/// Whether a record before the last writes a key on which a client is blocked. Outside a transaction, that client would be
/// served before the next record.
fn wakes_before_its_end(writer: &mut Writer<'_>, records: &[u8]) -> bool {
    Records::new(records).flatten().skip_while(|call| !wakes(writer, call)).nth(1).is_some()
}

/// Whether a record may write a key on which a client is blocked.
fn wakes(writer: &mut Writer<'_>, call: &Record<'_>) -> bool {
    let database = writer.database();
    let waiters = &writer.key_watch().waiters;
    let is_awaited = |key| waiters.is_awaited(database, call.head.db_index, key).then_some(());
    call.head.command.spec().is_write() && call.find_map_key(is_awaited).is_some()
}

/// The reason why a transaction of about `bytes` cannot be prepared, if there is one. `wanted` is `None` if it has
/// its locks already.
///
/// # Errors
/// [`ReplyError::LOCKED`] if it waits for them, which it does only for younger transactions. So there are no cycles.
fn refusal(
    writer: &mut Writer<'_>,
    id: TransactionId,
    wanted: Option<&LockSet>,
    bytes: usize,
) -> Result<Option<ParticipantReply<'static>>, ReplyError> {
    let now_ms = writer.time_ms();
    let database = writer.database();
    let is_dropped = writer.is_dropped();
    let transactions = writer.transactions();
    let is_known =
        transactions.committed.contains_key(&id) || transactions.of_mut(database).get(id).is_some();
    if is_known {
        return Err(ReplyError::OUTCOME_UNKNOWN);
    }
    let is_forbidden = transactions.is_forbidden(id);
    let locks = transactions.of_mut(database);
    let holder = wanted.and_then(|wanted| locks.oldest_holder(wanted));
    let refusal = if is_forbidden || is_dropped {
        Some(ParticipantReply::Aborted)
    } else if !(now_ms..=now_ms.saturating_add(EXPIRY_AHEAD_MS_MAX)).contains(&id.expires_ms) {
        Some(ParticipantReply::Untimely(now_ms))
    } else if holder.is_some_and(|holder| holder < id)
        || wanted.is_some_and(|wanted| locks.must_yield(id, wanted, now_ms))
    {
        Some(ParticipantReply::Busy)
    } else if let (Some(_), Some(wanted)) = (holder, wanted) {
        transactions.wait = Some(LockWait::Prepare(wanted.clone(), id));
        return Err(ReplyError::LOCKED);
    } else {
        (!locks.has_room(bytes)).then_some(ParticipantReply::Busy)
    };
    transactions.of_mut(database).end_claim(Claimant::Transaction(id));
    Ok(refusal)
}

/// Runs the records, and returns their length-prefixed replies. A write that may be one shard's share of a command
/// stops the trial if it fails, because the other shares must not be applied then.
fn try_all(writer: &mut Writer<'_>, records: &[u8], kind: PrepareKind) -> Vec<u8> {
    let mut replies = Vec::new();
    let mut one = Vec::new();
    for record in Records::new(records).flatten() {
        one.clear();
        nested(writer, &record, &mut one);
        if let Some(report) = writer.take_script_report() {
            one.splice(..0, report.encode());
        }
        let record = wire::without_key(record);
        let spec = record.head.command.spec();
        if let Some(line) = one.strip_prefix(b"-")
            && spec.is_write()
            && (matches!(spec.route, Route::SplitKeys | Route::AllShards) || record.streams().is_some())
        {
            writer.stop_trial(&ReplyError::from_bytes(line.trim_ascii_end().to_vec()));
            break;
        }
        if kind.is_batch() && writer.meter().spent().fills_batch(&writer.meter().limits()) {
            writer.stop_trial(&NO_BATCH);
            break;
        }
        if writer.trial_stop().is_some() {
            break;
        }
        Replies::put(&mut replies, &one);
    }
    replies
}

/// `TX-ORDER order`: carries out a [`TransactionOrder`].
pub(crate) fn order(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let database = writer.database();
    let outcome = match TransactionOrder::decode(&args[0]).ok_or(ReplyError::INTERNAL_MALFORMED)? {
        TransactionOrder::Commit(id, decision) => {
            if let Some(prepared) = writer.unlock(id) {
                let head = prepared.head.clone();
                let outcome = writer.commit(prepared, &decision);
                writer.transactions().committed.insert(id, Committed { database, head, decision });
                outcome?;
            }
            ParticipantReply::Done
        }
        TransactionOrder::Abort(id) => {
            writer.unlock_attempts_before(id);
            // A session delivers a prepare only once, so one that has arrived needs no record. An untimely one is refused
            // anyway, and its record would stay for as long as the coordinator's clock is ahead.
            if writer.unlock(id).is_none()
                && id.expires_ms <= writer.time_ms().saturating_add(EXPIRY_AHEAD_MS_MAX)
            {
                writer.transactions().forbid(database, id);
            }
            ParticipantReply::Done
        }
        TransactionOrder::Status(id) => status(writer, id),
        TransactionOrder::ListPrepared => {
            let ids = writer.reader().prepared_ids();
            writer.meter().note((ids.len() * LISTED) as u64);
            ParticipantReply::List(ids)
        }
        TransactionOrder::Forget(ids) => {
            writer.meter().note((ids.len() * LISTED) as u64);
            for id in ids.iter() {
                drop(writer.transactions().committed.remove(id));
            }
            ParticipantReply::Done
        }
    };
    answer(reply, &outcome)
}

fn status(writer: &mut Writer<'_>, id: TransactionId) -> ParticipantReply<'static> {
    if let Some(prepared) = writer.locks().and_then(|locks| locks.get(id)) {
        return ParticipantReply::Prepared(prepared.point, &[]);
    }
    let database = writer.database();
    let transactions = writer.transactions();
    if let Some(committed) = transactions.committed.get(&id) {
        return ParticipantReply::Committed(committed.decision.clone());
    }
    transactions.forbid(database, id);
    ParticipantReply::Aborted
}

/// `TX-LIST`: replies with the prepared transactions of all databases.
pub(crate) fn list(_: Local, reader: &Reader<'_>, _: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reply, &ParticipantReply::List(reader.prepared_ids()))
}

/// `TX-FIRST "" records`: replies with the position of the first record whose key exists and with the number of that key's
/// elements, or with an empty array. It counts no hit or miss, and waits for exclusive locks.
#[expect(clippy::unnecessary_wraps, reason = "it is a handler")]
pub(crate) fn first(_: Local, reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut inner = reader.again();
    let found = Records::new(&args[1]).flatten().zip(0..).find_map(|(record, position)| {
        inner.select(record.head.db_index);
        let stored = record.find_map_key(|key| inner.peek(key))?;
        Some([position, stored.value().whole_amount().elements as i64])
    });
    reader.absorb(&inner);
    reply.array(found.map_or(0, |numbers| numbers.len()));
    found.into_iter().flatten().for_each(|number| reply.integer(number));
    Ok(())
}

/// `TX-VERSION "" records`: replies with a number that differs once a key of the records has changed or expired. Like
/// any read, it waits for exclusive locks.
pub(crate) fn version(_: Local, reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut hasher = SipHasher13::new();
    let mut inner = reader.again();
    for record in Records::new(&args[1]).flatten() {
        inner.select(record.head.db_index);
        for key in record.keys() {
            // Data that has expired is hidden before it is reclaimed.
            let found = inner.glance(key, |found| found.part_due_after(inner.entry_ms()).unwrap_or(u64::MAX));
            inner.version_of(key).into_iter().chain(found).for_each(|number| hasher.write_u64(number));
        }
    }
    reader.absorb(&inner);
    reply.integer(hasher.finish().cast_signed());
    Ok(())
}
