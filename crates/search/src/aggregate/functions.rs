//! The functions of expressions. Those of a missing value give null.

use bytes::Bytes;
use meridian_command::ReplyError;

use super::expression::truth;
use crate::{
    Budget, SearchError, Value,
    text::folded,
    words::{keyword, quoted, refusal, unsupported},
};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Function {
    Numeric(fn(f64) -> f64),
    /// Takes the first argument as text, and the others.
    Textual(fn(Bytes, &[Value]) -> Option<Value>),
    Exists,
    Case,
    Format,
    Split,
}

impl Function {
    /// The function with this name, if it takes `count` arguments.
    pub(super) fn named(name: &[u8], count: usize) -> Result<Function, ReplyError> {
        use Function::{Numeric, Textual};
        let (function, counts) = match keyword(name).as_str() {
            "ABS" => (Numeric(f64::abs), 1..=1),
            "CEIL" => (Numeric(f64::ceil), 1..=1),
            "FLOOR" => (Numeric(f64::floor), 1..=1),
            "EXP" => (Numeric(f64::exp), 1..=1),
            "LOG" => (Numeric(f64::ln), 1..=1),
            "LOG2" => (Numeric(f64::log2), 1..=1),
            "SQRT" => (Numeric(f64::sqrt), 1..=1),
            "TO_NUMBER" => (Numeric(|number| number), 1..=1),
            "TO_STR" => (Textual(|text, _| Some(Value::Text(text))), 1..=1),
            "LOWER" => (Textual(|text, _| Some(Value::Text(folded(&text).into()))), 1..=1),
            "UPPER" => (Textual(upper), 1..=1),
            "STRLEN" => (Textual(|text, _| Some(text.len().into())), 1..=1),
            "STARTSWITH" => (Textual(|text, rest| Some(truth(text.starts_with(&rest[0].text()?)))), 2..=2),
            "CONTAINS" => (
                Textual(|text, rest| Some(memchr::memmem::find_iter(&text, &rest[0].text()?).count().into())),
                2..=2,
            ),
            "SUBSTR" => (Textual(substring), 3..=3),
            "EXISTS" => (Function::Exists, 1..=1),
            "CASE" => (Function::Case, 3..=3),
            "FORMAT" => (Function::Format, 1..=usize::MAX),
            "SPLIT" => (Function::Split, 1..=3),
            _ => return Err(unsupported(&format!("The function {}", quoted(name)))),
        };
        if counts.contains(&count) {
            Ok(function)
        } else {
            Err(refusal!("Invalid arguments for function '{}'", quoted(name)))
        }
    }

    pub(super) fn call(self, arguments: &[Value], budget: &Budget<'_>) -> Result<Value, SearchError> {
        let first = &arguments[0];
        let rest = &arguments[1..];
        Ok(match (self, first) {
            (Function::Exists, _) => truth(*first != Value::Null),
            (Function::Case, _) | (_, Value::Null) => Value::Null,
            (Function::Numeric(compute), _) => Value::Number(first.number().map_or(f64::NAN, compute)),
            (Function::Textual(compute), _) => {
                first.text().and_then(|text| compute(text, rest)).unwrap_or_default()
            }
            (Function::Format, _) => format(&first.text().unwrap_or_default(), rest)?,
            (Function::Split, _) => split(&first.text().unwrap_or_default(), rest, budget)?,
        })
    }
}

fn upper(text: Bytes, _: &[Value]) -> Option<Value> {
    Some(Value::Text(
        str::from_utf8(&text)
            .map_or_else(|_| text.to_ascii_uppercase().into(), |text| text.to_uppercase().into()),
    ))
}

/// A negative offset counts from the end, and a negative count leaves out so many bytes there.
fn substring(text: Bytes, rest: &[Value]) -> Option<Value> {
    let within = |number: f64, length: usize| {
        ((if number < 0.0 { number + length as f64 } else { number }) as usize).min(length)
    };
    let tail = &text[within(rest[0].number()?, text.len())..];
    Some(tail[..within(rest[1].number()?, tail.len())].into())
}

fn format(pattern: &[u8], arguments: &[Value]) -> Result<Value, ReplyError> {
    let mut text = Vec::new();
    let mut arguments = arguments.iter();
    let mut bytes = pattern.iter();
    while let Some(byte) = bytes.next() {
        match (*byte == b'%').then(|| bytes.next()) {
            None | Some(Some(b'%')) => text.push(*byte),
            Some(Some(b's')) => {
                let argument = arguments.next().ok_or(ReplyError::new("Not enough arguments for format"))?;
                text.extend_from_slice(argument.text().as_deref().unwrap_or(b"(null)"));
            }
            Some(_) => return Err(ReplyError::new("Unknown format specifier passed")),
        }
    }
    Ok(Value::Text(text.into()))
}

/// The further arguments are the separating bytes, and those to strip from each part.
fn split(text: &[u8], rest: &[Value], budget: &Budget<'_>) -> Result<Value, SearchError> {
    let [separates, strips] = [(0, b","), (1, b" ")].map(|(at, default)| {
        let mut is_listed = [false; 256];
        let listed = rest.get(at).and_then(Value::text);
        listed.as_deref().unwrap_or(default).iter().for_each(|byte| is_listed[usize::from(*byte)] = true);
        move |byte: &u8| is_listed[usize::from(*byte)]
    });
    budget.borrow(text.len() + text.split(separates).count() * size_of::<Value>())?;
    let stays = |byte: &u8| !strips(byte);
    let stripped =
        |part: &[u8]| Some(Value::from(&part[part.iter().position(stays)?..=part.iter().rposition(stays)?]));
    Ok(text.split(separates).filter_map(stripped).collect())
}
