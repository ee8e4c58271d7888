//! Encodes and decodes streams in RDB: the nodes as listpacks, then the stream's metadata, then the consumer groups.
//!
//! A node begins with a master entry, whose field names the node's entries need not repeat: `count | deleted | fields
//! | field… | 0`. Each entry follows as `flags | id relative to the node's, in two numbers | (fields | field and
//! value…, or values only) | the entry's element count`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_command::{
    rdb::{put_length, put_text},
    settings::{IDMP_DURATION_MAX, IDMP_SIZE_MAX},
};

use super::{Corrupt, input::Input, kind, listpack};

/// Entry flag: the entry was deleted, but its bytes are still in the node.
const DELETED: i64 = 1;
/// Entry flag: the entry has the same field names as the master entry.
const SAME_FIELDS: i64 = 2;
/// The maximum number of entries in a written node.
const NODE_ENTRIES: usize = 100;
/// The maximum bytes of fields and values in a written node, unless it has a single entry.
const NODE_BYTES: usize = 4096;
/// Shared field names may expand to this many bytes, plus `SHARED_TIMES` the payload's size. Without a limit, a small
/// payload with long field names could exhaust memory.
const SHARED_BYTES: usize = 64 << 20;
const SHARED_TIMES: usize = 16;
/// The value of `entries_read` in RDB when the count is unknown.
const UNKNOWN: u64 = u64::MAX;

/// A stream id: milliseconds and sequence number.
type Id = (u64, u64);

/// A stream entry: its id, and its alternating fields and values.
pub(super) type PlainEntry = (Id, Vec<Vec<u8>>);

/// A stream, independent of any RDB encoding.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlainStream {
    /// The entries, ordered by id.
    pub entries: Vec<PlainEntry>,
    /// The last id that was generated.
    pub last_id: Id,
    /// The largest id that was deleted.
    pub max_deleted_id: Id,
    /// How many entries were ever added.
    pub entries_added: u64,
    /// The consumer groups.
    pub groups: Vec<PlainGroup>,
    /// The deduplication state; `None` unless XADD IDMP or XCFGSET was used.
    pub producers: Option<PlainProducers>,
}

impl PlainStream {
    /// Whether the stream has state that needs Redis 8.8 or later: producers or released entries.
    pub fn needs_redis_8(&self) -> bool {
        self.producers.is_some() || self.groups.iter().any(|group| !group.released.is_empty())
    }
}

/// A producer id, and its message ids, each with the id of the entry that it created.
type PlainProducer = (Vec<u8>, Vec<(Vec<u8>, Id)>);

/// The deduplication state of XADD IDMP.
#[derive(Clone, Debug, PartialEq)]
pub struct PlainProducers {
    /// How long a message id is remembered, in seconds.
    pub duration_s: u64,
    /// The maximum number of message ids kept per producer.
    pub size_max: u64,
    /// The number of message ids ever recorded.
    pub added: u64,
    /// The number of XADD calls that were detected as duplicates.
    pub duplicates: u64,
    /// The remembered message ids, by producer.
    pub ids: Vec<PlainProducer>,
}

impl PlainProducers {
    /// The state that Redis writes for a stream that has never had a producer.
    pub const UNUSED: PlainProducers =
        PlainProducers { duration_s: 100, size_max: 100, added: 0, duplicates: 0, ids: Vec::new() };
}

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlainGroup {
    /// The name of the group.
    pub name: Vec<u8>,
    /// The id of the last delivered entry.
    pub last_id: Id,
    /// The number of entries added to the stream up to `last_id`, if known.
    pub entries_read: Option<u64>,
    /// The entries that consumers have not acknowledged, in the order of their ids.
    pub pending: Vec<PlainPending>,
    /// The group's consumers.
    pub consumers: Vec<PlainConsumer>,
    /// The pending entries that have no consumer, with their delivery counts, in the order of their release.
    pub released: Vec<(Id, u64)>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Clone, Debug, PartialEq)]
pub struct PlainPending {
    /// The id of the entry.
    pub id: Id,
    /// The time of the last delivery, as a Unix time in milliseconds.
    pub delivered_ms: u64,
    /// The number of deliveries.
    pub deliveries: u64,
    /// The index of the entry's owner in the group's `consumers`.
    pub consumer: usize,
}

/// A consumer of a group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlainConsumer {
    /// The name of the consumer.
    pub name: Vec<u8>,
    /// The time of the consumer's last attempt to read or claim, as a Unix time in milliseconds.
    pub seen_ms: u64,
    /// The time at which the consumer last received an entry, as a Unix time in milliseconds.
    pub active_ms: Option<u64>,
}

