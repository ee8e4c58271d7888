//! Paths into JSON documents, in both RedisJSON syntaxes. A JSONPath (`$…`) selects any number of values. Anything
//! else is a legacy path, for which commands reply with a single value.
//!
//! [`parse`] parses a path, and [`evaluate`] applies it to a document. Their recursion is bounded by [`NESTING_MAX`]
//! and the document's depth. An evaluation that visits too many values fails with an error instead of exhausting
//! memory.

mod evaluate;
mod filter;
mod parse;

use std::borrow::Cow;

use meridian_command::ReplyError;
use meridian_topology::Feature;

use evaluate::{VISITS_LOCATED_MAX, VISITS_MAX, Walk};
use filter::Filter;
pub(crate) use parse::PathFault;

use super::{Json, Location};
use crate::budget::Meter;

/// The maximum nesting depth of brackets, parentheses and filters.
const NESTING_MAX: usize = 64;

/// Whether an oversized path or regular expression is an error: in a client's command. The replay of an archive has no
/// budget, and must accept the paths of every format. Within the limits, all formats select the same values.
fn is_limited(meter: &Meter) -> bool {
    meter.format().has(Feature::MeteredData) && meter.is_enforced()
}

/// A parsed path.
#[derive(Debug)]
pub(crate) struct Path {
    steps: Vec<PathStep>,
    legacy: bool,
    text: String,
}

/// One segment of a path, which maps each value matched so far to the next matches.
#[derive(Debug)]
struct PathStep {
    /// Recursive descent (`..`): the selector applies to the value and to all its descendants.
    deep: bool,
    selector: Selector,
}

/// Selects children of a value.
#[derive(Debug)]
enum Selector {
    All,
    Name(Box<str>),
    Names(Vec<Box<str>>),
    Index(i64),
    Indexes(Vec<i64>),
    Slice { start: Option<i64>, end: Option<i64>, step: u64 },
    Filter(Box<Filter>),
}

/// The last step of a static path: one that matches at most one location, which need not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Last<'p> {
    Root,
    Name(&'p str),
    Index,
}

impl Path {
    /// Parses a path in either syntax. Its size has limits if [`is_limited`].
    pub(crate) fn read(text: &[u8], meter: &Meter) -> Result<Path, PathFault> {
        let Ok(text) = std::str::from_utf8(text) else {
            return Err(PathFault::Syntax { position: 0, expected: "UTF-8" });
        };
        let legacy = Path::is_legacy_text(text);
        let full = match text.as_bytes() {
            _ if !legacy => text.to_owned(),
            [b'.'] => "$".to_owned(),
            [b'.', ..] => format!("${text}"),
            _ => format!("$.{text}"),
        };
        let steps = parse::path(&full, meter)?;
        Ok(Path { steps, legacy, text: full })
    }

    /// Like [`Path::read`], for commands that ignore a path with a syntax error.
    ///
    /// # Errors
    /// If the path exceeds a limit.
    pub(crate) fn read_if_valid(text: &[u8], meter: &Meter) -> Result<Option<Path>, PathFault> {
        match Path::read(text, meter) {
            Err(PathFault::Syntax { .. }) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Whether an evaluation has failed at a limit, so that its matches are unknown.
    pub(crate) fn is_limit(error: &ReplyError) -> bool {
        *error == ReplyError::JSON_TOO_MUCH || *error == PathFault::PatternTooLarge.into()
    }

    /// Whether `text` is parsed as a legacy path.
    pub(crate) fn is_legacy_text(text: &str) -> bool {
        !matches!(text.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..])
    }

    /// The root, as a legacy path.
    pub(crate) fn root() -> Path {
        Path { steps: Vec::new(), legacy: true, text: "$".to_owned() }
    }

    /// Whether the path uses the syntax that RedisJSON calls legacy.
    pub(crate) fn has_dot_syntax(&self) -> bool {
        self.legacy
    }

    /// Whether the path selects the root itself.
    pub(crate) fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// The path in `$` syntax, as quoted in error messages.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// All matching values, in order. A value that matches in several ways appears several times.
    pub(crate) fn values<'j>(
        &self,
        document: &'j Json,
        meter: &'j Meter,
    ) -> Result<Vec<Cow<'j, Json>>, ReplyError> {
        let walk = Walk::new(document, VISITS_MAX, meter);
        let found = walk.steps(&self.steps, vec![(Cow::Borrowed(document), ())])?;
        Ok(found.into_iter().map(|(value, ())| value).collect())
    }

    /// The locations of the matching values, in order and without duplicates.
    pub(crate) fn locations(&self, document: &Json, meter: &Meter) -> Result<Vec<Location>, ReplyError> {
        let walk = Walk::new(document, VISITS_LOCATED_MAX, meter);
        let found = walk.steps(&self.steps, vec![(Cow::Borrowed(document), Location::new())])?;
        // Charges in advance for looking up and changing each match.
        meter.spend(found.len() * 10)?;
        let mut locations: Vec<Location> = found.into_iter().map(|(_, location)| location).collect();
        if self.steps.len() > 1 || self.has_union() {
            let mut seen = std::collections::BTreeSet::new();
            locations.retain(|location| seen.insert(location.clone()));
        }
        Ok(locations)
    }

    /// The last step, if the path is static: it names a single location regardless of the document. Otherwise `None`.
    pub(crate) fn last(&self) -> Option<Last<'_>> {
        let is_single =
            |step: &PathStep| !step.deep && matches!(step.selector, Selector::Name(_) | Selector::Index(_));
        if !self.steps.iter().all(is_single) {
            return None;
        }
        Some(match self.steps.last().map(|step| &step.selector) {
            Some(Selector::Name(name)) => Last::Name(name),
            Some(_) => Last::Index,
            None => Last::Root,
        })
    }

    /// The locations of the values that the path matches without its last step.
    pub(crate) fn parents(&self, document: &Json, meter: &Meter) -> Result<Vec<Location>, ReplyError> {
        let walk = Walk::new(document, VISITS_LOCATED_MAX, meter);
        let (_, steps) = self.steps.split_last().unwrap_or((&PathStep::ALL, &[]));
        let found = walk.steps(steps, vec![(Cow::Borrowed(document), Location::new())])?;
        Ok(found.into_iter().map(|(_, location)| location).collect())
    }

    fn has_union(&self) -> bool {
        self.steps.iter().any(|step| matches!(step.selector, Selector::Names(_) | Selector::Indexes(_)))
    }
}

impl PathStep {
    const ALL: PathStep = PathStep { deep: false, selector: Selector::All };
}

#[cfg(test)]
mod tests;
