//! The CLAIM option of XREADGROUP: delivers entries that have been pending too long to the next consumer that reads.

use meridian_command::{ReplyError, ReplyWriter};

use super::{change_beside, reply_fields, reply_id};
use crate::{
    budget::tally,
    keyspace::{Key, Writer},
    value::stream::{ConsumerId, Owner, Pending, Stream, StreamEntry, StreamId},
};

/// The minimum delay, in milliseconds, before a blocked CLAIM checks again when no entry is pending.
const RECHECK_DELAY_MS_MIN: u64 = 100;

/// Writes an entry with its idle time in milliseconds and its previous delivery count.
pub(super) fn reply_entry(
    entry: &StreamEntry<'_>,
    idle_ms: u64,
    deliveries: u64,
    reply: &mut ReplyWriter<'_>,
) {
    reply.array(4);
    reply_id(entry.id, reply);
    reply_fields(entry, reply);
    reply.integer(idle_ms.cast_signed());
    reply.integer(deliveries.cast_signed());
}

/// Returns the ids of up to `count` pending entries that have been idle for at least `min_ms`, longest idle first.
pub(super) fn longest(
    stream: &mut Stream,
    group: &[u8],
    min_ms: u64,
    now_ms: u64,
    count: usize,
) -> Vec<StreamId> {
    let idle = stream.claimable(group, count, |pending| pending.is_idle(min_ms, now_ms));
    idle.into_iter().map(|(id, _)| id).collect()
}

/// Like [`longest`], for the stream at a key. The command can still be aborted afterwards, because only the group's
/// claim order has changed, which is a cache.
pub(super) fn peek(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    group: &[u8],
    min_ms: u64,
    count: usize,
) -> Result<Vec<StreamId>, ReplyError> {
    let now_ms = writer.time_ms();
    let (ids, units) = tally::aside(|| {
        let ids = change_beside(writer, key, |stream| (longest(stream, group, min_ms, now_ms, count), false));
        writer.record(key, |_| {});
        ids
    });
    tally::charge(units);
    Ok(ids?.unwrap_or_default())
}

/// Transfers a pending entry to a consumer, and writes it to the reply.
pub(super) fn hand_over(
    stream: &mut Stream,
    group: &[u8],
    consumer: ConsumerId,
    id: StreamId,
    now_ms: u64,
    reply: &mut ReplyWriter<'_>,
) {
    let before = stream.change_group(group, |group| {
        let before = group.pending(id).copied()?;
        let deliveries = Pending::next_delivery(before.deliveries, reply.format());
        group.deliver(id, Pending { delivered_ms: now_ms, deliveries, owner: Owner::Consumer(consumer) });
        group.consumer_mut(consumer).active_ms = Some(now_ms);
        Some(before)
    });
    if let (Some(before), Some(entry)) = (before.flatten(), stream.get(id)) {
        reply_entry(&entry, before.idle_ms(now_ms), before.deliveries, reply);
    }
}

/// Returns the milliseconds until an entry of these streams can first have been idle for `min_ms`. An entry that is
/// delivered in the meantime needs at least `min_ms` from its delivery.
pub(super) fn look_after_ms(
    writer: &mut Writer<'_>,
    keys: &[&[u8]],
    group: &[u8],
    min_ms: u64,
) -> Result<u64, ReplyError> {
    let now_ms = writer.time_ms();
    let mut next_ms = min_ms.max(RECHECK_DELAY_MS_MIN);
    for key in keys {
        let key = writer.key(key);
        let first = change_beside(writer, key, |stream| (stream.claimable(group, 1, |_| true).pop(), false))?;
        writer.record(key, |_| {});
        if let Some((_, Pending { delivered_ms, .. })) = first.flatten() {
            next_ms = next_ms.min(delivered_ms.saturating_add(min_ms).saturating_sub(now_ms));
        }
    }
    Ok(next_ms.max(1))
}
