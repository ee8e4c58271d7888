//! The tags or words of one field, with the documents of each, and each document's in their order.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    ops::Bound,
};

use hashbrown::HashTable;
use meridian_command::{ReplyError, Steps};
use roaring::{MultiOps, RoaringBitmap};
use rust_stemmers::Algorithm;
use smallvec::SmallVec;

use super::{
    Ids, Paged,
    name::{Inline, Name},
};
use crate::{Budget, SearchError, query::PatternKind, text::stem};

/// Stands between the values of one document, so that no phrase spans two.
pub(crate) const GAP: u32 = u32::MAX;

/// The memory of a term, a stem, a bitmap and a document in it, each without its text.
const TERM_BYTES: usize = 104;
const STEM_BYTES: usize = 64;
const BITMAP_BYTES: usize = 96;
const POSTING_BYTES: usize = 4;

/// The steps that a glob pattern may take for one term.
const GLOB_STEPS_MAX: u64 = 100_000;
/// A longer word is near no other, because the distance takes quadratic time.
const FUZZY_BYTES_MAX: usize = 128;
/// So many bitmaps are united between two looks at the clock.
const UNITED_MAX: usize = 64;

/// The terms of a document, in their order.
pub(crate) type Terms = Inline<u32, 5>;

/// Most terms of a large field are in a single document.
#[derive(Clone, Debug, Default)]
enum Postings {
    #[default]
    None,
    One(u32),
    Many(Box<RoaringBitmap>),
}

#[derive(Clone, Debug, Default)]
struct Term {
    text: Name,
    postings: Postings,
}

#[derive(Debug)]
pub(crate) struct Dictionary {
    /// For patterns. Exact texts take a fraction of the time in `by_hash`.
    by_text: BTreeMap<Name, u32>,
    by_hash: HashTable<u32>,
    hasher: RandomState,
    /// The terms that differ from their stems.
    by_stem: BTreeMap<Box<[u8]>, SmallVec<u32, 4>>,
    language: Option<Algorithm>,
    terms: Paged<Term>,
    ids: Ids,
    pub(crate) by_document: Paged<Terms>,
    /// The number of pairs of a term and a document.
    pub(crate) postings: usize,
    bytes: usize,
}

