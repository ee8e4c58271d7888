//! Converts between the engine's values and the encoding-independent plain values of RDB.

use std::collections::BTreeMap;

use meridian_command::ReplyError;

use super::{
    Plain, PlainArray, PlainConsumer, PlainField, PlainGroup, PlainJson, PlainMember, PlainPending,
    PlainProducers, PlainStream, stream::PlainEntry,
};
use crate::{
    budget::tally,
    keyspace::{Key, Writer},
    settings::EngineSettings,
    value::{
        Amount, Collection, End, FieldExpiry, Hash, List, Set, SortedSet, StringForm, StringValue, Value,
        ValueRef, Variant,
        array::{Array, INDEX_MAX},
        json::{DEPTH_MAX, Document},
        stream::{ConsumerGroup, NewId, NodeLimits, Owner, Pending, Producers, Stream, StreamId},
    },
};

/// The reason why a plain value cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotRestored {
    /// The value is a hash or a set whose fields or members have all expired.
    Gone,
    /// The value violates an invariant of its type.
    Corrupt,
}

/// Units of work to convert a value of this amount to its plain form, and to write that as a payload.
pub(crate) fn price_of_encoding(value: &ValueRef<'_>, amount: Amount) -> usize {
    // The fields of a stream's entries do not count as elements, but are encoded one by one.
    match value {
        ValueRef::Stream(_) => amount.elements * 25 + amount.bytes,
        _ => amount.elements * 20 + amount.bytes / 8,
    }
}

/// Converts a value to its plain form, omitting expired fields and members.
pub(crate) fn plain(value: ValueRef<'_>, now_ms: u64) -> Plain {
    let amount = value.whole_amount();
    tally::charge(price_of_encoding(&value, amount));
    tally::allocate(amount.bytes);
    match value {
        ValueRef::Str { bytes, .. } => Plain::Text(bytes.to_vec()),
        ValueRef::List(list) => {
            let mut elements = Vec::new();
            list.walk(0..list.len(), |_, item| elements.push(item.text().to_vec()));
            Plain::List(elements)
        }
        ValueRef::Set(set) => match set.expiring() {
            Some(hash) => {
                Plain::set_of(hash.fields(now_ms).map(|field| (field.name.to_vec(), field.expiry)).collect())
            }
            None => Plain::Set(set.members(now_ms).map(|member| member.to_vec()).collect()),
        },
        ValueRef::Hash(hash) => Plain::Hash(
            hash.fields(now_ms)
                .map(|field| (field.name.to_vec(), field.value.to_vec(), field.expiry))
                .collect(),
        ),
        ValueRef::SortedSet(set) => {
            let mut members = Vec::new();
            set.visit(0..set.len(), false, |member, score| {
                members.push((member.to_vec(), score));
                true
            });
            Plain::SortedSet(members)
        }
        ValueRef::Stream(stream) => Plain::Stream(plain_stream(stream)),
        ValueRef::Array(array) => Plain::Array(PlainArray {
            next: array.next().unwrap_or(u64::MAX),
            elements: array.range(0, INDEX_MAX).map(|(index, item)| (index, item.text().to_vec())).collect(),
        }),
        ValueRef::Bloom(filter) => Plain::Bloom((**filter).clone()),
        ValueRef::Json(document) => Plain::Json(PlainJson(document.root().clone())),
    }
}

/// Builds an engine value from its plain form, omitting expired fields and members.
pub(crate) fn restored(plain: Plain, now_ms: u64, settings: &EngineSettings) -> Result<Value, NotRestored> {
    let mut value = match plain {
        Plain::Text(text) => return Ok(Value::Str(StringValue::new(text, StringForm::Auto))),
        Plain::Json(json) if json.0.depth() > DEPTH_MAX => return Err(NotRestored::Corrupt),
        Plain::Json(json) => return Ok(Document::new(json.0).into_value()),
        Plain::Bloom(filter) => return Ok(Box::new(filter).into_value()),
        Plain::List(_) => List::default().into_value(),
        Plain::Set(_) | Plain::ExpiringSet(_) => Set::default().into_value(),
        Plain::Hash(_) => Hash::default().into_value(),
        Plain::SortedSet(_) => SortedSet::default().into_value(),
        Plain::Stream(_) => Box::<Stream>::default().into_value(),
        Plain::Array(_) => Box::<Array>::default().into_value(),
    };
    match (&mut value, &plain) {
        (Value::List(list), Plain::List(elements)) => extend_list(list, elements, settings),
        (Value::Set(set), Plain::Set(members)) => extend_set(set, members, settings),
        (Value::Set(set), Plain::ExpiringSet(members)) => extend_expiring_set(set, members, now_ms, settings),
        (Value::Hash(hash), Plain::Hash(fields)) => extend_hash(hash, fields, now_ms, settings),
        (Value::SortedSet(set), Plain::SortedSet(members)) => extend_sorted_set(set, members, settings),
        (Value::Stream(stream), Plain::Stream(plain)) => extend_stream(stream, plain, settings)?,
        (Value::Array(array), Plain::Array(plain)) => extend_array(array, plain)?,
        _ => {}
    }
    match &value {
        Value::Hash(hash) if hash.is_empty() => Err(NotRestored::Gone),
        Value::Set(set) if set.is_empty() => Err(NotRestored::Gone),
        _ => Ok(value),
    }
}

