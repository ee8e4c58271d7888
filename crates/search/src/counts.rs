//! The word statistics behind scores. A proxy sums those of all shards first, so that a ranking does not depend on the sharding.

use crate::{Budget, Index, Request, SearchError, Source, Value, evaluate::Evaluator, query::Node};

/// The number of documents, that of their words, and for each word of a query the documents that have it. The words are in the
/// order of their evaluation, which depends on the query and the schema alone. Empty if the shard's own statistics apply.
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

    /// The shard may have grown since the sums were taken.
    fn at_least(self, at: usize, own: f64) -> f64 {
        self.0.get(at).map_or(own, |sum| f64::from_le_bytes(*sum).max(own))
    }

    pub(crate) fn documents(self, index: &Index) -> f64 {
        self.at_least(0, index.keys() as f64)
    }

    pub(crate) fn words(self, index: &Index) -> f64 {
        self.at_least(1, index.words as f64)
    }

    pub(crate) fn with_word(self, position: usize, own: u64) -> f64 {
        self.at_least(2 + position, own as f64)
    }
}

impl Index {
    /// This shard's part of the [`WordCounts`] of a request.
    ///
    /// # Errors
    /// As [`Index::execute`].
    pub fn word_counts(
        &self,
        request: &Request<'_>,
        source: &dyn Source,
        budget: &Budget<'_>,
    ) -> Result<Value, SearchError> {
        let mut evaluator = Evaluator::new(self, request, source, budget);
        // The second query of `FT.HYBRID` is scored by distance.
        request.queries.first().map(|query| evaluator.filter(&query.filter)).transpose()?;
        let counts = evaluator.word_counts.into_iter().map(|count| count as f64);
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
