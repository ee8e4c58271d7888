//! Scores the matches of a query.

use roaring::RoaringBitmap;

use crate::{Budget, Index, SearchError, schema::FieldKind};

/// BM25's `k1` and `b`.
const SATURATION: f64 = 1.2;
const LENGTH_WEIGHT: f64 = 0.75;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scorer {
    #[default]
    Bm25,
    /// The hyperbolic tangent of a quarter of that.
    Bm25Tanh,
    /// Divided by the count of the document's most frequent word.
    TfIdf,
    /// Divided by the document's length.
    TfIdfByLength,
    /// The frequencies alone. A union takes its best part.
    DisMax,
    /// The `SCORE` of the index.
    Document,
}

pub(crate) const SCORERS: &[(&str, Scorer)] = &[
    ("BM25STD", Scorer::Bm25),
    ("BM25", Scorer::Bm25),
    ("BM25STD.TANH", Scorer::Bm25Tanh),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfByLength),
    ("DISMAX", Scorer::DisMax),
    ("DOCSCORE", Scorer::Document),
];

/// The terms that a word of a query stands for in one field.
#[derive(Debug)]
pub(crate) struct TermSet {
    pub(crate) field: usize,
    /// Sorted.
    pub(crate) terms: Vec<u32>,
}

impl TermSet {
    pub(crate) fn has(&self, term: u32) -> bool {
        self.terms.binary_search(&term).is_ok()
    }
}

/// The documents that match a part of a query.
#[derive(Debug)]
pub(crate) struct Matches {
    pub(crate) ids: RoaringBitmap,
    weight: f64,
    scoring: Scoring,
}

#[derive(Debug)]
pub(crate) enum Scoring {
    Constant(f64),
    Word { sets: Vec<TermSet>, rarity: f64, mean_length: f64 },
    All(Vec<Matches>),
    Any(Vec<Matches>),
    Optional(Box<Matches>),
}

impl Default for Matches {
    fn default() -> Matches {
        Matches::new(RoaringBitmap::new(), Scoring::Constant(0.0))
    }
}

impl Matches {
    pub(crate) fn new(ids: RoaringBitmap, scoring: Scoring) -> Matches {
        Matches { ids, weight: 1.0, scoring }
    }

    pub(crate) fn weighted(self, weight: f64) -> Matches {
        Matches { weight: self.weight * weight, ..self }
    }

    /// Whether each of its documents has one of its words. That follows from the query alone, so all shards agree.
    pub(crate) fn has_positions(&self) -> bool {
        match &self.scoring {
            Scoring::Word { .. } => true,
            Scoring::All(parts) => parts.iter().any(Matches::has_positions),
            Scoring::Any(parts) => parts.iter().all(Matches::has_positions),
            Scoring::Constant(_) | Scoring::Optional(_) => false,
        }
    }

    /// The terms of its required words.
    pub(crate) fn term_sets(&self) -> Vec<&TermSet> {
        match &self.scoring {
            Scoring::Word { sets, .. } => sets.iter().collect(),
            Scoring::All(parts) | Scoring::Any(parts) => parts.iter().flat_map(Matches::term_sets).collect(),
            Scoring::Constant(_) | Scoring::Optional(_) => Vec::new(),
        }
    }
}

impl Scorer {
    /// The inverse document frequency of a word in `count` of `all` documents.
    pub(crate) fn rarity(self, count: f64, all: f64) -> f64 {
        match self {
            Scorer::Bm25 | Scorer::Bm25Tanh => ((all - count + 0.5) / (count + 0.5)).ln_1p(),
            Scorer::TfIdf | Scorer::TfIdfByLength => (1.0 + all / count.max(1.0)).log2(),
            Scorer::DisMax | Scorer::Document => 1.0,
        }
    }

    /// The score of a document that matches.
    pub(crate) fn score(
        self,
        matches: &Matches,
        id: u32,
        index: &Index,
        budget: &Budget<'_>,
    ) -> Result<f64, SearchError> {
        let sum = self.part(matches, id, index, budget)?;
        let own = index.schema.score;
        Ok(match self {
            Scorer::Bm25 => own * sum,
            Scorer::Bm25Tanh => (own * sum / 4.0).tanh(),
            Scorer::TfIdfByLength => own * sum / f64::from(index.words_of(id).max(1)),
            Scorer::DisMax => sum,
            Scorer::Document => own,
            Scorer::TfIdf => {
                budget.spend(index.fields.len() + 2 * index.words_of(id) as usize)?;
                let counts = index.fields.iter().filter_map(|field| {
                    let mut terms = field.text()?.terms_of(id).to_vec();
                    terms.sort_unstable();
                    terms.chunk_by(u32::eq).map(<[u32]>::len).max()
                });
                own * sum / counts.max().unwrap_or(1) as f64
            }
        })
    }

    fn part(
        self,
        matches: &Matches,
        id: u32,
        index: &Index,
        budget: &Budget<'_>,
    ) -> Result<f64, SearchError> {
        let of = |part: &Matches| {
            budget.spend(2)?;
            if part.ids.contains(id) { self.part(part, id, index, budget) } else { Ok(0.0) }
        };
        let score = match &matches.scoring {
            Scoring::Constant(score) => *score,
            Scoring::Optional(part) => of(part)?,
            Scoring::Any(parts) if self == Scorer::DisMax => {
                parts.iter().try_fold(0.0, |best, part| of(part).map(|score| score.max(best)))?
            }
            Scoring::All(parts) | Scoring::Any(parts) => parts.iter().map(of).sum::<Result<_, _>>()?,
            Scoring::Word { sets, rarity, mean_length } => {
                let words = index.words_of(id);
                budget.spend(5 * sets.len() + words as usize / 4)?;
                let frequency: f64 = sets.iter().map(|set| frequency(set, id, index)).sum();
                let length = f64::from(words) / mean_length;
                let damping = SATURATION * (1.0 - LENGTH_WEIGHT + LENGTH_WEIGHT * length);
                match self {
                    Scorer::Bm25 | Scorer::Bm25Tanh => {
                        rarity * frequency * (SATURATION + 1.0) / (frequency + damping)
                    }
                    _ => rarity * frequency,
                }
            }
        };
        Ok(matches.weight * score)
    }
}

/// How often a document has the terms, times the weight of their field.
fn frequency(set: &TermSet, id: u32, index: &Index) -> f64 {
    match (&index.schema.fields[set.field].kind, index.fields[set.field].text()) {
        (FieldKind::Text { weight }, Some(text)) => {
            weight * text.terms_of(id).iter().filter(|term| set.has(**term)).count() as f64
        }
        _ => 0.0,
    }
}
