//! A scalable Bloom filter with the bit layout of RedisBloom: a list of layers, of which the last takes new items.
//!
//! The *header* is the first chunk of `BF.SCANDUMP`, in little endian: `items u64 | layers u32 | options u32 | expansion
//! u32`, and for each layer `bytes u64 | bits u64 | items u64 | error rate f64 | bits per item f64 | hashes u32 | capacity
//! u64 | 0 u8`. An *offset* counts through the bytes of all layers.

use std::{f64::consts::LN_2, sync::Arc};

use meridian_command::ReplyError;

use super::{Amount, Collection, SharedDeque, murmur::murmur};
use crate::{
    budget::tally,
    local::Footprint,
    settings::EngineSettings,
    snapshot::{CorruptSnapshot, Input, put_bytes},
};

/// The size of a copy-on-write chunk.
const CHUNK_BYTES: usize = 8 << 10;
/// With its header, a filter fits into one argument of RESTORE.
const BYTES_MAX: u64 = 511 << 20;
const LAYERS_MAX: usize = 1024;
const CAPACITY_MAX: u64 = 1 << 48;
/// The smallest positive error rate needs 1,075.
const HASHES_MAX: u32 = 1100;
const SEED: u64 = 0xc6a4_a793_5bd1_e995;
/// Rounded as in RedisBloom, because sizes depend on it.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// The two supported sets of options. Both mean hashes of 64 bits, and sizes that are not rounded to a power of two.
const SCALING: u32 = 5;
const NONSCALING: u32 = 13;

pub(crate) const BAD_DATA: ReplyError = ReplyError::new("ERR received bad data");

/// A Bloom filter.
#[derive(Clone, Debug, PartialEq)]
pub struct BloomFilter {
    pub(crate) options: u32,
    /// The factor between the capacities of consecutive layers.
    pub(crate) expansion: u32,
    /// At least one.
    pub(crate) layers: Vec<BloomLayer>,
}

/// A filter of fixed size.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BloomLayer {
    pub(crate) capacity: u64,
    pub(crate) error_rate: f64,
    pub(crate) hashes: u32,
    pub(crate) bits: u64,
    pub(crate) bytes: u64,
    pub(crate) items: u64,
    /// Empty until the layer is allocated, so that it can be priced first.
    pub(crate) chunks: SharedDeque<Arc<[u8]>>,
}

pub(crate) fn bits_per_item(error_rate: f64) -> f64 {
    -libm::log(error_rate) / LN_2_SQUARED
}

pub(crate) fn chunks_of(bytes: &[u8]) -> SharedDeque<Arc<[u8]>> {
    bytes.chunks(CHUNK_BYTES).map(Arc::from).collect()
}

fn hash(item: &[u8]) -> [u64; 2] {
    tally::charge(2 * tally::hashing(item.len()));
    let first = murmur(item, SEED);
    [first, murmur(item, first)]
}

impl BloomLayer {
    fn new(capacity: u64, error_rate: f64) -> Option<BloomLayer> {
        let per_item = bits_per_item(error_rate);
        let bits = ((capacity as f64 * per_item) as u64).max(1).checked_next_multiple_of(64)?;
        let hashes = libm::ceil(LN_2 * per_item) as u32;
        Some(BloomLayer {
            capacity,
            error_rate,
            hashes,
            bits,
            bytes: bits / 8,
            items: 0,
            chunks: SharedDeque::default(),
        })
        .filter(BloomLayer::is_valid)
    }

    fn is_valid(&self) -> bool {
        (self.items.max(1)..=CAPACITY_MAX).contains(&self.capacity)
            && self.error_rate > 0.0
            && self.error_rate < 1.0
            && (1..=HASHES_MAX).contains(&self.hashes)
            && self.bytes <= BYTES_MAX
            && (1..=self.bytes * 8).contains(&self.bits)
    }

    /// Units of work to test and set the bits of one item.
    pub(crate) fn price(&self) -> usize {
        2 * self.hashes as usize
    }

