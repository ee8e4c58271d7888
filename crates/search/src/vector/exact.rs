//! Decodes vectors, and measures their distances in a fixed order, so that every CPU gives the same digits.

use half::{bf16, f16};
use meridian_command::{ReplyError, search::Datum};

use crate::{
    schema::{Element, Metric, VectorOptions},
    words::refusal,
};

const LANES: usize = 8;
/// Sums of such squares stay finite.
const SQUARED_NORM_MAX: f64 = 1e300;

/// The sum of `term` over the components of two vectors.
#[inline]
pub(super) fn sum(one: &[f64], other: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let (one, one_rest) = one.as_chunks::<LANES>();
    let (other, other_rest) = other.as_chunks::<LANES>();
    let mut sums = [0.0; LANES];
    for (one, other) in one.iter().zip(other) {
        sums = std::array::from_fn(|lane| sums[lane] + term(one[lane], other[lane]));
    }
    sums.into_iter().chain(one_rest.iter().zip(other_rest).map(|(one, other)| term(*one, *other))).sum()
}

pub(super) fn dot(one: &[f64], other: &[f64]) -> f64 {
    sum(one, other, |one, other| one * other)
}

fn is_zero(vector: &[f64]) -> bool {
    vector.iter().all(|component| *component == 0.0)
}

/// The distance of a query from a stored vector, rounded as replies show it. A zero query is orthogonal to all.
pub(crate) fn distance(metric: Metric, one: &[f64], other: &[f64]) -> f32 {
    let squared = || sum(one, other, |one, other| (one - other) * (one - other));
    (match metric {
        Metric::L2 => squared(),
        Metric::Cosine if is_zero(one) => 1.0,
        // Unlike one minus the product, this is exactly 0 for equal vectors.
        Metric::Cosine => squared() / 2.0,
        Metric::InnerProduct => 1.0 - dot(one, other),
    }) as f32
}

impl Element {
    fn bytes(self) -> usize {
        match self {
            Element::Float64 => 8,
            Element::Float32 => 4,
            Element::Float16 | Element::BrainFloat16 => 2,
            Element::Int8 | Element::Uint8 => 1,
        }
    }

    fn decode(self, blob: &[u8]) -> Vec<f64> {
        fn all<const N: usize, T: Into<f64>>(blob: &[u8], one: impl Fn([u8; N]) -> T) -> Vec<f64> {
            blob.as_chunks().0.iter().map(|bytes| one(*bytes).into()).collect()
        }
        match self {
            Element::Float64 => all(blob, f64::from_le_bytes),
            Element::Float32 => all(blob, f32::from_le_bytes),
            Element::Float16 => all(blob, f16::from_le_bytes),
            Element::BrainFloat16 => all(blob, bf16::from_le_bytes),
            Element::Int8 => all(blob, i8::from_le_bytes),
            Element::Uint8 => all(blob, u8::from_le_bytes),
        }
    }

    /// A JSON number as this type holds it; not finite if it does not fit.
    fn round(self, number: f64) -> f64 {
        match self {
            Element::Float64 => number,
            Element::Float32 => (number as f32).into(),
            Element::Float16 => f16::from_f64_const(number).into(),
            Element::BrainFloat16 => bf16::from_f64_const(number).into(),
            Element::Int8 if f64::from(number as i8) == number => number,
            Element::Uint8 if f64::from(number as u8) == number => number,
            Element::Int8 | Element::Uint8 => f64::NAN,
        }
    }
}

/// Checks a vector, and gives it the length 1 for the cosine.
fn checked(mut vector: Vec<f64>, options: &VectorOptions) -> Result<Vec<f64>, &'static str> {
    let squared = dot(&vector, &vector);
    if vector.len() != options.dimensions {
        return Err("The vector has the wrong length");
    } else if !(0.0..SQUARED_NORM_MAX).contains(&squared) {
        return Err("The vector has a component that is out of range or not a number");
    } else if options.metric == Metric::Cosine {
        if squared == 0.0 {
            return Err("A zero vector has no cosine distance");
        }
        let factor = squared.sqrt().recip();
        for component in vector.iter_mut() {
            *component *= factor;
        }
    }
    Ok(vector)
}

/// The vectors in a document's field.
///
/// # Errors
/// The reason why the value does not fit.
pub(crate) fn vectors_in(datum: Datum, options: &VectorOptions) -> Result<Vec<Vec<f64>>, &'static str> {
    let element = options.element;
    let array = |found| match found {
        Datum::Numbers(numbers) => {
            checked(numbers.into_iter().map(|number| element.round(number)).collect(), options)
        }
        _ => Err("The vector is no array of numbers"),
    };
    match datum {
        Datum::Text(blob) if blob.len() == options.dimensions * element.bytes() => {
            Ok(vec![checked(element.decode(&blob), options)?])
        }
        Datum::List(matches) => {
            matches.into_iter().filter(|found| *found != Datum::Null).map(array).collect()
        }
        _ => Err("The vector has the wrong length"),
    }
}

pub(crate) fn query_vector(blob: &[u8], options: &VectorOptions) -> Result<Vec<f64>, ReplyError> {
    let size = blob.len();
    let expected = options.dimensions * options.element.bytes();
    let vector = options.element.decode(blob);
    let vector = match size == expected {
        true if is_zero(&vector) => Ok(vector),
        true => checked(vector, options).map_err(str::to_owned),
        false => {
            Err(format!("query vector blob size ({size}) does not match index's expected size ({expected})."))
        }
    };
    vector.map_err(|reason| refusal!("Error parsing vector similarity query: {reason}"))
}
