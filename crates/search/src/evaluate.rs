//! Finds the documents that match a query.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use meridian_command::{
    ReplyError,
    search::{Column, ColumnForm},
};
use roaring::{MultiOps, RoaringBitmap};

use crate::{
    Budget, Index, Request, SearchError, Source,
    counts::OwnCounts,
    execute::fetch,
    index::{Dictionary, GAP, Structure},
    query::{Attributes, Node, Pattern, PatternKind, Probe},
    schema::{Field, Flag},
    score::{Form, Matches, ScoredTerm, Scoring, TermSet},
    text::{folded, stem},
    vector::{Vectors, distance, query_vector, vectors_in},
    words::{quoted, refusal},
};

const NO_EMPTY: ReplyError =
    ReplyError::new("Use `INDEXEMPTY` in field creation in order to index and query for empty strings");

/// `None` for a part of a query that has only stop words, and so does not count.
type Found = Result<Option<Matches>, SearchError>;

/// The state of one query on one shard.
pub(crate) struct Evaluator<'a> {
    pub(crate) index: &'a Index,
    pub(crate) request: &'a Request<'a>,
    pub(crate) source: &'a dyn Source,
    pub(crate) budget: &'a Budget<'a>,
    /// The distances that the query yields, each with its name.
    pub(crate) distances: Vec<(Bytes, Arc<BTreeMap<u32, f32>>)>,
    pub(crate) counts: OwnCounts,
    /// The number of [forms](Form) so far, and their terms if the request scores them.
    pub(crate) forms: usize,
    pub(crate) scored_terms: Vec<ScoredTerm>,
    scores_words: bool,
}

