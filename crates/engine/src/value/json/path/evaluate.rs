//! Evaluates a JSON path against a document.

use std::{borrow::Cow, cell::Cell};

use meridian_command::ReplyError;

use super::{PathStep, Selector, filter::Filter};
use crate::{
    budget::Meter,
    value::json::{Json, Location},
};

/// The maximum number of values that one command may visit.
pub(super) const VISITS_MAX: usize = 1 << 24;

/// The lower limit on visits that applies when the location of each match is recorded.
pub(super) const VISITS_LOCATED_MAX: usize = 1 << 22;

/// Work units charged per visited value.
const VISIT: usize = 4;

/// A value in the document, or a copy of a packed float.
type Visited<'j> = Cow<'j, Json>;

/// The record kept of the way to a value: its location, or `()` if only the value is needed.
pub(super) trait Trail: Clone {
    fn to(&self, position: usize) -> Self;

    /// The size of the record in steps, which determines the work and memory charged for it.
    fn steps(&self) -> usize {
        0
    }
}

impl Trail for () {
    fn to(&self, _: usize) {}
}

impl Trail for Location {
    fn steps(&self) -> usize {
        self.len() + 4
    }

    fn to(&self, position: usize) -> Location {
        let mut location = self.clone();
        // A document's text is at most 512 MB, so positions fit in a u32.
        location.push(position as u32);
        location
    }
}

/// The state of one path evaluation.
pub(super) struct Walk<'j> {
    pub(super) root: &'j Json,
    visits_left: Cell<usize>,
    pub(super) meter: &'j Meter,
}

impl<'j> Walk<'j> {
    pub(super) fn new(root: &'j Json, visits_max: usize, meter: &'j Meter) -> Walk<'j> {
        Walk { root, visits_left: Cell::new(visits_max), meter }
    }

    /// Applies `steps` to each value in `found`, and returns the matches.
    pub(super) fn steps<T: Trail>(
        &self,
        steps: &[PathStep],
        mut found: Vec<(Visited<'j>, T)>,
    ) -> Result<Vec<(Visited<'j>, T)>, ReplyError> {
        for step in steps {
            let mut next = Vec::new();
            for (value, trail) in found {
                if step.deep {
                    self.deep(&step.selector, &value, &trail, &mut next)?;
                } else {
                    self.select(&step.selector, &value, &trail, &mut next)?;
                }
            }
            found = next;
        }
        Ok(found)
    }

    /// Charges `count` visited values against the visit limit and the meter.
    pub(super) fn visit(&self, count: usize) -> Result<(), ReplyError> {
        self.visits_left.set(self.visits_left.get().checked_sub(count).ok_or(ReplyError::JSON_TOO_MUCH)?);
        self.meter.spend(count.saturating_mul(VISIT))
    }

    /// Applies the selector to a value and to all its descendants, parents before children.
    fn deep<T: Trail>(
        &self,
        selector: &Selector,
        value: &Visited<'j>,
        trail: &T,
        found: &mut Vec<(Visited<'j>, T)>,
    ) -> Result<(), ReplyError> {
        self.select(selector, value, trail, found)?;
        for (position, child) in children(value).enumerate() {
            self.visit(1)?;
            if matches!(*child, Json::Array(_) | Json::Object(_)) {
                self.deep(selector, &child, &trail.to(position), found)?;
            }
        }
        Ok(())
    }

    /// Adds a value to the matches, and charges for it.
    fn keep<T: Trail>(
        &self,
        value: Visited<'j>,
        trail: T,
        found: &mut Vec<(Visited<'j>, T)>,
    ) -> Result<(), ReplyError> {
        self.meter.spend(trail.steps() * 4)?;
        // Short lists are not charged for memory: filters create many of them, but free each immediately.
        if found.len() >= 64 {
            self.meter.reserve(16 + trail.steps() * 8)?;
        }
        found.push((value, trail));
        Ok(())
    }

    fn named(&self, value: &Json, name: &str) -> Result<Option<usize>, ReplyError> {
        self.meter.spend(VISIT + name.len() / 8)?;
        Ok(named(value, name))
    }

    fn select<T: Trail>(
        &self,
        selector: &Selector,
        value: &Visited<'j>,
        trail: &T,
        found: &mut Vec<(Visited<'j>, T)>,
    ) -> Result<(), ReplyError> {
        self.visit(1)?;
        let mut add = |position: Option<usize>| {
            let Some(position) = position else { return Ok(()) };
            let Some(child) = Json::child(value, position) else { return Ok(()) };
            self.visit(1)?;
            self.keep(child, trail.to(position), found)
        };
        match selector {
            Selector::All => (0..children(value).len()).try_for_each(|position| add(Some(position))),
            Selector::Name(name) => add(self.named(value, name)?),
            Selector::Names(names) => names.iter().try_for_each(|name| add(self.named(value, name)?)),
            Selector::Index(index) => add(indexed(value, *index)),
            Selector::Indexes(indexes) => {
                self.meter.spend(indexes.len())?;
                indexes.iter().try_for_each(|index| add(indexed(value, *index)))
            }
            Selector::Slice { start, end, step } => {
                slice(value, *start, *end, *step).try_for_each(|position| add(Some(position)))
            }
            Selector::Filter(filter) => self.filter(filter, value, trail, found),
        }
    }

    fn filter<T: Trail>(
        &self,
        filter: &Filter,
        value: &Visited<'j>,
        trail: &T,
        found: &mut Vec<(Visited<'j>, T)>,
    ) -> Result<(), ReplyError> {
        // A scalar has no children, so the filter tests the scalar itself, as in RedisJSON.
        if !matches!(**value, Json::Array(_) | Json::Object(_)) && filter.admits(self, value)? {
            self.keep(value.clone(), trail.clone(), found)?;
        }
        for (position, child) in children(value).enumerate() {
            self.visit(1)?;
            if filter.admits(self, &child)? {
                self.keep(child, trail.to(position), found)?;
            }
        }
        Ok(())
    }
}

/// The elements of an array or the values of an object, in order.
fn children<'j>(value: &Visited<'j>) -> impl ExactSizeIterator<Item = Visited<'j>> {
    let length = match &**value {
        Json::Array(elements) => elements.len(),
        Json::Object(object) => object.len(),
        _ => 0,
    };
    (0..length).map(move |position| Json::child(value, position).unwrap_or(Cow::Borrowed(&Json::Null)))
}

fn named(value: &Json, name: &str) -> Option<usize> {
    match value {
        Json::Object(object) => object.position(name),
        _ => None,
    }
}

/// Resolves an array index. A negative index counts from the end, and is clamped to the first element.
fn indexed(value: &Json, index: i64) -> Option<usize> {
    let Json::Array(elements) = value else { return None };
    let from_end = || (elements.len() as i64).saturating_add(index).max(0);
    let position = if index < 0 { from_end() } else { index };
    usize::try_from(position).ok().filter(|position| *position < elements.len())
}

fn slice(value: &Json, start: Option<i64>, end: Option<i64>, step: u64) -> impl Iterator<Item = usize> {
    let length = match value {
        Json::Array(elements) => elements.len() as i64,
        _ => 0,
    };
    let place =
        |index: i64| (if index < 0 { length.saturating_add(index) } else { index }).clamp(0, length) as usize;
    let range = place(start.unwrap_or(0))..place(end.unwrap_or(length));
    let step = usize::try_from(step).unwrap_or(usize::MAX);
    let range = if step == 0 { 0..0 } else { range };
    range.step_by(step.max(1))
}
