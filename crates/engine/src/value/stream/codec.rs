//! The snapshot encoding of a stream: the metadata that cannot be derived from the nodes, the nodes verbatim, and then
//! the groups.
//!
//! Producers and released entries use spare bits of the flags byte in a group's header, so a stream without them has no
//! bytes for them. The idempotent producers follow the groups, as a pseudo-group with a
//! group header.

use super::{ConsumerGroup, Owner, Pending, Producers, Stream, StreamId, node::StreamNode};
use crate::snapshot::{CorruptSnapshot, Input, put_bytes, put_varint};

/// Flag: the group's `entries_read` counter is known.
const HAS_READ: u8 = 1;
/// Flag: the group's released entries follow its consumers.
const HAS_RELEASED: u8 = 2;
/// Flag: this record holds the idempotent producers instead of a group.
const PRODUCERS: u8 = 4;

impl Stream {
    /// Appends the whole stream to a snapshot.
    pub(super) fn encode_all(&self, out: &mut Vec<u8>) {
        self.encode_piece(0, usize::MAX, out);
    }

    /// Appends the stream from node `first` onwards, until about `bytes` are written. Returns the index of the next
    /// node, if any remain.
    pub(crate) fn encode_piece(&self, first: usize, bytes: usize, out: &mut Vec<u8>) -> Option<usize> {
        let end = out.len().saturating_add(bytes);
        if first == 0 {
            put_id(out, self.last_id);
            put_id(out, self.max_deleted_id);
            put_varint(out, self.entries_added);
            put_varint(out, self.nodes.len() as u64);
        }
        for (at, node) in (first..).zip(self.nodes.iter_from(first)) {
            if at > first && out.len() >= end {
                return Some(at);
            }
            put_id(out, node.first);
            put_bytes(out, node.bytes());
        }
        put_varint(out, self.groups.len() as u64 + u64::from(self.producers.is_some()));
        for (name, group) in &self.groups {
            put_bytes(out, name);
            encode_group(out, group);
        }
        if let Some(producers) = &self.producers {
            put_bytes(out, b"");
            put_id(out, StreamId::MIN);
            out.push(PRODUCERS);
            encode_producers(out, producers);
        }
        None
    }

    /// Decodes a stream from a snapshot.
    pub(super) fn decode_all(input: &mut Input<'_>) -> Result<Stream, CorruptSnapshot> {
        let mut stream = Stream {
            last_id: id(input)?,
            max_deleted_id: id(input)?,
            entries_added: input.varint()?,
            ..Stream::default()
        };
        for _ in 0..input.varint()? {
            let first = id(input)?;
            let node = StreamNode::restore(first, input.bytes()?).ok_or(CorruptSnapshot::Malformed)?;
            if stream.nodes.back().is_some_and(|before| before.last >= first) || node.last > stream.last_id {
                return Err(CorruptSnapshot::Malformed);
            }
            stream.length += node.live;
            stream.node_bytes += node.heap_size();
            stream.entry_bytes += node.end();
            stream.nodes.push_back(node.into());
        }
        stream.find_first();
        for _ in 0..input.varint()? {
            let name = input.bytes()?;
            let last_id = id(input)?;
            let flags = input.byte()?;
            if flags == PRODUCERS {
                stream.producers = Some(Box::new(decode_producers(input)?));
            } else if !stream.make_group(name, decode_group(input, last_id, flags)?) {
                return Err(CorruptSnapshot::Malformed);
            }
        }
        Ok(stream)
    }
}

fn encode_group(out: &mut Vec<u8>, group: &ConsumerGroup) {
    put_id(out, group.last_id);
    let has_released = group.released_count() > 0;
    out.push(u8::from(group.entries_read.is_some()) * HAS_READ + u8::from(has_released) * HAS_RELEASED);
    put_varint(out, group.entries_read.unwrap_or(0));
    put_varint(out, group.consumers().len() as u64);
    for consumer in group.consumers() {
        put_bytes(out, &consumer.name);
        put_varint(out, consumer.seen_ms);
        put_option(out, consumer.active_ms);
        put_varint(out, consumer.pending_count() as u64);
        for entry in consumer.pending_from(StreamId::MIN) {
            let (delivered_ms, deliveries) =
                group.pending(entry).map_or((0, 0), |pending| (pending.delivered_ms, pending.deliveries));
            put_id(out, entry);
            put_varint(out, delivered_ms);
            put_varint(out, deliveries);
        }
    }
    if has_released {
        put_varint(out, group.released_count() as u64);
        for entry in group.released() {
            put_id(out, entry);
            put_varint(out, group.pending(entry).map_or(0, |pending| pending.deliveries));
        }
    }
}

fn encode_producers(out: &mut Vec<u8>, producers: &Producers) {
    let Producers { duration_s, size_max, added, duplicates, .. } = *producers;
    for number in [duration_s, size_max, added, duplicates, producers.iter().count() as u64] {
        put_varint(out, number);
    }
    for (producer, messages) in producers.iter() {
        let messages: Vec<(&[u8], StreamId)> = messages.collect();
        put_bytes(out, producer);
        put_varint(out, messages.len() as u64);
        for (message, entry) in messages {
            put_bytes(out, message);
            put_id(out, entry);
        }
    }
}

fn decode_producers(input: &mut Input<'_>) -> Result<Producers, CorruptSnapshot> {
    let mut producers = Producers::default();
    (producers.duration_s, producers.size_max) = (input.varint()?, input.varint()?);
    (producers.added, producers.duplicates) = (input.varint()?, input.varint()?);
    for _ in 0..input.varint()? {
        let producer = input.bytes()?;
        for _ in 0..input.varint()? {
            producers.insert(producer, input.bytes()?, id(input)?);
        }
    }
    Ok(producers)
}

fn decode_group(
    input: &mut Input<'_>,
    last_id: StreamId,
    flags: u8,
) -> Result<ConsumerGroup, CorruptSnapshot> {
    let read = input.varint()?;
    let mut group = ConsumerGroup::new(last_id, (flags & HAS_READ != 0).then_some(read));
    for _ in 0..input.varint()? {
        let name = input.bytes()?;
        let (owner, is_new) = group.find_or_make(name, input.varint()?);
        if !is_new {
            return Err(CorruptSnapshot::Malformed);
        }
        group.consumer_mut(owner).active_ms = option(input)?;
        for _ in 0..input.varint()? {
            let entry = id(input)?;
            let pending = Pending {
                delivered_ms: input.varint()?,
                deliveries: input.varint()?,
                owner: Owner::Consumer(owner),
            };
            if group.pending(entry).is_some() {
                return Err(CorruptSnapshot::Malformed);
            }
            group.deliver(entry, pending);
        }
    }
    for _ in 0..if flags & HAS_RELEASED == 0 { 0 } else { input.varint()? } {
        group.release(id(input)?, input.varint()?);
    }
    Ok(group)
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_varint(out, id.ms);
    put_varint(out, id.seq);
}

fn id(input: &mut Input<'_>) -> Result<StreamId, CorruptSnapshot> {
    Ok(StreamId::new(input.varint()?, input.varint()?))
}

fn put_option(out: &mut Vec<u8>, number: Option<u64>) {
    out.push(u8::from(number.is_some()));
    put_varint(out, number.unwrap_or(0));
}

fn option(input: &mut Input<'_>) -> Result<Option<u64>, CorruptSnapshot> {
    let is_some = input.byte()? != 0;
    let number = input.varint()?;
    Ok(is_some.then_some(number))
}
