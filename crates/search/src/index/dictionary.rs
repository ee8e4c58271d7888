//! The tags or words of one field, with the documents of each, and each document's in their order.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Bound,
};

use meridian_command::Steps;
use roaring::{MultiOps, RoaringBitmap};
use rust_stemmers::Algorithm;
use smallvec::SmallVec;

use super::{Ids, Paged, name::Name};
use crate::{Budget, SearchError, budget::BYTES_PER_UNIT, query::PatternKind, text::stem};

/// Stands between the values of one document, so that no phrase spans two.
pub(crate) const GAP: u32 = u32::MAX;

/// The memory of a term, a stem, a bitmap and a document in it, each without its text.
const TERM_BYTES: usize = 96;
const STEM_BYTES: usize = 64;
const BITMAP_BYTES: usize = 96;
const POSTING_BYTES: usize = 4;

pub(super) type Terms = SmallVec<[u32; 4]>;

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
    by_text: BTreeMap<Name, u32>,
    /// The terms that differ from their stems.
    by_stem: BTreeMap<Box<[u8]>, Terms>,
    language: Option<Algorithm>,
    terms: Paged<Term>,
    ids: Ids,
    by_document: Paged<Terms>,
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

    /// The id of a term, which must be inserted with a document next.
    pub(super) fn intern(&mut self, text: &[u8]) -> u32 {
        let place = match self.by_text.entry(text.into()) {
            Entry::Occupied(known) => return *known.get(),
            Entry::Vacant(place) => place,
        };
        let term = self.ids.take();
        self.terms.get_mut(term).text = place.key().clone();
        place.insert(term);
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

    pub(super) fn insert(&mut self, id: u32, mut terms: Terms) {
        for term in terms.iter().filter(|term| **term != GAP) {
            let postings = &mut self.terms.get_mut(*term).postings;
            match postings {
                Postings::None => *postings = Postings::One(id),
                Postings::One(other) if *other == id => continue,
                Postings::One(other) => {
                    self.bytes += BITMAP_BYTES;
                    *postings = Postings::Many(Box::new([*other, id].into()));
                }
                Postings::Many(ids) => {
                    if !ids.insert(id) {
                        continue;
                    }
                }
            }
            self.postings += 1;
        }
        terms.shrink_to_fit();
        self.bytes += bytes_of(&terms);
        *self.by_document.get_mut(id) = terms;
    }

    pub(super) fn remove(&mut self, id: u32) {
        let terms = std::mem::take(self.by_document.get_mut(id));
        self.bytes -= bytes_of(&terms);
        for term in terms.into_iter().filter(|term| *term != GAP) {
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

    /// The terms that have this stem, if the field is stemmed.
    pub(crate) fn with_stem(&self, stem: &[u8]) -> impl Iterator<Item = u32> {
        let itself = self.by_text.get(stem).filter(|_| self.language.is_some());
        self.by_stem.get(stem).into_iter().flatten().chain(itself).copied()
    }

    /// All terms that match a pattern.
    pub(crate) fn matching(
        &self,
        kind: PatternKind,
        pattern: &[u8],
        budget: &Budget<'_>,
    ) -> Result<Vec<u32>, SearchError> {
        budget.spend(30 + pattern.len() / BYTES_PER_UNIT)?;
        let prefix = match kind {
            PatternKind::Exact => {
                return Ok(self.by_text.get(&Name::from(pattern)).into_iter().copied().collect());
            }
            PatternKind::Prefix => pattern,
            PatternKind::Wildcard => pattern.split(|byte| b"*?\\".contains(byte)).next().unwrap_or_default(),
            _ => &[],
        };
        let mut found = Vec::new();
        let later = self.by_text.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        for (text, term) in later.take_while(|(text, _)| text.starts_with(prefix)) {
            budget.spend(4 + text.len() / 8)?;
            if is_match(kind, pattern, text, budget)? {
                found.push(*term);
            }
        }
        budget.hold(size_of_val(&found[..])).map(|()| found)
    }

    /// The documents that have any of the terms.
    pub(crate) fn documents(&self, terms: &[u32], budget: &Budget<'_>) -> Result<RoaringBitmap, SearchError> {
        let mut singles = RoaringBitmap::new();
        let mut bitmaps = Vec::new();
        budget.spend(8 * terms.len())?;
        for term in terms {
            match &self.terms.get(*term).postings {
                Postings::None => {}
                Postings::One(id) => _ = singles.insert(*id),
                Postings::Many(ids) => {
                    budget.spend(ids.serialized_size() / 16)?;
                    bitmaps.push(&**ids);
                }
            }
        }
        Ok(if bitmaps.is_empty() { singles } else { bitmaps.union() | singles })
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
            // Steps that run out are more than the budget has.
            let allowed = budget.limits().0.saturating_add(1);
            let mut steps = Steps(allowed);
            let is_match = steps.glob(pattern, text, false);
            budget.spend((allowed - steps.0) as usize)?;
            is_match
        }
        // A letter has up to four bytes.
        PatternKind::Fuzzy(edits) if text.len().abs_diff(pattern.len()) > 4 * edits => false,
        PatternKind::Fuzzy(edits) => {
            budget.spend(5 + text.len() * pattern.len() / 4)?;
            strsim::levenshtein(&String::from_utf8_lossy(text), &String::from_utf8_lossy(pattern)) <= edits
        }
    })
}
