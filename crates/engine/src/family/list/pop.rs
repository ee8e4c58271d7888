//! Commands that pop elements from a list: LPOP, RPOP, LMPOP.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};

use super::{end, record_pop, tell_popped};
use crate::{
    family::{Outcome, Popped, positive},
    keyspace::{Key, Writer},
    value::{Amount, End, Item, List},
};

pub(crate) fn lpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    pop(writer, args, reply, End::Front, EngineCommand::Lpop)
}

pub(crate) fn rpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    pop(writer, args, reply, End::Back, EngineCommand::Rpop)
}

fn pop(
    writer: &mut Writer<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
    end: End,
    command: EngineCommand,
) -> Outcome {
    if args.len() > 2 {
        return Err(ReplyError::wrong_arity(command.spec()));
    }
    let key = writer.key(&args[0]);
    let Some(count) = args.get(1) else {
        if !pop_one(writer, key, reply, end)? {
            reply.null();
        }
        return Ok(());
    };
    let count = positive(count)?;
    match writer.collection::<List>(key)? {
        None => reply.null_array(),
        Some(_) if count == 0 => reply.array(0),
        Some(_) => {
            pop_many(writer, key, reply, end, count)?;
        }
    }
    Ok(())
}

/// Pops one element and writes it to the reply. Returns false, without writing, if the list does not exist.
pub(super) fn pop_one(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    reply: &mut ReplyWriter<'_>,
    end: End,
) -> Result<bool, ReplyError> {
    let popped = writer.change(key, |list: &mut List, settings| {
        list.pop(end, 1, |text| reply.bulk(text));
        list.settle(settings);
    })?;
    writer.record(key, |form| record_pop(form, end, 1));
    if popped.is_some() {
        tell_popped(writer, key, end);
    }
    Ok(popped.is_some())
}

/// Pops up to `count` elements and writes them as an array. Returns false, without writing, if the list does not
/// exist.
pub(super) fn pop_many(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    reply: &mut ReplyWriter<'_>,
    end: End,
    count: usize,
) -> Result<bool, ReplyError> {
    writer.afford(key, |list: &List| list.price_of(count));
    writer.check_room(key, reply.room(), |list: &List| amount_at(list, end, count))?;
    let popped = writer.change(key, |list: &mut List, settings| {
        reply.array(count.min(list.len()));
        list.pop(end, count, |text| reply.bulk(text));
        list.settle(settings);
    })?;
    writer.record(key, |form| record_pop(form, end, count));
    if popped.is_some() {
        tell_popped(writer, key, end);
    }
    Ok(popped.is_some())
}

/// The amount of up to `count` elements at one end.
pub(super) fn amount_at(list: &List, end: End, count: usize) -> Amount {
    let count = count.min(list.len());
    let first = if end == End::Front { 0 } else { list.len() - count };
    let mut amount = Amount::default();
    list.walk(first..first + count, |_, item| {
        amount.add(if let Item::Text(text) = item { text.len() } else { 0 })
    });
    amount
}

/// The arguments of LMPOP and BLMPOP: `numkeys key... LEFT|RIGHT [COUNT count]`.
#[derive(Debug)]
pub(super) struct LmpopOptions<'a> {
    pub(super) keys: &'a [&'a [u8]],
    end: End,
    count: usize,
}

impl<'a> LmpopOptions<'a> {
    pub(super) fn read(args: Args<'a>) -> Result<LmpopOptions<'a>, ReplyError> {
        let Popped { keys, from: end, count } = Popped::read(args, |text| end(text).ok())?;
        Ok(LmpopOptions { keys, end, count: count.unwrap_or(1) })
    }

    /// Pops from the first list that exists. Returns false if none does.
    pub(super) fn pop(
        &self,
        writer: &mut Writer<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<bool, ReplyError> {
        for name in self.keys {
            let key = writer.key(name);
            if writer.collection::<List>(key)?.is_some() {
                reply.array(2);
                reply.bulk(name);
                return pop_many(writer, key, reply, self.end, self.count);
            }
        }
        Ok(false)
    }
}

pub(crate) fn lmpop(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if !LmpopOptions::read(args)?.pop(writer, reply)? {
        reply.null_array();
    }
    Ok(())
}
