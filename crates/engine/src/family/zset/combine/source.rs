//! Gives uniform access to the inputs of ZUNION, ZINTER and ZDIFF: sorted sets, and plain sets, whose members have a
//! score of 1.

use std::borrow::Cow;

use meridian_command::ReplyError;

use crate::{
    keyspace::{Reader, StoredKey},
    value::{Set, SortedSet, ValueRef},
};

/// An input of a union, intersection or difference of sorted sets.
#[derive(Clone, Debug)]
pub(super) enum Source<'a> {
    Absent,
    Sorted(Cow<'a, SortedSet>),
    /// A set, with the time at which it is read.
    Plain(Cow<'a, Set>, u64),
}

impl<'a> Source<'a> {
    pub(super) fn find(reader: &Reader<'a>, key: &[u8]) -> Result<Source<'a>, ReplyError> {
        match reader.find(key).map(StoredKey::value) {
            None => Ok(Source::Absent),
            Some(ValueRef::SortedSet(set)) => Ok(Source::Sorted(set)),
            Some(ValueRef::Set(set)) => Ok(Source::Plain(set, reader.entry_ms())),
            Some(_) => Err(ReplyError::WRONG_TYPE),
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Source::Absent => 0,
            Source::Sorted(set) => set.len(),
            Source::Plain(set, at_ms) => set.len(*at_ms),
        }
    }

    pub(super) fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Source::Absent => None,
            Source::Sorted(set) => set.score(member),
            Source::Plain(set, at_ms) => set.contains(member, *at_ms).then_some(1.0),
        }
    }

    /// Calls `each` with every member and its score, until it returns false.
    pub(super) fn visit(&self, mut each: impl FnMut(&[u8], f64) -> bool) {
        match self {
            Source::Absent => {}
            Source::Sorted(set) => set.visit(0..usize::MAX, false, each),
            Source::Plain(set, at_ms) => {
                set.members(*at_ms).all(|member| each(&member, 1.0));
            }
        }
    }
}
