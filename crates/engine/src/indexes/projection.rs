//! Copies parts of hashes and JSON documents for an index or a query.

use std::borrow::Cow;

use meridian_command::{
    ReplyError,
    search::{Column, ColumnForm, Datum, DocumentType},
};

use crate::{
    budget::{Meter, cost::pay_json_texts},
    keyspace::StoredKey,
    value::{
        Hash,
        json::{Document, Json, Layout, path::Path},
    },
};

/// Copying so many bytes is a unit of work.
const BYTES_PER_UNIT: usize = 32;

/// The limit of the work to parse the paths of a schema or a query. It also bounds the memory of their regular expressions.
const PARSE_WORK_MAX: u64 = 2_000_000;

fn parse_meter() -> Meter {
    super::view::meter(PARSE_WORK_MAX, usize::MAX)
}

/// The units of work to parse JSON paths.
///
/// # Errors
/// If those exceed the limit.
fn price_json_paths<'p>(paths: impl Iterator<Item = &'p [u8]>) -> Result<u64, ReplyError> {
    let meter = parse_meter();
    // The first byte must not make a path pass for a value, which has no regular expressions.
    let paths: Vec<Vec<u8>> = paths.map(|path| [b"$", path].concat()).collect();
    let paid = pay_json_texts(&meter, paths.iter().map(Vec::as_slice));
    paid.map(|()| meter.work()).map_err(|_| ReplyError::new("ERR The JSON paths are too complex"))
}

/// # Errors
/// If a text is no JSON path, or they are too complex together.
pub fn check_json_paths(paths: &[&[u8]]) -> Result<(), ReplyError> {
    price_json_paths(paths.iter().copied())?;
    let meter = parse_meter();
    for path in paths {
        if Path::read_if_valid(path, &meter)?.is_none() {
            return Err(ReplyError::from_bytes([b"Invalid JSONPath '", *path, b"'"].concat()));
        }
    }
    Ok(())
}

/// Columns with their parsed paths. A malformed path matches nothing.
#[derive(Debug)]
pub struct Projection {
    document_type: DocumentType,
    columns: Vec<(Column, Option<Path>)>,
}

/// The limits of one document's copy.
struct Allowance<'m> {
    meter: &'m Meter,
    bytes: usize,
}

impl Allowance<'_> {
    fn take(&mut self, bytes: usize) -> Result<(), ReplyError> {
        self.bytes =
            self.bytes.checked_sub(size_of::<Datum>() + bytes).ok_or_else(|| self.meter.out_of_memory())?;
        self.meter.spend(2 + bytes / BYTES_PER_UNIT)
    }

    fn text(&mut self, text: &[u8]) -> Result<Datum, ReplyError> {
        self.take(text.len()).map(|()| Datum::Text(text.to_vec()))
    }

    fn value(&mut self, value: &Json) -> Result<Datum, ReplyError> {
        self.take(0)?;
        Ok(match value {
            Json::Null => Datum::Null,
            Json::Bool(value) => Datum::Bool(*value),
            Json::Int(number) => Datum::Integer((*number).into()),
            Json::BigInt(number) => Datum::Integer((*number).into()),
            Json::Float(number) => Datum::Float(*number),
            Json::Text(text) => self.text(text.as_bytes())?,
            Json::Object(_) => Datum::Object,
            Json::Array(elements) => {
                self.take(elements.len() * size_of::<f64>())?;
                match elements.numbers() {
                    Some(numbers) if !numbers.is_empty() => Datum::Numbers(numbers),
                    _ => Datum::List(elements.iter().map(|one| self.value(&one)).collect::<Result<_, _>>()?),
                }
            }
        })
    }

    fn serialize(&mut self, value: &Json, out: &mut Vec<u8>) -> Result<(), ReplyError> {
        let start = out.len();
        value.write(out, &Layout { bytes_max: start.saturating_add(self.bytes), ..Layout::default() }, 0);
        self.meter.spend((out.len() - start) / 4)?;
        self.take(out.len() - start)
    }

    fn matches(&mut self, found: &[Cow<'_, Json>], form: ColumnForm) -> Result<Datum, ReplyError> {
        let mut text = Vec::new();
        match (form, found) {
            (_, []) | (ColumnForm::Fields, _) => return Ok(Datum::Missing),
            (ColumnForm::Values, _) => {
                return found.iter().map(|one| self.value(one)).collect::<Result<_, _>>().map(Datum::List);
            }
            (ColumnForm::First, [Cow::Borrowed(first @ (Json::Array(_) | Json::Object(_))), ..]) => {
                self.serialize(first, &mut text)?
            }
            (ColumnForm::First, [first, ..]) => return self.value(first),
            (ColumnForm::Serialized, _) => {
                for value in found {
                    text.push(if text.is_empty() { b'[' } else { b',' });
                    self.serialize(value, &mut text)?;
                }
                text.push(b']');
            }
        }
        Ok(Datum::Text(text))
    }

    fn field(&mut self, hash: &Hash, column: &Column, at_ms: u64) -> Result<Datum, ReplyError> {
        if column.form != ColumnForm::Fields {
            self.meter.spend(5 + column.path.len() / BYTES_PER_UNIT)?;
            return hash.get(&column.path, at_ms).map_or(Ok(Datum::Missing), |field| self.text(&field.value));
        }
        let texts = hash.fields(at_ms).flat_map(|field| [field.name, field.value]);
        texts.map(|text| self.text(&text)).collect::<Result<_, _>>().map(Datum::List)
    }
}

impl Projection {
    /// `pay` takes the units of work of parsing, before that begins.
    ///
    /// # Errors
    /// If the paths are too complex, or `pay` fails.
    pub fn new<E: From<ReplyError>>(
        document_type: DocumentType,
        columns: Vec<Column>,
        pay: impl FnOnce(u64) -> Result<(), E>,
    ) -> Result<Projection, E> {
        if document_type == DocumentType::Json {
            pay(price_json_paths(columns.iter().map(|column| &column.path[..]))?)?;
        }
        let parsed = |column: Column| {
            let path = if document_type == DocumentType::Json {
                Path::read_if_valid(&column.path, &parse_meter())?
            } else {
                None
            };
            Ok((column, path))
        };
        let columns = columns.into_iter().map(parsed).collect::<Result<_, ReplyError>>()?;
        Ok(Projection { document_type, columns })
    }

    /// Copies the columns as of `at_ms`, within the limits of `meter`. `None` for a key of another type.
    pub(super) fn copy(
        &self,
        record: &StoredKey,
        at_ms: u64,
        meter: &Meter,
    ) -> Option<Result<Vec<Datum>, ReplyError>> {
        let mut allowance = Allowance { meter, bytes: meter.limits().memory };
        let columns = self.columns.iter();
        Some(match self.document_type {
            DocumentType::Hash => {
                let hash = record.collection::<Hash>()?;
                columns.map(|(column, _)| allowance.field(&hash, column, at_ms)).collect()
            }
            DocumentType::Json => {
                let document = record.collection::<Document>()?;
                let copy = |(column, path): &(Column, Option<Path>)| match path {
                    Some(path) => allowance.matches(&path.values(document.root(), meter)?, column.form),
                    None => Ok(Datum::Missing),
                };
                columns.map(copy).collect()
            }
        })
    }
}
