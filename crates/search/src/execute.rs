//! Runs a request on one shard: chooses its documents, and turns them into rows.

mod layout;

use std::cmp::Ordering;

use meridian_command::{
    ReplyError,
    search::{Column, Datum},
};

use crate::{
    Budget, Index, Request, Row, SearchError, Value,
    aggregate::{Groups, Step},
    evaluate::Evaluator,
    index::Structure,
    query::Query,
    request::Page,
    schema::Metric,
};
use layout::Layout;

/// Documents are ranked in batches of at least so many, so that memory follows the size of the result.
const BATCH: usize = 4096;
/// [`Index::some_keys`] stops at so many keys or bytes.
const LISTED_MAX: (usize, usize) = (2000, 256 << 10);

/// Takes the position of a key among those fetched, and its columns.
pub type Receiver<'r> = &'r mut dyn FnMut(usize, Vec<Datum>) -> Result<(), SearchError>;

/// The keys behind an index, as of the moment at which it has caught up.
pub trait Source {
    /// Passes the columns of each key to `each`. If `is_use`, that counts as an access for eviction.
    ///
    /// # Errors
    /// [`SearchError::Stale`] if a key has changed since.
    fn fetch(
        &self,
        keys: &[&[u8]],
        columns: Vec<Column>,
        is_use: bool,
        budget: &Budget<'_>,
        each: Receiver<'_>,
    ) -> Result<(), SearchError>;
}

/// A chosen document, before its fields are loaded.
#[derive(Debug, Default)]
struct Hit {
    id: u32,
    score: f64,
    distance: f64,
    sort_key: Value,
}

/// The order in which a shard chooses documents. Ties are ordered by key.
#[derive(Clone, Copy)]
enum Order<'l> {
    Key,
    Score,
    Field { layout: &'l Layout<'l>, is_descending: bool },
}

impl Index {
    /// This shard's part of a result: the number of matches and some rows, for each query of the request.
    ///
    /// # Errors
    /// If the request does not fit the schema or the budget, or a document has changed.
    pub fn execute(
        &self,
        request: &Request<'_>,
        source: &dyn Source,
        budget: &Budget<'_>,
    ) -> Result<Value, SearchError> {
        let run = |query| {
            let mut evaluator = Evaluator::new(self, request, source, budget);
            let (mut total, hits) = evaluator.choose(query)?;
            let rows = evaluator.rows(hits, &mut total)?;
            Ok(std::iter::once(total.into()).chain(rows.into_iter().map(Row::into_value)).collect::<Value>())
        };
        request.queries.iter().map(run).collect()
    }