    /// The chunk, the byte and the mask of each bit of an item.
    fn positions(&self, [first, step]: [u64; 2]) -> impl Iterator<Item = (usize, usize, u8)> + use<> {
        let bits = self.bits;
        (0..u64::from(self.hashes)).map(move |at| {
            let bit = (first.wrapping_add(at.wrapping_mul(step)) % bits) as usize;
            (bit / 8 / CHUNK_BYTES, bit / 8 % CHUNK_BYTES, 1 << (bit % 8))
        })
    }

    fn contains(&self, hash: [u64; 2]) -> bool {
        tally::charge(self.price());
        self.positions(hash).all(|(chunk, byte, mask)| self.chunks[chunk][byte] & mask != 0)
    }

    /// Appends up to `bytes_max` bytes from `start` on, and returns their number.
    pub(crate) fn read(&self, start: usize, bytes_max: usize, out: &mut Vec<u8>) -> usize {
        let end = start.saturating_add(bytes_max).min(self.bytes as usize);
        tally::charge(tally::copying(end - start));
        for chunk in start / CHUNK_BYTES..end.div_ceil(CHUNK_BYTES) {
            let first = chunk * CHUNK_BYTES;
            out.extend_from_slice(
                &self.chunks[chunk][start.saturating_sub(first)..(end - first).min(CHUNK_BYTES)],
            );
        }
        end - start
    }
}

impl BloomFilter {
    /// An empty filter that is not allocated yet; `None` if it would be too large.
    pub(crate) fn new(capacity: u64, error_rate: f64, expansion: u32, scales: bool) -> Option<BloomFilter> {
        // The error rates of all layers add up to the requested one.
        let (options, error_rate) =
            if scales { (SCALING, error_rate / 2.0) } else { (NONSCALING, error_rate) };
        Some(BloomFilter { options, expansion, layers: vec![BloomLayer::new(capacity, error_rate)?] })
    }

    /// Whether a decoded filter is consistent, and has the declared number of items.
    pub(crate) fn is_valid(&self, items: u64) -> bool {
        matches!((self.options, self.expansion), (SCALING, 1..) | (NONSCALING, _))
            && (1..=LAYERS_MAX).contains(&self.layers.len())
            && self.layers.iter().all(BloomLayer::is_valid)
            && self.bytes() <= BYTES_MAX
            && self.items() == items
    }

    /// Gives new layers their bits.
    pub(crate) fn allocate(&mut self) {
        for layer in self.layers.iter_mut().filter(|layer| layer.chunks.is_empty()) {
            let bytes = layer.bytes as usize;
            let zeroes = |first: usize| Arc::from(&[0; CHUNK_BYTES][..(bytes - first).min(CHUNK_BYTES)]);
            layer.chunks = (0..bytes).step_by(CHUNK_BYTES).map(zeroes).collect();
        }
    }

    pub(crate) fn scales(&self) -> bool {
        self.options == SCALING
    }

