//! The values and rows of results, and their encoding between shards and proxies.
//!
//! A value is a tag byte, then nothing, a float, or a length (u32) with so many bytes or values, all in little endian.

use std::cmp::Ordering;

use bytes::{Buf, Bytes};
use meridian_command::{ReplyWriter, number::write_digits, search::Datum};

use crate::words::number;

/// Replies show numbers with so many significant digits, unless they are integers.
const DIGITS: u8 = 12;

/// A field of a row. Numbers sort before texts, those before lists, and null last.
#[derive(Clone, Debug, Default)]
pub enum Value {
    Number(f64),
    Text(Bytes),
    List(Vec<Value>),
    #[default]
    Null,
}

impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        match (self, other) {
            (Value::Number(one), Value::Number(other)) => {
                one.partial_cmp(other).unwrap_or(one.is_nan().cmp(&other.is_nan()))
            }
            (Value::Text(one), Value::Text(other)) => one.cmp(other),
            (Value::List(one), Value::List(other)) => one.cmp(other),
            _ => self.tag().cmp(&other.tag()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

impl From<&[u8]> for Value {
    fn from(text: &[u8]) -> Value {
        Value::Text(Bytes::copy_from_slice(text))
    }
}

impl From<usize> for Value {
    fn from(count: usize) -> Value {
        Value::Number(count as f64)
    }
}

impl FromIterator<Value> for Value {
    fn from_iter<I: IntoIterator<Item = Value>>(values: I) -> Value {
        Value::List(values.into_iter().collect())
    }
}

impl Value {
    /// A document's value as text, without a loss of digits. `None` if it is missing.
    pub(crate) fn stored(datum: Datum) -> Option<Value> {
        Some(Value::Text(match datum {
            Datum::Null => return Some(Value::Null),
            Datum::Text(text) => text.into(),
            Datum::Bool(is_true) => Bytes::from_static(if is_true { b"1" } else { b"0" }),
            Datum::Integer(number) => number.to_string().into(),
            Datum::Float(number) => meridian_command::number::shortest(number).into(),
            Datum::Missing | Datum::Numbers(_) | Datum::List(_) | Datum::Object => return None,
        }))
    }

    fn tag(&self) -> u8 {
        match self {
            Value::Number(_) => 0,
            Value::Text(_) => 1,
            Value::List(_) => 2,
            Value::Null => 3,
        }
    }

    /// The order of `SORTBY`, in which null comes last in both directions.
    pub(crate) fn order(&self, other: &Value, is_descending: bool) -> Ordering {
        if is_descending && *self != Value::Null && *other != Value::Null {
            other.cmp(self)
        } else {
            self.cmp(other)
        }
    }

    /// A number, or a text that spells one.
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) => number(text),
            Value::List(_) | Value::Null => None,
        }
    }

    /// A text, or a number as replies show it.
    pub fn text(&self) -> Option<Bytes> {
        match self {
            Value::Text(text) => Some(text.clone()),
            Value::Number(number) if number.fract() == 0.0 && number.abs() < i64::MAX as f64 => {
                Some((*number as i64).to_string().into())
            }
            Value::Number(number) => {
                let mut text = Vec::new();
                write_digits(&mut text, *number, DIGITS);
                Some(text.into())
            }
            Value::List(_) | Value::Null => None,
        }
    }

    /// The elements of a list. Null has none, and any other value is its only element.
    pub fn into_list(self) -> Vec<Value> {
        match self {
            Value::List(list) => list,
            Value::Null => Vec::new(),
            value => vec![value],
        }
    }

    pub(crate) fn into_array<const N: usize>(self) -> Option<[Value; N]> {
        self.into_list().try_into().ok()
    }

    /// Its approximate size in memory.
    pub fn bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Text(text) => text.len(),
                Value::List(list) => list.iter().map(Value::bytes).sum(),
                Value::Number(_) | Value::Null => 0,
            }
    }

    pub(crate) fn write(&self, reply: &mut ReplyWriter<'_>) {
        match self {
            Value::List(list) => {
                reply.array(list.len());
                for value in list.iter() {
                    value.write(reply);
                }
            }
            Value::Text(text) => reply.bulk(text),
            _ => reply.bulk_or_null(self.text().as_deref()),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.tag());
        match self {
            Value::Number(number) => out.extend(number.to_le_bytes()),
            Value::Text(text) => {
                out.extend((text.len() as u32).to_le_bytes());
                out.extend_from_slice(text);
            }
            Value::List(list) => {
                out.extend((list.len() as u32).to_le_bytes());
                for value in list.iter() {
                    value.encode(out);
                }
            }
            Value::Null => {}
        }
    }

    /// `None` if it is malformed, or its lists nest deeper than `depth`.
    pub(crate) fn decode(input: &mut Bytes, depth: usize) -> Option<Value> {
        let length = |input: &mut Bytes| {
            Some(input.try_get_u32_le().ok()? as usize).filter(|length| *length <= input.len())
        };
        match input.try_get_u8().ok()? {
            0 => input.try_get_f64_le().ok().map(Value::Number),
            1 => length(input).map(|length| Value::Text(input.split_to(length))),
            2 if depth > 0 => (0..length(input)?).map(|_| Value::decode(input, depth - 1)).collect(),
            3 => Some(Value::Null),
            _ => None,
        }
    }
}

/// A document or a group in a result.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Row {
    /// Empty for a group.
    pub(crate) key: Bytes,
    pub(crate) score: f64,
    /// The distance of a nearest neighbour, else 0.
    pub(crate) distance: f64,
    /// The value of the `SORTBY` of `FT.SEARCH`.
    pub(crate) sort_key: Value,
    pub(crate) fields: Vec<(Bytes, Value)>,
}

impl Row {
    /// A field; null if it is missing.
    pub(crate) fn get(&self, name: &[u8]) -> &Value {
        static NULL: Value = Value::Null;
        self.fields.iter().find(|(own, _)| own == name).map_or(&NULL, |(_, value)| value)
    }

    pub(crate) fn set(&mut self, name: &Bytes, value: Value) {
        match self.fields.iter_mut().find(|(own, _)| own == name) {
            Some((_, own)) => *own = value,
            None => self.fields.push((name.clone(), value)),
        }
    }

    /// Its approximate size in memory.
    pub fn bytes(&self) -> usize {
        let fields = self.fields.iter().map(|(name, value)| size_of::<Bytes>() + name.len() + value.bytes());
        size_of::<Row>() + self.key.len() + self.sort_key.bytes() + fields.sum::<usize>()
    }

    /// Copies its texts, which may keep a shard's whole reply in memory.
    pub fn detach(&mut self) {
        let mut encoded = Vec::new();
        std::mem::take(self).into_value().encode(&mut encoded);
        *self = Value::decode(&mut encoded.into(), usize::MAX)
            .and_then(Row::from_value)
            .expect("a row decodes as it was encoded");
    }

    pub(crate) fn into_value(self) -> Value {
        let head =
            [Value::Text(self.key), Value::Number(self.score), Value::Number(self.distance), self.sort_key];
        head.into_iter()
            .chain(self.fields.into_iter().flat_map(|(name, value)| [Value::Text(name), value]))
            .collect()
    }

    pub(crate) fn from_value(value: Value) -> Option<Row> {
        let mut values = value.into_list().into_iter();
        Some(Row {
            key: values.next()?.text()?,
            score: values.next()?.number()?,
            distance: values.next()?.number()?,
            sort_key: values.next()?,
            fields: std::iter::from_fn(|| values.next()?.text().zip(values.next())).collect(),
        })
    }
}
