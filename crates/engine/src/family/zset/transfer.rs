//! Commands that move members from one sorted set to another: ZMOVE, BZMOVE, ZMOVEMEMBER.

use std::collections::BTreeSet;

use meridian_command::{
    Args, EngineCommand, ReplyError, ReplyWriter,
    number::{parse_i64, shortest},
};
use meridian_topology::Format;

use super::{
    bound::{Bounds, By},
    pop::wait,
    tell_removed, write_score,
};
use crate::{
    budget::{
        cost::{ELEMENT_BYTES, RANKED},
        tally,
    },
    effect::EventClass,
    family::{Outcome, blocking::timeout_ms, element_count},
    keyspace::Writer,
    value::{Amount, Collection, SortedSet},
};

/// Members with their scores.
pub(crate) type Scored = Vec<(Vec<u8>, f64)>;

/// The members that a move takes from its source.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Selection<'a> {
    /// Up to this many.
    Lowest(usize),
    Highest(usize),
    /// Up to this many between two valid bounds.
    Scores([&'a [u8]; 2], usize),
    /// These, and with `Some` only those that the destination has (XX) or lacks (NX).
    Named(&'a [&'a [u8]], Option<bool>),
}

/// The arguments of a move.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScoredMove<'a> {
    pub(crate) source: &'a [u8],
    pub(crate) destination: &'a [u8],
    pub(crate) selection: Selection<'a>,
    /// That of BZMOVE, in milliseconds.
    timeout_ms: u64,
}

