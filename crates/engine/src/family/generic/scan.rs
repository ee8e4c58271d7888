//! SCAN over the keys of a contiguous range of slots.
//!
//! The router prepends one argument to the client's: the last slot of the range that this shard must scan. A cursor
//! holds a slot in its high bits and the first unscanned hash of that slot in its low bits ([`CURSOR_HASH_BITS`]).
//! Tables are ordered by hash, so a cursor stays valid however they change. Keys with equal hashes are returned
//! together. At the end of a range, the cursor points to the start of the next slot, or is 0 after the last slot.

use meridian_command::{Args, CURSOR_HASH_BITS, ReplyError, ReplyWriter};
use meridian_topology::{SLOT_COUNT, Slot};

use crate::{
    family::{Outcome, integer},
    keyspace::{KeyLocation, Reader, Visited},
};

/// The default COUNT: the number of keys to examine per call.
const COUNT: usize = 10;

#[derive(Debug)]
pub(in crate::family) struct KeyScanOptions<'a> {
    pub(in crate::family) count: usize,
    pub(in crate::family) pattern: Option<&'a [u8]>,
    pub(in crate::family) type_name: Option<&'a [u8]>,
    /// Upstash's WITHTYPE: every key is followed by its type.
    pub(in crate::family) with_type: bool,
}

impl<'a> KeyScanOptions<'a> {
    pub(in crate::family) fn read(args: Args<'a>) -> Result<KeyScanOptions<'a>, ReplyError> {
        let mut options = KeyScanOptions { count: COUNT, pattern: None, type_name: None, with_type: false };
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            if option.eq_ignore_ascii_case(b"WITHTYPE") {
                options.with_type = true;
                continue;
            }
            if option.eq_ignore_ascii_case(b"NOVALUES") {
                return Err(ReplyError::NOVALUES_OF_NO_HASH);
            }
            let value = rest.next().ok_or(ReplyError::SYNTAX)?;
            if option.eq_ignore_ascii_case(b"COUNT") {
                let count = integer(value)?;
                options.count =
                    usize::try_from(count).ok().filter(|count| *count > 0).ok_or(ReplyError::SYNTAX)?;
            } else if option.eq_ignore_ascii_case(b"MATCH") {
                options.pattern = Some(value).filter(|pattern| *pattern != b"*");
            } else if option.eq_ignore_ascii_case(b"TYPE") {
                options.type_name = Some(value);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        Ok(options)
    }

    fn admit(&self, reader: &Reader<'_>, record: &Visited<'_>) -> Result<bool, ReplyError> {
        let is_type = |name: &[u8]| record.type_name().as_bytes().eq_ignore_ascii_case(name);
        let matches = self.pattern.map(|pattern| reader.meter().glob(pattern, record.key(), false));
        Ok(matches.transpose()?.unwrap_or(true) && self.type_name.is_none_or(is_type))
    }
}

pub(crate) fn scan(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let last = integer(&args[0])?;
    let last = u16::try_from(last).ok().and_then(Slot::new).ok_or(ReplyError::SYNTAX)?;
    let cursor = parse_cursor(args.get(1).ok_or(ReplyError::SYNTAX)?)?;
    let mut options = KeyScanOptions::read(args.from(2))?;
    if super::key::names_json(reply)
        && options.type_name.is_some_and(|name| name.eq_ignore_ascii_case(b"json"))
    {
        options.type_name = Some(b"ReJSON-RL");
    }
    let (found, next) = scan_run(reader, cursor, last, &options, |record| {
        let type_name = options.with_type.then(|| super::key::type_name(record.type_name(), reply));
        (record.into_name(), type_name)
    })?;
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.array(found.len() * if options.with_type { 2 } else { 1 });
    for (name, type_name) in found {
        reply.bulk(&name);
        if let Some(type_name) = type_name {
            reply.bulk(type_name.as_bytes());
        }
    }
    Ok(())
}

/// Where a SCAN with these arguments begins, and about how many keys it looks at; `None` if they are invalid.
pub(crate) fn extent(args: Args<'_>) -> Option<(KeyLocation, usize)> {
    let cursor = parse_cursor(args.get(1)?).ok()?;
    let slot = Slot::new(u16::try_from(cursor >> CURSOR_HASH_BITS).ok()?)?;
    Some((KeyLocation { slot, hash: cursor as u32 }, KeyScanOptions::read(args.from(2)).ok()?.count))
}

/// Scans from `cursor` up to the slot `last`. Returns what `keep` makes of the matching keys, and the next cursor.
pub(in crate::family) fn scan_run<'a, T>(
    reader: &Reader<'a>,
    cursor: u64,
    last: Slot,
    options: &KeyScanOptions<'_>,
    keep: impl Fn(Visited<'a>) -> T,
) -> Result<(Vec<T>, u64), ReplyError> {
    let mut found = Vec::new();
    let mut looked_at = 0;
    let first = u16::try_from(cursor >> CURSOR_HASH_BITS).ok().and_then(Slot::new);
    let hash = cursor as u32;
    let slots = first.map(|first| reader.slots_from(first));
    for keys in slots.into_iter().flatten().take_while(|keys| keys.slot <= last) {
        let slot = keys.slot;
        let from = if Some(slot) == first { hash } else { 0 };
        let mut at = None;
        for record in keys.iter_from(from) {
            let hash = record.hash();
            if looked_at >= options.count && at != Some(hash) {
                return Ok((found, u64::from(slot.number()) << CURSOR_HASH_BITS | u64::from(hash)));
            }
            at = Some(hash);
            looked_at += 1;
            if options.admit(reader, &record)? && reader.shows(&record) {
                found.push(keep(record));
            }
        }
    }
    let behind = last.number() + 1;
    Ok((found, if behind == SLOT_COUNT { 0 } else { u64::from(behind) << CURSOR_HASH_BITS }))
}

/// Parses a cursor as leniently as `strtoul`: it may have one sign, and the empty string is 0.
pub(in crate::family) fn parse_cursor(text: &[u8]) -> Result<u64, ReplyError> {
    let (negative, digits) = match text {
        [] => return Ok(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(ReplyError::INVALID_CURSOR);
    }
    let text = std::str::from_utf8(digits).map_err(|_| ReplyError::INVALID_CURSOR)?;
    let number: u64 = text.parse().map_err(|_| ReplyError::INVALID_CURSOR)?;
    Ok(if negative { number.wrapping_neg() } else { number })
}