    pub(crate) fn items(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bytes).sum()
    }

    /// The number of new items that fit without another layer.
    pub(crate) fn room(&self) -> u64 {
        self.layers.last().map_or(0, |last| last.capacity - last.items)
    }

    /// The layers that the filter can still get, in their order.
    pub(crate) fn next_layers(&self) -> impl Iterator<Item = BloomLayer> {
        let next = |last: &BloomLayer| {
            BloomLayer::new(last.capacity.checked_mul(self.expansion.into())?, last.error_rate / 2.0)
        };
        let first = if self.scales() { self.layers.last().and_then(next) } else { None };
        let mut bytes = self.bytes();
        std::iter::successors(first, next).take(LAYERS_MAX - self.layers.len()).take_while(move |layer| {
            bytes += layer.bytes;
            bytes <= BYTES_MAX
        })
    }

    pub(crate) fn contains(&self, item: &[u8]) -> bool {
        let hash = hash(item);
        self.layers.iter().rev().any(|layer| layer.contains(hash))
    }

    /// Adds an item, and returns whether it is new. The caller has paid for the growth.
    pub(crate) fn add(&mut self, item: &[u8]) -> Result<bool, ReplyError> {
        let hash = hash(item);
        if self.layers.iter().rev().any(|layer| layer.contains(hash)) {
            return Ok(false);
        }
        if self.room() == 0 {
            let full = if self.scales() {
                "ERR problem inserting into filter"
            } else {
                "ERR non scaling filter is full"
            };
            let layer = self.next_layers().next().ok_or(ReplyError::new(full))?;
            self.layers.push(layer);
            self.allocate();
        }
        let last = self.layers.last_mut().expect("a filter has a layer");
        for (chunk, byte, mask) in last.positions(hash) {
            Arc::make_mut(&mut last.chunks[chunk])[byte] |= mask;
        }
        last.items += 1;
        Ok(true)
    }

    /// The number of an offset's layer, and the offset within it.
    pub(crate) fn locate(&self, mut offset: u64) -> Option<(usize, usize)> {
        for (at, layer) in self.layers.iter().enumerate() {
            if offset < layer.bytes {
                return Some((at, offset as usize));
            }
            offset -= layer.bytes;
        }
        None
    }

    /// The reply to `BF.SCANDUMP`: the next cursor, which is an offset plus 1, and the header or a part of one layer.
    pub fn dump_chunk(&self, cursor: u64, bytes_max: usize) -> Option<(u64, Vec<u8>)> {
        let Some(offset) = cursor.checked_sub(1) else { return Some((1, self.header())) };
        let (layer, start) = self.locate(offset)?;
        let mut data = Vec::new();
        Some((cursor + self.layers[layer].read(start, bytes_max, &mut data) as u64, data))
    }

    /// Stores a result of [`BloomFilter::dump_chunk`] other than the header.
    ///
    /// # Errors
    /// If the data does not lie within one layer.
    pub fn load_chunk(&mut self, cursor: u64, mut data: &[u8]) -> Result<(), ReplyError> {
        let offset = cursor.checked_sub(data.len() as u64 + 1).ok_or(BAD_DATA)?;
        let (layer, mut at) =
            self.locate(offset).ok_or(ReplyError::new("ERR invalid offset - no link found"))?;
        let layer = &mut self.layers[layer];
        if at + data.len() > layer.bytes as usize {
            return Err(ReplyError::new("ERR invalid chunk - Too big for current filter"));
        }
        while !data.is_empty() {
            let part;
            (part, data) = data.split_at(data.len().min(CHUNK_BYTES - at % CHUNK_BYTES));
            Arc::make_mut(&mut layer.chunks[at / CHUNK_BYTES])[at % CHUNK_BYTES..][..part.len()]
                .copy_from_slice(part);
            at += part.len();
        }
        Ok(())
    }

    fn header(&self) -> Vec<u8> {
        let mut out = self.items().to_le_bytes().to_vec();
        out.extend(
            [self.layers.len() as u32, self.options, self.expansion].map(u32::to_le_bytes).as_flattened(),
        );
        for layer in &self.layers {
            out.extend([layer.bytes, layer.bits, layer.items].map(u64::to_le_bytes).as_flattened());
            out.extend(
                [layer.error_rate, bits_per_item(layer.error_rate)].map(f64::to_le_bytes).as_flattened(),
            );
            out.extend(layer.hashes.to_le_bytes());
            out.extend(layer.capacity.to_le_bytes());
            out.push(0);
        }
        out
    }

    /// A filter with this header, and no bit set. `None` if the header is malformed.
    pub fn from_header(header: &[u8]) -> Option<BloomFilter> {
        let mut filter = BloomFilter::parse_header(header).ok()?;
        filter.allocate();
        Some(filter)
    }

    /// Like [`BloomFilter::from_header`], without allocating the layers.
    pub(crate) fn parse_header(header: &[u8]) -> Result<BloomFilter, CorruptSnapshot> {
        let mut input = Input::new(header);
        let items = input.u64()?;
        let [count, options, expansion] =
            [input.array()?, input.array()?, input.array()?].map(u32::from_le_bytes);
        let mut filter = BloomFilter { options, expansion, layers: Vec::new() };
        for _ in 0..count {
            let [bytes, bits, items] = [input.u64()?, input.u64()?, input.u64()?];
            let [error_rate, _] = [input.array()?, input.array()?].map(f64::from_le_bytes);
            let hashes = u32::from_le_bytes(input.array()?);
            let capacity = input.u64()?;
            if input.byte()? != 0 || count as usize > LAYERS_MAX {
                return Err(CorruptSnapshot::Malformed);
            }
            filter.layers.push(BloomLayer {
                capacity,
                error_rate,
                hashes,
                bits,
                bytes,
                items,
                chunks: SharedDeque::default(),
            });
        }
        if input.is_empty() && filter.is_valid(items) { Ok(filter) } else { Err(CorruptSnapshot::Malformed) }
    }

    /// Appends one piece of [`Collection::encode`]. Returns the offset of the next piece, if any.
    pub(super) fn encode_piece(&self, offset: u64, bytes_max: usize, out: &mut Vec<u8>) -> Option<u64> {
        if offset == 0 {
            put_bytes(out, &self.header());
        }
        let (layer, start) = self.locate(offset)?;
        let next = offset + self.layers[layer].read(start, bytes_max, out) as u64;
        (next < self.bytes()).then_some(next)
    }
}

