//! Finds the patterns that may match a channel, and the prefixes of a key, without a walk over all of them.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use meridian_command::Steps;

/// Only this many literal bytes at either end of a pattern are indexed.
const ANCHOR_BYTES_MAX: usize = 64;
/// The steps of one search in a tree, besides those for the compared bytes.
const SEARCH_STEPS: u64 = 16;

/// Takes `count` steps from a budget.
pub fn spend(steps: &mut Steps, count: u64) {
    steps.0 = steps.0.saturating_sub(count);
}

/// Visits the entries whose keys are prefixes of `text`, longest first. Returns false as soon as `visit` does. The
/// searches are charged to `steps`, but go on when it is exhausted.
pub fn visit_prefixes<'m, V>(
    map: &'m BTreeMap<Bytes, V>,
    text: &[u8],
    steps: &mut Steps,
    mut visit: impl FnMut(&'m Bytes, &'m V, &mut Steps) -> bool,
) -> bool {
    let mut rest = text;
    while let Some((key, value)) = map.range::<[u8], _>((Bound::Unbounded, Bound::Included(rest))).next_back()
    {
        let common = key.iter().zip(rest).take_while(|(one, other)| one == other).count();
        spend(steps, SEARCH_STEPS + common as u64);
        if common < key.len() {
            rest = &rest[..common];
            continue;
        }
        if !visit(key, value, steps) {
            return false;
        }
        let Some(shorter) = common.checked_sub(1) else { break };
        rest = &rest[..shorter];
    }
    true
}

/// Glob patterns with a value each, indexed by their literal beginning and end.
#[derive(Debug)]
pub struct PatternIndex<V> {
    /// By the beginning, then by the reversed end, then by the pattern.
    anchored: BTreeMap<Bytes, BTreeMap<Bytes, BTreeMap<Bytes, V>>>,
    len: usize,
}

impl<V> Default for PatternIndex<V> {
    fn default() -> PatternIndex<V> {
        PatternIndex { anchored: BTreeMap::new(), len: 0 }
    }
}

/// The bytes with which every match of a pattern begins, and those with which it ends, reversed.
fn anchors(pattern: &[u8]) -> (Bytes, Bytes) {
    let is_literal = |byte: &u8| !b"*?[\\".contains(byte);
    let head = pattern.iter().copied().take(ANCHOR_BYTES_MAX).take_while(is_literal).collect();
    // Seen from the end, a byte may belong to a set.
    let tail_bytes = if pattern.contains(&b'[') { 0 } else { ANCHOR_BYTES_MAX };
    (head, pattern.iter().rev().copied().take(tail_bytes).take_while(is_literal).collect())
}

impl<V> PatternIndex<V> {
    /// The number of patterns.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no pattern.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a pattern.
    pub fn get(&self, pattern: &[u8]) -> Option<&V> {
        let (head, tail) = anchors(pattern);
        self.anchored.get(&head)?.get(&tail)?.get(pattern)
    }

    /// Changes the value of a pattern, which begins as the default. The pattern is removed if `change` returns false.
    pub fn change(&mut self, pattern: &Bytes, change: impl FnOnce(&mut V) -> bool)
    where
        V: Default,
    {
        let (head, tail) = anchors(pattern);
        let tails = self.anchored.entry(head.clone()).or_default();
        let patterns = tails.entry(tail.clone()).or_default();
        let before = patterns.len();
        if !change(patterns.entry(pattern.clone()).or_default()) {
            patterns.remove(pattern);
        }
        self.len = self.len + patterns.len() - before;
        if patterns.is_empty() {
            tails.remove(&tail);
        }
        if tails.is_empty() {
            self.anchored.remove(&head);
        }
    }

    /// All patterns, in no defined order.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &V)> {
        self.anchored.values().flat_map(BTreeMap::values).flatten()
    }

    /// Visits the patterns whose literal ends fit `channel`, until `visit` returns false. They include all that match it.
    pub fn visit_candidates(
        &self,
        channel: &[u8],
        steps: &mut Steps,
        mut visit: impl FnMut(&Bytes, &V, &mut Steps) -> bool,
    ) {
        if self.is_empty() {
            return;
        }
        let mut reversed = [0; ANCHOR_BYTES_MAX];
        reversed.iter_mut().zip(channel.iter().rev()).for_each(|(place, byte)| *place = *byte);
        let reversed = &reversed[..channel.len().min(ANCHOR_BYTES_MAX)];
        visit_prefixes(&self.anchored, channel, steps, |_, tails, steps| {
            visit_prefixes(tails, reversed, steps, |_, patterns, steps| {
                patterns.iter().all(|(pattern, value)| visit(pattern, value, steps))
            })
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// All texts of up to `length` bytes of an alphabet.
    fn texts(alphabet: &[u8], length: usize) -> BTreeSet<Bytes> {
        (0..length).fold(BTreeSet::from([Bytes::new()]), |shorter, _| {
            let longer =
                shorter.iter().flat_map(|text| alphabet.iter().map(|byte| [&text[..], &[*byte]].concat()));
            longer.map(Bytes::from).chain(shorter.iter().cloned()).collect()
        })
    }

    fn candidates(index: &PatternIndex<()>, channel: &[u8]) -> Vec<Bytes> {
        let mut found = Vec::new();
        index.visit_candidates(channel, &mut Steps::default(), |pattern, (), _| {
            found.push(pattern.clone());
            true
        });
        found.sort();
        found
    }

    #[test]
    fn the_candidates_include_each_matching_pattern_once() {
        let patterns = texts(b"ab*?[]\\", 4);
        let mut index = PatternIndex::default();
        for pattern in patterns.iter() {
            index.change(pattern, |()| true);
        }
        assert_eq!(index.len(), patterns.len());
        for channel in texts(b"ab]\\", 3) {
            let matches = |pattern: &&Bytes| Steps::default().glob(pattern, &channel, false);
            assert!(candidates(&index, &channel).iter().filter(matches).eq(patterns.iter().filter(matches)));
        }
        for pattern in patterns.iter() {
            index.change(pattern, |()| false);
        }
        assert!(index.is_empty() && index.anchored.is_empty());
    }

    #[test]
    fn patterns_with_other_literal_ends_are_not_visited() {
        let mut index = PatternIndex::default();
        for number in 0..1000 {
            index.change(&format!("user:{number}:*").into(), |()| true);
            index.change(&format!("user:*:{number}").into(), |()| true);
        }
        assert_eq!(candidates(&index, b"user:7:8"), ["user:*:8", "user:7:*"]);
        assert!(candidates(&index, b"user:x").is_empty());
    }
}
