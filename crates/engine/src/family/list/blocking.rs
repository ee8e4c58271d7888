//! Blocking list commands: BLPOP, BRPOP, BLMOVE, BRPOPLPUSH, BLMPOP. Each behaves like its non-blocking form, but
//! blocks the client if there is no element to pop.

use meridian_command::{Args, ReplyError, ReplyWriter};

use super::{
    pop::{LmpopOptions, pop_one},
    transfer::Move,
};
use crate::{
    family::{Outcome, blocking::timeout_ms},
    key_watch::{Awaits, Block, Empty},
    keyspace::Writer,
    value::{End, List},
};

pub(crate) fn blpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    pop(writer, args, reply, End::Front)
}

pub(crate) fn brpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    pop(writer, args, reply, End::Back)
}

fn pop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>, end: End) -> Outcome {
    let (timeout, keys) = args.as_slice().split_last().ok_or(ReplyError::SYNTAX)?;
    let timeout_ms = timeout_ms(timeout, writer.time_ms())?;
    for name in keys {
        let key = writer.key(name);
        if !writer.must_queue() && writer.collection::<List>(key)?.is_some() {
            reply.array(2);
            reply.bulk(name);
            pop_one(writer, key, reply, end)?;
            return Ok(());
        }
    }
    wait(writer, reply, keys.to_vec(), Empty::Array, timeout_ms)
}

pub(crate) fn blmove(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let transfer = Move::read(args)?;
    move_or_wait(writer, transfer, &args[4], reply)
}

pub(crate) fn brpoplpush(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let transfer = Move::back_to_front(args)?;
    move_or_wait(writer, transfer, &args[2], reply)
}

fn move_or_wait(
    writer: &mut Writer<'_>,
    transfer: Move<'_>,
    timeout: &[u8],
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let timeout_ms = timeout_ms(timeout, writer.time_ms())?;
    if !writer.must_queue() && transfer.apply(writer, reply)? {
        return Ok(());
    }
    wait(writer, reply, vec![transfer.source], Empty::Bulk, timeout_ms)
}

pub(crate) fn blmpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let options = LmpopOptions::read(args.from(1))?;
    let timeout_ms = timeout_ms(&args[0], writer.time_ms())?;
    if !writer.must_queue() && options.pop(writer, reply)? {
        return Ok(());
    }
    wait(writer, reply, options.keys.to_vec(), Empty::Array, timeout_ms)
}

fn wait(
    writer: &mut Writer<'_>,
    reply: &mut ReplyWriter<'_>,
    keys: Vec<&[u8]>,
    empty: Empty,
    timeout_ms: u64,
) -> Outcome {
    writer.block(
        reply,
        Block { keys, awaits: Awaits::List, empty, timeout_ms, look_after_ms: None, retry: None },
    )
}
