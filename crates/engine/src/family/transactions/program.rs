//! Runs a *program*: a script or a command that needs the keys of several shards at once.
//!
//! Its coordinator has locked the keys. `TX-FETCH` copies them from each shard, and `TX-RUN` executes the program on a scratch
//! store at one of them. Both run on the leader alone, and change nothing. A run that has used other keys is discarded.

use std::{collections::BTreeSet, mem};

use meridian_command::{
    Args, EngineCommand, ReplyError, ReplyWriter, Route,
    wire::{
        ChannelCounts, CopyAllowance, KeySelection, Once, ParticipantReply, ProgramResult, ReceiverCounts,
        Record, Records, RunHead, inner_batch, without_key,
    },
};
use meridian_topology::{Feature, slot_of};

use super::{
    participant::answer,
    program_writes::WriteSplitter,
    remote::{self, RemoteKeys},
    scans::{self, ScannedKeys},
};
use crate::{
    budget::{Meter, cost, tally},
    engine::call::{nested, refuses},
    family::Outcome,
    fence,
    idempotency::{self, IdempotencyKey},
    keyspace::{DB_COUNT, Reader, ScratchStore, StoredKey, Writer},
    local::Local,
    random::Random,
    snapshot::{Input, decode_record, encode_record, put_bytes},
    transaction::{LockWait, ProgramBatch, ProgramKeys, has_match, missing, select},
    trial::{REDO_WORK, Redo},
    value::CopyPrice,
};

const MALFORMED: ReplyError = ReplyError::INTERNAL_MALFORMED;
pub(super) const LEADS_DIFFER: ReplyError = ReplyError::new(
    "ERR the shards of these keys have different times since a clock was corrected, and a key would expire early",
);

/// In place of a numbered database in the reply to `TX-FETCH`: a [remote key](remote) follows.
const REMOTE: u8 = u8::MAX;
/// In the same place: an idempotency record follows.
const ANSWER: u8 = u8::MAX - 1;
/// In the same place: a key follows on which a client is blocked.
const AWAITED: u8 = u8::MAX - 2;
/// In the same place: the [names in a range](scans) follow.
const SCANNED: u8 = u8::MAX - 3;
/// In the same place: the [lag](lag_of) of the shard's expiries follows.
const LAG: u8 = u8::MAX - 4;

/// `TX-FETCH head selection [allowance]`: replies with the selected keys, each as `db_index u8 | record` or as
/// `REMOTE | key | results`, with the scanned names, the selected idempotency records, and for a batch with the awaited keys.
pub(crate) fn fetch(
    local: Local,
    reader: &Reader<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let head = RunHead::decode(&args[0]).ok_or(MALFORMED)?;
    let selection = KeySelection::decode(&args[1]).ok_or(MALFORMED)?;
    if !reader.has_locks_of(head.id) {
        return answer(reply, &ParticipantReply::Aborted);
    }
    let limits = reader.meter().limits();
    let allowance =
        args.get(2).map(|allowance| CopyAllowance::decode(allowance).ok_or(MALFORMED)).transpose()?;
    let bytes_max = allowance.map_or(usize::MAX, |allowance| allowance.of(limits.memory));
    let fetched = within_budget(reader.meter(), !head.is_batch, || {
        fetch_selection(local, reader, &head, &selection, bytes_max)
    })?;
    match fetched {
        Some(fetched) => answer(reply, &ParticipantReply::Data(&fetched)),
        None if allowance.is_some_and(|allowance| allowance.shards > 1) => {
            answer(reply, &ParticipantReply::Busy)
        }
        None => Err(reader.meter().out_of_memory()),
    }
}

/// Runs a step of a program with the budget of a script, or else with that of a command, also for the scripts in it. The
/// commands of a batch run alone after a refusal, so a long attempt together would be wasted.
pub(super) fn within_budget<R>(meter: &Meter, is_script: bool, step: impl FnOnce() -> R) -> R {
    let limits = meter.limits();
    meter.set_limits(limits.with_work(if is_script { limits.script_work } else { limits.work }));
    let outcome = step();
    meter.set_limits(limits);
    outcome
}

