//! MEMORY USAGE: reports the size of a key, either as measured on this replica or as a deterministic estimate for
//! scripts.

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};

use crate::{
    budget::{cost, tally},
    family::Outcome,
    keyspace::{Reader, StoredKey},
    local::Local,
    value::ValueRef,
};

/// The per-record overhead reported to scripts, in bytes. A script may store the result, so this value is part of the
/// format.
const RECORD_BYTES: usize = 24;

/// Replies with the bytes that a key uses: its record, the record's heap allocations and its share of the table. Every
/// value tracks its size, so SAMPLES has no effect.
pub(crate) fn usage(
    local: Local,
    reader: &Reader<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    measured(reader, args, reply, |record| size_of::<StoredKey>() + record.heap_size().bytes(local))
}

/// MEMORY USAGE in scripts: estimates the size from the key's data alone, so that all replicas give the same reply.
pub(crate) fn data_usage(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let whole = cost::whole(reader, args.get(0));
    if whole.elements > 1 {
        reader.meter().spend(whole.elements * 4 + whole.bytes / 16)?;
    }
    measured(reader, args, reply, |record| {
        let value = match record.value() {
            ValueRef::Str { bytes, .. } => bytes.len(),
            value => {
                let mut data = Vec::new();
                value.encode(&mut data);
                tally::charge(data.len() / 32);
                data.len()
            }
        };
        RECORD_BYTES + record.key().len() + value
    })
}

fn measured(
    reader: &Reader<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    measure: impl FnOnce(&StoredKey) -> usize,
) -> Outcome {
    let mut options = args.from(1).as_slice();
    while let [option, count, rest @ ..] = options
        && option.eq_ignore_ascii_case(b"samples")
    {
        if parse_i64(count).ok_or(ReplyError::NOT_AN_INTEGER)? < 0 {
            return Err(ReplyError::SYNTAX);
        }
        options = rest;
    }
    if !options.is_empty() {
        return Err(ReplyError::SYNTAX);
    }
    match reader.peek(&args[0]) {
        None => reply.null(),
        Some(record) => reply.integer(measure(record) as i64),
    }
    Ok(())
}
