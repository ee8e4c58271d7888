//! HyperLogLogs, stored in strings in exactly the byte format of Redis.
//!
//! There are 16384 registers. Each holds the longest run of zero bits, plus one, among the element hashes that map to
//! it. The 16-byte header consists of `HYLL`, the encoding, three unused bytes, and the cached count in 8
//! little-endian bytes, whose highest bit marks it as stale. The registers follow, either *dense* (6 bits each) or
//! *sparse* (run-length encoded).

mod dense;
mod estimate;
mod sparse;

use crate::budget::tally;
use estimate::estimate;

/// The number of registers.
pub(crate) const REGISTERS: usize = 1 << REGISTER_BITS;

/// Bits of an element's hash that choose its register.
const REGISTER_BITS: u32 = 14;

/// Bits of an element's hash in which zeroes are counted.
const ZEROES_BITS: u32 = 64 - REGISTER_BITS;

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
const ENCODING_AT: usize = 4;
/// The offset of the cached count.
pub(crate) const COUNT_AT: usize = 8;

/// The flag in the header's last byte that marks the cached count as stale.
const STALE: u8 = 0x80;

/// Units of work for a pass over all registers.
const PASS: usize = 3000;

/// The reason why a string is not a valid HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The header or the length is not that of a HyperLogLog.
    Foreign,
    /// The sparse runs do not cover exactly all registers.
    Corrupt,
}

/// How registers are laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Dense,
    Sparse,
}

/// Reads the encoding from the header, without validating the registers.
pub(crate) fn encoding(bytes: &[u8]) -> Result<Encoding, Fault> {
    if bytes.len() < HEADER_BYTES || !bytes.starts_with(MAGIC) {
        return Err(Fault::Foreign);
    }
    match bytes[ENCODING_AT] {
        0 if bytes.len() == dense::BYTES => Ok(Encoding::Dense),
        1 => Ok(Encoding::Sparse),
        _ => Err(Fault::Foreign),
    }
}

/// The index of an element's register, and the value that the element raises it to.
pub(crate) fn place(element: &[u8]) -> (usize, u8) {
    const SEED: u64 = 0xadc8_3b19;
    let hash = super::murmur::murmur(element, SEED);
    let zeroes = (hash >> REGISTER_BITS | 1 << ZEROES_BITS).trailing_zeros();
    (hash as usize % REGISTERS, zeroes as u8 + 1)
}

/// Marks the cached count in the header as stale.
fn make_stale(bytes: &mut [u8]) {
    bytes[HEADER_BYTES - 1] |= STALE;
}

/// Adds elements to a dense HyperLogLog in place, and returns whether any register changed.
pub(crate) fn add_to_dense<'e>(bytes: &mut [u8], elements: impl Iterator<Item = &'e [u8]>) -> bool {
    let mut changed = false;
    for (index, value) in elements.map(place) {
        changed |= dense::raise(bytes, index, value);
    }
    if changed {
        make_stale(bytes);
    }
    changed
}

/// The cached count from the header, or `None` if it is stale.
pub(crate) fn kept_count(bytes: &[u8]) -> Result<Option<u64>, Fault> {
    encoding(bytes)?;
    let mut kept = [0; HEADER_BYTES - COUNT_AT];
    kept.copy_from_slice(&bytes[COUNT_AT..HEADER_BYTES]);
    Ok((kept[7] & STALE == 0).then_some(u64::from_le_bytes(kept)))
}

/// Caches a count in the header.
pub(crate) fn keep_count(bytes: &mut [u8], count: u64) {
    bytes[COUNT_AT..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
}

/// Estimates the number of distinct elements. Uses the cached count unless it is stale.
pub(crate) fn count(bytes: &[u8]) -> Result<u64, Fault> {
    if let Some(kept) = kept_count(bytes)? {
        return Ok(kept);
    }
    let mut registers = Registers::default();
    registers.merge(bytes)?;
    Ok(registers.count())
}

/// Iterates over the runs of a sparse HyperLogLog.
pub(crate) fn runs(bytes: &[u8]) -> impl Iterator<Item = sparse::RegisterRun> {
    sparse::runs(&bytes[HEADER_BYTES..]).inspect(|_| tally::charge(10))
}

/// The unpacked registers of the union of one or more HyperLogLogs: the maximum of each register.
#[derive(Debug)]
pub(crate) struct Registers(Vec<u8>);

impl Default for Registers {
    fn default() -> Registers {
        Registers(vec![0; REGISTERS])
    }
}

impl Registers {
    /// Merges in the registers of the HyperLogLog in `bytes`, and returns its encoding.
    pub(crate) fn merge(&mut self, bytes: &[u8]) -> Result<Encoding, Fault> {
        tally::charge(PASS);
        let encoding = encoding(bytes)?;
        match encoding {
            Encoding::Dense => {
                for (index, register) in self.0.iter_mut().enumerate() {
                    *register = (*register).max(dense::get(bytes, index));
                }
            }
            Encoding::Sparse => sparse::merge(&bytes[HEADER_BYTES..], &mut self.0)?,
        }
        Ok(encoding)
    }

    /// Estimates the number of distinct elements in the union.
    pub(crate) fn count(&self) -> u64 {
        tally::charge(PASS / 4);
        estimate(&self.0)
    }

    /// Iterates over the register values in index order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u8> {
        self.0.iter().copied()
    }
}

