//! Bit operations as pure functions over byte slices. Bits past the end of a string read as zero.

use crate::budget::tally;

/// Bytes that a unit of work scans for bits.
const SCANNED_PER_UNIT: usize = 64;

/// The bit at `offset`.
pub(super) fn get(bytes: &[u8], offset: u64) -> bool {
    let (byte, mask) = locate(offset);
    bytes.get(byte).is_some_and(|byte| byte & mask != 0)
}

/// Sets the bit at `offset`, which must be within `bytes`.
pub(super) fn set(bytes: &mut [u8], offset: u64, value: bool) {
    let (byte, mask) = locate(offset);
    if value {
        bytes[byte] |= mask;
    } else {
        bytes[byte] &= !mask;
    }
}

/// Returns the length in bytes that a string needs to contain the bit at `offset`.
pub(super) fn bytes_up_to(offset: u64) -> usize {
    locate(offset).0 + 1
}

fn locate(offset: u64) -> (usize, u8) {
    ((offset / 8) as usize, 0x80 >> (offset % 8))
}

/// Counts the set bits from `first` to `last` inclusive. Both must be within the string.
pub(super) fn count(bytes: &[u8], first: u64, last: u64) -> u64 {
    let (from, to) = span(first, last);
    let (head, tail) = masks(first, last);
    if from == to {
        return u64::from((bytes[from] & head & tail).count_ones());
    }
    tally::charge((to - from) / SCANNED_PER_UNIT);
    let ends = (bytes[from] & head).count_ones() + (bytes[to] & tail).count_ones();
    u64::from(ends) + count_all(&bytes[from + 1..to])
}

fn count_all(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let words: u64 = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    words + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// Finds the first bit equal to `value` from `first` to `last` inclusive. Both must be within the string.
pub(super) fn find(bytes: &[u8], value: bool, first: u64, last: u64) -> Option<u64> {
    let (from, to) = span(first, last);
    let (head, tail) = masks(first, last);
    // Invert the bytes when searching for a zero, so that the search is always for a one.
    let flip = if value { 0 } else { 0xFF };
    let in_byte = |index: usize, mask: u8| {
        let byte = (bytes[index] ^ flip) & mask;
        (byte != 0).then(|| index as u64 * 8 + u64::from(byte.leading_zeros()))
    };
    if from == to {
        return in_byte(from, head & tail);
    }
    in_byte(from, head)
        .or_else(|| {
            let index = find_byte_other_than(&bytes[from + 1..to], flip)?;
            in_byte(from + 1 + index, 0xFF)
        })
        .or_else(|| in_byte(to, tail))
}

/// Finds the first byte that is not `skipped` (all zeroes or all ones), comparing eight bytes at a time.
fn find_byte_other_than(bytes: &[u8], skipped: u8) -> Option<usize> {
    let (words, _) = bytes.as_chunks::<8>();
    let whole = words.iter().take_while(|word| **word == [skipped; 8]).count() * 8;
    tally::charge(whole / SCANNED_PER_UNIT);
    bytes[whole..].iter().position(|byte| *byte != skipped).map(|index| whole + index)
}

/// Returns the indexes of the bytes that contain the bits `first` and `last`.
fn span(first: u64, last: u64) -> (usize, usize) {
    (locate(first).0, locate(last).0)
}

/// Returns the masks for a range's first byte (the bits from `first` on) and last byte (the bits up to `last`).
fn masks(first: u64, last: u64) -> (u8, u8) {
    (0xFF >> (first % 8), 0xFF << (7 - last % 8))
}

/// The operation of BITOP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BitOperation {
    And,
    Or,
    Xor,
    Not,
    /// Bits set in the first source and in no other.
    Diff,
    /// Bits set in at least one other source but not in the first.
    Diff1,
    /// Bits set in the first source and in at least one other.
    AndOr,
    /// Bits set in exactly one source.
    One,
}

/// Combines strings; the result is as long as the longest of them.
pub(super) fn combine<'a>(
    operation: BitOperation,
    mut sources: impl Iterator<Item = &'a [u8]> + Clone,
) -> Vec<u8> {
    let length = sources.clone().map(<[u8]>::len).max().unwrap_or(0);
    tally::allocate(length);
    tally::charge(length.saturating_mul(sources.clone().count() + 2) / SCANNED_PER_UNIT * 2);
    let by_first: fn(u8, u8) -> u8 = match operation {
        BitOperation::Diff => |first, rest| first & !rest,
        BitOperation::Diff1 => |first, rest| !first & rest,
        BitOperation::AndOr => |first, rest| first & rest,
        BitOperation::One => return exactly_one(length, sources),
        BitOperation::And | BitOperation::Or | BitOperation::Xor | BitOperation::Not => {
            return one_by_one(operation, length, sources);
        }
    };
    let first = sources.next().unwrap_or_default();
    let mut result = one_by_one(BitOperation::Or, length, sources);
    let first = first.iter().copied().chain(std::iter::repeat(0));
    result.iter_mut().zip(first).for_each(|(rest, first)| *rest = by_first(first, *rest));
    result
}

fn exactly_one<'a>(length: usize, sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut any = vec![0; length];
    let mut several = vec![0; length];
    for source in sources {
        for ((any, several), byte) in any.iter_mut().zip(&mut several).zip(source) {
            *several |= *any & byte;
            *any |= byte;
        }
    }
    any.iter_mut().zip(several).for_each(|(any, several): (&mut u8, u8)| *any &= !several);
    any
}

