//! Filter expressions in JSON paths, such as `[?(@.price < 10 && @.name =~ "^a")]`.

use std::{borrow::Cow, cmp::Ordering};

use meridian_command::ReplyError;
use regex::{Regex, RegexBuilder};

use super::{PathFault, PathStep, evaluate::Walk, is_limited};
use crate::{
    budget::{
        Meter,
        cost::{regex_width, regex_work},
    },
    value::json::Json,
};

/// The memory limit of a compiled regular expression, in bytes.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// That limit is checked only after parsing, which takes kilobytes for each Unicode class. These bound the parser's memory.
const PATTERN_LENGTH_MAX: usize = 256 << 10;
const CLASSES_MAX: usize = 4096;

/// The cost of compiling a regular expression taken from the document, in visited values.
const PATTERN_VISITS: usize = 4096;

/// A condition on a value.
#[derive(Debug)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    /// True if the operand matches any value, or is a literal other than `false` and `null`.
    Exists(Operand),
    Compare(Operand, FilterOperator, Operand),
    Matches(Operand, Operand),
}

/// How two values are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FilterOperator {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// One side of a comparison.
#[derive(Debug)]
pub(super) enum Operand {
    Literal(Json),
    /// A path relative to the value being tested (`@`).
    Here(Vec<PathStep>),
    /// A path relative to the document's root (`$`).
    Root(Vec<PathStep>),
    /// A string literal on the right of `=~`, compiled. `None` if it does not compile.
    Pattern(Option<Regex>),
}

/// Compiles a regular expression. Returns `None` if it is invalid.
///
/// # Errors
/// If it is too large. Unless [`is_limited`], only its compiled size has a limit, beyond which it counts as invalid.
pub(super) fn pattern(text: &str, meter: &Meter) -> Result<Option<Regex>, PathFault> {
    let classes = text.as_bytes().windows(2).filter(|pair| pair[0] == b'\\' && b"wWdDpP".contains(&pair[1]));
    if is_limited(meter) && (text.len() > PATTERN_LENGTH_MAX || classes.count() > CLASSES_MAX) {
        return Err(PathFault::PatternTooLarge);
    }
    match RegexBuilder::new(text).size_limit(PATTERN_BYTES_MAX).dfa_size_limit(PATTERN_BYTES_MAX).build() {
        Err(regex::Error::CompiledTooBig(_)) if is_limited(meter) => Err(PathFault::PatternTooLarge),
        compiled => Ok(compiled.ok()),
    }
}

impl Filter {
    pub(super) fn admits<'j>(&self, walk: &Walk<'j>, value: &'j Json) -> Result<bool, ReplyError> {
        walk.meter.spend(10)?;
        Ok(match self {
            Filter::Any(filters) => {
                for filter in filters {
                    if filter.admits(walk, value)? {
                        return Ok(true);
                    }
                }
                false
            }
            Filter::All(filters) => {
                for filter in filters {
                    if !filter.admits(walk, value)? {
                        return Ok(false);
                    }
                }
                true
            }
            Filter::Not(filter) => !filter.admits(walk, value)?,
            Filter::Exists(Operand::Literal(literal)) => !matches!(literal, Json::Bool(false) | Json::Null),
            Filter::Exists(operand) => !operand.values(walk, value)?.is_empty(),
            Filter::Compare(left, how, right) => {
                let left = left.values(walk, value)?;
                let right = right.values(walk, value)?;
                walk.visit(left.len().saturating_mul(right.len()))?;
                for value in &right {
                    walk.meter.spend(value.weight().saturating_mul(left.len()))?;
                }
                left.iter().any(|a| right.iter().any(|b| how.holds(a, b)))
            }
            Filter::Matches(text, Operand::Pattern(pattern)) => {
                let Some(pattern) = pattern else { return Ok(false) };
                any_match(walk, pattern, &text.values(walk, value)?)?
            }
            Filter::Matches(text, from) => {
                let texts = text.values(walk, value)?;
                for source in from.values(walk, value)? {
                    walk.visit(PATTERN_VISITS)?;
                    let Json::Text(source) = &*source else { continue };
                    walk.meter.spend(regex_work(source.as_bytes()))?;
                    if let Some(pattern) = pattern(source, walk.meter)?
                        && any_match(walk, &pattern, &texts)?
                    {
                        return Ok(true);
                    }
                }
                false
            }
        })
    }
}

impl Operand {
    fn values<'a, 'j: 'a>(
        &'a self,
        walk: &Walk<'j>,
        value: &'j Json,
    ) -> Result<Vec<Cow<'a, Json>>, ReplyError> {
        let (steps, from) = match self {
            Operand::Literal(literal) => return Ok(vec![Cow::Borrowed(literal)]),
            Operand::Pattern(_) => return Ok(Vec::new()),
            Operand::Here(steps) => (steps, value),
            Operand::Root(steps) => (steps, walk.root),
        };
        let found = walk.steps(steps, vec![(Cow::Borrowed(from), ())])?;
        Ok(found.into_iter().map(|(value, ())| value).collect())
    }
}

fn any_match(walk: &Walk<'_>, pattern: &Regex, values: &[Cow<'_, Json>]) -> Result<bool, ReplyError> {
    let width = regex_width(pattern.as_str().as_bytes());
    walk.meter.spend(pattern.as_str().len())?;
    for value in values {
        let Json::Text(text) = &**value else { continue };
        walk.meter.spend(4 + text.len().saturating_mul(width) / 6)?;
        if pattern.is_match(text) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl FilterOperator {
    fn holds(self, left: &Json, right: &Json) -> bool {
        let order = order(left, right);
        match self {
            FilterOperator::Equal => order == Some(Ordering::Equal) || left == right,
            FilterOperator::Unequal => order != Some(Ordering::Equal) && left != right,
            FilterOperator::Less => order == Some(Ordering::Less),
            FilterOperator::LessOrEqual => order.is_some_and(Ordering::is_le),
            FilterOperator::Greater => order == Some(Ordering::Greater),
            FilterOperator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        }
    }
}

/// Compares two values, or returns `None` if their types have no common order.
fn order(left: &Json, right: &Json) -> Option<Ordering> {
    match (left, right) {
        (Json::Int(a), Json::Int(b)) => Some(a.cmp(b)),
        (Json::Text(a), Json::Text(b)) => Some(a.cmp(b)),
        (Json::Bool(a), Json::Bool(b)) => Some(a.cmp(b)),
        (Json::BigInt(a), Json::BigInt(b)) => Some(a.cmp(b)),
        (Json::Int(_), Json::BigInt(_)) => Some(Ordering::Less),
        (Json::BigInt(_), Json::Int(_)) => Some(Ordering::Greater),
        _ => left.number()?.partial_cmp(&right.number()?),
    }
}
