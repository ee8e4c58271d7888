//! Divides the writes of a [program](super::program) among the shards, and executes them there.
//!
//! A command whose keys have one shard is repeated there, with the time and the random numbers of the run. For a command that
//! has combined several shards, each gets the resulting values.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::{
    Args, EngineCommand, Protocol, ReplyError, ReplyWriter, Route,
    wire::{self, ExecutionMode, Head, ProgramWrites, Record, Records, RunHead},
};
use meridian_topology::{ShardId, slot_of};

use super::{attempt, once, participant::Proposal, program::LEADS_DIFFER, remote::expiry_call};
use crate::{
    budget::{Meter, tally},
    effect::{Effect, EventClass},
    engine::call::nested,
    family::Outcome,
    idempotency::{self, IdempotencyKey, IdempotencyRecord},
    keyspace::{StoredKey, Writer},
    real_time::RealTime,
    snapshot::{Input, decode_record, encode_record},
    trial::{ANY_REPLY, Redo, RedoStep},
    value::{FIELD_EXPIRY_MAX_MS, Set},
};

const MALFORMED: ReplyError = ReplyError::INTERNAL_MALFORMED;

/// The keyspace events of the commands that write several keys, or read one and write another.
const EVENTS: [(EventClass, &[&str]); 9] = [
    (EventClass::Generic, &["del", "expire", "rename_from", "rename_to", "copy_to"]),
    (EventClass::String, &["set", "pfadd"]),
    (EventClass::List, &["sortstore", "lpop", "rpop", "lpush", "rpush"]),
    (EventClass::Set, &["sinterstore", "sunionstore", "sdiffstore"]),
    (
        EventClass::SortedSet,
        &[
            "zinterstore",
            "zunionstore",
            "zdiffstore",
            "zrangestore",
            "geosearchstore",
            "georadiusstore",
            "zpopmin",
            "zpopmax",
            "zadd",
            "zrem",
        ],
    ),
    (EventClass::Module, &["json.mset", "json.set"]),
    (EventClass::New, &["new"]),
    (EventClass::Overwritten, &["overwritten"]),
    (EventClass::TypeChanged, &["type_changed"]),
];

/// Collects each shard's share of a program's writes.
pub(super) struct WriteSplitter<'h> {
    head: &'h RunHead,
    /// The budget of the program, and the bytes of the values that it has been charged for.
    meter: &'h Meter,
    value_bytes: usize,
    /// Without it, the program holds shared locks, and may only have updated a cache, as PFCOUNT does.
    may_write: bool,
    is_one_command: bool,
    /// The bytes of data that the run has added, on all shards together.
    growth: u64,
    real_time: RealTime,
    /// Added to the expiries of the values that cross shards, whose target may have a later time than their source.
    lag_ms: u64,
    writes: BTreeMap<ShardId, ProgramWrites>,
    /// The `keymiss` events of the commands that no shard repeats.
    misses: Vec<Effect>,
}

