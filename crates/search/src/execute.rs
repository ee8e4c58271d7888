//! Runs a request on one shard, in two steps. The first finds its matches, and needs the index. The second ranks and loads
//! them, and needs only snapshots, so the index can go on changing.

mod layout;

use std::cmp::Ordering;

use meridian_command::{
    ReplyError,
    search::{Column, Datum},
};

use crate::{
    Budget, Index, KeyList, Merged, Part, Request, Row, SearchError, Stage, Value,
    aggregate::{Groups, Step, inputs},
    evaluate::Evaluator,
    index::{Document, Paged, Structure},
    query::Query,
    request::Page,
    schema::Metric,
    score::{Matches, Ranker},
};
use layout::Layout;

/// Documents are ranked in batches of at least so many, so that memory follows the size of the result.
const BATCH: usize = 4096;
/// A [`Selection`] with more documents to rank or load is large.
const SMALL_MAX: u64 = 20_000;
/// A step of an aggregation takes so many times as long for a row as ranking it.
const STEP_COST: u64 = 8;
/// Fetching more keys takes about a millisecond.
const QUICK_KEYS_MAX: usize = 500;
/// [`Index::some_keys`] stops at so many keys or bytes.
const LISTED_MAX: (usize, usize) = (2000, 256 << 10);

/// Takes the position of a key among those fetched, and its columns.
pub type Receiver<'r> = &'r mut dyn FnMut(usize, Vec<Datum>) -> Result<(), SearchError>;

/// The keys behind an index, as of the moment at which the query has found its matches.
pub trait Source {
    /// Passes the columns of each key to `each`, in their order. If `is_use`, that counts as an access for eviction.
    ///
    /// # Errors
    /// [`SearchError::Stale`] if that moment is no longer known.
    fn fetch(
        &self,
        keys: &[&[u8]],
        columns: Vec<Column>,
        is_use: bool,
        budget: &Budget<'_>,
        each: Receiver<'_>,
    ) -> Result<(), SearchError>;
}

/// [`Source::fetch`] for the documents with these ids.
pub(crate) fn fetch(
    (documents, source, budget): (&Paged<Document>, &dyn Source, &Budget<'_>),
    ids: &[u32],
    columns: Vec<Column>,
    is_use: bool,
    each: Receiver<'_>,
) -> Result<(), SearchError> {
    if columns.is_empty() || ids.is_empty() {
        return (0..ids.len()).try_for_each(|at| each(at, Vec::new()));
    }
    if ids.len() > QUICK_KEYS_MAX {
        budget.expect_long()?;
    }
    let keys: Vec<&[u8]> = ids.iter().map(|id| &documents.get(*id).key[..]).collect();
    budget.hold(size_of_val(&keys[..]))?;
    source.fetch(&keys, columns, is_use, budget, each)?;
    budget.release(size_of_val(&keys[..]));
    Ok(())
}

/// A chosen document, before its fields are loaded.
#[derive(Debug, Default)]
struct Hit {
    id: u32,
    score: f64,
    distance: f64,
    sort_key: Value,
}

/// The documents that a shard needs for its part of a result.
enum Choice {
    /// All matches, in any order.
    All,
    /// So many of the first. Ties are ordered by key.
    First(usize, Order),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Key,
    Score,
    Field { is_descending: bool },
}

impl Choice {
    fn of(request: &Request<'_>) -> Choice {
        match (&request.page, &request.hybrid, request.local_steps()) {
            (Some(Page { offset, count, sort_by, is_descending, .. }), ..) => {
                let by_field = Order::Field { is_descending: *is_descending };
                Choice::First(offset + count, if sort_by.is_some() { by_field } else { Order::Score })
            }
            (_, Some(hybrid), _) => Choice::First(hybrid.window, Order::Score),
            (.., [Step::Limit(offset, count)]) => Choice::First(offset.saturating_add(*count), Order::Key),
            (.., [.., Step::Limit(..)]) => Choice::First(usize::MAX, Order::Key),
            _ => Choice::All,
        }
    }
}

/// The matches of a request on one shard, with the snapshots that their rows need.
pub struct Selection {
    documents: Paged<Document>,
    /// For each of its queries.
    candidates: Vec<Candidates>,
}

struct Candidates {
    matches: Matches,
    /// The nearest of them with their distances, and the metric.
    nearest: Option<(Vec<(u32, f32)>, Metric)>,
    ranker: Option<Ranker>,
    sort_key: Option<Layout>,
    layout: Layout,
}

impl Index {
    /// Finds the matches of a request.
    ///
    /// # Errors
    /// If the request does not fit the schema or the budget, or the source fails.
    pub fn select(
        &self,
        request: &Request<'_>,
        source: &dyn Source,
        budget: &Budget<'_>,
    ) -> Result<Selection, SearchError> {
        let candidates =
            request.queries.iter().map(|query| Evaluator::new(self, request, source, budget).select(query));
        Ok(Selection { documents: self.documents.clone(), candidates: candidates.collect::<Result<_, _>>()? })
    }

    /// The tags of a field.
    ///
    /// # Errors
    /// If it is no tag field, or they exceed the budget.
    pub fn tag_values(&self, field: &[u8], budget: &Budget<'_>) -> Result<Value, SearchError> {
        let at = self.schema.position(field).ok_or(ReplyError::new("No such field"))?;
        let Structure::Tags(dictionary) = &self.field(at)?.structure else {
            return Err(ReplyError::new("Not a tag field").into());
        };
        let mut tags = Vec::new();
        for (tag, term) in dictionary.all() {
            budget.hold(4 * size_of::<Value>() + tag.len())?;
            if self.hidden.is_empty() || !dictionary.documents(&[term], budget)?.is_disjoint(&self.visible) {
                tags.push(tag.into());
            }
        }
        Ok(Value::List(tags))
    }

    /// The keys of some documents, and then null if those are all, else the number of the others.
    pub fn some_keys(&self) -> Value {
        let mut bytes = 0;
        let keys = self.visible.iter().take(LISTED_MAX.0).map(|id| self.key(id)).take_while(|key| {
            bytes += key.len();
            bytes - key.len() < LISTED_MAX.1
        });
        let mut keys: Vec<Value> = keys.map(Value::from).collect();
        let others = self.visible.len() as usize - keys.len();
        keys.push(if others == 0 { Value::Null } else { others.into() });
        Value::List(keys)
    }
}

impl Evaluator<'_> {
    fn select(mut self, query: &Query) -> Result<Candidates, SearchError> {
        let Evaluator { index, request, .. } = self;
        let matches = self.filter(&query.filter)?;
        let mut nearest = None;
        if let Some((count, probe)) = &query.nearest {
            nearest =
                Some((self.nearest(*count, probe, &matches.ids)?, self.vectors(probe)?.1.options.metric));
        }
        let sort_by = request.page.as_ref().and_then(|page| page.sort_by.as_ref());
        let sort_key = sort_by.map(|name| Layout::of_sort_key(&self, name)).transpose()?;
        let layout = Layout::of_rows(&self)?;
        let is_ranked = matches!(Choice::of(request), Choice::First(_, Order::Score)) && nearest.is_none();
        let ranker = (request.with_scores || is_ranked)
            .then(|| Ranker::new(index, request, self.forms, self.scored_terms));
        Ok(Candidates { matches, nearest, ranker, sort_key, layout })
    }
}

