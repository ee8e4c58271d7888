//! Commands that use an array's insertion cursor: ARINSERT, ARRING, ARSEEK, ARNEXT, ARLASTITEMS.

use meridian_command::{
    Args, EngineCommand, ReplyError, ReplyWriter,
    number::{parse_i64, parse_u64_as_c},
};
use meridian_topology::Feature;

use super::{REPLIES_MAX, array, reply_item};
use crate::{
    budget::cost::ELEMENT,
    effect::EventClass,
    family::Outcome,
    keyspace::{Reader, Writer},
    value::array::Array,
};

pub(crate) fn arinsert(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let values = args.from(1);
    let next = writer.change_or_make_if(key, |array: &mut Box<Array>, _| {
        let end = array.next().and_then(|first| Some((first, first.checked_add(values.len() as u64)?)));
        if let Some((first, end)) = end {
            for (value, index) in values.iter().zip(first..) {
                array.set(index, value);
            }
            array.seek(end);
        }
        (end, end.is_some())
    })?;
    let (_, end) = next.ok_or(ReplyError::ARRAY_INSERT_OVERFLOW)?;
    writer.event(EventClass::Array, "arinsert", key);
    reply.unsigned(end - 1);
    Ok(())
}

pub(crate) fn arring(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let size = parse_i64(&args[1]).ok_or(ReplyError::RING_SIZE)?;
    let size = u64::try_from(size).ok().filter(|size| *size > 0).ok_or(ReplyError::RING_SIZE_NOT_POSITIVE)?;
    let key = writer.key(&args[0]);
    let moved = writer.reader().peek(key.bytes).and_then(|record| record.collection::<Box<Array>>());
    let moved = moved.map_or(0, |array| array.moved_to_fit_ring(size));
    writer.afford::<Box<Array>>(key, |array| array.price_of_fitting(size));
    writer.meter().expect(usize::try_from(moved).unwrap_or(usize::MAX).saturating_mul(ELEMENT))?;
    let last = writer.change_or_make(key, |array: &mut Box<Array>, _| {
        array.fit_ring(size);
        args.from(2).iter().fold(0, |_, value| array.push_in_ring(size, value))
    })?;
    writer.event(EventClass::Array, "arring", key);
    reply.unsigned(last);
    Ok(())
}

pub(crate) fn arseek(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    // One past the maximum index is allowed here: it marks the cursor as exhausted, so that further inserts fail.
    let index = parse_u64_as_c(&args[1]).ok_or(ReplyError::ARRAY_INDEX)?;
    let key = writer.key(&args[0]);
    let sought = writer.change(key, |array: &mut Box<Array>, _| array.seek(index))?.is_some();
    if sought {
        writer.event(EventClass::Array, "arseek", key);
    }
    reply.integer(i64::from(sought));
    Ok(())
}

pub(crate) fn arnext(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    match array(reader, &args[0])?.map_or(Some(0), Array::next) {
        Some(index) => reply.unsigned(index),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) fn arlastitems(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let count = parse_i64(&args[1]).ok_or(ReplyError::ARRAY_COUNT)?;
    let Some(count) = u64::try_from(count).ok().filter(|count| *count > 0) else {
        reply.array(0);
        return Ok(());
    };
    let newest_first = match args.from(2).as_slice() {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"REV") => true,
        [_] => return Err(ReplyError::SYNTAX),
        _ => return Err(ReplyError::wrong_arity(EngineCommand::Arlastitems.spec())),
    };
    let Some(array) = array(reader, &args[0])? else {
        reply.array(0);
        return Ok(());
    };
    let count = count.min(if reply.format().has(Feature::Redis88) { array.count() } else { array.len() });
    if count > array.count() && count > REPLIES_MAX {
        return Err(ReplyError::ARRAY_COUNT_TOO_LARGE);
    }
    reply.array(usize::try_from(count).unwrap_or(usize::MAX));
    for step in 0..count {
        let back = if newest_first { step } else { count - 1 - step };
        reply_item(array.get(array.index_before_newest(back, reply.format())), reply);
    }
    Ok(())
}