impl<'h> WriteSplitter<'h> {
    pub(super) fn new(
        head: &'h RunHead,
        meter: &'h Meter,
        program: &Record<'_>,
        lag_ms: u64,
    ) -> WriteSplitter<'h> {
        WriteSplitter {
            head,
            meter,
            value_bytes: 0,
            may_write: program.inner().any(|one| one.head.command.spec().is_write()),
            is_one_command: !program.has_script() && program.inner().nth(1).is_none(),
            growth: meter.grown(),
            real_time: RealTime::default(),
            lag_ms,
            writes: BTreeMap::new(),
            misses: Vec::new(),
        }
    }

    /// The writes, and the `keymiss` events that they do not raise.
    pub(super) fn finish(mut self) -> (Vec<ProgramWrites>, Vec<Effect>) {
        self.writes.values_mut().for_each(|writes| self.real_time.encode(&mut writes.terms));
        (self.writes.into_values().collect(), self.misses)
    }

    fn note_misses(&mut self, effects: &[Effect]) {
        let is_miss = |effect: &&Effect| matches!(effect, Effect::Event { class: EventClass::Missed, .. });
        self.misses.extend(effects.iter().filter(is_miss).cloned());
    }

    /// Appends a record. The terms are `arriving u64 | time u64 | growth u64 | fill u64`, and `random u64 | hash of the reply u64` for each record.
    /// They end with the run's [`RealTime`], if it has a lead.
    fn add(&mut self, shard: ShardId, record: &[u8], [random, reply]: [u64; 2]) {
        let terms = || [0, self.head.time_ms, self.growth, self.head.fill].map(u64::to_le_bytes).concat();
        let writes = self.writes.entry(shard).or_insert_with(|| ProgramWrites {
            shard,
            records: Vec::new(),
            terms: terms(),
        });
        writes.records.extend_from_slice(record);
        writes.terms.extend([random, reply].into_iter().flat_map(u64::to_le_bytes));
    }

    /// Appends a command that the program has not called, at the shard of its first argument.
    fn add_for_key(&mut self, command: EngineCommand, db_index: u8, args: &[&[u8]]) {
        let head = Head { command, protocol: Protocol::Resp2, db_index };
        let record = wire::record_as(head, ExecutionMode::default(), args);
        self.add(self.head.owner(slot_of(args[0])), &record, [0, ANY_REPLY]);
    }

    /// Appends the idempotency record of `call`, for every shard that a retry would ask in any cross-shard mode.
    pub(super) fn add_answer(
        &mut self,
        call: &Record<'_>,
        name: &IdempotencyKey,
        answer: &IdempotencyRecord,
    ) {
        let mut encoded = Vec::new();
        idempotency::encode(&mut encoded, name, answer);
        let record = wire::record(EngineCommand::TxAnswer, &[&encoded]);
        let shards = match call.head.command.spec().route {
            Route::AllShards | Route::SplitKeys => self.owners(call),
            _ => {
                let first = call.keys().into_iter().find(|key| !key.is_empty());
                [first.map_or(self.head.host, |key| self.head.owner(slot_of(key)))].into()
            }
        };
        for shard in shards.into_iter() {
            self.add(shard, &record, [0, ANY_REPLY]);
        }
    }

    /// Appends the attempts of a program to one share of its writes. A program without writes may run again.
    pub(super) fn add_attempts(&mut self, program: &Record<'_>) {
        let Some(shard) = self.writes.keys().next().copied() else { return };
        attempt::records_of(program).for_each(|record| self.add(shard, &record, [0, ANY_REPLY]));
    }

    /// Appends the steps of a trial. `writer` has the keys as they were before it.
    ///
    /// # Errors
    /// Fails if the values that cross shards exceed the budget.
    pub(super) fn add_redo(
        &mut self,
        writer: &mut Writer<'_>,
        redo: Redo,
        is_new_script: impl Fn(&[u8]) -> bool,
    ) -> Outcome {
        let ownership = self.head.host;
        self.real_time = writer.time().real_time;
        // They are executed only once a command needs their results.
        let mut skipped = Vec::new();
        let mut has_flushed_scripts = false;
        for step in redo.into_steps() {
            match &step {
                RedoStep::Call { record, random, reply } => {
                    let Some(Ok(call)) = Records::new(record).next() else { continue };
                    has_flushed_scripts |= call.head.command == EngineCommand::ScriptFlush;
                    if call.head.command == EngineCommand::ScriptLearn {
                        if has_flushed_scripts || is_new_script(&call.args()[1]) {
                            self.add(ownership, record, [0, ANY_REPLY]);
                        }
                    } else if !self.may_write {
                    } else if let Some(shards) = self.shards_of(&call) {
                        for shard in shards.into_iter() {
                            self.add(shard, record, [*random, *reply]);
                        }
                        skipped.push((record.clone(), *random));
                    } else if let Some(reads) = call.by_stream() {
                        for read in Records::new(&reads).flatten() {
                            let shards = self.shards_of(&read).unwrap_or_default();
                            for shard in shards.into_iter() {
                                self.add(shard, read.bytes, [*random, ANY_REPLY]);
                            }
                        }
                        skipped.push((record.clone(), *random));
                    } else {
                        skipped.drain(..).for_each(|(record, random)| drop(repeat(writer, &record, random)));
                        writer.take_effects();
                        let reply = repeat(writer, record, *random);
                        let earlier_bytes = self.value_bytes;
                        self.add_results(writer, &call, &reply)?;
                        self.note_arrival(&call, self.value_bytes - earlier_bytes);
                    }
                }
                RedoStep::Effects(effects) => {
                    self.note_misses(effects);
                    for effect in effects {
                        if let Effect::Published { shard, channel, payload, .. } = effect {
                            let args = [&[u8::from(*shard)][..], channel, payload];
                            self.add(
                                ownership,
                                &wire::record(EngineCommand::TxPublish, &args),
                                [0, ANY_REPLY],
                            );
                        }
                    }
                }
                RedoStep::Reclaim { .. } => {}
            }
        }
        Ok(())
    }

    /// Adds to the bytes that arrive at the target shard of RENAME or SMOVE. The run has not checked the memory for these
    /// commands, because on one shard they add no data.
    fn note_arrival(&mut self, call: &Record<'_>, value_bytes: usize) {
        use EngineCommand as C;
        if let (C::Rename | C::Renamenx | C::Smove, Some(to)) = (call.head.command, call.args().get(1))
            && let Some(writes) = self.writes.get_mut(&self.head.owner(slot_of(to)))
            && let Some(arriving) = writes.terms.first_chunk_mut()
        {
            *arriving =
                (u64::from_le_bytes(*arriving) + (value_bytes + call.bytes.len()) as u64).to_le_bytes();
        }
    }

    /// The shards that can each repeat a command on their own; `None` if it combines several.
    fn shards_of(&self, call: &Record<'_>) -> Option<BTreeSet<ShardId>> {
        let spec = call.head.command.spec();
        let shards = self.owners(call);
        let has_one = shards.len() == 1 && spec.pattern_positions(&call.call().0).is_empty();
        (has_one || spec.route == Route::AllShards).then_some(shards)
    }

    /// The shards of a command's keys, or all for a command like FLUSHDB.
    fn owners(&self, call: &Record<'_>) -> BTreeSet<ShardId> {
        match call.head.command.spec().route {
            Route::AllShards => self.head.slots.iter().map(|(_, shard)| *shard).collect(),
            _ => call.keys().into_iter().map(|key| self.head.owner(slot_of(key))).collect(),
        }
    }

    /// Appends the results of a command that `writer` has just executed.
    fn add_results(&mut self, writer: &mut Writer<'_>, call: &Record<'_>, reply: &[u8]) -> Outcome {
        use EngineCommand as C;
        let db_index = call.head.db_index;
        let is_left = |end: &[u8]| end.eq_ignore_ascii_case(b"LEFT");
        let (from, to, ends) = match (call.head.command, call.args().as_slice()) {
            (C::Smove, &[from, to, member]) => {
                self.add_for_key(C::Srem, db_index, &[from, member]);
                self.add_for_key(C::Sadd, db_index, &[to, member]);
                let reader = writer.reader();
                let target = reader.stored(db_index, to).and_then(StoredKey::collection::<Set>);
                if let Some(expiry) =
                    target.filter(|set| set.expiring().is_some()).and_then(|set| set.expiry_of(member, 0))
                {
                    let at_ms = expiry.map(|at_ms| self.real_time.to_real(at_ms).to_string());
                    let (command, args) = expiry_call(to, member, at_ms.as_ref().map(String::as_bytes));
                    self.add_for_key(command, db_index, &args);
                }
                return Ok(());
            }
            (C::Lmove | C::Blmove, &[from, to, pops, pushes, ..]) => (from, to, [pops, pushes].map(is_left)),
            (C::Rpoplpush | C::Brpoplpush, &[from, to, ..]) => (from, to, [false, true]),
            _ => return self.add_values(writer),
        };
        let Some(element) = bulk(reply) else { return self.add_values(writer) };
        self.add_for_key(if ends[1] { C::Lpush } else { C::Rpush }, db_index, &[to, element]);
        self.add_for_key(if ends[0] { C::Lpop } else { C::Rpop }, db_index, &[from]);
        Ok(())
    }

    /// Postpones the expiries of a value that crosses shards by the lag, so that it cannot expire early at its target.
    ///
    /// # Errors
    /// Fails if later commands of the program could have other replies because of that.
    fn make_up_for_lag(&self, writer: &mut Writer<'_>, db_index: u8, key: &[u8]) -> Outcome {
        let expires = |record: &StoredKey| record.expiry().or(record.part_due_after(0)).is_some();
        if self.lag_ms == 0 || !writer.reader().stored(db_index, key).is_some_and(expires) {
            return Ok(());
        }
        if !self.is_one_command {
            return Err(LEADS_DIFFER);
        }
        writer.map_expiries(db_index, key, |at_ms| {
            at_ms.saturating_add(self.lag_ms).min(FIELD_EXPIRY_MAX_MS).max(at_ms)
        });
        Ok(())
    }

    /// Appends a `TX-PUT` for each key that the last command has changed.
    fn add_values(&mut self, writer: &mut Writer<'_>) -> Outcome {
        let mut changed: BTreeMap<(u8, Box<[u8]>), Vec<&str>> = BTreeMap::new();
        let effects = writer.take_effects();
        self.note_misses(&effects);
        for effect in &effects {
            if let Effect::Changed(at) | Effect::Removed(at) = effect {
                changed.entry((at.db_index, at.key.clone())).or_default();
            }
        }
        for effect in effects {
            if let Effect::Event { name, key, .. } = effect {
                changed.entry((key.db_index, key.key)).and_modify(|events| events.push(name));
            }
        }
        for ((db_index, key), events) in changed {
            let mut value = Vec::new();
            self.make_up_for_lag(writer, db_index, &key)?;
            if let Some(record) = writer.reader().stored(db_index, &key) {
                let bytes = key.len() + record.value().whole_amount().stored_bytes();
                self.value_bytes = self.value_bytes.saturating_add(bytes);
                if self.value_bytes > self.meter.limits().memory {
                    return Err(self.meter.out_of_memory());
                }
                self.meter.spend(tally::copying(bytes))?;
                encode_record(&mut value, record);
            }
            let args: Vec<&[u8]> =
                [&key[..], &value].into_iter().chain(events.into_iter().map(str::as_bytes)).collect();
            self.add_for_key(EngineCommand::TxPut, db_index, &args);
        }
        Ok(())
    }
}

