//! Maps keys to slots: CRC16 (XMODEM) of the key or its hash tag, modulo 16384.
//!
//! Source: Redis cluster specification, "Key distribution model" and "Hash tags".

/// How many slots a database has.
pub const SLOT_COUNT: u16 = 16_384;

/// One of the 16384 parts of a database's keyspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Slot(u16);

impl Slot {
    /// The slot with this number, or `None` unless it is below [`SLOT_COUNT`].
    pub fn new(number: u16) -> Option<Slot> {
        (number < SLOT_COUNT).then_some(Slot(number))
    }

    /// The number, below [`SLOT_COUNT`].
    pub fn number(self) -> u16 {
        self.0
    }

    /// The number as an index.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// All slots in order.
    pub fn all() -> impl Iterator<Item = Slot> {
        (0..SLOT_COUNT).map(Slot)
    }
}

/// The slot of a key. If the key has a non-empty hash tag, between the first `{` and the next `}`, only the tag is
/// hashed.
pub fn slot_of(key: &[u8]) -> Slot {
    Slot(crc16(hashed_part(key)) % SLOT_COUNT)
}

fn hashed_part(key: &[u8]) -> &[u8] {
    if may_have_tag(key) { hash_tag(key).unwrap_or(key) } else { key }
}

/// The bytes between the first `{` of a key and the next `}`, unless there are none.
pub fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|byte| *byte == b'{')? + 1;
    let length = key[open..].iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| &key[open..open + length])
}

/// Whether the key contains a `{`. Most keys do not, and a bytewise search would cost more than the checksum. So this
/// compares eight bytes at once.
fn may_have_tag(key: &[u8]) -> bool {
    const LOW_BITS: u64 = u64::from_ne_bytes([1; 8]);
    let has_brace = |word: &[u8; 8]| {
        // Braces become zero bytes, and subtracting 1 sets the high bit of a byte that lacked it only from the first of them on.
        let word = u64::from_ne_bytes(*word) ^ u64::from_ne_bytes([b'{'; 8]);
        word.wrapping_sub(LOW_BITS) & !word & (LOW_BITS << 7) != 0
    };
    match key.last_chunk() {
        Some(last) => has_brace(last) || key.as_chunks().0.iter().any(has_brace),
        None => key.contains(&b'{'),
    }
}

/// Bytes that [`crc16`] takes in one step.
const STEP: usize = 8;

/// Slicing-by-8 tables: entry `[n][byte]` is the contribution of `byte` to the checksum when `n` bytes follow it in
/// the same step.
const CONTRIBUTIONS: [[u16; 256]; STEP] = contributions();

const fn contributions() -> [[u16; 256]; STEP] {
    const POLYNOMIAL: u16 = 0x1021;
    let mut tables = [[0; 256]; STEP];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ POLYNOMIAL };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut following = 1;
    while following < STEP {
        let mut byte = 0;
        while byte < 256 {
            let crc = tables[following - 1][byte];
            tables[following][byte] = crc << 8 ^ tables[0][(crc >> 8) as usize];
            byte += 1;
        }
        following += 1;
    }
    tables
}

/// CRC16 (XMODEM), eight bytes at a time: this runs for every key of every command. `examples/crc16.rs` compares it with the
/// `crc16` crate, which takes one byte at a time.
fn crc16(bytes: &[u8]) -> u16 {
    let (front, steps) = bytes.as_rchunks::<STEP>();
    // The initial checksum is 0 and leading zero bytes do not change it, so the first step is padded with zeroes.
    let first = match bytes.first_chunk::<STEP>() {
        _ if front.is_empty() => 0,
        Some(head) => u64::from_be_bytes(*head) >> (8 * (STEP - front.len())),
        None => front.iter().fold(0, |all, byte| all << 8 | u64::from(*byte)),
    };
    steps.iter().fold(step(0, first.to_be_bytes()), |crc, bytes| step(crc, *bytes))
}

fn step(crc: u16, [a, b, c, d, e, f, g, h]: [u8; STEP]) -> u16 {
    let [high, low] = crc.to_be_bytes();
    let at = |following: usize, byte: u8| CONTRIBUTIONS[following][usize::from(byte)];
    (at(7, a ^ high) ^ at(6, b ^ low))
        ^ (at(5, c) ^ at(4, d))
        ^ ((at(3, e) ^ at(2, f)) ^ (at(1, g) ^ at(0, h)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_is_that_of_the_cluster_specification() {
        assert_eq!(slot_of(b"123456789").number(), 12_739);
        assert_eq!(slot_of(b"").number(), 0);
    }

    #[test]
    fn the_checksum_is_that_of_the_crate_at_every_length() {
        let bytes: Vec<u8> = (0..100_u32).map(|n| (n * 151 + 7) as u8).collect();
        for length in 0..bytes.len() {
            let expected = crc16::State::<crc16::XMODEM>::calculate(&bytes[..length]);
            assert_eq!(crc16(&bytes[..length]), expected, "length {length}");
        }
    }

    #[test]
    fn only_the_first_non_empty_hash_tag_counts() {
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"user1000"));
        assert_eq!(slot_of(b"foo{bar}{zap}"), slot_of(b"bar"));
        assert_eq!(slot_of(b"foo{{bar}}zap"), slot_of(b"{bar"));
        assert_ne!(slot_of(b"foo{}{bar}"), slot_of(b"bar"));
    }
}
