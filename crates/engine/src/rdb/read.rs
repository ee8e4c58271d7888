//! Validates a DUMP payload and decodes it into a plain value.

use std::collections::BTreeSet;

use meridian_command::rdb::{crc64, opcode};
use meridian_topology::{Feature, Format};

use super::{
    Corrupt, FOOTER, Plain, PlainField, PlainJson, PlainMember, VERSION_VALKEY, array, bitmap, bloom,
    input::Input, kind, module, old, stream, template,
};
use crate::{
    budget::Meter,
    legacy,
    value::{FIELD_EXPIRY_MAX_MS, json},
};

/// The container code of a quicklist node that holds a single element. A `PACKED_NODE` holds a listpack.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// Decodes a payload as replicas do in the cluster format `format`.
pub(crate) fn read(payload: &[u8], format: Format, meter: &Meter) -> Result<Plain, Corrupt> {
    let is_by_content = format.has(Feature::PayloadsByContent);
    let (signed, crc) = payload.split_last_chunk::<8>().ok_or(Corrupt::Footer)?;
    let (value, version) = signed.split_last_chunk::<{ FOOTER - 8 }>().ok_or(Corrupt::Footer)?;
    let version = u16::from_le_bytes(*version);
    let is_valkey = version >= VERSION_VALKEY;
    // Redis leaves the checksum out of some payloads for its replicas.
    let is_whole = is_by_content && *crc == [0; 8] || *crc == crc64(signed).to_le_bytes();
    if !is_whole || !is_by_content && !legacy::payloads::is_known_version(version, format) {
        return Err(Corrupt::Footer);
    }
    let mut input = Input::metered(if is_by_content { without_metadata(value)? } else { value }, meter);
    input.is_by_content = is_by_content;
    let kind = input.byte()?;
    let value = match kind {
        kind if !is_by_content && !legacy::payloads::is_known_type(kind, format) => {
            value_of(kind, &mut input)?
        }
        kind::PATH_HASH_VALKEY if is_by_content && is_valkey => return Err(Corrupt::PathHash),
        kind if is_by_content && is_valkey && kind > kind::HASH_VALKEY => return Err(Corrupt::Type(kind)),
        kind::HASH_TEMPLATE_LISTPACK | kind::HASH_TEMPLATE_ARRAY if is_by_content => {
            hash(template::read(kind, &mut input)?)?
        }
        kind::BITMAP if is_by_content => Plain::Text(bitmap::read(&mut input)?),
        kind::SET_LISTPACK_EX | kind::SET_METADATA if is_by_content => expiring_set(kind, &mut input)?,
        kind::ARRAY => Plain::Array(array::read(&mut input)?),
        kind::MODULE_2 if input.clone().length() == Ok(module::BLOOM) => {
            Plain::Bloom(bloom::read(&mut input)?)
        }
        kind::HASH_VALKEY if is_valkey => valkey_table(&mut input)?,
        kind::HASH_METADATA_EARLY => expiring_table(&mut input, 1)?,
        kind::HASH_LISTPACK_EX_EARLY => expiring_listpack(&mut input)?,
        kind::STREAM_LISTPACKS
        | kind::STREAM_LISTPACKS_2
        | kind::STREAM_LISTPACKS_3
        | kind::STREAM_LISTPACKS_4
        | kind::STREAM_LISTPACKS_5 => Plain::Stream(stream::read(kind, &mut input, true)?),
        kind => value_of(kind, &mut input)?,
    };
    if input.is_empty() { Ok(value) } else { Err(Corrupt::Value) }
}

/// A payload from its type on, without what the modules of a Redis have attached to the key.
pub(super) fn without_metadata(payload: &[u8]) -> Result<&[u8], Corrupt> {
    let Some(classes) = payload.strip_prefix(&[opcode::KEY_METADATA]) else { return Ok(payload) };
    let mut input = Input::new(classes);
    for _ in 0..input.length()? {
        input.take(module::METADATA_CLASS_BYTES)?;
        loop {
            match input.length()? {
                module::END => break,
                module::SIGNED | module::UNSIGNED => _ = input.length()?,
                module::FLOAT => _ = input.take(4)?,
                module::DOUBLE => _ = input.take(8)?,
                module::STRING => input.skip_text()?,
                _ => return Err(Corrupt::Value),
            }
        }
    }
    input.take(input.left())
}