/// Executes a step of a redo, and returns its reply.
fn repeat(writer: &mut Writer<'_>, record: &[u8], random: u64) -> Vec<u8> {
    let mut reply = Vec::new();
    writer.random().restore(random);
    Records::new(record).flatten().for_each(|call| nested(writer, &call, &mut reply));
    writer.meter().take();
    reply
}

/// The text of a bulk reply.
pub(super) fn bulk(reply: &[u8]) -> Option<&[u8]> {
    let start = reply.strip_prefix(b"$")?.iter().position(|byte| *byte == b'\n')? + 2;
    reply[start..].strip_suffix(b"\r\n")
}

/// Checks a shard's share of a program's writes.
///
/// # Errors
/// Fails if it is malformed, or there is no room for its idempotency record or for data from another shard.
pub(super) fn admit(writer: &mut Writer<'_>, records: &[u8], terms: &[u8]) -> Result<Proposal, ReplyError> {
    use EngineCommand as C;
    let terms = &mut Input::new(terms);
    let mut number = || terms.u64().map_err(|_| MALFORMED);
    let [arriving, time_ms, growth, fill] = [number()?, number()?, number()?, number()?];
    let mut steps = Vec::new();
    for call in Records::new(records) {
        let call = call.map_err(|_| MALFORMED)?;
        let spec = call.head.command.spec();
        let [random, reply] = [number()?, number()?];
        match call.head.command {
            C::TxAnswer => once::make_room(writer)?,
            // It only carries an attempt, which the prepare has admitted.
            C::Answer => continue,
            C::TxPut | C::TxPublish => {}
            // No lock covers the cache, and the client is answered before the commit. The commit repeats this, behind any flush.
            C::ScriptLearn => nested(writer, &call, &mut Vec::new()),
            _ if spec.is_internal() || spec.route == Route::Script => return Err(MALFORMED),
            _ => {}
        }
        steps.push(RedoStep::Call { record: call.bytes.to_vec(), random, reply });
    }
    let real_time = RealTime::from_bits(number().unwrap_or(0));
    writer.meter().note(tally::copying(records.len()) as u64);
    if arriving > 0 && writer.is_full() {
        return Err(writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY));
    }
    Ok(Proposal { redo: Redo::of(steps), time_ms, real_time, growth: growth.saturating_add(arriving), fill })
}

