//! The sorted set type: members with scores, ordered by score and then by member.
//!
//! A small set is packed, in order, into one allocation. A large one ([`Large`]) has a counted tree for ranks and
//! ranges, and a hash table for score lookups. The two correspond to Redis' encodings and use the same thresholds: a
//! small set converts to a large one, and never back. All range queries operate on ranks; [`SortedSet::rank_where`]
//! converts any other kind of bound into a rank.

mod chunks;
mod large;
mod small;
mod table;
mod tree;

use std::{cmp::Ordering, ops::Range};

pub(super) use self::large::Ranked;
use large::Large;
use small::Small;

use super::Collection;
use crate::{
    budget::{cost::RANKED, tally},
    local::Footprint,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input, put_bytes, put_varint},
    value::Amount,
};

/// Units of work to find a member of a large set by its name, and by its rank or score.
const LOOKUP: usize = 12;
const DESCENT: usize = 15;

/// A sorted set in its small (`listpack`) or its large (`skiplist`) encoding.
#[derive(Clone, Debug)]
pub(crate) struct SortedSet(SortedSetBody);

#[derive(Clone, Debug)]
enum SortedSetBody {
    Small(Small),
    Large(Box<Large>),
}

impl Default for SortedSet {
    fn default() -> SortedSet {
        SortedSet(SortedSetBody::Small(Small::default()))
    }
}

/// The order of members: by score, then by bytes. Scores are never NaN, and -0 equals +0.
fn order(left: (f64, &[u8]), right: (f64, &[u8])) -> Ordering {
    left.0.partial_cmp(&right.0).unwrap_or(Ordering::Equal).then_with(|| left.1.cmp(right.1))
}

