//! The steps of an aggregation.

mod expression;
mod functions;
mod group;

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_command::ReplyError;

use crate::{
    Budget, Row, SearchError, Value,
    words::{Words, quoted, refusal},
};
pub(crate) use expression::Expression;
pub(crate) use group::{Grouping, Groups};

#[derive(Debug)]
pub(crate) enum Step {
    Apply(Expression, Bytes),
    Filter(Expression),
    Group(Grouping),
    /// Fields, each with whether it is descending. Ties keep their order.
    Sort(Vec<(Bytes, bool)>),
    /// An offset and a count.
    Limit(usize, usize),
}

/// The name of a field, without an `@`.
pub(crate) fn property(word: &[u8]) -> Bytes {
    Bytes::copy_from_slice(word.strip_prefix(b"@").unwrap_or(word))
}

pub(crate) fn parse_sort(mut words: Words<'_>) -> Step {
    let mut known = BTreeSet::new();
    let fields = std::iter::from_fn(|| Some((property(words.pop()?), words.is_descending())));
    // A repeated field decides nothing, and would only be compared again.
    Step::Sort(fields.filter(|(name, _)| known.insert(name.clone())).collect())
}

/// Sorts rows by some of their fields. Those are looked up first, because the sort itself cannot be interrupted.
fn sorted(
    mut rows: Vec<Row>,
    fields: &[(Bytes, bool)],
    budget: &Budget<'_>,
) -> Result<Vec<Row>, SearchError> {
    budget.borrow(rows.len() * (1 + fields.len()) * size_of::<usize>())?;
    let mut keys: Vec<&Value> = Vec::with_capacity(rows.len() * fields.len());
    for row in &rows {
        for (name, _) in fields {
            budget.tick()?;
            keys.push(row.get(name));
        }
    }
    let keys_of = |at: usize| &keys[at * fields.len()..][..fields.len()];
    let mut positions: Vec<usize> = (0..rows.len()).collect();
    positions.sort_by(|one, other| {
        let pairs = keys_of(*one).iter().zip(keys_of(*other)).zip(fields);
        let mut orders = pairs.map(|((one, other), (_, is_descending))| one.order(other, *is_descending));
        orders.find(|order| order.is_ne()).unwrap_or(std::cmp::Ordering::Equal)
    });
    Ok(positions.into_iter().map(|at| std::mem::take(&mut rows[at])).collect())
}

pub(crate) fn not_loaded(name: &[u8]) -> ReplyError {
    refusal!("Property `{}` not loaded nor in schema", quoted(name))
}

impl Step {
    pub(crate) fn is_by_row(&self) -> bool {
        matches!(self, Step::Apply(..) | Step::Filter(_))
    }

    pub(crate) fn expression(&mut self) -> Option<&mut Expression> {
        match self {
            Step::Apply(expression, _) | Step::Filter(expression) => Some(expression),
            _ => None,
        }
    }

    /// The number of fields that it lists.
    pub(crate) fn width(&self) -> usize {
        match self {
            Step::Group(grouping) => grouping.outputs().count(),
            Step::Sort(fields) => fields.len(),
            _ => 0,
        }
    }

    /// Applies an `APPLY` or a `FILTER`. Returns whether the row stays. The budget holds the row before and after.
    pub(crate) fn transform(&self, row: &mut Row, budget: &Budget<'_>) -> Result<bool, SearchError> {
        match self {
            Step::Apply(expression, name) => {
                let value = expression.evaluate(row, budget)?;
                budget.release(row.bytes());
                row.set(name, value);
                budget.hold(row.bytes()).map(|()| true)
            }
            Step::Filter(expression) => Ok(expression::is_true(&expression.evaluate(row, budget)?)),
            _ => Ok(true),
        }
    }

    /// Applies the step to all rows.
    pub(crate) fn run(&self, rows: Vec<Row>, budget: &Budget<'_>) -> Result<Vec<Row>, SearchError> {
        match self {
            Step::Apply(..) | Step::Filter(_) => {
                let kept =
                    |mut row| self.transform(&mut row, budget).map(|stays| stays.then_some(row)).transpose();
                rows.into_iter().filter_map(kept).collect()
            }
            Step::Group(grouping) => {
                let mut groups = Groups::new(grouping);
                rows.iter().try_for_each(|row| groups.add(row, budget))?;
                Ok(groups.finish())
            }
            Step::Sort(fields) => sorted(rows, fields, budget),
            Step::Limit(offset, count) => Ok(rows.into_iter().skip(*offset).take(*count).collect()),
        }
    }
}

/// The fields that the steps take from documents, in the order of their first use.
///
/// # Errors
/// If a step uses a field that an earlier grouping has dropped.
pub(crate) fn inputs(steps: &[Step]) -> Result<Vec<&Bytes>, ReplyError> {
    let mut inputs = Vec::new();
    let mut known = BTreeSet::new();
    let mut is_grouped = false;
    for step in steps {
        let mut used = Vec::new();
        match step {
            Step::Apply(expression, _) | Step::Filter(expression) => expression.properties(&mut used),
            Step::Group(grouping) => used.extend(grouping.inputs()),
            Step::Sort(fields) => used.extend(fields.iter().map(|(name, _)| name)),
            Step::Limit(..) => {}
        }
        used.retain(|name| known.insert(*name));
        if let Some(name) = used.first()
            && is_grouped
        {
            return Err(not_loaded(name));
        }
        inputs.extend(used);
        match step {
            Step::Apply(_, name) => _ = known.insert(name),
            Step::Group(grouping) => (known, is_grouped) = (grouping.outputs().collect(), true),
            _ => {}
        }
    }
    Ok(inputs)
}