/// The reply of `TX-FETCH`; `None` if it would exceed `bytes_max`.
fn fetch_selection(
    local: Local,
    reader: &Reader<'_>,
    head: &RunHead,
    selection: &KeySelection,
    bytes_max: usize,
) -> Result<Option<Vec<u8>>, ReplyError> {
    let found = selected(reader, selection, |_| true)?;
    let lag_ms = lag_of(reader, head, &found)?;
    let large =
        found.iter().map(|(_, record)| *record).filter(|record| remote::stays(local, selection, record));
    let remote_keys: BTreeSet<&[u8]> = large.map(StoredKey::key).collect();
    let mut scratch = None;
    let mut out = Vec::new();
    if lag_ms > 0 {
        out.push(LAG);
        out.extend(lag_ms.to_le_bytes());
    }
    for (db_index, record) in found {
        if !remote_keys.contains(record.key()) {
            let amount = record.value().whole_amount();
            let bytes = record.key().len() + amount.stored_bytes();
            if out.len().saturating_add(bytes) > bytes_max {
                return Ok(None);
            }
            reader.meter().reserve(bytes)?;
            // This includes the work of the host, which builds the value again.
            reader.meter().spend(tally::copying(bytes) + amount.elements * cost::ELEMENT)?;
            out.push(db_index);
            encode_record(&mut out, record);
        } else if selection.calls.contains_key(record.key()) {
            load(reader, scratch.get_or_insert_with(|| reader.scratch(None)), (db_index, record), head)?;
        }
    }
    let mut is_first = true;
    for key in remote_keys {
        let calls = scratch.as_mut().zip(selection.calls.get(key));
        let results = calls.map(|(scratch, records)| {
            remote::try_calls(reader.meter(), head, scratch, records, mem::take(&mut is_first))
        });
        out.push(REMOTE);
        put_bytes(&mut out, key);
        put_bytes(&mut out, &results.unwrap_or_default());
    }
    for key in awaited(reader, head, selection) {
        out.push(AWAITED);
        put_bytes(&mut out, key);
    }
    fetch_answers(reader, selection, &mut out);
    fetch_names(reader, selection, &mut out)?;
    Ok((out.len() <= bytes_max).then_some(out))
}

fn fetch_answers(reader: &Reader<'_>, selection: &KeySelection, out: &mut Vec<u8>) {
    for key in &selection.idempotency_keys {
        let mut stored = vec![ANSWER];
        if reader.encode_answer(key, &mut stored) {
            out.extend(stored);
        }
    }
}

fn fetch_names(reader: &Reader<'_>, selection: &KeySelection, out: &mut Vec<u8>) -> Outcome {
    selection.scans.iter().try_for_each(|(filter, range)| {
        out.push(SCANNED);
        scans::fetch(reader, filter, *range, out)
    })
}

/// The keys of a batch on which clients are blocked at this shard. No client blocks on a key while it is locked for writing.
fn awaited<'s>(
    reader: &Reader<'_>,
    head: &RunHead,
    selection: &'s KeySelection,
) -> impl Iterator<Item = &'s Vec<u8>> {
    selection.keys.iter().filter(|key| head.is_batch && !head.is_long && reader.is_awaited(key))
}

/// How far the expiries among `records` lag behind the program's time, which is that of the shard with the largest lead, in
/// milliseconds. 0 unless a clock was corrected.
///
/// # Errors
/// Fails if the program would take live data for expired.
fn lag_of(reader: &Reader<'_>, head: &RunHead, records: &[(u8, &StoredKey)]) -> Result<u64, ReplyError> {
    let now_ms = reader.now_ms();
    let lag_ms = head.time_ms.saturating_sub(now_ms);
    if lag_ms <= crate::RealTime::TOLERANCE_MS || !reader.format().has(Feature::RealTimes) {
        return Ok(0);
    }
    let expiries = records.iter().flat_map(|(_, record)| [record.expiry(), record.part_due_after(now_ms)]);
    match expiries.flatten().filter(|at_ms| *at_ms > now_ms).min() {
        Some(at_ms) if at_ms <= head.time_ms => Err(LEADS_DIFFER),
        Some(_) => Ok(lag_ms),
        None => Ok(0),
    }
}

/// Adds a copy of one of this shard's keys to a scratch store.
fn load(
    reader: &Reader<'_>,
    scratch: &mut ScratchStore,
    (db_index, record): (u8, &StoredKey),
    head: &RunHead,
) -> Outcome {
    // As in a trial, only the work limits the copies: a value may be larger than a command's memory.
    reader.meter().spend(CopyPrice::of(&record.value(), reader.format()).copy)?;
    scratch.load(db_index, record.duplicate(), head.time_ms);
    Ok(())
}

