//! A command under an idempotency key: executed once, however often it comes.
//!
//! Kept is what a command was answered once it was executed, be it an error: whoever got it may rely on it. What was refused
//! before it was tried (for want of memory, or because a watched key has changed) leaves the key free.

mod by_key;

use std::hash::Hasher;

use bytes::Bytes;
use meridian_command::{
    Args, EngineCommand, Flags, Protocol, ReplyError, ReplyWriter, Route,
    wire::{self, Once, Record, Records},
};
use siphasher::sip128::{Hasher128, SipHasher13};

use super::exec;
use crate::{
    dispatch::is_local,
    engine::call::nested,
    entry::{FORMAT_OF_BUDGETS, FORMAT_OF_CONSISTENCY},
    family::{Outcome, scripting::is_own},
    idempotency::{IdempotencyKey, IdempotencyRecord, KeyResults, REPLY_MAX},
    keyspace::Writer,
};

/// `key time record`: executes the record, which may be a whole transaction, unless it was under the same key.
pub(crate) fn execute_once(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let mut records = Records::new(&args[2]);
    let (Some(Ok(call)), None) = (records.next(), records.next()) else {
        return Err(ReplyError::INTERNAL_MALFORMED);
    };
    let once = Once::read(&args[0], &args[1]).ok_or(ReplyError::INTERNAL_MALFORMED)?;
    let (now_ms, name) = (writer.time_ms(), IdempotencyKey::new(writer.database(), once.key));
    let has_results = writer.format() >= FORMAT_OF_CONSISTENCY || once.whole.is_some();
    if let Some(step) = by_key::step(&call).filter(|_| has_results) {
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
    if is_missing || was_refused(&call, &answer) {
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
    writer.keep_answer(name, answer);
    Ok(())
}

/// The same for a command that is split by key, or a share of one: executes it for the keys that its record lacks.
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
        let (protocol, kept) = (call.head.protocol, results.encode());
        writer.keep_answer(
            name,
            IdempotencyRecord { fingerprint: whole, since_ms: now_ms, until_ms, protocol, reply: kept },
        );
    }
    by_key::answer(call, &results, reply);
    Ok(())
}

/// Refuses a command for want of memory, or of room for its record.
fn admit(writer: &mut Writer<'_>, call: &Record<'_>) -> Outcome {
    if writer.is_full() && call.head.command.spec().flags.contains(Flags::DENYOOM) {
        return Err(ReplyError::OUT_OF_MEMORY);
    }
    let (database, quota) = (writer.database(), writer.own_settings().map_or(0, |own| own.maxmemory));
    let now_ms = writer.time_ms();
    let has_room = match writer.format() >= FORMAT_OF_BUDGETS {
        true => writer.answers().make_room_in(database, usize::try_from(quota).unwrap_or(0), now_ms),
        false => writer.answers().make_room(now_ms),
    };
    if has_room { Ok(()) } else { Err(ReplyError::TOO_MANY_KEYS) }
}

/// Answers as the first time.
fn again(known: &IdempotencyRecord, fingerprint: u128, reply: &mut ReplyWriter<'_>) -> Outcome {
    if known.fingerprint != fingerprint {
        return Err(ReplyError::KEY_REUSED);
    }
    let first = known.reply.as_ref().ok_or(ReplyError::REPLY_NOT_KEPT)?;
    match (known.protocol, reply.protocol()) {
        (Protocol::Resp3, Protocol::Resp2) => {
            reply.raw(&in_resp2(first).ok_or(ReplyError::INTERNAL_MALFORMED)?);
        }
        // What RESP2 has, clients of RESP3 understand.
        _ => reply.raw(first),
    }
    Ok(())
}

/// Whether a script is called of which the shard does not know the text: it is sent again with that.
fn is_unknown_script(writer: &mut Writer<'_>, call: &Record<'_>) -> bool {
    call.head.command == EngineCommand::Evalsha
        && call.args().get(1).is_some_and(|sha| writer.scripts().script(sha).is_none())
}

/// Whether a command was refused before it did anything.
fn was_refused(call: &Record<'_>, answer: &[u8]) -> bool {
    match call.head.command {
        // An error, or the null of a watched key that has changed.
        EngineCommand::ExecuteAll => !answer.starts_with(b"*") || answer.starts_with(b"*-1"),
        _ => {
            let line = answer.strip_prefix(b"-").and_then(|line| line.strip_suffix(b"\r\n"));
            line == Some(ReplyError::SCRIPT_OUT_OF_MEMORY.line())
        }
    }
}

/// Tells commands apart: by what they are and all that they were given, but not by the protocol that they are answered in.
///
/// # Errors
/// If the command cannot have a key.
fn fingerprint(call: &Record<'_>, format: u8) -> Result<u128, ReplyError> {
    let mut hasher = SipHasher13::new_with_keys(0x6f6e_6365, 0x6964_656d_706f_7465);
    let is_transaction = call.head.command == EngineCommand::ExecuteAll;
    hasher.write(&[u8::from(is_transaction)]);
    if is_transaction {
        // The keys that it watches are not part of it: they were read anew before it was sent again.
        for record in Records::new(&call.args()[1]) {
            let record = record.map_err(|_| ReplyError::INTERNAL_MALFORMED)?;
            // A script asks for these in vain, as all replicas must answer alike.
            if is_own(record.head.command, 0)
                || format >= FORMAT_OF_CONSISTENCY && is_local(record.head.command)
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
            // Which slots the shard has does not matter, but what the user may do: the reply may be for nobody else.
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

/// A reply in RESP3 as RESP2 has it. Every value is a head and what follows it, so they are translated one by one.
fn in_resp2(reply: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(reply.len());
    let mut rest = reply;
    let mut write = |parts: &[&[u8]]| parts.iter().for_each(|part| out.extend_from_slice(part));
    while !rest.is_empty() {
        let end = rest.windows(2).position(|two| two == b"\r\n")?;
        let (head, behind) = (&rest[..end], &rest[end + 2..]);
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
