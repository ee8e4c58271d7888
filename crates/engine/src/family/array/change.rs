//! Commands that set or delete array elements: ARSET, ARMSET, ARDEL, ARDELRANGE.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};

use super::index;
use crate::{
    effect::EventClass,
    family::Outcome,
    keyspace::{Key, Writer},
    value::array::{Array, INDEX_MAX},
};

pub(crate) fn arset(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let first = index(&args[1])?;
    let values = args.from(2);
    let last = first.checked_add(values.len() as u64 - 1).filter(|last| *last <= INDEX_MAX);
    last.ok_or(ReplyError::ARRAY_INDEX_OVERFLOW)?;
    set_all(writer, &args[0], "arset", values.iter().zip(first..), reply)
}

pub(crate) fn armset(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (pairs, []) = args.from(1).as_slice().as_chunks::<2>() else {
        return Err(ReplyError::wrong_arity(EngineCommand::Armset.spec()));
    };
    let pairs = pairs.iter().map(|[at, value]| Ok((*value, index(at)?)));
    let pairs = pairs.collect::<Result<Vec<_>, ReplyError>>()?;
    set_all(writer, &args[0], "armset", pairs.into_iter(), reply)
}

/// Stores each value at its index, and replies with the number of positions that were empty before.
fn set_all<'v>(
    writer: &mut Writer<'_>,
    key: &[u8],
    event: &'static str,
    elements: impl Iterator<Item = (&'v [u8], u64)>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let key = writer.key(key);
    let new = writer.change_or_make(key, |array: &mut Box<Array>, _| {
        elements.map(|(value, index)| i64::from(array.set(index, value))).sum()
    })?;
    writer.event(EventClass::Array, event, key);
    reply.integer(new);
    Ok(())
}

pub(crate) fn ardel(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let indexes = args.from(1).iter().map(index).collect::<Result<Vec<u64>, _>>()?;
    let key = writer.key(&args[0]);
    let deleted = writer.change_if(key, |array: &mut Box<Array>, _| {
        let deleted = indexes.into_iter().filter(|index| array.remove(*index)).count() as u64;
        (deleted, deleted > 0)
    })?;
    tell_deleted(writer, key, "ardel", deleted.unwrap_or(0), reply);
    Ok(())
}

pub(crate) fn ardelrange(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (ranges, []) = args.from(1).as_slice().as_chunks::<2>() else {
        return Err(ReplyError::wrong_arity(EngineCommand::Ardelrange.spec()));
    };
    let ranges = ranges.iter().map(|[start, end]| Ok((index(start)?, index(end)?)));
    let ranges = ranges.collect::<Result<Vec<_>, ReplyError>>()?;
    let key = writer.key(&args[0]);
    writer.afford::<Box<Array>>(key, |array| {
        ranges.iter().map(|(start, end)| array.price_of_removing(*start.min(end), *start.max(end))).sum()
    });
    let deleted = writer.change_if(key, |array: &mut Box<Array>, _| {
        let delete = |(start, end): (u64, u64)| array.remove_range(start.min(end), start.max(end));
        let deleted = ranges.into_iter().map(delete).sum();
        (deleted, deleted > 0)
    })?;
    tell_deleted(writer, key, "ardelrange", deleted.unwrap_or(0), reply);
    Ok(())
}

fn tell_deleted(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    event: &'static str,
    deleted: u64,
    reply: &mut ReplyWriter<'_>,
) {
    if deleted > 0 {
        writer.event(EventClass::Array, event, key);
        if !writer.exists(key) {
            writer.event(EventClass::Generic, "del", key);
        }
    }
    reply.unsigned(deleted);
}
