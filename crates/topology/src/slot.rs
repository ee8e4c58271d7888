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
    Slot(crc16::State::<crc16::XMODEM>::calculate(hashed_part(key)) % SLOT_COUNT)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_is_that_of_the_cluster_specification() {
        assert_eq!(slot_of(b"123456789").number(), 12_739);
        assert_eq!(slot_of(b"").number(), 0);
    }

    #[test]
    fn only_the_first_non_empty_hash_tag_counts() {
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"user1000"));
        assert_eq!(slot_of(b"foo{bar}{zap}"), slot_of(b"bar"));
        assert_eq!(slot_of(b"foo{{bar}}zap"), slot_of(b"{bar"));
        assert_ne!(slot_of(b"foo{}{bar}"), slot_of(b"bar"));
    }
}
