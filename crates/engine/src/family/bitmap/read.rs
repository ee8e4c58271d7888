//! Commands that read bits: GETBIT, BITCOUNT, BITPOS, BITRANGEINTARRAY.

use meridian_command::{Args, ReplyError, ReplyWriter};
use meridian_topology::Feature;

use super::{bit_offset, bits, range::Unit};
use crate::{
    budget::tally,
    family::{Outcome, integer},
    keyspace::Reader,
};

pub(crate) fn getbit(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let offset = bit_offset(reader.settings(), &args[1])?;
    let string = reader.string(&args[0])?.unwrap_or_default();
    reply.integer(bits::get(string, offset).into());
    Ok(())
}

pub(crate) fn bitcount(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (start, end, unit) = match args.as_slice() {
        [_] => (0, -1, Unit::Byte),
        [_, start] if reader.format().has(Feature::Redis812) => (integer(start)?, -1, Unit::Byte),
        [_, start, end, unit @ ..] if unit.len() <= 1 => {
            let start = integer(start)?;
            let end = integer(end)?;
            (start, end, unit.first().map_or(Ok(Unit::Byte), |unit| Unit::parse(unit))?)
        }
        _ => return Err(ReplyError::SYNTAX),
    };
    let string = reader.string(&args[0])?.unwrap_or_default();
    // Unlike in BITPOS, a reversed range of negative positions is empty even if both are clamped to the start of the
    // string.
    let backwards = start < 0 && end < 0 && start > end;
    let range = if backwards { None } else { unit.range(start, end, string.len()) };
    reply.integer(range.map_or(0, |(first, last)| bits::count(string, first, last)) as i64);
    Ok(())
}

pub(crate) fn bitpos(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let value = match integer(&args[1])? {
        0 => false,
        1 => true,
        _ => return Err(ReplyError::BIT_ARGUMENT),
    };
    let (start, end, unit) = match args.from(2).as_slice() {
        [] => (0, None, Unit::Byte),
        [start] => (integer(start)?, None, Unit::Byte),
        [start, end] => (integer(start)?, Some(integer(end)?), Unit::Byte),
        [start, end, unit] => {
            let start = integer(start)?;
            let unit = Unit::parse(unit)?;
            (start, Some(integer(end)?), unit)
        }
        _ => return Err(ReplyError::SYNTAX),
    };
    // A missing key reads as an infinite run of zero bits.
    let Some(string) = reader.string(&args[0])? else {
        reply.integer(if value { -1 } else { 0 });
        return Ok(());
    };
    let Some((first, last)) = unit.range(start, end.unwrap_or(-1), string.len()) else {
        reply.integer(-1);
        return Ok(());
    };
    let position = match bits::find(string, value, first, last) {
        Some(offset) => offset as i64,
        // Without an explicit end, the string counts as padded with zero bits.
        None if !value && end.is_none() => string.len() as i64 * 8,
        None => -1,
    };
    reply.integer(position);
    Ok(())
}

pub(crate) fn bitrangeintarray(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    /// Units of work to find and keep one offset.
    const OFFSET: usize = 8;
    let [start, end] = [integer(&args[1])?, integer(&args[2])?];
    let mut unit = Unit::Byte;
    let mut limit = usize::MAX;
    let mut value = true;
    let mut options = args.from(3).iter();
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"LIMIT")
            && let Some(count) = options.next()
        {
            limit = usize::try_from(integer(count)?).map_err(|_| ReplyError::LIMIT_NEGATIVE)?;
        } else if option.eq_ignore_ascii_case(b"ZEROS") {
            value = false;
        } else {
            unit = Unit::parse(option)?;
        }
    }
    let string = reader.string(&args[0])?.unwrap_or_default();
    let backwards = start < 0 && end < 0 && start > end;
    let mut offsets = Vec::new();
    if let Some((mut first, mut last)) = unit.range(start, end, string.len())
        && !backwards
        && limit > 0
    {
        while first <= last
            && let Some(offset) = bits::find(string, value, first, last)
        {
            tally::charge(OFFSET);
            reader.meter().reserve(2 * size_of::<u64>())?;
            offsets.push(offset);
            first = offset + 1;
            if offsets.len() == limit {
                // With BYTE, the last byte is completed.
                last = if unit == Unit::Byte { offset | 7 } else { offset };
            }
        }
    }
    reply.array(offsets.len());
    for offset in offsets.into_iter() {
        reply.unsigned(offset);
    }
    Ok(())
}