fn value_of(kind: u8, input: &mut Input<'_>) -> Result<Plain, Corrupt> {
    Ok(match kind {
        kind::STRING => Plain::Text(input.text()?),
        kind::LIST => Plain::List(texts(input)?),
        kind::LIST_ZIPLIST => Plain::List(some(input.container(old::ziplist)?)?),
        kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => Plain::List(nodes(kind, input)?),
        kind::SET => set(texts(input)?)?,
        kind::SET_INTSET => set(input.container(old::intset)?)?,
        kind::SET_LISTPACK => set(input.listpack()?)?,
        kind::ZSET | kind::ZSET_2 => members(kind, input)?,
        kind::ZSET_ZIPLIST => scored(input.container(old::ziplist)?)?,
        kind::ZSET_LISTPACK => scored(input.listpack()?)?,
        kind::HASH => hash_table(input)?,
        kind::HASH_ZIPMAP => fields(input.container(old::zipmap)?)?,
        kind::HASH_ZIPLIST => fields(input.container(old::ziplist)?)?,
        kind::HASH_LISTPACK => fields(input.listpack()?)?,
        kind::HASH_METADATA => input.time_ms().and_then(|earliest| expiring_table(input, earliest))?,
        kind::HASH_LISTPACK_EX => input.time_ms().and_then(|_| expiring_listpack(input))?,
        kind::STREAM_LISTPACKS | kind::STREAM_LISTPACKS_2 | kind::STREAM_LISTPACKS_3 => {
            Plain::Stream(stream::read(kind, input, false)?)
        }
        kind::MODULE_2 => json_value(input)?,
        _ => return Err(Corrupt::Type(kind)),
    })
}

fn some<T>(parts: Vec<T>) -> Result<Vec<T>, Corrupt> {
    if parts.is_empty() { Err(Corrupt::Value) } else { Ok(parts) }
}

fn texts(input: &mut Input<'_>) -> Result<Vec<Vec<u8>>, Corrupt> {
    (0..input.count()?).map(|_| input.text()).collect()
}

fn nodes(kind: u8, input: &mut Input<'_>) -> Result<Vec<Vec<u8>>, Corrupt> {
    let mut elements = Vec::new();
    for _ in 0..input.count()? {
        if kind == kind::LIST_QUICKLIST {
            elements.extend(input.container(old::ziplist)?);
            continue;
        }
        match input.length()? {
            PLAIN_NODE => elements.push(input.text()?),
            PACKED_NODE => elements.extend(input.listpack()?),
            _ => return Err(Corrupt::Value),
        }
    }
    some(elements)
}

/// Fails if any name occurs twice.
fn distinct<'a>(names: impl Iterator<Item = &'a [u8]>) -> Result<(), Corrupt> {
    let mut seen = BTreeSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(Corrupt::Value);
        }
    }
    Ok(())
}

fn set(members: Vec<Vec<u8>>) -> Result<Plain, Corrupt> {
    distinct(members.iter().map(Vec::as_slice))?;
    some(members).map(Plain::Set)
}

/// Reads a set with member expiries, which are encoded like those of a hash's fields.
fn expiring_set(kind: u8, input: &mut Input<'_>) -> Result<Plain, Corrupt> {
    let earliest = input.time_ms()?;
    let mut members: Vec<PlainMember> = Vec::new();
    if kind == kind::SET_LISTPACK_EX {
        for [member, expiry] in pairs(input.listpack()?)? {
            members.push((member, listed_expiry(&expiry)?));
        }
    } else {
        for _ in 0..input.count()? {
            let expiry = relative_expiry(input, earliest)?;
            members.push((input.text()?, expiry));
        }
    }
    if members.iter().any(|(_, expiry)| expiry.is_some_and(|at_ms| at_ms > FIELD_EXPIRY_MAX_MS)) {
        return Err(Corrupt::Value);
    }
    distinct(members.iter().map(|(member, _)| member.as_slice()))?;
    some(members).map(Plain::set_of)
}

/// Reads an expiry that is stored as an offset from `earliest`, plus 1; 0 means no expiry.
fn relative_expiry(input: &mut Input<'_>, earliest: u64) -> Result<Option<u64>, Corrupt> {
    let distance = input.length()?.checked_sub(1);
    distance.map(|distance| earliest.checked_add(distance).ok_or(Corrupt::Value)).transpose()
}

/// Parses an expiry of a listpack; 0 means no expiry.
fn listed_expiry(text: &[u8]) -> Result<Option<u64>, Corrupt> {
    let at_ms = meridian_command::number::parse_u64(text).ok_or(Corrupt::Value)?;
    Ok((at_ms != 0).then_some(at_ms))
}

fn sorted_set(members: Vec<(Vec<u8>, f64)>) -> Result<Plain, Corrupt> {
    if members.iter().any(|(_, score)| score.is_nan()) {
        return Err(Corrupt::Value);
    }
    distinct(members.iter().map(|(member, _)| member.as_slice()))?;
    some(members).map(Plain::SortedSet)
}

fn members(kind: u8, input: &mut Input<'_>) -> Result<Plain, Corrupt> {
    let mut members = Vec::new();
    for _ in 0..input.count()? {
        let member = input.text()?;
        let score = if kind == kind::ZSET_2 { f64::from_le_bytes(input.array()?) } else { old_score(input)? };
        members.push((member, score));
    }
    sorted_set(members)
}

