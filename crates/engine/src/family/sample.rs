//! Random sampling for SRANDMEMBER, HRANDFIELD and ZRANDMEMBER. A positive count selects distinct elements; a negative
//! count allows repeats.

use std::collections::BTreeSet;

use meridian_command::{ReplyError, ReplyWriter};

use super::{Outcome, integer};
use crate::{
    budget::{Meter, tally},
    keyspace::Reader,
};

/// A sample of more than 1 / `DRAWN_PART` of a collection is taken by copying and shuffling it. A smaller one is drawn
/// element by element, skipping duplicates.
const DRAWN_PART: usize = 3;

/// Parses the count argument: any integer except `i64::MIN`.
pub(crate) fn count(text: &[u8]) -> Result<i64, ReplyError> {
    let count = integer(text)?;
    if count == i64::MIN { Err(ReplyError::COUNT_OUT_OF_RANGE) } else { Ok(count) }
}

/// A random sample: either distinct elements, or a number of draws that are made while the reply is written.
pub(crate) enum Sample<'a, T> {
    Different(Vec<T>),
    Repeating { count: usize, draw: Box<dyn Fn() -> Option<T> + 'a> },
}

impl<T> Sample<'_, T> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Sample::Different(elements) => elements.len(),
            Sample::Repeating { count, .. } => *count,
        }
    }

    /// Writes every element to the reply.
    ///
    /// # Errors
    /// Fails if a sample with repeats exceeds the reply's size limit.
    pub(crate) fn each(
        self,
        reply: &mut ReplyWriter<'_>,
        mut write: impl FnMut(&T, &mut ReplyWriter<'_>),
    ) -> Outcome {
        match self {
            Sample::Different(elements) => elements.iter().for_each(|element| write(element, reply)),
            Sample::Repeating { count, draw } => {
                for _ in 0..count {
                    let Some(element) = draw() else { break };
                    write(&element, reply);
                    if reply.is_over() {
                        return Err(ReplyError::REPLY_TOO_LONG);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Samples a collection of `length` elements. `all` iterates over them, `draw` picks one at random, and `identity`
/// returns the bytes by which duplicates are detected.
pub(crate) fn sample<'a, T: 'a, I: Iterator<Item = T>>(
    reader: &Reader<'_>,
    wanted: i64,
    length: usize,
    all: impl FnOnce() -> I,
    draw: impl Fn() -> Option<T> + 'a,
    identity: impl Fn(&T) -> Vec<u8>,
) -> Result<Sample<'a, T>, ReplyError> {
    let random = reader.random();
    pay(reader.meter(), wanted, length)?;
    if wanted < 0 && length > 0 {
        let count = usize::try_from(wanted.unsigned_abs()).unwrap_or(usize::MAX);
        return Ok(Sample::Repeating { count, draw: Box::new(draw) });
    }
    let wanted = usize::try_from(wanted).unwrap_or(0);
    if wanted >= length {
        return Ok(Sample::Different(all().collect()));
    }
    if wanted.saturating_mul(DRAWN_PART) > length {
        let mut elements: Vec<T> = all().collect();
        for index in 0..wanted.min(elements.len()) {
            let other = index + random.below((elements.len() - index) as u64) as usize;
            elements.swap(index, other);
        }
        elements.truncate(wanted);
        return Ok(Sample::Different(elements));
    }
    let mut taken = BTreeSet::new();
    let mut elements = Vec::with_capacity(wanted);
    while elements.len() < wanted {
        let Some(element) = draw() else { break };
        if taken.insert(identity(&element)) {
            elements.push(element);
        }
    }
    Ok(Sample::Different(elements))
}

/// Charges for drawing `wanted` elements from a collection of `length`.
pub(crate) fn pay(meter: &Meter, wanted: i64, length: usize) -> Outcome {
    let draws = usize::try_from(wanted.unsigned_abs()).unwrap_or(usize::MAX);
    let draws = if wanted < 0 && length > 0 { draws } else { draws.min(length) };
    // A draw scans a small collection up to the element, and takes several tries in a large one.
    meter.expect(draws.saturating_mul(10 + length.min(200) / 2))?;
    tally::charge(draws.saturating_mul(10));
    Ok(())
}
