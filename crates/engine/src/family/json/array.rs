//! Commands on JSON arrays: JSON.ARRAPPEND, JSON.ARRINSERT, JSON.ARRPOP, JSON.ARRTRIM, JSON.ARRINDEX.

use meridian_command::{Args, EngineCommand, Protocol, ReplyError, ReplyWriter};
use meridian_topology::Feature;

use super::{
    PathMatches, change_each, find, get::JsonFormat, integer, operand, path, path_or_root, pay_walks,
    reply_with_changes, text, value,
};
use crate::{
    effect::EventClass,
    family::Outcome,
    keyspace::{Reader, Writer},
    value::json::{Json, JsonElements, Layout},
};

/// The end of the error message for a legacy path that selects no array.
const NOTHING: &str = "not an array";

pub(crate) fn arrappend(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    insert(writer, args, reply, None, args.from(2), "json.arrappend")
}

pub(crate) fn arrinsert(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let index = integer(&args[2])?;
    insert(writer, args, reply, Some(index), args.from(3), "json.arrinsert")
}

/// Inserts values before `index` in each selected array, or appends them if `index` is `None`.
fn insert(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    index: Option<i64>,
    texts: Args<'_>,
    event: &'static str,
) -> Outcome {
    let values = texts.iter().map(value).collect::<Result<Vec<Json>, ReplyError>>()?;
    let key = writer.key(&args[0]);
    let path = path(writer.meter(), &args[1])?;
    let depth = values.iter().map(Json::depth).max().unwrap_or(0);
    let position = |length: usize| match index {
        None => Some(length),
        Some(index) if index < 0 => length.checked_sub(usize::try_from(index.unsigned_abs()).ok()?),
        Some(index) => usize::try_from(index).ok().filter(|position| *position <= length),
    };
    let meter = writer.meter();
    let lengths = change_each(
        writer,
        key,
        &path,
        |value, location| match value {
            Json::Array(elements) if position(elements.len()).is_none() => Err(ReplyError::JSON_INDEX),
            Json::Array(_) if location.len() + 1 + depth > crate::value::json::DEPTH_MAX => {
                Err(ReplyError::JSON_TOO_DEEP)
            }
            Json::Array(elements) => {
                meter.spend(elements.len() - position(elements.len()).unwrap_or(0))?;
                values.iter().try_for_each(|value| meter.grow(value.amount().bytes))
            }
            _ => Ok(()),
        },
        |document, location| {
            let Some(Json::Array(elements)) = document.root().container_at(location) else { return None };
            let position = position(elements.len())?;
            document.insert(location, position, &values)
        },
    )?;
    if lengths.iter().any(Option::is_some) {
        writer.event(EventClass::Module, event, key);
    }
    // The error message of JSON.ARRAPPEND quotes the path exactly as the client sent it.
    let quoted = if index.is_none() { text(&args[1])? } else { path.text() };
    reply_with_changes(lengths, &path, quoted, NOTHING, reply, |reply, length| reply.integer(length as i64))
}

pub(crate) fn arrpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let (format, rest) = match args.from(1).as_slice() {
        // `format` without a following argument is a path, not the option.
        [word, name, ..] if word.eq_ignore_ascii_case(b"format") => {
            let format = JsonFormat::read(text(name)?, "STRINGS")?;
            if reply.protocol() == Protocol::Resp2 {
                return Err(ReplyError::JSON_FORMAT_IN_RESP2);
            }
            (format, args.from(3))
        }
        _ => (JsonFormat::Text, args.from(1)),
    };
    let path = path_or_root(writer.meter(), rest.get(0))?;
    if path.has_dot_syntax() && format != JsonFormat::Text {
        return Err(ReplyError::JSON_FORMAT_OF_LEGACY);
    }
    // An index that is not an integer is treated as omitted, which means the last element.
    let index = rest.get(1).and_then(|index| integer(index).ok()).unwrap_or(-1);
    let meter = writer.meter();
    // An out-of-range index is clamped to the nearest end.
    let position = |length: usize| {
        let position = if index < 0 { (length as i64).saturating_add(index) } else { index };
        position.clamp(0, length.saturating_sub(1) as i64) as usize
    };
    let room = std::cell::Cell::new(reply.room());
    let popped = change_each(
        writer,
        key,
        &path,
        |value, _| {
            let Json::Array(elements) = value else { return Ok(()) };
            if let Some(element) = elements.get(position(elements.len()))
                && meter.format().has(Feature::MeteredData)
            {
                // The reply is the element's only copy. A byte of its text may need an escape of six.
                let left = room.get().checked_sub(6 * element.amount().bytes);
                room.set(left.ok_or(ReplyError::REPLY_TOO_LONG)?);
            }
            if index == -1 { Ok(()) } else { meter.spend(elements.len()) }
        },
        |document, location| {
            let Some(Json::Array(elements)) = document.root().container_at(location) else { return None };
            let position = position(elements.len());
            Some(document.pop(location, position))
        },
    )?;
    if popped.iter().flatten().any(Option::is_some) {
        writer.event(EventClass::Module, "json.arrpop", key);
    }
    reply_with_changes(popped, &path, path.text(), NOTHING, reply, |reply, popped| match popped {
        Some(popped) => format.write(&popped, &Layout::default(), reply),
        None => reply.null(),
    })
}