impl<'a> Selection<'a> {
    /// Parses `MIN|MAX`, and the options that follow later.
    fn at_end(
        end: &[u8],
        rest: impl FnOnce() -> Result<&'a [&'a [u8]], ReplyError>,
    ) -> Result<Selection<'a>, ReplyError> {
        let is_lowest = end.eq_ignore_ascii_case(b"MIN");
        if !is_lowest && !end.eq_ignore_ascii_case(b"MAX") {
            return Err(ReplyError::SYNTAX);
        }
        let count = count_option(rest()?)?.unwrap_or(1);
        Ok(if is_lowest { Selection::Lowest(count) } else { Selection::Highest(count) })
    }

    /// Parses `[NX|XX] MEMBERS count member…`, in any order.
    fn named(mut rest: &'a [&'a [u8]]) -> Result<Selection<'a>, ReplyError> {
        let mut only_new = false;
        let mut only_old = false;
        let mut names = None;
        while let [option, after @ ..] = rest {
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            rest = after;
            if is(b"NX") && !only_new {
                only_new = true;
            } else if is(b"XX") && !only_old {
                only_old = true;
            } else if is(b"MEMBERS")
                && names.is_none()
                && let [count, after @ ..] = rest
            {
                let count =
                    parse_i64(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
                let split = after.split_at_checked(count.ok_or(ReplyError::MEMBER_COUNT_NOT_POSITIVE)?);
                let (named, after) = split.ok_or(ReplyError::ZMOVEMEMBER_COUNT)?;
                (names, rest) = (Some(named), after);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        let names = names.ok_or(ReplyError::ZMOVEMEMBER_NO_MEMBERS)?;
        if only_new && only_old {
            return Err(NX_AND_XX);
        }
        Ok(Selection::Named(names, (only_new || only_old).then_some(only_old)))
    }

    /// The members to move, in the order of the reply.
    fn of(
        self,
        source: &SortedSet,
        destination: Option<&SortedSet>,
        format: Format,
    ) -> Result<Scored, ReplyError> {
        let mut found = Scored::new();
        let mut take = |member: &[u8], score| {
            tally::charge(RANKED + tally::copying(member.len()));
            found.push((member.to_vec(), score));
            true
        };
        let len = source.len();
        match self {
            Selection::Lowest(count) => source.visit(0..count.min(len), false, take),
            Selection::Highest(count) => source.visit(len - count.min(len)..len, true, take),
            Selection::Scores([low, high], count) => {
                let ranks = Bounds::read(By::Score, low, high)?.ranks(source, false, format);
                source.visit(ranks.start..ranks.start + count.min(ranks.len()), false, take);
            }
            Selection::Named(names, must_exist) => {
                let mut seen = BTreeSet::new();
                let exists = |name| destination.is_some_and(|set| set.score(name).is_some());
                for name in names {
                    if let Some(score) = source.score(name)
                        && must_exist.is_none_or(|wanted| exists(name) == wanted)
                        && seen.insert(name)
                    {
                        take(name, score);
                    }
                }
            }
        }
        Ok(found)
    }
}

const NX_AND_XX: ReplyError = ReplyError::new("ERR XX and NX options at the same time are not compatible");

fn count_option(options: &[&[u8]]) -> Result<Option<usize>, ReplyError> {
    match options {
        [] => Ok(None),
        [option, count] if option.eq_ignore_ascii_case(b"COUNT") => element_count(count).map(Some),
        _ => Err(ReplyError::SYNTAX),
    }
}

impl<'a> ScoredMove<'a> {
    /// Parses the arguments of one of the three commands.
    pub(crate) fn read(
        command: EngineCommand,
        args: &'a [&'a [u8]],
        now_ms: u64,
    ) -> Result<ScoredMove<'a>, ReplyError> {
        let [source, destination, ref rest @ ..] = *args else { return Err(ReplyError::SYNTAX) };
        let mut timeout = 0;
        let selection = match (command, rest) {
            (EngineCommand::Zmovemember, _) => Selection::named(rest)?,
            (EngineCommand::Bzmove, [end, seconds, options @ ..]) => Selection::at_end(end, || {
                timeout = timeout_ms(seconds, now_ms)?;
                Ok(options)
            })?,
            (_, [by, bounds @ ..]) if by.eq_ignore_ascii_case(b"BYSCORE") => {
                let [low, high, ref options @ ..] = *bounds else {
                    return Err(ReplyError::wrong_arity(command.spec()));
                };
                Bounds::read(By::Score, low, high)?;
                Selection::Scores([low, high], count_option(options)?.unwrap_or(usize::MAX))
            }
            (_, [end, options @ ..]) => Selection::at_end(end, || Ok(options))?,
            _ => return Err(ReplyError::SYNTAX),
        };
        Ok(ScoredMove { source, destination, selection, timeout_ms: timeout })
    }

    /// Moves the members, and returns them. `room` is the limit of their reply, in bytes.
    fn apply(&self, writer: &mut Writer<'_>, room: usize) -> Result<Scored, ReplyError> {
        let source = writer.key(self.source);
        let destination = writer.key(self.destination);
        if writer.collection::<SortedSet>(source)?.is_none() {
            return Ok(Scored::new());
        }
        writer.collection::<SortedSet>(destination)?;
        let reader = writer.reader();
        let [from, to] = [self.source, self.destination]
            .map(|key| reader.stored(writer.db_index(), key)?.collection::<SortedSet>());
        if self.source == self.destination {
            return Ok(Scored::new());
        }
        let Some(from) = from else { return Ok(Scored::new()) };
        let moved = self.selection.of(&from, to.as_deref(), reader.format())?;
        let amount =
            Amount { elements: moved.len(), bytes: moved.iter().map(|(member, _)| member.len()).sum() };
        let per_member = from.price_per_argument() + to.map_or(0, |to| to.price_per_argument());
        drop(from);
        if moved.is_empty() {
            return Ok(moved);
        }
        writer.meter().reserve(amount.bytes + amount.elements * ELEMENT_BYTES)?;
        if amount.reply_bytes_at_most() >= room {
            return Err(ReplyError::REPLY_TOO_LONG);
        }
        tally::afford(moved.len() * (2 * RANKED + 2 * per_member) + 4 * tally::hashing(amount.bytes));
        writer.change(source, |set: &mut SortedSet, _| {
            for (member, _) in moved.iter() {
                _ = set.remove(member)
            }
        })?;
        writer.record(source, |form| {
            _ = form.command(EngineCommand::Zrem).args(moved.iter().map(|(member, _)| &member[..]))
        });
        let event = match self.selection {
            Selection::Lowest(_) => "zpopmin",
            Selection::Highest(_) => "zpopmax",
            Selection::Scores(..) | Selection::Named(..) => "zrem",
        };
        tell_removed(writer, source, event);
        let changed = writer.change_or_make_if(destination, |set: &mut SortedSet, settings| {
            set.expect(moved.len(), settings);
            let mut changed = false;
            for (member, score) in &moved {
                if set.score(member) != Some(*score) {
                    tally::moving(member.len(), || set.set(member, *score, settings));
                    changed = true;
                }
            }
            (changed, changed)
        })?;
        if changed {
            writer.record(destination, |form| {
                form.command(EngineCommand::Zadd);
                for (member, score) in moved.iter() {
                    _ = form.arg(shortest(*score).as_bytes()).arg(member)
                }
            });
            writer.event(EventClass::SortedSet, "zadd", destination);
        }
        Ok(moved)
    }
}

/// Writes the reply of a move.
pub(crate) fn write_moved(moved: &[(Vec<u8>, f64)], reply: &mut ReplyWriter<'_>) {
    if moved.is_empty() {
        return reply.null_array();
    }
    reply.array(moved.len());
    for (member, score) in moved {
        reply.array(2);
        reply.bulk(member);
        write_score(reply, *score);
    }
}

pub(crate) fn zmove(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let wanted = ScoredMove::read(EngineCommand::Zmove, args.as_slice(), writer.time_ms())?;
    write_moved(&wanted.apply(writer, reply.room())?, reply);
    Ok(())
}

pub(crate) fn zmovemember(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let wanted = ScoredMove::read(EngineCommand::Zmovemember, args.as_slice(), writer.time_ms())?;
    write_moved(&wanted.apply(writer, reply.room())?, reply);
    Ok(())
}

pub(crate) fn bzmove(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let wanted = ScoredMove::read(EngineCommand::Bzmove, args.as_slice(), writer.time_ms())?;
    let may_wait = wanted.source != wanted.destination;
    let moved =
        if may_wait && writer.must_queue() { Scored::new() } else { wanted.apply(writer, reply.room())? };
    if may_wait && moved.is_empty() {
        return wait(writer, reply, vec![wanted.source], wanted.timeout_ms);
    }
    write_moved(&moved, reply);
    Ok(())
}
