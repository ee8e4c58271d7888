//! Runs the commands that move elements between keys as commands with one key each, so that a large key is not copied.

use std::collections::BTreeSet;

use meridian_command::{
    EngineCommand, Protocol, ReplyError, ReplyWriter,
    number::{parse_f64, parse_u64},
    wire::{Head, Record},
};
use meridian_topology::Feature;

use super::call_quietly;
use crate::{
    family::{
        Outcome,
        list::move_many::ListMove,
        transactions::program_writes::bulk,
        zset::transfer::{Scored, ScoredMove, Selection, write_moved},
    },
    keyspace::Writer,
    value::End,
};

/// A longer timeout of a blocking command is left for its handler to check, in seconds.
const TIMEOUT_MAX: f64 = 1e9;

/// Runs LMOVE, SMOVE and the like as commands with one key each. `None` for other commands, and for invalid arguments.
pub(super) fn move_element(
    writer: &mut Writer<'_>,
    head: Head,
    args: &[&[u8]],
    reply: &mut ReplyWriter<'_>,
) -> Option<Outcome> {
    use EngineCommand as C;
    let is_left =
        |end: &[u8]| [&b"RIGHT"[..], b"LEFT"].iter().position(|name| end.eq_ignore_ascii_case(name));
    let is_timeout =
        |text: &[u8]| parse_f64(text).is_some_and(|seconds| (0.0..TIMEOUT_MAX).contains(&seconds));
    let has_expiries = writer.format().has(Feature::Redis812);
    let mut call =
        |command, args: &[&[u8]]| call_quietly(writer, &Record::of(Head { command, ..head }, args));
    let (from, to, ends) = match (head.command, args) {
        (C::Smove, &[from, to, member]) => {
            let types = [from, to].map(|key| call(C::Type, &[key]));
            if types[0] != b"+none\r\n" && types.iter().any(|one| one != b"+set\r\n" && one != b"+none\r\n") {
                return Some(Err(ReplyError::WRONG_TYPE));
            }
            let expiry = has_expiries.then(|| call(C::Spexpiretime, &[from, b"MEMBERS", b"1", member]));
            let removed = call(C::Srem, &[from, member]);
            let mut added = (removed == b":1\r\n").then(|| call(C::Sadd, &[to, member]));
            if let Some(expiry) = expiry
                && added.as_ref().is_some_and(|added| added.starts_with(b":"))
            {
                let at_ms = expiry
                    .strip_prefix(b"*1\r\n:")
                    .map(<[u8]>::trim_ascii)
                    .filter(|at_ms| !at_ms.starts_with(b"-"));
                let (command, args) = expiry_call(to, member, at_ms);
                added = Some(call(command, &args));
            }
            return Some(end_move(writer, &removed, added, reply));
        }
        (C::Lmove, &[from, to, pops, pushes]) => (from, to, [is_left(pops)?, is_left(pushes)?]),
        (C::Blmove, &[from, to, pops, pushes, timeout]) if is_timeout(timeout) => {
            (from, to, [is_left(pops)?, is_left(pushes)?])
        }
        (C::Rpoplpush, &[from, to]) => (from, to, [0, 1]),
        (C::Brpoplpush, &[from, to, timeout]) if is_timeout(timeout) => (from, to, [0, 1]),
        _ => return None,
    };
    if !matches!(&call(C::Type, &[to])[..], b"+list\r\n" | b"+none\r\n")
        && call(C::Type, &[from]) != b"+none\r\n"
    {
        return Some(Err(ReplyError::WRONG_TYPE));
    }
    let popped = call([C::Rpop, C::Lpop][ends[0]], &[from]);
    let pushed = bulk(&popped).map(|element| call([C::Rpush, C::Lpush][ends[1]], &[to, element]));
    Some(end_move(writer, &popped, pushed, reply))
}

/// Replies with the reply to the removal. If the insertion has failed, the trial stops: the element would be lost.
pub(super) fn end_move(
    writer: &mut Writer<'_>,
    removed: &[u8],
    inserted: Option<Vec<u8>>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    if let Some(error) = inserted.as_deref().and_then(ReplyError::from_reply) {
        writer.stop_trial(&error);
        return Err(error);
    }
    ReplyError::from_reply(removed).map_or(Ok(()), Err)?;
    reply.raw(removed);
    Ok(())
}

/// The command that gives a member of a set an expiry, as a real time in milliseconds, or none.
pub(crate) fn expiry_call<'a>(
    key: &'a [u8],
    member: &'a [u8],
    at_ms: Option<&'a [u8]>,
) -> (EngineCommand, Vec<&'a [u8]>) {
    match at_ms {
        Some(at_ms) => (EngineCommand::Spexpireat, vec![key, at_ms, b"MEMBERS", b"1", member]),
        None => (EngineCommand::Spersist, vec![key, b"MEMBERS", b"1", member]),
    }
}

/// The parts of one command of a client, which reply in RESP2.
struct Parts<'w, 'a> {
    writer: &'w mut Writer<'a>,
    head: Head,
}

impl Parts<'_, '_> {
    /// Runs a part before which nothing has changed.
    fn call(&mut self, command: EngineCommand, args: &[&[u8]]) -> Result<Vec<u8>, ReplyError> {
        let head = Head { command, protocol: Protocol::Resp2, ..self.head };
        let reply = call_quietly(self.writer, &Record::of(head, args));
        ReplyError::from_reply(&reply).map_or(Ok(reply), Err)
    }

