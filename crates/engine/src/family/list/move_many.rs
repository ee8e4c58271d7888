//! Commands that move several elements from one list to another: LMOVEM, BLMOVEM.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};

use super::{end, pop::amount_at, record_pop, tell_popped, tell_pushed};
use crate::{
    budget::{
        cost::{ELEMENT, ELEMENT_BYTES},
        tally,
    },
    family::{Outcome, blocking::timeout_ms, element_count},
    key_watch::{Awaits, Block, Empty},
    keyspace::Writer,
    settings::EngineSettings,
    value::{End, List},
};

/// The arguments of LMOVEM.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListMove<'a> {
    pub(crate) source: &'a [u8],
    pub(crate) destination: &'a [u8],
    pub(crate) from: End,
    pub(crate) to: End,
    pub(crate) count: usize,
    /// The source must have at least this many elements, or none moves.
    pub(crate) count_min: usize,
    /// OBO: each element is pushed as it is popped. With BULK they keep their order.
    is_one_by_one: bool,
}

impl<'a> ListMove<'a> {
    /// Parses the arguments of LMOVEM, or of BLMOVEM, whose timeout in milliseconds is returned too.
    pub(crate) fn read(
        args: &[&'a [u8]],
        blocks: bool,
        now_ms: u64,
    ) -> Result<(ListMove<'a>, u64), ReplyError> {
        let [source, destination, from, to, ref rest @ ..] = *args else { return Err(ReplyError::SYNTAX) };
        let from = end(from)?;
        let to = end(to)?;
        let (timeout_ms, options) = match rest {
            [timeout, options @ ..] if blocks => (timeout_ms(timeout, now_ms)?, options),
            options => (0, options),
        };
        let is_first = |word: &[u8], names: [&[u8]; 2]| {
            names
                .iter()
                .position(|name| word.eq_ignore_ascii_case(name))
                .map(|at| at == 0)
                .ok_or(ReplyError::SYNTAX)
        };
        let (is_exact, count, is_one_by_one) = match options {
            [] => (false, 1, false),
            [selector, count, order] => (
                is_first(selector, [b"EXACTLY", b"COUNT"])?,
                element_count(count)?,
                is_first(order, [b"OBO", b"BULK"])?,
            ),
            _ => return Err(ReplyError::SYNTAX),
        };
        let count_min = if is_exact { count } else { 1 };
        Ok((ListMove { source, destination, from, to, count, count_min, is_one_by_one }, timeout_ms))
    }

    /// Orders the popped elements for one push. Returns the command for it.
    pub(crate) fn order_for_push(&self, popped: &mut [&[u8]]) -> EngineCommand {
        if !self.is_one_by_one && self.from == self.to {
            popped.reverse();
        }
        if self.to == End::Front { EngineCommand::Lpush } else { EngineCommand::Rpush }
    }

    /// Writes the pushed elements in the order that they have in the destination.
    pub(crate) fn answer(&self, pushed: &[&[u8]], reply: &mut ReplyWriter<'_>) {
        reply.array(pushed.len());
        match self.to {
            End::Front => pushed.iter().rev().for_each(|element| reply.bulk(element)),
            End::Back => pushed.iter().for_each(|element| reply.bulk(element)),
        }
    }

    /// Moves the elements and replies with them. Returns false if the source has too few.
    fn apply(&self, writer: &mut Writer<'_>, reply: &mut ReplyWriter<'_>) -> Result<bool, ReplyError> {
        let source = writer.key(self.source);
        let destination = writer.key(self.destination);
        let meter = writer.meter();
        let Some(list) = writer.collection::<List>(source)?.filter(|list| list.len() >= self.count_min)
        else {
            return Ok(false);
        };
        let count = self.count.min(list.len());
        let amount = amount_at(&list, self.from, count);
        let price = 2 * list.price_of(count);
        drop(list);
        writer.collection::<List>(destination)?;
        meter.reserve(amount.bytes + count * ELEMENT_BYTES)?;
        if amount.reply_bytes_at_most() >= reply.room() {
            return Err(ReplyError::REPLY_TOO_LONG);
        }
        tally::afford(price + count * ELEMENT + 3 * tally::copying(amount.bytes));
        let mut popped = Vec::with_capacity(count);
        let push_all = |list: &mut List, popped: &[Vec<u8>], settings: &EngineSettings| {
            let mut texts: Vec<&[u8]> = popped.iter().map(Vec::as_slice).collect();
            self.order_for_push(&mut texts);
            list.prepare(&texts, settings);
            for text in texts.iter() {
                tally::moving(text.len(), || list.push(self.to, text));
            }
        };
        let rotates = self.source == self.destination;
        writer.change(source, |list: &mut List, settings| {
            list.pop(self.from, count, |text| popped.push(text.to_vec()));
            // A rotation is a single change, so that the list is not deleted in between.
            if rotates {
                push_all(list, &popped, settings);
            }
            list.settle(settings);
        })?;
        let mut texts: Vec<&[u8]> = popped.iter().map(Vec::as_slice).collect();
        let push = self.order_for_push(&mut texts);
        if rotates {
            // The push comes first, so that the list is never empty in between.
            writer.record(source, |form| match self.from == self.to {
                false => record_pop(form.command(push).args(texts.iter().copied()), self.from, count),
                // The elements at that end change places.
                true if self.is_one_by_one && count > 1 => {
                    for (text, depth) in texts.iter().rev().zip(0_i64..) {
                        let index = if self.to == End::Front { depth } else { -1 - depth };
                        form.command(EngineCommand::Lset).number(index).arg(text);
                    }
                }
                true => {}
            });
        } else {
            writer.record(source, |form| record_pop(form, self.from, count));
            writer
                .change_or_make(destination, |list: &mut List, settings| push_all(list, &popped, settings))?;
            writer.record(destination, |form| _ = form.command(push).args(texts.iter().copied()));
        }
        tell_pushed(writer, destination, self.to);
        tell_popped(writer, source, self.from);
        self.answer(&texts, reply);
        Ok(true)
    }
}

pub(crate) fn lmovem(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (wanted, _) = ListMove::read(args.as_slice(), false, writer.time_ms())?;
    if !wanted.apply(writer, reply)? {
        reply.null_array();
    }
    Ok(())
}

pub(crate) fn blmovem(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let (wanted, timeout_ms) = ListMove::read(args.as_slice(), true, writer.time_ms())?;
    if !writer.must_queue() && wanted.apply(writer, reply)? {
        return Ok(());
    }
    let keys = vec![wanted.source];
    writer.block(
        reply,
        Block {
            keys,
            awaits: Awaits::List,
            empty: Empty::Array,
            timeout_ms,
            look_after_ms: None,
            retry: None,
        },
    )
}
