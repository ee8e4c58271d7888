//! Stream commands.

pub(crate) mod ack;
pub(crate) mod add;
pub(crate) mod claim;
pub(crate) mod delete;
pub(crate) mod group;
pub(crate) mod idempotency;
mod idle;
pub(crate) mod info;
pub(crate) mod nack;
pub(crate) mod pending;
mod plan;
mod quota;
pub(crate) mod range;
pub(crate) mod read;
mod record;
pub(crate) mod setid;
mod syntax;

use meridian_command::{EngineCommand, ReplyError, ReplyWriter};

use crate::{
    budget::tally,
    keyspace::{Key, Writer},
    value::stream::{ConsumerGroup, ConsumerId, Stream, StreamEntry, StreamId},
};

/// Writes a stream id in the form `ms-seq`.
fn reply_id(id: StreamId, reply: &mut ReplyWriter<'_>) {
    tally::charge(12);
    reply.bulk(id.to_string().as_bytes());
}

/// Writes a stream entry: its id, and an array of alternating fields and values.
fn reply_entry(entry: &StreamEntry<'_>, reply: &mut ReplyWriter<'_>) {
    reply.array(2);
    reply_id(entry.id, reply);
    reply_fields(entry, reply);
}

fn reply_fields(entry: &StreamEntry<'_>, reply: &mut ReplyWriter<'_>) {
    reply.array(entry.fields.len() * 2);
    for (field, value) in entry.fields.clone() {
        reply.bulk(field);
        reply.bulk(value);
    }
}

/// Writes an array whose length is not known in advance. `write` writes the elements and returns their number.
fn reply_counted(reply: &mut ReplyWriter<'_>, write: impl FnOnce(&mut ReplyWriter<'_>) -> usize) {
    let mut body = Vec::new();
    let count = write(&mut reply.beside(&mut body));
    reply.array(count);
    reply.raw(&body);
}

/// Writes up to `count` entries as one array.
fn reply_entries<'a>(
    entries: impl Iterator<Item = StreamEntry<'a>>,
    count: usize,
    reply: &mut ReplyWriter<'_>,
) {
    reply_counted(reply, |reply| {
        let mut written = 0;
        for entry in entries.take(count) {
            // The bytes beyond the limit are dropped, so they would never be charged.
            if reply.is_over() {
                break;
            }
            reply_entry(&entry, reply);
            written += 1;
        }
        written
    });
}

/// Finds or creates a consumer, and updates its seen time. Emits `xgroup-createconsumer` for a new one.
///
/// The caller must follow it with [`record::record_deliveries`].
fn consumer(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    group: &[u8],
    name: &[u8],
) -> Result<Option<ConsumerId>, ReplyError> {
    let now_ms = writer.original_time_ms();
    let found = change_group(writer, key, group, |group| {
        let (id, is_new) = group.find_or_make(name, now_ms);
        // Updating the seen time does not count as a change, because no blocked client waits for it.
        group.consumer_mut(id).seen_ms = now_ms;
        ((id, is_new), is_new)
    })?;
    if let Some((_, true)) = found {
        writer.record(key, |form| _ = form.command(EngineCommand::XgroupCreateconsumer).arg(group).arg(name));
        writer.event(crate::effect::EventClass::Stream, "xgroup-createconsumer", key);
    }
    Ok(found.map(|(id, _)| id))
}

/// Changes a stream's metadata, such as its groups or last id. This wakes blocked clients, but does not affect WATCH
/// or client-side caches. The closure also returns whether it changed anything. Returns `None` if the key does not
/// exist.
fn change_beside<R>(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    change: impl FnOnce(&mut Stream) -> (R, bool),
) -> Result<Option<R>, ReplyError> {
    let changed = writer.change_if(key, |stream: &mut Box<Stream>, _| (change(stream), false))?;
    if matches!(changed, Some((_, true))) {
        writer.changed_beside(key);
    }
    Ok(changed.map(|(outcome, _)| outcome))
}

/// Changes a consumer group in place. The closure also returns whether it changed anything. Returns `None` if the key
/// or group does not exist.
fn change_group<R>(
    writer: &mut Writer<'_>,
    key: Key<'_>,
    group: &[u8],
    change: impl FnOnce(&mut ConsumerGroup) -> (R, bool),
) -> Result<Option<R>, ReplyError> {
    let changed = change_beside(writer, key, |stream| match stream.change_group(group, change) {
        Some((outcome, changed)) => (Some(outcome), changed),
        None => (None, false),
    })?;
    Ok(changed.flatten())
}