impl SortedSet {
    /// A point-in-time copy of the members, if the set is large.
    pub(super) fn freeze(&self) -> Option<Ranked> {
        if let SortedSetBody::Large(large) = &self.0 { Some(large.freeze()) } else { None }
    }

    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            SortedSetBody::Small(small) => small.len(),
            SortedSetBody::Large(large) => large.len(),
        }
    }

    /// Whether the set's encoding is `listpack`.
    pub(crate) fn is_small(&self) -> bool {
        matches!(self.0, SortedSetBody::Small(_))
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.0 {
            SortedSetBody::Small(small) => small.score(member),
            SortedSetBody::Large(large) => {
                tally::charge(LOOKUP + tally::hashing(member.len()));
                large.score(member)
            }
        }
    }

    /// Adds a member or updates its score. The score must not be NaN.
    pub(crate) fn set(&mut self, member: &[u8], score: f64, settings: &EngineSettings) {
        if let SortedSetBody::Small(small) = &mut self.0 {
            let fits = |limit: i64, size: usize| usize::try_from(limit).is_ok_and(|limit| size <= limit);
            let place = small.place(member, score);
            let stays = place.old.is_some()
                || fits(settings.zset_max_listpack_entries, place.others + 1)
                    && fits(settings.zset_max_listpack_value, member.len());
            if stays {
                tally::allocate(if place.old.is_none() { member.len() + 2 } else { 0 });
                small.put(place, member, score);
                return;
            }
        }
        let large = self.enlarge(settings.table_seed());
        let before = large.len();
        tally::charge(RANKED - LOOKUP + tally::hashing(member.len()));
        large.set(member, score);
        tally::allocate((large.len() - before) * Amount { elements: 1, bytes: member.len() }.stored_bytes());
    }

    /// Chooses the encoding for `more` members that are about to be set, as Redis does before it sets them.
    pub(crate) fn expect(&mut self, more: usize, settings: &EngineSettings) {
        if more as i64 > settings.zset_max_listpack_entries {
            self.enlarge(settings.table_seed());
        }
    }

    /// Estimates the units of work to remove `count` members.
    pub(crate) fn price_of_removing(&self, count: usize) -> usize {
        let Amount { elements, bytes } = self.amount();
        count.min(elements) * (RANKED + tally::hashing(bytes / elements.max(1)))
    }

    /// Removes a member. Returns false if it was not present.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        match &mut self.0 {
            SortedSetBody::Small(small) => small.remove(member),
            SortedSetBody::Large(large) => {
                let is_removed = large.remove(member);
                tally::charge(if is_removed { RANKED } else { LOOKUP } + tally::hashing(member.len()));
                is_removed
            }
        }
    }

    /// The number of members that sort before `member`, or `None` if it is absent.
    pub(crate) fn rank(&self, member: &[u8]) -> Option<usize> {
        let score = self.score(member)?;
        Some(self.rank_where(|other, bytes| order((other, bytes), (score, member)) == Ordering::Less))
    }

    /// Counts the members for which `is_before` is true. The predicate must be monotone: true up to some rank, and
    /// false from there on.
    pub(crate) fn rank_where(&self, is_before: impl Fn(f64, &[u8]) -> bool) -> usize {
        let rank = match &self.0 {
            SortedSetBody::Small(small) => {
                small.iter().take_while(|(member, score)| is_before(*score, member)).count()
            }
            SortedSetBody::Large(large) => {
                tally::charge(DESCENT);
                large.rank_where(&is_before)
            }
        };
        // Otherwise the rank would depend on the shape of the tree, which differs between replicas.
        debug_assert!(
            tally::aside(|| {
                (0..self.len()).step_by(self.len() / 4 + 1).all(|at| {
                    self.at(at).is_some_and(|(member, score)| is_before(score, member) == (at < rank))
                })
            })
            .0,
            "the predicate is not monotone"
        );
        rank
    }

    /// The variant of [`SortedSet::span`] for lexicographic bounds on a large set whose scores differ. Returns `None`
    /// for other sets.
    ///
    /// The predicates are not monotone in this case, so a tree descent would give different results on replicas whose
    /// trees have different shapes. A binary search over ranks is deterministic.
    pub(crate) fn span_by_halving(
        &self,
        is_low: impl Fn(f64, &[u8]) -> bool,
        is_high: impl Fn(f64, &[u8]) -> bool,
    ) -> Option<Range<usize>> {
        let score = |rank| self.at(rank).map(|(_, score)| score);
        if matches!(self.0, SortedSetBody::Small(_)) || score(0) == score(self.len().saturating_sub(1)) {
            return None;
        }
        let first_not = |is_before: &dyn Fn(f64, &[u8]) -> bool| {
            let mut open = 0..self.len();
            while !open.is_empty() {
                let middle = open.start.midpoint(open.end);
                if self.at(middle).is_some_and(|(member, score)| is_before(score, member)) {
                    open.start = middle + 1
                } else {
                    open.end = middle
                }
            }
            open.start
        };
        let start = first_not(&is_low);
        let end = first_not(&|score, member| !is_high(score, member));
        Some(start..end.max(start))
    }

    /// The range of ranks between two bounds. If the members are not sorted with respect to the bounds (lexicographic
    /// bounds with differing scores), the result is the first matching run, searched from the end if `reverse`, as in
    /// Redis.
    pub(crate) fn span(
        &self,
        reverse: bool,
        is_low: impl Fn(f64, &[u8]) -> bool,
        is_high: impl Fn(f64, &[u8]) -> bool,
    ) -> Range<usize> {
        let small = match &self.0 {
            SortedSetBody::Small(small) => small,
            SortedSetBody::Large(large) => {
                tally::charge(2 * DESCENT);
                let start = large.rank_where(is_low);
                let end = large.rank_where(|score, member| !is_high(score, member));
                return start..end.max(start);
            }
        };
        let members: Vec<_> =
            small.iter().map(|(member, score)| (is_low(score, member), is_high(score, member))).collect();
        let (Some((_, first_is_high)), Some((last_is_low, _))) = (members.first(), members.last()) else {
            return 0..0;
        };
        if *first_is_high || *last_is_low {
            return 0..0;
        }
        if reverse {
            let last = members.iter().rposition(|(_, is_high)| !is_high).unwrap_or(0);
            let run = members[..=last].iter().rev().take_while(|(is_low, _)| !is_low).count();
            return last + 1 - run..last + 1;
        }
        let start = members.iter().position(|(is_low, _)| !is_low).unwrap_or(members.len());
        let run = members[start..].iter().take_while(|(_, is_high)| !is_high).count();
        start..start + run
    }

    /// Calls `each` for the members in a range of ranks, in descending order if `reverse`, until it returns false.
    pub(crate) fn visit<'a>(
        &'a self,
        range: Range<usize>,
        reverse: bool,
        mut each: impl FnMut(&'a [u8], f64) -> bool,
    ) {
        match &self.0 {
            SortedSetBody::Small(small) if reverse => {
                let members: Vec<_> = small.iter().take(range.end).skip(range.start).collect();
                members.into_iter().rev().all(|(member, score)| each(member, score));
            }
            SortedSetBody::Small(small) => {
                let mut members = small.iter().take(range.end).skip(range.start);
                members.all(|(member, score)| each(member, score));
            }
            SortedSetBody::Large(large) => {
                tally::charge(DESCENT);
                large.visit(range, reverse, &mut |member, score| {
                    tally::charge(2 + tally::copying(member.len()));
                    each(member, score)
                });
            }
        }
    }

    /// The member at `rank`, with its score.
    pub(crate) fn at(&self, rank: usize) -> Option<(&[u8], f64)> {
        let mut found = None;
        self.visit(rank..rank + 1, false, |member, score| {
            found = Some((member, score));
            false
        });
        found
    }

    /// Removes the members in a range of ranks.
    pub(crate) fn remove_range(&mut self, range: Range<usize>) {
        match &mut self.0 {
            SortedSetBody::Small(small) => small.remove_range(range),
            SortedSetBody::Large(large) => {
                let len = large.len();
                let bytes = large.member_bytes();
                large.remove_range(range);
                tally::charge((len - large.len()) * RANKED + tally::hashing(bytes - large.member_bytes()));
            }
        }
    }

    /// Returns about `count` members from `cursor` onwards, and the next cursor, which is 0 at the end. The scan order
    /// is stable under changes to the set.
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (Vec<(&[u8], f64)>, u64) {
        match &self.0 {
            SortedSetBody::Small(small) => (small.iter().collect(), 0),
            SortedSetBody::Large(large) => large.scan(cursor, count),
        }
    }

    fn enlarge(&mut self, seed: u64) -> &mut Large {
        if let SortedSetBody::Small(small) = &self.0 {
            let mut large = Large::new(seed);
            small.iter().for_each(|(member, score)| large.set(member, score));
            tally::charge(large.len() * RANKED);
            self.0 = SortedSetBody::Large(Box::new(large));
        }
        match &mut self.0 {
            SortedSetBody::Large(large) => large,
            SortedSetBody::Small(_) => unreachable!("it was just made large"),
        }
    }
}