impl Dictionary {
    /// Without a language, it does not stem.
    pub(super) fn new(language: Option<Algorithm>) -> Dictionary {
        let (by_text, by_stem, ids) = Default::default();
        Dictionary {
            by_text,
            by_hash: HashTable::new(),
            hasher: RandomState::new(),
            by_stem,
            language,
            terms: Paged::new(1),
            ids,
            by_document: Paged::new(1),
            postings: 0,
            bytes: 0,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.postings * POSTING_BYTES
    }

    pub(super) fn idle_bytes(&self) -> usize {
        self.ids.idle() * self.terms.row_bytes()
    }

    /// All terms with their ids, in order.
    pub(crate) fn all(&self) -> impl ExactSizeIterator<Item = (&[u8], u32)> {
        self.by_text.iter().map(|(text, term)| (&text[..], *term))
    }

    pub(crate) fn terms_of(&self, id: u32) -> &[u32] {
        self.by_document.get(id)
    }

    fn other_stem(&self, text: &[u8]) -> Option<Vec<u8>> {
        self.language.map(|language| stem(text, language)).filter(|stem| stem != text)
    }

    fn term(&self, text: &[u8]) -> Option<u32> {
        self.by_hash.find(self.hasher.hash_one(text), |term| self.terms.get(*term).text[..] == *text).copied()
    }

    fn add_term(&mut self, text: &[u8]) -> u32 {
        let term = self.ids.take();
        let name = Name::from(text);
        self.terms.get_mut(term).text = name.clone();
        self.by_text.insert(name, term);
        let hash = |term: &u32| self.hasher.hash_one(&self.terms.get(*term).text[..]);
        self.by_hash.insert_unique(hash(&term), term, hash);
        if let Some(stem) = self.other_stem(text) {
            self.bytes += STEM_BYTES + stem.len();
            self.by_stem.entry(stem.into()).or_default().push(term);
        }
        self.bytes += TERM_BYTES + text.len();
        term
    }

    fn forget(&mut self, term: u32) {
        let Term { text, postings } = std::mem::take(self.terms.get_mut(term));
        self.bytes -=
            TERM_BYTES + text.len() + if matches!(postings, Postings::Many(_)) { BITMAP_BYTES } else { 0 };
        self.by_text.remove(&text);
        if let Ok(entry) = self.by_hash.find_entry(self.hasher.hash_one(&text[..]), |other| *other == term) {
            entry.remove();
        }
        self.ids.free(term);
        if let Some(stem) = self.other_stem(&text)
            && let Some(terms) = self.by_stem.get_mut(&stem[..])
        {
            self.bytes -= STEM_BYTES + stem.len();
            terms.retain(|other| *other != term);
            if terms.is_empty() {
                self.by_stem.remove(&stem[..]);
            }
        }
    }

    /// Lists a document under a text, and returns the term. It must be among the document's [terms](Dictionary::set_terms).
    pub(super) fn add(&mut self, id: u32, text: &[u8]) -> u32 {
        let term = self.term(text).unwrap_or_else(|| self.add_term(text));
        let postings = &mut self.terms.get_mut(term).postings;
        let is_new = match postings {
            Postings::None => {
                *postings = Postings::One(id);
                true
            }
            Postings::One(other) if *other == id => false,
            Postings::One(other) => {
                self.bytes += BITMAP_BYTES;
                *postings = Postings::Many(Box::new([*other, id].into()));
                true
            }
            Postings::Many(ids) => ids.insert(id),
        };
        self.postings += usize::from(is_new);
        term
    }

    pub(super) fn set_terms(&mut self, id: u32, terms: &[u32]) {
        self.bytes += bytes_of(terms);
        *self.by_document.get_mut(id) = terms.into();
    }

    pub(super) fn remove(&mut self, id: u32) {
        let terms = std::mem::take(self.by_document.get_mut(id));
        self.bytes -= bytes_of(&terms);
        for term in terms.iter().copied().filter(|term| *term != GAP) {
            let (was_listed, is_unused) = match &mut self.terms.get_mut(term).postings {
                Postings::None => (false, false),
                Postings::One(_) => (true, true),
                Postings::Many(ids) => (ids.remove(id), ids.is_empty()),
            };
            self.postings -= usize::from(was_listed);
            if is_unused {
                self.forget(term);
            }
        }
    }

    /// The other terms that have this stem.
    pub(crate) fn inflections(&self, stem: &[u8]) -> Vec<u32> {
        self.by_stem.get(stem).map_or_else(Vec::new, |terms| terms.to_vec())
    }

    /// The term that equals a stem, if the field is stemmed.
    pub(crate) fn bare_stem(&self, stem: &[u8]) -> Vec<u32> {
        self.language.and_then(|_| self.term(stem)).into_iter().collect()
    }

    /// All terms that match a pattern.
    pub(crate) fn matching(
        &self,
        kind: PatternKind,
        pattern: &[u8],
        budget: &Budget<'_>,
    ) -> Result<Vec<u32>, SearchError> {
        budget.tick()?;
        let prefix = match kind {
            PatternKind::Exact => return Ok(self.term(pattern).into_iter().collect()),
            PatternKind::Prefix => pattern,
            PatternKind::Wildcard => pattern.split(|byte| b"*?\\".contains(byte)).next().unwrap_or_default(),
            _ => &[],
        };
        let mut found = Vec::new();
        let later = self.by_text.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        for (text, term) in later.take_while(|(text, _)| text.starts_with(prefix)) {
            budget.borrow(text.len())?;
            if is_match(kind, pattern, text, budget)? {
                found.push(*term);
            }
        }
        budget.hold(size_of_val(&found[..])).map(|()| found)
    }

    /// The documents that have any of the terms.
    pub(crate) fn documents(&self, terms: &[u32], budget: &Budget<'_>) -> Result<RoaringBitmap, SearchError> {
        let mut all = RoaringBitmap::new();
        for terms in terms.chunks(UNITED_MAX) {
            let mut bitmaps = Vec::new();
            for term in terms {
                match &self.terms.get(*term).postings {
                    Postings::None => {}
                    Postings::One(id) => _ = all.insert(*id),
                    Postings::Many(ids) => bitmaps.push(&**ids),
                }
            }
            if bitmaps.is_empty() {
                budget.tick()?;
            } else {
                budget.check()?;
                all |= bitmaps.union();
            }
        }
        Ok(all)
    }
}

fn bytes_of(terms: &[u32]) -> usize {
    if terms.is_empty() { 0 } else { size_of::<Terms>() + size_of_val(terms) }
}

fn is_match(
    kind: PatternKind,
    pattern: &[u8],
    text: &[u8],
    budget: &Budget<'_>,
) -> Result<bool, SearchError> {
    Ok(match kind {
        PatternKind::Exact => text == pattern,
        PatternKind::Prefix => text.starts_with(pattern),
        PatternKind::Suffix => text.ends_with(pattern),
        PatternKind::Infix => pattern.len() <= text.len() && memchr::memmem::find(text, pattern).is_some(),
        PatternKind::Wildcard => {
            let mut steps = Steps(GLOB_STEPS_MAX + 4 * text.len() as u64);
            let is_match = steps.glob(pattern, text, false);
            if steps.0 == 0 {
                return Err(ReplyError::new("ERR The wildcard pattern is too complex").into());
            } else if steps.0 < GLOB_STEPS_MAX / 10 * 9 {
                budget.check()?;
            }
            is_match
        }
        PatternKind::Fuzzy(_) if text.len().max(pattern.len()) > FUZZY_BYTES_MAX => text == pattern,
        PatternKind::Fuzzy(edits) => {
            let [text, pattern] = [text, pattern].map(String::from_utf8_lossy);
            text.chars().count().abs_diff(pattern.chars().count()) <= edits
                && strsim::levenshtein(&text, &pattern) <= edits
        }
    })
}