/// Adds the elements of a piece to the collection stored at a key.
///
/// # Errors
/// Fails if the key holds another type, or the piece is not a valid continuation of the stored value.
pub(crate) fn extend(writer: &mut Writer<'_>, key: Key<'_>, piece: &Plain) -> Result<(), ReplyError> {
    let now_ms = writer.expired_ms();
    let extended = match piece {
        Plain::List(items) => {
            writer.change(key, |list, settings| extend_list(list, items, settings))?.map(Ok)
        }
        Plain::Set(members) => {
            writer.change(key, |set, settings| extend_set(set, members, settings))?.map(Ok)
        }
        Plain::ExpiringSet(members) => {
            writer.change(key, |set, settings| extend_expiring_set(set, members, now_ms, settings))?.map(Ok)
        }
        Plain::Hash(fields) => {
            writer.change(key, |hash, settings| extend_hash(hash, fields, now_ms, settings))?.map(Ok)
        }
        Plain::SortedSet(members) => {
            writer.change(key, |set, settings| extend_sorted_set(set, members, settings))?.map(Ok)
        }
        Plain::Stream(plain) => {
            writer.change(key, |stream: &mut Box<Stream>, settings| extend_stream(stream, plain, settings))?
        }
        Plain::Array(plain) => writer.change(key, |array: &mut Box<Array>, _| extend_array(array, plain))?,
        Plain::Text(_) | Plain::Json(_) | Plain::Bloom(_) => None,
    };
    extended.and_then(Result::ok).ok_or(ReplyError::PAYLOAD)
}

fn extend_list(list: &mut List, elements: &[Vec<u8>], settings: &EngineSettings) {
    list.prepare(&elements.iter().map(Vec::as_slice).collect::<Vec<_>>(), settings);
    for element in elements {
        list.push(End::Back, element);
    }
}

fn extend_set(set: &mut Set, members: &[Vec<u8>], settings: &EngineSettings) {
    set.expect(members.len(), settings);
    for member in members {
        set.add(member, settings);
    }
}

fn extend_expiring_set(set: &mut Set, members: &[PlainMember], now_ms: u64, settings: &EngineSettings) {
    set.expect(members.len(), settings);
    for (member, expiry) in members.iter().filter(|(_, expiry)| expiry.is_none_or(|at_ms| at_ms > now_ms)) {
        set.add(member, settings);
        if expiry.is_some() {
            set.set_expiry(member, *expiry, settings);
        }
    }
}

fn extend_hash(hash: &mut Hash, fields: &[PlainField], now_ms: u64, settings: &EngineSettings) {
    for (name, value, expiry) in
        fields.iter().filter(|(.., expiry)| expiry.is_none_or(|at_ms| at_ms > now_ms))
    {
        hash.set(name, value, expiry.map_or(FieldExpiry::Clear, FieldExpiry::At), settings);
    }
}

fn extend_sorted_set(set: &mut SortedSet, members: &[(Vec<u8>, f64)], settings: &EngineSettings) {
    for (member, score) in members {
        set.set(member, *score, settings);
    }
}

fn extend_array(array: &mut Array, plain: &PlainArray) -> Result<(), NotRestored> {
    array.seek(plain.next);
    if plain.elements.iter().all(|(index, text)| array.set(*index, text)) {
        Ok(())
    } else {
        Err(NotRestored::Corrupt)
    }
}

fn pair(id: StreamId) -> (u64, u64) {
    (id.ms, id.seq)
}

fn id((ms, seq): (u64, u64)) -> StreamId {
    StreamId::new(ms, seq)
}

fn plain_stream(stream: &Stream) -> PlainStream {
    let (entries, _) = plain_entries(stream, StreamId::MIN, usize::MAX);
    PlainStream { entries, ..plain_stream_without_entries(stream) }
}

