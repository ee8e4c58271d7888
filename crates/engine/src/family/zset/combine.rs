//! Commands that combine sorted sets: ZUNION, ZINTER, ZDIFF, ZINTERCARD, ZUNIONSTORE, ZINTERSTORE, ZDIFFSTORE.
//!
//! Except for ZDIFF, the inputs are processed from the smallest to the largest, and scores are added in that order.
//! The order is visible in the last digits of a sum.

mod source;

use std::{cmp::Ordering, collections::BTreeMap};

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter, number::parse_f64};
use meridian_topology::{Feature, Format};

use super::{open_members, store, write_member};
use crate::{
    budget::{cost::RANKED, tally},
    family::{Outcome, integer},
    keyspace::{Reader, Writer},
    value::SortedSet,
};
use source::Source;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CombineOperation {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Least,
    Greatest,
    /// The sum of the weights of the sets that have the member.
    Count,
}

impl Aggregate {
    fn weighted(self, weight: f64, score: f64) -> f64 {
        if matches!(self, Aggregate::Count) { weight } else { weight * score }
    }

    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => not_nan(one + other),
            Aggregate::Least => {
                if other < one {
                    other
                } else {
                    one
                }
            }
            Aggregate::Greatest => {
                if other > one {
                    other
                } else {
                    one
                }
            }
        }
    }
}

/// Maps NaN, such as the sum of opposite infinities, to 0.
fn not_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// A parsed command: the operation, its inputs with their weights, and its options.
#[derive(Debug)]
struct CombineCall<'a> {
    operation: CombineOperation,
    sources: Vec<(Source<'a>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The LIMIT of ZINTERCARD; 0 for no limit.
    limit: usize,
}

/// The resulting members with their aggregated scores.
type Combined = BTreeMap<Vec<u8>, f64>;

/// Adds a member to a result, and charges for that and for sorting it later.
fn insert(result: &mut Combined, member: &[u8], score: f64) {
    tally::charge(RANKED * 3 / 4 + tally::hashing(member.len()));
    result.insert(member.to_vec(), score);
}

impl<'a> CombineCall<'a> {
    /// Parses `numkeys key... option...`, and looks up the keys.
    fn read(
        reader: &Reader<'a>,
        args: Args<'_>,
        command: EngineCommand,
        format: Format,
    ) -> Result<CombineCall<'a>, ReplyError> {
        use EngineCommand as C;
        let operation = match command {
            C::Zunion | C::Zunionstore => CombineOperation::Union,
            C::Zdiff | C::Zdiffstore => CombineOperation::Difference,
            _ => CombineOperation::Intersection,
        };
        let count = integer(args.get(0).unwrap_or_default())?;
        if count < 1 {
            return Err(ReplyError::no_input_keys(command.spec()));
        }
        let keys = args.as_slice().get(1..).unwrap_or_default();
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let (keys, options) = keys.split_at_checked(count).ok_or(ReplyError::SYNTAX)?;
        let sources: Result<Vec<_>, ReplyError> =
            keys.iter().map(|key| Ok((Source::find(reader, key)?, 1.0))).collect();
        let aggregate = Aggregate::Sum;
        let with_scores = false;
        let limit = 0;
        let mut call = CombineCall { operation, sources: sources?, aggregate, with_scores, limit };
        call.read_options(options, command, format)?;
        if operation != CombineOperation::Difference {
            call.sources.sort_by_key(|(source, _)| source.len());
        }
        Ok(call)
    }

    fn read_options(&mut self, mut rest: &[&[u8]], command: EngineCommand, format: Format) -> Outcome {
        use EngineCommand as C;
        let counts = command == C::Zintercard;
        let stores = matches!(command, C::Zunionstore | C::Zinterstore | C::Zdiffstore);
        let weighs = self.operation != CombineOperation::Difference && !counts;
        while let [option, after @ ..] = rest {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            rest = if weighs && is(b"WEIGHTS") && after.len() >= self.sources.len() {
                let (weights, after) = after.split_at(self.sources.len());
                for ((_, weight), text) in self.sources.iter_mut().zip(weights) {
                    *weight = parse_f64(text).ok_or(ReplyError::WEIGHT_NOT_A_FLOAT)?;
                }
                after
            } else if weighs
                && is(b"AGGREGATE")
                && let [name, after @ ..] = after
            {
                self.aggregate = aggregate(name, format)?;
                after
            } else if !stores && !counts && is(b"WITHSCORES") {
                self.with_scores = true;
                after
            } else if counts
                && is(b"LIMIT")
                && let [limit, after @ ..] = after
            {
                let limit = integer(limit).ok().and_then(|limit| usize::try_from(limit).ok());
                self.limit = limit.ok_or(ReplyError::LIMIT_NEGATIVE)?;
                after
            } else {
                return Err(ReplyError::SYNTAX);
            };
        }
        Ok(())
    }

    fn combine(&self) -> Combined {
        match self.operation {
            CombineOperation::Union => self.union(),
            CombineOperation::Intersection => {
                let mut result = Combined::new();
                self.intersect(|member, score| {
                    insert(&mut result, member, score);
                    true
                });
                result
            }
            CombineOperation::Difference => self.difference(),
        }
    }

    fn union(&self) -> Combined {
        let mut result = Combined::new();
        for (source, weight) in &self.sources {
            source.visit(|member, score| {
                let score = not_nan(self.aggregate.weighted(*weight, score));
                match result.get_mut(member) {
                    Some(sum) => {
                        tally::charge(RANKED / 2 + tally::hashing(member.len()));
                        *sum = self.aggregate.of(*sum, score);
                    }
                    None => insert(&mut result, member, score),
                }
                true
            });
        }
        result
    }

    fn intersect(&self, mut each: impl FnMut(&[u8], f64) -> bool) {
        let Some(((first, weight), others)) = self.sources.split_first() else { return };
        first.visit(|member, score| {
            let mut sum = not_nan(self.aggregate.weighted(*weight, score));
            for (other, weight) in others {
                let Some(score) = other.score(member) else { return true };
                sum = self.aggregate.of(sum, self.aggregate.weighted(*weight, score));
            }
            each(member, sum)
        });
    }

    fn difference(&self) -> Combined {
        let mut result = Combined::new();
        let Some(((first, _), others)) = self.sources.split_first() else { return result };
        first.visit(|member, score| {
            if others.iter().all(|(other, _)| other.score(member).is_none()) {
                insert(&mut result, member, score);
            }
            true
        });
        result
    }
}

