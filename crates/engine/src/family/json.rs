//! The JSON commands of RedisJSON, and the helpers that they share.
//!
//! Every command takes a path. A `$` path gets an array reply, with one element per selected value. A legacy path gets
//! the reply for a single value: the first one selected by a read, or the last one changed by a write.

pub(crate) mod array;
pub(crate) mod change;
pub(crate) mod get;
pub(crate) mod length;
pub(crate) mod number;
pub(crate) mod set;

use std::{borrow::Cow, ops::Deref};

use meridian_command::{ReplyError, ReplyWriter, number::parse_i64};

use crate::{
    budget::Meter,
    family::Outcome,
    keyspace::{Key, Reader, Writer},
    value::{
        Amount,
        json::{Document, Json, Location, parse, path::Path},
    },
};

/// Validates that an argument is UTF-8.
fn text(text: &[u8]) -> Result<&str, ReplyError> {
    std::str::from_utf8(text).map_err(|_| ReplyError::JSON_NOT_UTF8)
}

/// Parses a path argument.
fn path(meter: &Meter, text: &[u8]) -> Result<Path, ReplyError> {
    Ok(Path::read(self::text(text)?.as_bytes(), meter)?)
}

/// Parses an optional path argument. The default is the root, as a legacy path.
fn path_or_root(meter: &Meter, text: Option<&[u8]>) -> Result<Path, ReplyError> {
    text.map_or_else(|| Ok(Path::root()), |text| path(meter, text))
}

/// Parses a JSON argument. Syntax errors have no error code prefix.
fn value(text: &[u8]) -> Result<Json, ReplyError> {
    parse(self::text(text)?.as_bytes()).map_err(ReplyError::from_text)
}

/// Parses a JSON argument. Syntax errors have the prefix `ERR`.
fn operand(text: &[u8]) -> Result<Json, ReplyError> {
    parse(self::text(text)?.as_bytes()).map_err(|fault| ReplyError::from_text(format!("ERR {fault}")))
}

fn integer(text: &[u8]) -> Result<i64, ReplyError> {
    parse_i64(text).ok_or(ReplyError::JSON_NOT_AN_INTEGER)
}

/// Replaces the WRONGTYPE error with RedisJSON's wording of it.
fn other_type(error: ReplyError) -> ReplyError {
    if error == ReplyError::WRONG_TYPE { ReplyError::JSON_WRONG_TYPE } else { error }
}

/// Looks up the document stored at a key.
fn document<'w>(writer: &'w mut Writer<'_>, key: Key<'_>) -> Result<Option<&'w Document>, ReplyError> {
    writer.collection::<Document>(key).map_err(other_type)
}

/// The values that a path selects.
fn select<'d>(
    meter: &'d Meter,
    document: &'d Document,
    path: &Path,
) -> Result<Vec<Cow<'d, Json>>, ReplyError> {
    path.values(document.root(), meter)
}

/// The result of evaluating a path for a read command.
enum PathMatches<'d> {
    NoKey,
    /// The first value that a legacy path selects, if any.
    First(Option<Cow<'d, Json>>),
    All(Vec<Cow<'d, Json>>),
}

impl PathMatches<'_> {
    fn values(&self) -> impl Iterator<Item = &Json> {
        let values = match self {
            PathMatches::NoKey => &[],
            PathMatches::First(first) => first.as_slice(),
            PathMatches::All(all) => &all[..],
        };
        values.iter().map(Cow::as_ref)
    }
}

fn find<'a>(reader: &Reader<'a>, key: &[u8], path: &Path) -> Result<PathMatches<'a>, ReplyError> {
    let document = reader.collection::<Document>(key).map_err(other_type)?;
    let Some(document) = document else { return Ok(PathMatches::NoKey) };
    let values = select(reader.meter(), document, path)?;
    Ok(if path.has_dot_syntax() {
        PathMatches::First(values.first().cloned())
    } else {
        PathMatches::All(values)
    })
}

/// Whether a path selects any value that satisfies `kind`. Fails if the key does not exist.
fn selects(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    path: &Path,
    kind: impl Fn(&Json) -> bool,
) -> Result<bool, ReplyError> {
    let meter = writer.meter();
    let document = document(writer, key)?.ok_or(ReplyError::JSON_NO_KEY)?;
    Ok(select(meter, document, path)?.iter().any(|value| kind(value)))
}

/// Returns the locations of the values that a path selects. Fails if the key does not exist.
fn locations(writer: &mut Writer<'_>, key: Key<'_>, path: &Path) -> Result<Vec<Location>, ReplyError> {
    let meter = writer.meter();
    let document = document(writer, key)?.ok_or(ReplyError::JSON_NO_KEY)?;
    path.locations(document.root(), meter)
}

/// Charges for traversing each of these values. Computing the price takes the same traversal, so this stops as soon as
/// the budget is exceeded.
fn pay_walks(meter: &Meter, mut values: impl Iterator<Item: Deref<Target = Json>>) -> Outcome {
    if meter.is_enforced() { values.try_for_each(|value| meter.spend(2 * value.weight())) } else { Ok(()) }
}

/// Charges for the copies of a value that are inserted into a document.
fn pay_copies(meter: &Meter, value: &Json, copies: usize) -> Outcome {
    let Amount { elements, bytes } = value.amount();
    // The text of the first copy was already charged as part of the arguments.
    meter.grow(bytes.saturating_mul(copies).saturating_sub(bytes - elements * size_of::<u128>()))?;
    meter.spend(elements.saturating_mul(copies).saturating_mul(4))
}

/// Applies `change` to every value that a path selects. It goes in reverse order (children before parents, later array
/// elements first), so that no change shifts a location that is still to be visited.
///
/// `check` runs on all values first, and can reject the command before anything changes. `change` returns the result
/// for one value, or `None` for a value of the wrong type.
fn change_each<R>(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    path: &Path,
    check: impl Fn(&Json, &Location) -> Outcome,
    mut change: impl FnMut(&mut Document, &Location) -> Option<R>,
) -> Result<Vec<Option<R>>, ReplyError> {
    let locations = locations(writer, key, path)?;
    let document = document(writer, key)?.ok_or(ReplyError::JSON_NO_KEY)?;
    for location in &locations {
        if let Some(value) = document.root().at(location) {
            check(&value, location)?;
        }
    }
    let changed = writer.change_if::<Document, _>(key, |document, _| {
        let mut answers: Vec<Option<R>> =
            locations.iter().rev().map(|location| change(document, location)).collect();
        answers.reverse();
        let any = answers.iter().any(Option::is_some);
        (answers, any)
    })?;
    changed.ok_or(ReplyError::JSON_NO_KEY)
}

/// Replies with the results of a change. A `$` path gets all results. A legacy path gets the last one, or an error if
/// nothing was changed.
fn reply_with_changes<R>(
    answers: Vec<Option<R>>,
    path: &Path,
    quoted: &str,
    nothing: &str,
    reply: &mut ReplyWriter<'_>,
    mut write: impl FnMut(&mut ReplyWriter<'_>, R),
) -> Outcome {
    if path.has_dot_syntax() {
        let last = answers.into_iter().flatten().next_back();
        write(reply, last.ok_or_else(|| ReplyError::json_no_path_or(quoted, nothing))?);
        return Ok(());
    }
    reply.array(answers.len());
    for answer in answers {
        match answer {
            Some(answer) => write(reply, answer),
            None => reply.null(),
        }
    }
    Ok(())
}
