//! `GROUPBY` and its reducers. A row is a partial result of its own, so rows and the groups of shards are merged alike.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_command::ReplyError;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::property;
use crate::{Budget, Row, SearchError, Value, words::Words};

/// A partial result of a reducer, or the key of a group.
type Values = SmallVec<Value, 3>;

#[derive(Debug)]
pub(crate) struct Grouping {
    keys: Vec<Bytes>,
    reducers: Vec<Reducer>,
}

#[derive(Debug)]
struct Reducer {
    kind: Kind,
    field: Option<Bytes>,
    /// The `BY` of `FIRST_VALUE`.
    order: Option<Bytes>,
    name: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Count,
    Sum,
    Average,
    Deviation,
    Least,
    Most,
    CountDistinct,
    ToList,
    Quantile(f64),
    Sample(usize),
    First { is_descending: bool },
}

const KINDS: &[(&str, Kind)] = &[
    ("COUNT", Kind::Count),
    ("SUM", Kind::Sum),
    ("AVG", Kind::Average),
    ("STDDEV", Kind::Deviation),
    ("MIN", Kind::Least),
    ("MAX", Kind::Most),
    ("COUNT_DISTINCT", Kind::CountDistinct),
    ("COUNT_DISTINCTISH", Kind::CountDistinct),
    ("TOLIST", Kind::ToList),
    ("QUANTILE", Kind::Quantile(0.0)),
    ("RANDOM_SAMPLE", Kind::Sample(0)),
    ("FIRST_VALUE", Kind::First { is_descending: false }),
];

impl Grouping {
    pub(crate) fn parse(words: &mut Words<'_>) -> Result<Grouping, ReplyError> {
        let keys = words.counted("GROUPBY")?.0.iter().map(|word| property(word)).collect();
        let reducers = std::iter::from_fn(|| words.eat("REDUCE").then(|| Reducer::parse(words)));
        Ok(Grouping { keys, reducers: reducers.collect::<Result<_, _>>()? })
    }

    pub(super) fn inputs(&self) -> impl Iterator<Item = &Bytes> {
        self.keys
            .iter()
            .chain(self.reducers.iter().flat_map(|reducer| reducer.field.iter().chain(&reducer.order)))
    }

    pub(super) fn outputs(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().chain(self.reducers.iter().map(|reducer| &reducer.name))
    }
}

/// The state of one reducer in one group. Only [`Kind::CountDistinct`], [`Kind::ToList`] and [`Kind::Sample`] use the set.
#[derive(Clone, Default)]
struct Partial {
    list: Values,
    set: BTreeSet<Value>,
}

/// The count, the sum, and the sum of squared deviations from the mean.
fn moments(list: &[Value]) -> [f64; 3] {
    [0, 1, 2].map(|at| list.get(at).and_then(Value::number).unwrap_or(0.0))
}

impl Reducer {
    fn parse(words: &mut Words<'_>) -> Result<Reducer, ReplyError> {
        let called = words.0.first().copied().unwrap_or_default();
        let mut kind = words.choice("REDUCE", KINDS)?;
        let mut arguments = words.counted("REDUCE")?;
        let listed = arguments.0.iter().map(|word| property(word)).collect::<Vec<_>>().join(&b',');
        let generated = [b"__generated_alias", called, &listed].concat().to_ascii_lowercase();
        let field = (kind != Kind::Count).then(|| arguments.text("REDUCE").map(property)).transpose()?;
        let mut order = None;
        match &mut kind {
            Kind::Quantile(share) => *share = arguments.within("QUANTILE", 0.0, 1.0)?,
            Kind::Sample(size) => *size = arguments.within("RANDOM_SAMPLE", 0, 1000)?,
            Kind::First { is_descending } => {
                (order, *is_descending) = (arguments.optional("BY")?.map(property), arguments.is_descending())
            }
            _ => {}
        }
        arguments.end()?;
        Ok(Reducer {
            kind,
            field,
            order,
            name: words.optional("AS")?.map_or(generated.into(), Bytes::copy_from_slice),
        })
    }