/// The RDB type with which a stream is written.
pub(super) fn kind_of(needs_redis_8: bool) -> u8 {
    if needs_redis_8 { kind::STREAM_LISTPACKS_5 } else { kind::STREAM_LISTPACKS_2 }
}

/// Decodes a stream. With `may_overcount`, its stored length may exceed its number of entries: XTRIM in Redis 5
/// produced such streams, and later versions preserve them.
pub(super) fn read(kind: u8, input: &mut Input<'_>, may_overcount: bool) -> Result<PlainStream, Corrupt> {
    let mut stream = PlainStream::default();
    let shared_max =
        input.left().saturating_mul(SHARED_TIMES).saturating_add(SHARED_BYTES).min(input.memory());
    let mut shared_left = shared_max;
    for _ in 0..input.length()? {
        let key = input.text()?;
        let master = key.as_slice().try_into().map(id_of).map_err(|_| Corrupt::Value)?;
        read_node(&input.listpack()?, master, &mut stream.entries, &mut shared_left)?;
    }
    input.charge(0, shared_max - shared_left)?;
    let length = input.length()?;
    stream.last_id = (input.length()?, input.length()?);
    let in_order = stream.entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
    let last = stream.entries.last().map_or((0, 0), |(id, _)| *id);
    let count = stream.entries.len() as u64;
    if !in_order || length < count || length > count && !may_overcount || last > stream.last_id {
        return Err(Corrupt::Value);
    }
    if kind == kind::STREAM_LISTPACKS {
        stream.entries_added = length;
    } else {
        let _first = (input.length()?, input.length()?);
        stream.max_deleted_id = (input.length()?, input.length()?);
        stream.entries_added = input.length()?;
        if stream.max_deleted_id > stream.last_id || stream.entries_added < length {
            return Err(Corrupt::Value);
        }
    }
    let mut names = BTreeSet::new();
    for _ in 0..input.length()? {
        let group = read_group(kind, input)?;
        if !names.insert(group.name.clone()) {
            return Err(Corrupt::Value);
        }
        stream.groups.push(group);
    }
    if kind == kind::STREAM_LISTPACKS {
        let entries: Vec<Id> = stream.entries.iter().map(|(id, _)| *id).collect();
        for group in &mut stream.groups {
            group.entries_read = read_up_to(&entries, group.last_id);
        }
    }
    if kind >= kind::STREAM_LISTPACKS_4 {
        stream.producers =
            Some(read_producers(input)?).filter(|producers| *producers != PlainProducers::UNUSED);
    }
    Ok(stream)
}

fn read_producers(input: &mut Input<'_>) -> Result<PlainProducers, Corrupt> {
    let duration_s = input.length()?;
    let size_max = input.length()?;
    let is_within = |value: u64, most: i64| (1..=most.cast_unsigned()).contains(&value);
    if !is_within(duration_s, IDMP_DURATION_MAX) || !is_within(size_max, IDMP_SIZE_MAX) {
        return Err(Corrupt::Value);
    }
    let mut ids = Vec::new();
    for _ in 0..input.length()? {
        let producer = input.text()?;
        let mut messages = Vec::new();
        for _ in 0..input.length()? {
            messages.push((input.text()?, (input.length()?, input.length()?)));
        }
        ids.push((producer, messages));
    }
    Ok(PlainProducers { duration_s, size_max, added: input.length()?, duplicates: input.length()?, ids })
}

fn write_producers(out: &mut Vec<u8>, producers: &PlainProducers) {
    for number in [producers.duration_s, producers.size_max, producers.ids.len() as u64] {
        put_length(out, number);
    }
    for (producer, messages) in &producers.ids {
        put_text(out, producer);
        put_length(out, messages.len() as u64);
        for (message, (ms, seq)) in messages {
            put_text(out, message);
            put_length(out, *ms);
            put_length(out, *seq);
        }
    }
    put_length(out, producers.added);
    put_length(out, producers.duplicates);
}

/// Infers a group's `entries_read` from its last delivered id, for old payloads that do not store it. Returns `None`
/// if the id does not determine it.
fn read_up_to(entries: &[Id], last_id: Id) -> Option<u64> {
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Some(0) };
    match last_id {
        id if id < *first => Some(0),
        id if id == *last => Some(entries.len() as u64),
        id if id == *first => Some(1),
        _ => None,
    }
}

fn id_of(bytes: [u8; 16]) -> Id {
    let value = u128::from_be_bytes(bytes);
    ((value >> 64) as u64, value as u64)
}

fn id_bytes((ms, seq): Id) -> [u8; 16] {
    (u128::from(ms) << 64 | u128::from(seq)).to_be_bytes()
}

/// A cursor over the listpack elements of a node.
struct Elements<'e> {
    rest: std::slice::Iter<'e, Vec<u8>>,
}