/// The records of a selection, with their numbered databases. Expired ones are among them, because the run has its own time.
fn selected<'a>(
    reader: &Reader<'a>,
    selection: &KeySelection,
    is_here: impl Fn(&[u8]) -> bool,
) -> Result<Vec<(u8, &'a StoredKey)>, ReplyError> {
    let meter = reader.meter();
    let mut found = Vec::new();
    let mut inner = reader.again();
    for db_index in 0..DB_COUNT {
        inner.select(db_index);
        if inner.keyspace().is_none() {
            continue;
        }
        meter.spend(selection.keys.len() * cost::ELEMENT)?;
        for key in selection.keys.iter().filter(|key| is_here(key)) {
            meter.open(reader, db_index, key)?;
            found.extend(reader.stored(db_index, key).map(|record| (db_index, record)));
        }
        if selection.patterns.is_empty() {
            continue;
        }
        for record in inner.all_keys() {
            if !selection.keys.contains(record.key()) && has_match(meter, selection, record.key())? {
                meter.reserve(cost::ELEMENT_BYTES + record.key().len())?;
                meter.open(reader, db_index, record.key())?;
                found.extend(reader.stored(db_index, record.key()).map(|record| (db_index, record)));
            }
        }
    }
    Ok(found)
}

/// `TX-RUN head selection fetched record [receivers]`: runs the record on this shard's selected keys and the `fetched` ones.
pub(crate) fn run(_: Local, reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let head = RunHead::decode(&args[0]).ok_or(MALFORMED)?;
    let given = KeySelection::decode(&args[1]).ok_or(MALFORMED)?;
    let call = Records::new(&args[3]).next().and_then(Result::ok).ok_or(MALFORMED)?;
    let receivers = args.get(4).map(|counts| ReceiverCounts::decode(counts).ok_or(MALFORMED)).transpose()?;
    if !reader.has_locks_of(head.id) {
        return answer(reply, &ParticipantReply::Aborted);
    }
    let is_script = call.has_script() || without_key(call.clone()).head.command == EngineCommand::ExecuteAll;
    within_budget(reader.meter(), is_script && !head.is_batch, || {
        run_on(reader, &head, (&given, &args[2]), receivers, &call, reply)
    })
}

fn run_on(
    reader: &Reader<'_>,
    head: &RunHead,
    (given, fetched): (&KeySelection, &[u8]),
    receivers: Option<ReceiverCounts>,
    call: &Record<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let mut named = KeySelection::default();
    // A script's calls select their own keys.
    let commands = call.inner().filter(|one| one.head.command.spec().route != Route::Script);
    commands.for_each(|one| select(&mut named, one.head.command.spec(), &one.call().0));
    if let Some(missing) = missing(given, named) {
        return answer(reply, &ParticipantReply::Missing(&missing.encode()));
    }
    let mut scratch = reader.scratch(Once::of(call).map(|once| once.key));
    let own = selected(reader, given, |key| head.owner(slot_of(key)) == head.host)?;
    scratch.lag_ms = lag_of(reader, head, &own)?;
    for own in own {
        load(reader, &mut scratch, own, head)?;
    }
    let mut remote_keys = RemoteKeys::new(head);
    let mut batch = ProgramBatch {
        awaited: awaited(reader, head, given).cloned().collect(),
        frames_replies: head.frames_replies,
        ..ProgramBatch::default()
    };
    let mut scanned = ScannedKeys::default();
    let mut own_inputs = Vec::new();
    fetch_names(reader, given, &mut own_inputs)?;
    if head.is_batch {
        fetch_answers(reader, given, &mut own_inputs);
    }
    let inputs = &mut [Input::new(fetched), Input::new(&own_inputs)];
    while let Some(input) = inputs.iter_mut().find(|input| !input.is_empty()) {
        match input.byte().map_err(|_| MALFORMED)? {
            REMOTE => remote_keys.read_one(input, given).map_err(|_| MALFORMED)?,
            AWAITED => _ = batch.awaited.insert(input.bytes().map_err(|_| MALFORMED)?.to_vec()),
            LAG => scratch.lag_ms = scratch.lag_ms.max(input.u64().map_err(|_| MALFORMED)?),
            SCANNED => scanned.read(reader, input).map_err(|_| MALFORMED)?,
            ANSWER => {
                let (name, stored) = idempotency::decode(input).map_err(|_| MALFORMED)?;
                scratch.load_answer(name, stored, head.time_ms);
            }
            db_index @ 0..DB_COUNT => {
                scratch.load(db_index, decode_record(input).map_err(|_| MALFORMED)?, head.time_ms)
            }
            _ => return Err(MALFORMED),
        }
    }
    let batch = head.is_batch.then_some(batch);
    let keys = ProgramKeys::new(given.clone(), batch, head.scans_ranges.then_some(scanned));
    match execute(reader, (&mut scratch, remote_keys), (keys, receivers), head, given, call)? {
        RunEnd::Done(result) => answer(reply, &ParticipantReply::Data(&result.encode())),
        RunEnd::Missing(missing) => answer(reply, &ParticipantReply::Missing(&missing.encode())),
        RunEnd::Uncounted(channels) => answer(reply, &ParticipantReply::Uncounted(&channels.encode())),
    }
}

