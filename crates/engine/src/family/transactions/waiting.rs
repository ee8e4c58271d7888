//! Internal commands that block clients, cancel blocked clients and acknowledge their late replies.

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_u64};

use crate::{
    family::{
        Outcome,
        stream::read::{has_entries_after, has_entries_for},
    },
    key_watch::{Awaits, Block, Empty, Origin},
    keyspace::Writer,
    value::List,
};

/// The reply for a waiter that the shard does not know. No RESP reply begins with this byte.
const UNKNOWN: &[u8] = &[1];
/// Units of work to look up an awaited key.
const LOOKUP: u64 = 50;

/// `TX-WAIT condition key…`: this shard's part of a blocking command over several shards. It replies once a key meets the
/// condition: `list` or `zset` for its type, `elements COUNT` for a list of at least that length, `after ID…` with an id for each stream, or `group NAME`.
pub(crate) fn wait(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let keys = args.as_slice()[1..].to_vec();
    writer.meter().note(keys.len() as u64 * LOOKUP);
    let (awaits, is_met) = if let Some(ids) = args[0].strip_prefix(b"after ") {
        let mut streams = keys.iter().zip(ids.split(|byte| *byte == b' '));
        (Awaits::Stream, streams.any(|(key, id)| has_entries_after(writer, key, id)))
    } else if let Some(group) = args[0].strip_prefix(b"group ") {
        (Awaits::StreamOrGone, keys.iter().any(|key| has_entries_for(writer, key, group)))
    } else if let Some(count) = args[0].strip_prefix(b"elements ").and_then(parse_u64) {
        let mut length =
            |key| writer.collection::<List>(writer.key(key)).ok().flatten().map_or(0, |list| list.len());
        (Awaits::List, keys.iter().any(|key| length(key) as u64 >= count))
    } else {
        let awaits = if &args[0] == b"zset" { Awaits::SortedSet } else { Awaits::List };
        (awaits, keys.iter().any(|key| awaits.wakes(writer.type_of(writer.key(key)))))
    };
    if is_met {
        reply.ok();
        return Ok(());
    }
    writer.block(
        reply,
        Block { keys, awaits, empty: Empty::Array, timeout_ms: 0, look_after_ms: None, retry: None },
    )
}

/// `CANCEL-WAITER session sequence reason`: unblocks a client. The numbers are little endian, and the reason is
/// `TIMEOUT`, `ERROR` (CLIENT UNBLOCK) or `GONE` (disconnected). Returns the reply for the client, which is its late
/// reply if it was served in the meantime.
pub(crate) fn cancel(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let number =
        |bytes: &[u8]| bytes.try_into().map(u64::from_le_bytes).map_err(|_| ReplyError::INTERNAL_MALFORMED);
    let origin = Origin { session: number(&args[0])?, sequence: number(&args[1])? };
    let waiters = &mut writer.key_watch().waiters;
    if let Some(waiter) = waiters.cancel(origin) {
        match &args[2] {
            b"ERROR" => return Err(ReplyError::UNBLOCKED),
            // A client that times out always gets a null array, even if the command has another empty reply inside
            // MULTI or a script.
            _ => reply.in_protocol(waiter.protocol).null_array(),
        }
    } else if let Some(late) = waiters.forget(origin) {
        reply.raw(late.get(4..).unwrap_or_default());
    } else {
        reply.raw(UNKNOWN);
    }
    Ok(())
}

/// `RENEW-WAITERS waiting done`: removes the waiters in `done` with their late replies, which were delivered or are no
/// longer wanted. Each waiter is `session u64 | sequence u64`, little endian. `waiting` is ignored; older versions
/// list the clients that are still blocked in it.
pub(crate) fn renew(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let waiters = &mut writer.key_watch().waiters;
    for origin in origins(&args[1])? {
        waiters.cancel(origin);
        waiters.forget(origin);
    }
    reply.ok();
    Ok(())
}

/// END-WAITERS: cancels waiters for which no proxy polls any more. Late replies that they have already received are
/// kept.
pub(crate) fn end(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let waiters = &mut writer.key_watch().waiters;
    for origin in origins(&args[0])? {
        waiters.cancel(origin);
    }
    reply.ok();
    Ok(())
}

fn origins(bytes: &[u8]) -> Result<impl Iterator<Item = Origin> + '_, ReplyError> {
    let (pairs, rest) = bytes.as_chunks::<16>();
    if !rest.is_empty() {
        return Err(ReplyError::INTERNAL_MALFORMED);
    }
    let word = |pair: &[u8; 16], at: usize| {
        u64::from_le_bytes(*pair[at..].first_chunk().expect("a pair has sixteen bytes"))
    };
    Ok(pairs.iter().map(move |pair| Origin { session: word(pair, 0), sequence: word(pair, 8) }))
}
