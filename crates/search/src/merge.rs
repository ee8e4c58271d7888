//! Merges the shards' parts of a result, and writes its reply.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use meridian_command::{Protocol, ReplyError, ReplyWriter, number::shortest};

use crate::{
    Budget, Request, Row, SearchError, Value,
    aggregate::{Groups, Step},
    request::{Fusion, Hybrid, Page, SCORE},
};

/// A shard's result for each query of a request.
pub type Part = [Merged; 2];

/// A whole result, or a shard's share of it.
#[derive(Debug, Default, PartialEq)]
pub struct Merged {
    /// The number of matches or groups, before any `LIMIT`.
    pub total: usize,
    pub rows: Vec<Row>,
}

impl Merged {
    /// The form in which a shard sends its part.
    pub fn encode(part: Part) -> Value {
        let encode = |Merged { total, rows }| {
            std::iter::once(total.into()).chain(rows.into_iter().map(Row::into_value)).collect::<Value>()
        };
        part.into_iter().map(encode).collect()
    }

    fn add(&mut self, part: Value, budget: &Budget<'_>) -> Result<(), SearchError> {
        let mut values = part.into_list().into_iter();
        self.total +=
            values.next().and_then(|total| total.number()).ok_or(ReplyError::INTERNAL_MALFORMED)? as usize;
        values.try_for_each(|value| {
            let row = Row::from_value(value).ok_or(ReplyError::INTERNAL_MALFORMED)?;
            budget.hold(row.bytes()).map(|()| self.rows.push(row))
        })
    }

    fn sort_by_score(&mut self) {
        self.rows.sort_by(|one, other| other.score.total_cmp(&one.score));
    }
}

