//! The word statistics behind scores. A proxy sums those of all shards first, so that a ranking does not depend on the sharding.

use crate::{
    Budget, Index, Request, SearchError, Source, Value, evaluate::Evaluator, query::Node, score::Form,
};

/// The number of documents, that of their words, and for each word of a query the documents that have it. The counts of the
/// words' other forms follow from the end backwards. The order is that of their evaluation, which
/// depends on the query and the schema alone. Empty if the shard's own statistics apply.
#[derive(Clone, Copy, Debug, Default)]
pub struct WordCounts<'a>(pub &'a [[u8; 8]]);

impl WordCounts<'_> {
    /// Sums the results of [`Index::word_counts`].
    pub fn sum(parts: Vec<Value>) -> Vec<[u8; 8]> {
        let mut sums = Vec::new();
        for counts in parts.into_iter().map(Value::into_list) {
            sums.resize(counts.len().max(sums.len()), 0.0);
            for (sum, count) in sums.iter_mut().zip(counts) {
                *sum += if let Value::Number(count) = count { count } else { 0.0 };
            }
        }
        sums.into_iter().map(f64::to_le_bytes).collect()
    }

    fn sum_or(self, at: usize, own: f64) -> f64 {
        self.0.get(at).map_or(own, |sum| f64::from_le_bytes(*sum))
    }

    /// At least 1, because the shard may have grown since the sums were taken.
    pub(crate) fn documents(self, index: &Index) -> f64 {
        self.sum_or(0, index.keys() as f64).max(1.0)
    }

    pub(crate) fn mean_length(self, index: &Index) -> f64 {
        self.sum_or(1, index.words as f64).max(1.0) / self.documents(index)
    }

    /// Adds a shard's `own` count of a form to `counted`, and returns that of all shards.
    pub(crate) fn count(self, counted: &mut OwnCounts, form: Form, own: u64) -> f64 {
        let (counts, at) = match form {
            Form::Written => {
                let at = 2 + counted.written.len();
                (&mut counted.written, at)
            }
            Form::Inflected | Form::Stem => {
                let at = self.0.len().wrapping_sub(1 + counted.derived.len());
                (&mut counted.derived, at)
            }
        };
        counts.push(own);
        self.sum_or(at, own as f64)
    }
}

/// The documents of one shard with each form of a query's words so far.
#[derive(Debug, Default)]
pub(crate) struct OwnCounts {
    written: Vec<u64>,
    derived: Vec<u64>,
}

impl Index {
    /// This shard's part of the [`WordCounts`] of a request.
    ///
    /// # Errors
    /// As [`Index::select`].
    pub fn word_counts(
        &self,
        request: &Request<'_>,
        source: &dyn Source,
        budget: &Budget<'_>,
    ) -> Result<Value, SearchError> {
        let mut evaluator = Evaluator::new(self, request, source, budget);
        // The second query of `FT.HYBRID` is scored by distance.
        request.queries.first().map(|query| evaluator.filter(&query.filter)).transpose()?;
        let OwnCounts { written, derived } = evaluator.counts;
        let counts = written.into_iter().chain(derived.into_iter().rev()).map(|count| count as f64);
        Ok([self.keys() as f64, self.words as f64].into_iter().chain(counts).map(Value::Number).collect())
    }
}

impl Request<'_> {
    /// Whether its result can depend on [`WordCounts`].
    pub fn scores_words(&self) -> bool {
        self.queries.first().is_some_and(|query| {
            let is_ranked = self.page.as_ref().is_some_and(|page| page.sort_by.is_none() && page.count > 0);
            (self.with_scores || self.hybrid.is_some() || is_ranked && query.nearest.is_none())
                && has_word(&query.filter)
        })
    }
}

fn has_word(node: &Node) -> bool {
    match node {
        Node::Word(_) | Node::Phrase(_) => true,
        Node::And(nodes) | Node::Or(nodes) => nodes.iter().any(has_word),
        Node::Scoped(_, inner) | Node::Optional(inner) | Node::Attributed(_, inner) => has_word(inner),
        Node::All
        | Node::Not(_)
        | Node::Tags(..)
        | Node::Range(..)
        | Node::Circle(..)
        | Node::Missing(_)
        | Node::VectorRange(..) => false,
    }
}