/// An owned, mutable HyperLogLog.
#[derive(Debug)]
pub(crate) struct HyperLogLog {
    bytes: Vec<u8>,
    encoding: Encoding,
    sparse_bytes_max: usize,
}

impl HyperLogLog {
    /// Creates an empty sparse HyperLogLog.
    pub(crate) fn new(sparse_bytes_max: usize) -> HyperLogLog {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes[..MAGIC.len()].copy_from_slice(MAGIC);
        bytes[ENCODING_AT] = 1;
        bytes.extend(sparse::NO_ELEMENTS);
        HyperLogLog { bytes, encoding: Encoding::Sparse, sparse_bytes_max }
    }

    /// Copies a stored HyperLogLog, after checking its header.
    pub(crate) fn read(bytes: &[u8], sparse_bytes_max: usize) -> Result<HyperLogLog, Fault> {
        tally::charge(tally::copying(bytes.len()));
        Ok(HyperLogLog { encoding: encoding(bytes)?, bytes: bytes.to_vec(), sparse_bytes_max })
    }

    /// Adds an element, and returns whether a register changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> Result<bool, Fault> {
        let (index, value) = place(element);
        self.raise(index, value)
    }

    fn raise(&mut self, index: usize, value: u8) -> Result<bool, Fault> {
        if self.encoding == Encoding::Sparse {
            match sparse::raise(&mut self.bytes, index, value, self.sparse_bytes_max)? {
                sparse::Raised::No => return Ok(false),
                sparse::Raised::Yes => return Ok(true),
                sparse::Raised::Full => self.make_dense()?,
            }
        }
        Ok(dense::raise(&mut self.bytes, index, value))
    }

    /// Raises each register to at least its value in `registers`.
    pub(crate) fn merge(&mut self, registers: &Registers) -> Result<(), Fault> {
        tally::charge(PASS);
        for (index, value) in registers.iter().enumerate().filter(|(_, value)| *value > 0) {
            self.raise(index, value)?;
        }
        self.make_stale();
        Ok(())
    }

    /// Converts to the dense encoding.
    pub(crate) fn make_dense(&mut self) -> Result<(), Fault> {
        if self.encoding == Encoding::Sparse {
            tally::charge(PASS);
            let mut registers = Registers::default();
            registers.merge(&self.bytes)?;
            self.bytes.truncate(HEADER_BYTES);
            self.bytes.resize(dense::BYTES, 0);
            self.bytes[ENCODING_AT] = 0;
            self.encoding = Encoding::Dense;
            for (index, value) in registers.iter().enumerate() {
                dense::raise(&mut self.bytes, index, value);
            }
        }
        Ok(())
    }

    /// Marks the cached count as stale.
    pub(crate) fn make_stale(&mut self) {
        make_stale(&mut self.bytes);
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_and_dense_hold_the_same_and_count_alike() {
        let mut sparse = HyperLogLog::new(usize::MAX);
        let mut dense = HyperLogLog::new(usize::MAX);
        dense.make_dense().expect("sound");
        for number in 0..20_000_u32 {
            let element = number.to_string();
            let changed = sparse.add(element.as_bytes()).expect("sound");
            assert_eq!(dense.add(element.as_bytes()), Ok(changed), "{number}");
        }
        sparse.make_stale();
        dense.make_stale();
        let count = count(dense.bytes()).expect("sound");
        assert!(count.abs_diff(20_000) < 600, "{count}");
        assert_eq!(super::count(sparse.bytes()), Ok(count));
        sparse.make_dense().expect("sound");
        assert_eq!(sparse.bytes(), dense.bytes());
    }

    #[test]
    fn truncated_and_overlong_encodings_are_refused() {
        let mut log = HyperLogLog::new(3000);
        for number in 0..100_u32 {
            log.add(&number.to_le_bytes()).expect("sound");
        }
        log.make_stale();
        let whole = log.bytes().to_vec();
        for cut in HEADER_BYTES..whole.len() {
            assert_eq!(count(&whole[..cut]), Err(Fault::Corrupt), "{cut}");
        }
        assert_eq!(count(&whole[..HEADER_BYTES - 1]), Err(Fault::Foreign));
        for more in [&[0x00][..], &[0x84], &[0x7F, 0xFF], &[0x40]] {
            assert_eq!(count(&[&whole[..], more].concat()), Err(Fault::Corrupt), "{more:?}");
        }
    }
}
