//! Point-in-time copies of large values, which are serialized piece by piece while commands continue to run.
//!
//! Large collections store their elements in copy-on-write chunks. Freezing one therefore copies only a list of
//! pointers, and a later write copies only the chunk that it changes.

use super::{
    List, Value, ValueRef,
    array::{Array, INDEX_MAX},
    bloom::BloomFilter,
    dictionary::{Dictionary, encode_field, text},
    stream::Stream,
    zset::Ranked,
};
use crate::{
    keyspace::StoredKey,
    local::Local,
    snapshot::{put_bytes, put_varint},
};

/// Values of at least this many bytes are frozen.
const FROZEN_BYTES: usize = 1 << 20;
/// The approximate size of a piece, in bytes.
const PIECE_BYTES: usize = 256 << 10;

/// A point-in-time copy of a large value, with the number of elements per piece.
#[derive(Debug)]
pub(crate) struct Frozen {
    body: FrozenBody,
    /// The number of the value's type in snapshots.
    pub(crate) kind: u8,
    pub(crate) piece: usize,
}

#[derive(Debug)]
enum FrozenBody {
    List(List),
    /// The bytes, here and in `Hash`, are the encoding tags that precede the table in a snapshot.
    Set(&'static [u8], Dictionary),
    Hash(&'static [u8], Dictionary),
    SortedSet(Ranked),
    Stream(Box<Stream>),
    Array(Box<Array>),
    Bloom(Box<BloomFilter>),
}

/// The position of the next piece: a rank, an index or a hash. The first piece is at 0.
pub(crate) type Cursor = u64;

/// One element of a frozen value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Element<'e> {
    Item(&'e [u8]),
    /// A member of a set, with its expiry.
    Member(&'e [u8], Option<u64>),
    Field {
        name: &'e [u8],
        value: &'e [u8],
        expiry: Option<u64>,
    },
    Scored(&'e [u8], f64),
    Indexed(u64, &'e [u8]),
}

impl Frozen {
    /// Freezes a record's value if it is a large collection. The decision depends on heap size, so it can differ
    /// between replicas.
    pub(crate) fn of(record: &StoredKey) -> Option<Frozen> {
        // Clients cannot observe the decision, because the pieces encode to the same bytes as the whole value.
        let bytes = record.heap_size().bytes(Local::unobservable());
        if bytes < FROZEN_BYTES {
            return None;
        }
        let value = record.value();
        let kind = value.kind();
        let piece = (value.amount().elements / (bytes / PIECE_BYTES)).max(1);
        let body = match &value {
            ValueRef::Set(set) => set.table().map(|(form, table)| FrozenBody::Set(form, table.clone()))?,
            ValueRef::Hash(hash) => {
                hash.table().map(|(form, table)| FrozenBody::Hash(form, table.clone()))?
            }
            ValueRef::SortedSet(set) => FrozenBody::SortedSet(set.freeze()?),
            ValueRef::Bloom(filter) => FrozenBody::Bloom(Box::clone(filter)),
            ValueRef::Str { .. } | ValueRef::Json(_) => return None,
            ValueRef::List(_) | ValueRef::Stream(_) | ValueRef::Array(_) => match value.into_value() {
                Value::List(list) => FrozenBody::List(list),
                Value::Stream(stream) => FrozenBody::Stream(stream),
                Value::Array(array) => FrozenBody::Array(array),
                _ => return None,
            },
        };
        Some(Frozen { body, kind, piece })
    }

    /// The stream, if the value is one. A stream yields no [`Element`]s.
    pub(crate) fn stream(&self) -> Option<&Stream> {
        if let FrozenBody::Stream(stream) = &self.body { Some(stream) } else { None }
    }

    /// The array, if the value is one.
    pub(crate) fn array(&self) -> Option<&Array> {
        if let FrozenBody::Array(array) = &self.body { Some(array) } else { None }
    }

    /// The Bloom filter, if the value is one. It yields no [`Element`]s.
    pub(crate) fn bloom(&self) -> Option<&BloomFilter> {
        if let FrozenBody::Bloom(filter) = &self.body { Some(filter) } else { None }
    }

    /// Calls `each` for every element of one piece. Returns the cursor of the next piece, if any.
    pub(crate) fn visit(&self, cursor: Cursor, mut each: impl FnMut(Element<'_>)) -> Option<Cursor> {
        let ranks = || cursor as usize..cursor as usize + self.piece;
        let behind = |length: usize| (ranks().end < length).then(|| ranks().end as u64);
        match &self.body {
            FrozenBody::List(list) => {
                list.walk(ranks(), |_, item| each(Element::Item(&item.text())));
                behind(list.len())
            }
            FrozenBody::SortedSet(set) => {
                set.visit(ranks(), |member, score| each(Element::Scored(member, score)));
                behind(set.len())
            }
            FrozenBody::Set(_, table) | FrozenBody::Hash(_, table) => {
                let (records, next) = table.scan(cursor, self.piece);
                for record in records {
                    each(match self.body {
                        FrozenBody::Set(..) => Element::Member(record.key(), record.expiry()),
                        _ => Element::Field {
                            name: record.key(),
                            value: text(record),
                            expiry: record.expiry(),
                        },
                    });
                }
                (next != 0).then_some(next)
            }
            FrozenBody::Array(array) => {
                let mut elements = array.range(cursor, INDEX_MAX);
                elements
                    .by_ref()
                    .take(self.piece)
                    .for_each(|(index, item)| each(Element::Indexed(index, &item.text())));
                elements.next().map(|(index, _)| index)
            }
            FrozenBody::Stream(_) | FrozenBody::Bloom(_) => None,
        }
    }

    /// Appends one piece of the bytes that [`Collection::encode`](super::Collection::encode) would write. Returns the
    /// cursor of the next piece, if any.
    pub(crate) fn encode(&self, cursor: Cursor, out: &mut Vec<u8>) -> Option<Cursor> {
        match &self.body {
            FrozenBody::Stream(stream) => {
                return stream.encode_piece(cursor as usize, PIECE_BYTES, out).map(|node| node as u64);
            }
            FrozenBody::Array(array) => return array.encode_piece(cursor, self.piece, out),
            FrozenBody::Bloom(filter) => return filter.encode_piece(cursor, PIECE_BYTES, out),
            _ if cursor != 0 => {}
            FrozenBody::List(list) => list.encode_head(out),
            FrozenBody::Set(form, table) | FrozenBody::Hash(form, table) => {
                out.extend_from_slice(form);
                table.encode_head(out);
            }
            FrozenBody::SortedSet(set) => {
                out.push(1);
                out.extend_from_slice(&set.seed.to_le_bytes());
                put_varint(out, set.len() as u64);
            }
        }
        self.visit(cursor, |element| match element {
            Element::Item(text) | Element::Indexed(_, text) => put_bytes(out, text),
            Element::Member(member, expiry) => encode_field(out, member, b"", expiry),
            Element::Field { name, value, expiry } => encode_field(out, name, value, expiry),
            Element::Scored(member, score) => {
                put_bytes(out, member);
                out.extend_from_slice(&score.to_bits().to_le_bytes());
            }
        })
    }
}