pub(crate) fn arrtrim(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let start = integer(&args[2])?;
    let stop = integer(&args[3])?;
    let key = writer.key(&args[0]);
    let path = path(writer.meter(), &args[1])?;
    let meter = writer.meter();
    let lengths = change_each(
        writer,
        key,
        &path,
        |value, _| pay_walks(meter, std::iter::once(value)),
        |document, location| {
            let Some(Json::Array(elements)) = document.root().container_at(location) else { return None };
            document.trim(location, kept(start, stop, elements.len()))
        },
    )?;
    if lengths.iter().any(Option::is_some) {
        writer.event(EventClass::Module, "json.arrtrim", key);
    }
    reply_with_changes(lengths, &path, path.text(), NOTHING, reply, |reply, length| {
        reply.integer(length as i64);
    })
}

/// The elements that JSON.ARRTRIM keeps.
fn kept(start: i64, stop: i64, length: usize) -> std::ops::Range<usize> {
    let length = length as i64;
    let from_either_end = |index: i64| if index < 0 { length.saturating_add(index).max(0) } else { index };
    let start = from_either_end(start);
    let stop = from_either_end(stop).min(length - 1);
    if start >= length || start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

pub(crate) fn arrindex(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if args.len() > 5 {
        return Err(ReplyError::wrong_arity(EngineCommand::JsonArrindex.spec()));
    }
    let start = args.get(3).map_or(Ok(0), integer)?;
    let stop = args.get(4).map_or(Ok(0), integer)?;
    let wanted = operand(&args[2])?;
    let path = path(reader.meter(), &args[1])?;
    let place = |value: &Json| match value {
        Json::Array(elements) => Some(index_of(elements, &wanted, start, stop)),
        _ => None,
    };
    let found = find(reader, &args[0], &path)?;
    pay_walks(reader.meter(), found.values())?;
    match found {
        PathMatches::NoKey => return Err(ReplyError::json_no_path(text(&args[1])?)),
        PathMatches::First(value) => {
            let value = value.ok_or_else(|| ReplyError::json_no_path(path.text()))?;
            reply.integer(place(&value).ok_or_else(|| ReplyError::json_wrong_kind("array", value.kind()))?);
        }
        PathMatches::All(values) => {
            reply.array(values.len());
            for value in values {
                match place(&value) {
                    Some(place) => reply.integer(place),
                    None => reply.null(),
                }
            }
        }
    }
    Ok(())
}

/// Returns the first index of `wanted` in `start..stop`, or -1 if it is not there. A `stop` of 0 means the end of the
/// array.
fn index_of(elements: &JsonElements, wanted: &Json, start: i64, stop: i64) -> i64 {
    let length = elements.len() as i64;
    let from_either_end =
        |index: i64| if index < 0 { length.saturating_add(index).max(0) } else { index.min(length) };
    let start = from_either_end(start).min((length - 1).max(0)) as usize;
    let stop = if stop == 0 { elements.len() } else { from_either_end(stop) as usize };
    (start..stop)
        .find(|place| elements.get(*place).as_deref() == Some(wanted))
        .map_or(-1, |place| place as i64)
}
