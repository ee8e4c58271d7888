//! Commands that change values in place: JSON.DEL, JSON.FORGET, JSON.CLEAR, JSON.TOGGLE, JSON.STRAPPEND.

use std::{cmp::Reverse, collections::BTreeMap};

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::{change_each, locations, operand, path, path_or_root, reply_with_changes, selects};
use crate::{
    effect::EventClass,
    family::Outcome,
    keyspace::Writer,
    value::json::{Document, Json, Location},
};

pub(crate) fn del(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let path = path_or_root(writer.meter(), args.get(1))?;
    let meter = writer.meter();
    let Some(document) = super::document(writer, key)? else {
        reply.integer(0);
        return Ok(());
    };
    let locations = path.locations(document.root(), meter)?;
    // Removing a value moves its siblings.
    let parent =
        locations.first().and_then(|location| document.root().container_at(location.split_last()?.1));
    meter.spend(match parent {
        Some(Json::Array(elements)) => elements.len(),
        Some(Json::Object(object)) => object.len() * 4,
        _ => 0,
    })?;
    let removed = if locations.iter().any(|location| location.is_empty()) {
        writer.delete(key);
        1
    } else if locations.is_empty() {
        0
    } else {
        let removed = writer.change::<Document, _>(key, |document, _| remove_all(document, &locations))?;
        removed.unwrap_or(0)
    };
    if removed > 0 {
        writer.event(EventClass::Module, "json.del", key);
    }
    reply.integer(removed as i64);
    Ok(())
}

/// Removes the values at `locations`, and returns how many were removed. A value nested in another removed value is
/// not counted.
fn remove_all(document: &mut Document, locations: &[Location]) -> usize {
    let mut sorted: Vec<&Location> = locations.iter().collect();
    sorted.sort_unstable();
    let mut outermost: Vec<&Location> = Vec::new();
    for location in sorted {
        if !outermost.last().is_some_and(|last| location.starts_with(last)) {
            outermost.push(location);
        }
    }
    let mut containers: BTreeMap<(Reverse<usize>, &[u32]), Vec<u32>> = BTreeMap::new();
    for location in outermost {
        if let Some((last, parent)) = location.split_last() {
            containers.entry((Reverse(parent.len()), parent)).or_default().push(*last);
        }
    }
    // Remove from the deepest containers first, so that no removal shifts a location that is still to be visited.
    containers.into_iter().map(|((_, parent), positions)| document.remove_each(parent, &positions)).sum()
}

pub(crate) fn clear(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let path = path_or_root(writer.meter(), args.get(1))?;
    let locations = locations(writer, key, &path)?;
    // Values nested in a container that was already cleared are not counted.
    let cleared = writer.change_if::<Document, _>(key, |document, _| {
        let count = locations.iter().filter(|location| document.clear(location)).count();
        (count, count > 0)
    })?;
    let cleared = cleared.unwrap_or(0);
    if cleared > 0 {
        writer.event(EventClass::Module, "json.clear", key);
    }
    reply.integer(cleared as i64);
    Ok(())
}

pub(crate) fn toggle(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let path = path(writer.meter(), &args[1])?;
    let toggled = change_each(writer, key, &path, |_, _| Ok(()), |document, at| document.toggle(at))?;
    if toggled.iter().any(Option::is_some) {
        writer.event(EventClass::Module, "json.toggle", key);
    }
    let legacy = path.has_dot_syntax();
    reply_with_changes(toggled, &path, path.text(), "not a bool", reply, |reply, value| {
        if legacy {
            reply.bulk(if value { b"true" } else { b"false" });
        } else {
            reply.integer(i64::from(value));
        }
    })
}

pub(crate) fn strappend(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (path, text) = if args.len() == 2 { (None, &args[1]) } else { (args.get(1), &args[2]) };
    let key = writer.key(&args[0]);
    let path = path_or_root(writer.meter(), path)?;
    // The argument is parsed only if the path selects a string to append to.
    let tail = if selects(writer, key, &path, |value| matches!(value, Json::Text(_)))? {
        match operand(text)? {
            Json::Text(tail) => tail,
            other => {
                let found = String::from_utf8_lossy(&other.text()).into_owned();
                return Err(ReplyError::json_wrong_kind("string", &found));
            }
        }
    } else {
        Box::default()
    };
    let meter = writer.meter();
    let lengths = change_each(
        writer,
        key,
        &path,
        |value, _| match value {
            Json::Text(text) => meter.spend(text.len() / 32).and_then(|()| meter.grow(tail.len())),
            _ => Ok(()),
        },
        |document, location| document.append_text(location, &tail),
    )?;
    if lengths.iter().any(Option::is_some) {
        writer.event(EventClass::Module, "json.strappend", key);
    }
    reply_with_changes(lengths, &path, path.text(), "not a string", reply, |reply, length| {
        reply.integer(length as i64);
    })
}