impl Elements<'_> {
    fn text(&mut self) -> Result<&[u8], Corrupt> {
        self.rest.next().map(Vec::as_slice).ok_or(Corrupt::Value)
    }

    fn integer(&mut self) -> Result<i64, Corrupt> {
        meridian_command::number::parse_i64(self.text()?).ok_or(Corrupt::Value)
    }

    fn count(&mut self) -> Result<usize, Corrupt> {
        usize::try_from(self.integer()?).map_err(|_| Corrupt::Value)
    }
}

/// Decodes a node and appends its entries. `shared_left` is the number of bytes of shared field names that may still
/// be copied into entries.
fn read_node(
    elements: &[Vec<u8>],
    master: Id,
    entries: &mut Vec<PlainEntry>,
    shared_left: &mut usize,
) -> Result<(), Corrupt> {
    let mut elements = Elements { rest: elements.iter() };
    let count = elements.count()?;
    let deleted = elements.count()?;
    let mut master_fields = Vec::new();
    for _ in 0..elements.count()? {
        master_fields.push(elements.text()?.to_vec());
    }
    if elements.integer()? != 0 || count == 0 {
        return Err(Corrupt::Value);
    }
    let shared_bytes: usize = master_fields.iter().map(Vec::len).sum();
    let before = entries.len();
    let mut seen_deleted = 0;
    while elements.rest.len() > 0 {
        let flags = elements.integer()?;
        // Ids are stored as offsets from the node's id, and the addition may wrap around.
        let ms = master.0.wrapping_add(elements.integer()? as u64);
        let seq = master.1.wrapping_add(elements.integer()? as u64);
        let mut pairs = Vec::new();
        let mut parts = 3;
        if flags & SAME_FIELDS != 0 {
            *shared_left = shared_left.checked_sub(shared_bytes).ok_or(Corrupt::Value)?;
            for field in &master_fields {
                pairs.push(field.clone());
                pairs.push(elements.text()?.to_vec());
            }
            parts += master_fields.len();
        } else {
            let fields = elements.count()?;
            for _ in 0..fields {
                pairs.push(elements.text()?.to_vec());
                pairs.push(elements.text()?.to_vec());
            }
            parts += fields * 2 + 1;
        }
        if elements.count()? != parts || pairs.is_empty() || (ms, seq) == (0, 0) {
            return Err(Corrupt::Value);
        }
        if flags & DELETED == 0 {
            entries.push(((ms, seq), pairs));
        } else {
            seen_deleted += 1;
        }
    }
    if entries.len() - before == count && seen_deleted == deleted { Ok(()) } else { Err(Corrupt::Value) }
}

fn read_group(kind: u8, input: &mut Input<'_>) -> Result<PlainGroup, Corrupt> {
    let mut group = PlainGroup {
        name: input.text()?,
        last_id: (input.length()?, input.length()?),
        ..PlainGroup::default()
    };
    if kind != kind::STREAM_LISTPACKS {
        let read = input.length()?;
        group.entries_read = (read != UNKNOWN).then_some(read);
    }
    let mut delivered: BTreeMap<Id, (u64, u64, Option<usize>)> = BTreeMap::new();
    let mut names = BTreeSet::new();
    for _ in 0..input.length()? {
        let id = id_of(input.array()?);
        if delivered.insert(id, (input.time_ms()?, input.length()?, None)).is_some() {
            return Err(Corrupt::Value);
        }
    }
    for place in 0..input.length()? as usize {
        let name = input.text()?;
        let seen_ms = input.time_ms()?;
        let active_ms = match kind {
            // -1 means that the consumer has never been active.
            kind::STREAM_LISTPACKS_3.. => Some(input.time_ms()?).filter(|time| *time != u64::MAX),
            _ => Some(seen_ms),
        };
        if !names.insert(name.clone()) {
            return Err(Corrupt::Value);
        }
        group.consumers.push(PlainConsumer { name, seen_ms, active_ms });
        for _ in 0..input.length()? {
            let pending = delivered.get_mut(&id_of(input.array()?)).ok_or(Corrupt::Value)?;
            if pending.2.replace(place).is_some() {
                return Err(Corrupt::Value);
            }
        }
    }
    for _ in 0..if kind == kind::STREAM_LISTPACKS_5 { input.length()? } else { 0 } {
        let id = id_of(input.array()?);
        let Some((_, deliveries, None)) = delivered.remove(&id) else { return Err(Corrupt::Value) };
        group.released.push((id, deliveries));
    }
    for (id, (delivered_ms, deliveries, consumer)) in delivered {
        // A pending entry that has no consumer and was not released is corrupt.
        let consumer = consumer.ok_or(Corrupt::Value)?;
        group.pending.push(PlainPending { id, delivered_ms, deliveries, consumer });
    }
    Ok(group)
}

