//! Checks that a document's values fit their fields, before the index changes.

use std::hash::{BuildHasher, Hash, Hasher, RandomState};

use meridian_command::search::Datum;
use smallvec::SmallVec;

use super::Point;
use crate::{
    schema::{Field, FieldKind},
    vector::vectors_in,
    words::number,
};

const WRONG_TYPE: &str = "Invalid JSON type for the field";

/// The values of one field.
#[derive(Debug)]
pub(super) enum Prepared {
    Missing,
    Texts(SmallVec<Vec<u8>, 1>),
    Numbers(SmallVec<f64, 1>),
    Points(SmallVec<Point, 1>),
    Vectors(Vec<Vec<f64>>),
}

/// A keyed hash of a value, so that no client can hide a change. 0 for a missing one.
pub(super) fn fingerprint(datum: &Datum, keys: &RandomState) -> u64 {
    if *datum == Datum::Missing {
        return 0;
    }
    let mut hasher = keys.build_hasher();
    feed(datum, &mut hasher);
    hasher.finish().max(1)
}

fn feed(datum: &Datum, hasher: &mut impl Hasher) {
    std::mem::discriminant(datum).hash(hasher);
    match datum {
        Datum::Missing | Datum::Null | Datum::Object => {}
        Datum::Bool(value) => value.hash(hasher),
        Datum::Integer(number) => number.hash(hasher),
        Datum::Float(number) => number.to_bits().hash(hasher),
        Datum::Text(text) => text.hash(hasher),
        Datum::Numbers(numbers) => {
            numbers.iter().map(|number| number.to_bits()).collect::<Vec<_>>().hash(hasher)
        }
        Datum::List(list) => {
            list.len().hash(hasher);
            for datum in list.iter() {
                feed(datum, hasher);
            }
        }
    }
}

/// The value of a `SCORE_FIELD`, if it is a finite number.
pub(super) fn score(datum: Datum) -> Option<f32> {
    let score = match datum {
        Datum::Text(text) => number(&text)?,
        Datum::Integer(number) => number as f32,
        Datum::Float(number) => number as f32,
        Datum::List(matches) => score(matches.into_iter().next()?)?,
        _ => return None,
    };
    score.is_finite().then_some(score)
}

/// # Errors
/// The reason why the value does not fit.
pub(super) fn prepare(field: &Field, datum: Datum) -> Result<Prepared, &'static str> {
    let is_hash = matches!(datum, Datum::Text(_));
    let mut scalars = SmallVec::<Datum, 1>::new();
    match (datum, &field.kind) {
        (Datum::Missing, _) => return Ok(Prepared::Missing),
        (datum, FieldKind::Vector(options)) => return vectors_in(datum, options).map(Prepared::Vectors),
        (Datum::List(matches), _) => matches.into_iter().for_each(|found| match found {
            Datum::List(elements) => scalars.extend(elements),
            Datum::Numbers(numbers) => scalars.extend(numbers.into_iter().map(Datum::Float)),
            scalar => scalars.push(scalar),
        }),
        (text, _) => scalars.push(text),
    }
    let scalars = scalars.into_iter().filter(|scalar| *scalar != Datum::Null);
    let text = |scalar| match (scalar, &field.kind) {
        (Datum::Text(text), _) => Ok(text),
        (Datum::Bool(value), FieldKind::Tag { .. }) => Ok(value.to_string().into_bytes()),
        _ => Err(WRONG_TYPE),
    };
    let numeric = |scalar| match scalar {
        Datum::Text(text) if is_hash => number(text.trim_ascii_start()).ok_or("Invalid numeric value"),
        Datum::Integer(number) => Ok(number as f64),
        Datum::Float(number) => Ok(number),
        _ => Err(WRONG_TYPE),
    };
    let point = |scalar| Point::parse(&text(scalar)?).ok_or("Invalid geo string");
    match field.kind {
        FieldKind::Numeric => scalars.map(numeric).collect::<Result<_, _>>().map(Prepared::Numbers),
        FieldKind::Geo => scalars.map(point).collect::<Result<_, _>>().map(Prepared::Points),
        _ => scalars.map(text).collect::<Result<_, _>>().map(Prepared::Texts),
    }
}
