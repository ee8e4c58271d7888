//! Executes a command with an idempotency key at most once, however often it is retried.
//!
//! Once the command has executed, its reply is stored, even if it is an error, because the client may rely on it. A
//! command that is rejected before it runs (because memory is full, or a watched key has changed) leaves the key
//! unused, and so does a script or a transaction that a limit stops.

mod by_key;

use std::hash::Hasher;

use bytes::Bytes;
use meridian_command::{
    Args, EngineCommand, Flags, Protocol, ReplyError, ReplyWriter, Route,
    wire::{self, Once, Record, Records},
};
use meridian_topology::{Feature, Format};
use siphasher::sip128::{Hasher128, SipHasher13};

use super::exec;
use crate::{
    dispatch::is_local,
    engine::call::nested,
    family::{Outcome, scripting::is_own},
    idempotency::{self, IdempotencyKey, IdempotencyRecord, KeyResults, REPLY_MAX},
    keyspace::Writer,
};

/// `EXECUTE-ONCE key time record`: executes the record, which may be a whole transaction. If it was already executed
/// under the same key, replies with the stored reply instead.
pub(crate) fn execute_once(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut records = Records::new(&args[2]);
    let (Some(Ok(call)), None) = (records.next(), records.next()) else {
        return Err(ReplyError::INTERNAL_MALFORMED);
    };
    let once = Once::read(&args[0], &args[1]).ok_or(ReplyError::INTERNAL_MALFORMED)?;
    let now_ms = writer.time_ms();
    let name = IdempotencyKey::new(writer.database(), once.key);
    let has_results = writer.format().has(Feature::SplitIdempotency) || once.whole.is_some();
    if let Some(step) = by_key::step(&call)
        && has_results
    {
        return execute_by_key(writer, &call, step, name, once, reply);
    }
    let fingerprint = fingerprint(&call, writer.format())?;
    if let Some(known) = writer.answers().get(&name, now_ms).cloned() {
        if call.head.command == EngineCommand::ExecuteAll {
            exec::pass_over(writer, call.args())?;
        }
        return again(&known, fingerprint, reply);
    }
    admit(writer, &call)?;
    let is_missing = is_unknown_script(writer, &call);
    let mut answer = Vec::new();
    writer.without_blocking(|writer| nested(writer, &call, &mut answer));
    reply.raw(&answer);
    let is_stopped = call.head.command.spec().route == Route::Script && writer.meter().refusal().is_some();
    if is_missing || is_stopped || writer.waits_for_lock() || was_refused(&call, &answer) {
        return Ok(());
    }
    let until_ms = now_ms.saturating_add(once.keep_ms);
    let kept = (answer.len() <= REPLY_MAX).then(|| Bytes::from(answer.into_boxed_slice()));
    let answer = IdempotencyRecord {
        fingerprint,
        since_ms: now_ms,
        until_ms,
        protocol: call.head.protocol,
        reply: kept,
    };
    keep(writer, name, answer);
    Ok(())
}

/// EXECUTE-ONCE for a command that can be split by key, or for one shard's share of it. Executes only the keys that
/// have no result in the idempotency record yet.
fn execute_by_key(
    writer: &mut Writer<'_>,
    call: &Record<'_>,
    step: usize,
    name: IdempotencyKey,
    once: Once<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let now_ms = writer.time_ms();
    let whole = once.whole.unwrap_or_else(|| wire::fingerprint(call.head, call.args().as_slice()));
    let known = writer.answers().get(&name, now_ms).cloned();
    let mut results = match &known {
        None => KeyResults::default(),
        Some(known) => match by_key::results_in(known, whole)? {
            Some(results) => results,
            None => return again(known, fingerprint(call, writer.format())?, reply),
        },
    };
    let missing = by_key::missing(call, step, &results);
    if !missing.is_empty() {
        admit(writer, call)?;
        if let Err(error) = by_key::execute(writer, call, &missing, step, &mut results) {
            reply.raw(&error);
            return Ok(());
        }
        let until_ms = known.map_or(now_ms.saturating_add(once.keep_ms), |known| known.until_ms);
        let protocol = call.head.protocol;
        let kept = results.encode();
        keep(
            writer,
            name,
            IdempotencyRecord { fingerprint: whole, since_ms: now_ms, until_ms, protocol, reply: kept },
        );
    }
    by_key::answer(call, &results, reply);
    Ok(())
}

