//! Commands about one slot of a numbered database: CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT.

use meridian_command::{Args, ReplyError, ReplyWriter};
use meridian_topology::Slot;

use crate::{
    family::{Outcome, integer},
    keyspace::{Reader, SlotKeys, Visited},
};

pub(crate) fn count(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let slot = slot(integer(&args[0])?).ok_or(ReplyError::INVALID_SLOT)?;
    reply.integer(keys_of(reader, slot).map_or(0, SlotKeys::len) as i64);
    Ok(())
}

pub(crate) fn keys(reader: &Reader<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Outcome {
    let number = integer(&args[0])?;
    let count = integer(&args[1])?;
    let count = usize::try_from(count).map_err(|_| ReplyError::INVALID_SLOT_OR_COUNT)?;
    let slot = slot(number).ok_or(ReplyError::INVALID_SLOT_OR_COUNT)?;
    let records = keys_of(reader, slot).into_iter().flat_map(SlotKeys::iter);
    let found: Vec<_> =
        records.filter(|record| reader.shows(record)).take(count).map(Visited::into_name).collect();
    reply.array(found.len());
    for key in found {
        reply.bulk(&key);
    }
    Ok(())
}

fn slot(number: i64) -> Option<Slot> {
    u16::try_from(number).ok().and_then(Slot::new)
}

fn keys_of<'a>(reader: &Reader<'a>, slot: Slot) -> Option<SlotKeys<'a>> {
    reader.keyspace().map(|keyspace| keyspace.slot(slot))
}
