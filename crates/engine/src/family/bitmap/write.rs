//! Commands that change bits: SETBIT, BITOP.

use std::{ops::Range, slice};

use meridian_command::{Args, ReplyError, ReplyWriter, number::parse_i64};

use super::{
    bit_offset,
    bits::{self, BitOperation},
};
use crate::{
    effect::EventClass,
    family::Outcome,
    keyspace::{Key, Writer},
    value::StringForm,
};

pub(crate) fn setbit(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    let offset = bit_offset(writer.settings(), &args[1])?;
    let value = match parse_i64(&args[2]) {
        Some(0) => false,
        Some(1) => true,
        _ => return Err(ReplyError::BIT_VALUE),
    };
    let old = change(writer, key, slice::from_ref(&bytes_of(offset, offset)), |string| {
        let old = bits::get(string, offset);
        bits::set(string, offset, value);
        (old, old != value)
    })?;
    reply.integer(old.into());
    Ok(())
}

/// The bytes that hold the bits from `first` to `last`.
pub(super) fn bytes_of(first: u64, last: u64) -> Range<usize> {
    bits::bytes_up_to(first) - 1..bits::bytes_up_to(last)
}

/// Edits the bytes `written` of a string, after creating it or padding it so that it has them. `edit` also returns whether
/// it changed anything: a key that has neither grown nor changed does not count as modified.
pub(super) fn change<R>(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    written: &[Range<usize>],
    edit: impl FnOnce(&mut [u8]) -> (R, bool),
) -> Result<R, ReplyError> {
    let length = written.iter().map(|bytes| bytes.end).max().unwrap_or(0);
    let grows = writer.string(key)?.is_none_or(|string| string.len() < length);
    if grows {
        writer.meter().allow_size(length)?;
        let outcome = writer.change_string(key, length, written, |string| edit(string).0)?;
        writer.event(EventClass::String, "setbit", key);
        return Ok(outcome);
    }
    let mut outcome = None;
    let changed = writer.update_string(key, written, |record| {
        let (result, changed) = edit(record.string_mut(0)?);
        outcome = Some(result);
        changed.then_some(())
    });
    if changed.is_some() {
        writer.event(EventClass::String, "setbit", key);
    }
    outcome.ok_or(ReplyError::WRONG_TYPE)
}

/// BITCONVERT, with which a Redis announces a compressed bitmap to its replicas.
pub(crate) fn bitconvert(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let key = writer.key(&args[0]);
    if writer.string(key)?.is_none() {
        writer.put_string(key, b"", StringForm::Raw, None);
    }
    reply.ok();
    Ok(())
}

pub(crate) fn bitop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let operation = operation(&args[0])?;
    let target = writer.key(&args[1]);
    let sources = args.from(2);
    if operation == BitOperation::Not && sources.len() != 1 {
        return Err(ReplyError::BITOP_NOT);
    }
    if let Some((name, _)) = BY_FIRST.into_iter().find(|(_, by_first)| *by_first == operation)
        && sources.len() < 2
    {
        return Err(ReplyError::bitop_needs_two(name));
    }
    let result = writer.reading(|reader| {
        let strings = sources.iter().map(|key| reader.string(key).map(Option::unwrap_or_default));
        let strings = strings.collect::<Result<Vec<_>, _>>()?;
        Ok::<_, ReplyError>(bits::combine(operation, strings.into_iter()))
    })?;
    if !result.is_empty() {
        let replaced = writer.replaced(target);
        writer.put_string(target, &result, StringForm::Raw, None);
        writer.tell_replaced(target, replaced);
        writer.event(EventClass::String, "set", target);
    } else if writer.delete(target) {
        writer.event(EventClass::Generic, "del", target);
    }
    reply.integer(result.len() as i64);
    Ok(())
}

/// The operations that compare the first source with the others, and so need at least two sources.
const BY_FIRST: [(&str, BitOperation); 3] =
    [("DIFF", BitOperation::Diff), ("DIFF1", BitOperation::Diff1), ("ANDOR", BitOperation::AndOr)];

fn operation(name: &[u8]) -> Result<BitOperation, ReplyError> {
    let named = [
        ("AND", BitOperation::And),
        ("OR", BitOperation::Or),
        ("XOR", BitOperation::Xor),
        ("NOT", BitOperation::Not),
        ("ONE", BitOperation::One),
    ];
    let mut named = named.into_iter().chain(BY_FIRST);
    let found = named.find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
    found.map(|(_, operation)| operation).ok_or(ReplyError::SYNTAX)
}