impl Request<'_> {
    /// Merges the parts of all shards, as they have [sent](Merged::encode) them.
    ///
    /// # Errors
    /// If a step fails, or the budget does not suffice.
    pub fn merge(&self, shards: Vec<Value>, budget: &Budget<'_>) -> Result<Merged, SearchError> {
        let mut results = Part::default();
        for shard in shards {
            results
                .iter_mut()
                .zip(shard.into_list())
                .try_for_each(|(result, part)| result.add(part, budget))?;
        }
        self.finish(results, budget)
    }

    /// Turns the rows of all shards into the result.
    ///
    /// # Errors
    /// As [`Request::merge`].
    pub fn finish(&self, mut results: Part, budget: &Budget<'_>) -> Result<Merged, SearchError> {
        for (result, query) in results.iter_mut().zip(&self.queries) {
            result.rows.sort_by(|one, other| {
                one.distance.total_cmp(&other.distance).then_with(|| one.key.cmp(&other.key))
            });
            if let Some((count, _)) = query.nearest {
                result.rows.truncate(count);
                result.total = result.rows.len();
            }
        }
        let mut merged = match (&self.hybrid, results) {
            (Some(hybrid), results) => self.fuse(hybrid, results, budget)?,
            (None, [only, _]) => only,
        };
        let Some(page) = &self.page else { return self.finish_steps(merged, budget) };
        if page.sort_by.is_some() {
            merged.rows.sort_by(|one, other| one.sort_key.order(&other.sort_key, page.is_descending));
        } else if self.queries[0].nearest.is_none() {
            merged.sort_by_score();
        }
        Ok(Merged { rows: Step::Limit(page.offset, page.count).run(merged.rows, budget)?, ..merged })
    }

    fn finish_steps(
        &self,
        Merged { mut total, mut rows }: Merged,
        budget: &Budget<'_>,
    ) -> Result<Merged, SearchError> {
        let local = self.local_steps().len();
        for (at, step) in self.steps.iter().enumerate() {
            rows = match step {
                Step::Apply(..) | Step::Filter(_) if at < local => continue,
                Step::Group(grouping) if at < local => {
                    let mut groups = Groups::new(grouping);
                    rows.into_iter().try_for_each(|row| groups.add_partial(row, budget))?;
                    groups.finish()
                }
                _ => step.run(rows, budget)?,
            };
            if matches!(step, Step::Group(_) | Step::Filter(_)) {
                total = rows.len();
            }
        }
        Ok(Merged { total, rows })
    }

    fn fuse(
        &self,
        Hybrid { fusion, window, aliases }: &Hybrid,
        mut results: Part,
        budget: &Budget<'_>,
    ) -> Result<Merged, SearchError> {
        results[0].sort_by_score();
        let mut by_key: BTreeMap<Bytes, Row> = BTreeMap::new();
        for (which, result) in results.into_iter().enumerate() {
            for (rank, mut row) in result.rows.into_iter().take(*window).enumerate() {
                let own = row.score;
                budget.release(row.bytes());
                let fields = std::mem::take(&mut row.fields);
                budget.check()?;
                let fused = by_key.entry(row.key.clone()).or_insert(Row { score: 0.0, ..row });
                // Each ranking yields distances of its own.
                for (name, value) in fields.into_iter() {
                    fused.set(&name, value);
                }
                fused.score += match fusion {
                    Fusion::Ranks(constant) => 1.0 / (constant + 1.0 + rank as f64),
                    Fusion::Linear(weights) => weights[which] * own,
                };
                aliases[which].iter().for_each(|name| fused.set(name, Value::Number(own)));
            }
        }
        let loaded = self.loads.iter().filter(|load| load.source == SCORE).map(|load| &load.name);
        let inputs = crate::aggregate::inputs(&self.steps).unwrap_or_default();
        let names: Vec<&Bytes> =
            loaded.chain(&aliases[2]).chain(inputs.into_iter().filter(|name| **name == SCORE)).collect();
        let mut merged = Merged { total: by_key.len(), rows: by_key.into_values().collect() };
        for row in &mut merged.rows {
            for name in names.iter() {
                row.set(name, Value::Number(row.score));
            }
            budget.hold(row.bytes())?;
        }
        merged.sort_by_score();
        Ok(merged)
    }

    /// Writes the reply to a request without a cursor, which `took` so long.
    pub fn write(&self, Merged { total, rows }: &Merged, took: Duration, reply: &mut ReplyWriter<'_>) {
        if let Some(page) = &self.page {
            let width = 1
                + usize::from(self.with_scores)
                + usize::from(page.with_sort_keys)
                + usize::from(page.has_content);
            write_results(*total, rows, width, reply, |row, reply| self.write_document(page, row, reply));
        } else if self.hybrid.is_some() {
            reply.map(4);
            reply.simple("total_results");
            reply.unsigned(*total as u64);
            reply.simple("results");
            reply.array(rows.len());
            for row in rows.iter() {
                write_fields(row, reply);
            }
            reply.simple("warnings");
            reply.array(0);
            reply.simple("execution_time");
            reply.double_text(&shortest(took.as_secs_f64() * 1e3));
        } else {
            write_rows(*total, rows, reply);
        }
    }

    fn write_document(&self, page: &Page, row: &Row, reply: &mut ReplyWriter<'_>) {
        label("id", reply);
        reply.bulk(&row.key);
        if self.with_scores {
            label("score", reply);
            reply.double_text(&shortest(row.score));
        }
        if page.with_sort_keys {
            label("sortkey", reply);
            match &row.sort_key {
                Value::Number(number) => reply.bulk(format!("#{}", shortest(*number)).as_bytes()),
                Value::Text(text) => reply.bulk(&[b"$", &text[..]].concat()),
                Value::List(_) | Value::Null => reply.null(),
            }
        }
        if page.has_content {
            label("extra_attributes", reply);
            write_fields(row, reply);
        }
    }
}

/// Writes the reply of an aggregation, or a page of its cursor.
pub fn write_rows(total: usize, rows: &[Row], reply: &mut ReplyWriter<'_>) {
    write_results(total, rows, 1, reply, |row, reply| {
        label("extra_attributes", reply);
        write_fields(row, reply);
    });
}

/// Only RESP3 names the parts of a row.
fn label(name: &str, reply: &mut ReplyWriter<'_>) {
    if reply.protocol() == Protocol::Resp3 {
        reply.simple(name);
    }
}

fn write_fields(row: &Row, reply: &mut ReplyWriter<'_>) {
    reply.map(row.fields.len());
    for (name, value) in &row.fields {
        reply.bulk(name);
        value.write(reply);
    }
}

/// `write` writes the `width` parts of a row.
fn write_results(
    total: usize,
    rows: &[Row],
    width: usize,
    reply: &mut ReplyWriter<'_>,
    write: impl Fn(&Row, &mut ReplyWriter<'_>),
) {
    if reply.protocol() == Protocol::Resp2 {
        reply.array(1 + rows.len() * width);
        reply.unsigned(total as u64);
        return rows.iter().for_each(|row| write(row, reply));
    }
    reply.map(5);
    reply.simple("attributes");
    reply.array(0);
    reply.simple("total_results");
    reply.unsigned(total as u64);
    for word in ["format", "STRING", "results"].into_iter() {
        reply.simple(word);
    }
    reply.array(rows.len());
    for row in rows {
        reply.map(width + 1);
        write(row, reply);
        reply.simple("values");
        reply.array(0);
    }
    reply.simple("warning");
    reply.array(0);
}