impl Selection {
    /// Whether it takes long to [finish](Selection::finish).
    pub fn is_large(&self, request: &Request<'_>) -> bool {
        let count = |one: &Candidates| {
            one.nearest.as_ref().map_or(one.matches.ids.len(), |(found, _)| found.len() as u64)
        };
        let cost = 1 + STEP_COST * request.local_steps().len() as u64;
        !matches!(Choice::of(request), Choice::First(0, _))
            && self.candidates.iter().map(count).sum::<u64>() * cost > SMALL_MAX
    }

    /// This shard's part of the result of the request that has selected it.
    ///
    /// # Errors
    /// If a step or the source fails, or the budget does not suffice.
    pub fn finish(
        self,
        request: &Request<'_>,
        source: &dyn Source,
        budget: &Budget<'_>,
    ) -> Result<Part, SearchError> {
        let loader = Loader { documents: &self.documents, request, source, budget };
        let mut part = Part::default();
        for (result, candidates) in part.iter_mut().zip(self.candidates) {
            *result = loader.result(candidates)?;
        }
        Ok(part)
    }
}

/// Turns candidates into rows.
#[derive(Clone, Copy)]
struct Loader<'a> {
    documents: &'a Paged<Document>,
    request: &'a Request<'a>,
    source: &'a dyn Source,
    budget: &'a Budget<'a>,
}

