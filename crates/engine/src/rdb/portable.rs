//! The public API for converting plain values to and from RDB, for tools that transfer data between servers.

use meridian_command::rdb::{opcode, put_length, put_text, sealed};
use meridian_topology::Format;

use super::{
    Corrupt, FOOTER, Plain, PlainMember, PlainProducers, VERSION, VERSION_ARRAY, VERSION_FIELD_EXPIRY,
    VERSION_MEMBER_EXPIRY, VERSION_VALKEY, kind, read, read::without_metadata, write::write,
};
use crate::{
    budget::Meter,
    value::json::{self, Json},
};

/// A JSON document.
#[derive(Clone, Debug, PartialEq)]
pub struct PlainJson(pub(crate) Json);

impl PlainJson {
    /// Parses a JSON text. Returns `None` if it is invalid.
    pub fn parse(text: &[u8]) -> Option<PlainJson> {
        json::parse(text).ok().map(PlainJson)
    }

    /// Serializes the document without whitespace.
    pub fn text(&self) -> Vec<u8> {
        self.0.text()
    }

    /// The members of an object, in their order.
    pub fn members(&self) -> Option<impl Iterator<Item = (&str, PlainJson)>> {
        let Json::Object(object) = &self.0 else { return None };
        Some(object.iter().map(|member| (&*member.name, PlainJson(member.value.clone()))))
    }

    /// The elements of an array.
    pub fn elements(&self) -> Option<impl Iterator<Item = PlainJson>> {
        let Json::Array(elements) = &self.0 else { return None };
        Some(elements.iter().map(|element| PlainJson(element.into_owned())))
    }
}

/// The kind of server that will read a payload. The two differ in how they encode hashes with expiring fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Redis and meridian.
    Redis,
    /// Valkey.
    Valkey,
}

impl Plain {
    /// Decodes a DUMP payload.
    ///
    /// # Errors
    /// Says why meridian cannot hold the value.
    pub fn decode(payload: &[u8]) -> Result<Plain, Corrupt> {
        read(payload, Format::NEWEST, &Meter::unlimited())
    }

    /// Like [`Plain::decode`], without the reason.
    pub fn of_payload(payload: &[u8]) -> Option<Plain> {
        Plain::decode(payload).ok()
    }

    /// Whether a payload has a compressed bitmap or a hash with a template. These take far less memory in their Redis than
    /// as plain values.
    pub fn is_compressed(payload: &[u8]) -> bool {
        let kind = without_metadata(payload).ok().and_then(<[u8]>::first);
        matches!(kind, Some(&(kind::BITMAP | kind::HASH_TEMPLATE_LISTPACK | kind::HASH_TEMPLATE_ARRAY)))
    }

    /// A set of these members: an [`Plain::ExpiringSet`] only if one of them expires.
    pub fn set_of(members: Vec<PlainMember>) -> Plain {
        if members.iter().any(|(_, expiry)| expiry.is_some()) {
            return Plain::ExpiringSet(members);
        }
        Plain::Set(members.into_iter().map(|(member, _)| member).collect())
    }

    /// Encodes the value as a payload for RESTORE, with the oldest RDB version that can hold it.
    pub fn payload(&self, dialect: Dialect) -> Vec<u8> {
        match self {
            Plain::Hash(fields) if self.version(dialect) == VERSION_VALKEY => {
                let mut out = vec![kind::HASH_VALKEY];
                put_length(&mut out, fields.len() as u64);
                for (name, value, expiry) in fields {
                    put_text(&mut out, name);
                    put_text(&mut out, value);
                    out.extend(expiry.unwrap_or(u64::MAX).to_le_bytes());
                }
                sealed(out, VERSION_VALKEY)
            }
            value => write(value),
        }
    }

    /// The oldest RDB version whose payloads and files can hold the value.
    pub fn version(&self, dialect: Dialect) -> u16 {
        match self {
            Plain::Hash(fields) if fields.iter().any(|(.., expiry)| expiry.is_some()) => match dialect {
                Dialect::Redis => VERSION_FIELD_EXPIRY,
                Dialect::Valkey => VERSION_VALKEY,
            },
            Plain::ExpiringSet(_) => VERSION_MEMBER_EXPIRY,
            Plain::Array(_) => VERSION_ARRAY,
            Plain::Stream(stream) if stream.needs_redis_8() => VERSION_ARRAY,
            _ => VERSION,
        }
    }

    /// Normalizes the value, so that equal data compares equal whichever server or replay it comes from.
    ///
    /// Members, fields and producers' message ids are sorted. Two statistics of streams are cleared, because change
    /// records do not keep them: the time at which a consumer was last active, and the number of duplicate messages.
    #[must_use]
    pub fn normalized(mut self) -> Plain {
        match &mut self {
            Plain::Set(members) => members.sort_unstable(),
            Plain::ExpiringSet(members) => members.sort_unstable(),
            Plain::Hash(fields) => fields.sort_unstable(),
            Plain::SortedSet(members) => members.sort_unstable_by(|(one, _), (other, _)| one.cmp(other)),
            Plain::Stream(stream) => {
                let consumers = stream.groups.iter_mut().flat_map(|group| &mut group.consumers);
                consumers.for_each(|consumer| consumer.active_ms = None);
                if let Some(producers) = &mut stream.producers {
                    producers.duplicates = 0;
                    producers.ids.iter_mut().for_each(|(_, messages)| messages.sort_unstable());
                    producers.ids.sort_unstable();
                }
                stream.producers.take_if(|producers| *producers == PlainProducers::UNUSED);
            }
            Plain::Array(array) => array.elements.sort_unstable(),
            Plain::Text(_) | Plain::List(_) | Plain::Json(_) | Plain::Bloom(_) => {}
        }
        self
    }

    /// Encodes the RDB file records that select a numbered database and store this value at a key.
    pub fn item(&self, dialect: Dialect, db_index: u64, key: &[u8], expires_at: Option<u64>) -> Vec<u8> {
        let mut out = vec![opcode::DATABASE];
        put_length(&mut out, db_index);
        put_item(&mut out, key, &self.payload(dialect), expires_at);
        out
    }
}

/// Appends the RDB file record of a key, built from its DUMP payload and its expiry.
pub(super) fn put_item(out: &mut Vec<u8>, key: &[u8], payload: &[u8], expires_at: Option<u64>) {
    if let Some(at_ms) = expires_at {
        out.push(opcode::EXPIRY_MS);
        out.extend(at_ms.to_le_bytes());
    }
    let value = &payload[..payload.len() - FOOTER];
    let (kind, value) =
        without_metadata(value).ok().filter(|value| !value.is_empty()).unwrap_or(value).split_at(1);
    out.extend_from_slice(kind);
    put_text(out, key);
    out.extend_from_slice(value);
}