/// Stores a reply. In the trial of a batch over shards it becomes one of the writes, so that only the commit stores it.
fn keep(writer: &mut Writer<'_>, name: IdempotencyKey, answer: IdempotencyRecord) {
    if !writer.is_trying() || writer.is_scratch() {
        return writer.keep_answer(name, answer);
    }
    let mut encoded = Vec::new();
    idempotency::encode(&mut encoded, &name, &answer);
    writer.defer_to_redo(EngineCommand::TxAnswer, &[&encoded]);
}

/// Rejects a command if memory is full, or there is no room for its idempotency record.
fn admit(writer: &mut Writer<'_>, call: &Record<'_>) -> Outcome {
    if writer.is_full() && call.head.command.spec().flags.contains(Flags::DENYOOM) {
        return Err(writer.refuse_for_memory(ReplyError::OUT_OF_MEMORY));
    }
    make_room(writer)
}

/// Fails unless there is room for another idempotency record.
pub(super) fn make_room(writer: &mut Writer<'_>) -> Outcome {
    let database = writer.database();
    let quota = writer.own_settings().map_or(0, |own| own.maxmemory);
    let now_ms = writer.time_ms();
    let has_room = if writer.format().has(Feature::IdempotencyQuota) {
        writer.answers().make_room_in(database, usize::try_from(quota).unwrap_or(0), now_ms)
    } else {
        writer.answers().make_room(now_ms)
    };
    if has_room { Ok(()) } else { Err(ReplyError::TOO_MANY_KEYS) }
}

/// Replays the stored reply. Fails if the key was used for a different command, or the reply was too large to store.
fn again(known: &IdempotencyRecord, fingerprint: u128, reply: &mut ReplyWriter<'_>) -> Outcome {
    if known.fingerprint != fingerprint {
        return Err(ReplyError::KEY_REUSED);
    }
    let first = known.reply.as_ref().ok_or(ReplyError::REPLY_NOT_KEPT)?;
    match (known.protocol, reply.protocol()) {
        (Protocol::Resp3, Protocol::Resp2) => {
            reply.raw(&in_resp2(first).ok_or(ReplyError::INTERNAL_MALFORMED)?);
        }
        // RESP3 clients understand a stored RESP2 reply, so only the other direction needs a conversion.
        _ => reply.raw(first),
    }
    Ok(())
}

/// Whether the call is an EVALSHA of a script that this shard lacks. It will be retried with the source, so its error
/// must not be stored.
fn is_unknown_script(writer: &mut Writer<'_>, call: &Record<'_>) -> bool {
    call.head.command == EngineCommand::Evalsha
        && call.args().get(1).is_some_and(|sha| writer.scripts().script(sha).is_none())
}

/// Whether a reply shows that the command was rejected before it had any effect.
fn was_refused(call: &Record<'_>, answer: &[u8]) -> bool {
    match call.head.command {
        // An error, or the null reply caused by a changed watched key.
        EngineCommand::ExecuteAll => !answer.starts_with(b"*") || answer.starts_with(b"*-1"),
        _ => {
            let line = answer.strip_prefix(b"-").and_then(|line| line.strip_suffix(b"\r\n"));
            line.is_some_and(|line| ReplyError::SCRIPT_OUT_OF_MEMORY.is_for_any_limit(line))
        }
    }
}

