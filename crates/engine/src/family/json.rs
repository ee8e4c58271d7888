//! The JSON commands: those of RedisJSON.
//!
//! Every command takes a path. A `$` path is answered with an array, one reply per value that it selects; a legacy path
//! with the reply of one value: the first where it reads, the last that was changed where it writes.

pub(crate) mod array;
pub(crate) mod change;
pub(crate) mod get;
pub(crate) mod length;
pub(crate) mod number;
pub(crate) mod set;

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

/// An argument that must be UTF-8.
fn text(text: &[u8]) -> Result<&str, ReplyError> {
    std::str::from_utf8(text).map_err(|_| ReplyError::JSON_NOT_UTF8)
}

/// The path in an argument.
fn path(text: &[u8]) -> Result<Path, ReplyError> {
    Path::read(self::text(text)?.as_bytes()).map_err(|fault| ReplyError::from_text(fault.text()))
}

/// The path in an argument that may be missing: then it is the root, as a legacy path.
fn path_or_root(text: Option<&[u8]>) -> Result<Path, ReplyError> {
    text.map_or_else(|| Ok(Path::root()), path)
}

/// A JSON text. Faults are told without a code.
fn value(text: &[u8]) -> Result<Json, ReplyError> {
    parse(self::text(text)?.as_bytes()).map_err(ReplyError::from_text)
}

/// A JSON text, with faults told as `ERR`.
fn operand(text: &[u8]) -> Result<Json, ReplyError> {
    parse(self::text(text)?.as_bytes()).map_err(|fault| ReplyError::from_text(format!("ERR {fault}")))
}

fn integer(text: &[u8]) -> Result<i64, ReplyError> {
    parse_i64(text).ok_or(ReplyError::JSON_NOT_AN_INTEGER)
}

/// The error for a key that holds something else, in the words of RedisJSON.
fn other_type(error: ReplyError) -> ReplyError {
    if error == ReplyError::WRONG_TYPE { ReplyError::JSON_WRONG_TYPE } else { error }
}

/// The document under a key.
fn document<'w>(writer: &'w mut Writer<'_>, key: Key<'_>) -> Result<Option<&'w Document>, ReplyError> {
    writer.collection::<Document>(key).map_err(other_type)
}

/// The values that a path selects.
fn select<'d>(meter: &'d Meter, document: &'d Document, path: &Path) -> Result<Vec<&'d Json>, ReplyError> {
    path.values(document.root(), meter)
}

/// What a read finds.
enum PathMatches<'d> {
    NoKey,
    /// The first of the values, if there is one: for a legacy path.
    First(Option<&'d Json>),
    All(Vec<&'d Json>),
}

impl<'d> PathMatches<'d> {
    fn values(&self) -> impl Iterator<Item = &'d Json> {
        let values = match self {
            PathMatches::NoKey => &[],
            PathMatches::First(first) => first.as_slice(),
            PathMatches::All(all) => &all[..],
        };
        values.iter().copied()
    }
}

fn find<'a>(reader: &Reader<'a>, key: &[u8], path: &Path) -> Result<PathMatches<'a>, ReplyError> {
    let document = reader.collection::<Document>(key).map_err(other_type)?;
    let Some(document) = document else { return Ok(PathMatches::NoKey) };
    let values = select(reader.meter(), document, path)?;
    Ok(if path.is_legacy() { PathMatches::First(values.first().copied()) } else { PathMatches::All(values) })
}

/// Whether a path selects a value of some kind.
fn selects(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    path: &Path,
    kind: impl Fn(&Json) -> bool,
) -> Result<bool, ReplyError> {
    let meter = writer.meter();
    let document = document(writer, key)?.ok_or(ReplyError::JSON_NO_KEY)?;
    Ok(select(meter, document, path)?.into_iter().any(kind))
}

/// Where the values are that a path selects, in a document that has to be there.
fn locations(writer: &mut Writer<'_>, key: Key<'_>, path: &Path) -> Result<Vec<Location>, ReplyError> {
    let meter = writer.meter();
    let document = document(writer, key)?.ok_or(ReplyError::JSON_NO_KEY)?;
    path.locations(document.root(), meter)
}

/// Charges a walk over each of these values. Finding the price takes that walk too, so it stops at the first refusal.
fn pay_walks<'j>(meter: &Meter, mut values: impl Iterator<Item = &'j Json>) -> Outcome {
    if meter.is_enforced() { values.try_for_each(|value| meter.spend(2 * value.weight())) } else { Ok(()) }
}

/// Charges the copies of a value that are put into a document.
fn pay_copies(meter: &Meter, value: &Json, copies: usize) -> Outcome {
    let Amount { elements, bytes } = value.amount();
    // The text of the first copy is paid with the arguments.
    meter.grow(bytes.saturating_mul(copies).saturating_sub(bytes - elements * size_of::<u128>()))?;
    meter.spend(elements.saturating_mul(copies).saturating_mul(4))
}

/// Changes every value that a path selects: what is inside others before these, and the last of an array first. So no
/// location is moved by a change before it.
///
/// `check` refuses the whole command before anything is changed; `change` says what each change answers, nothing for a
/// value of the wrong kind.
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
            check(value, location)?;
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

/// Answers what changes answered: the last for a legacy path, which refuses to have changed nothing; else all.
fn reply_with_changes<R>(
    answers: Vec<Option<R>>,
    path: &Path,
    quoted: &str,
    nothing: &str,
    reply: &mut ReplyWriter<'_>,
    mut write: impl FnMut(&mut ReplyWriter<'_>, R),
) -> Outcome {
    if path.is_legacy() {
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
