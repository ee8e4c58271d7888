//! The CLAIM option of XREADGROUP: delivers entries that have been pending too long to the next consumer that reads.

use meridian_command::{ReplyError, ReplyWriter};

use super::{change_beside, reply_fields, reply_id};
use crate::{
    keyspace::Writer,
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

/// Iterates over a group's pending entries, longest idle first. Skips those that were deleted from the stream.
fn pending(stream: &mut Stream, group: &[u8]) -> impl Iterator<Item = (StreamId, Pending)> {
    stream.change_group(group, |group| group.order_by_time());
    let stream = &*stream;
    let pending = stream.group(group).into_iter().flat_map(|group| group.by_time());
    pending.filter(|(id, _)| stream.get(*id).is_some())
}

/// Returns the ids of up to `count` pending entries that have been idle for at least `min_ms`, longest idle first.
pub(super) fn longest(
    stream: &mut Stream,
    group: &[u8],
    min_ms: u64,
    now_ms: u64,
    count: usize,
) -> Vec<StreamId> {
    let is_idle = |(_, pending): &(StreamId, Pending)| pending.is_idle(min_ms, now_ms);
    pending(stream, group).take_while(is_idle).map(|(id, _)| id).take(count).collect()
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
        let deliveries = Pending::next_delivery(before.deliveries, reply.is_legacy());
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
        let first = change_beside(writer, key, |stream| (pending(stream, group).next(), false))?;
        writer.record(key, |_| {});
        if let Some((_, Pending { delivered_ms, .. })) = first.flatten() {
            next_ms = next_ms.min(delivered_ms.saturating_add(min_ms).saturating_sub(now_ms));
        }
    }
    Ok(next_ms.max(1))
}
