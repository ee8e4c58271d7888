//! Lets a [program](super::program) use a large key of another shard without copying it: a *remote* key.
//!
//! A run notes the commands that it calls on such a key. The key's shard tries them on a copy, and the next run gets their
//! replies for as long as it calls the same commands. Beyond those it guesses that the key is absent, and is then discarded.

mod moves;
mod nested_reply;
mod streams;

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::{
    Args, EngineCommand, Limit, Merge, ReplyError, ReplyWriter, Route,
    wire::{self, ExecutionMode, Head, KeySelection, Record, Records, RunHead},
};

pub(super) use moves::expiry_call;
use moves::{end_move, move_element, move_elements, move_scored};

use crate::{
    budget::Meter,
    dispatch::{Handler, handler},
    engine::call::nested,
    family::Outcome,
    keyspace::{ScratchStore, StoredKey, Writer},
    local::Local,
    random::Random,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
};

/// A value of more bytes in memory stays at its shard.
const COPIED_BYTES_MAX: usize = 4096;
/// In place of the work of a call that has run into a limit. The number of the [`Limit`] then stands for its growth.
const REFUSED: u64 = u64::MAX;

/// The remote keys of a run.
#[derive(Debug)]
pub(crate) struct RemoteKeys {
    keys: BTreeMap<Vec<u8>, RemoteKey>,
    /// Those of a command that cannot be tried at one shard.
    to_copy: BTreeSet<Vec<u8>>,
    seed: u64,
}

#[derive(Debug, Default)]
struct RemoteKey {
    /// The records that its shard was asked to try, and the results of the first ones.
    tried: Vec<u8>,
    results: Vec<TriedCall>,
    /// The records that this run has called, and their number.
    called: Vec<u8>,
    count: usize,
    /// The position of the first call for which it had no reply.
    first_guess: Option<usize>,
    is_written: bool,
}

/// The result of one command on a remote key.
#[derive(Clone, Debug)]
struct TriedCall {
    reply: Vec<u8>,
    /// Its units of work, and the bytes of data that it adds.
    work: usize,
    growth: usize,
    /// Its keyspace hits and misses.
    lookups: (u64, u64),
}

/// Whether a selected key stays at its shard. A scan of the whole database must find all keys in the scratch store.
pub(super) fn stays(local: Local, selection: &KeySelection, record: &StoredKey) -> bool {
    !selection.covers_all
        && record.heap_size().bytes(local) > COPIED_BYTES_MAX
        && !selection.copied.contains(record.key())
}

/// The state of the random numbers for the call at this position among those on a key.
fn random_of(seed: u64, position: usize) -> u64 {
    let random = Random::new(seed);
    random.begin(seed, position as u64);
    random.next()
}

/// Tries the calls on a remote key, on a scratch store that has it, and returns `work | growth | hits | misses | reply` for each.
///
/// The calls after a guess may never be made, so one that exceeds the budget only ends the list. Its error is its reply, unless
/// the calls on another key have used the budget before.
pub(super) fn try_calls(
    meter: &Meter,
    head: &RunHead,
    scratch: &mut ScratchStore,
    records: &[u8],
    is_first: bool,
) -> Vec<u8> {
    let mut results = Vec::new();
    let random = Random::new(0);
    let mut writer = scratch.writer(&random, meter, head.time_ms);
    // The trial charges for the chunks that the writes copy.
    writer.begin_trial();
    for (position, call) in Records::new(records).flatten().enumerate().take_while(|_| !meter.has_refused()) {
        let before = meter.spent();
        let mut reply = Vec::new();
        random.restore(random_of(head.id.number, position));
        let ((), (hits, misses)) = writer
            .with_own_lookups(|writer| writer.without_blocking(|writer| nested(writer, &call, &mut reply)));
        let after = meter.spent();
        if is_first || !meter.has_refused() {
            let (work, growth) = match meter.refusal() {
                Some((limit, _)) => (REFUSED, limit as u64),
                None => {
                    (after.work.saturating_sub(before.work), after.grown.saturating_sub(before.grown) as u64)
                }
            };
            put_varint(&mut results, work);
            put_varint(&mut results, growth);
            put_varint(&mut results, hits);
            put_varint(&mut results, misses);
            put_bytes(&mut results, &reply);
        }
    }
    // Only a limit stops a trial on a scratch store that has no remote keys, and the results say so.
    drop(writer.end_trial());
    results
}