    /// Runs the insertion. If it fails, the trial stops: the elements would be lost.
    fn insert(&mut self, command: EngineCommand, key: &[u8], args: &[&[u8]]) -> Outcome {
        self.call(command, &[&[key], args].concat())
            .map(drop)
            .inspect_err(|error| self.writer.stop_trial(error))
    }

    /// Fails if a key holds another type than `wanted`. Returns whether it exists.
    fn has_type(&mut self, key: &[u8], wanted: &[u8]) -> Result<bool, ReplyError> {
        match self.call(EngineCommand::Type, &[key])?[1..].trim_ascii() {
            b"none" => Ok(false),
            found if found == wanted => Ok(true),
            _ => Err(ReplyError::WRONG_TYPE),
        }
    }

    /// Returns false if the source has too few elements.
    fn move_elements(
        &mut self,
        wanted: &ListMove<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<bool, ReplyError> {
        // Both keys are asked before either decides, so that one more run has both replies.
        let destination = self.has_type(wanted.destination, b"list");
        let length = self.call(EngineCommand::Llen, &[wanted.source])?;
        if parse_u64(length[1..].trim_ascii()).is_none_or(|length| length < wanted.count_min as u64) {
            return Ok(false);
        }
        destination?;
        let pop = if wanted.from == End::Front { EngineCommand::Lpop } else { EngineCommand::Rpop };
        let popped = self.call(pop, &[wanted.source, wanted.count.to_string().as_bytes()])?;
        let mut elements: Vec<&[u8]> = texts(&popped).flatten().collect();
        if !elements.is_empty() {
            let push = wanted.order_for_push(&mut elements);
            self.insert(push, wanted.destination, &elements)?;
            wanted.answer(&elements, reply);
        }
        Ok(!elements.is_empty())
    }

    fn move_scored(&mut self, wanted: &ScoredMove<'_>) -> Result<Scored, ReplyError> {
        use EngineCommand as C;
        let destination = self.has_type(wanted.destination, b"zset");
        if !self.has_type(wanted.source, b"zset")? {
            return Ok(Scored::new());
        }
        destination?;
        let source = wanted.source;
        let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX).to_string().into_bytes();
        let found = match wanted.selection {
            Selection::Lowest(count) => self.call(C::Zpopmin, &[source, &number(count)])?,
            Selection::Highest(count) => self.call(C::Zpopmax, &[source, &number(count)])?,
            Selection::Scores([low, high], count) => self.call(
                C::Zrangebyscore,
                &[source, low, high, b"WITHSCORES", b"LIMIT", b"0", &number(count)],
            )?,
            Selection::Named(names, _) => self.call(C::Zmscore, &[&[source], names].concat())?,
        };
        let pairs: Vec<[&[u8]; 2]> = if let Selection::Named(names, must_exist) = wanted.selection {
            let existing = self.call(C::Zmscore, &[&[wanted.destination], names].concat())?;
            let mut seen = BTreeSet::new();
            let named = names.iter().zip(texts(&found)).zip(texts(&existing));
            let allowed = named.filter(|(_, old)| must_exist.is_none_or(|wanted| old.is_some() == wanted));
            allowed
                .filter_map(|((name, score), _)| {
                    let score = score?;
                    seen.insert(*name).then_some([*name, score])
                })
                .collect()
        } else {
            texts(&found).flatten().collect::<Vec<_>>().as_chunks().0.to_vec()
        };
        if pairs.is_empty() {
            return Ok(Scored::new());
        }
        if matches!(wanted.selection, Selection::Scores(..) | Selection::Named(..)) {
            let members = pairs.iter().map(|[member, _]| *member);
            self.call(C::Zrem, &std::iter::once(source).chain(members).collect::<Vec<_>>())?;
        }
        let added: Vec<&[u8]> = pairs.iter().flat_map(|[member, score]| [*score, *member]).collect();
        self.insert(C::Zadd, wanted.destination, &added)?;
        let scored = pairs.iter().map(|[member, score]| Some((member.to_vec(), parse_f64(score)?)));
        scored.collect::<Option<_>>().ok_or(ReplyError::INTERNAL_MALFORMED)
    }
}

/// The strings and nulls of an array in RESP2.
fn texts(reply: &[u8]) -> impl Iterator<Item = Option<&[u8]>> {
    super::nested_reply::elements(reply).into_iter().flatten().map(bulk)
}

/// Runs LMOVEM and BLMOVEM. `None` for other commands.
pub(super) fn move_elements(
    writer: &mut Writer<'_>,
    head: Head,
    args: &[&[u8]],
    reply: &mut ReplyWriter<'_>,
) -> Option<Outcome> {
    matches!(head.command, EngineCommand::Lmovem | EngineCommand::Blmovem).then(|| {
        let (wanted, _) = ListMove::read(args, head.command == EngineCommand::Blmovem, writer.time_ms())?;
        if !(Parts { writer, head }).move_elements(&wanted, reply)? {
            reply.null_array();
        }
        Ok(())
    })
}

/// Runs ZMOVE, BZMOVE and ZMOVEMEMBER. `None` for other commands.
pub(super) fn move_scored(
    writer: &mut Writer<'_>,
    head: Head,
    args: &[&[u8]],
    reply: &mut ReplyWriter<'_>,
) -> Option<Outcome> {
    matches!(head.command, EngineCommand::Zmove | EngineCommand::Bzmove | EngineCommand::Zmovemember).then(
        || {
            let wanted = ScoredMove::read(head.command, args, writer.time_ms())?;
            write_moved(&Parts { writer, head }.move_scored(&wanted)?, reply);
            Ok(())
        },
    )
}
