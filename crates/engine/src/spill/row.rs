//! Defines the rows of a space.
//!
//! | kind | rest of the key | value |
//! |---|---|---|
//! | [`COUNTS`] | the first of 64 slots | [`Counts`] |
//! | [`KEYS`] | slot, hash | a [`KeyRow`] |
//! | [`EXPIRIES`] | time, slot, hash | empty: an entry of the index of keys, or of that of parts |
//! | [`PIECES`] | slot, hash, digest | a piece of the records of a large location |
//! | [`SIZES`] | slot, hash | the type, the size and the name of each large key |

use std::{
    borrow::Cow,
    collections::{BTreeMap, VecDeque},
    io,
};

use meridian_topology::{RowKey, RowRange, Rows, SIZED_SLOTS, Slot};
use smallvec::SmallVec;

use crate::{
    keyspace::{Dues, ExpiryEntry, KeyLocation},
    snapshot::{CorruptSnapshot, Input, put_varint},
};

pub(crate) const COUNTS: u8 = 1;
pub(crate) const KEYS: u8 = 2;
const EXPIRIES: [u8; 2] = [3, 4];
const PIECES: u8 = 5;
pub(super) const SIZES: u8 = 6;

/// The records of a location are cut into pieces if they have more bytes.
pub(super) const WHOLE_BYTES_MAX: u64 = 64 << 10;

/// The error for a row that is missing or makes no sense.
pub(crate) fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a row is missing or malformed")
}

pub(crate) fn key_of(space: u64, place: KeyLocation) -> RowKey {
    RowKey { space, kind: KEYS, slot: Some(place.slot), hash: place.hash, ..RowKey::default() }
}

pub(super) fn piece_key(of: &RowKey, digest: u128) -> RowKey {
    RowKey { kind: PIECES, digest, ..*of }
}

/// The key of the counts that include a slot.
pub(super) fn counts_key(space: u64, slot: Slot) -> RowKey {
    let slot = Slot::new(slot.number() / SIZED_SLOTS * SIZED_SLOTS);
    RowKey { space, kind: COUNTS, slot, ..RowKey::default() }
}

pub(crate) fn expiry_key(space: u64, kind: usize, entry: ExpiryEntry) -> RowKey {
    RowKey { kind: EXPIRIES[kind], time_ms: entry.at_ms, ..key_of(space, entry.place()) }
}

pub(crate) fn expiry_entry(key: &RowKey) -> io::Result<ExpiryEntry> {
    Ok(ExpiryEntry { at_ms: key.time_ms, slot: key.slot.ok_or_else(damaged)?, hash: key.hash })
}

/// The totals of [`SIZED_SLOTS`] slots: `bytes | stored bytes | (slot's offset u8 | keys)…`.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// The counted sizes of the records.
    pub(crate) bytes: u64,
    /// Their encoded sizes.
    pub(crate) stored_bytes: u64,
    /// None is 0.
    pub(crate) keys: BTreeMap<Slot, u32>,
}

impl Counts {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.bytes);
        put_varint(&mut out, self.stored_bytes);
        for (slot, keys) in &self.keys {
            out.push((slot.number() % SIZED_SLOTS) as u8);
            put_varint(&mut out, u64::from(*keys));
        }
        out
    }

    pub(crate) fn decode(key: &RowKey, value: &[u8]) -> io::Result<Counts> {
        let first = key.slot.ok_or_else(damaged)?.number();
        let decode = |input: &mut Input<'_>| -> Result<Counts, CorruptSnapshot> {
            let mut counts =
                Counts { bytes: input.varint()?, stored_bytes: input.varint()?, keys: BTreeMap::new() };
            while !input.is_empty() {
                let slot = Slot::new(first + u16::from(input.byte()?)).ok_or(CorruptSnapshot::Malformed)?;
                counts.keys.insert(slot, input.varint()? as u32);
            }
            Ok(counts)
        };
        decode(&mut Input::new(value)).map_err(|_| damaged())
    }
}

/// The slots in which a space has keys, in order, each with their number.
pub(crate) fn slots_of(rows: &dyn Rows, space: u64) -> io::Result<VecDeque<(Slot, u32)>> {
    let mut slots = Vec::new();
    for found in rows.range(&RowKey { space, kind: COUNTS, ..RowKey::default() }, RowRange::Kind) {
        let (key, value) = found?;
        slots.extend(Counts::decode(&key, &value)?.keys);
    }
    slots.sort_unstable();
    Ok(slots.into())
}

/// What a row tells of a record without its value.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordHead {
    /// Its size in memory at its last change, with which it counts.
    pub(super) bytes: u64,
    /// Its last use, or its LFU counter.
    pub(super) used: u32,
    pub(super) dues: Dues,
}

pub(super) type RecordHeads = SmallVec<RecordHead, 1>;

/// The keys at one location: `count | (bytes | used | expiry + 1 | first expiry of a part + 1)… | length | body`.
#[derive(Debug, Default)]
pub(super) struct KeyRow<'r> {
    pub(super) heads: RecordHeads,
    /// The bytes of the records, encoded as in snapshots.
    pub(super) length: u64,
    /// The records, or above [`WHOLE_BYTES_MAX`] the digests of their pieces.
    pub(super) body: &'r [u8],
}

impl<'r> KeyRow<'r> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.body.len() + 24);
        put_varint(&mut out, self.heads.len() as u64);
        for RecordHead { bytes, used, dues } in &self.heads {
            let dues = dues.map(|at_ms| at_ms.map_or(0, |at_ms| at_ms + 1));
            for number in [*bytes, u64::from(*used)].into_iter().chain(dues) {
                put_varint(&mut out, number);
            }
        }
        put_varint(&mut out, self.length);
        out.extend_from_slice(self.body);
        out
    }

    pub(super) fn decode(value: &'r [u8]) -> io::Result<KeyRow<'r>> {
        let decode = |input: &mut Input<'r>| -> Result<KeyRow<'r>, CorruptSnapshot> {
            let mut heads = RecordHeads::new();
            for _ in 0..input.varint()? {
                heads.push(RecordHead {
                    bytes: input.varint()?,
                    used: input.varint()? as u32,
                    dues: [input.varint()?.checked_sub(1), input.varint()?.checked_sub(1)],
                });
            }
            Ok(KeyRow { heads, length: input.varint()?, body: input.rest() })
        };
        decode(&mut Input::new(value)).map_err(|_| damaged())
    }

    /// The sum of the counted sizes.
    pub(super) fn bytes(&self) -> u64 {
        self.heads.iter().map(|head| head.bytes).sum()
    }

    /// The digests of its pieces, in order.
    pub(super) fn digests(&self) -> impl Iterator<Item = u128> {
        let listed = if self.length > WHOLE_BYTES_MAX { self.body } else { &[] };
        listed.as_chunks().0.iter().map(|digest| u128::from_le_bytes(*digest))
    }

    /// The encoded records. `key` is this row's.
    pub(super) fn records(&self, key: &RowKey, rows: &dyn Rows) -> io::Result<Cow<'r, [u8]>> {
        let mut records = Cow::Borrowed(self.body);
        if self.length > WHOLE_BYTES_MAX {
            let mut joined = Vec::new();
            for digest in self.digests() {
                joined.extend(rows.get(&piece_key(key, digest))?.ok_or_else(damaged)?);
            }
            records = Cow::Owned(joined);
        }
        if records.len() as u64 == self.length { Ok(records) } else { Err(damaged()) }
    }
}