/// `TX-PUT key value event…`: an empty value deletes the key.
pub(crate) fn put(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    writer.meter().note(args[1].len() as u64);
    if args[1].is_empty() {
        writer.delete(key);
    } else {
        let record = decode_record(&mut Input::new(&args[1])).ok().filter(|record| record.key() == key.bytes);
        writer.put_quietly(key, record.ok_or(MALFORMED)?);
    }
    let known = || EVENTS.into_iter().flat_map(|(class, names)| names.iter().map(move |name| (class, *name)));
    for (class, name) in
        args.from(2).iter().filter_map(|event| known().find(|(_, name)| name.as_bytes() == event))
    {
        writer.event(class, name, key);
    }
    reply.ok();
    Ok(())
}

/// `TX-ANSWER record`.
pub(crate) fn answer(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (name, answer) = idempotency::decode(&mut Input::new(&args[0])).map_err(|_| MALFORMED)?;
    writer.keep_answer(IdempotencyKey::new(writer.database(), name.key()), answer);
    reply.ok();
    Ok(())
}

/// `TX-PUBLISH is-shard channel message`.
#[expect(clippy::unnecessary_wraps, reason = "it is a handler")]
pub(crate) fn publish(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    writer.publish(args[0] == [1], &args[1], &args[2]);
    reply.ok();
    Ok(())
}