/// The result of a run, or the inputs that it lacks.
enum RunEnd {
    Done(ProgramResult),
    /// Keys, and the replies of remote ones.
    Missing(KeySelection),
    /// The receivers of these channels.
    Uncounted(Box<ChannelCounts>),
}

/// Executes a program as a trial.
///
/// # Errors
/// Fails if the database's fence or its full memory refuses it, or its writes exceed the budget.
fn execute(
    reader: &Reader<'_>,
    (scratch, remote_keys): (&mut ScratchStore, RemoteKeys),
    (keys, receivers): (ProgramKeys, Option<ReceiverCounts>),
    head: &RunHead,
    given: &KeySelection,
    call: &Record<'_>,
) -> Result<RunEnd, ReplyError> {
    // A run that is repeated must draw the same keys.
    let random = Random::new(head.id.number);
    let mut writer = scratch.writer(&random, reader.meter(), head.time_ms);
    writer.set_fill(head.fill);
    for counts in receivers.into_iter() {
        writer.give_receivers(counts);
    }
    let full = || refuses(&writer, call).then_some(ReplyError::OUT_OF_MEMORY);
    if let Some(error) = fence::refusal(writer.fence(), writer.format(), None, call).or_else(full) {
        return Err(error);
    }
    let requests = if head.is_batch { inner_batch(call).ok_or(MALFORMED)? } else { call.bytes };
    let keyed: Vec<_> = Records::new(requests)
        .flatten()
        .filter_map(|request| {
            Some((IdempotencyKey::new(writer.database(), Once::of(&request)?.key), request))
        })
        .collect();
    let answers = |writer: &mut Writer<'_>| -> Vec<_> {
        keyed.iter().map(|(name, _)| writer.answers().get(name, head.time_ms).cloned()).collect()
    };
    let earlier = answers(&mut writer);
    let mut reply = Vec::new();
    writer.transactions().remote = (!remote_keys.is_empty()).then(|| remote_keys.into());
    writer.transactions().program = Some(Box::new(keys));
    writer.begin_trial();
    let ((), lookups) =
        writer.with_own_lookups(|writer| writer.without_blocking(|writer| nested(writer, call, &mut reply)));
    let redo = writer.end_trial();
    let mut used = writer.transactions().program.take().unwrap_or_default().used;
    if let Some(remote_keys) = writer.transactions().remote.take() {
        remote_keys.finish(&mut used);
    }
    if let Some(missing) = missing(given, used) {
        return Ok(RunEnd::Missing(missing));
    }
    if let Some(LockWait::Uncounted(channels)) = writer.transactions().wait.take() {
        return Ok(RunEnd::Uncounted(channels));
    }
    // After a refusal, the reply has its error, and the report of the stop must reach the proxy too.
    let redo = if reader.meter().refusal().is_some() { Redo::default() } else { redo? };
    reader.add_lookups(lookups);
    let report = writer.take_script_report().unwrap_or_default();
    if !report.is_empty() {
        reply.splice(..0, report.encode());
    }
    let stored = answers(&mut writer);
    let is_open = writer.fence().is_open();
    let is_new_script =
        |text: &[u8]| is_open && reader.scripts().is_none_or(|known| known.by_text(text).is_none());
    let limits = reader.meter().limits().for_redo(REDO_WORK);
    let meter = Meter::new(reader.format(), limits, None);
    let mut splitter = WriteSplitter::new(head, reader.meter(), call, scratch.lag_ms);
    let mut writer = scratch.writer(&random, &meter, head.time_ms);
    writer.redoing(|writer| splitter.add_redo(writer, redo, is_new_script))?;
    for ((name, request), (earlier, stored)) in keyed.into_iter().zip(earlier.into_iter().zip(stored)) {
        if let Some(stored) = stored.filter(|stored| earlier.as_ref() != Some(stored)) {
            splitter.add_answer(&without_key(request), &name, &stored);
        }
    }
    splitter.add_attempts(call);
    let (writes, misses) = splitter.finish();
    reader.note(misses);
    Ok(RunEnd::Done(ProgramResult { reply, writes }))
}