/// Reads a score stored as a string. The lengths 253 to 255 stand for NaN, which is rejected, and the two infinities.
fn old_score(input: &mut Input<'_>) -> Result<f64, Corrupt> {
    match input.byte()? {
        253 => Err(Corrupt::Value),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        length => score(input.take(usize::from(length))?),
    }
}

fn score(text: &[u8]) -> Result<f64, Corrupt> {
    meridian_command::number::parse_f64(text).ok_or(Corrupt::Value)
}

/// Groups entries into pairs. Fails if their number is odd.
fn pairs(entries: Vec<Vec<u8>>) -> Result<Vec<[Vec<u8>; 2]>, Corrupt> {
    if !entries.len().is_multiple_of(2) {
        return Err(Corrupt::Value);
    }
    let mut entries = entries.into_iter();
    let mut pairs = Vec::new();
    while let (Some(first), Some(second)) = (entries.next(), entries.next()) {
        pairs.push([first, second]);
    }
    Ok(pairs)
}

fn scored(entries: Vec<Vec<u8>>) -> Result<Plain, Corrupt> {
    let pairs = pairs(entries)?.into_iter();
    sorted_set(pairs.map(|[member, text]| Ok((member, score(&text)?))).collect::<Result<_, _>>()?)
}

fn hash(fields: Vec<PlainField>) -> Result<Plain, Corrupt> {
    if fields.iter().any(|(.., expiry)| expiry.is_some_and(|at_ms| at_ms > FIELD_EXPIRY_MAX_MS)) {
        return Err(Corrupt::Value);
    }
    distinct(fields.iter().map(|(name, ..)| name.as_slice()))?;
    some(fields).map(Plain::Hash)
}

fn fields(entries: Vec<Vec<u8>>) -> Result<Plain, Corrupt> {
    hash(pairs(entries)?.into_iter().map(|[name, value]| (name, value, None)).collect())
}

fn hash_table(input: &mut Input<'_>) -> Result<Plain, Corrupt> {
    let mut fields = Vec::new();
    for _ in 0..input.count()? {
        fields.push((input.text()?, input.text()?, None));
    }
    hash(fields)
}

/// Reads a hash whose fields each follow their expiry.
fn expiring_table(input: &mut Input<'_>, earliest: u64) -> Result<Plain, Corrupt> {
    let mut fields = Vec::new();
    for _ in 0..input.count()? {
        let expiry = relative_expiry(input, earliest)?;
        fields.push((input.text()?, input.text()?, expiry));
    }
    hash(fields)
}

/// Reads a Valkey hash, in which each field is followed by its expiry; -1 means no expiry.
fn valkey_table(input: &mut Input<'_>) -> Result<Plain, Corrupt> {
    let mut fields = Vec::new();
    for _ in 0..input.count()? {
        fields.push((
            input.text()?,
            input.text()?,
            Some(u64::from_le_bytes(input.array()?)).filter(|at_ms| *at_ms != u64::MAX),
        ));
    }
    hash(fields)
}

/// Reads a hash from a listpack of name, value and expiry triples.
fn expiring_listpack(input: &mut Input<'_>) -> Result<Plain, Corrupt> {
    let entries = input.listpack()?;
    if !entries.len().is_multiple_of(3) {
        return Err(Corrupt::Value);
    }
    let mut entries = entries.into_iter();
    let mut fields = Vec::new();
    while let (Some(name), Some(value), Some(expiry)) = (entries.next(), entries.next(), entries.next()) {
        fields.push((name, value, listed_expiry(&expiry)?));
    }
    hash(fields)
}

/// Reads a RedisJSON value in encoding version 2 or 3: the JSON text, followed in version 2 by optional index
/// information.
fn json_value(input: &mut Input<'_>) -> Result<Plain, Corrupt> {
    let form = match input.length()? {
        id if id == module::json(2) => 2,
        id if id == module::json(module::FORM) => module::FORM,
        id => return Err(Corrupt::Module(id)),
    };
    let text = module_text(input)?;
    if form == 2 {
        if input.length()? != module::UNSIGNED {
            return Err(Corrupt::Value);
        }
        if input.length()? != 0 {
            module_text(input)?;
            module_text(input)?;
        }
    }
    if input.length()? != module::END {
        return Err(Corrupt::Value);
    }
    input.charge(memchr::memchr3_iter(b',', b'[', b'{', &text).count(), 0)?;
    json::parse(&text).map(|json| Plain::Json(PlainJson(json))).map_err(|_| Corrupt::Value)
}

pub(super) fn module_text(input: &mut Input<'_>) -> Result<Vec<u8>, Corrupt> {
    if input.length()? == module::STRING { input.text() } else { Err(Corrupt::Value) }
}
