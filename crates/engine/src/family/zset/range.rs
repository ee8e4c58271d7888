//! Range queries on sorted sets: ZRANGE in all its forms, and ZRANGESTORE.

use std::ops::Range;

use meridian_command::{Args, ReplyError, ReplyWriter};
use meridian_topology::{Feature, Format};

use super::{
    bound::{Bounds, By},
    open_members, store, write_member,
};
use crate::{
    budget::cost::RANKED,
    family::{Outcome, integer},
    keyspace::{Reader, Writer},
    value::SortedSet,
};

/// The options that a ZRANGE variant implies by its name. `None` leaves the choice to the arguments.
#[derive(Clone, Copy, Debug, Default)]
struct Form {
    by: Option<By>,
    reverse: Option<bool>,
    stores: bool,
    /// Whether LIMIT is allowed on a range by rank, as in Upstash.
    limits_ranks: bool,
    /// Whether Valkey's XX is allowed.
    takes_xx: bool,
}

/// A parsed range query.
#[derive(Debug)]
struct RangeRequest<'a> {
    bounds: Bounds<'a>,
    reverse: bool,
    with_scores: bool,
    /// XX: a missing key gives nil.
    tells_absence: bool,
    /// The offset and count of LIMIT. A negative count means all remaining members.
    limit: Option<(i64, i64)>,
}

impl<'a> RangeRequest<'a> {
    /// Parses `low high option...`.
    fn read(args: Args<'a>, form: Form) -> Result<RangeRequest<'a>, ReplyError> {
        let mut by = form.by;
        let mut reverse = form.reverse;
        let mut with_scores = false;
        let mut tells_absence = false;
        let mut limit = None;
        let mut rest = args.as_slice().get(2..).unwrap_or_default();
        while let [option, after @ ..] = rest {
            rest = after;
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            if !form.stores && is(b"WITHSCORES") {
                with_scores = true;
            } else if form.takes_xx && is(b"XX") {
                tells_absence = true;
            } else if is(b"LIMIT")
                && let [first, count, after @ ..] = rest
            {
                limit = Some((integer(first)?, integer(count)?));
                rest = after;
            } else if reverse.is_none() && is(b"REV") {
                reverse = Some(true);
            } else if by.is_none() && is(b"BYLEX") {
                by = Some(By::Member);
            } else if by.is_none() && is(b"BYSCORE") {
                by = Some(By::Score);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        let by = by.unwrap_or(By::Rank);
        let reverse = reverse.unwrap_or(false);
        // For a range by rank, Redis treats a count of -1 as no LIMIT.
        let limit = limit.filter(|(_, count)| by != By::Rank || *count != -1);
        if limit.is_some() && by == By::Rank && !form.limits_ranks {
            return Err(ReplyError::LIMIT_NEEDS_BOUNDS);
        }
        if with_scores && by == By::Member {
            return Err(ReplyError::WITHSCORES_BYLEX);
        }
        let swapped = reverse && by != By::Rank;
        let [low, high, ..] = *args.as_slice() else { return Err(ReplyError::SYNTAX) };
        let (low, high) = if swapped { (high, low) } else { (low, high) };
        Ok(RangeRequest { bounds: Bounds::read(by, low, high)?, reverse, with_scores, tells_absence, limit })
    }

    fn ranks(&self, set: &SortedSet, format: Format) -> Range<usize> {
        let range = self.bounds.ranks(set, self.reverse, format);
        let Some((offset, limit)) = self.limit else { return range };
        let size = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
        let skipped = size(offset).min(range.len());
        let count = size(limit).min(range.len() - skipped);
        if self.reverse {
            range.end - skipped - count..range.end - skipped
        } else {
            range.start + skipped..range.start + skipped + count
        }
    }
}

fn answer(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, form: Form) -> Outcome {
    let form = Form { takes_xx: reader.format().has(Feature::Redis812), ..form };
    let wanted = RangeRequest::read(args.from(1), form)?;
    let Some(set) = reader.collection::<SortedSet>(&args[0])? else {
        if wanted.tells_absence {
            reply.null_array()
        } else {
            reply.array(0)
        }
        return Ok(());
    };
    let ranks = wanted.ranks(&set, reader.format());
    open_members(reply, ranks.len(), wanted.with_scores);
    set.visit(ranks, wanted.reverse, |member, score| {
        write_member(reply, member, score, wanted.with_scores);
        true
    });
    Ok(())
}

pub(crate) fn zrange(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let form = Form { limits_ranks: reply.is_lenient(), ..Form::default() };
    answer(reader, args, reply, form)
}

pub(crate) fn zrevrange(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, Form { by: Some(By::Rank), reverse: Some(true), ..Form::default() })
}

pub(crate) fn zrangebyscore(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, Form { by: Some(By::Score), reverse: Some(false), ..Form::default() })
}

pub(crate) fn zrevrangebyscore(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, Form { by: Some(By::Score), reverse: Some(true), ..Form::default() })
}

pub(crate) fn zrangebylex(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, Form { by: Some(By::Member), reverse: Some(false), ..Form::default() })
}

pub(crate) fn zrevrangebylex(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    answer(reader, args, reply, Form { by: Some(By::Member), reverse: Some(true), ..Form::default() })
}

pub(crate) fn zrangestore(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let form = Form { stores: true, limits_ranks: reply.is_lenient(), ..Form::default() };
    let wanted = RangeRequest::read(args.from(2), form)?;
    let result = writer.reading(|reader| {
        let mut result = SortedSet::default();
        if let Some(set) = reader.collection::<SortedSet>(&args[1])? {
            let ranks = wanted.ranks(&set, reader.format());
            reader.meter().expect(ranks.len() * RANKED)?;
            set.visit(ranks, wanted.reverse, |member, score| {
                result.set(member, score, reader.settings());
                true
            });
        }
        Ok::<_, ReplyError>(result)
    })?;
    let key = writer.key(&args[0]);
    store(writer, key, result, "zrangestore", reply)
}
