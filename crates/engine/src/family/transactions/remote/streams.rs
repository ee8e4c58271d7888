//! Runs a read of streams with `MAXCOUNT` or `MAXSIZE` one stream at a time, each with what is left of the limits.

use meridian_command::{Protocol, ReplyError, ReplyWriter, number::parse_u64, wire::Record};
use meridian_topology::Feature;

use super::nested_reply::elements;
use crate::{engine::call::nested, family::Outcome, keyspace::Writer};

/// `None` for other commands, and for a read of one stream.
pub(super) fn one_by_one(
    writer: &mut Writer<'_>,
    call: &Record<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Option<Outcome> {
    let [options, keys, ids] = call.streams()?;
    if keys.len() < 2 || !call.limits_all_streams() || !writer.format().has(Feature::Redis812) {
        return None;
    }
    let (streams, options) = options.split_last()?;
    let number = |name: &[u8]| call.stream_option(name).and_then(parse_u64).filter(|number| *number > 0);
    let [count, mut entries_left, mut bytes_left] =
        [&b"COUNT"[..], b"MAXCOUNT", b"MAXSIZE"].map(|name| number(name).unwrap_or(i64::MAX as u64));
    let mut found = Vec::new();
    for (at, (key, id)) in keys.iter().zip(ids).enumerate() {
        let [count, entries, bytes] =
            [count.min(entries_left), entries_left, bytes_left].map(|number| number.to_string().into_bytes());
        // The last of a repeated option applies. The first read has the client's own, and so checks them.
        let limits: &[&[u8]] =
            if at == 0 { &[] } else { &[b"COUNT", &count, b"MAXCOUNT", &entries, b"MAXSIZE", &bytes] };
        let mut one = Vec::new();
        nested(writer, &Record::of(call.head, &[options, limits, &[streams, key, id]].concat()), &mut one);
        if let Some(error) = ReplyError::from_reply(&one) {
            if at > 0 && call.head.command.spec().is_write() {
                // The earlier streams must not stay changed.
                writer.stop_trial(&error);
            }
            return Some(Err(error));
        }
        let Some(parts) = elements(&one) else { continue };
        let entries = match call.head.protocol {
            Protocol::Resp2 => elements(parts[0]).and_then(|pair| pair.get(1).copied()),
            Protocol::Resp3 => parts.get(1).copied(),
        };
        let (taken, bytes) =
            entries.and_then(|all| Some((elements(all)?.len() as u64, all.len() as u64))).unwrap_or_default();
        found.push(parts.concat());
        entries_left = entries_left.saturating_sub(taken);
        bytes_left = bytes_left.saturating_sub(if taken > 0 { bytes } else { 0 });
        if entries_left == 0 || bytes_left == 0 {
            break;
        }
    }
    match (found.len(), call.head.protocol) {
        (0, _) => reply.null_array(),
        (count, Protocol::Resp2) => reply.array(count),
        (count, Protocol::Resp3) => reply.map(count),
    }
    for stream in found.iter() {
        reply.raw(stream);
    }
    Some(Ok(()))
}
