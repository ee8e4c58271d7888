//! The small encoding of sorted sets: members in order in one allocation.
//!
//! Each entry is `score | length as LEB128 | bytes`. An integer score from 0 to 239 takes one byte. Any other score is
//! a tag byte followed by a 16-bit integer, a 32-bit integer or a 64-bit double.

use std::{cmp::Ordering, ops::Range};

use smallvec::SmallVec;

use super::{
    super::packed::{equal, splice},
    order,
};
use crate::budget::tally;

const BITS_16: u8 = 240;
const BITS_32: u8 = 241;
const DOUBLE: u8 = 242;

#[derive(Clone, Debug, Default)]
pub(super) struct Small {
    bytes: Box<[u8]>,
}

/// The result of a single scan for a member and for its insertion point with a new score.
#[derive(Clone, Debug)]
pub(super) struct MemberPosition {
    /// The byte range of the member's current entry, if it is present.
    pub(super) old: Option<Range<usize>>,
    /// The byte offset at which the member belongs with the new score.
    at: usize,
    /// The number of members in the set. Valid only if the member is absent.
    pub(super) others: usize,
}

type SmallEntry = SmallVec<u8, 64>;

/// An iterator over members and scores that also tracks the byte offset.
#[derive(Clone, Debug)]
pub(super) struct SmallMembers<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Iterator for SmallMembers<'a> {
    type Item = (&'a [u8], f64);

    fn next(&mut self) -> Option<(&'a [u8], f64)> {
        let rest = self.bytes.get(self.at..)?;
        let (score, size) = read_score(rest)?;
        let mut at = size;
        let mut length = 0_usize;
        let mut shift = 0;
        loop {
            let byte = *rest.get(at)?;
            at += 1;
            length |= usize::from(byte & 0x7F) << shift;
            shift += 7;
            if byte < 0x80 {
                break;
            }
        }
        let member = rest.get(at..at + length)?;
        self.at += at + length;
        Some((member, score))
    }
}

fn read_score(bytes: &[u8]) -> Option<(f64, usize)> {
    let (head, rest) = bytes.split_first()?;
    Some(match *head {
        BITS_16 => (f64::from(i16::from_le_bytes(*rest.first_chunk()?)), 3),
        BITS_32 => (f64::from(i32::from_le_bytes(*rest.first_chunk()?)), 5),
        DOUBLE => (f64::from_bits(u64::from_le_bytes(*rest.first_chunk()?)), 9),
        score => (f64::from(score), 1),
    })
}

fn write_score(out: &mut SmallEntry, score: f64) {
    let integer = score as i32;
    // Compares values, not bits: as in Redis, a small set stores -0 as 0.
    if f64::from(integer) != score {
        out.push(DOUBLE);
        out.extend_from_slice_copy(&score.to_bits().to_le_bytes());
    } else if (0..i32::from(BITS_16)).contains(&integer) {
        out.push(integer as u8);
    } else if let Ok(short) = i16::try_from(integer) {
        out.push(BITS_16);
        out.extend_from_slice_copy(&short.to_le_bytes());
    } else {
        out.push(BITS_32);
        out.extend_from_slice_copy(&integer.to_le_bytes());
    }
}

fn entry(member: &[u8], score: f64) -> SmallEntry {
    let mut entry = SmallEntry::new();
    write_score(&mut entry, score);
    let mut length = member.len();
    while length >= 0x80 {
        entry.push(length as u8 | 0x80);
        length >>= 7;
    }
    entry.push(length as u8);
    entry.extend_from_slice_copy(member);
    entry
}

impl Small {
    /// Charges for a walk over all members.
    pub(super) fn iter(&self) -> SmallMembers<'_> {
        tally::charge(3 + self.bytes.len() / 32);
        SmallMembers { bytes: &self.bytes, at: 0 }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Rebuilds a set from the output of [`Small::bytes`].
    pub(super) fn from_bytes(bytes: &[u8]) -> Small {
        Small { bytes: bytes.into() }
    }

    pub(super) fn len(&self) -> usize {
        self.iter().count()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn heap_size(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        self.iter().find(|(other, _)| equal(other, member)).map(|(_, score)| score)
    }

    /// Finds a member's current entry, and its insertion point for `score`.
    pub(super) fn place(&self, member: &[u8], score: f64) -> MemberPosition {
        let mut members = self.iter();
        let mut old = None;
        let mut at = None;
        let mut others = 0;
        let mut start = 0;
        while let Some((other, other_score)) = members.next() {
            if old.is_none() && equal(other, member) {
                old = Some(start..members.at);
            } else if at.is_none() && order((other_score, other), (score, member)) != Ordering::Less {
                at = Some(start);
            }
            if old.is_some() && at.is_some() {
                break;
            }
            others += 1;
            start = members.at;
        }
        // For short members, the two comparisons take as long again as the walk.
        tally::charge(others / 8);
        MemberPosition { old, at: at.unwrap_or(self.bytes.len()), others }
    }

    /// Inserts or moves a member to the position that [`Small::place`] computed for `score`.
    pub(super) fn put(&mut self, MemberPosition { old, at, .. }: MemberPosition, member: &[u8], score: f64) {
        let mut new = entry(member, score);
        let range = match old {
            None => at..at,
            // The entries between the old and the new position shift in the same splice.
            Some(old) if at <= old.start => {
                new.extend_from_slice_copy(&self.bytes[at..old.start]);
                at..old.end
            }
            Some(old) => {
                new.insert_from_slice_copy(0, &self.bytes[old.end..at]);
                old.start..at
            }
        };
        splice(&mut self.bytes, range, &new);
    }

    /// Appends a member, which must sort after all others.
    pub(super) fn push(&mut self, member: &[u8], score: f64) {
        let end = self.bytes.len();
        splice(&mut self.bytes, end..end, &entry(member, score));
    }

    pub(super) fn remove(&mut self, member: &[u8]) -> bool {
        let mut members = self.iter();
        let mut at = 0;
        while let Some((other, _)) = members.next() {
            if equal(other, member) {
                let end = members.at;
                splice(&mut self.bytes, at..end, &[]);
                return true;
            }
            at = members.at;
        }
        false
    }

    pub(super) fn remove_range(&mut self, range: Range<usize>) {
        let mut members = self.iter();
        members.by_ref().take(range.start).for_each(drop);
        let start = members.at;
        members.by_ref().take(range.len()).for_each(drop);
        let end = members.at;
        splice(&mut self.bytes, start..end, &[]);
    }
}
