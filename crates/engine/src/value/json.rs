//! The JSON type: trees of values that preserve the order of object members and the distinction between integers and
//! floats.
//!
//! [`mod@parse`] parses JSON text, [`mod@write`] serializes it, and [`mod@path`] evaluates paths. Every recursion over
//! a document is bounded by [`DEPTH_MAX`], so all code that changes a document must enforce that limit. A key holds a
//! [`Document`].

use std::borrow::Cow;

use super::Amount;
use crate::{budget::tally, local::Footprint};

mod document;
mod elements;
mod number;
mod object;
mod parse;
pub(crate) mod path;
mod size;
mod write;

pub(crate) use document::Document;
pub(crate) use elements::JsonElements;
pub(crate) use number::Arithmetic;
pub(crate) use object::{Object, ObjectMember};
pub(crate) use parse::parse;
use size::HeapSize;
pub(crate) use write::Layout;

/// The maximum nesting depth of arrays and objects.
pub(crate) const DEPTH_MAX: usize = 127;

/// A JSON value.
#[derive(Clone, Debug)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Int(i64),
    /// An integer too large for [`Json::Int`].
    BigInt(u64),
    /// Always finite.
    Float(f64),
    Text(Box<str>),
    Array(JsonElements),
    Object(Box<Object>),
}

/// Numbers are equal only if they are of the same variant. Floats are compared by value.
impl PartialEq for Json {
    fn eq(&self, other: &Json) -> bool {
        match (self, other) {
            (Json::Null, Json::Null) => true,
            (Json::Bool(a), Json::Bool(b)) => a == b,
            (Json::Int(a), Json::Int(b)) => a == b,
            (Json::BigInt(a), Json::BigInt(b)) => a == b,
            (Json::Float(a), Json::Float(b)) => a == b,
            (Json::Text(a), Json::Text(b)) => a == b,
            (Json::Array(a), Json::Array(b)) => a == b,
            (Json::Object(a), Json::Object(b)) => a == b,
            _ => false,
        }
    }
}

/// The location of a value in a document: the position of the element or member at each level below the root.
pub(crate) type Location = smallvec::SmallVec<u32, 8>;

/// One step of a path into a document. It identifies object members by name, so it stays valid when their positions
/// change.
#[derive(Debug)]
enum LocationStep {
    Name(Box<str>),
    Element(u32),
}