    /// The partial result of a single row, which has this place in the order of all.
    fn lift(&self, row: &Row, place: impl Fn() -> Value) -> Values {
        let [value, order] =
            [&self.field, &self.order].map(|name| name.as_ref().map_or(&Value::Null, |name| row.get(name)));
        let number = || value.number().map(Value::Number);
        match self.kind {
            Kind::Count => Values::from([1.into()]),
            Kind::Sum | Kind::Average | Kind::Deviation => {
                number().map_or_else(Values::new, |number| Values::from([1.into(), number]))
            }
            Kind::Least | Kind::Most | Kind::Quantile(_) => number().into_iter().collect(),
            Kind::CountDistinct | Kind::ToList => value.clone().into_list().into(),
            Kind::Sample(_) if *value == Value::Null => Values::new(),
            Kind::Sample(_) => Values::from([Value::List(vec![
                Value::Number(xxh3_64(&place().text().unwrap_or_default()) as f64),
                value.clone(),
            ])]),
            Kind::First { .. } => Values::from([order.clone(), place(), value.clone()]),
        }
    }

    fn merge(
        &self,
        Partial { list, set }: &mut Partial,
        more: Values,
        budget: &Budget<'_>,
    ) -> Result<(), SearchError> {
        let bytes = |values: &[Value]| values.iter().map(Value::bytes).sum::<usize>();
        let replacement = match self.kind {
            _ if more.is_empty() => None,
            Kind::Quantile(_) => return budget.hold(bytes(&more)).map(|()| list.extend(more)),
            Kind::CountDistinct | Kind::ToList | Kind::Sample(_) => {
                for value in more {
                    budget.hold(value.bytes())?;
                    let dropped = set.replace(value);
                    let is_full = matches!(self.kind, Kind::Sample(size) if set.len() > size);
                    budget.release(bytes(if is_full { set.pop_last() } else { dropped }.as_slice()));
                }
                None
            }
            _ if list.is_empty() => Some(more),
            Kind::Count | Kind::Sum | Kind::Average | Kind::Deviation => {
                let [count, sum, squares] = moments(list);
                let [added, added_sum, added_squares] = moments(&more);
                let between = (sum / count - added_sum / added).powi(2) * count * added / (count + added);
                Some(
                    [count + added, sum + added_sum, squares + added_squares + between]
                        .map(Value::Number)
                        .into(),
                )
            }
            Kind::Least => (more < *list).then_some(more),
            Kind::Most => (more > *list).then_some(more),
            Kind::First { is_descending } => {
                more[0].order(&list[0], is_descending).then_with(|| more.cmp(list)).is_lt().then_some(more)
            }
        };
        if let Some(replacement) = replacement {
            budget.release(bytes(list));
            budget.hold(bytes(&replacement))?;
            *list = replacement;
        }
        Ok(())
    }

    fn finish(&self, Partial { mut list, set }: Partial) -> Value {
        let [count, sum, squares] = moments(&list);
        match self.kind {
            Kind::Count => Value::Number(count),
            Kind::Sum => Value::Number(sum),
            Kind::Average => Value::Number(sum / count.max(1.0)),
            Kind::Deviation => Value::Number((squares / (count - 1.0).max(1.0)).sqrt()),
            Kind::CountDistinct => set.len().into(),
            Kind::ToList => set.into_iter().collect(),
            Kind::Sample(_) => set.into_iter().filter_map(|pair| pair.into_list().pop()).collect(),
            Kind::Quantile(share) if !list.is_empty() => {
                let rank = ((share * list.len() as f64).ceil() as usize).max(1);
                list.select_nth_unstable(rank - 1).1.clone()
            }
            Kind::Least | Kind::Most | Kind::Quantile(_) | Kind::First { .. } => {
                list.pop().unwrap_or(0.into())
            }
        }
    }
}

