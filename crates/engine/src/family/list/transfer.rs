//! Commands that move an element from one list to another: LMOVE, RPOPLPUSH.

use meridian_command::{Args, EngineCommand, ReplyError, ReplyWriter};

use super::{end, record_pop, tell_popped, tell_pushed};
use crate::{
    budget::tally,
    family::Outcome,
    keyspace::Writer,
    value::{End, List},
};

/// The source and destination lists of a move, and the end of each.
#[derive(Clone, Copy, Debug)]
pub(super) struct Move<'a> {
    pub(super) source: &'a [u8],
    destination: &'a [u8],
    from: End,
    to: End,
}

impl<'a> Move<'a> {
    /// Parses `source destination LEFT|RIGHT LEFT|RIGHT`.
    pub(super) fn read(args: Args<'a>) -> Result<Move<'a>, ReplyError> {
        let [source, destination, from, to, ..] = *args.as_slice() else { return Err(ReplyError::SYNTAX) };
        Ok(Move { source, destination, from: end(from)?, to: end(to)? })
    }

    /// Parses `source destination` for RPOPLPUSH, which moves from the tail to the head.
    pub(super) fn back_to_front(args: Args<'a>) -> Result<Move<'a>, ReplyError> {
        let [source, destination, ..] = *args.as_slice() else { return Err(ReplyError::SYNTAX) };
        Ok(Move { source, destination, from: End::Back, to: End::Front })
    }

    /// Moves one element and writes it to the reply. Returns false if the source list does not exist.
    pub(super) fn apply(
        self,
        writer: &mut Writer<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<bool, ReplyError> {
        let source = writer.key(self.source);
        let destination = writer.key(self.destination);
        if writer.collection::<List>(source)?.is_none() {
            return Ok(false);
        }
        writer.collection::<List>(destination)?;
        let mut moved = Vec::new();
        let push = if self.to == End::Front { EngineCommand::Lpush } else { EngineCommand::Rpush };
        if self.source == self.destination {
            // Rotate in a single change, so that a list of one element is not deleted in between.
            writer.change(source, |list: &mut List, settings| {
                list.pop(self.from, 1, |text| moved.extend_from_slice(text));
                list.prepare(&[&moved], settings);
                tally::moving(moved.len(), || list.push(self.to, &moved));
                list.settle(settings);
            })?;
            writer.record(source, |form| {
                // The push comes first, so that the list is never empty in between.
                if self.from != self.to {
                    record_pop(form.command(push).arg(&moved), self.from, 1);
                }
            });
        } else {
            writer.change(source, |list: &mut List, settings| {
                list.pop(self.from, 1, |text| moved.extend_from_slice(text));
                list.settle(settings);
            })?;
            writer.record(source, |form| record_pop(form, self.from, 1));
            writer.change_or_make(destination, |list: &mut List, settings| {
                list.prepare(&[&moved], settings);
                tally::moving(moved.len(), || list.push(self.to, &moved));
            })?;
            writer.record(destination, |form| _ = form.command(push).arg(&moved));
        }
        tell_pushed(writer, destination, self.to);
        tell_popped(writer, source, self.from);
        reply.bulk(&moved);
        Ok(true)
    }
}

pub(crate) fn lmove(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if !Move::read(args)?.apply(writer, reply)? {
        reply.null();
    }
    Ok(())
}

pub(crate) fn rpoplpush(writer: &mut Writer<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    if !Move::back_to_front(args)?.apply(writer, reply)? {
        reply.null();
    }
    Ok(())
}