/// Appends a stream in the encoding that [`kind_of`] selects.
pub(super) fn write(out: &mut Vec<u8>, stream: &PlainStream) {
    let nodes = nodes(&stream.entries);
    put_length(out, nodes.len() as u64);
    write_nodes(out, &nodes);
    write_end(out, stream, stream.entries.len(), stream.entries.first().map_or((0, 0), |(id, _)| *id));
}

pub(super) fn write_nodes(out: &mut Vec<u8>, nodes: &[&[PlainEntry]]) {
    for node in nodes {
        put_text(out, &id_bytes(node[0].0));
        put_text(out, &written_node(node));
    }
}

/// Writes the part after the nodes: the metadata, groups and producers of a stream with `length` entries.
pub(super) fn write_end(out: &mut Vec<u8>, stream: &PlainStream, length: usize, first_id: Id) {
    put_length(out, length as u64);
    for (ms, seq) in [stream.last_id, first_id, stream.max_deleted_id] {
        put_length(out, ms);
        put_length(out, seq);
    }
    put_length(out, stream.entries_added);
    put_length(out, stream.groups.len() as u64);
    let is_newest = stream.needs_redis_8();
    for group in &stream.groups {
        write_group(out, group, is_newest);
    }
    if is_newest {
        write_producers(out, stream.producers.as_ref().unwrap_or(&PlainProducers::UNUSED));
    }
}

pub(super) fn nodes(mut entries: &[PlainEntry]) -> Vec<&[PlainEntry]> {
    let mut nodes = Vec::new();
    while !entries.is_empty() {
        let mut bytes = 0;
        let fits = |(_, pairs): &&PlainEntry| {
            bytes += pairs.iter().map(Vec::len).sum::<usize>();
            bytes <= NODE_BYTES
        };
        let length = entries.iter().take(NODE_ENTRIES).take_while(fits).count().max(1);
        let (node, rest) = entries.split_at(length);
        nodes.push(node);
        entries = rest;
    }
    nodes
}

fn written_node(entries: &[PlainEntry]) -> Vec<u8> {
    let mut writer = listpack::ListpackWriter::new();
    let (master, first) = &entries[0];
    let master_fields: Vec<&Vec<u8>> = first.iter().step_by(2).collect();
    writer.integer(entries.len() as i64);
    writer.integer(0);
    writer.integer(master_fields.len() as i64);
    for field in &master_fields {
        writer.text(field);
    }
    writer.integer(0);
    for ((ms, seq), pairs) in entries {
        let same = pairs.iter().step_by(2).eq(master_fields.iter().copied());
        writer.integer(if same { SAME_FIELDS } else { 0 });
        writer.integer(ms.wrapping_sub(master.0) as i64);
        writer.integer(seq.wrapping_sub(master.1) as i64);
        let fields = pairs.len() / 2;
        if same {
            pairs.iter().skip(1).step_by(2).for_each(|value| writer.text(value));
            writer.integer((fields + 3) as i64);
        } else {
            writer.integer(fields as i64);
            for part in pairs.iter() {
                writer.text(part);
            }
            writer.integer((fields * 2 + 4) as i64);
        }
    }
    writer.finish()
}

fn write_group(out: &mut Vec<u8>, group: &PlainGroup, is_newest: bool) {
    put_text(out, &group.name);
    put_length(out, group.last_id.0);
    put_length(out, group.last_id.1);
    put_length(out, group.entries_read.unwrap_or(UNKNOWN));
    let owned = group.pending.iter().map(|pending| (pending.id, pending.delivered_ms, pending.deliveries));
    let mut pending: Vec<(Id, u64, u64)> =
        owned.chain(group.released.iter().map(|(id, deliveries)| (*id, 0, *deliveries))).collect();
    pending.sort_unstable();
    put_length(out, pending.len() as u64);
    for (id, delivered_ms, deliveries) in pending {
        out.extend(id_bytes(id));
        out.extend(delivered_ms.to_le_bytes());
        put_length(out, deliveries);
    }
    put_length(out, group.consumers.len() as u64);
    let mut own = vec![Vec::new(); group.consumers.len()];
    for pending in &group.pending {
        own[pending.consumer].push(pending.id);
    }
    for (consumer, own) in group.consumers.iter().zip(own) {
        put_text(out, &consumer.name);
        out.extend(consumer.seen_ms.to_le_bytes());
        if is_newest {
            out.extend(consumer.active_ms.unwrap_or(u64::MAX).to_le_bytes());
        }
        put_length(out, own.len() as u64);
        for id in own {
            out.extend(id_bytes(id));
        }
    }
    if is_newest {
        put_length(out, group.released.len() as u64);
        out.extend(group.released.iter().flat_map(|(id, _)| id_bytes(*id)));
    }
}