    /// The tags of a field.
    ///
    /// # Errors
    /// If it is no tag field, or they exceed the budget.
    pub fn tag_values(&self, field: &[u8], budget: &Budget<'_>) -> Result<Value, SearchError> {
        let at = self.schema.position(field).ok_or(ReplyError::new("No such field"))?;
        let Structure::Tags(dictionary) = &self.fields[at].structure else {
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
    pub(crate) fn fetch(
        &self,
        ids: &[u32],
        columns: Vec<Column>,
        is_use: bool,
        each: Receiver<'_>,
    ) -> Result<(), SearchError> {
        if columns.is_empty() || ids.is_empty() {
            return (0..ids.len()).try_for_each(|at| each(at, Vec::new()));
        }
        let keys: Vec<&[u8]> = ids.iter().map(|id| self.index.key(*id)).collect();
        self.source.fetch(&keys, columns, is_use, self.budget, each)
    }

    /// The number of matches, and those that the result may need.
    fn choose(&mut self, query: &Query) -> Result<(usize, Vec<Hit>), SearchError> {
        let Evaluator { index, request, budget, .. } = *self;
        let matches = self.filter(&query.filter)?;
        let nearest = query
            .nearest
            .as_ref()
            .map(|(count, probe)| self.nearest(*count, probe, &matches.ids))
            .transpose()?;
        let sort_by = request.page.as_ref().and_then(|page| page.sort_by.as_ref());
        let layout = sort_by.map(|name| Layout::of_sort_key(self, name)).transpose()?;
        let (order, count) = match (&request.page, &request.hybrid, request.local_steps()) {
            (Some(Page { offset, count, is_descending, .. }), ..) => {
                let by_field =
                    layout.as_ref().map(|layout| Order::Field { layout, is_descending: *is_descending });
                (by_field.unwrap_or(Order::Score), offset + count)
            }
            (_, Some(hybrid), _) => (Order::Score, hybrid.window),
            (.., [Step::Limit(offset, count)]) => (Order::Key, offset.saturating_add(*count)),
            _ => (Order::Key, usize::MAX),
        };
        let is_scored = request.with_scores || matches!(order, Order::Score) && nearest.is_none();
        let hit = |id, distance: f32| {
            let score = if is_scored { request.scorer.score(&matches, id, index, budget)? } else { 0.0 };
            Ok(Hit { id, score, distance: distance.into(), sort_key: Value::Null })
        };
        let Some((nearest, (_, probe))) = nearest.zip(query.nearest.as_ref()) else {
            let total = matches.ids.len() as usize;
            let ranked = if count == 0 { 0 } else { total };
            budget.expect(3 * ranked)?;
            return Ok((
                total,
                self.best(matches.ids.iter().take(ranked).map(|id| hit(id, 0.0)), order, count)?,
            ));
        };
        let mut hits =
            nearest.into_iter().map(|(id, distance)| hit(id, distance)).collect::<Result<Vec<_>, _>>()?;
        self.load_sort_keys(&mut hits, order)?;
        if request.hybrid.is_some() {
            let is_euclidean = self.vectors(probe)?.1.options.metric == Metric::L2;
            for hit in &mut hits {
                hit.score = if is_euclidean { 1.0 / (1.0 + hit.distance) } else { 1.0 - hit.distance / 2.0 };
            }
        }
        Ok((hits.len(), hits))
    }

    fn load_sort_keys(&self, hits: &mut [Hit], order: Order<'_>) -> Result<(), SearchError> {
        let Order::Field { layout, .. } = order else {
            return self.budget.hold(hits.len() * 2 * size_of::<Value>());
        };
        let ids: Vec<u32> = hits.iter().map(|hit| hit.id).collect();
        self.fetch(&ids, layout.columns.clone(), false, &mut |at, values| {
            hits[at].sort_key = layout.only(&hits[at], values);
            self.budget.hold(size_of::<Value>() + hits[at].sort_key.bytes())
        })
    }

    /// The first `count` hits, in order.
    fn best(
        &self,
        mut hits: impl Iterator<Item = Result<Hit, SearchError>>,
        order: Order<'_>,
        count: usize,
    ) -> Result<Vec<Hit>, SearchError> {
        let compare = |one: &Hit, other: &Hit| {
            let first = match order {
                Order::Key => Ordering::Equal,
                Order::Score => other.score.total_cmp(&one.score),
                Order::Field { is_descending, .. } => one.sort_key.order(&other.sort_key, is_descending),
            };
            first.then_with(|| self.index.key(one.id).cmp(self.index.key(other.id)))
        };
        let mut best = Vec::new();
        loop {
            let kept = best.len();
            hits.by_ref().take(BATCH.max(kept)).try_for_each(|hit| hit.map(|hit| best.push(hit)))?;
            if best.len() == kept {
                break;
            }
            self.load_sort_keys(&mut best[kept..], order)?;
            if best.len() > count {
                self.budget.sort(best.len(), 0)?;
                best.select_nth_unstable_by(count, compare);
                self.budget
                    .release(best.drain(count..).map(|hit| size_of::<Value>() + hit.sort_key.bytes()).sum());
            }
        }
        self.budget.sort(best.len(), count)?;
        best.sort_unstable_by(compare);
        Ok(best)
    }

    /// Loads the hits, and runs the [local steps](Request::local_steps) on them. A filter lowers `total`.
    fn rows(&self, mut hits: Vec<Hit>, total: &mut usize) -> Result<Vec<Row>, SearchError> {
        let Evaluator { request, budget, .. } = *self;
        let layout = Layout::of_rows(self)?;
        let steps = request.local_steps();
        let mut groups =
            if let [.., Step::Group(grouping)] = steps { Some(Groups::of_shard(grouping)) } else { None };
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
        let ids: Vec<u32> = hits.iter().map(|hit| hit.id).collect();
        self.fetch(&ids, layout.columns.clone(), request.page.is_some(), &mut |at, values| {
            let mut row = layout.row(std::mem::take(&mut hits[at]), values, budget)?;
            budget.hold(row.bytes())?;
            let stays = steps.iter().try_fold(true, |stays, step| {
                if stays { step.transform(&mut row, budget) } else { Ok(false) }
            })?;
            *total -= usize::from(!stays);
            match &mut groups {
                _ if !stays => budget.release(row.bytes()),
                Some(groups) => groups.add(&row, budget).map(|()| budget.release(row.bytes()))?,
                None => rows.push(row),
            }
            if rows.len() / 2 > most { trim(&mut rows) } else { Ok(()) }
        })?;
        trim(&mut rows)?;
        Ok(groups.map_or(rows, Groups::into_partial))
    }
}