/// Returns up to `count` entries starting at `from`, and the id of the next entry, if any.
pub(super) fn plain_entries(
    stream: &Stream,
    from: StreamId,
    count: usize,
) -> (Vec<PlainEntry>, Option<StreamId>) {
    let mut entries = stream.range(from, StreamId::MAX);
    let plain = entries.by_ref().take(count).map(|entry| {
        let parts = entry.fields.flat_map(|(name, value)| [name.to_vec(), value.to_vec()]);
        (pair(entry.id), parts.collect())
    });
    (plain.collect(), entries.next().map(|entry| entry.id))
}

pub(super) fn plain_stream_without_entries(stream: &Stream) -> PlainStream {
    PlainStream {
        entries: Vec::new(),
        last_id: pair(stream.last_id()),
        max_deleted_id: pair(stream.max_deleted_id()),
        entries_added: stream.entries_added(),
        groups: stream.groups().map(|(name, group)| plain_group(name, group)).collect(),
        producers: stream.producers().map(plain_producers),
    }
}

fn plain_producers(producers: &Producers) -> PlainProducers {
    let Producers { duration_s, size_max, added, duplicates, .. } = *producers;
    let ids = producers.iter().map(|(producer, messages)| {
        (producer.to_vec(), messages.map(|(message, entry)| (message.to_vec(), pair(entry))).collect())
    });
    PlainProducers { duration_s, size_max, added, duplicates, ids: ids.collect() }
}

fn plain_group(name: &[u8], group: &ConsumerGroup) -> PlainGroup {
    let consumers: Vec<PlainConsumer> = group
        .consumers()
        .map(|consumer| PlainConsumer {
            name: consumer.name.to_vec(),
            seen_ms: consumer.seen_ms,
            active_ms: consumer.active_ms,
        })
        .collect();
    let places: BTreeMap<&[u8], usize> =
        consumers.iter().enumerate().map(|(place, consumer)| (&consumer.name[..], place)).collect();
    let pending: Vec<PlainPending> = group
        .pending_from(StreamId::MIN)
        .filter_map(|(id, pending)| {
            if pending.is_released() {
                return None;
            }
            let consumer = *places.get(group.name_of(pending.owner))?;
            let delivered_ms = pending.delivered_ms;
            let deliveries = pending.deliveries;
            Some(PlainPending { id: pair(id), delivered_ms, deliveries, consumer })
        })
        .collect();
    PlainGroup {
        name: name.to_vec(),
        last_id: pair(group.last_id),
        entries_read: group.entries_read,
        pending,
        consumers,
        released: group.released().filter_map(|id| Some((pair(id), group.pending(id)?.deliveries))).collect(),
    }
}

fn extend_stream(
    stream: &mut Stream,
    plain: &PlainStream,
    settings: &EngineSettings,
) -> Result<(), NotRestored> {
    let limits = NodeLimits::of(settings);
    for (entry, parts) in &plain.entries {
        let (pairs, _) = parts.as_chunks::<2>();
        let pairs: Vec<[&[u8]; 2]> = pairs.iter().map(|[name, value]| [&name[..], &value[..]]).collect();
        stream.add(NewId::Exactly(id(*entry)), &pairs, 0, limits).map_err(|_| NotRestored::Corrupt)?;
    }
    stream.set_past(id(plain.last_id), Some(plain.entries_added), Some(id(plain.max_deleted_id)));
    for plain in &plain.groups {
        let mut group = ConsumerGroup::new(id(plain.last_id), plain.entries_read);
        let mut ids = Vec::with_capacity(plain.consumers.len());
        for consumer in &plain.consumers {
            let (id, _) = group.find_or_make(&consumer.name, consumer.seen_ms);
            group.consumer_mut(id).active_ms = consumer.active_ms;
            ids.push(id);
        }
        for pending in &plain.pending {
            let owner = Owner::Consumer(*ids.get(pending.consumer).ok_or(NotRestored::Corrupt)?);
            let delivered_ms = pending.delivered_ms;
            let deliveries = pending.deliveries;
            group.deliver(id(pending.id), Pending { delivered_ms, deliveries, owner });
        }
        plain.released.iter().for_each(|(entry, deliveries)| group.release(id(*entry), *deliveries));
        stream.make_group(&plain.name, group);
    }
    if let Some(plain) = &plain.producers {
        let producers = stream.producers_mut(settings);
        producers.configure(Some(plain.duration_s), Some(plain.size_max));
        (producers.added, producers.duplicates) = (plain.added, plain.duplicates);
        for (producer, messages) in &plain.ids {
            for (message, entry) in messages.iter() {
                producers.insert(producer, message, id(*entry));
            }
        }
    }
    Ok(())
}
