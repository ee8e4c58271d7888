//! Prices the copy of a value on which a [trial](crate::trial) works.
//!
//! A large collection shares its chunks with the copy, so its price hardly grows with its size. The parts that are copied
//! whole are strings, JSON documents, small tables, and a stream's consumers and producers.

use meridian_topology::{Feature, Format};

use super::{Amount, Collection, ValueRef, dictionary::Dictionary, shared_deque::GROUP, shared_map::CHUNK};
use crate::budget::tally;

/// Units of work to copy and free one allocation, and to share and release one chunk.
const ALLOCATION: usize = 6;
const SHARED_CHUNK: usize = 2;
/// The table of a hash or a set has chunks from this many entries on, and never more than so many.
const UNSHARED_MAX: usize = 1 << 9;
const CHUNKS_MAX: usize = 1 << 14;
/// A chunk of elements up to this many bytes costs no more to unshare than the write that needs it is charged.
const SHORT_BYTES_MAX: usize = 4096;

/// The bytes of an element if it is long, and otherwise 0. Any one chunk may hold all long elements of a collection, so
/// every copy pays for them.
pub(super) fn long_bytes(bytes: usize) -> usize {
    if bytes > SHORT_BYTES_MAX { bytes } else { 0 }
}

/// The units of work that a copy of a value takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyPrice {
    /// To make the copy, and to free it.
    pub(crate) copy: usize,
    /// The most that writes to the copy may take to unshare its chunks.
    pub(crate) unsharing: usize,
}

impl CopyPrice {
    /// The price in a log entry of this format.
    pub(crate) fn of(value: &ValueRef<'_>, format: Format) -> CopyPrice {
        let shared = format.has(Feature::AtomicStops).then(|| CopyPrice::of_shared(value));
        shared.flatten().unwrap_or_else(|| CopyPrice::by_amount(value))
    }

    /// `None` for a value whose price follows from its [amount](CopyPrice::by_amount).
    fn of_shared(value: &ValueRef<'_>) -> Option<CopyPrice> {
        let Amount { elements, bytes } = value.amount();
        // The groups of a `SharedDeque`, and the chunks of the one that is written first.
        let chunks = |count: usize| (count / GROUP + count.min(GROUP)) * SHARED_CHUNK;
        // The same for a `SharedMap` with so many entries.
        let of_map = |count: usize| count / (CHUNK / 4) * SHARED_CHUNK + count.min(CHUNK) * ALLOCATION;
        let of_table = |table: &Dictionary| {
            elements.min(UNSHARED_MAX) * ALLOCATION
                + chunks((elements / 8).min(CHUNKS_MAX))
                + tally::copying(if elements < UNSHARED_MAX { bytes } else { table.long_bytes() })
        };
        let whole = elements * ALLOCATION + tally::copying(bytes);
        let (copy, unsharing) = match value {
            ValueRef::List(_) => (chunks(elements.min(bytes / 512)) + tally::copying(bytes.min(8192)), 0),
            ValueRef::Stream(stream) => {
                let ids = stream.producers().map_or(0, |producers| producers.len());
                let of_groups = stream.groups().map(|(_, group)| {
                    (1 + group.consumers().len()) * ALLOCATION + 2 * of_map(group.pending_count())
                });
                (
                    of_groups.sum::<usize>() + ids * ALLOCATION + chunks(stream.node_count()),
                    stream.held() * ALLOCATION,
                )
            }
            ValueRef::Bloom(_) => (elements * ALLOCATION + chunks(bytes / 8192), whole),
            ValueRef::SortedSet(set) => (chunks(elements / 128) + tally::copying(set.long_bytes()?), whole),
            ValueRef::Set(set) => {
                let indexed = set.expiring().map_or(0, |hash| of_map(hash.indexed_expiries()));
                (of_table(set.table()?.1) + indexed, whole)
            }
            ValueRef::Hash(hash) => (of_table(hash.table()?.1) + of_map(hash.indexed_expiries()), whole),
            // Any slice may hold most of the bytes.
            ValueRef::Array(_) => (elements / 16 + tally::copying(bytes), elements * ALLOCATION),
            ValueRef::Str { .. } | ValueRef::Json(_) => return None,
        };
        Some(CopyPrice { copy, unsharing })
    }

    fn by_amount(value: &ValueRef<'_>) -> CopyPrice {
        let Amount { elements, bytes } = value.whole_amount();
        let of_nodes = (elements / 100).max(bytes / 2048).min(elements) * SHARED_CHUNK;
        let copy = match value {
            ValueRef::Str { .. } => tally::copying(bytes),
            ValueRef::Json(_) => elements * ALLOCATION + tally::copying(bytes),
            ValueRef::Stream(stream) => (elements - stream.amount().elements) * ALLOCATION + of_nodes,
            ValueRef::Bloom(_) => elements * ALLOCATION + bytes / 2048 * SHARED_CHUNK,
            ValueRef::List(_) => of_nodes,
            ValueRef::Array(_) => elements / 16,
            ValueRef::SortedSet(_) => elements / 128 * SHARED_CHUNK + tally::copying(bytes),
            ValueRef::Hash(_) | ValueRef::Set(_) => {
                let indexed = if let ValueRef::Hash(hash) = value { hash.indexed_expiries() } else { 0 };
                (elements.min(UNSHARED_MAX) + indexed) * ALLOCATION
                    + tally::copying(bytes)
                    + (elements / 8).min(CHUNKS_MAX) * SHARED_CHUNK
            }
        };
        let has_large_chunks = matches!(value, ValueRef::Hash(_) | ValueRef::Set(_) | ValueRef::SortedSet(_));
        CopyPrice { copy, unsharing: if has_large_chunks { elements * ALLOCATION } else { 0 } }
    }
}
