//! Executes a transaction on a shard. The whole transaction is a single command in the log.

use std::mem;

use meridian_command::{
    Args, EngineCommand, Flags, Protocol, ReplyError, ReplyWriter, Stop,
    acl::ScriptReport,
    wire::{self, Record, Records, WatchCondition},
};

use super::program_writes::bulk;
use crate::{
    budget::{Meter, cost},
    engine::call::{answer_read, nested},
    family::Outcome,
    keyspace::{Reader, Writer},
    trial,
};

/// `EXECUTE-ALL conditions records`: executes the records in order if every [`WatchCondition`] holds. The watches end in
/// either case, unless the transaction waits for a lock. A limit aborts the transaction.
pub(crate) fn execute_all(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let meter = writer.meter();
    let outcome = meter.with_script_budget(|| execute_if_unchanged(writer, args, reply));
    outcome.map_err(|error| abort_if_refused(meter, error, |report| writer.tell(report)))
}

/// Turns the error of a transaction that has run into a limit into `EXECABORT`, and reports the stop through `tell`.
#[cold]
fn abort_if_refused(meter: &Meter, error: ReplyError, tell: impl FnOnce(ScriptReport)) -> ReplyError {
    let Some((limit, _)) = meter.refusal() else { return error };
    tell(ScriptReport::of_stop(Some(Stop::new(limit, ""))));
    error.aborting_transaction()
}

/// The kind of an `EXECUTE-ALL` record: a client's transaction, or the batch of a program.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Transaction,
    /// The requests of a program that need not be atomic together.
    Batch,
    /// The same, with [framed replies](meridian_command::wire::RunHead::frames_replies).
    FramedBatch,
}

impl Role {
    /// The role of an `EXECUTE-ALL` that begins in a program. Only the outermost is the batch.
    fn begin(writer: &mut Writer<'_>) -> Role {
        let batch = writer.transactions().program.as_mut().and_then(|program| program.batch.as_mut());
        let Some(batch) = batch else { return Role::Transaction };
        if mem::replace(&mut batch.has_begun, true) {
            Role::Transaction
        } else if batch.frames_replies {
            Role::FramedBatch
        } else {
            Role::Batch
        }
    }
}

fn execute_if_unchanged(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let conditions = conditions(&args[0])?;
    let role = if writer.is_scratch() { Role::begin(writer) } else { Role::Transaction };
    let queued = Queued::of(&args[1], role != Role::Transaction)?;
    let refused = writer.is_full() && queued.needs_memory;
    // The conditions of a program were checked with its locks.
    let holds = writer.is_scratch() || conditions_hold(writer, &conditions);
    let is_tried = holds && !refused && writer.wants_trial(queued.may_write);
    if !is_tried {
        end_watches(writer, &conditions);
    }
    if refused {
        return Err(writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY).aborting_transaction());
    }
    let outcome = queued.fits(writer.meter()).and_then(|()| {
        if !holds {
            reply.null_array();
            return Ok(());
        }
        let header = reply.position();
        reply.array(queued.count);
        trial::if_wanted(writer, queued.may_write, |writer| {
            writer.without_blocking(|writer| execute_each(writer, &args[1], role, header, reply))
        })
    });
    if is_tried && !writer.waits_for_lock() {
        end_watches(writer, &conditions);
    }
    outcome
}

/// Appends the replies to the array that begins at the position `header`.
fn execute_each(
    writer: &mut Writer<'_>,
    records: &[u8],
    role: Role,
    header: usize,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let mut one = Vec::new();
    let first = reply.position();
    let mut count = 0;
    for record in Records::new(records).flatten() {
        one.clear();
        nested(writer, &record, &mut one);
        // A transaction that only reads has no trial.
        let refusal = || {
            if !writer.is_scratch() || role == Role::FramedBatch { writer.meter().refusal() } else { None }
        };
        if let Some(reason) = writer.trial_stop().or_else(|| Some(refusal()?.1)) {
            return Err(reason);
        }
        if record.head.command == EngineCommand::ExecIf {
            ReplyError::from_reply(&one).map_or(Ok(()), |error| Err(error.aborting_transaction()))?;
            if one == b":1\r\n" {
                continue;
            }
            reply.rewind(header);
            reply.null_array();
            break;
        }
        count += 1;
        if role == Role::FramedBatch {
            if let Some(report) = writer.take_script_report() {
                one.splice(..0, report.encode());
            }
            reply.bulk(&one);
        } else {
            reply.raw(&one);
        }
        // The calls of a transaction in a batch are noted too.
        if writer.is_scratch() && ends_batch(writer, &wire::without_key(record)) && role != Role::Transaction
        {
            let replies = reply.since(first).to_vec();
            reply.rewind(header);
            reply.array(count);
            reply.raw(&replies);
            break;
        }
    }
    Ok(())
}

/// Whether a program is a batch that must end after `call`, because a shard would now serve a blocked client, check its memory,
/// or turn to other databases.
#[cold]
fn ends_batch(writer: &mut Writer<'_>, call: &Record<'_>) -> bool {
    let meter = writer.meter();
    let batch = writer.transactions().program.as_mut().and_then(|program| program.batch.as_mut());
    batch.is_some_and(|batch| {
        batch.note_call(call.head.command.spec(), &call.call().0);
        batch.wakes || meter.spent().overruns(&meter.limits())
    })
}

