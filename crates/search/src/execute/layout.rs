//! Decides where each field of a row comes from: the query, the index or the key.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_command::{
    ReplyError,
    search::{Column, ColumnForm, Datum, DocumentType},
};

use super::Hit;
use crate::{
    Budget, Index, Row, SearchError, Value,
    aggregate::{inputs, not_loaded},
    evaluate::Evaluator,
    index::FieldIndex,
    request::{KEY, SCORE},
    schema::FieldKind,
};

#[derive(Clone, Copy)]
enum Origin<'a> {
    Key,
    Score,
    Distance(&'a BTreeMap<u32, f32>),
    Index(&'a FieldIndex),
    /// The next column.
    Stored,
    /// The next column, which has all fields of a hash.
    Hash,
}

pub(super) struct Layout<'a> {
    index: &'a Index,
    fields: Vec<(Bytes, Origin<'a>)>,
    pub(super) columns: Vec<Column>,
}

impl<'a> Layout<'a> {
    /// The distances that the query yields.
    fn of_distances(evaluator: &'a Evaluator<'_>, is_wanted: impl Fn(&Bytes) -> bool) -> Layout<'a> {
        let wanted = evaluator.distances.iter().filter(|(name, _)| is_wanted(name));
        let fields = wanted.map(|(name, distances)| (name.clone(), Origin::Distance(distances))).collect();
        Layout { index: evaluator.index, fields, columns: Vec::new() }
    }

    pub(super) fn of_sort_key(evaluator: &'a Evaluator<'_>, name: &Bytes) -> Result<Layout<'a>, ReplyError> {
        let mut layout = Layout::of_distances(evaluator, |other| other == name);
        if layout.has(name) || layout.add_implied(name, false) { Ok(layout) } else { Err(not_loaded(name)) }
    }

    pub(super) fn of_rows(evaluator: &'a Evaluator<'_>) -> Result<Layout<'a>, ReplyError> {
        let request = evaluator.request;
        let is_search = request.page.is_some();
        if request.page.as_ref().is_some_and(|page| !page.has_content) {
            return Ok(Layout::of_distances(evaluator, |_| false));
        }
        let is_returned =
            |name: &Bytes| request.loads.iter().any(|load| load.name == name && load.source == name);
        let mut layout =
            Layout::of_distances(evaluator, |name| !is_search || request.loads_all || is_returned(name));
        if !is_search && request.with_scores {
            layout.fields.push((SCORE, Origin::Score));
        }
        let schema = &evaluator.index.schema;
        let is_json = schema.document_type == DocumentType::Json;
        let form =
            if is_json && request.dialect >= Some(3) { ColumnForm::Serialized } else { ColumnForm::First };
        let inputs = inputs(&request.steps)?;
        let sort_by =
            request.page.as_ref().and_then(|page| page.sort_by.as_ref()).filter(|_| request.loads_all);
        for (source, name) in sort_by
            .map(|name| (name, name))
            .into_iter()
            .chain(request.loads.iter().map(|load| (&load.source, &load.name)))
        {
            let distances = evaluator.distances.iter().find(|(own, _)| own == source);
            // Steps compute with single values.
            let is_input = inputs.contains(&name);
            let form = if is_input { ColumnForm::First } else { form };
            let origin = match (distances, schema.position(source).map(|at| (at, &schema.fields[at]))) {
                _ if layout.has(name) => continue,
                (Some((_, distances)), _) => Origin::Distance(distances),
                (_, Some((at, field))) if is_input && matches!(field.kind, FieldKind::Numeric) => {
                    Origin::Index(&evaluator.index.fields[at])
                }
                (_, Some((_, field))) => layout.stored(&field.path, form),
                _ if *source == KEY => Origin::Key,
                _ if is_json && !source.starts_with(b"$") => continue,
                _ => layout.stored(source, form),
            };
            layout.fields.push((name.clone(), origin));
        }
        let is_fused = |name: &Bytes| {
            request.hybrid.as_ref().is_some_and(|hybrid| {
                *name == SCORE || hybrid.aliases.iter().flatten().any(|alias| alias == name)
            })
        };
        for name in inputs {
            let is_loaded = request.loads_all || request.loads.iter().any(|load| load.name == name);
            if !(layout.has(name) || is_fused(name) || layout.add_implied(name, is_loaded) || is_loaded) {
                return Err(not_loaded(name));
            }
        }
        if request.loads_all {
            let origin = layout.stored(b"$", if is_json { form } else { ColumnForm::Fields });
            layout.fields.push((Bytes::from_static(b"$"), origin));
        }
        Ok(layout)
    }

    fn has(&self, name: &[u8]) -> bool {
        self.fields.iter().any(|(own, _)| own == name)
    }

    fn stored(&mut self, path: &[u8], form: ColumnForm) -> Origin<'a> {
        self.columns.push(Column { path: path.to_vec(), form });
        if form == ColumnForm::Fields { Origin::Hash } else { Origin::Stored }
    }

    /// Adds a field that needs no `LOAD`. Returns whether it is one. If it `is_loaded` all the same, a text keeps its case.
    fn add_implied(&mut self, name: &Bytes, is_loaded: bool) -> bool {
        let Index { schema, fields, .. } = self.index;
        let origin = match schema.position(name) {
            Some(at) if matches!(schema.fields[at].kind, FieldKind::Numeric) => Origin::Index(&fields[at]),
            Some(at) if !is_loaded && FieldIndex::keeps_values(&schema.fields[at]) => {
                Origin::Index(&fields[at])
            }
            Some(at) => self.stored(&schema.fields[at].path, ColumnForm::First),
            None if *name == KEY => Origin::Key,
            None => return false,
        };
        self.fields.push((name.clone(), origin));
        true
    }

    fn value(
        &self,
        origin: Origin<'_>,
        hit: &Hit,
        columns: &mut impl Iterator<Item = Datum>,
    ) -> Option<Value> {
        match origin {
            Origin::Key => Some(self.index.key(hit.id).into()),
            Origin::Score => Some(Value::Number(hit.score)),
            Origin::Distance(distances) => {
                distances.get(&hit.id).map(|distance| Value::Number((*distance).into()))
            }
            Origin::Index(field) => Some(field.sort_value(hit.id)).filter(|value| *value != Value::Null),
            Origin::Stored | Origin::Hash => Value::stored(columns.next()?),
        }
    }

    /// The value of a [sort key](Layout::of_sort_key).
    pub(super) fn only(&self, hit: &Hit, columns: Vec<Datum>) -> Value {
        self.value(self.fields[0].1, hit, &mut columns.into_iter()).unwrap_or_default()
    }

    pub(super) fn row(&self, hit: Hit, columns: Vec<Datum>, budget: &Budget<'_>) -> Result<Row, SearchError> {
        budget.spend(10 + 2 * self.fields.len())?;
        let mut columns = columns.into_iter();
        let mut fields = Vec::with_capacity(self.fields.len());
        for (name, origin) in &self.fields {
            if !matches!(origin, Origin::Hash) {
                fields.extend(self.value(*origin, &hit, &mut columns).map(|value| (name.clone(), value)));
            } else if let Some(Datum::List(texts)) = columns.next() {
                let known = fields.len();
                budget.spend(texts.len() * known / 4)?;
                let mut texts = texts.into_iter().filter_map(Value::stored);
                while let Some((Value::Text(name), value)) = texts.next().zip(texts.next()) {
                    if fields[..known].iter().all(|(own, _)| *own != name) {
                        fields.push((name, value));
                    }
                }
            }
        }
        let Hit { id, score, distance, sort_key } = hit;
        Ok(Row { key: Bytes::copy_from_slice(self.index.key(id)), score, distance, sort_key, fields })
    }
}