/// Hashes a command's identity, to detect a reused idempotency key. The hash covers the command and its arguments, but
/// not the reply protocol.
///
/// # Errors
/// Fails if the command cannot be used with an idempotency key.
fn fingerprint(call: &Record<'_>, format: Format) -> Result<u128, ReplyError> {
    let mut hasher = SipHasher13::new_with_keys(0x6f6e_6365, 0x6964_656d_706f_7465);
    let is_transaction = call.head.command == EngineCommand::ExecuteAll;
    hasher.write(&[u8::from(is_transaction)]);
    if is_transaction {
        // The WATCH conditions are not hashed, because a client watches the keys anew before it retries.
        for record in Records::new(&call.args()[1]) {
            let record = record.map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
            // The stored reply must be the same on all replicas, so these commands are rejected, as they are in
            // scripts.
            if is_own(record.head.command, Format::FIRST)
                || format.has(Feature::NoLocalCommandsOnce) && is_local(record.head.command)
            {
                return Err(ReplyError::KEY_WITH_OWN);
            }
            note(&mut hasher, &record);
        }
        return Ok(hasher.finish128().as_u128());
    }
    if call.head.command.spec().is_internal() || is_local(call.head.command) {
        return Err(ReplyError::INTERNAL_MALFORMED);
    }
    note(&mut hasher, call);
    Ok(hasher.finish128().as_u128())
}

fn note(hasher: &mut SipHasher13, record: &Record<'_>) {
    let args = record.args();
    hasher.write(&record.head.command.id().to_le_bytes());
    hasher.write(&[record.head.db_index]);
    hasher.write(&(args.len() as u32).to_le_bytes());
    for (place, arg) in args.iter().enumerate() {
        let arg = match record.head.command.spec().route {
            // Ignore the shard's slots, but include the user's permissions: the reply must not be replayed to a user
            // with different ones.
            Route::Script if place == 0 => {
                let bar = arg.iter().position(|byte| *byte == b'|');
                bar.map_or(&[][..], |bar| &arg[bar..])
            }
            Route::Cursor if place == 0 => &[],
            _ => arg,
        };
        hasher.write(&(arg.len() as u32).to_le_bytes());
        hasher.write(arg);
    }
}

/// Converts a RESP3 reply to RESP2. Every value starts with a header line, so a single pass converts them without
/// tracking nesting.
fn in_resp2(reply: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(reply.len());
    let mut rest = reply;
    let mut write = |parts: &[&[u8]]| parts.iter().for_each(|part| out.extend_from_slice(part));
    while !rest.is_empty() {
        let end = rest.windows(2).position(|two| two == b"\r\n")?;
        let head = &rest[..end];
        let behind = &rest[end + 2..];
        rest = behind;
        let (kind, value) = head.split_first()?;
        let number = || str::from_utf8(value).ok()?.parse::<usize>().ok();
        match kind {
            b'_' => write(&[b"$-1\r\n"]),
            b'#' => write(&[if value == b"t" { b":1\r\n" } else { b":0\r\n" }]),
            b',' | b'(' => write(&[b"$", value.len().to_string().as_bytes(), b"\r\n", value, b"\r\n"]),
            b'%' => write(&[b"*", (number()? * 2).to_string().as_bytes(), b"\r\n"]),
            b'~' | b'>' => write(&[b"*", value, b"\r\n"]),
            b'$' | b'=' => {
                let (text, behind) = rest.split_at_checked(number()?.checked_add(2)?)?;
                rest = behind;
                // A verbatim string begins with its format, as in `txt:`.
                let text = if *kind == b'=' { text.get(4..)? } else { text };
                write(&[b"$", (text.len() - 2).to_string().as_bytes(), b"\r\n", text]);
            }
            _ => write(&[head, b"\r\n"]),
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_resp3_has_its_resp2() {
        let reply = b"*9\r\n_\r\n#t\r\n#f\r\n,1.5\r\n%1\r\n+a\r\n:1\r\n~2\r\n$2\r\n_\r\r\n$0\r\n\r\n=7\r\ntxt:a\r\n\r\n(12\r\n-ERR x\r\n";
        let expected = b"*9\r\n$-1\r\n:1\r\n:0\r\n$3\r\n1.5\r\n*2\r\n+a\r\n:1\r\n*2\r\n$2\r\n_\r\r\n$0\r\n\r\n$3\r\na\r\n\r\n$2\r\n12\r\n-ERR x\r\n";
        let translated = in_resp2(reply).expect("well formed");
        assert_eq!(translated.escape_ascii().to_string(), expected.escape_ascii().to_string());
        assert_eq!(in_resp2(b"$5\r\nab"), None);
    }
}