/// `EXEC-IF key IFEQ|IFNE|NX|XX value`. It reads by a command, which also reaches a large key of another shard.
pub(crate) fn exec_if(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let compares = args[1].starts_with(b"IF");
    let command = if compares { EngineCommand::Get } else { EngineCommand::Exists };
    let head = wire::Head { command, protocol: Protocol::Resp2, db_index: writer.db_index() };
    let mut found = Vec::new();
    writer.with_own_lookups(|writer| nested(writer, &Record::of(head, &[&args[0]]), &mut found));
    ReplyError::from_reply(&found).map_or(Ok(()), Err)?;
    let matches = if compares { bulk(&found) == Some(&args[2]) } else { found == b":1\r\n" };
    reply.integer((matches == matches!(&args[1], b"IFEQ" | b"XX")).into());
    Ok(())
}

/// Whether no watched key has changed.
pub(super) fn conditions_hold(writer: &mut Writer<'_>, conditions: &[WatchCondition<'_>]) -> bool {
    let mut holds = true;
    for condition in conditions {
        writer.select(condition.db_index);
        // Reclaim the key first if it has expired, so that the expiry counts as a change.
        writer.probe(writer.key(condition.key));
        let database = writer.database();
        let identity = writer.reader().identity_of(condition.key);
        let watched = &writer.key_watch().watched;
        holds &= watched.holds((database, condition.db_index, condition.key), identity, condition.moment);
    }
    holds
}

/// Executes a read-only transaction without watched keys, outside the log.
pub(crate) fn read_all(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if !args[0].is_empty() {
        return Err(ReplyError::INTERNAL_MALFORMED);
    }
    let meter = reader.meter();
    let outcome = meter.with_script_budget(|| read_each(reader, &args[1], reply));
    outcome.map_err(|error| abort_if_refused(meter, error, |report| reader.tell(report)))
}

fn read_each(reader: &Reader<'_>, records: &[u8], reply: &mut ReplyWriter<'_>) -> Outcome {
    let queued = Queued::check(records)?;
    queued.fits(reader.meter())?;
    reply.array(queued.count);
    let mut inner = reader.again();
    let mut one = Vec::new();
    for record in Records::new(records).flatten() {
        one.clear();
        if !answer_read(&mut inner, &record, true, &mut one) {
            return Err(ReplyError::INTERNAL_MALFORMED);
        }
        if let Some((_, error)) = reader.meter().refusal() {
            reader.absorb(&inner);
            return Err(error);
        }
        reply.raw(&one[4..]);
    }
    reader.absorb(&inner);
    Ok(())
}

/// Totals over the commands of a transaction, computed before any of them runs.
#[derive(Default)]
pub(super) struct Queued {
    count: usize,
    pub(super) needs_memory: bool,
    may_write: bool,
    /// The price of their arguments, in units of work.
    work: usize,
}

impl Queued {
    pub(super) fn check(records: &[u8]) -> Result<Queued, ReplyError> {
        Queued::of(records, false)
    }

    /// Like [`Queued::check`], for records that may have idempotency keys.
    pub(super) fn check_batch(records: &[u8]) -> Result<Queued, ReplyError> {
        Queued::of(records, true)
    }

    fn of(records: &[u8], admits_keys: bool) -> Result<Queued, ReplyError> {
        let mut queued = Queued::default();
        for record in Records::new(records) {
            let record = record.map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
            let has_key = admits_keys && wire::Once::of(&record).is_some();
            let record = if has_key { wire::without_key(record) } else { record };
            let is_transaction = has_key && record.head.command == EngineCommand::ExecuteAll;
            // A condition must come before anything is changed.
            let is_condition =
                record.head.command == EngineCommand::ExecIf && queued.count == 0 && !admits_keys;
            if record.head.command.spec().is_internal() && !is_transaction && !is_condition {
                return Err(ReplyError::INTERNAL_MALFORMED);
            }
            queued.count += usize::from(!is_condition);
            queued.may_write |= record.head.command.spec().is_write();
            // A command with a key checks the memory itself, unless it replays its reply.
            queued.needs_memory |= !has_key && record.head.command.spec().flags.contains(Flags::DENYOOM);
            queued.work += cost::of_arguments(record.head.command, record.args());
        }
        Ok(queued)
    }

    /// Rejects the whole transaction if its arguments alone exceed the remaining budget.
    pub(super) fn fits(&self, meter: &Meter) -> Outcome {
        if self.work as u64 <= meter.left() {
            return Ok(());
        }
        meter.exhaust();
        Err(ReplyError::transaction_too_large(meter.limits().work))
    }
}

fn end_watches(writer: &mut Writer<'_>, conditions: &[WatchCondition<'_>]) {
    for condition in conditions {
        let database = writer.database();
        writer.key_watch().watched.unwatch(database, condition.db_index, condition.key);
    }
}

/// Ends the watches of a transaction that is skipped because it was already executed.
pub(super) fn pass_over(writer: &mut Writer<'_>, args: Args<'_>) -> Outcome {
    end_watches(writer, &conditions(&args[0])?);
    Ok(())
}

/// Ends the watches of a rejected command, if it is a transaction.
pub(crate) fn end_watches_of(writer: &mut Writer<'_>, call: &Record<'_>) {
    let call = wire::without_key(call.clone());
    if let (EngineCommand::ExecuteAll, [watched, _]) = (call.head.command, call.args().as_slice()) {
        end_watches(writer, &conditions(watched).unwrap_or_default());
    }
}

pub(super) fn conditions(bytes: &[u8]) -> Result<Vec<WatchCondition<'_>>, ReplyError> {
    WatchCondition::decode_all(bytes).ok_or(ReplyError::INTERNAL_MALFORMED)
}