impl Collection for Box<BloomFilter> {
    fn is_empty(&self) -> bool {
        false
    }

    fn heap_size(&self) -> Footprint {
        // A chunk has a wide pointer and two reference counts.
        let size =
            |layer: &BloomLayer| size_of::<BloomLayer>() + layer.bytes as usize + layer.chunks.len() * 32;
        Footprint::of(size_of::<BloomFilter>() + self.layers.iter().map(size).sum::<usize>())
    }

    fn amount(&self) -> Amount {
        Amount { elements: self.layers.len(), bytes: self.bytes() as usize }
    }

    fn price_per_argument(&self) -> usize {
        self.layers.iter().map(BloomLayer::price).sum()
    }

    fn encoding_name(&self, _: &EngineSettings) -> &'static str {
        "raw"
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.header());
        self.layers
            .iter()
            .flat_map(|layer| layer.chunks.iter())
            .for_each(|chunk| out.extend_from_slice(chunk));
    }

    fn decode(input: &mut Input<'_>) -> Result<Self, CorruptSnapshot> {
        let mut filter = BloomFilter::parse_header(input.bytes()?)?;
        for layer in &mut filter.layers {
            layer.chunks = chunks_of(input.take(layer.bytes)?);
        }
        Ok(Box::new(filter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{Dialect, Plain};

    fn filled(capacity: u64) -> Box<BloomFilter> {
        let mut filter = Box::new(BloomFilter::new(capacity, 0.01, 2, true).unwrap());
        filter.allocate();
        (0..2 * capacity).for_each(|item| _ = filter.add(&item.to_le_bytes()).unwrap());
        filter
    }

    #[test]
    fn every_encoding_gives_the_filter_back() {
        let filter = filled(10_000);
        let mut loaded = BloomFilter::from_header(&filter.header()).unwrap();
        for (cursor, data) in
            std::iter::successors(filter.dump_chunk(1, 5000), |(at, _)| filter.dump_chunk(*at, 5000))
        {
            loaded.load_chunk(cursor, &data).unwrap();
        }
        assert_eq!(loaded, *filter);
        let [mut whole, mut pieces] = [Vec::new(), Vec::new()];
        filter.encode(&mut whole);
        assert!(std::iter::successors(Some(0), |at| filter.encode_piece(*at, 5000, &mut pieces)).count() > 2);
        assert_eq!(whole, pieces);
        assert_eq!(<Box<BloomFilter>>::decode(&mut Input::new(&whole)).unwrap(), filter);
        let plain = Plain::Bloom(loaded);
        let payload = plain.payload(Dialect::Redis);
        assert_eq!(Plain::of_payload(&payload), Some(plain));
        assert!(
            crate::rdb::read(
                &payload,
                meridian_topology::Format::from(5),
                &crate::budget::Meter::unlimited()
            )
            .is_err()
        );
    }

    #[test]
    fn a_damaged_header_is_refused_or_gives_a_filter_that_works() {
        let header = filled(2).header();
        for at in 0..header.len() {
            assert_eq!(BloomFilter::from_header(&header[..at]), None);
            for byte in [0, 0xff] {
                let mut damaged = header.clone();
                damaged[at] = byte;
                if let Some(mut filter) = BloomFilter::from_header(&damaged) {
                    assert_eq!(filter.add(b"item").is_ok(), filter.contains(b"item"));
                }
            }
        }
    }
}