/// The context that a part of a query inherits.
#[derive(Clone, Copy)]
struct Scope<'s> {
    /// The numbers of the text fields for words, in order.
    fields: &'s [usize],
    proximity: Attributes,
    /// Other documents may be left out.
    among: &'s RoaringBitmap,
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(
        index: &'a Index,
        request: &'a Request<'a>,
        source: &'a dyn Source,
        budget: &'a Budget<'a>,
    ) -> Self {
        let (distances, counts, scored_terms) = Default::default();
        let scores_words = request.scores_words();
        Evaluator { index, request, source, budget, distances, counts, forms: 0, scored_terms, scores_words }
    }

    /// The visible documents that match.
    pub(crate) fn filter(&mut self, node: &Node) -> Result<Matches, SearchError> {
        let Evaluator { index, request, .. } = *self;
        let fields = self.text_fields(request.in_fields)?;
        let named = request.in_keys.map(|keys| {
            keys.iter().filter_map(|key| index.id_of(key)).collect::<RoaringBitmap>() & &index.visible
        });
        let among = named.as_ref().unwrap_or(&index.visible);
        let scope = Scope { fields: &fields, proximity: request.proximity, among };
        let mut matches = self.evaluate(node, scope)?.unwrap_or_default();
        if named.is_some() || !index.hidden.is_empty() {
            matches.ids &= among;
        }
        Ok(matches)
    }

    fn text_fields(&self, names: Option<&[impl AsRef<[u8]>]>) -> Result<Vec<usize>, SearchError> {
        let Index { schema, fields, .. } = self.index;
        let mut found = Vec::new();
        for at in (0..fields.len()).filter(|at| fields[*at].text().is_some()) {
            self.budget.borrow(names.map_or(0, size_of_val))?;
            if names.is_none_or(|names| names.iter().any(|name| name.as_ref() == schema.fields[at].name)) {
                found.push(at);
            }
        }
        Ok(found)
    }

    /// A field that can be searched.
    fn field(&self, name: &[u8]) -> Result<Option<(&'a Field, &'a Structure)>, SearchError> {
        let index = self.index;
        let at = index.schema.position(name).filter(|at| !index.schema.fields[*at].has(Flag::NoIndex));
        at.map(|at| Ok((&index.schema.fields[at], &index.field(at)?.structure))).transpose()
    }

    fn evaluate(&mut self, node: &Node, scope: Scope<'_>) -> Found {
        self.budget.tick()?;
        let found = match node {
            Node::All => Some(Matches::new(scope.among.clone(), Scoring::Constant(1.0))),
            Node::Word(Pattern { kind, text }) => self.word(*kind, text, !self.request.is_verbatim, scope)?,
            Node::Phrase(words) => {
                let words = words
                    .iter()
                    .filter_map(|word| self.word(PatternKind::Exact, word, false, scope).transpose())
                    .collect::<Result<_, _>>()?;
                self.intersect(
                    words,
                    Attributes { slop: Some(0), is_ordered: Some(true), weight: None },
                    scope.among,
                )?
            }
            Node::Scoped(names, inner) => {
                let mut fields = self.text_fields(Some(names))?;
                fields.retain(|at| scope.fields.binary_search(at).is_ok());
                return self.evaluate(inner, Scope { fields: &fields, ..scope });
            }
            Node::Attributed(Attributes { weight, slop, is_ordered }, inner) => {
                let outer = scope.proximity;
                let proximity = Attributes {
                    slop: slop.or(outer.slop),
                    is_ordered: is_ordered.or(outer.is_ordered),
                    ..outer
                };
                let found = self.evaluate(inner, Scope { proximity, ..scope })?;
                return Ok(found.map(|matches| matches.weighted(weight.unwrap_or(1.0))));
            }
            Node::And(nodes) => self.all(nodes, scope)?,
            Node::Or(nodes) => {
                let parts: Vec<_> = nodes
                    .iter()
                    .filter_map(|node| self.evaluate(node, scope).transpose())
                    .collect::<Result<_, _>>()?;
                let ids = parts.iter().map(|part| &part.ids).union();
                (nodes.is_empty() || !parts.is_empty()).then(|| Matches::new(ids, Scoring::Any(parts)))
            }
            Node::Not(inner) => self
                .evaluate(inner, scope)?
                .map(|inner| Matches::new(scope.among - inner.ids, Scoring::Constant(0.0))),
            Node::Optional(inner) => self
                .evaluate(inner, scope)?
                .map(|inner| Matches::new(scope.among.clone(), Scoring::Optional(Box::new(inner)))),
            Node::Tags(name, patterns) => {
                // As in RediSearch, tags only filter a hybrid query.
                let score = if self.request.hybrid.is_some() { 0.0 } else { 1.0 };
                Some(Matches::new(self.tags(name, patterns)?, Scoring::Constant(score)))
            }
            _ => Some(Matches::new(self.condition(node, scope.among)?, Scoring::Constant(0.0))),
        };
        self.budget.hold(found.as_ref().map_or(0, |matches| matches.ids.serialized_size()))?;
        Ok(found)
    }

    /// An intersection. Its vector ranges come last, so that they scan only the documents that are left.
    fn all(&mut self, nodes: &[Node], scope: Scope<'_>) -> Found {
        let (ranges, others): (Vec<&Node>, Vec<&Node>) =
            nodes.iter().partition(|node| matches!(node, Node::VectorRange(..)));
        let mut parts: Vec<Matches> = others
            .iter()
            .filter_map(|node| self.evaluate(node, scope).transpose())
            .collect::<Result<_, _>>()?;
        if !ranges.is_empty() {
            let among =
                parts.iter().map(|part| &part.ids).fold(scope.among.clone(), |among, ids| among & ids);
            for range in ranges {
                parts.extend(self.evaluate(range, Scope { among: &among, ..scope })?);
            }
        }
        self.intersect(parts, scope.proximity, scope.among)
    }

    fn intersect(
        &self,
        parts: Vec<Matches>,
        Attributes { slop, is_ordered, .. }: Attributes,
        among: &RoaringBitmap,
    ) -> Found {
        let mut ids = parts.iter().map(|part| &part.ids).intersection();
        let is_ordered = is_ordered == Some(true);
        let positioned = parts.iter().filter(|part| (slop.is_some() || is_ordered) && part.has_positions());
        let words: Vec<Vec<&TermSet>> = positioned.map(Matches::term_sets).collect();
        if words.len() > 1 {
            ids &= among;
            let span = slop.map_or(usize::MAX, |slop| slop.saturating_add(words.len()));
            let fields = words[0].iter().map(|set| set.field).collect();
            let kept = ids.iter().filter_map(|id| {
                self.are_near(id, &words, &fields, span, is_ordered).map(|are| are.then_some(id)).transpose()
            });
            ids = kept.collect::<Result<_, _>>()?;
        }
        Ok((!parts.is_empty()).then(|| Matches::new(ids, Scoring::All(parts))))
    }

    /// Whether one value of a document has all words within `span` positions.
    fn are_near(
        &self,
        id: u32,
        words: &[Vec<&TermSet>],
        fields: &BTreeSet<usize>,
        span: usize,
        is_ordered: bool,
    ) -> Result<bool, SearchError> {
        for field in fields.iter().copied() {
            let terms = self.index.fields[field].text().map_or(&[][..], |text| text.terms_of(id));
            self.budget.tick()?;
            for value in terms.split(|term| *term == GAP) {
                // In order: the latest start of a run of the words up to each. Otherwise the last position of each.
                let mut starts = vec![None; words.len()];
                for (position, term) in value.iter().enumerate() {
                    self.budget.tick()?;
                    for at in (0..words.len())
                        .rev()
                        .filter(|at| words[*at].iter().any(|set| set.field == field && set.has(*term)))
                    {
                        starts[at] = if is_ordered && at > 0 { starts[at - 1] } else { Some(position) };
                    }
                    if starts.iter().min().copied().flatten().is_some_and(|start| position - start < span) {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    fn word(&mut self, kind: PatternKind, text: &[u8], is_stemmed: bool, scope: Scope<'_>) -> Found {
        let Evaluator { index, request, budget, .. } = *self;
        let text = folded(text);
        let is_exact = kind == PatternKind::Exact;
        if is_exact && !request.keeps_stop_words && index.schema.is_stop_word(&text) {
            return Ok(None);
        } else if text.is_empty()
            && !scope.fields.iter().any(|at| index.schema.fields[*at].has(Flag::IndexEmpty))
        {
            return Err(NO_EMPTY.into());
        }
        scope.fields.last().map(|at| index.field(*at)).transpose()?;
        // As in RediSearch, a word's other fields count for its score. A pattern would have to search them.
        let counted =
            (is_exact && self.scores_words).then(|| self.text_fields(None::<&[&[u8]]>)).transpose()?;
        let fields = (counted.as_deref().unwrap_or(scope.fields), scope.fields);
        let written =
            self.form(Form::Written, fields, |dictionary| dictionary.matching(kind, &text, budget))?;
        if !is_exact || !is_stemmed {
            return Ok(Some(written));
        }
        let stem = stem(&text, request.language.unwrap_or(index.schema.language));
        let mut forms = vec![
            written,
            self.form(Form::Inflected, fields, |dictionary| Ok(dictionary.inflections(&stem)))?,
        ];
        if stem != text {
            forms.push(self.form(Form::Stem, fields, |dictionary| Ok(dictionary.bare_stem(&stem)))?);
        }
        Ok(Some(Matches::new(forms.iter().map(|form| &form.ids).union(), Scoring::Any(forms))))
    }

    /// The documents that have one of a form's terms in the `searched` fields. Those are among the `counted` ones.
    fn form(
        &mut self,
        form: Form,
        (counted, searched): (&[usize], &[usize]),
        terms_in: impl Fn(&Dictionary) -> Result<Vec<u32>, SearchError>,
    ) -> Result<Matches, SearchError> {
        let Evaluator { index, request, budget, forms: number, .. } = *self;
        self.forms += 1;
        let mut ids = RoaringBitmap::new();
        let mut elsewhere = RoaringBitmap::new();
        let mut sets = Vec::new();
        for (field, dictionary) in counted.iter().filter_map(|at| Some((*at, index.fields[*at].text()?))) {
            let mut terms = terms_in(dictionary)?;
            let found = dictionary.documents(&terms, budget)?;
            budget.hold(terms.len() * 2 * size_of::<ScoredTerm>())?;
            if self.scores_words {
                let frequency = index.schema.fields[field].frequency(form.share());
                self.scored_terms.extend(terms.iter().map(|&term| ScoredTerm {
                    field,
                    term,
                    number,
                    frequency,
                }));
            }
            if searched.binary_search(&field).is_err() {
                elsewhere |= found;
            } else if !terms.is_empty() {
                ids |= found;
                terms.sort_unstable();
                sets.push(TermSet { field, terms });
            }
        }
        budget.hold(ids.serialized_size() + size_of::<Matches>() + size_of_val(&sets[..]))?;
        let count = request.word_counts.count(&mut self.counts, form, ids.union_len(&elsewhere));
        let rarity = request.scorer.rarity(count, request.word_counts.documents(index));
        Ok(Matches::new(ids, Scoring::Word { sets, number, rarity }))
    }

    fn tags(&self, name: &[u8], patterns: &[Pattern]) -> Result<RoaringBitmap, SearchError> {
        let Some((field, Structure::Tags(dictionary))) = self.field(name)? else {
            return Ok(RoaringBitmap::new());
        };
        let mut terms = Vec::new();
        for Pattern { kind, text } in patterns {
            if text.is_empty() && !field.has(Flag::IndexEmpty) {
                return Err(NO_EMPTY.into());
            }
            let text = if field.has(Flag::CaseSensitive) { text } else { &folded(text) };
            terms.extend(dictionary.matching(*kind, text, self.budget)?);
        }
        dictionary.documents(&terms, self.budget)
    }

    /// A part that adds nothing to a score.
    fn condition(&mut self, node: &Node, among: &RoaringBitmap) -> Result<RoaringBitmap, SearchError> {
        let Evaluator { index, budget, .. } = *self;
        match node {
            Node::Range(name, least, most)
                if let Some((_, Structure::Numbers(numbers))) = self.field(name)? =>
            {
                numbers.between(*least, *most, budget)
            }
            Node::Circle(name, centre, metres)
                if let Some((_, Structure::Points(points))) = self.field(name)? =>
            {
                let (south, north) = centre.latitudes(*metres);
                let mut found = RoaringBitmap::new();
                for id in points.between(south, north, budget)? {
                    let own = points.values_of(id);
                    budget.borrow(size_of_val(own))?;
                    if own.iter().any(|point| centre.metres_to(*point) <= *metres) {
                        found.insert(id);
                    }
                }
                Ok(found)
            }
            Node::Missing(name) => match index
                .schema
                .position(name)
                .filter(|at| index.schema.fields[*at].has(Flag::IndexMissing))
            {
                Some(at) => Ok(among - &index.field(at)?.present),
                None => Err(refusal!(
                    "'ismissing' requires field '{}' to be defined with 'INDEXMISSING'",
                    quoted(name)
                )
                .into()),
            },
            Node::VectorRange(radius, probe) => {
                let mut found =
                    self.measure(probe, |vectors, query| vectors.within(query, *radius, among, budget))?;
                found.retain(|(_, distance)| *distance <= *radius as f32);
                self.yield_distances(probe, &found)?;
                Ok(found.iter().map(|(id, _)| *id).collect())
            }
            _ => Ok(RoaringBitmap::new()),
        }
    }

    /// The nearest documents with their distances, in order.
    pub(crate) fn nearest(
        &mut self,
        count: usize,
        probe: &Probe,
        among: &RoaringBitmap,
    ) -> Result<Vec<(u32, f32)>, SearchError> {
        let Evaluator { index, budget, .. } = *self;
        let mut found = self.measure(probe, |vectors, query| {
            vectors.nearest(query, count, probe.ef_runtime, among, budget)
        })?;
        found.sort_unstable_by(|one, other| {
            one.1.total_cmp(&other.1).then_with(|| index.key(one.0).cmp(index.key(other.0)))
        });
        found.truncate(count);
        self.yield_distances(probe, &found).map(|()| found)
    }

    pub(crate) fn vectors(&self, probe: &Probe) -> Result<(&'a Field, &'a Vectors), SearchError> {
        match self.field(&probe.field)? {
            Some((field, Structure::Vectors(vectors))) => Ok((field, vectors)),
            _ => Err(refusal!("Expected a VECTOR field, not `{}`", quoted(&probe.field)).into()),
        }
    }

    /// The exact distances of the candidates that `choose` gives.
    fn measure(
        &self,
        probe: &Probe,
        choose: impl FnOnce(&Vectors, &[f64]) -> Result<Vec<u32>, SearchError>,
    ) -> Result<Vec<(u32, f32)>, SearchError> {
        let (field, vectors) = self.vectors(probe)?;
        let options = &vectors.options;
        let query = query_vector(&probe.blob, options)?;
        let ids = choose(vectors, &query)?;
        self.budget.hold(ids.len() * 4 * size_of::<(u32, f32)>())?;
        let mut found = Vec::with_capacity(ids.len());
        fetch(
            (&self.index.documents, self.source, self.budget),
            &ids,
            vec![Column { path: field.path.clone(), form: ColumnForm::Values }],
            false,
            &mut |at, mut values| {
                let stored = values
                    .pop()
                    .and_then(|datum| vectors_in(datum, options).ok())
                    .ok_or(SearchError::Stale)?;
                found.push((
                    ids[at],
                    stored
                        .iter()
                        .map(|vector| distance(options.metric, &query, vector))
                        .fold(f32::INFINITY, f32::min),
                ));
                self.budget.borrow(stored.len() * size_of_val(&query[..]))
            },
        )?;
        Ok(found)
    }

    fn yield_distances(&mut self, probe: &Probe, found: &[(u32, f32)]) -> Result<(), SearchError> {
        let Some(alias) = &probe.alias else { return Ok(()) };
        if self.index.schema.position(alias).is_some() {
            return Err(refusal!("Property `{}` already exists in schema", quoted(alias)).into());
        } else if self.distances.iter().any(|(name, _)| name == alias) {
            return Err(refusal!("Property `{}` specified more than once", quoted(alias)).into());
        }
        self.distances.push((alias.clone(), Arc::new(found.iter().copied().collect())));
        Ok(())
    }
}
