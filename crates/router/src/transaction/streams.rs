//! Runs XREAD and XREADGROUP over several shards as one read of each stream, so that no stream is copied.

use bytes::Bytes;
use meridian_command::{
    EngineCommand, Protocol, ReplyWriter,
    wire::{self, Head, Record, Replies},
};
use meridian_resp::{Value, decode, elements};

use super::{Sender, record};
use crate::Router;

/// The reply to a read of several streams, from the length-prefixed replies to the read of each.
pub(super) fn merge(protocol: Protocol, replies: &[u8]) -> Vec<u8> {
    if let Some(error) = Replies::new(replies).find(|reply| reply.starts_with(b"-")) {
        return error.to_vec();
    }
    let found: Vec<_> = Replies::new(replies).filter_map(elements).collect();
    let mut out = Vec::new();
    let mut reply = ReplyWriter::new(&mut out, protocol);
    match (found.len(), protocol) {
        (0, _) => reply.null_array(),
        (count, Protocol::Resp2) => reply.array(count),
        (count, Protocol::Resp3) => reply.map(count),
    }
    found.into_iter().flatten().for_each(|element| reply.raw(element));
    out
}

/// Whether a command also takes the idle entries of other consumers.
pub(super) fn claims(call: &Record<'_>) -> bool {
    call.stream_option(b"CLAIM").is_some()
}

/// The condition of `TX-WAIT` for the streams at these positions; `None` if the command reads no streams.
pub(super) fn wait_condition(call: &Record<'_>, positions: &[usize]) -> Option<Vec<u8>> {
    let [_, _, ids] = call.streams()?;
    let words: Vec<&[u8]> = match call.stream_option(b"GROUP") {
        Some(group) => vec![b"group", group],
        // A shard has accepted the id, so it has spaces only before its numbers.
        None => {
            std::iter::once(&b"after"[..]).chain(positions.iter().map(|at| ids[*at].trim_ascii())).collect()
        }
    };
    Some(words.join(&b' '))
}

/// The id of the entry in a reply to XREVRANGE; the lowest id if it has none.
fn id_in(reply: &Value) -> &[u8] {
    fn first(value: &Value) -> Option<&Value> {
        if let Value::Array(all) = value { all.first() } else { None }
    }
    first(reply).and_then(first).and_then(Value::as_str).unwrap_or("0-0").as_bytes()
}

impl Router {
    /// A blocking command in the form in which it is repeated: XREAD has the streams' last ids in place of `$`.
    ///
    /// # Errors
    /// Returns the error reply if those cannot be read.
    pub async fn repeatable(&self, from: Sender, call: &Record<'_>) -> Result<Vec<u8>, Vec<u8>> {
        let is_last = |id: &&[u8]| *id == b"$";
        let streams = call
            .streams()
            .filter(|[_, _, ids]| call.head.command == EngineCommand::Xread && ids.iter().any(is_last));
        let Some([options, keys, ids]) = streams else { return Ok(call.bytes.to_vec()) };
        let head = |command| Head { command, protocol: Protocol::Resp2, db_index: call.head.db_index };
        let last_of =
            |key: &&[u8]| record(head(EngineCommand::Xrevrange), &[key, b"+", b"-", b"COUNT", b"1"]);
        let reads: Vec<u8> = keys.iter().flat_map(last_of).collect();
        let reply =
            Bytes::from(self.transact(from, &record(head(EngineCommand::ExecuteAll), &[&[], &reads])).await);
        let Ok(Some((Value::Array(lasts), _))) = decode(&reply) else { return Err(reply.into()) };
        let ids = ids.iter().zip(&lasts).map(|(id, last)| if is_last(id) { id_in(last) } else { id });
        let args: Vec<&[u8]> = options.iter().chain(keys).copied().chain(ids).collect();
        Ok(wire::record_as(call.head, call.manner, &args))
    }
}
