//! Decides where each field of a row comes from: the query, the index or the key.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use meridian_command::search::{Column, ColumnForm, Datum, DocumentType};

use super::Hit;
use crate::{
    Budget, Index, Row, SearchError, Value,
    aggregate::{inputs, not_loaded},
    evaluate::Evaluator,
    index::{FieldIndex, SortValues},
    request::{KEY, SCORE},
    schema::FieldKind,
};

enum Origin {
    Key,
    Score,
    Distance(Arc<BTreeMap<u32, f32>>),
    Index(SortValues),
    /// The next column.
    Stored,
    /// The next column, which has all fields of a hash.
    Hash,
}

impl Origin {
    fn value(&self, key: &[u8], hit: &Hit, columns: &mut impl Iterator<Item = Datum>) -> Option<Value> {
        match self {
            Origin::Key => Some(key.into()),
            Origin::Score => Some(Value::Number(hit.score)),
            Origin::Distance(distances) => {
                distances.get(&hit.id).map(|distance| Value::Number((*distance).into()))
            }
            Origin::Index(values) => values.of(hit.id),
            Origin::Stored | Origin::Hash => Value::stored(columns.next()?),
        }
    }
}

pub(super) struct Layout {
    fields: Vec<(Bytes, Origin)>,
    pub(super) columns: Vec<Column>,
}

impl Layout {
    /// The distances that the query yields.
    fn of_distances(evaluator: &Evaluator<'_>, is_wanted: impl Fn(&Bytes) -> bool) -> Layout {
        let wanted = evaluator.distances.iter().filter(|(name, _)| is_wanted(name));
        let fields =
            wanted.map(|(name, distances)| (name.clone(), Origin::Distance(Arc::clone(distances)))).collect();
        Layout { fields, columns: Vec::new() }
    }

    pub(super) fn of_sort_key(evaluator: &Evaluator<'_>, name: &Bytes) -> Result<Layout, SearchError> {
        let mut layout = Layout::of_distances(evaluator, |other| other == name);
        if layout.has(name) || layout.add_implied(evaluator.index, name, false)? {
            Ok(layout)
        } else {
            Err(not_loaded(name).into())
        }
    }

    pub(super) fn of_rows(evaluator: &Evaluator<'_>) -> Result<Layout, SearchError> {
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
        let sort_by = if request.loads_all {
            request.page.as_ref().and_then(|page| page.sort_by.as_ref())
        } else {
            None
        };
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
                (Some((_, distances)), _) => Origin::Distance(Arc::clone(distances)),
                (_, Some((at, field))) if is_input && matches!(field.kind, FieldKind::Numeric) => {
                    Origin::Index(evaluator.index.field(at)?.sort_values())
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
            if !(layout.has(name)
                || is_fused(name)
                || layout.add_implied(evaluator.index, name, is_loaded)?
                || is_loaded)
            {
                return Err(not_loaded(name).into());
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

    fn stored(&mut self, path: &[u8], form: ColumnForm) -> Origin {
        self.columns.push(Column { path: path.to_vec(), form });
        if form == ColumnForm::Fields { Origin::Hash } else { Origin::Stored }
    }

    /// Adds a field that needs no `LOAD`. Returns whether it is one. If it `is_loaded` all the same, a text keeps its case.
    fn add_implied(&mut self, index: &Index, name: &Bytes, is_loaded: bool) -> Result<bool, SearchError> {
        let origin = match index.schema.position(name).map(|at| (at, &index.schema.fields[at])) {
            Some((at, field))
                if field.kind == FieldKind::Numeric || !is_loaded && FieldIndex::keeps_values(field) =>
            {
                Origin::Index(index.field(at)?.sort_values())
            }
            Some((_, field)) => self.stored(&field.path, ColumnForm::First),
            None if *name == KEY => Origin::Key,
            None => return Ok(false),
        };
        self.fields.push((name.clone(), origin));
        Ok(true)
    }

    /// The value of a [sort key](Layout::of_sort_key).
    pub(super) fn only(&self, key: &[u8], hit: &Hit, columns: Vec<Datum>) -> Value {
        self.fields[0].1.value(key, hit, &mut columns.into_iter()).unwrap_or_default()
    }

    pub(super) fn row(
        &self,
        key: &[u8],
        hit: Hit,
        columns: Vec<Datum>,
        budget: &Budget<'_>,
    ) -> Result<Row, SearchError> {
        let mut columns = columns.into_iter();
        let mut fields = Vec::with_capacity(self.fields.len());
        for (name, origin) in &self.fields {
            if !matches!(origin, Origin::Hash) {
                fields.extend(origin.value(key, &hit, &mut columns).map(|value| (name.clone(), value)));
            } else if let Some(Datum::List(texts)) = columns.next() {
                let known = fields.len();
                let mut texts = texts.into_iter().filter_map(Value::stored);
                while let Some((Value::Text(name), value)) = texts.next().zip(texts.next()) {
                    budget.tick()?;
                    if fields[..known].iter().all(|(own, _)| *own != name) {
                        fields.push((name, value));
                    }
                }
            }
        }
        let Hit { score, distance, sort_key, .. } = hit;
        Ok(Row { key: Bytes::copy_from_slice(key), score, distance, sort_key, fields })
    }
}
