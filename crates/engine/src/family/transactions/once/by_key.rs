//! Per-key idempotency records for `MSET`, `DEL` and `UNLINK`. A retry may be split across shards differently from the
//! first attempt, so the record stores for each key whether it was executed, and with which result.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_command::{
    EngineCommand, Merge, ReplyError, ReplyWriter, Route,
    wire::{self, Head, Record, Records},
};

use crate::{
    engine::call::nested,
    idempotency::{IdempotencyRecord, KeyResults},
    keyspace::Writer,
};

/// Returns the number of arguments per key, including the key itself. `None` unless the command is a write that can be
/// split by key.
pub(super) fn step(call: &Record<'_>) -> Option<usize> {
    let spec = call.head.command.spec();
    let step = if spec.merge == Merge::AllOk { 2 } else { 1 };
    let is_split = spec.route == Route::SplitKeys && spec.is_write();
    (is_split && !call.args().is_empty() && call.args().len().is_multiple_of(step)).then_some(step)
}

/// Decodes the per-key results of a stored record. Returns `None` if the record has an earlier format or belongs to
/// another command.
///
/// # Errors
/// Fails if the results were too large to store.
pub(super) fn results_in(known: &IdempotencyRecord, whole: u128) -> Result<Option<KeyResults>, ReplyError> {
    if known.fingerprint != whole {
        return Ok(None);
    }
    Ok(KeyResults::decode(known.reply.as_ref().ok_or(ReplyError::REPLY_NOT_KEPT)?))
}

/// The arguments for the keys that have no result yet.
pub(super) fn missing<'a>(call: &'a Record<'_>, step: usize, results: &KeyResults) -> Vec<&'a [u8]> {
    let shares = call.args().as_slice().chunks(step);
    shares.filter(|share| results.get(share[0]).is_none()).flatten().copied().collect()
}

/// Executes the command with only these arguments, and adds the result of each key to `results`.
///
/// # Errors
/// Returns the command's reply if it is an error. Nothing has changed in that case.
pub(super) fn execute(
    writer: &mut Writer<'_>,
    call: &Record<'_>,
    args: &[&[u8]],
    step: usize,
    results: &mut KeyResults,
) -> Result<(), Bytes> {
    writer.select(call.head.db_index);
    let existed: Vec<bool> = args.iter().step_by(step).map(|key| exists(writer, call.head, key)).collect();
    let mut record = Vec::new();
    let mut answer = Vec::new();
    wire::encode(&mut record, call.head, args.iter().copied());
    call.manner.note(&mut record);
    Records::new(&record).flatten().for_each(|call| nested(writer, &call, &mut answer));
    if answer.starts_with(b"-") {
        return Err(answer.into());
    }
    args.iter().step_by(step).zip(existed).for_each(|(key, existed)| results.insert(key, existed));
    Ok(())
}

/// The scratch store of a program lacks its remote keys, which only a command reaches.
fn exists(writer: &mut Writer<'_>, head: Head, key: &[u8]) -> bool {
    if !writer.has_remote_keys() {
        return writer.probe(writer.key(key));
    }
    let mut reply = Vec::new();
    nested(writer, &Record::of(Head { command: EngineCommand::Exists, ..head }, &[key]), &mut reply);
    reply == b":1\r\n"
}

/// Writes the command's reply from `results`, which must cover all of its keys.
pub(super) fn answer(call: &Record<'_>, results: &KeyResults, reply: &mut ReplyWriter<'_>) {
    if call.head.command.spec().merge == Merge::AllOk {
        return reply.ok();
    }
    let keys: BTreeSet<&[u8]> = call.args().iter().collect();
    reply.integer(keys.into_iter().filter(|key| results.get(key) == Some(true)).count() as i64);
}