fn aggregate(name: &[u8], format: Format) -> Result<Aggregate, ReplyError> {
    if format.has(Feature::Redis88) && name.eq_ignore_ascii_case(b"COUNT") {
        return Ok(Aggregate::Count);
    }
    let known = [(&b"SUM"[..], Aggregate::Sum), (b"MIN", Aggregate::Least), (b"MAX", Aggregate::Greatest)];
    let found = known.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, aggregate)| aggregate).ok_or(ReplyError::SYNTAX)
}

fn answer(
    reader: &Reader<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    command: EngineCommand,
) -> Outcome {
    let call = CombineCall::read(reader, args, command, reply.format())?;
    let mut members: Vec<(Vec<u8>, f64)> = call.combine().into_iter().collect();
    // The members are already in order, so a stable sort by score suffices. No score is NaN, and 0 must compare equal
    // to -0.
    members.sort_by(|left, right| left.1.partial_cmp(&right.1).unwrap_or(Ordering::Equal));
    open_members(reply, members.len(), call.with_scores);
    for (member, score) in members {
        write_member(reply, &member, score, call.with_scores);
    }
    Ok(())
}

fn answer_stored(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    command: EngineCommand,
    event: &'static str,
) -> Outcome {
    let result = writer.reading(|reader| {
        let mut result = SortedSet::default();
        for (member, score) in CombineCall::read(reader, args.from(1), command, reply.format())?.combine() {
            result.set(&member, score, reader.settings());
        }
        Ok::<_, ReplyError>(result)
    })?;
    let key = writer.key(&args[0]);
    store(writer, key, result, event, reply)
}

pub(crate) fn zunion(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, EngineCommand::Zunion)
}

pub(crate) fn zinter(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, EngineCommand::Zinter)
}

pub(crate) fn zdiff(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, EngineCommand::Zdiff)
}

pub(crate) fn zintercard(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let call = CombineCall::read(reader, args, EngineCommand::Zintercard, reply.format())?;
    let mut count = 0;
    call.intersect(|_, _| {
        count += 1;
        count != call.limit
    });
    reply.integer(count as i64);
    Ok(())
}

pub(crate) fn zunionstore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer_stored(writer, args, reply, EngineCommand::Zunionstore, "zunionstore")
}

pub(crate) fn zinterstore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer_stored(writer, args, reply, EngineCommand::Zinterstore, "zinterstore")
}

pub(crate) fn zdiffstore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer_stored(writer, args, reply, EngineCommand::Zdiffstore, "zdiffstore")
}
