//! LCS: finds the longest common subsequence of two strings, by dynamic programming over all pairs of prefixes.

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::longest_string;
use crate::{
    family::{Outcome, integer},
    keyspace::Reader,
};

#[derive(Debug, Default)]
struct LcsOptions {
    length_only: bool,
    ranges: bool,
    range_length_min: usize,
    with_range_length: bool,
}

impl LcsOptions {
    fn read(args: Args<'_>) -> Result<LcsOptions, ReplyError> {
        let mut options = LcsOptions::default();
        let mut rest = args.iter();
        while let Some(option) = rest.next() {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            if is(b"IDX") {
                options.ranges = true;
            } else if is(b"LEN") {
                options.length_only = true;
            } else if is(b"WITHMATCHLEN") {
                options.with_range_length = true;
            } else if is(b"MINMATCHLEN")
                && let Some(length) = rest.next()
            {
                options.range_length_min = usize::try_from(integer(length)?).unwrap_or(0);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        if options.ranges && options.length_only {
            return Err(ReplyError::LCS_LEN_AND_IDX);
        }
        Ok(options)
    }
}

pub(crate) fn lcs(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let string = |key| reader.string(key).map_err(|_| ReplyError::LCS_NOT_STRINGS);
    let one = string(&args[0])?.unwrap_or_default();
    let other = string(&args[1])?.unwrap_or_default();
    let options = LcsOptions::read(args.from(2))?;
    let cells = (one.len() as u128 + 1) * (other.len() as u128 + 1);
    // As in Redis, the table may be no larger than the maximum string length.
    if cells * size_of::<u32>() as u128 > longest_string(reader.settings()) as u128 {
        return Err(ReplyError::LCS_TOO_LONG);
    }
    let cells = usize::try_from(cells).unwrap_or(usize::MAX);
    reader.meter().spend(cells / 2)?;
    if options.length_only {
        reply.integer(i64::from(length(one, other)));
        return Ok(());
    }
    reader.meter().reserve(cells * size_of::<u32>())?;
    let table = LcsTable::new(one, other);
    if options.ranges {
        reply_ranges(&table, &options, reply);
    } else {
        let mut common: Vec<u8> = table.matches().map(|(at, _)| one[at]).collect();
        common.reverse();
        reply.bulk(&common);
    }
    Ok(())
}

fn reply_ranges(table: &LcsTable<'_>, options: &LcsOptions, reply: &mut ReplyWriter<'_>) {
    let mut ranges = table.ranges();
    ranges.retain(|range| range.length >= options.range_length_min);
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(ranges.len());
    for range in &ranges {
        reply.array(if options.with_range_length { 3 } else { 2 });
        for start in [range.one, range.other] {
            reply.array(2);
            reply.integer(start as i64);
            reply.integer((start + range.length - 1) as i64);
        }
        if options.with_range_length {
            reply.integer(range.length as i64);
        }
    }
    reply.bulk(b"len");
    reply.integer(i64::from(table.length()));
}

/// A contiguous match: its start in each string, and its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Range {
    one: usize,
    other: usize,
    length: usize,
}

/// The length of the longest common subsequence for each pair of prefixes.
struct LcsTable<'a> {
    one: &'a [u8],
    other: &'a [u8],
    lengths: Vec<u32>,
}

impl<'a> LcsTable<'a> {
    fn new(one: &'a [u8], other: &'a [u8]) -> LcsTable<'a> {
        let width = other.len() + 1;
        let mut lengths = vec![0_u32; (one.len() + 1) * width];
        for (i, byte) in one.iter().enumerate() {
            let (above, row) = lengths[i * width..(i + 2) * width].split_at_mut(width);
            for (j, candidate) in other.iter().enumerate() {
                row[j + 1] = if byte == candidate { above[j] + 1 } else { above[j + 1].max(row[j]) };
            }
        }
        LcsTable { one, other, lengths }
    }

    fn at(&self, i: usize, j: usize) -> u32 {
        self.lengths[i * (self.other.len() + 1) + j]
    }

    fn length(&self) -> u32 {
        self.at(self.one.len(), self.other.len())
    }

    /// The positions of the common bytes in both strings, from the last to the first.
    fn matches(&self) -> impl Iterator<Item = (usize, usize)> {
        let mut i = self.one.len();
        let mut j = self.other.len();
        std::iter::from_fn(move || {
            while i > 0 && j > 0 {
                if self.one[i - 1] == self.other[j - 1] {
                    (i, j) = (i - 1, j - 1);
                    return Some((i, j));
                }
                // On a tie, step back in the second string, as Redis does.
                if self.at(i - 1, j) > self.at(i, j - 1) { i -= 1 } else { j -= 1 }
            }
            None
        })
    }

    /// Merges adjacent matches into ranges, ordered from the last to the first.
    fn ranges(&self) -> Vec<Range> {
        let mut ranges: Vec<Range> = Vec::new();
        for (one, other) in self.matches() {
            match ranges.last_mut() {
                Some(range) if range.one == one + 1 && range.other == other + 1 => {
                    *range = Range { one, other, length: range.length + 1 };
                }
                _ => ranges.push(Range { one, other, length: 1 }),
            }
        }
        ranges
    }
}

/// Computes only the length of the LCS, which needs a single table row as long as the shorter string.
fn length(one: &[u8], other: &[u8]) -> u32 {
    let (long, short) = if one.len() < other.len() { (other, one) } else { (one, other) };
    let mut row = vec![0_u32; short.len()];
    for byte in long {
        let mut left = 0;
        let mut diagonal = 0;
        for (cell, candidate) in row.iter_mut().zip(short) {
            left = if byte == candidate { diagonal + 1 } else { left.max(*cell) };
            diagonal = std::mem::replace(cell, left);
        }
    }
    row.last().copied().unwrap_or(0)
}
