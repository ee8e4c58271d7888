//! Decides whether the changes of some documents could have changed a shard's part of a result.
//!
//! The *effect* of a document's version is the result of the request on an index that has nothing else. A key is harmless if
//! all of its versions have the same effect, or if all are ranked behind a result that is full without them.

use std::cmp::Ordering;

use crate::{Merged, Part, Request, Row};

impl Request<'_> {
    /// Whether a key whose versions have these `effects` could have changed `part`. Without a part, only the changes
    /// count for which the ranking does not matter.
    pub fn is_changed_by(&self, effects: &[Part], part: Option<&Part>) -> bool {
        (0..self.queries.len()).any(|at| {
            let mut pairs = effects.windows(2).map(|pair| (&pair[0][at], &pair[1][at]));
            if pairs.clone().all(|(one, next)| one == next) {
                return false;
            }
            let Some(count) = self.rows_max(at) else { return true };
            let counts_all = self.hybrid.is_none() && self.queries[at].nearest.is_none();
            if counts_all && pairs.any(|(one, next)| one.total != next.total) {
                return true;
            }
            part.is_some_and(|part| {
                let Merged { rows, .. } = &part[at];
                let is_behind = |row: &Row| rows.last().is_none_or(|last| self.order(at, last, row).is_lt());
                rows.len() < count || !effects.iter().flat_map(|effect| &effect[at].rows).all(is_behind)
            })
        })
    }

    /// The number of rows that a shard chooses for a query, if it ranks them.
    fn rows_max(&self, at: usize) -> Option<usize> {
        let nearest = self.queries[at].nearest.as_ref().map(|(count, _)| *count);
        let paged = self.page.as_ref().map(|page| page.offset + page.count);
        nearest.or(paged).or(self.hybrid.as_ref().map(|hybrid| hybrid.window))
    }

    /// The order in which it chooses them.
    fn order(&self, at: usize, one: &Row, other: &Row) -> Ordering {
        let first = match &self.page {
            _ if self.queries[at].nearest.is_some() => one.distance.total_cmp(&other.distance),
            Some(page) if page.sort_by.is_some() => one.sort_key.order(&other.sort_key, page.is_descending),
            _ => other.score.total_cmp(&one.score),
        };
        first.then_with(|| one.key.cmp(&other.key))
    }
}