impl Loader<'_> {
    fn key(&self, id: u32) -> &[u8] {
        &self.documents.get(id).key
    }

    fn result(&self, candidates: Candidates) -> Result<Merged, SearchError> {
        let Candidates { matches, nearest, mut ranker, sort_key, layout } = candidates;
        let mut hit = |id, distance: f32| {
            let score = ranker.as_mut().map_or(Ok(0.0), |ranker| ranker.score(&matches, id, self.budget))?;
            Ok(Hit { id, score, distance: distance.into(), sort_key: Value::Null })
        };
        let mut total = matches.ids.len() as usize;
        let hits = match (nearest, Choice::of(self.request)) {
            (None, Choice::All) => {
                let ids: Vec<u32> = matches.ids.iter().collect();
                return self.rows(&layout, &ids, &mut ids.iter().map(|id| hit(*id, 0.0)), total);
            }
            (None, Choice::First(0, _)) => Vec::new(),
            (None, Choice::First(count, order)) => {
                self.best(matches.ids.iter().map(|id| hit(id, 0.0)), count, order, sort_key.as_ref())?
            }
            (Some((found, metric)), _) => {
                let mut hits = found
                    .into_iter()
                    .map(|(id, distance)| hit(id, distance))
                    .collect::<Result<Vec<_>, _>>()?;
                self.load_sort_keys(&mut hits, sort_key.as_ref())?;
                if self.request.hybrid.is_some() {
                    for hit in &mut hits {
                        hit.score = if metric == Metric::L2 {
                            1.0 / (1.0 + hit.distance)
                        } else {
                            1.0 - hit.distance / 2.0
                        };
                    }
                }
                total = hits.len();
                hits
            }
        };
        let ids: Vec<u32> = hits.iter().map(|hit| hit.id).collect();
        self.rows(&layout, &ids, &mut hits.into_iter().map(Ok), total)
    }

    fn load_sort_keys(&self, hits: &mut [Hit], layout: Option<&Layout>) -> Result<(), SearchError> {
        let Some(layout) = layout else { return self.budget.hold(hits.len() * 2 * size_of::<Value>()) };
        let ids: Vec<u32> = hits.iter().map(|hit| hit.id).collect();
        fetch(
            (self.documents, self.source, self.budget),
            &ids,
            layout.columns.clone(),
            false,
            &mut |at, values| {
                hits[at].sort_key = layout.only(self.key(ids[at]), &hits[at], values);
                self.budget.hold(size_of::<Value>() + hits[at].sort_key.bytes())
            },
        )
    }

    /// The first `count` hits, in order.
    fn best(
        &self,
        mut hits: impl Iterator<Item = Result<Hit, SearchError>>,
        count: usize,
        order: Order,
        sort_key: Option<&Layout>,
    ) -> Result<Vec<Hit>, SearchError> {
        let compare = |one: &Hit, other: &Hit| {
            let first = match order {
                Order::Key => Ordering::Equal,
                Order::Score => other.score.total_cmp(&one.score),
                Order::Field { is_descending } => one.sort_key.order(&other.sort_key, is_descending),
            };
            first.then_with(|| self.key(one.id).cmp(self.key(other.id)))
        };
        let mut best = Vec::new();
        loop {
            let kept = best.len();
            hits.by_ref().take(BATCH.max(kept)).try_for_each(|hit| hit.map(|hit| best.push(hit)))?;
            if best.len() == kept {
                break;
            }
            self.load_sort_keys(&mut best[kept..], sort_key)?;
            if best.len() > count {
                best.select_nth_unstable_by(count, compare);
                self.budget
                    .release(best.drain(count..).map(|hit| size_of::<Value>() + hit.sort_key.bytes()).sum());
            }
        }
        best.sort_unstable_by(compare);
        Ok(best)
    }

    /// Loads the `hits`, which have these `ids`, and runs the [local steps](Request::local_steps) on them. A filter lowers
    /// `total`.
    fn rows(
        &self,
        layout: &Layout,
        ids: &[u32],
        hits: &mut dyn Iterator<Item = Result<Hit, SearchError>>,
        mut total: usize,
    ) -> Result<Merged, SearchError> {
        let Loader { documents, request, source, budget } = *self;
        let steps = request.local_steps();
        let mut groups =
            if let [.., Step::Group(grouping)] = steps { Some(Groups::of_shard(grouping)) } else { None };
        let mut keys = request.packs_keys().then(KeyList::default);
        let by_row = steps.iter().take_while(|step| step.is_by_row()).count();
        let needed = (request.stage == Stage::Keys).then(|| inputs(&request.steps[by_row..])).transpose()?;
        let most = if let [.., Step::Limit(offset, count)] = steps {
            offset.saturating_add(*count)
        } else {
            usize::MAX
        };
        let trim = |rows: &mut Vec<Row>| {
            if let [.., sort @ Step::Sort(_), _] = steps {
                *rows = sort.run(std::mem::take(rows), budget)?;
            }
            budget.release(rows.drain(most.min(rows.len())..).map(|row| row.bytes()).sum());
            Ok(())
        };
        let mut rows = Vec::new();
        fetch(
            (documents, source, budget),
            ids,
            layout.columns.clone(),
            request.page.is_some(),
            &mut |at, values| {
                let hit = hits.next().ok_or(SearchError::Stale)??;
                let mut row = layout.row(self.key(ids[at]), hit, values, budget)?;
                budget.hold(row.bytes())?;
                let stays = steps.iter().try_fold(true, |stays, step| {
                    if stays { step.transform(&mut row, budget) } else { Ok(false) }
                })?;
                budget.release(row.bytes());
                match (&mut groups, &mut keys) {
                    _ if !stays => total -= 1,
                    (Some(groups), _) => groups.add(&row, budget)?,
                    (_, Some(keys)) => budget.hold(keys.push(&row.key))?,
                    (None, None) => {
                        row.fields
                            .retain(|(name, _)| needed.as_ref().is_none_or(|needed| needed.contains(&name)));
                        budget.hold(row.bytes())?;
                        rows.push(row);
                    }
                }
                if rows.len() / 2 > most { trim(&mut rows) } else { Ok(()) }
            },
        )?;
        trim(&mut rows)?;
        rows.extend(keys.map(KeyList::into_row));
        Ok(Merged { total, rows: groups.map_or(rows, Groups::into_partial) })
    }
}
