//! Array commands, and the argument parsers and reply helpers that they share.

pub(crate) mod change;
pub(crate) mod grep;
pub(crate) mod info;
pub(crate) mod insert;
pub(crate) mod operation;
pub(crate) mod read;

use meridian_command::{
    ReplyError, ReplyWriter,
    number::{parse_i64, parse_u64_as_c},
};

use crate::{
    keyspace::Reader,
    value::{
        Item,
        array::{Array, INDEX_MAX},
    },
};

/// The maximum number of indexes in a reply that can consist mostly of empty positions (ARGETRANGE, ARLASTITEMS).
const REPLIES_MAX: u64 = 1_000_000;

/// Parses an array index argument.
fn index(text: &[u8]) -> Result<u64, ReplyError> {
    parse_u64_as_c(text).filter(|index| *index <= INDEX_MAX).ok_or(ReplyError::ARRAY_INDEX)
}

/// Parses the argument of LIMIT: the maximum number of elements to return, which must be positive.
fn limit(text: &[u8]) -> Result<usize, ReplyError> {
    let limit = parse_i64(text).ok_or(ReplyError::NOT_AN_INTEGER)?;
    usize::try_from(limit).ok().filter(|limit| *limit > 0).ok_or(ReplyError::LIMIT_NOT_POSITIVE)
}

/// Looks up the array stored at a key.
fn array<'a>(reader: &Reader<'a>, key: &[u8]) -> Result<Option<&'a Array>, ReplyError> {
    Ok(reader.collection::<Box<Array>>(key)?.map(|array| &**array))
}

/// Iterates over the elements from `start` to `end` inclusive, in reverse if `start` is the larger index.
fn between<'a>(array: &'a Array, start: u64, end: u64) -> Box<dyn Iterator<Item = (u64, Item<'a>)> + 'a> {
    if start <= end { Box::new(array.range(start, end)) } else { Box::new(array.range(end, start).rev()) }
}

/// Writes an element to the reply, or null for an empty position.
fn reply_item(item: Option<Item<'_>>, reply: &mut ReplyWriter<'_>) {
    match item {
        Some(item) => reply.bulk(&item.text()),
        None => reply.null(),
    }
}

/// Writes an index and its element to the reply, as a pair.
fn reply_pair(index: u64, item: Item<'_>, reply: &mut ReplyWriter<'_>) {
    reply.array(2);
    reply.unsigned(index);
    reply.bulk(&item.text());
}
