//! AROP: aggregates a range of array elements.

use std::cmp::Ordering;

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, number::Extended};

use super::{array, between, index};
use crate::{
    budget::{cost::pay_floats, tally},
    family::Outcome,
    keyspace::Reader,
    value::{Item, array::float::double},
};

/// The aggregation that AROP applies.
#[derive(Clone, Copy, Debug)]
enum ArrayOperation<'a> {
    Sum,
    /// The minimum (`Ordering::Less`) or the maximum (`Ordering::Greater`).
    Extreme(Ordering),
    Bits(fn(i64, i64) -> i64),
    /// The number of elements equal to this string (MATCH).
    Equal(&'a [u8]),
    Used,
}

impl<'a> ArrayOperation<'a> {
    fn read(words: &[&'a [u8]]) -> Result<ArrayOperation<'a>, ReplyError> {
        let is = |name: &[u8]| words[0].eq_ignore_ascii_case(name);
        let operation = if is(b"SUM") {
            ArrayOperation::Sum
        } else if is(b"MIN") {
            ArrayOperation::Extreme(Ordering::Less)
        } else if is(b"MAX") {
            ArrayOperation::Extreme(Ordering::Greater)
        } else if is(b"AND") {
            ArrayOperation::Bits(|a, b| a & b)
        } else if is(b"OR") {
            ArrayOperation::Bits(|a, b| a | b)
        } else if is(b"XOR") {
            ArrayOperation::Bits(|a, b| a ^ b)
        } else if is(b"USED") {
            ArrayOperation::Used
        } else if is(b"MATCH") {
            return match words {
                [_, value] => Ok(ArrayOperation::Equal(value)),
                _ => Err(ReplyError::ARRAY_MATCH),
            };
        } else {
            return Err(ReplyError::ARRAY_OPERATION);
        };
        if words.len() > 1 {
            return Err(ReplyError::wrong_arity(EngineCommand::Arop.spec()));
        }
        Ok(operation)
    }
}

/// Parses an element as a number. Returns `None` if it is not numeric.
fn number(item: Item<'_>) -> Option<Extended> {
    tally::charge(if let Item::Text(text) = item { 30 + text.len() / 4 } else { 10 });
    match item {
        Item::Integer(integer) => Some(Extended::from_i64(integer)),
        Item::Text(text) => double(text).map_or_else(|| Extended::parse(text), Extended::from_f64),
    }
}

pub(crate) fn arop(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let start = index(&args[1])?;
    let end = index(&args[2])?;
    let operation = ArrayOperation::read(args.from(3).as_slice())?;
    let array = array(reader, &args[0])?;
    let items = array.into_iter().flat_map(|array| between(array, start, end)).map(|(_, item)| item);
    if !matches!(operation, ArrayOperation::Used | ArrayOperation::Equal(_)) {
        let again = array.into_iter().flat_map(|array| between(array, start, end));
        pay_floats(
            reader.meter(),
            again
                .filter_map(|(_, item)| if let Item::Text(text) = item { Some(text) } else { None })
                .inspect(|text| tally::charge(text.len() / 8)),
        )?;
    }
    match operation {
        ArrayOperation::Used => reply.integer(items.count() as i64),
        ArrayOperation::Equal(value) => {
            let wanted = Item::of(value);
            reply.integer(items.filter(|item| *item == wanted).count() as i64);
        }
        ArrayOperation::Bits(combine) => {
            match items.filter_map(number).filter_map(Extended::truncated).reduce(combine) {
                Some(bits) => reply.integer(bits),
                None => reply.null(),
            }
        }
        ArrayOperation::Extreme(is) => {
            let better = |best: Extended, next: Extended| if next.compare(best) == is { next } else { best };
            reply_number(items.filter_map(number).reduce(better).map(Some), reply);
        }
        ArrayOperation::Sum => {
            let sum = |sum: Option<Extended>, next: Option<Extended>| sum?.sum(next?);
            reply_number(items.filter_map(number).map(Some).reduce(sum), reply);
        }
    }
    Ok(())
}

/// Writes a number, `nan` for the sum of two opposite infinities, or null where no element was a number.
fn reply_number(number: Option<Option<Extended>>, reply: &mut ReplyWriter<'_>) {
    match number {
        None => reply.null(),
        Some(None) => reply.bulk(b"nan"),
        Some(Some(number)) => {
            let mut text = Vec::new();
            number.write_general(&mut text);
            reply.bulk(&text);
        }
    }
}