impl RemoteKeys {
    pub(super) fn new(head: &RunHead) -> RemoteKeys {
        RemoteKeys { keys: BTreeMap::new(), to_copy: BTreeSet::new(), seed: head.id.number }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether the run has made a call for which it has no reply.
    pub(crate) fn has_guessed(&self) -> bool {
        !self.to_copy.is_empty() || self.keys.values().any(|key| key.first_guess.is_some())
    }

    /// The keys that the run has written.
    pub(super) fn written(&self) -> Vec<Vec<u8>> {
        self.keys.iter().filter(|(_, key)| key.is_written).map(|(name, _)| name.clone()).collect()
    }

    /// Whether a key that a scan has found at its shard is unchanged; `None` if it is not remote. A changed one is copied for the
    /// next run.
    pub(super) fn scan(&mut self, name: &[u8]) -> Option<bool> {
        let is_written = self.keys.get(name)?.is_written;
        self.to_copy.extend(is_written.then(|| name.to_vec()));
        Some(!is_written)
    }

    /// Adds a key, and the results that [`try_calls`] has returned for its calls in `given`.
    pub(super) fn read_one(
        &mut self,
        input: &mut Input<'_>,
        given: &KeySelection,
    ) -> Result<(), CorruptSnapshot> {
        let name = input.bytes()?.to_vec();
        let mut key =
            RemoteKey { tried: given.calls.get(&name).cloned().unwrap_or_default(), ..RemoteKey::default() };
        let results = &mut Input::new(input.bytes()?);
        while !results.is_empty() {
            let [work, growth] = [results.varint()? as usize, results.varint()? as usize];
            let lookups = (results.varint()?, results.varint()?);
            key.results.push(TriedCall { reply: results.bytes()?.to_vec(), work, growth, lookups });
        }
        self.keys.insert(name, key);
        Ok(())
    }

    /// Ends a run, and puts the copies and tries that it lacks into `used`.
    pub(super) fn finish(self, used: &mut KeySelection) {
        used.copied = self.to_copy;
        used.calls = self
            .keys
            .into_iter()
            .filter_map(|(name, key)| Some((name, next_tries(key.called, key.first_guess?))))
            .collect();
    }
}

/// The calls to try for the next run. If the first guess has ended a loop, such as one that pops until a list is empty, its calls
/// are doubled. Each further run would reveal only one more of them.
fn next_tries(called: Vec<u8>, first_guess: usize) -> Vec<u8> {
    let records: Vec<&[u8]> = Records::new(&called).flatten().map(|call| call.bytes).collect();
    let Some((earlier, [guessed, later @ ..])) = records.split_at_checked(first_guess) else { return called };
    let Some(before) = earlier.iter().rposition(|record| record == guessed) else { return called };
    if later.contains(guessed) {
        return called;
    }
    let mut tries = records[..=first_guess].concat();
    let cycle = records[before + 1..=first_guess].concat();
    tries.extend(cycle.repeat(tries.len() / cycle.len()));
    tries
}

/// Answers a command that names a remote key, or whose parts no shard could repeat by itself. `None` if its handler must run, on the scratch store.
#[cold]
pub(crate) fn answer(
    writer: &mut Writer<'_>,
    (head, manner): (Head, ExecutionMode),
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Option<Outcome> {
    let spec = head.command.spec();
    if spec.is_internal() || spec.route == Route::Script {
        return None;
    }
    if let Some(read) = streams::one_by_one(writer, &Record::of(head, args.as_slice()), reply) {
        return Some(read);
    }
    let remote = writer.transactions().remote.as_deref()?;
    let keys = Record::of(head, args.as_slice()).keys();
    if !keys.iter().any(|key| remote.keys.contains_key(*key)) {
        return None;
    }
    if keys.iter().all(|key| *key == keys[0]) && !matches!(handler(head.command), Handler::Local(_)) {
        return call_on(writer, keys[0], (head, &wire::record_as(head, manner, args.as_slice())), reply);
    }
    let moved = key_by_key(writer, head, args.as_slice(), reply)
        .or_else(|| move_element(writer, head, args.as_slice(), reply))
        .or_else(|| move_elements(writer, head, args.as_slice(), reply))
        .or_else(|| move_scored(writer, head, args.as_slice(), reply))
        .or_else(|| pop_first(writer, &Record::of(head, args.as_slice()), reply));
    let remote = writer.transactions().remote.as_deref_mut()?;
    let large = keys.into_iter().filter(|key| moved.is_none() && remote.keys.contains_key(*key));
    remote.to_copy.extend(large.map(<[u8]>::to_vec));
    moved
}

/// Notes a call on a remote key, and gives it the reply of its try if there is one.
fn call_on(
    writer: &mut Writer<'_>,
    name: &[u8],
    (head, record): (Head, &[u8]),
    reply: &mut ReplyWriter<'_>,
) -> Option<Outcome> {
    if let Err(error) = writer.meter().hold(record.len()) {
        return Some(Err(error));
    }
    let remote = writer.transactions().remote.as_deref_mut()?;
    let key = remote.keys.get_mut(name)?;
    let position = key.count;
    let was_tried = position < key.results.len()
        && key.tried.get(key.called.len()..).is_some_and(|rest| rest.starts_with(record));
    if !was_tried {
        key.first_guess.get_or_insert(position);
    }
    key.called.extend_from_slice(record);
    key.count += 1;
    key.is_written |= head.command.spec().is_write();
    if key.first_guess.is_some() {
        return None;
    }
    let tried = key.results.get(position)?.clone();
    let random = random_of(remote.seed, position);
    writer.reader().add_lookups(tried.lookups);
    if let Some(error) = ReplyError::from_reply(&tried.reply) {
        if let Some(limit) = Limit::from_number(tried.growth as u64)
            && tried.work as u64 == REFUSED
        {
            return Some(Err(writer.meter().refuse(limit, error)));
        }
        writer.meter().note(tried.work as u64);
        return Some(Err(error));
    }
    if let Err(error) = writer.meter().spend(tried.work).and_then(|()| writer.meter().grow(tried.growth)) {
        // The later results assume that this call was applied.
        writer.stop_trial(&error);
        return Some(Err(error));
    }
    reply.raw(&tried.reply);
    if head.command.spec().may_change_keys() {
        let own = writer.random().state();
        writer.random().restore(random);
        writer.begin_call();
        writer.try_change();
        writer.random().restore(own);
    }
    Some(Ok(()))
}

/// Runs MSET, DEL and the other commands that count keys once for each key. `None` for other commands, and for invalid arguments.
fn key_by_key(
    writer: &mut Writer<'_>,
    head: Head,
    args: &[&[u8]],
    reply: &mut ReplyWriter<'_>,
) -> Option<Outcome> {
    let spec = head.command.spec();
    let step = match (spec.route, spec.merge) {
        (Route::SplitKeys, Merge::Sum) => 1,
        _ if head.command == EngineCommand::Mset && args.len().is_multiple_of(2) => 2,
        _ => return None,
    };
    let mut count = 0;
    for own in args.chunks(step) {
        let mut one = Vec::new();
        nested(writer, &Record::of(head, own), &mut one);
        if let Some(error) = ReplyError::from_reply(&one) {
            // The earlier keys must not stay changed.
            writer.stop_trial(&error);
            return Some(Err(error));
        }
        count += i64::from(one == b":1\r\n");
    }
    if step == 1 {
        reply.integer(count)
    } else {
        reply.ok()
    }
    Some(Ok(()))
}

/// Runs a command with one key as a part of the client's, which counts no hit or miss and raises no `keymiss` event.
fn call_quietly(writer: &mut Writer<'_>, call: &Record<'_>) -> Vec<u8> {
    let key = call.args().get(0).unwrap_or_default();
    let is_remote = writer.transactions().remote.as_ref().is_some_and(|remote| remote.keys.contains_key(key));
    if call.head.command == EngineCommand::Type && !is_remote && writer.reader().peek(key).is_none() {
        return b"+none\r\n".to_vec();
    }
    let mut reply = Vec::new();
    writer.with_own_lookups(|writer| nested(writer, call, &mut reply));
    reply
}

/// Runs LMPOP and the other pops on the first of their keys that exists. `None` for other commands.
fn pop_first(writer: &mut Writer<'_>, call: &Record<'_>, reply: &mut ReplyWriter<'_>) -> Option<Outcome> {
    let keys = call.is_pop().then(|| call.keys())?;
    let type_of = Head { command: EngineCommand::Type, ..call.head };
    let found = keys.iter().find(|key| call_quietly(writer, &Record::of(type_of, &[key])) != b"+none\r\n");
    let record = call.pop_from(found.or(keys.first())?)?;
    let mut popped = Vec::new();
    nested(writer, &Records::new(&record).next()?.ok()?, &mut popped);
    Some(end_move(writer, &popped, None, reply))
}
