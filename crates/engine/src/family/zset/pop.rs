//! Commands that pop from a sorted set: ZPOPMIN, ZPOPMAX, ZMPOP, and the blocking forms BZPOPMIN, BZPOPMAX, BZMPOP.

use meridian_command::{Args, EngineCommand, Protocol, ReplyError, ReplyWriter};

use super::{tell_removed, write_score};
use crate::{
    family::{Outcome, Popped, blocking::timeout_ms, positive},
    key_watch::{Awaits, Block, Empty},
    keyspace::{Key, Writer},
    value::{Amount, SortedSet},
};

/// Popped members with their scores.
type PoppedMembers = Vec<(Vec<u8>, f64)>;

/// The end of a sorted set to pop from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extreme {
    Lowest,
    Highest,
}

impl Extreme {
    fn event(self) -> &'static str {
        if self == Extreme::Lowest { "zpopmin" } else { "zpopmax" }
    }

    /// The ranks of up to `count` members at this end.
    fn ranks(self, set: &SortedSet, count: usize) -> std::ops::Range<usize> {
        let count = count.min(set.len());
        if self == Extreme::Lowest { 0..count } else { set.len() - count..set.len() }
    }

    /// Pops up to `count` members for a reply with `room` bytes. Returns `None` if the key does not exist.
    fn pop(
        self,
        writer: &mut Writer<'_>,
        key: Key<'_>,
        count: usize,
        room: usize,
    ) -> Result<Option<PoppedMembers>, ReplyError> {
        if count > 1 {
            writer.afford(key, |set: &SortedSet| set.price_of_removing(count));
            // ZMPOP names the key too.
            writer.check_room(key, room.saturating_sub(key.bytes.len()), |set: &SortedSet| {
                let mut removed = Amount::default();
                set.visit(self.ranks(set, count), false, |member, _| {
                    removed.add(member.len());
                    true
                });
                removed
            })?;
        }
        let popped = writer.change(key, |set: &mut SortedSet, _| {
            let range = self.ranks(set, count);
            let mut popped = Vec::with_capacity(range.len());
            set.visit(range.clone(), self == Extreme::Highest, |member, score| {
                popped.push((member.to_vec(), score));
                true
            });
            set.remove_range(range);
            popped
        })?;
        if let Some(popped) = &popped {
            let command =
                if self == Extreme::Lowest { EngineCommand::Zpopmin } else { EngineCommand::Zpopmax };
            writer.record(key, |form| _ = form.command(command).number(popped.len()));
            tell_removed(writer, key, self.event());
        }
        Ok(popped)
    }
}

pub(crate) fn zpopmin(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    pop(writer, args, reply, Extreme::Lowest)
}

pub(crate) fn zpopmax(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    pop(writer, args, reply, Extreme::Highest)
}

fn pop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, from: Extreme) -> Outcome {
    if args.len() > 2 {
        return Err(ReplyError::SYNTAX);
    }
    let count = args.get(1).map(positive).transpose()?;
    if count == Some(0) {
        writer.collection::<SortedSet>(writer.key(&args[0]))?;
        reply.array(0);
        return Ok(());
    }
    let popped =
        from.pop(writer, writer.key(&args[0]), count.unwrap_or(1), reply.room())?.unwrap_or_default();
    let pairs = count.is_some() && reply.protocol() == Protocol::Resp3;
    reply.array(if pairs { popped.len() } else { popped.len() * 2 });
    for (member, score) in popped {
        if pairs {
            reply.array(2);
        }
        reply.bulk(&member);
        write_score(reply, score);
    }
    Ok(())
}

/// The arguments of ZMPOP and BZMPOP: `numkeys key... MIN|MAX [COUNT count]`.
#[derive(Debug)]
struct ZmpopOptions<'a> {
    keys: &'a [&'a [u8]],
    from: Extreme,
    count: usize,
}

impl<'a> ZmpopOptions<'a> {
    fn read(args: Args<'a>) -> Result<ZmpopOptions<'a>, ReplyError> {
        let extreme = |text: &[u8]| {
            let named = [(&b"MIN"[..], Extreme::Lowest), (b"MAX", Extreme::Highest)];
            named.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, extreme)| extreme)
        };
        let Popped { keys, from, count } = Popped::read(args, extreme)?;
        Ok(ZmpopOptions { keys, from, count: count.unwrap_or(1) })
    }

    /// Pops from the first sorted set that exists. Returns false if none does.
    fn pop(&self, writer: &mut Writer<'_>, reply: &mut ReplyWriter<'_>) -> Result<bool, ReplyError> {
        for name in self.keys {
            let key = writer.key(name);
            let Some(popped) = self.from.pop(writer, key, self.count, reply.room())? else { continue };
            reply.array(2);
            reply.bulk(name);
            reply.array(popped.len());
            for (member, score) in popped {
                reply.array(2);
                reply.bulk(&member);
                write_score(reply, score);
            }
            return Ok(true);
        }
        Ok(false)
    }
}

pub(crate) fn zmpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if !ZmpopOptions::read(args)?.pop(writer, reply)? {
        reply.null_array();
    }
    Ok(())
}

pub(crate) fn bzpopmin(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    pop_or_wait(writer, args, reply, Extreme::Lowest)
}

pub(crate) fn bzpopmax(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    pop_or_wait(writer, args, reply, Extreme::Highest)
}

fn pop_or_wait(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    from: Extreme,
) -> Outcome {
    let (timeout, keys) = args.as_slice().split_last().ok_or(ReplyError::SYNTAX)?;
    let timeout_ms = timeout_ms(timeout, writer.time_ms())?;
    if writer.must_queue() {
        return wait(writer, reply, keys.to_vec(), timeout_ms);
    }
    for name in keys {
        let key = writer.key(name);
        let popped = from.pop(writer, key, 1, reply.room())?.and_then(|mut popped| popped.pop());
        if let Some((member, score)) = popped {
            reply.array(3);
            reply.bulk(name);
            reply.bulk(&member);
            write_score(reply, score);
            return Ok(());
        }
    }
    wait(writer, reply, keys.to_vec(), timeout_ms)
}

pub(crate) fn bzmpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = ZmpopOptions::read(args.from(1))?;
    let timeout_ms = timeout_ms(&args[0], writer.time_ms())?;
    if !writer.must_queue() && options.pop(writer, reply)? {
        return Ok(());
    }
    wait(writer, reply, options.keys.to_vec(), timeout_ms)
}

pub(super) fn wait(
    writer: &mut Writer<'_>,
    reply: &mut ReplyWriter<'_>,
    keys: Vec<&[u8]>,
    timeout_ms: u64,
) -> Outcome {
    let awaits = Awaits::SortedSet;
    writer.block(
        reply,
        Block { keys, awaits, empty: Empty::Array, timeout_ms, look_after_ms: None, retry: None },
    )
}
