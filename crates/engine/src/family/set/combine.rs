//! Commands that combine several sets: SINTER, SINTERSTORE, SINTERCARD, SUNION, SUNIONSTORE, SUNIONCARD, SDIFF,
//! SDIFFSTORE, SDIFFCARD.
//!
//! All keys are looked up first, so a key of the wrong type is an error regardless of the contents of the others.

use std::borrow::Cow;

use meridian_command::{Args, ReplyError, ReplyWriter};

use crate::{
    effect::EventClass,
    family::{Outcome, integer},
    keyspace::{Reader, Writer},
    value::{Collection, Set},
};

/// How sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetOperation {
    Intersection,
    Union,
    Difference,
}

pub(crate) fn sinter(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, SetOperation::Intersection)
}

pub(crate) fn sunion(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, SetOperation::Union)
}

pub(crate) fn sdiff(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, SetOperation::Difference)
}

fn answer(
    reader: &Reader<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    operation: SetOperation,
) -> Outcome {
    let sets = sets(reader, args)?;
    if operation == SetOperation::Union {
        let union = union(reader, &sets, 0);
        reply.set(union.len(0));
        for member in union.members(0) {
            reply.bulk(&member);
        }
        return Ok(());
    }
    let mut members = Vec::new();
    walk(reader, &sets, operation, |member| {
        members.push(member.to_vec());
        true
    });
    reply.set(members.len());
    for member in members {
        reply.bulk(&member);
    }
    Ok(())
}

pub(crate) fn sinterstore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    store(writer, args, reply, SetOperation::Intersection, "sinterstore")
}

pub(crate) fn sunionstore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    store(writer, args, reply, SetOperation::Union, "sunionstore")
}

pub(crate) fn sdiffstore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    store(writer, args, reply, SetOperation::Difference, "sdiffstore")
}

fn store(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    operation: SetOperation,
    event: &'static str,
) -> Outcome {
    let target = writer.key(&args[0]);
    let result = writer.reading(|reader| {
        let sets = sets(reader, args.from(1))?;
        Ok::<_, ReplyError>(with_expiries(reader, &sets, operation))
    })?;
    let length = result.len(0);
    writer.meter().grow(result.amount().stored_bytes())?;
    let existed = writer.exists(target);
    let replaced = writer.replaced(target);
    writer.put_collection(target, result, None);
    if length > 0 {
        writer.tell_replaced(target, replaced);
        writer.event(EventClass::Set, event, target);
    } else if existed {
        writer.event(EventClass::Generic, "del", target);
    }
    reply.integer(length as i64);
    Ok(())
}

/// The result to store. Of its expiries in the sources, a member gets the latest in a union, and otherwise the earliest. A
/// source in which it has none does not count, as in Redis.
fn with_expiries(reader: &Reader<'_>, sets: &[Option<Cow<'_, Set>>], operation: SetOperation) -> Set {
    let at_ms = reader.entry_ms();
    let settings = reader.settings();
    let expiring: Vec<&Set> =
        sets.iter().flatten().map(|set| &**set).filter(|set| set.expiring().is_some()).collect();
    if operation == SetOperation::Union {
        let mut result = union(reader, sets, 0);
        for set in expiring {
            for member in set.members(at_ms) {
                let expiry = set.expiry_of(&member, at_ms).flatten();
                if expiry > result.expiry_of(&member, 0).flatten() {
                    result.set_expiry(&member, expiry, settings);
                }
            }
        }
        return result;
    }
    let mut result = Set::default();
    walk(reader, sets, operation, |member| {
        result.add(member, settings);
        let earliest = expiring.iter().filter_map(|set| set.expiry_of(member, at_ms).flatten()).min();
        if earliest.is_some() {
            result.set_expiry(member, earliest, settings);
        }
        true
    });
    result
}

pub(crate) fn sintercard(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    cardinality(reader, args, reply, SetOperation::Intersection)
}

pub(crate) fn sunioncard(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    cardinality(reader, args, reply, SetOperation::Union)
}

pub(crate) fn sdiffcard(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    cardinality(reader, args, reply, SetOperation::Difference)
}

fn cardinality(
    reader: &Reader<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    operation: SetOperation,
) -> Outcome {
    let count = integer(&args[0]).ok().filter(|count| *count > 0).ok_or(ReplyError::NUMKEYS_NOT_POSITIVE)?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count > args.len() - 1 {
        return Err(ReplyError::NUMKEYS_TOO_LARGE);
    }
    let keys = Args::new(&args.as_slice()[1..=count]);
    let mut limit = 0;
    let mut options = args.from(1 + count).as_slice();
    while let [option, rest @ ..] = options {
        if operation == SetOperation::Union && option.eq_ignore_ascii_case(b"APPROX") {
            options = rest;
            continue;
        }
        let [value, rest @ ..] = rest else { return Err(ReplyError::SYNTAX) };
        if !option.eq_ignore_ascii_case(b"LIMIT") {
            return Err(ReplyError::SYNTAX);
        }
        let value = integer(value).ok().and_then(|limit| usize::try_from(limit).ok());
        limit = value.ok_or(ReplyError::LIMIT_NEGATIVE)?;
        options = rest;
    }
    let sets = sets(reader, keys)?;
    let mut found = 0;
    if operation == SetOperation::Union {
        found = union(reader, &sets, limit).len(0);
    } else {
        walk(reader, &sets, operation, |_| {
            found += 1;
            found != limit
        });
    }
    reply.integer(found as i64);
    Ok(())
}

/// The source sets, with `None` for each missing key.
type Sets<'a> = Vec<Option<Cow<'a, Set>>>;

fn sets<'a>(reader: &Reader<'a>, keys: Args<'_>) -> Result<Sets<'a>, ReplyError> {
    keys.iter().map(|key| reader.collection::<Set>(key)).collect()
}

/// The union, or only its first `limit` members unless that is 0.
fn union(reader: &Reader<'_>, sets: &[Option<Cow<'_, Set>>], limit: usize) -> Set {
    let mut union = Set::default();
    let mut count = 0;
    for member in sets.iter().flatten().flat_map(|set| set.members(reader.entry_ms())) {
        count += usize::from(union.add(&member, reader.settings()));
        if count == limit {
            break;
        }
    }
    union
}

/// Calls `take` for each member of an intersection or difference, until it returns false.
fn walk(
    reader: &Reader<'_>,
    sets: &[Option<Cow<'_, Set>>],
    operation: SetOperation,
    mut take: impl FnMut(&[u8]) -> bool,
) {
    let at_ms = reader.entry_ms();
    let (walked, others): (&Set, Vec<&Set>) = if operation == SetOperation::Difference {
        let [Some(first), others @ ..] = sets else { return };
        (first, others.iter().flatten().map(|set| &**set).collect())
    } else {
        let Some(mut all) = sets.iter().map(Option::as_deref).collect::<Option<Vec<&Set>>>() else { return };
        all.sort_by_key(|set| set.len(0));
        let Some((smallest, others)) = all.split_first() else { return };
        (smallest, others.to_vec())
    };
    for member in walked.members(at_ms) {
        let stays = if operation == SetOperation::Difference {
            !others.iter().any(|set| set.contains(&member, at_ms))
        } else {
            others.iter().all(|set| set.contains(&member, at_ms))
        };
        if stays && !take(&member) {
            return;
        }
    }
}
