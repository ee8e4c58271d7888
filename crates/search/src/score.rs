//! Scores the matches of a query, as RediSearch does.

use roaring::RoaringBitmap;

use crate::{
    Budget, Index, Request, SearchError,
    index::{Document, Paged, Terms},
};

/// BM25's `k1` and `b`.
const SATURATION: f64 = 1.2;
const LENGTH_WEIGHT: f64 = 0.75;
/// An inflected word counts with this share of its field's weight.
const INFLECTED_SHARE: f64 = 0.2;
/// The size of the filter that spares most words of a document a search.
const FILTER_SLOTS: usize = 4096;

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

/// A word of a query stands for up to three forms. Each has a rarity of its own, and their scores add up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The word itself, or the words that match its pattern.
    Written,
    /// The words that have its stem, and differ from that.
    Inflected,
    /// Its stem, if that is another word.
    Stem,
}

impl Form {
    pub(crate) fn share(self) -> f64 {
        if self == Form::Inflected { INFLECTED_SHARE } else { 1.0 }
    }
}

/// Each occurrence of a term in a field adds `frequency` to the form with this `number`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScoredTerm {
    pub(crate) field: usize,
    pub(crate) term: u32,
    pub(crate) number: usize,
    pub(crate) frequency: f64,
}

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
    /// One [`Form`], with its number in the query.
    Word {
        sets: Vec<TermSet>,
        number: usize,
        rarity: f64,
    },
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
        let count = count.min(all);
        match self {
            Scorer::Bm25 | Scorer::Bm25Tanh => ((all - count + 0.5) / (count + 0.5)).ln_1p(),
            Scorer::TfIdf | Scorer::TfIdfByLength => (1.0 + (all + 1.0) / count.max(1.0)).log2().floor(),
            Scorer::DisMax | Scorer::Document => 1.0,
        }
    }
}

/// A snapshot of a text field, and the terms that a query counts in it.
struct ScoredField {
    documents: Paged<Terms>,
    /// Sorted by term.
    terms: Vec<ScoredTerm>,
    /// By the lowest bits of a term, whether it may be one of them.
    filter: Box<[bool; FILTER_SLOTS]>,
}

impl ScoredField {
    fn new(documents: Paged<Terms>, terms: &[ScoredTerm]) -> ScoredField {
        let mut filter = Box::new([false; FILTER_SLOTS]);
        for scored in terms.iter() {
            filter[scored.term as usize % FILTER_SLOTS] = true;
        }
        ScoredField { documents, terms: terms.to_vec(), filter }
    }

    /// Adds a document's words to the frequencies of all forms, in one pass.
    fn count(&self, id: u32, frequencies: &mut [f64], budget: &Budget<'_>) -> Result<(), SearchError> {
        for term in self.documents.get(id).iter() {
            if self.filter[*term as usize % FILTER_SLOTS] {
                let first = self.terms.partition_point(|scored| scored.term < *term);
                for scored in self.terms[first..].iter().take_while(|scored| scored.term == *term) {
                    budget.tick()?;
                    frequencies[scored.number] += scored.frequency;
                }
            }
        }
        Ok(())
    }
}

/// Scores the matches of one query, from snapshots of the index.
pub(crate) struct Ranker {
    scorer: Scorer,
    documents: Paged<Document>,
    scores: Paged<Option<f32>>,
    default_score: f64,
    mean_length: f64,
    fields: Vec<ScoredField>,
    /// For [`Scorer::TfIdf`], all text fields with the frequency of one word.
    texts: Vec<(Paged<Terms>, f64)>,
    /// Of the current document, by the numbers of the forms.
    frequencies: Vec<f64>,
}

impl Ranker {
    /// The query has so many `forms`, which consist of the `terms`.
    pub(crate) fn new(
        index: &Index,
        request: &Request<'_>,
        forms: usize,
        mut terms: Vec<ScoredTerm>,
    ) -> Ranker {
        let snapshot = |at: usize| index.fields[at].text().map(|text| text.by_document.clone());
        terms.sort_unstable_by_key(|scored| (scored.field, scored.term));
        let by_field = terms.chunk_by(|one, next| one.field == next.field);
        let texts = if request.scorer == Scorer::TfIdf { &index.schema.fields[..] } else { &[] };
        Ranker {
            scorer: request.scorer,
            documents: index.documents.clone(),
            scores: index.scores.clone(),
            default_score: index.schema.score,
            mean_length: request.word_counts.mean_length(index),
            fields: by_field
                .filter_map(|terms| Some(ScoredField::new(snapshot(terms[0].field)?, terms)))
                .collect(),
            texts: texts
                .iter()
                .enumerate()
                .filter_map(|(at, field)| Some((snapshot(at)?, field.frequency(1.0))))
                .collect(),
            frequencies: vec![0.0; forms],
        }
    }

    /// The score of a document that matches.
    pub(crate) fn score(
        &mut self,
        matches: &Matches,
        id: u32,
        budget: &Budget<'_>,
    ) -> Result<f64, SearchError> {
        let mut length = 0.0;
        if !self.fields.is_empty() || matches!(self.scorer, Scorer::TfIdf | Scorer::TfIdfByLength) {
            budget.check()?;
            length = f64::from(self.documents.get(id).words);
            self.frequencies.fill(0.0);
            self.fields.iter().try_for_each(|field| field.count(id, &mut self.frequencies, budget))?;
        }
        let damping = SATURATION * (1.0 - LENGTH_WEIGHT + LENGTH_WEIGHT * length / self.mean_length);
        let sum = self.part(matches, id, damping, budget)?;
        let own = self.scores.get(id).map_or(self.default_score, f64::from);
        Ok(match self.scorer {
            Scorer::Bm25 => own * sum,
            Scorer::Bm25Tanh => (own * sum / 4.0).tanh(),
            Scorer::TfIdfByLength => own * sum / length.max(1.0),
            Scorer::DisMax => sum,
            Scorer::Document => own,
            Scorer::TfIdf => {
                let highest = self.texts.iter().filter_map(|(documents, frequency)| {
                    let mut terms = documents.get(id).to_vec();
                    terms.sort_unstable();
                    terms.chunk_by(u32::eq).map(<[u32]>::len).max().map(|count| count as f64 * frequency)
                });
                own * sum / highest.fold(1.0, f64::max)
            }
        })
    }

    fn part(
        &self,
        matches: &Matches,
        id: u32,
        damping: f64,
        budget: &Budget<'_>,
    ) -> Result<f64, SearchError> {
        budget.tick()?;
        let of = |part: &Matches| match part.scoring {
            Scoring::Word { number, .. } if self.frequencies[number] == 0.0 => Ok(0.0),
            _ if part.ids.contains(id) => self.part(part, id, damping, budget),
            _ => Ok(0.0),
        };
        let score = match &matches.scoring {
            Scoring::Constant(score) => *score,
            Scoring::Optional(part) => of(part)?,
            Scoring::Any(parts) if self.scorer == Scorer::DisMax => {
                parts.iter().try_fold(0.0, |best, part| of(part).map(|score| score.max(best)))?
            }
            Scoring::All(parts) | Scoring::Any(parts) => parts.iter().map(of).sum::<Result<_, _>>()?,
            Scoring::Word { number, rarity, .. } => {
                let frequency = self.frequencies[*number];
                match self.scorer {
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