/// The groups so far, in the order of their keys.
pub(crate) struct Groups<'g> {
    grouping: &'g Grouping,
    groups: BTreeMap<Vec<Value>, Vec<Partial>>,
    /// The number of rows so far. `None` at a shard, whose rows are ordered among those of the others by their keys.
    rows: Option<usize>,
}

impl<'g> Groups<'g> {
    pub(crate) fn new(grouping: &'g Grouping) -> Groups<'g> {
        Groups { grouping, groups: BTreeMap::new(), rows: Some(0) }
    }

    pub(crate) fn of_shard(grouping: &'g Grouping) -> Groups<'g> {
        Groups { rows: None, ..Groups::new(grouping) }
    }

    /// Adds a row. If a key is a list, the row joins the group of each element.
    pub(crate) fn add(&mut self, row: &Row, budget: &Budget<'_>) -> Result<(), SearchError> {
        let Grouping { keys, reducers } = self.grouping;
        let rows = self.rows.map(|rows| rows + 1);
        self.rows = rows;
        let place = || rows.map_or_else(|| Value::Text(row.key.clone()), Value::from);
        let choices = keys.iter().map(|name| match row.get(name) {
            Value::List(list) if !list.is_empty() => &list[..],
            value => std::slice::from_ref(value),
        });
        let choices: SmallVec<&[Value], 3> = choices.collect();
        for mut number in 0..choices.iter().fold(1_usize, |count, choice| count.saturating_mul(choice.len()))
        {
            let chosen = choices.iter().map(|choice| {
                let value = choice[number % choice.len()].clone();
                number /= choice.len();
                value
            });
            self.merge(chosen.collect(), reducers.iter().map(|reducer| reducer.lift(row, place)), budget)?;
        }
        Ok(())
    }

    /// Adds a row of [`Groups::into_partial`].
    pub(crate) fn add_partial(&mut self, row: Row, budget: &Budget<'_>) -> Result<(), SearchError> {
        budget.release(row.bytes());
        let mut values = row.fields.into_iter().map(|(_, value)| value);
        let key = values.by_ref().take(self.grouping.keys.len()).collect();
        self.merge(key, values.map(|value| value.into_list().into()), budget)
    }

    fn merge(
        &mut self,
        key: Values,
        more: impl Iterator<Item = Values>,
        budget: &Budget<'_>,
    ) -> Result<(), SearchError> {
        let reducers = &self.grouping.reducers;
        let key_bytes = key.iter().map(Value::bytes).sum();
        budget.borrow(key_bytes)?;
        let partials = match self.groups.get_mut(&key[..]) {
            Some(partials) => partials,
            None => {
                let names: usize =
                    self.grouping.outputs().map(|name| name.len() + size_of::<Partial>()).sum();
                budget.hold(size_of::<Row>() + names + key_bytes)?;
                self.groups.entry(key.into_vec()).or_insert(vec![Partial::default(); reducers.len()])
            }
        };
        for ((reducer, partial), more) in reducers.iter().zip(partials).zip(more) {
            budget.tick()?;
            reducer.merge(partial, more, budget)?;
        }
        Ok(())
    }

    fn into_rows(self, value: fn(&Reducer, Partial) -> Value) -> Vec<Row> {
        let row = |(key, partials): (Vec<Value>, Vec<Partial>)| {
            let reduced =
                self.grouping.reducers.iter().zip(partials).map(|(reducer, partial)| value(reducer, partial));
            Row {
                fields: self.grouping.outputs().cloned().zip(key.into_iter().chain(reduced)).collect(),
                ..Row::default()
            }
        };
        self.groups.into_iter().map(row).collect()
    }

    pub(crate) fn into_partial(self) -> Vec<Row> {
        self.into_rows(|_, Partial { list, set }| list.into_iter().chain(set).collect())
    }

    pub(crate) fn finish(self) -> Vec<Row> {
        self.into_rows(Reducer::finish)
    }
}
