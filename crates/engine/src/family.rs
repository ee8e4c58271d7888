//! Command handlers, grouped by family. They parse arguments and write replies, and do not depend on how data is laid
//! out in memory.

pub(crate) mod array;
pub(crate) mod bitmap;
mod blocking;
pub(crate) mod bloom;
pub(crate) mod catalog;
pub(crate) mod collection_scan;
pub(crate) mod expiring;
pub(crate) mod generic;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod internal;
pub(crate) mod json;
pub(crate) mod list;
pub(crate) mod sample;
pub(crate) mod scripting;
pub(crate) mod set;
pub(crate) mod slot_move;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod transactions;
pub(crate) mod zset;

use std::ops::Range;

use meridian_command::{Args, EngineCommand, ReplyError, number::parse_i64};
use meridian_topology::{Feature, Format};

/// The result of a command handler: `Ok` if it has written its reply, otherwise the error to send to the client.
pub(crate) type Outcome = Result<(), ReplyError>;

/// Parses an integer argument.
fn integer(text: &[u8]) -> Result<i64, ReplyError> {
    parse_i64(text).ok_or(ReplyError::NOT_AN_INTEGER)
}

/// Whether the one [further option](meridian_command::CommandSpec::further_options) of a command follows its `count`
/// arguments.
///
/// # Errors
/// Fails if more follows, or the format lacks such options.
fn has_further_option(
    args: Args<'_>,
    count: usize,
    command: EngineCommand,
    format: Format,
) -> Result<bool, ReplyError> {
    match args.len() - count {
        0 => Ok(false),
        _ if !format.has(Feature::Redis812) => Err(ReplyError::wrong_arity(command.spec())),
        1 => Ok(true),
        _ => Err(ReplyError::SYNTAX),
    }
}

/// Parses the `COUNT` of a command that takes elements.
fn element_count(text: &[u8]) -> Result<usize, ReplyError> {
    let count = parse_i64(text).and_then(|count| usize::try_from(count).ok());
    count.filter(|count| *count > 0).ok_or(ReplyError::COUNT_NOT_POSITIVE)
}

/// Parses the index of a numbered database. Fails with `out_of_range` for a 32-bit integer that is not a valid index.
fn parse_db_index(text: &[u8], out_of_range: ReplyError) -> Result<u8, ReplyError> {
    let number = integer(text)?;
    if i32::try_from(number).is_err() {
        return Err(ReplyError::NOT_AN_I32);
    }
    u8::try_from(number).ok().filter(|number| *number < crate::keyspace::DB_COUNT).ok_or(out_of_range)
}

/// Parses a count argument, which may be zero but not negative.
fn positive(text: &[u8]) -> Result<usize, ReplyError> {
    parse_i64(text).and_then(|count| usize::try_from(count).ok()).ok_or(ReplyError::NOT_POSITIVE)
}

/// Converts the inclusive indexes `start` and `end` to a range within `len` elements. Negative indexes count from the
/// end.
fn index_range(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let from_front = |index: i64| if index < 0 { index + len } else { index };
    let start = from_front(start).max(0);
    let end = from_front(end).min(len - 1);
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// The arguments of LMPOP and ZMPOP: `numkeys key... from [COUNT count]`.
#[derive(Debug)]
struct Popped<'a, F> {
    keys: &'a [&'a [u8]],
    from: F,
    count: Option<usize>,
}

impl<'a, F> Popped<'a, F> {
    /// Parses the arguments. `from` parses the keyword that selects the end to pop from, such as `LEFT` or `MIN`.
    fn read(args: Args<'a>, from: fn(&[u8]) -> Option<F>) -> Result<Popped<'a, F>, ReplyError> {
        let parts = args.as_slice();
        let keys = parts.first().and_then(|count| parse_i64(count)).filter(|count| *count > 0);
        let keys = keys.ok_or(ReplyError::NUMKEYS_NOT_POSITIVE)?;
        let keys = usize::try_from(keys).unwrap_or(usize::MAX);
        let from = parts[1..].get(keys).and_then(|text| from(text)).ok_or(ReplyError::SYNTAX)?;
        Ok(Popped { keys: &parts[1..=keys], from, count: Self::count(&parts[keys + 2..])? })
    }

    fn count(options: &[&[u8]]) -> Result<Option<usize>, ReplyError> {
        match options {
            [] => Ok(None),
            [option, count, rest @ ..] if option.eq_ignore_ascii_case(b"COUNT") => {
                let count = element_count(count)?;
                if rest.is_empty() { Ok(Some(count)) } else { Err(ReplyError::SYNTAX) }
            }
            _ => Err(ReplyError::SYNTAX),
        }
    }
}