impl SortedSet {
    /// The bytes of the [long](super::copying::long_bytes) members of the large encoding; `None` for the small one.
    pub(super) fn long_bytes(&self) -> Option<usize> {
        if let SortedSetBody::Large(large) = &self.0 { Some(large.long_bytes()) } else { None }
    }
}

impl Collection for SortedSet {
    fn amount(&self) -> Amount {
        let bytes = match &self.0 {
            SortedSetBody::Small(small) => small.bytes().len(),
            SortedSetBody::Large(large) => large.member_bytes(),
        };
        Amount { elements: self.len(), bytes }
    }

    fn is_empty(&self) -> bool {
        match &self.0 {
            SortedSetBody::Small(small) => small.is_empty(),
            SortedSetBody::Large(large) => large.len() == 0,
        }
    }

    fn price_per_argument(&self) -> usize {
        match &self.0 {
            SortedSetBody::Small(_) => self.len() / 2,
            SortedSetBody::Large(_) => RANKED / 2,
        }
    }

    fn heap_size(&self) -> Footprint {
        Footprint::of(match &self.0 {
            SortedSetBody::Small(small) => small.heap_size(),
            SortedSetBody::Large(large) => size_of::<Large>() + large.heap_size(),
        })
    }

    fn encoding_name(&self, _: &EngineSettings) -> &'static str {
        match &self.0 {
            SortedSetBody::Small(_) => "listpack",
            SortedSetBody::Large(_) => "skiplist",
        }
    }

    fn small_parts(&self) -> Option<(u8, &[u8])> {
        if let SortedSetBody::Small(small) = &self.0 { Some((0, small.bytes())) } else { None }
    }

    fn from_small_parts(_: u8, bytes: &[u8]) -> Option<SortedSet> {
        Some(SortedSet(SortedSetBody::Small(Small::from_bytes(bytes))))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match &self.0 {
            SortedSetBody::Small(_) => out.push(0),
            SortedSetBody::Large(large) => {
                out.push(1);
                out.extend_from_slice(&large.seed().to_le_bytes());
            }
        }
        put_varint(out, self.len() as u64);
        self.visit(0..usize::MAX, false, |member, score| {
            put_bytes(out, member);
            out.extend_from_slice(&score.to_bits().to_le_bytes());
            true
        });
    }

    fn decode(input: &mut Input<'_>) -> Result<SortedSet, CorruptSnapshot> {
        let mut body = match input.byte()? {
            0 => SortedSetBody::Small(Small::default()),
            1 => SortedSetBody::Large(Box::new(Large::new(input.u64()?))),
            _ => return Err(CorruptSnapshot::Malformed),
        };
        let mut last: Option<(f64, &[u8])> = None;
        for _ in 0..input.varint()? {
            let member = input.bytes()?;
            let score = f64::from_bits(input.u64()?);
            // Members must be in order, so a small set can append them without searching.
            let rises = last.is_none_or(|last| order(last, (score, member)) == Ordering::Less);
            if score.is_nan() || !rises {
                return Err(CorruptSnapshot::Malformed);
            }
            last = Some((score, member));
            match &mut body {
                SortedSetBody::Small(small) => small.push(member, score),
                SortedSetBody::Large(large) if large.score(member).is_some() => {
                    return Err(CorruptSnapshot::Malformed);
                }
                SortedSetBody::Large(large) => large.set(member, score),
            }
        }
        if last.is_none() { Err(CorruptSnapshot::Malformed) } else { Ok(SortedSet(body)) }
    }
}

#[cfg(test)]
mod tests;