impl Json {
    /// The name that JSON.TYPE reports.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Json::Null => "null",
            Json::Bool(_) => "boolean",
            Json::Int(_) | Json::BigInt(_) => "integer",
            Json::Float(_) => "number",
            Json::Text(_) => "string",
            Json::Array(_) => "array",
            Json::Object(_) => "object",
        }
    }

    /// The nesting depth of arrays and objects in this value; 0 for a scalar.
    pub(crate) fn depth(&self) -> usize {
        match self {
            Json::Array(elements) => 1 + elements.iter().map(|one| one.depth()).max().unwrap_or(0),
            Json::Object(object) => 1 + object.iter().map(|member| member.value.depth()).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// Bytes on the heap, excluding the heap allocations of nested values.
    fn own_size(&self) -> HeapSize {
        match self {
            Json::Null | Json::Bool(_) | Json::Int(_) | Json::BigInt(_) | Json::Float(_) => {
                HeapSize::default()
            }
            Json::Text(text) => HeapSize::exact(text.len()),
            Json::Array(elements) => elements.own_size(),
            Json::Object(object) => object.own_size(),
        }
    }

    /// Bytes on the heap.
    fn heap_size(&self) -> HeapSize {
        tally::charge(1);
        let inner: HeapSize = match self {
            Json::Array(elements) => elements.iter().map(|one| one.heap_size()).sum(),
            Json::Object(object) => object.iter().map(|member| member.value.heap_size()).sum(),
            _ => HeapSize::default(),
        };
        self.own_size() + inner
    }

    /// The memory used by this value, including all nested values.
    pub(crate) fn footprint(&self) -> Footprint {
        Footprint::of(size_of::<Json>() + self.heap_size().allocated)
    }

    /// The cost of visiting this value and all nested values, in work units of some tens of nanoseconds.
    pub(crate) fn weight(&self) -> usize {
        match self {
            Json::Text(text) => 4 + text.len() / 64,
            Json::Array(elements) => 4 + elements.iter().map(|one| one.weight()).sum::<usize>(),
            Json::Object(object) => 4 + object.iter().map(|member| 4 + member.value.weight()).sum::<usize>(),
            _ => 4,
        }
    }

    /// The logical size: the number of values, and 16 bytes per value plus the lengths of strings and member names.
    /// Traverses the whole tree.
    pub(crate) fn amount(&self) -> Amount {
        tally::charge(1);
        let own = |bytes: usize| Amount { elements: 1, bytes: size_of::<u128>() + bytes };
        let add = |sum: Amount, (name, value): (usize, &Json)| {
            let inner = value.amount();
            Amount { elements: sum.elements + inner.elements, bytes: sum.bytes + name + inner.bytes }
        };
        match self {
            Json::Text(text) => own(text.len()),
            Json::Array(elements) => elements.iter().fold(own(0), |sum, one| add(sum, (0, &one))),
            Json::Object(object) => {
                object.iter().map(|member| (member.name.len(), &member.value)).fold(own(0), add)
            }
            _ => own(0),
        }
    }

    /// The element or member at a position. An owned parent is a packed float, which has none.
    fn child<'j>(parent: &Cow<'j, Json>, position: usize) -> Option<Cow<'j, Json>> {
        match parent {
            Cow::Borrowed(Json::Array(elements)) => elements.get(position),
            Cow::Borrowed(Json::Object(object)) => {
                object.at(position).map(|member| Cow::Borrowed(&member.value))
            }
            _ => None,
        }
    }

    /// The value at a location.
    pub(crate) fn at(&self, location: &[u32]) -> Option<Cow<'_, Json>> {
        location
            .iter()
            .try_fold(Cow::Borrowed(self), |value, position| Json::child(&value, *position as usize))
    }

    /// The array or object at a location.
    pub(crate) fn container_at(&self, location: &[u32]) -> Option<&Json> {
        match self.at(location)? {
            Cow::Borrowed(value @ (Json::Array(_) | Json::Object(_))) => Some(value),
            _ => None,
        }
    }

    /// Converts a location into steps that identify object members by name.
    fn steps_to(&self, location: &[u32]) -> Vec<LocationStep> {
        let mut value = Some(Cow::Borrowed(self));
        let step = |position: &u32| {
            let step = match value.as_deref() {
                Some(Json::Object(object)) => {
                    object.at(*position as usize).map(|member| LocationStep::Name(member.name.clone()))
                }
                _ => None,
            };
            value = value.take().and_then(|value| Json::child(&value, *position as usize));
            step.unwrap_or(LocationStep::Element(*position))
        };
        location.iter().map(step).collect()
    }

    /// Resolves steps to a location, or returns `None` if the value no longer exists.
    fn location_of(&self, steps: &[LocationStep]) -> Option<Location> {
        let mut value = Cow::Borrowed(self);
        let mut location = Location::new();
        for step in steps {
            let position = match (step, &*value) {
                (LocationStep::Name(name), Json::Object(object)) => {
                    u32::try_from(object.position(name)?).ok()?
                }
                (LocationStep::Element(position), Json::Array(_)) => *position,
                _ => return None,
            };
            value = Json::child(&value, position as usize)?;
            location.push(position);
        }
        Some(location)
    }

    /// The value at a previously found location, or `None` if a later change has removed it. Unpacks the array
    /// that holds the value, and adds the growth to `heap_size`.
    fn at_mut(&mut self, location: &[u32], heap_size: &mut HeapSize) -> Option<&mut Json> {
        location.iter().try_fold(self, |value, position| match value {
            Json::Array(elements) => {
                let before = elements.own_size();
                elements.unpack();
                *heap_size += elements.own_size() - before;
                elements.unpack().get_mut(*position as usize)
            }
            Json::Object(object) => object.at_mut(*position as usize),
            _ => None,
        })
    }

    /// Applies an RFC 7396 merge patch: objects are merged member by member, a null removes a member, and any other
    /// value replaces the target.
    pub(crate) fn merge(&mut self, patch: &Json) {
        let Json::Object(patch) = patch else {
            *self = patch.clone();
            return;
        };
        if !matches!(self, Json::Object(_)) {
            *self = Json::Object(Box::default());
        }
        let Json::Object(object) = self else { return };
        for member in patch.iter() {
            if matches!(member.value, Json::Null) {
                if let Some(position) = object.position(&member.name) {
                    object.remove(position);
                }
            } else if let Some(old) = object.get_mut(&member.name) {
                old.merge(&member.value);
            } else {
                let mut fresh = Json::Null;
                fresh.merge(&member.value);
                object.set(&member.name, fresh);
            }
        }
    }

    /// Empties a container or sets a number to 0. Returns false if it was already empty or 0, or is of another type.
    pub(crate) fn clear(&mut self) -> bool {
        match self {
            Json::Array(elements) if elements.len() > 0 => *elements = JsonElements::new(Vec::new()),
            Json::Object(object) if !object.is_empty() => object.clear(),
            Json::Int(value) if *value != 0 => *value = 0,
            Json::BigInt(_) => *self = Json::Int(0),
            Json::Float(value) if *value != 0.0 => *self = Json::Int(0),
            _ => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(text: &str) -> Json {
        parse(text.as_bytes()).expect("a JSON text")
    }

    #[test]
    fn a_patch_merges_as_the_rfc_says() {
        for (target, patch, result) in [
            (r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
            (r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#),
            (r#"{"a":"b"}"#, r#"{"a":null}"#, "{}"),
            (r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#),
            (r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
            (r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a":["b"]}"#),
            (r#"{"a":{"b":"c"}}"#, r#"{"a":{"b":"d","c":null}}"#, r#"{"a":{"b":"d"}}"#),
            (r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#),
            (r#"["a","b"]"#, r#"["c","d"]"#, r#"["c","d"]"#),
            (r#"{"a":"b"}"#, r#"["c"]"#, r#"["c"]"#),
            (r#"{"a":"foo"}"#, "null", "null"),
            (r#"{"e":null}"#, r#"{"a":1}"#, r#"{"e":null,"a":1}"#),
            ("[1,2]", r#"{"a":"b","c":null}"#, r#"{"a":"b"}"#),
            ("{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#),
        ] {
            let mut value = json(target);
            value.merge(&json(patch));
            assert_eq!(value, json(result), "{target} and {patch}");
        }
    }

    #[test]
    fn depth_counts_containers() {
        assert_eq!(json("1").depth(), 0);
        assert_eq!(json(r#"[{"a":[1]},[]]"#).depth(), 3);
    }
}
