//! Commands that read arrays: ARGET, ARMGET, ARGETRANGE, ARSCAN, ARLEN, ARCOUNT.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};

use super::{REPLIES_MAX, array, between, index, limit, reply_item, reply_pair};
use crate::{budget::tally, family::Outcome, keyspace::Reader, value::array::Array};

pub(crate) fn arget(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let array = array(reader, &args[0])?;
    let index = index(&args[1])?;
    reply_item(array.and_then(|array| array.get(index)), reply);
    Ok(())
}

pub(crate) fn armget(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let array = array(reader, &args[0])?;
    let indexes = args.from(1).iter().map(index).collect::<Result<Vec<u64>, _>>()?;
    reply.array(indexes.len());
    for index in indexes {
        reply_item(array.and_then(|array| array.get(index)), reply);
    }
    Ok(())
}

pub(crate) fn argetrange(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let start = index(&args[1])?;
    let end = index(&args[2])?;
    let array = array(reader, &args[0])?;
    let distance = start.abs_diff(end);
    if distance >= REPLIES_MAX {
        return Err(ReplyError::ARRAY_RANGE);
    }
    tally::charge(distance as usize);
    reply.array(distance as usize + 1);
    let mut elements = array.into_iter().flat_map(|array| between(array, start, end)).peekable();
    for step in 0..=distance {
        let index = if start <= end { start + step } else { start - step };
        reply_item(elements.next_if(|(taken, _)| *taken == index).map(|(_, item)| item), reply);
    }
    Ok(())
}

pub(crate) fn arscan(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let start = index(&args[1])?;
    let end = index(&args[2])?;
    let limit = match args.from(3).as_slice() {
        [] => usize::MAX,
        [word, count] if word.eq_ignore_ascii_case(b"LIMIT") => limit(count)?,
        [_, _] => return Err(ReplyError::SYNTAX),
        _ => return Err(ReplyError::wrong_arity(EngineCommand::Arscan.spec())),
    };
    let array = array(reader, &args[0])?;
    let elements = array.into_iter().flat_map(|array| between(array, start, end));
    let elements: Vec<_> = elements.take(limit).collect();
    reply.array(elements.len());
    for (index, item) in elements.into_iter() {
        reply_pair(index, item, reply);
    }
    Ok(())
}

pub(crate) fn arlen(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.unsigned(array(reader, &args[0])?.map_or(0, Array::len));
    Ok(())
}

pub(crate) fn arcount(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    reply.unsigned(array(reader, &args[0])?.map_or(0, Array::count));
    Ok(())
}