fn one_by_one<'a>(
    operation: BitOperation,
    length: usize,
    mut sources: impl Iterator<Item = &'a [u8]>,
) -> Vec<u8> {
    let mut result = Vec::with_capacity(length);
    result.extend_from_slice(sources.next().unwrap_or_default());
    result.resize(length, 0);
    for source in sources {
        let (covered, beyond) = result.split_at_mut(source.len());
        let pairs = covered.iter_mut().zip(source);
        match operation {
            BitOperation::And => {
                pairs.for_each(|(into, byte)| *into &= byte);
                beyond.fill(0);
            }
            BitOperation::Or => pairs.for_each(|(into, byte)| *into |= byte),
            BitOperation::Xor => pairs.for_each(|(into, byte)| *into ^= byte),
            // NOT has a single source, and `combine` handles the remaining operations.
            _ => {}
        }
    }
    if operation == BitOperation::Not {
        for byte in result.iter_mut() {
            *byte = !*byte;
        }
    }
    result
}

/// The maximum number of bytes that an unaligned field of up to 64 bits spans.
const WINDOW: usize = 9;

/// Reads the field of `width` bits (1 to 64) at `offset`, most significant bit first.
pub(super) fn field(bytes: &[u8], offset: u64, width: u32) -> u64 {
    let (first, _) = locate(offset);
    let window = window(bytes, first);
    let shift = shift(offset, width);
    ((window >> shift) & mask(width)) as u64
}

/// Sets the field of `width` bits at `offset` to the low bits of `value`. The whole field must be within `bytes`.
pub(super) fn set_field(bytes: &mut [u8], offset: u64, width: u32, value: u64) {
    let first = locate(offset).0;
    let shift = shift(offset, width);
    let cleared = window(bytes, first) & !(mask(width) << shift);
    let window = cleared | (u128::from(value) & mask(width)) << shift;
    for (index, byte) in bytes[first..].iter_mut().take(WINDOW).enumerate() {
        *byte = (window >> ((WINDOW - 1 - index) * 8)) as u8;
    }
}

fn window(bytes: &[u8], first: usize) -> u128 {
    (first..first + WINDOW)
        .fold(0, |window, index| window << 8 | u128::from(bytes.get(index).copied().unwrap_or(0)))
}

fn shift(offset: u64, width: u32) -> u32 {
    WINDOW as u32 * 8 - (offset % 8) as u32 - width
}

fn mask(width: u32) -> u128 {
    (1 << width) - 1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn model(bytes: &[u8]) -> Vec<bool> {
        (0..bytes.len() as u64 * 8).map(|offset| get(bytes, offset)).collect()
    }

    proptest! {
        #[test]
        fn ranges_are_counted_and_searched_bit_by_bit(
            bytes in prop::collection::vec(prop_oneof![Just(0_u8), Just(0xFF), any::<u8>()], 1..40),
            ends in any::<(u64, u64)>(),
        ) {
            let bits = model(&bytes);
            let a = ends.0 % bits.len() as u64;
            let b = ends.1 % bits.len() as u64;
            let first = a.min(b);
            let last = a.max(b);
            let range = &bits[first as usize..=last as usize];
            prop_assert_eq!(count(&bytes, first, last), range.iter().filter(|bit| **bit).count() as u64);
            for value in [false, true] {
                let found = range.iter().position(|bit| *bit == value).map(|index| first + index as u64);
                prop_assert_eq!(find(&bytes, value, first, last), found);
            }
        }

        #[test]
        fn a_field_is_read_as_written_and_its_neighbours_stay(
            bytes in prop::collection::vec(any::<u8>(), 20),
            offset in 0_u64..96, width in 1_u32..=64, value: u64,
        ) {
            let mut changed = bytes.clone();
            set_field(&mut changed, offset, width, value);
            prop_assert_eq!(u128::from(field(&changed, offset, width)), u128::from(value) & mask(width));
            let before = model(&bytes);
            let after = model(&changed);
            let inside = offset as usize..offset as usize + width as usize;
            for index in (0..before.len()).filter(|index| !inside.contains(index)) {
                prop_assert_eq!(before[index], after[index]);
            }
        }
    }

    proptest! {
        #[test]
        fn operations_between_several_are_those_of_each_bit(
            sources in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..6), 1..5),
        ) {
            let length = sources.iter().map(Vec::len).max().unwrap_or(0);
            let come = |operation| combine(operation, sources.iter().map(Vec::as_slice));
            let [diff, diff1, and_or, one] =
                [BitOperation::Diff, BitOperation::Diff1, BitOperation::AndOr, BitOperation::One].map(come);
            for result in [&diff, &diff1, &and_or, &one] {
                prop_assert_eq!(result.len(), length);
            }
            for offset in 0..length as u64 * 8 {
                let bits: Vec<bool> = sources.iter().map(|source| get(source, offset)).collect();
                let first = bits[0];
                let rest = bits[1..].contains(&true);
                prop_assert_eq!(get(&diff, offset), first && !rest);
                prop_assert_eq!(get(&diff1, offset), !first && rest);
                prop_assert_eq!(get(&and_or, offset), first && rest);
                prop_assert_eq!(get(&one, offset), bits.iter().filter(|bit| **bit).count() == 1);
            }
        }
    }

    #[test]
    fn shorter_strings_are_zeroes_behind_their_end() {
        let sources = || [&[0xF0, 0xFF][..], &[0xFF], &[]].into_iter();
        assert_eq!(combine(BitOperation::And, sources()), [0, 0]);
        assert_eq!(combine(BitOperation::Or, sources()), [0xFF, 0xFF]);
        assert_eq!(combine(BitOperation::Xor, sources()), [0x0F, 0xFF]);
        assert_eq!(combine(BitOperation::Not, [&[0xF0][..]].into_iter()), [0x0F]);
        assert_eq!(field(&[0xFF], 4, 8), 0xF0);
        assert!(!get(&[0xFF], 8));
    }
}
